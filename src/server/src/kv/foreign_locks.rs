//! Gets a restricted client past a *foreign lock*: one on its own key, whose transaction also has
//! keys that the client may not use.
//!
//! A client resolves a lock by asking the lock's primary for the status of the transaction. For a
//! foreign lock the store does that, with its own rights:
//! 1. Responses show the lock with a *stand-in* for its primary, and without secondaries
//!    ([`hide_foreign_keys`]). The stand-in is the locked key with a suffix.
//! 2. The client asks for the status of the stand-in, as it would for any primary.
//! 3. The store takes the locked key from the stand-in, and resolves its lock as any other reader
//!    or writer would. It answers with the status of the transaction.
//!
//! A client may also find the primary of an async commit among its own keys, and only the
//! secondaries outside. The store then takes step 3 for that primary.
//!
//! # Invariants
//! 1. The client chooses only the locked key, the transaction and the timestamp of its read. The
//!    store judges expiry by a timestamp of its own, so a live transaction is never ended.
//! 2. An outcome is reported only if it is certain, because clients cache it and read past other
//!    locks with it. In any other case the transaction is reported as alive, and the client
//!    repeats its request.
//! 3. The stand-in differs from the locked key. TiKV's client for Go leaves a lock that is its own
//!    primary in place if it has cached the outcome, and would wait for it for ever.
//!
//! Tests: `tests/processes/foreign_locks.rs`.

use bytes::Bytes;
use client::LockStatus;
use proto::kvrpcpb::{Action, CheckTxnStatusRequest, CheckTxnStatusResponse, LockInfo};
use security::{Rights, Role};
use txn::TimeStamp;
use txn::record::TTL_MS_MAX;

use super::origin::Origin;

/// How much longer a transaction is said to live if its time to live is not known. Clients do not
/// pause before they ask again about a transaction that seems to have expired.
const UNKNOWN_LIFE_MS: u64 = 1_000;

pub(super) fn is_foreign(lock: &LockInfo, rights: &Rights) -> bool {
    !rights.covers_key(&lock.primary_lock)
        || !lock.secondaries.iter().all(|key| rights.covers_key(key))
}

/// Makes a foreign lock look like a secondary lock of a two-phase commit.
pub(super) fn hide_foreign_keys(lock: &mut LockInfo, rights: &Rights) {
    if is_foreign(lock, rights) {
        lock.primary_lock = stand_in(&lock.key, lock.lock_version);
        lock.secondaries.clear();
        lock.use_async_commit = false;
    }
}

/// Error messages show this text. With the timestamp, no real primary ends in it by accident.
fn suffix(start_ts: u64) -> String {
    format!(" [hidden primary of {start_ts}]")
}

fn stand_in(key: &[u8], start_ts: u64) -> Bytes {
    [key, suffix(start_ts).as_bytes()].concat().into()
}

/// The locked key, if `primary` is a stand-in. It is one for every client, because rights may be
/// widened between two requests. For a server it is none, so that step 3 never leads to itself.
pub(super) fn locked_key(origin: &Origin, primary: &Bytes, start_ts: u64) -> Option<Bytes> {
    if !primary.ends_with(b"]") {
        return None;
    }
    let key = primary.strip_suffix(suffix(start_ts).as_bytes())?;
    let rights = origin.caller.as_ref()?.rights();
    (rights.role != Role::Server && rights.covers_key(key)).then(|| primary.slice(..key.len()))
}

/// Answers `request` with what the store has found out about the lock of `key`.
pub(super) fn status_response(
    status: LockStatus,
    key: Bytes,
    request: &CheckTxnStatusRequest,
) -> CheckTxnStatusResponse {
    let ended = |action: Action, commit_version| CheckTxnStatusResponse {
        action: action.into(),
        commit_version,
        ..Default::default()
    };
    let alive = |action: Action, lock_ttl| {
        let lock = LockInfo {
            primary_lock: stand_in(&key, request.lock_ts),
            lock_version: request.lock_ts,
            key: key.clone(),
            lock_ttl,
            ..Default::default()
        };
        let action = action.into();
        CheckTxnStatusResponse { action, lock_ttl, lock_info: Some(lock), ..Default::default() }
    };
    let now_ms = TimeStamp::new(request.current_ts).physical_ms();
    let age_ms = now_ms.saturating_sub(TimeStamp::new(request.lock_ts).physical_ms());
    let unknown_ttl = (age_ms + UNKNOWN_LIFE_MS).min(TTL_MS_MAX);
    match status {
        LockStatus::Committed(commit_ts) => ended(Action::NoAction, commit_ts),
        LockStatus::RolledBack => ended(Action::NoAction, 0),
        LockStatus::Released if request.resolving_pessimistic_lock => {
            ended(Action::LockNotExistDoNothing, 0)
        }
        LockStatus::Alive { ttl_ms } => alive(Action::NoAction, ttl_ms),
        LockStatus::Pushed => alive(Action::MinCommitTsPushed, unknown_ttl),
        LockStatus::Released | LockStatus::Unknown => alive(Action::NoAction, unknown_ttl),
    }
}
