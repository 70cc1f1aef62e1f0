//! Optimistic transactions: visibility, write conflicts, repeated requests.

use super::*;
use crate::key_error::ConflictReason;

#[test]
fn a_write_appears_at_its_commit_timestamp() {
    let store = Store::new();
    store.write(&[("k", put("a"))], 10, 20);
    store.write(&[("k", put("b"))], 30, 40);
    store.write(&[("k", MutationOp::Delete)], 50, 60);
    let at = |ts| store.get("k", ts);
    assert_eq!(
        [at(19), at(20), at(39), at(40), at(60)].map(|v| v.unwrap_or_default()),
        ["", "a", "a", "b", ""]
    );
    assert_eq!(store.get("k", u64::MAX), None);
}

#[test]
fn a_long_value_is_stored_in_the_default_family() {
    let store = Store::new();
    let long = "v".repeat(256);
    store.write(&[("k", put(&long)), ("short", put(&long[1..]))], 10, 20);
    assert_eq!(store.long_value_at("k", 10).unwrap().len(), 256);
    assert_eq!(store.long_value_at("short", 10), None);
    assert_eq!(store.get("k", 20), Some(long));
    // A rollback removes the long value with the lock.
    store.prewrite(prewrite(&[("k", put(&"w".repeat(300)))], 30)).unwrap();
    store.rollback(&["k"], 30).unwrap();
    assert_eq!(store.long_value_at("k", 30), None);
}

#[test]
fn the_last_of_several_mutations_counts() {
    let store = Store::new();
    store.write(&[("k", put(&"long".repeat(100))), ("k", put("short"))], 10, 20);
    assert_eq!(store.get("k", 20).unwrap(), "short");
    assert_eq!(store.long_value_at("k", 10), None);
}

#[test]
fn lost_update_is_a_conflict() {
    let store = Store::new();
    store.write(&[("k", put("mine"))], 15, 20);
    let late = store.prewrite(prewrite(&[("k", put("stale"))], 10));
    let Err(errors) = late else { panic!("{late:?}") };
    assert_eq!(
        errors,
        [KeyError::Conflict {
            start_ts: 10.into(),
            conflict_start_ts: 15.into(),
            conflict_commit_ts: 20.into(),
            key: bytes("k"),
            primary: bytes("k"),
            reason: ConflictReason::Optimistic,
        }]
    );
    assert!(store.locks(u64::MAX).is_empty());
}

#[test]
fn write_skew_is_a_conflict_on_locked_keys() {
    let store = Store::new();
    // Both read x and y at 10 and 11; each writes one and locks the other.
    store.write(&[("x", put("1")), ("y", MutationOp::Lock)], 10, 20);
    assert!(is_conflict(
        &store.prewrite(prewrite(&[("y", put("1")), ("x", MutationOp::Lock)], 11))
    ));
    // A lock record alone is a conflict, too.
    assert!(is_conflict(&store.prewrite(prewrite(&[("y", put("1"))], 11))));
}

#[test]
fn all_conflicting_locks_are_returned_and_nothing_is_written() {
    let store = Store::new();
    store.prewrite(prewrite(&[("a", put("1")), ("c", put("1"))], 10)).unwrap();
    let Err(errors) =
        store.prewrite(prewrite(&[("a", put("2")), ("b", put("2")), ("c", put("2"))], 11))
    else {
        panic!("locked")
    };
    assert!(matches!(&errors[..], [KeyError::Locked { .. }, KeyError::Locked { .. }]));
    assert_eq!(store.lock("b"), None);
}

#[test]
fn a_repeated_prewrite_changes_nothing() {
    let store = Store::new();
    let request = prewrite(&[("k", put("v"))], 10);
    store.prewrite(request.clone()).unwrap();
    // The repeated prewrite keeps the TTL of a heartbeat in between.
    let beat = TxnHeartBeat { primary: k("k"), start_ts: 10.into(), advise_ttl_ms: 9000 };
    assert_eq!(store.run(Command::TxnHeartBeat(beat)), Reply::TxnHeartBeat(Ok(9000)));
    store.prewrite(request).unwrap();
    assert_eq!(store.lock("k").unwrap().ttl_ms, 9000);
}

#[test]
fn a_prewrite_repeated_after_the_commit_returns_the_commit() {
    let store = Store::new();
    let request = prewrite(&[("a", put("v")), ("b", put("v"))], 10);
    store.prewrite(request.clone()).unwrap();
    store.commit(&["a", "b"], 10, 20).unwrap();
    store.write(&[("a", put("later"))], 30, 40);
    let reply = store.prewrite(request).unwrap();
    assert_eq!(reply.min_commit_ts, 20.into());
    assert!(store.locks(u64::MAX).is_empty());
    assert_eq!(store.get("a", 50).unwrap(), "later");
}

#[test]
fn a_repeated_commit_succeeds_and_a_commit_after_a_rollback_fails() {
    let store = Store::new();
    store.write(&[("k", put("v"))], 10, 20);
    store.commit(&["k"], 10, 20).unwrap();
    store.prewrite(prewrite(&[("r", put("v"))], 30)).unwrap();
    store.rollback(&["r"], 30).unwrap();
    assert!(matches!(store.commit(&["r"], 30, 40), Err(KeyError::Retryable(_))));
    assert!(matches!(store.commit(&["never"], 30, 40), Err(KeyError::Retryable(_))));
    assert_eq!(store.get("r", 50), None);
}

#[test]
fn one_bad_key_commits_none() {
    let store = Store::new();
    store.prewrite(prewrite(&[("a", put("v"))], 10)).unwrap();
    assert!(matches!(store.commit(&["a", "b"], 10, 20), Err(KeyError::Retryable(_))));
    assert!(store.lock("a").is_some());
}

#[test]
fn insert_and_check_demand_that_there_is_no_value() {
    let store = Store::new();
    store.write(&[("k", put("v"))], 10, 20);
    store.write(&[("k", MutationOp::Lock)], 21, 22);
    for op in [MutationOp::Insert(bytes("w")), MutationOp::CheckNotExists] {
        let refused = store.prewrite(prewrite(&[("k", op)], 30));
        assert_eq!(refused, Err(vec![KeyError::AlreadyExist { key: bytes("k") }]));
    }
    store.write(&[("k", MutationOp::Delete)], 31, 32);
    store.prewrite(prewrite(&[("k", MutationOp::CheckNotExists)], 40)).unwrap();
    assert_eq!(store.lock("k"), None);
    assert!(store.concurrency.max_ts() >= 40.into(), "no commit may come to lie before the check");
    store.write(&[("k", MutationOp::Insert(bytes("w")))], 41, 42);
    assert_eq!(store.get("k", 42).unwrap(), "w");
}

#[test]
fn a_failed_assertion_is_reported() {
    let store = Store::new();
    store.write(&[("k", put("v"))], 10, 20);
    let claim = |key: &str, assertion| {
        let mut request = prewrite(&[(key, put("w"))], 30);
        request.check_assertions = true;
        request.mutations[0].assertion = assertion;
        store.prewrite(request)
    };
    assert!(matches!(&claim("k", Assertion::NotExist).unwrap_err()[..],
        [KeyError::AssertionFailed { existing_commit_ts, .. }] if *existing_commit_ts == 20.into()));
    assert!(matches!(
        &claim("x", Assertion::Exist).unwrap_err()[..],
        [KeyError::AssertionFailed { .. }]
    ));
    claim("k", Assertion::Exist).unwrap();
    claim("x", Assertion::NotExist).unwrap();
}

#[test]
fn a_key_outside_of_the_region_is_an_error() {
    let mut store = Store::new();
    store.range = KeyRange::new(k("b").encoded().clone(), k("d").encoded().clone());
    store.write(&[("b", put("v"))], 10, 20);
    for key in ["a", "d"] {
        let command = Command::Prewrite(prewrite(&[("b", put("w")), (key, put("w"))], 30));
        let fault = command.process(&store.snapshot(), &store.concurrency);
        assert_eq!(fault, Err(crate::Error::KeyNotInRegion { key: k(key).encoded().clone() }));
    }
    assert_eq!(store.scan(30, false).len(), 1);
}

#[test]
fn a_repeated_prewrite_is_judged_by_its_own_commit() {
    let store = Store::new();
    let request = prewrite(&[("a", put("1")), ("b", MutationOp::Delete)], 10);
    store.prewrite(request.clone()).unwrap();
    store.commit(&["a", "b"], 10, 20).unwrap();
    store.prewrite(prewrite(&[("a", put("2"))], 30)).unwrap();
    assert_eq!(store.prewrite(request.clone()).unwrap().min_commit_ts, 20.into(), "locked by 30");
    store.commit(&["a"], 30, 40).unwrap();
    assert_eq!(store.prewrite(request).unwrap().min_commit_ts, 20.into(), "overwritten by 30");
}

#[test]
fn a_request_for_something_else_is_no_repetition() {
    let store = Store::new();
    store.write(&[("old", put("1"))], 1, 2);
    let refused = |changes: &[(&str, MutationOp)]| {
        let errors = store.prewrite(prewrite(changes, 10)).unwrap_err();
        assert!(matches!(&errors[..], [KeyError::Abort(_)]), "{changes:?}: {errors:?}");
    };
    store.prewrite(prewrite(&[("a", put("1")), ("old", put("2"))], 10)).unwrap();
    refused(&[("a", put("2"))]);
    refused(&[("a", MutationOp::Delete)]);
    for op in [MutationOp::Insert(bytes("2")), MutationOp::CheckNotExists] {
        let exists = Err(vec![KeyError::AlreadyExist { key: bytes("old") }]);
        assert_eq!(store.prewrite(prewrite(&[("old", op)], 10)), exists);
    }
    store.commit(&["a", "old"], 10, 20).unwrap();
    refused(&[("a", put("2"))]);
    refused(&[("a", put("1")), ("b", put("1"))]);
    assert_eq!(store.locks(u64::MAX), []);
}

#[test]
fn a_deleted_range_is_empty() {
    let store = Store::new();
    let long = "v".repeat(300);
    store.write(&[("a", put("1")), ("b", put(&long)), ("c", put("3"))], 1, 2);
    store.prewrite(prewrite(&[("b", put(&long))], 10)).unwrap();
    let delete = |from: &str, upper: Option<&str>| {
        let upper = upper.map(|key| k(key).encoded().clone());
        let range = KeyRange { lower: k(from).encoded().clone(), upper };
        assert_eq!(store.run(Command::DeleteRange(DeleteRange { range })), Reply::DeleteRange);
    };
    delete("b", Some("c"));
    assert_eq!((store.lock("b"), store.get("b", 20)), (None, None));
    assert!(matches!(store.commit(&["b"], 10, 15), Err(KeyError::Retryable(_))));
    assert_eq!(store.get("c", 20).as_deref(), Some("3"));
    delete("b", None);
    assert_eq!(values(store.scan(20, false)), [("a".to_owned(), "1".to_owned())]);
}
