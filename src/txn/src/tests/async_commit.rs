//! Async commit and one-phase commit: commit timestamps above all served reads.

use super::*;

fn async_prewrite(keys: &[&str], start_ts: u64) -> Prewrite {
    let changes: Vec<_> = keys.iter().map(|key| (*key, put("v"))).collect();
    let secondaries = keys[1..].iter().map(|key| bytes(key)).collect();
    Prewrite { async_commit: Some(secondaries), ..prewrite(&changes, start_ts) }
}

#[test]
fn min_commit_ts_is_above_every_read() {
    let store = Store::new();
    assert_eq!(store.get("b", 50), None);
    let reply = store.prewrite(async_prewrite(&["a", "b"], 10)).unwrap();
    assert_eq!(
        reply,
        PrewriteReply {
            min_commit_ts: 51.into(),
            one_pc_commit_ts: TimeStamp::ZERO,
            committed_before: TimeStamp::ZERO,
            follows: TimeStamp::ZERO
        }
    );
    let primary = store.lock("a").unwrap();
    assert_eq!((primary.min_commit_ts, primary.secondaries), (51.into(), vec![bytes("b")]));
    assert!(store.lock("b").unwrap().secondaries.is_empty());
    // Reads below `min_commit_ts` pass the lock; reads at or above it, and reads of the newest
    // version, are blocked.
    assert_eq!(store.get("a", 50), None);
    assert!(is_locked(&store.try_get("a", 51), 10) && is_locked(&store.try_get("a", u64::MAX), 10));
    store.commit(&["a", "b"], 10, 51).unwrap();
    assert_eq!(store.get("b", 51).unwrap(), "v");
}

#[test]
fn min_commit_ts_is_above_start_ts_for_update_ts_and_the_request() {
    let store = Store::new();
    let promised = |request| store.prewrite(request).unwrap().min_commit_ts;
    assert_eq!(promised(async_prewrite(&["a"], 10)), 11.into());
    assert_eq!(
        promised(Prewrite { for_update_ts: 30.into(), ..async_prewrite(&["b"], 10) }),
        31.into()
    );
    assert_eq!(
        promised(Prewrite { min_commit_ts: 70.into(), ..async_prewrite(&["c"], 10) }),
        70.into()
    );
}

/// Runs a reader at 100 while the memory locks are inserted, and checks the commit timestamp.
fn read_while_memory_locks_are_inserted(one_pc: bool) {
    let store = Store::new();
    let view = ReadView::at(100.into());
    let read = Read::Get(Get { key: k("k"), view, need_commit_ts: false });
    let met = std::rc::Rc::new(Cell::new(false));
    let reader = read.clone();
    let saw = met.clone();
    *store.concurrency.on_memory_lock.borrow_mut() =
        Some(Box::new(move |concurrency| saw.set(reader.clone().prepare(concurrency).is_err())));
    let reply =
        store.prewrite(Prewrite { try_one_pc: one_pc, ..async_prewrite(&["k"], 10) }).unwrap();
    let commit_ts = reply.min_commit_ts.max(reply.one_pc_commit_ts);
    assert!(met.get() || commit_ts > 100.into(), "read at 100 saw nothing, commit at {commit_ts}");
    assert!(commit_ts > 100.into(), "a reader that bumped before the computation is below it");
}

#[test]
fn a_reader_during_the_prewrite_is_blocked_or_below_the_commit() {
    read_while_memory_locks_are_inserted(false);
    read_while_memory_locks_are_inserted(true);
}

#[test]
fn memory_locks_exist_until_the_write_is_applied() {
    let store = Store::new();
    let command = Command::Prewrite(Prewrite { try_one_pc: true, ..async_prewrite(&["k"], 10) });
    let Outcome::Done(done) = store.decide(&command) else { panic!("free") };
    // The command is processed but not applied: a snapshot would lack the lock.
    for read in [
        Read::Get(Get { key: k("k"), view: ReadView::at(100.into()), need_commit_ts: false }),
        Read::BatchGet(BatchGet {
            keys: vec![k("a"), k("k")],
            view: ReadView::at(100.into()),
            need_commit_ts: false,
        }),
        Read::Scan(Scan {
            range: KeyRange::all(),
            limit: 9,
            key_only: true,
            reverse: true,
            view: ReadView::at(100.into()),
            need_commit_ts: false,
        }),
        Read::ScanLock(ScanLock { range: KeyRange::all(), max_ts: 100.into(), limit: 9 }),
    ] {
        let reply = format!(
            "{:?}",
            read.clone().prepare(&store.concurrency).expect_err("it meets the lock")
        );
        assert!(reply.contains("Locked {"), "{read:?}: {reply}");
    }
    store.apply(&command, done);
    assert_eq!(store.get("k", 100).unwrap(), "v");
}

#[test]
fn one_phase_commits_at_once_and_a_repeated_request_returns_the_commit() {
    let store = Store::new();
    store.get("a", 40);
    let request = Prewrite { try_one_pc: true, ..async_prewrite(&["a", "b"], 10) };
    let reply = store.prewrite(request.clone()).unwrap();
    assert_eq!(
        reply,
        PrewriteReply {
            one_pc_commit_ts: 41.into(),
            min_commit_ts: TimeStamp::ZERO,
            committed_before: TimeStamp::ZERO,
            follows: TimeStamp::ZERO
        }
    );
    assert!(store.locks(u64::MAX).is_empty());
    assert_eq!(values(store.scan(41, false)).len(), 2);
    assert!(store.scan(40, false).is_empty());
    assert_eq!(store.prewrite(request).unwrap().one_pc_commit_ts, 41.into());
}

/// The first response was lost, and another transaction has written the checked key since.
#[test]
fn a_repeated_request_returns_the_commit_although_a_checked_key_exists_now() {
    for checked in ["z", "a"] {
        let store = Store::new();
        let changes = [("k", put("v")), (checked, MutationOp::CheckNotExists)];
        let request = Prewrite { try_one_pc: true, ..prewrite(&changes, 10) };
        let first = store.prewrite(request.clone()).unwrap();
        store.prewrite(prewrite(&[(checked, put("w"))], 20)).unwrap();
        assert_eq!(store.prewrite(request.clone()), Ok(first), "{checked} is locked");
        store.commit(&[checked], 20, 30).unwrap();
        assert_eq!(store.prewrite(request), Ok(first), "{checked} has a value");
    }
}

#[test]
fn one_phase_replaces_pessimistic_locks_and_reports_them_released() {
    let store = Store::new();
    store.lock_pessimistically(pessimistic_lock("k", 10, 20)).unwrap();
    let mut request =
        Prewrite { try_one_pc: true, for_update_ts: 20.into(), ..prewrite(&[("k", put("v"))], 10) };
    request.mutations[0].pessimistic_action = PessimisticAction::DoPessimisticCheck;
    assert_eq!(store.prewrite(request).unwrap().one_pc_commit_ts, 21.into());
    assert_eq!(store.lock("k"), None);
    let released = ReleasedLock { key: k("k"), start_ts: 10.into(), commit_ts: 21.into() };
    assert_eq!(*store.released.borrow(), [released]);
}

#[test]
fn above_max_commit_ts_it_falls_back_to_two_phases() {
    let store = Store::new();
    store.get("k", 100);
    for try_one_pc in [true, false] {
        let request =
            Prewrite { max_commit_ts: 100.into(), try_one_pc, ..async_prewrite(&["k"], 10) };
        assert_eq!(store.prewrite(request).unwrap(), PrewriteReply::default());
        let lock = store.lock("k").unwrap();
        assert!(!lock.use_async_commit && lock.min_commit_ts.is_zero());
    }
    store.commit(&["k"], 10, 110).unwrap();
}

#[test]
fn an_existing_two_phase_lock_disables_async_commit() {
    let store = Store::new();
    store.prewrite(prewrite(&[("a", put("v"))], 10)).unwrap();
    let reply =
        store.prewrite(Prewrite { try_one_pc: true, ..async_prewrite(&["a", "b"], 10) }).unwrap();
    assert_eq!(reply, PrewriteReply::default());
    assert!(!store.lock("b").unwrap().use_async_commit);
    assert_eq!(store.write_at("b", 11), None);
}

#[test]
fn a_repeated_async_prewrite_returns_the_same_reply() {
    let store = Store::new();
    let first = store.prewrite(async_prewrite(&["a", "b"], 10)).unwrap();
    store.get("a", first.min_commit_ts.get() - 1);
    store.get("c", 500);
    assert_eq!(store.prewrite(async_prewrite(&["a", "b"], 10)).unwrap(), first);
}

#[test]
fn a_status_check_of_an_async_commit_decides_nothing() {
    let store = Store::new();
    store.prewrite(async_prewrite(&["a", "b"], 10)).unwrap();
    let overdue = check("a", 10, TimeStamp::MAX);
    assert!(matches!(store.status(overdue.clone()), Ok(TxnStatus::Locked { .. })));
    let forced = CheckTxnStatus { force_sync_commit: true, ..overdue };
    assert_eq!(store.status(forced), Ok(TxnStatus::TtlExpireRollback));
}

#[test]
fn secondaries_are_locked_committed_or_rolled_back() {
    let store = Store::new();
    store.prewrite(async_prewrite(&["a", "b", "c"], 10)).unwrap();
    let SecondaryLocks::Locked(locks) = store.secondaries(&["b", "c"], 10) else {
        panic!("locked")
    };
    assert_eq!(locks.len(), 2);
    store.commit(&["c"], 10, 20).unwrap();
    assert_eq!(store.secondaries(&["b", "c"], 10), SecondaryLocks::Committed(20.into()));
}

/// After the lock set was reported as incomplete, the missing prewrite must fail, even one that
/// ignores newer rollbacks, and even after such rollbacks were recorded.
#[test]
fn a_secondary_reported_missing_can_never_be_locked() {
    let store = Store::new();
    let late = |key: &str| {
        let request = Prewrite {
            async_commit: Some(Vec::new()),
            for_update_ts: 20.into(),
            ..prewrite_of("a", &[(key, put("v"))], 10)
        };
        store.prewrite(request)
    };
    assert_eq!(store.secondaries(&["b"], 10), SecondaryLocks::RolledBack);
    // A version in between, and a later rollback that would collapse an unprotected record.
    store.rollback(&["b"], 15).unwrap();
    assert!(is_conflict(&late("b")), "the rollback at 10 must outlive the one at 15");
    store.write(&[("b", put("w"))], 16, 18);
    assert!(is_conflict(&late("b")));
}

#[test]
fn a_rolled_back_secondary_is_protected_when_it_was_not() {
    let store = Store::new();
    store.rollback(&["b"], 10).unwrap();
    assert!(!store.write_at("b", 10).unwrap().is_protected);
    assert_eq!(store.secondaries(&["b"], 10), SecondaryLocks::RolledBack);
    assert!(store.write_at("b", 10).unwrap().is_protected);
}

/// An async commit gets the very timestamp at which a transaction started that was rolled back on
/// this key.
#[test]
fn a_commit_over_a_rollback_record_marks_the_overlapped_rollback() {
    let store = Store::new();
    store.prewrite(async_prewrite(&["k"], 10)).unwrap();
    let dead = CheckTxnStatus { rollback_if_not_exist: true, ..check("k", 11, TimeStamp::new(11)) };
    assert_eq!(store.status(dead), Ok(TxnStatus::LockNotExistRollback));
    store.commit(&["k"], 10, 11).unwrap();
    assert!(store.write_at("k", 11).unwrap().has_overlapped_rollback);
    assert!(is_conflict(&store.prewrite(prewrite(&[("k", put("late"))], 11))));
}

/// Here the commit precedes the rollback at its timestamp.
#[test]
fn a_rollback_at_another_commits_timestamp_marks_that_commit() {
    let store = Store::new();
    store.prewrite(async_prewrite(&["k"], 10)).unwrap();
    store.commit(&["k"], 10, 11).unwrap();
    store.prewrite(prewrite(&[("k", put("rolled back"))], 11)).unwrap();
    assert_eq!(store.status(check("k", 11, TimeStamp::MAX)), Ok(TxnStatus::TtlExpireRollback));
    assert_eq!(store.get("k", 12).unwrap(), "v");
    assert!(is_conflict(&store.prewrite(prewrite(&[("k", put("late"))], 11))));
    assert_eq!(store.status(check("k", 11, TimeStamp::MAX)), Ok(TxnStatus::RolledBack));
}

/// An empty store stands for one whose range was destroyed with the commit at 11.
#[test]
fn a_prewrite_that_is_repeated_after_its_range_was_destroyed_does_not_block_the_key() {
    let later = TimeStamp::compose(5, 0).get();
    for is_destroyed in [true, false] {
        let store = Store::new();
        if !is_destroyed {
            store.write(&[("k", put("old"))], 1, 2);
        }
        store.get("k", later);
        store.prewrite(async_prewrite(&["k"], 10)).unwrap();
        assert_eq!(store.resolve(10, 11).is_ok(), is_destroyed);
        assert_eq!(matches!(store.try_get("k", later + 2), Ok(None)), is_destroyed);
    }
}
