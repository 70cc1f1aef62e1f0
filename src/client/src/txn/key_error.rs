//! Classifies key errors: what an error means for the transaction that got it. This is the only
//! place that distinguishes the variants of `KeyError`.

use proto::errorpb::Cause;
use proto::kvrpcpb::{
    self, Assertion, AssertionFailed, KeyError, LockInfo, WriteConflict, write_conflict,
};

use crate::core::txn_command::ABSENT;
use crate::error::{Conflict, Error};

/// The kinds of key errors that a transaction handles differently.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum KeyErrorKind {
    /// The key is locked by another transaction. The lock may be resolved.
    Locked(Box<LockInfo>),
    /// A reader has pushed the `min_commit_ts` of the primary lock: the commit needs a later
    /// timestamp.
    CommitTooEarly,
    /// The store has neither a lock nor a record of the transaction.
    NotFound,
    /// The key that a lock names as its primary is not the primary.
    PrimaryMismatch,
    /// The response would exceed the size limit of a message.
    AnswerTooLarge(String),
    /// A final error; a retry would not help.
    Fatal(Error),
}

/// Classifies a key error. `Locked` always contains a lock that can be resolved.
pub(crate) fn classify_key_error(error: KeyError) -> KeyErrorKind {
    let cause = error.abort_cause();
    // No `..` here, so that a new variant breaks the build.
    let KeyError {
        locked,
        retryable,
        abort,
        conflict,
        already_exist,
        deadlock,
        commit_ts_expired,
        txn_not_found,
        commit_ts_too_large,
        assertion_failed,
        primary_mismatch,
        abort_cause: _,
    } = error;
    if let Some(lock) = locked {
        return match lock.lock_version {
            0 => {
                KeyErrorKind::Fatal(Error::Malformed("a lock without a start timestamp".to_owned()))
            }
            _ => KeyErrorKind::Locked(Box::new(lock)),
        };
    }
    if commit_ts_expired.is_some() {
        return KeyErrorKind::CommitTooEarly;
    }
    if txn_not_found.is_some() {
        return KeyErrorKind::NotFound;
    }
    if primary_mismatch.is_some() {
        return KeyErrorKind::PrimaryMismatch;
    }
    if cause == Cause::ReplyTooLarge {
        return KeyErrorKind::AnswerTooLarge(abort);
    }
    KeyErrorKind::Fatal(if let Some(conflict) = conflict {
        write_conflict(conflict)
    } else if let Some(exists) = already_exist {
        Error::AlreadyExists { key: exists.key }
    } else if let Some(deadlock) = deadlock {
        Error::Deadlock { key: deadlock.lock_key, holder_ts: deadlock.lock_ts }
    } else if let Some(large) = commit_ts_too_large {
        Error::Refused(format!("the commit timestamp {} is too large", large.commit_ts))
    } else if let Some(failed) = assertion_failed {
        failed_assertion(failed)
    } else if cause == Cause::PermissionDenied {
        Error::Refused(abort)
    } else if cause == Cause::BelowSafePoint {
        Error::TooOld(abort)
    } else if cause == Cause::NotACounter {
        Error::invalid("add", abort)
    } else if !abort.is_empty() {
        Error::RolledBack(abort)
    } else if !retryable.is_empty() {
        Error::RolledBack(retryable)
    } else {
        Error::Malformed("a key error without a variant".to_owned())
    })
}

fn failed_assertion(failed: AssertionFailed) -> Error {
    match failed.assertion() {
        Assertion::NotExist => Error::AlreadyExists { key: failed.key },
        // A guard has named another version.
        Assertion::None => {
            let version = failed.existing_commit_ts;
            let written_by = (version != ABSENT).then_some(failed.existing_start_ts);
            Error::ConditionFailed { key: failed.key, version, written_by }
        }
        Assertion::Exist => {
            let key = failed.key.escape_ascii();
            Error::Refused(format!("an assertion about the key \"{key}\" does not hold"))
        }
    }
}

fn write_conflict(conflict: WriteConflict) -> Error {
    if conflict.reason() == write_conflict::Reason::SelfRolledBack {
        let key = conflict.key.escape_ascii();
        return Error::RolledBack(format!(
            "its lock of \"{key}\" had expired and another client removed it"
        ));
    }
    let WriteConflict { start_ts, conflict_ts, key, conflict_commit_ts, .. } = conflict;
    Error::Conflict(Box::new(Conflict {
        key,
        start_ts,
        other_start_ts: conflict_ts,
        other_commit_ts: conflict_commit_ts,
    }))
}

/// The error of a call that is still blocked by a lock at its deadline.
pub(crate) fn still_locked(lock: &LockInfo) -> Error {
    Error::Locked {
        key: lock.key.clone(),
        primary: lock.primary_lock.clone(),
        holder_ts: lock.lock_version,
        holder: lock.holder.clone(),
        ttl_ms: lock.lock_ttl,
    }
}

/// Whether this is a pessimistic lock, which is taken before the prewrite.
pub(crate) fn is_pessimistic(lock: &LockInfo) -> bool {
    lock.lock_type == kvrpcpb::Op::PessimisticLock as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_names_both_transactions_and_the_key() {
        let conflict = WriteConflict {
            start_ts: 5,
            conflict_ts: 6,
            conflict_commit_ts: 9,
            key: "k".into(),
            ..WriteConflict::default()
        };
        let error = KeyError { conflict: Some(conflict), ..KeyError::default() };
        let KeyErrorKind::Fatal(error) = classify_key_error(error) else {
            panic!("a conflict is final")
        };
        let text = error.to_string();
        assert!(["k", "5", "6", "9"].iter().all(|part| text.contains(part)), "{text}");
        assert!(error.is_conflict());
    }

    #[test]
    fn a_self_rollback_can_be_retried_with_a_new_transaction() {
        let conflict = WriteConflict {
            reason: write_conflict::Reason::SelfRolledBack as i32,
            ..WriteConflict::default()
        };
        let error = KeyError { conflict: Some(conflict), ..KeyError::default() };
        let KeyErrorKind::Fatal(error) = classify_key_error(error) else {
            panic!("a rollback is final")
        };
        assert!(matches!(error, Error::RolledBack(_)) && error.is_conflict());
    }

    #[test]
    fn a_read_below_the_safe_point_is_not_retried() {
        let abort = "version: 5 is below the safe point 9 of garbage collection".to_owned();
        let error =
            KeyError { abort, abort_cause: Cause::BelowSafePoint.into(), ..KeyError::default() };
        let KeyErrorKind::Fatal(error) = classify_key_error(error) else { panic!("a final error") };
        assert!(matches!(error, Error::TooOld(_)) && !error.is_conflict(), "{error}");
        let abort = "transaction 5 has been rolled back".to_owned();
        let error = KeyError { abort, ..KeyError::default() };
        let KeyErrorKind::Fatal(error) = classify_key_error(error) else { panic!("a final error") };
        assert!(error.is_conflict(), "{error}");
    }

    #[test]
    fn rewording_an_abort_changes_no_decision() {
        for message in ["no", "safe point", "permission denied", "REPLY_BYTES_MAX"] {
            let text = || message.to_owned();
            let cases = [
                (Cause::ReplyTooLarge, KeyErrorKind::AnswerTooLarge(text())),
                (Cause::PermissionDenied, KeyErrorKind::Fatal(Error::Refused(text()))),
                (Cause::BelowSafePoint, KeyErrorKind::Fatal(Error::TooOld(text()))),
                (Cause::Other, KeyErrorKind::Fatal(Error::RolledBack(text()))),
            ];
            for (cause, expected) in cases {
                let error =
                    KeyError { abort: text(), abort_cause: cause.into(), ..KeyError::default() };
                assert_eq!(classify_key_error(error), expected);
            }
        }
    }

    #[test]
    fn a_key_that_must_not_exist_is_reported() {
        let assertion = Assertion::NotExist as i32;
        let failed = AssertionFailed { key: "k".into(), assertion, ..Default::default() };
        let error = KeyError { assertion_failed: Some(failed), ..KeyError::default() };
        let exists = KeyErrorKind::Fatal(Error::AlreadyExists { key: "k".into() });
        assert_eq!(classify_key_error(error), exists);
    }

    #[test]
    fn an_error_without_a_variant_is_malformed() {
        let KeyErrorKind::Fatal(error) = classify_key_error(KeyError::default()) else {
            panic!("a final error")
        };
        assert!(matches!(error, Error::Malformed(_)));
    }
}
