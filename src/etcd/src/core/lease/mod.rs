//! Leases. Their deadlines are stored, and count by the lease clock of the log. So a restart of a
//! gateway prolongs no lease, and an outage of the cluster counts as two seconds at most.

mod election;

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use security::Rights;

use crate::api::{Header, LeaseId, LeasesResponse, TimeToLiveRequest, TimeToLiveResponse};
use crate::core::error::{Error, Result};
use crate::core::kv::check::require;
use crate::core::state::keys::{self, PRESENT};
use crate::core::state::view::View;
use crate::core::store::{PAGE_PAIRS_FIRST, decode};
use crate::core::write::draft::Draft;

/// etcd raises a shorter time to this, with its default election timeout.
const TTL_SECONDS_MIN: i64 = 2;
const TTL_SECONDS_MAX: i64 = 9_000_000_000;
/// The keys of a revoked lease are read in groups that grow to about this size.
const REVOKE_BYTES: usize = 2 << 20;
const REVOKE_KEYS_FIRST: usize = 16;
const REVOKE_KEYS_MAX: usize = 4096;

#[derive(Clone, Copy, Message)]
pub(crate) struct Lease {
    /// The granted seconds. It is 0 while the keys are deleted in several revisions.
    #[prost(int64, tag = 1)]
    pub(crate) ttl: i64,
    #[prost(uint64, tag = 2)]
    pub(crate) deadline_ms: u64,
}

impl Lease {
    pub(crate) async fn read(view: &View, id: i64) -> Result<Option<Lease>> {
        let key = keys::lease(id);
        view.get(key.clone()).await?.map(|value| decode(&key, value)).transpose()
    }

    /// Returns a lease unless its revocation has begun.
    pub(crate) async fn live(view: &View, id: i64) -> Result<Option<Lease>> {
        Ok(Lease::read(view, id).await?.filter(|lease| lease.ttl > 0))
    }

    /// A lease that ends `left` seconds after the time of a draft.
    pub(crate) fn new(draft: &Draft, ttl: i64, left: i64) -> Lease {
        Lease::at(draft.view.head.clock_ms, ttl, left)
    }

    /// A lease that ends `left` seconds after a time of the lease clock.
    pub(crate) fn at(clock_ms: u64, ttl: i64, left: i64) -> Lease {
        let left_ms = left.clamp(0, TTL_SECONDS_MAX).cast_unsigned() * 1_000;
        Lease { ttl, deadline_ms: clock_ms + left_ms }
    }
}

pub(crate) fn replace(draft: &mut Draft, id: i64, old: Option<Lease>, new: Option<Lease>) {
    for (lease, value) in [(old, None), (new, Some(PRESENT))] {
        lease
            .iter()
            .for_each(|own| draft.set((keys::deadline(own.deadline_ms, id), value.clone())));
    }
    draft.set((keys::lease(id), new.map(|lease| lease.encode_to_vec().into())));
    let head = &mut draft.view.head;
    head.leases = (head.leases + u64::from(new.is_some())).saturating_sub(old.is_some().into());
}

/// Returns the granted seconds.
pub(crate) async fn grant(draft: &mut Draft, id: i64, ttl: i64) -> Result<i64> {
    require(ttl <= TTL_SECONDS_MAX, Error::LeaseTooLong)?;
    require(Lease::read(&draft.view, id).await?.is_none(), Error::LeaseExists)?;
    let ttl = ttl.max(TTL_SECONDS_MIN);
    replace(draft, id, None, Some(Lease::new(draft, ttl, ttl)));
    Ok(ttl)
}

/// Returns the granted seconds, or 0 if there is no such lease.
pub(crate) async fn renew(draft: &mut Draft, id: i64) -> Result<i64> {
    let Some(old) = Lease::live(&draft.view, id).await? else { return Ok(0) };
    replace(draft, id, Some(old), Some(Lease::new(draft, old.ttl, old.ttl)));
    Ok(old.ttl)
}

/// Revokes a lease if its deadline has passed; it may have been renewed since it was found.
/// Returns whether nothing is left to do.
pub(crate) async fn expire(draft: &mut Draft, id: i64) -> Result<bool> {
    match Lease::read(&draft.view, id).await? {
        Some(lease) if lease.deadline_ms <= draft.view.head.clock_ms => end(draft, id, lease).await,
        _ => Ok(true),
    }
}

/// Returns whether the lease is gone. Otherwise it has expired, and [`expire`] does the rest.
pub(crate) async fn revoke(draft: &mut Draft, id: i64, rights: &Rights) -> Result<bool> {
    let lease = Lease::live(&draft.view, id).await?.ok_or(Error::LeaseNotFound)?;
    if !rights.prefix.is_empty() {
        attached_keys(&draft.view, id, rights).await?;
    }
    end(draft, id, lease).await
}

/// Deletes a lease with its keys, or as many of them as one request may change.
async fn end(draft: &mut Draft, id: i64, lease: Lease) -> Result<bool> {
    let mut attachments = draft.view.scan(keys::attachments(id), PAGE_PAIRS_FIRST);
    let (mut reader, mut group) = (draft.view.clone(), REVOKE_KEYS_FIRST);
    loop {
        let mut attached = Vec::new();
        while attached.len() < group
            && let Some((row, _)) = attachments.next().await?
        {
            attached.push(keys::key_of_attachment(&row));
        }
        if attached.is_empty() {
            replace(draft, id, Some(lease), None);
            return Ok(true);
        }
        reader.prefetch(&attached.iter().map(|key| keys::value(key)).collect::<Vec<_>>()).await?;
        let mut bytes = 1;
        for key in attached {
            if draft.is_step_full() {
                replace(draft, id, Some(lease), Some(Lease::new(draft, 0, 0)));
                return Ok(false);
            }
            let missing = || Error::Damaged(format!("the lease {id:x} has a key that is missing"));
            let kv = reader.key_value(&key).await?.ok_or_else(missing)?;
            bytes += kv.encoded_len();
            draft.delete(kv)?;
        }
        group = (REVOKE_BYTES * group / bytes).clamp(1, REVOKE_KEYS_MAX.min(4 * group));
    }
}

/// Fails if the caller may not see one of the keys.
async fn attached_keys(view: &View, id: i64, rights: &Rights) -> Result<Vec<Bytes>> {
    let (mut cursor, mut found) = (view.scan(keys::attachments(id), PAGE_PAIRS_FIRST), Vec::new());
    while let Some((row, _)) = cursor.next().await? {
        let key = keys::key_of_attachment(&row);
        require(rights.covers_key(&key), Error::PermissionDenied)?;
        found.push(key);
    }
    Ok(found)
}

pub(crate) async fn time_to_live(
    view: View,
    (timestamp, now): (u64, Duration),
    TimeToLiveRequest { id, keys }: TimeToLiveRequest,
    rights: &Rights,
) -> Result<TimeToLiveResponse> {
    let header = Header::at(view.head.revision);
    let Some(lease) = Lease::live(&view, id).await? else {
        return Ok(TimeToLiveResponse { header, id, ttl: -1, ..Default::default() });
    };
    // The clock has begun to run, however soon after the grant it is read.
    let clock_ms = view.head.clock_at(timestamp, now - view.stamped_by) + 1;
    let left_ms = lease.deadline_ms.saturating_sub(clock_ms);
    let keys = if keys { attached_keys(&view, id, rights).await? } else { Vec::new() };
    let (ttl, granted_ttl) = ((left_ms / 1_000).cast_signed(), lease.ttl);
    Ok(TimeToLiveResponse { header, id, ttl, granted_ttl, keys })
}

/// Lists the leases as etcd does, by their deadlines.
pub(crate) async fn list(view: View) -> Result<LeasesResponse> {
    let (mut cursor, mut found) = (view.scan(keys::all('s'), PAGE_PAIRS_FIRST), Vec::new());
    while let Some((key, value)) = cursor.next().await? {
        found.push((decode::<Lease>(&key, value)?.deadline_ms, keys::number(&key, 0)?));
    }
    found.sort_unstable();
    let leases = found.into_iter().map(|(_, id)| LeaseId { id }).collect();
    Ok(LeasesResponse { header: Header::at(view.head.revision), leases })
}
