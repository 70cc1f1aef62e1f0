//! Garbage collection keeps what is visible at or above the safe point and removes the rest.

use super::*;
use crate::command::gc::CHANGES_MAX;
use crate::gc::find_garbage;

/// Collects the region as a store does. Returns the safe point at which there will be garbage
/// again.
pub(super) fn gc(store: &Store, safe_point: u64) -> Option<TimeStamp> {
    let safe_point = TimeStamp::new(safe_point);
    let mut from = Bytes::new();
    let mut next = None;
    loop {
        let found = find_garbage(&store.snapshot(), &from, safe_point).unwrap();
        next = next.into_iter().chain(found.later).min();
        if !found.keys.is_empty() {
            let command = Command::Gc(Gc::new(safe_point, found.keys));
            assert_eq!(store.run(command), Reply::Gc);
        }
        match found.rest {
            Some(rest) => from = rest,
            None => return next,
        }
    }
}

fn records(store: &Store, cf: Cf) -> usize {
    let snapshot = store.engine.snapshot();
    let mut cursor = snapshot.iter(cf, KeyRange::all());
    let mut count = 0;
    let mut on = cursor.seek_to_first().unwrap();
    while on {
        count += 1;
        on = cursor.next().unwrap();
    }
    count
}

#[test]
fn visible_versions_stay_and_the_rest_is_removed() {
    let store = Store::new();
    let long = |n: u64| "v".repeat(300) + &n.to_string();
    for n in 1..=5 {
        store.write(&[("a", put(&long(n)))], n * 10, n * 10 + 5);
    }
    store.write(&[("d", put("1"))], 10, 15);
    store.write(&[("d", MutationOp::Delete)], 20, 25);
    store.write(&[("l", put("1"))], 10, 15);
    store.write(&[("l", MutationOp::Lock)], 20, 25);
    store.rollback(&["r"], 20).unwrap();
    let before: Vec<_> = (35..60).map(|ts| store.scan(ts, false)).collect();
    gc(&store, 35);
    let after: Vec<_> = (35..60).map(|ts| store.scan(ts, false)).collect();
    assert_eq!(before, after);
    // The records 35, 45 and 55 of `a` and 15 of `l` remain; `d` and `r` have none.
    assert_eq!((records(&store, Cf::Write), records(&store, Cf::Default)), (4, 3));
    gc(&store, 35);
    assert_eq!(records(&store, Cf::Write), 4);
}

#[test]
fn a_key_with_many_versions_is_collected_in_batches_and_its_delete_last() {
    let store = Store::new();
    let count = 2 * CHANGES_MAX as u64 + 10;
    for n in 1..=count {
        store.write(&[("k", put("v"))], n * 10, n * 10 + 5);
    }
    let end = count * 10 + 100;
    store.write(&[("k", MutationOp::Delete)], end, end + 1);
    store.batches.set(0);
    let found = find_garbage(&store.snapshot(), &Bytes::new(), (end + 2).into()).unwrap();
    let mut command = Command::Gc(Gc::new((end + 2).into(), found.keys));
    loop {
        let Outcome::Done(done) = store.decide(&command) else { panic!("gc does not wait") };
        assert!(done.modifies.len() <= CHANGES_MAX + 2);
        let next = store.apply(&command, done);
        assert_eq!(store.get("k", u64::MAX), None, "nothing comes back in between");
        match next {
            Next::Continue(next) => command = next.into(),
            Next::Reply(reply) => break assert_eq!(reply, Reply::Gc),
        }
    }
    assert!(store.batches.get() > 2);
    assert_eq!(records(&store, Cf::Write), 0);
}

#[test]
fn many_keys_are_collected_in_batches() {
    let store = Store::new();
    let names: Vec<String> = (0..900).map(|n| format!("k{n:04}")).collect();
    for ts in [10, 20] {
        let changes: Vec<_> = names.iter().map(|name| (name.as_str(), put("v"))).collect();
        store.write(&changes, ts, ts + 5);
    }
    gc(&store, 30);
    assert_eq!(records(&store, Cf::Write), 900);
}

#[test]
fn a_key_with_a_lock_below_the_safe_point_is_left_alone() {
    let store = Store::new();
    store.write(&[("k", put("1")), ("l", put("1"))], 10, 15);
    store.write(&[("k", put("2")), ("l", put("2"))], 20, 25);
    store.prewrite(prewrite(&[("k", put("3"))], 30)).unwrap();
    gc(&store, 40);
    assert!(store.write_at("k", 15).is_some() && store.write_at("l", 15).is_none());
    store.resolve(30, 0).unwrap();
    gc(&store, 40);
    assert_eq!(store.write_at("k", 15), None);
    assert_eq!(store.get("k", 40).unwrap(), "2");
}

#[test]
fn below_the_safe_point_reads_and_locks_are_refused() {
    let store = Store::new();
    store.write(&[("k", put("1"))], 10, 15);
    store.write(&[("k", put("2"))], 20, 25);
    store
        .status(CheckTxnStatus { rollback_if_not_exist: true, ..check("p", 22, 22.into()) })
        .unwrap();
    gc(&store, 30);
    assert_eq!(store.safe_point.get(), 30.into());
    assert!(matches!(store.try_get("k", 29), Err(KeyError::BelowSafePoint(_))));
    assert_eq!(store.get("k", 30).unwrap(), "2");
    // The rollback record is gone, and late requests of its transaction still fail.
    assert_eq!(store.write_at("p", 22), None);
    let late = store.prewrite(prewrite(&[("p", put("late"))], 22));
    assert!(matches!(late.unwrap_err()[..], [KeyError::BelowSafePoint(_)]));
    let late = store.lock_pessimistically(pessimistic_lock("p", 22, 60));
    assert!(matches!(late.unwrap_err()[..], [KeyError::BelowSafePoint(_)]));
    store.prewrite(prewrite(&[("p", put("v"))], 31)).unwrap();
}

#[test]
fn a_garbage_collected_commit_is_not_reported_as_failed() {
    let store = Store::new();
    store.write(&[("k", put("1"))], 10, 15);
    store.write(&[("k", put("2"))], 20, 25);
    store.rollback(&["k"], 27).unwrap();
    gc(&store, 26);
    assert_eq!(store.write_at("k", 15), None);
    let too_old = |error: &KeyError| matches!(error, KeyError::BelowSafePoint(why) if why.contains("safe point"));
    let repeat = || {
        // Repeats requests of a transaction that had committed.
        assert!(too_old(&store.commit(&["k"], 10, 15).unwrap_err()));
        assert!(too_old(&store.prewrite(prewrite(&[("k", put("1"))], 10)).unwrap_err()[0]));
    };
    repeat();
    // A rollback finds no trace of the transaction and writes a record.
    store.rollback(&["k"], 10).unwrap();
    repeat();
    // Newer outcomes are still reported.
    store.commit(&["k"], 20, 25).unwrap();
    assert!(matches!(store.commit(&["k"], 27, 28), Err(KeyError::Retryable(_))));
}

/// A reader meets a lock. Before it has resolved that, the collector does, and removes records.
#[test]
fn a_resolver_that_garbage_collection_has_overtaken_gets_no_error() {
    let resolve = |store: &Store, key, commit_ts: u64| {
        let txn_status = BTreeMap::from([(10.into(), commit_ts.into())]);
        let step = ResolveStep::Keys(vec![k(key)]);
        store.run(Command::ResolveLock(ResolveLock { txn_status, step }))
    };
    let collected = Store::new();
    collected.write(&[("gone", MutationOp::Lock), ("kept", put("v"))], 10, 15);
    gc(&collected, 20);
    let not_yet_collected = Store::new();
    not_yet_collected.write(&[("kept", put("v"))], 10, 15);

    // The reader has learned the outcome before the collection.
    assert_eq!(resolve(&collected, "gone", 15), Reply::ResolveLock(Ok(())));
    // It asks afterwards, and so takes the transaction for rolled back.
    assert_eq!(collected.secondaries(&["gone"], 10), SecondaryLocks::RolledBack);
    for store in [&collected, &not_yet_collected] {
        assert_eq!(resolve(store, "kept", 0), Reply::ResolveLock(Ok(())));
        assert_eq!(store.get("kept", 20).as_deref(), Some("v"));
    }
}

#[test]
fn a_scan_returns_when_there_will_be_garbage() {
    let store = Store::new();
    store.write(&[("a", put("1")), ("b", put("1"))], 10, 15);
    assert_eq!(gc(&store, 5), None, "one version alone never is garbage");
    store.write(&[("b", put("2"))], 20, 25);
    store.write(&[("b", put("3"))], 30, 35);
    assert_eq!(gc(&store, 5), Some(25.into()));
    assert_eq!(gc(&store, 24), Some(25.into()));
    assert_eq!(records(&store, Cf::Write), 4);
    assert_eq!(gc(&store, 25), Some(35.into()));
    assert_eq!(records(&store, Cf::Write), 3);
    store.rollback(&["r"], 40).unwrap();
    assert_eq!(gc(&store, 35), Some(40.into()));
    assert_eq!(gc(&store, 40), None);
    assert_eq!(records(&store, Cf::Write), 2);
}
