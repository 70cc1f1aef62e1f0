//! Transactions whose clients are gone: rollback, cleanup, status checks, resolving.

use super::*;

const MS: u64 = 1 << 18;

fn absent(key: &str, start_ts: u64) -> CheckTxnStatus {
    CheckTxnStatus { rollback_if_not_exist: true, ..check(key, start_ts, start_ts.into()) }
}

#[test]
fn a_prewrite_after_the_rollback_fails() {
    let store = Store::new();
    store.rollback(&["k"], 10).unwrap();
    let late = store.prewrite(prewrite(&[("k", put("v"))], 10));
    assert!(matches!(
        &late.unwrap_err()[..],
        [KeyError::Conflict { reason: crate::key_error::ConflictReason::SelfRolledBack, .. }]
    ));
    assert!(matches!(store.commit(&["k"], 10, 20), Err(KeyError::Retryable(_))));
}

/// Unprotected rollbacks collapse into the last one; those of status checks stay.
#[test]
fn rollbacks_collapse_unless_they_are_protected() {
    let store = Store::new();
    for ts in [10, 20] {
        store.rollback(&["k"], ts).unwrap();
    }
    store.status(absent("k", 30)).unwrap();
    store.rollback(&["k"], 40).unwrap();
    let left: Vec<_> = (1..5).filter(|n| store.write_at("k", n * 10).is_some()).collect();
    assert_eq!(left, [3, 4]);
    for ts in [10, 20, 30, 40] {
        assert!(is_conflict(&store.prewrite(prewrite(&[("k", put("v"))], ts))), "{ts}");
    }
}

#[test]
fn a_commit_cannot_be_rolled_back() {
    let store = Store::new();
    store.write(&[("k", put("v"))], 10, 20);
    assert!(matches!(store.rollback(&["k"], 10), Err(KeyError::Abort(_))));
    assert_eq!(store.status(absent("k", 10)), Ok(TxnStatus::Committed(20.into())));
    assert_eq!(store.get("k", 30).unwrap(), "v");
}

#[test]
fn a_rollback_keeps_another_transactions_lock() {
    let store = Store::new();
    store.prewrite(prewrite(&[("k", put("v"))], 10)).unwrap();
    store.rollback(&["k"], 20).unwrap();
    store.commit(&["k"], 10, 30).unwrap();
    assert!(is_conflict(&store.prewrite(prewrite(&[("k", put("late"))], 20))));
}

/// Expiry is judged by the physical part of the caller's timestamp, exact to the millisecond.
#[test]
fn only_an_expired_transaction_is_rolled_back() {
    let store = Store::new();
    let start = 1000 * MS;
    store.prewrite(prewrite(&[("k", put("v"))], start)).unwrap();
    let at = |ms: u64| check("k", start, TimeStamp::compose(ms, 7));
    for ms in [1000, 1100] {
        assert!(matches!(store.status(at(ms)), Ok(TxnStatus::Locked { .. })), "{ms}");
    }
    assert_eq!(store.status(at(1101)), Ok(TxnStatus::TtlExpireRollback));
    assert_eq!(store.status(at(1101)), Ok(TxnStatus::RolledBack));
    assert!(store.write_at("k", start).unwrap().is_protected);
}

/// An unknown transaction is not reported as rolled back before a rollback record exists.
#[test]
fn an_unknown_transaction_is_not_reported_as_rolled_back() {
    let store = Store::new();
    let unknown = CheckTxnStatus { rollback_if_not_exist: false, ..absent("k", 10) };
    assert!(matches!(store.status(unknown), Err(KeyError::TxnNotFound { .. })));
    store.prewrite(prewrite(&[("k", put("v"))], 10)).unwrap();
    store.commit(&["k"], 10, 20).unwrap();
    assert_eq!(store.status(absent("k", 30)), Ok(TxnStatus::LockNotExistRollback));
    assert!(is_conflict(&store.prewrite(prewrite(&[("k", put("v"))], 30))));
}

#[test]
fn resolving_a_pessimistic_lock_of_an_unknown_transaction_does_nothing() {
    let store = Store::new();
    let question = CheckTxnStatus { resolving_pessimistic_lock: true, ..absent("k", 10) };
    assert_eq!(store.status(question), Ok(TxnStatus::LockNotExistDoNothing));
    assert_eq!(store.write_at("k", 10), None);
    let question = CheckTxnStatus { current_ts: TimeStamp::MAX, ..check("k", 20, 0.into()) };
    store.lock_pessimistically(pessimistic_lock("k", 20, 20)).unwrap();
    let question = CheckTxnStatus { resolving_pessimistic_lock: true, ..question };
    assert_eq!(store.status(question), Ok(TxnStatus::TtlExpirePessimisticRollback));
    assert_eq!((store.lock("k"), store.write_at("k", 20)), (None, None));
}

#[test]
fn a_secondary_does_not_answer_for_the_primary() {
    let store = Store::new();
    store.prewrite(prewrite(&[("p", put("v")), ("s", put("v"))], 10)).unwrap();
    let asked = store.status(check("s", 10, TimeStamp::MAX));
    assert!(matches!(asked, Err(KeyError::PrimaryMismatch { .. })));
    assert!(store.lock("s").is_some());
}

/// A read that bypassed the lock must not see the commit later.
#[test]
fn a_pushed_transaction_commits_above_the_reader() {
    let store = Store::new();
    let request = Prewrite { min_commit_ts: 11.into(), ..prewrite(&[("k", put("v"))], 10) };
    store.prewrite(request).unwrap();
    let caller = CheckTxnStatus { caller_start_ts: 50.into(), ..check("k", 10, 40.into()) };
    let Ok(TxnStatus::Locked { lock, min_commit_ts_pushed: true, .. }) = store.status(caller)
    else {
        panic!()
    };
    assert_eq!(lock.min_commit_ts, 51.into());
    assert_eq!(store.get("k", 50), None);
    let error = store.commit(&["k"], 10, 50).unwrap_err();
    assert!(
        matches!(error, KeyError::CommitTsExpired { min_commit_ts, .. } if min_commit_ts == 51.into())
    );
    store.commit(&["k"], 10, 51).unwrap();
    assert_eq!(store.get("k", 50), None);
}

#[test]
fn a_read_of_the_newest_version_may_pass_a_transaction_without_min_commit_ts() {
    let store = Store::new();
    store.prewrite(prewrite(&[("k", put("v"))], 10)).unwrap();
    let caller = CheckTxnStatus { caller_start_ts: TimeStamp::MAX, ..check("k", 10, 40.into()) };
    let status = store.status(caller);
    assert!(matches!(status, Ok(TxnStatus::Locked { min_commit_ts_pushed: true, .. })));
}

#[test]
fn a_transaction_without_min_commit_ts_is_not_pushed() {
    let store = Store::new();
    store.prewrite(prewrite(&[("k", put("v"))], 10)).unwrap();
    let caller = CheckTxnStatus { caller_start_ts: 50.into(), ..check("k", 10, 40.into()) };
    assert!(matches!(
        store.status(caller),
        Ok(TxnStatus::Locked { min_commit_ts_pushed: false, .. })
    ));
    store.commit(&["k"], 10, 20).unwrap();
}

#[test]
fn cleanup_refuses_a_live_lock_and_returns_a_commit() {
    let store = Store::new();
    let start = 1000 * MS;
    store.prewrite(prewrite(&[("k", put("v"))], start)).unwrap();
    let cleanup =
        |current_ts| Command::Cleanup(Cleanup { key: k("k"), start_ts: start.into(), current_ts });
    let alive = store.run(cleanup(TimeStamp::compose(1050, 0)));
    assert!(matches!(alive, Reply::Cleanup(Err(KeyError::Locked { .. }))));
    store.commit(&["k"], start, start + 1).unwrap();
    assert_eq!(store.run(cleanup(TimeStamp::ZERO)), Reply::Cleanup(Ok((start + 1).into())));
    let dead =
        Command::Cleanup(Cleanup { key: k("d"), start_ts: 5.into(), current_ts: TimeStamp::ZERO });
    assert_eq!(store.run(dead), Reply::Cleanup(Ok(TimeStamp::ZERO)));
    assert!(store.write_at("d", 5).unwrap().is_protected);
}

/// Every removal of a lock must be reported, so that waiting commands wake up.
#[test]
fn every_released_lock_is_reported() {
    let told = |end: &dyn Fn(&Store)| {
        let store = Store::new();
        store.prewrite(prewrite(&[("k", put("v"))], 10)).unwrap();
        end(&store);
        assert_eq!(store.lock("k"), None);
        store
            .released
            .borrow()
            .iter()
            .map(|r| (r.key.clone(), r.commit_ts.get()))
            .collect::<Vec<_>>()
    };
    assert_eq!(told(&|store| store.commit(&["k"], 10, 20).unwrap()), [(k("k"), 20)]);
    assert_eq!(told(&|store| store.resolve(10, 20).unwrap()), [(k("k"), 20)]);
    assert_eq!(told(&|store| store.resolve(10, 0).unwrap()), [(k("k"), 0)]);
    assert_eq!(told(&|store| store.rollback(&["k"], 10).unwrap()), [(k("k"), 0)]);
    assert_eq!(told(&|store| drop(store.status(check("k", 10, TimeStamp::MAX)))), [(k("k"), 0)]);
}

#[test]
fn resolving_a_region_resolves_exactly_the_locks_of_the_transaction() {
    let store = Store::new();
    let names: Vec<String> = (0..700).map(|n| format!("k{n:04}")).collect();
    let changes: Vec<_> = names.iter().map(|name| (name.as_str(), put("v"))).collect();
    store.prewrite(prewrite(&changes, 10)).unwrap();
    store.prewrite(prewrite(&[("j", put("other")), ("z", put("other"))], 11)).unwrap();
    store.batches.set(0);
    store.resolve(10, 20).unwrap();
    assert!(store.batches.get() >= 2 * 700 / 256, "in batches");
    assert_eq!(store.locks(u64::MAX).len(), 2);
    assert_eq!(store.scan(20, false).iter().filter(|row| row.1.is_ok()).count(), 700);
    store.resolve(11, 0).unwrap();
    assert!(store.locks(u64::MAX).is_empty());
    assert_eq!(store.get("z", 30), None);
}

#[test]
fn resolving_several_transactions_and_by_keys() {
    let store = Store::new();
    store.prewrite(prewrite(&[("a", put("1")), ("b", put("1"))], 10)).unwrap();
    store.prewrite(prewrite(&[("c", put("2"))], 11)).unwrap();
    let one = ResolveLock {
        txn_status: [(10.into(), 20.into())].into(),
        step: ResolveStep::Keys(vec![k("b")]),
    };
    assert_eq!(store.run(Command::ResolveLock(one.clone())), Reply::ResolveLock(Ok(())));
    assert_eq!(store.run(Command::ResolveLock(one)), Reply::ResolveLock(Ok(())), "again");
    assert!(store.lock("a").is_some() && store.lock("b").is_none());
    let both = ResolveLock {
        txn_status: [(10.into(), 20.into()), (11.into(), TimeStamp::ZERO)].into(),
        step: ResolveStep::Scan(Bytes::new()),
    };
    assert_eq!(store.run(Command::ResolveLock(both)), Reply::ResolveLock(Ok(())));
    assert_eq!(values(store.scan(30, false)).len(), 2);
    // A key that is rolled back before its prewrite can never be prewritten.
    let early = ResolveLock {
        txn_status: [(40.into(), TimeStamp::ZERO)].into(),
        step: ResolveStep::Keys(vec![k("e")]),
    };
    assert_eq!(store.run(Command::ResolveLock(early)), Reply::ResolveLock(Ok(())));
    assert!(is_conflict(&store.prewrite(prewrite(&[("e", put("late"))], 40))));
}

#[test]
fn resolving_a_leftover_pessimistic_lock_of_a_committed_transaction_removes_it() {
    let store = Store::new();
    store.lock_pessimistically(pessimistic_lock("k", 10, 15)).unwrap();
    store.resolve(10, 20).unwrap();
    assert_eq!((store.lock("k"), store.write_at("k", 20)), (None, None));
}

#[test]
fn a_heartbeat_extends_the_ttl_and_never_shortens_it() {
    let store = Store::new();
    store.prewrite(prewrite(&[("k", put("v"))], 10)).unwrap();
    let beat = |start: u64, ttl| {
        store.run(Command::TxnHeartBeat(TxnHeartBeat {
            primary: k("k"),
            start_ts: start.into(),
            advise_ttl_ms: ttl,
        }))
    };
    assert_eq!(beat(10, 500), Reply::TxnHeartBeat(Ok(500)));
    assert_eq!(beat(10, 300), Reply::TxnHeartBeat(Ok(500)));
    assert!(matches!(beat(11, 500), Reply::TxnHeartBeat(Err(KeyError::TxnNotFound { .. }))));
}

/// The transaction first chose another primary; its client died after the prewrite of a secondary.
#[test]
fn a_leftover_pessimistic_lock_on_the_primary_does_not_count() {
    let store = Store::new();
    let lock = PessimisticLock { primary: bytes("former"), ..pessimistic_lock("primary", 10, 11) };
    store.lock_pessimistically(lock).unwrap();
    let ask = |resolving_pessimistic_lock| CheckTxnStatus {
        resolving_pessimistic_lock,
        ..absent("primary", 10)
    };
    assert!(matches!(store.status(ask(true)), Err(KeyError::PrimaryMismatch { .. })));
    let unsure = CheckTxnStatus { rollback_if_not_exist: false, ..ask(false) };
    assert!(matches!(store.status(unsure), Err(KeyError::TxnNotFound { .. })));
    assert!(store.lock("primary").is_some());
    assert_eq!(store.status(ask(false)), Ok(TxnStatus::LockNotExistRollback));
    assert_eq!(store.lock("primary"), None);
    assert!(store.write_at("primary", 10).unwrap().is_protected);
}

#[test]
fn no_lock_lives_for_ever() {
    let store = Store::new();
    let request = Prewrite { ttl_ms: u64::MAX, ..prewrite(&[("k", put("1"))], 10) };
    store.prewrite(request).unwrap();
    let day_ms = 24 * 60 * 60 * 1000;
    let asked = |ms: u64| store.status(check("k", 10, TimeStamp::compose(ms, 0)));
    assert!(matches!(asked(day_ms), Ok(TxnStatus::Locked { .. })));
    assert_eq!(asked(day_ms + 1), Ok(TxnStatus::TtlExpireRollback));
}
