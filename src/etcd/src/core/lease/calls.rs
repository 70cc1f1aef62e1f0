//! The calls of the service `Lease` that need no record. The writer answers them, because it has
//! the times of the renewals.

use std::time::Duration;

use security::Rights;

use crate::api::link::Call;
use crate::api::link::call::Kind;
use crate::api::link::call_response::Outcome;
use crate::api::{Empty, Header, LeaseId, LeasesResponse, TimeToLiveRequest, TimeToLiveResponse};
use crate::core::error::{Error, Result};
use crate::core::gateway::Gateway;
use crate::core::keys;
use crate::core::kv::lease::attached_keys;
use crate::core::kv::request::Reply;
use crate::core::state::lease::Lease;
use crate::core::state::view::View;
use crate::core::store::{PAGE_PAIRS_FIRST, decode};

impl Gateway {
    /// Renews a lease that this gateway keeps. Returns `None` if the renewal needs a record.
    pub(crate) async fn renew_kept(&self, id: i64) -> Result<Option<Reply>> {
        let renew = || {
            let now = self.tail.contact_time();
            let view = self.tail.view.borrow();
            let ttl = view.kept.lock().renew(id, now)?;
            Some(Reply { revision: view.head.revision, answer: None, ttl })
        };
        if !self.tail.may_keep_leases() || renew().is_none() {
            return Ok(None);
        }
        // Another gateway may have revoked the lease, or taken it over.
        self.sync().await?;
        Ok(renew())
    }

    pub async fn time_to_live(
        &self,
        request: TimeToLiveRequest,
        rights: &Rights,
    ) -> Result<TimeToLiveResponse> {
        match self.ask_writer(Kind::TimeToLive(request), &rights.prefix).await? {
            Some(Outcome::TimeToLive(response)) => Ok(response),
            _ => self.time_to_live_here(request, rights).await,
        }
    }

    pub async fn leases(&self) -> Result<LeasesResponse> {
        match self.ask_writer(Kind::Leases(Empty {}), "").await? {
            Some(Outcome::Leases(response)) => Ok(response),
            _ => self.leases_here().await,
        }
    }

    /// Returns `None` if this gateway has to answer by itself.
    async fn ask_writer(&self, kind: Kind, key_prefix: &str) -> Result<Option<Outcome>> {
        let Some(link) = self.tail.link_to_writer().await else { return Ok(None) };
        let call = Call { kind: Some(kind), key_prefix: key_prefix.to_owned(), ..Call::default() };
        match link.call(call).await {
            Err(Error::NotWriter) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    pub(crate) async fn time_to_live_here(
        &self,
        TimeToLiveRequest { id, keys }: TimeToLiveRequest,
        rights: &Rights,
    ) -> Result<TimeToLiveResponse> {
        let read = |view: View| async move {
            let header = Header::at(view.head.revision);
            let Some(lease) = Lease::live(&view, id).await? else {
                return Ok(TimeToLiveResponse { header, id, ttl: -1, ..Default::default() });
            };
            let left = time_left(&view, id, lease, self.tail.contact_time());
            // The clock has begun to run, however soon after the grant it is read.
            let ttl = left.saturating_sub(Duration::from_nanos(1)).as_secs().cast_signed();
            let keys = if keys { attached_keys(&view, id, rights).await? } else { Vec::new() };
            Ok(TimeToLiveResponse { header, id, ttl, granted_ttl: lease.ttl, keys })
        };
        self.read(&[], read).await
    }

    /// Lists the leases as etcd does, by their deadlines.
    pub(crate) async fn leases_here(&self) -> Result<LeasesResponse> {
        let read = |view: View| async move {
            let now = self.tail.contact_time();
            let mut cursor = view.scan(keys::all('s'), PAGE_PAIRS_FIRST);
            let mut found = Vec::new();
            while let Some((key, value)) = cursor.next().await? {
                let id = keys::number(&key, 0)?;
                found.push((time_left(&view, id, decode(&key, value)?, now), id));
            }
            found.sort_unstable();
            let leases = found.into_iter().map(|(_, id)| LeaseId { id }).collect();
            Ok(LeasesResponse { header: Header::at(view.head.revision), leases })
        };
        self.read(&[], read).await
    }
}

/// A lease that another gateway keeps may have all of its time left.
fn time_left(view: &View, id: i64, lease: Lease, now: Duration) -> Duration {
    let by_row = Duration::from_millis(lease.deadline_ms.saturating_sub(view.clock_ms_at(now)));
    view.kept.lock().time_left(id, now).unwrap_or(by_row).min(lease.granted())
}
