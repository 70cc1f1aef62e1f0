//! Pessimistic transactions: locks before the prewrite, and the prewrites over them.

use super::*;
use crate::command::PessimisticAction::{
    DoConstraintCheck, DoPessimisticCheck, SkipPessimisticCheck,
};
use crate::key_error::ConflictReason;

fn protected(
    key: &str,
    start_ts: u64,
    for_update_ts: u64,
    pessimistic_action: PessimisticAction,
) -> Prewrite {
    let mut request = prewrite(&[(key, put("v"))], start_ts);
    request.for_update_ts = for_update_ts.into();
    request.mutations[0].pessimistic_action = pessimistic_action;
    request
}

#[test]
fn it_returns_the_newest_value_and_locks_the_key() {
    let store = Store::new();
    store.write(&[("k", put("1"))], 15, 20);
    let reply = store.lock_pessimistically(pessimistic_lock("k", 10, 20)).unwrap();
    assert_eq!(reply, PessimisticLockReply::Values(vec![Some(bytes("1"))]));
    assert!(matches!(
        &store.prewrite(prewrite(&[("k", put("2"))], 30)).unwrap_err()[..],
        [KeyError::Locked { .. }]
    ));
    store.prewrite(protected("k", 10, 20, DoPessimisticCheck)).unwrap();
    store.commit(&["k"], 10, 40).unwrap();
    assert_eq!(store.get("k", 40).unwrap(), "v");
}

#[test]
fn a_newer_version_is_a_conflict_and_locks_nothing() {
    let store = Store::new();
    store.write(&[("b", put("1"))], 15, 30);
    let both = PessimisticLock {
        keys: vec![(k("a"), false), (k("b"), false)],
        ..pessimistic_lock("a", 10, 29)
    };
    let errors = store.lock_pessimistically(both).unwrap_err();
    assert!(matches!(
        &errors[..],
        [KeyError::Conflict { reason: ConflictReason::PessimisticRetry, .. }]
    ));
    assert_eq!(store.lock("a"), None);
}

#[test]
fn a_lock_of_another_transaction_makes_the_command_wait_if_allowed() {
    let store = Store::new();
    store.prewrite(prewrite(&[("k", put("v"))], 10)).unwrap();
    let lock = pessimistic_lock("k", 20, 20);
    let Outcome::Wait(wait) = store.decide(&Command::PessimisticLock(lock.clone())) else {
        panic!("waits")
    };
    assert_eq!((wait.key, wait.lock.start_ts, wait.start_ts), (k("k"), 10.into(), 20.into()));
    let impatient = PessimisticLock { wait: None, ..lock };
    assert!(matches!(store.decide(&Command::PessimisticLock(impatient)), Outcome::Done(_)));
}

#[test]
fn locking_again_never_lowers_for_update_ts() {
    let store = Store::new();
    store.lock_pessimistically(pessimistic_lock("k", 10, 20)).unwrap();
    store.lock_pessimistically(pessimistic_lock("k", 10, 15)).unwrap();
    assert_eq!(store.lock("k").unwrap().for_update_ts, 20.into());
    let again = PessimisticLock { ttl_ms: 1, ..pessimistic_lock("k", 10, 30) };
    store.lock_pessimistically(again).unwrap();
    let lock = store.lock("k").unwrap();
    assert_eq!((lock.for_update_ts, lock.ttl_ms), (30.into(), 100));
}

#[test]
fn existence_only_and_only_if_it_exists() {
    let store = Store::new();
    store.write(&[("a", put("1"))], 1, 2);
    let lock = PessimisticLock {
        keys: vec![(k("a"), false), (k("b"), false)],
        report: Report::Existence,
        lock_only_if_exists: true,
        ..pessimistic_lock("a", 10, 10)
    };
    let reply = store.lock_pessimistically(lock).unwrap();
    assert_eq!(reply, PessimisticLockReply::Existence(vec![true, false]));
    assert!(store.lock("a").is_some() && store.lock("b").is_none());
}

#[test]
fn a_key_that_must_be_new() {
    let store = Store::new();
    store.write(&[("a", put("1"))], 1, 2);
    let insert =
        |key: &str| PessimisticLock { keys: vec![(k(key), true)], ..pessimistic_lock(key, 10, 12) };
    let refused = store.lock_pessimistically(insert("a"));
    assert_eq!(refused, Err(vec![KeyError::AlreadyExist { key: bytes("a") }]));
    store.lock_pessimistically(insert("b")).unwrap();
    assert!(store.concurrency.max_ts() >= 12.into());
}

#[test]
fn pessimistic_rollback_writes_no_record_and_keeps_later_locks() {
    let store = Store::new();
    store.lock_pessimistically(pessimistic_lock("k", 10, 20)).unwrap();
    let give_back = |for_update_ts| store.release_pessimistic(&["k", "none"], 10, for_update_ts);
    give_back(19);
    assert!(store.lock("k").is_some());
    give_back(20);
    assert_eq!((store.lock("k"), store.write_at("k", 10)), (None, None));
    assert_eq!(store.released.borrow().len(), 1);
}

#[test]
fn a_prewrite_requires_its_pessimistic_lock() {
    let store = Store::new();
    let request = || protected("k", 10, 20, DoPessimisticCheck);
    // The lock is lost, and another transaction has written meanwhile.
    store.write(&[("k", put("other"))], 15, 16);
    assert!(is_abort(&store.prewrite(request())));
    // Another transaction has locked the key.
    store.prewrite(prewrite(&[("k", put("other"))], 30)).unwrap();
    assert!(is_abort(&store.prewrite(request())));
    // The lock is lost, but the key has not changed since the start: accepted, as in TiKV.
    store.prewrite(protected("m", 10, 20, DoPessimisticCheck)).unwrap();
}

#[test]
fn keys_without_a_pessimistic_lock_are_checked_against_for_update_ts() {
    let store = Store::new();
    store.write(&[("k", put("1"))], 15, 18);
    store.rollback(&["k"], 30).unwrap();
    // The commit at 18 is visible at 20; the rollback at 30 belongs to another transaction.
    store.prewrite(protected("k", 10, 20, SkipPessimisticCheck)).unwrap();
    store.rollback(&["k"], 10).unwrap();
    assert!(
        is_conflict(&store.prewrite(protected("k", 10, 20, SkipPessimisticCheck))),
        "rolled back"
    );
    assert!(
        is_conflict(&store.prewrite(protected("k", 11, 17, SkipPessimisticCheck))),
        "18 is newer"
    );
    assert!(is_conflict(&store.prewrite(protected("k", 12, 20, DoConstraintCheck))), "18 > 12");
}

#[test]
fn a_rolled_back_transaction_takes_no_more_locks() {
    let store = Store::new();
    store
        .status(CheckTxnStatus { rollback_if_not_exist: true, ..check("k", 10, 10.into()) })
        .unwrap();
    let refused = store.lock_pessimistically(pessimistic_lock("k", 10, 20));
    assert!(is_abort(&refused));
    store.write(&[("k", put("newer"))], 12, 15);
    let refused = store.lock_pessimistically(pessimistic_lock("k", 10, 20));
    assert!(is_abort(&refused), "also below a newer version");
}

#[test]
fn a_pessimistic_lock_is_never_committed() {
    let store = Store::new();
    store.lock_pessimistically(pessimistic_lock("k", 10, 20)).unwrap();
    assert!(matches!(store.commit(&["k"], 10, 30), Err(KeyError::Retryable(_))));
    let as_optimistic = store.prewrite(prewrite(&[("k", put("v"))], 10));
    assert!(is_abort(&as_optimistic));
}

#[test]
fn a_repeated_prewrite_returns_its_commit_although_another_transaction_holds_the_key() {
    let store = Store::new();
    store.lock_pessimistically(pessimistic_lock("k", 10, 20)).unwrap();
    let request = protected("k", 10, 20, DoPessimisticCheck);
    store.prewrite(request.clone()).unwrap();
    store.commit(&["k"], 10, 30).unwrap();
    store.prewrite(prewrite(&[("k", put("w"))], 40)).unwrap();
    let repeated = store.prewrite(request).unwrap();
    assert_eq!(repeated.min_commit_ts, 30.into());
    let lost = store.prewrite(protected("k", 11, 20, DoPessimisticCheck));
    assert!(is_abort(&lost), "one that never had it");
}

/// Two increments: the first transaction reads the value by locking the key and loses its lock, the
/// second one commits in one phase without a lower bound.
#[test]
fn a_lock_that_returns_a_value_is_a_read() {
    for report in [Report::Values, Report::Existence] {
        let store = Store::new();
        store.write(&[("k", put("10"))], 1, 2);
        let lock = PessimisticLock { report, ..pessimistic_lock("k", 20, 30) };
        store.lock_pessimistically(lock).unwrap();
        store.release_pessimistic(&["k"], 20, 30);
        let second = Prewrite { try_one_pc: true, ..prewrite(&[("k", put("11"))], 10) };
        assert!(store.prewrite(second).unwrap().one_pc_commit_ts > 30.into());
        let first = protected("k", 20, 30, DoPessimisticCheck);
        assert!(is_abort(&store.prewrite(first)));
    }
}

#[test]
fn an_insert_of_a_locked_key_is_checked() {
    let store = Store::new();
    store.write(&[("k", put("1"))], 1, 5);
    let only_lock = PessimisticLock { report: Report::Nothing, ..pessimistic_lock("k", 10, 12) };
    store.lock_pessimistically(only_lock.clone()).unwrap();
    let exists = || Err(vec![KeyError::AlreadyExist { key: bytes("k") }]);
    let insert = PessimisticLock { keys: vec![(k("k"), true)], ..only_lock.clone() };
    assert_eq!(store.lock_pessimistically(insert), exists());
    let mut insert = protected("k", 10, 12, DoPessimisticCheck);
    insert.mutations[0].op = MutationOp::Insert(bytes("2"));
    assert_eq!(store.prewrite(insert).map(drop), exists().map(drop));
    let values = PessimisticLock { report: Report::Values, ..only_lock.clone() };
    let reply = PessimisticLockReply::Values(vec![Some(bytes("1"))]);
    assert_eq!(store.lock_pessimistically(values.clone()), Ok(reply));
    let below_the_value = PessimisticLock { start_ts: 3.into(), ..values };
    store.release_pessimistic(&["k"], 10, 12);
    store.lock_pessimistically(below_the_value.clone()).unwrap();
    let late = PessimisticLock { for_update_ts: 4.into(), ..below_the_value };
    assert!(is_conflict(&store.lock_pessimistically(late)), "the value is newer than 4");
}

#[test]
fn a_committed_transaction_locks_nothing_again() {
    let store = Store::new();
    let long = "v".repeat(300);
    store.write(&[("k", put(&long))], 10, 20);
    let lock = PessimisticLock { report: Report::Nothing, ..pessimistic_lock("k", 10, 30) };
    let refused = store.lock_pessimistically(lock).unwrap_err();
    assert!(matches!(&refused[..], [KeyError::Abort(why)] if why.contains("committed at 20")));
    for action in [SkipPessimisticCheck, DoPessimisticCheck] {
        let mut again = protected("k", 10, 30, action);
        again.mutations[0].op = put(&long);
        let refused = store.prewrite(again).unwrap_err();
        assert!(matches!(&refused[..], [KeyError::Abort(why)] if why.contains("committed at 20")));
    }
    assert_eq!((store.lock("k"), store.get("k", 40)), (None, Some(long)));
}

#[test]
fn the_life_of_a_lock_begins_when_it_is_granted() {
    let store = Store::new();
    let at = |ms: u64| TimeStamp::compose(ms, 0);
    let lock = PessimisticLock {
        start_ts: at(1_000),
        for_update_ts: at(23_000),
        ttl_ms: 20_000,
        ..pessimistic_lock("k", 1, 1)
    };
    store.lock_pessimistically(lock.clone()).unwrap();
    let held = store.lock("k").unwrap();
    assert!(!held.is_expired(at(43_000)) && held.is_expired(at(43_001)));
    // A client that adds the age of its transaction gets what it asks for.
    let other = PessimisticLock { keys: vec![(k("a"), false)], ttl_ms: 42_000, ..lock };
    store.lock_pessimistically(other).unwrap();
    assert_eq!(store.lock("a").unwrap().ttl_ms, 42_000);
    // A prewrite has no `for_update_ts`: the time is known from the latest read.
    store.concurrency.update_max_ts(at(50_000));
    let late = Prewrite { start_ts: at(1_000), ttl_ms: 3_000, ..prewrite(&[("b", put("1"))], 1) };
    store.prewrite(late).unwrap();
    assert_eq!(store.lock("b").unwrap().ttl_ms, 52_000);
}
