//! Conversion of key errors and locks to protobuf.

use bytes::Bytes;
use proto::errorpb::Cause;
use proto::kvrpcpb::{self, LockInfo};

use crate::deadlock::{WaitForEdge, key_hash};
use crate::key_error::{Assertion, ConflictReason, KeyError};
use crate::record::{Lock, LockKind, TTL_MS_MAX};
use crate::time_stamp::TimeStamp;

pub fn lock_info(user_key: Bytes, lock: Lock) -> LockInfo {
    let lock_type = match lock.kind {
        LockKind::Put => kvrpcpb::Op::Put,
        LockKind::Delete => kvrpcpb::Op::Del,
        LockKind::Lock => kvrpcpb::Op::Lock,
        LockKind::Pessimistic => kvrpcpb::Op::PessimisticLock,
    };
    LockInfo {
        primary_lock: lock.primary,
        lock_version: lock.start_ts.get(),
        key: user_key,
        // For clients, a TTL of zero means that the lock can be resolved although its transaction
        // is alive. They compute the expiry themselves, so they must get the limit, too.
        lock_ttl: lock.ttl_ms.clamp(1, TTL_MS_MAX),
        txn_size: lock.txn_size,
        lock_type: lock_type.into(),
        lock_for_update_ts: lock.for_update_ts.get(),
        use_async_commit: lock.use_async_commit,
        min_commit_ts: lock.min_commit_ts.get(),
        secondaries: lock.secondaries,
        duration_to_last_update_ms: 0,
        is_txn_file: false,
        holder: String::new(),
    }
}

fn abort(cause: Cause, message: String) -> kvrpcpb::KeyError {
    kvrpcpb::KeyError { abort: message, abort_cause: cause.into(), ..Default::default() }
}

/// Converts an error. Exactly one of kvproto's fields is set in the result.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn key_error(error: KeyError) -> kvrpcpb::KeyError {
    let mut result = kvrpcpb::KeyError::default();
    match error {
        KeyError::Locked { key, lock } => result.locked = Some(lock_info(key, *lock)),
        KeyError::LockedAnew { key, lock, since_ms: duration_to_last_update_ms } => {
            result.locked = Some(LockInfo { duration_to_last_update_ms, ..lock_info(key, *lock) });
        }
        // TiKV's name of the error: programs such as JuiceFS look for it in the text, and give up
        // without it.
        KeyError::Retryable(why) => result.retryable = format!("TxnLockNotFound: {why}"),
        KeyError::Abort(why) | KeyError::Corrupt(why) => result = abort(Cause::Other, why),
        KeyError::BelowSafePoint(why) => result = abort(Cause::BelowSafePoint, why),
        KeyError::NotACounter(why) => result = abort(Cause::NotACounter, why),
        KeyError::Conflict {
            start_ts,
            conflict_start_ts,
            conflict_commit_ts,
            key,
            primary,
            reason,
        } => {
            result.conflict = Some(kvrpcpb::WriteConflict {
                start_ts: start_ts.get(),
                conflict_ts: conflict_start_ts.get(),
                key,
                primary,
                conflict_commit_ts: conflict_commit_ts.get(),
                reason: conflict_reason(reason).into(),
            });
        }
        KeyError::AlreadyExist { key } => {
            result.already_exist = Some(kvrpcpb::AlreadyExist { key })
        }
        KeyError::Deadlock { lock_ts, lock_key, wait_chain } => {
            result.deadlock = Some(deadlock(lock_ts, lock_key, &wait_chain));
        }
        KeyError::CommitTsExpired { start_ts, attempted_commit_ts, key, min_commit_ts } => {
            result.commit_ts_expired = Some(kvrpcpb::CommitTsExpired {
                start_ts: start_ts.get(),
                attempted_commit_ts: attempted_commit_ts.get(),
                key,
                min_commit_ts: min_commit_ts.get(),
            });
        }
        KeyError::TxnNotFound { start_ts, primary } => {
            let start_ts = start_ts.get();
            result.txn_not_found = Some(kvrpcpb::TxnNotFound { start_ts, primary_key: primary });
        }

        KeyError::AssertionFailed {
            start_ts,
            key,
            assertion,
            existing_start_ts,
            existing_commit_ts,
        } => {
            result.assertion_failed = Some(kvrpcpb::AssertionFailed {
                start_ts: start_ts.get(),
                key,
                assertion: wire_assertion(assertion).into(),
                existing_start_ts: existing_start_ts.get(),
                existing_commit_ts: existing_commit_ts.get(),
            });
        }
        KeyError::PrimaryMismatch { key, lock } => {
            let lock_info = Some(lock_info(key, *lock));
            result.primary_mismatch = Some(kvrpcpb::PrimaryMismatch { lock_info });
        }
    }
    result
}

fn deadlock(lock_ts: TimeStamp, lock_key: Bytes, chain: &[WaitForEdge]) -> kvrpcpb::Deadlock {
    let entry = |wait: &WaitForEdge| kvrpcpb::WaitForEntry {
        txn: wait.waiter.get(),
        wait_for_txn: wait.holder.get(),
        key_hash: key_hash(&wait.key),
        key: wait.key.clone(),
        resource_group_tag: wait.tag.clone(),
    };
    let requester = chain.last().map(|wait| wait.waiter);
    let held = chain.iter().find(|wait| Some(wait.holder) == requester);
    let deadlock_key = held.map(|wait| wait.key.clone()).unwrap_or_default();
    let deadlock_key_hash = key_hash(&deadlock_key);
    let lock_ts = lock_ts.get();
    let wait_chain = chain.iter().map(entry).collect();
    kvrpcpb::Deadlock { lock_ts, lock_key, deadlock_key_hash, wait_chain, deadlock_key }
}

const fn conflict_reason(reason: ConflictReason) -> kvrpcpb::write_conflict::Reason {
    match reason {
        ConflictReason::Optimistic => kvrpcpb::write_conflict::Reason::Optimistic,
        ConflictReason::PessimisticRetry => kvrpcpb::write_conflict::Reason::PessimisticRetry,
        ConflictReason::SelfRolledBack => kvrpcpb::write_conflict::Reason::SelfRolledBack,
        ConflictReason::LazyUniquenessCheck => kvrpcpb::write_conflict::Reason::LazyUniquenessCheck,
    }
}

const fn wire_assertion(assertion: Assertion) -> kvrpcpb::Assertion {
    match assertion {
        Assertion::None => kvrpcpb::Assertion::None,
        Assertion::Exist => kvrpcpb::Assertion::Exist,
        Assertion::NotExist => kvrpcpb::Assertion::NotExist,
    }
}
