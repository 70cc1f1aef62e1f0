//! What each request does to the rows of a lease, which `state::lease` explains.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use security::Rights;

use super::cursor::KeyCursor;
use crate::core::error::{Error, Result, require};
use crate::core::keys::{self, PRESENT};
use crate::core::state::clock::CLOCK_STEP_MAX;
use crate::core::state::draft::{Draft, Progress};
use crate::core::state::kept::KEPT_TIME_MAX;
use crate::core::state::lease::{Lease, TTL_SECONDS_MAX, kept_by};
use crate::core::state::listed::Listed;
use crate::core::state::view::{View, WantedRow};
use crate::core::store::decode;

/// etcd raises a shorter time to this, with its default election timeout.
const TTL_SECONDS_MIN: i64 = 2;
/// The keys of a revoked lease are read in groups that grow to about this size.
const REVOKE_BYTES: usize = 2 << 20;
const REVOKE_KEYS_FIRST: usize = 16;
const REVOKE_KEYS_MAX: usize = 4096;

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

    /// Stores a kept lease. Its keeper may renew it until the draft is committed, which is at most
    /// one step of the lease clock later.
    fn released(self, draft: &Draft, left: Duration) -> Lease {
        let left_ms = (left + CLOCK_STEP_MAX).as_millis() as u64;
        Lease { ttl: self.ttl, deadline_ms: draft.view.head.clock_ms + left_ms, kept_since: 0 }
    }

    /// The lease with its full time, kept by this gateway.
    fn renewed(self, draft: &Draft) -> Lease {
        let View { loaded, head, .. } = draft.view;
        Lease { ttl: self.ttl, deadline_ms: kept_by(loaded), kept_since: head.sequence }
    }
}

/// Changes the rows of a lease. Without `old` the lease is created, and without `new` deleted.
pub(crate) fn replace(draft: &mut Draft, id: i64, old: Option<Lease>, new: Option<Lease>) {
    if let Some(old) = old {
        draft.set((keys::deadline(old.deadline_ms, id), None));
    }
    if let Some(new) = new {
        draft.set((keys::deadline(new.deadline_ms, id), Some(PRESENT)));
    }
    draft.set((keys::lease(id), new.map(|lease| lease.encode_to_vec().into())));
    let head = &mut draft.view.head;
    match (old, new) {
        (None, Some(_)) => head.leases += 1,
        (Some(_), None) => head.leases = head.leases.saturating_sub(1),
        _ => {}
    }
}

/// Returns the granted seconds.
pub(crate) async fn grant(draft: &mut Draft, id: i64, ttl: i64) -> Result<i64> {
    require(ttl <= TTL_SECONDS_MAX, Error::LeaseTooLong)?;
    require(Lease::read(&draft.view, id).await?.is_none(), Error::LeaseExists)?;
    let ttl = ttl.max(TTL_SECONDS_MIN);
    let stored = Lease::new(draft, ttl, ttl);
    // Most long leases are never renewed, such as those of Kubernetes' events.
    let lease = if stored.granted() > KEPT_TIME_MAX { stored } else { stored.renewed(draft) };
    replace(draft, id, None, Some(lease));
    Ok(ttl)
}

/// Returns the granted seconds, or 0 if there is no such lease.
pub(crate) async fn renew(draft: &mut Draft, id: i64) -> Result<i64> {
    let Some(old) = Lease::live(&draft.view, id).await? else { return Ok(0) };
    replace(draft, id, Some(old), Some(old.renewed(draft)));
    Ok(old.ttl)
}

/// What becomes of a lease that was found to be due.
enum Fate {
    Stays,
    /// It is stored with this much time left.
    Released(Duration),
    Ends,
}

/// The lease may have been renewed since it was found.
fn fate(view: &View, id: i64, lease: Lease) -> Fate {
    if !lease.is_kept() {
        let has_passed = lease.ttl == 0 || lease.deadline_ms < view.head.clock_ms;
        return if has_passed { Fate::Ends } else { Fate::Stays };
    }
    if !lease.is_kept_by(view.loaded) {
        return Fate::Released(lease.granted());
    }
    let kept = view.kept.lock();
    if !kept.is_closed(id, lease) {
        return Fate::Stays;
    }
    // The moment of a draft is rounded down to a millisecond.
    let now = view.stamped_by + Duration::from_millis(1);
    match kept.time_left(id, now) {
        None => Fate::Stays,
        Some(Duration::ZERO) => Fate::Ends,
        Some(left) => Fate::Released(left),
    }
}

/// Revokes or releases a lease that is due.
pub(crate) async fn expire(draft: &mut Draft, id: i64) -> Result<Progress> {
    let Some(lease) = Lease::read(&draft.view, id).await? else { return Ok(Progress::Finished) };
    match fate(&draft.view, id, lease) {
        Fate::Stays => {}
        Fate::Released(left) => replace(draft, id, Some(lease), Some(lease.released(draft, left))),
        Fate::Ends => return end(draft, id, lease).await,
    }
    Ok(Progress::Finished)
}

/// If its keys are too many for one step, the lease is left expired, and [`expire`] does the rest.
pub(crate) async fn revoke(draft: &mut Draft, id: i64, rights: &Rights) -> Result<Progress> {
    let lease = Lease::live(&draft.view, id).await?.ok_or(Error::LeaseNotFound)?;
    if !rights.prefix.is_empty() {
        attached_keys(&draft.view, id, rights).await?;
    }
    end(draft, id, lease).await
}

/// Deletes a lease with its keys, or as many of them as one request may change.
async fn end(draft: &mut Draft, id: i64, lease: Lease) -> Result<Progress> {
    let mut attachments = KeyCursor::of_attachments(keys::attachments(id));
    let mut reader = draft.view.clone();
    let mut group = REVOKE_KEYS_FIRST;
    loop {
        let mut attached = Vec::new();
        while attached.len() < group
            && let Some(Listed { row, .. }) = attachments.next(&reader).await?
        {
            attached.push(keys::key_of_attachment(&row));
        }
        if attached.is_empty() {
            replace(draft, id, Some(lease), None);
            return Ok(Progress::Finished);
        }
        let rows = attached.iter().map(|key| WantedRow::with_value(keys::value(key)));
        reader.prefetch(&Vec::from_iter(rows)).await?;
        let mut bytes = 1;
        for key in attached {
            if draft.is_step_full() {
                replace(draft, id, Some(lease), Some(Lease::new(draft, 0, 0)));
                return Ok(Progress::Unfinished);
            }
            let missing = || Error::Damaged(format!("the lease {id:x} has a key that is missing"));
            let kv = reader.key_value(&key).await?.ok_or_else(missing)?;
            bytes += kv.encoded_len();
            draft.delete(kv)?;
        }
        // The next group is sized by the mean size of these keys, and grows at most fourfold.
        group = (REVOKE_BYTES * group / bytes).clamp(1, REVOKE_KEYS_MAX.min(4 * group));
    }
}

/// Fails if the caller may not see one of the keys.
pub(crate) async fn attached_keys(view: &View, id: i64, rights: &Rights) -> Result<Vec<Bytes>> {
    let mut cursor = KeyCursor::of_attachments(keys::attachments(id));
    let mut found = Vec::new();
    while let Some(Listed { row, .. }) = cursor.next(view).await? {
        let key = keys::key_of_attachment(&row);
        require(rights.covers_key(&key), Error::PermissionDenied)?;
        found.push(key);
    }
    Ok(found)
}
