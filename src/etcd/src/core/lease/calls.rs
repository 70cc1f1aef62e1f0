//! The calls of the service `Lease` that need no record. The writer answers them, because it has
//! the times of the renewals.

use std::time::Duration;

use crate::api::link::Login;
use crate::api::link::call::Kind;
use crate::api::link::call_response::Outcome;
use crate::api::permission::Access;
use crate::api::{Empty, Header, LeaseId, LeasesResponse, TimeToLiveRequest, TimeToLiveResponse};
use crate::core::error::{Error, Result, require};
use crate::core::gateway::Gateway;
use crate::core::identity::Identity;
use crate::core::keys;
use crate::core::kv::access::{authorize_attached, authorize_lease};
use crate::core::kv::lease::attached_keys;
use crate::core::kv::request::{ImportedLease, Reply};
use crate::core::link::wire;
use crate::core::state::lease::Lease;
use crate::core::state::view::View;
use crate::core::store::{PAGE_PAIRS_FIRST, decode};

impl Gateway {
    /// Renews a lease that this gateway keeps. Returns `None` if the renewal needs a record.
    pub(crate) async fn renew_kept(&self, id: i64, login: &Login) -> Result<Option<Reply>> {
        if self.renew_in_memory(id, login).await.is_none() {
            return Ok(None);
        }
        // That renewal keeps the lease from expiring during the sync. Only one after the sync may
        // be acknowledged: another gateway may have revoked the lease, or taken it over.
        self.sync().await?;
        Ok(self.renew_in_memory(id, login).await)
    }

    async fn renew_in_memory(&self, id: i64, login: &Login) -> Option<Reply> {
        // The log decides about a renewal that seems forbidden, or whose keys cannot be read.
        if login.is_required || self.requires_login() {
            Box::pin(authorize_lease(&self.tail.view(), login, id)).await.ok()?;
        }
        let now = self.tail.contact_time();
        let view = self.tail.view.borrow();
        let ttl = view.kept.lock().renew(id, now)?;
        Some(Reply { revision: view.head.revision, answer: None, ttl })
    }

    pub async fn time_to_live(
        &self,
        request: TimeToLiveRequest,
        caller: &Identity,
    ) -> Result<TimeToLiveResponse> {
        match self.ask_writer(Kind::TimeToLive(request), caller).await? {
            Some(Outcome::TimeToLive(response)) => Ok(response),
            _ => self.time_to_live_here(request, caller).await,
        }
    }

    pub async fn leases(&self, caller: &Identity) -> Result<LeasesResponse> {
        match self.ask_writer(Kind::Leases(Empty {}), caller).await? {
            Some(Outcome::Leases(response)) => Ok(response),
            _ => self.leases_here(caller).await,
        }
    }

    /// Returns `None` if this gateway has to answer by itself.
    async fn ask_writer(&self, kind: Kind, caller: &Identity) -> Result<Option<Outcome>> {
        let Some(link) = self.tail.link_to_writer().await else { return Ok(None) };
        match link.call(wire::call_by(caller, kind)).await {
            Err(Error::NotWriter) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    pub(crate) async fn time_to_live_here(
        &self,
        TimeToLiveRequest { id, keys: wants_keys }: TimeToLiveRequest,
        caller: &Identity,
    ) -> Result<TimeToLiveResponse> {
        let read = |view: View| async move {
            view.accounts.admit(&caller.login)?;
            if wants_keys {
                require(!view.head.is_deleting, Error::Deleting)?;
                authorize_attached(&view, &caller.login, Access::Read, keys::attachments(id))
                    .await?;
            }
            let header = Header::at(view.head.revision);
            let Some(lease) = Lease::live(&view, id).await? else {
                return Ok(TimeToLiveResponse { header, id, ttl: -1, ..Default::default() });
            };
            let left = time_left(&view, id, lease, self.tail.contact_time());
            // The clock has begun to run, however soon after the grant it is read.
            let ttl = left.saturating_sub(Duration::from_nanos(1)).as_secs().cast_signed();
            let keys = if wants_keys {
                attached_keys(&view, id, &caller.rights).await?
            } else {
                Vec::new()
            };
            Ok(TimeToLiveResponse { header, id, ttl, granted_ttl: lease.ttl, keys })
        };
        self.read(&[], read).await
    }

    /// Lists the leases as etcd does, by their deadlines.
    pub(crate) async fn leases_here(&self, caller: &Identity) -> Result<LeasesResponse> {
        let read = |view: View| async move {
            authorize_attached(&view, &caller.login, Access::Read, keys::all('t')).await?;
            let found = leases_by_time_left(&view, self.tail.contact_time()).await?;
            let leases = found.iter().map(|lease| LeaseId { id: lease.id }).collect();
            Ok(LeasesResponse { header: Header::at(view.head.revision), leases })
        };
        self.read(&[], read).await
    }
}

pub(crate) async fn leases_by_time_left(view: &View, now: Duration) -> Result<Vec<ImportedLease>> {
    // A page with room for one more lease is known to be the last.
    let mut cursor = view.scan(keys::all('s'), view.head.leases.max(PAGE_PAIRS_FIRST) + 1);
    let mut found = Vec::new();
    while let Some((key, value)) = cursor.next().await? {
        let id = keys::number(&key, 0)?;
        let lease: Lease = decode(&key, value)?;
        found.push((time_left(view, id, lease, now), id, lease.ttl));
    }
    found.sort_unstable();
    let describe = |(left, id, granted_seconds): (Duration, i64, i64)| {
        let left_seconds = left.as_millis().div_ceil(1_000) as i64;
        ImportedLease { id, granted_seconds, left_seconds }
    };
    Ok(found.into_iter().map(describe).collect())
}

/// A lease that another gateway keeps may have all of its time left.
fn time_left(view: &View, id: i64, lease: Lease, now: Duration) -> Duration {
    let by_row = Duration::from_millis(lease.deadline_ms.saturating_sub(view.clock_ms_at(now)));
    view.kept.lock().time_left(id, now).unwrap_or(by_row).min(lease.granted())
}
