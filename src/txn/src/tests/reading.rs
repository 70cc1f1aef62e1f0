//! Every kind of read checks the locks and sees the same versions.

use super::*;
use crate::read::ROWS_BYTES_MAX;
use crate::wire::{SchedulerTime, TimestampCheck, check_timestamp};

/// Writes many records of each kind to `k`, among them the value `v50` committed at 50.
fn busy_key(store: &Store) {
    store.write(&[("a", put("a"))], 1, 2);
    store.write(&[("z", put("z"))], 1, 2);
    for n in 1..100 {
        let op = if n % 5 == 0 { put(&format!("v{}", n * 10)) } else { MutationOp::Lock };
        store.write(&[("k", op)], n * 10 - 1, n * 10);
        store.rollback(&["k"], n * 10 + 5).unwrap();
    }
}

#[test]
fn lock_and_rollback_records_are_skipped() {
    let store = Store::new();
    store.write(&[("k", put("v"))], 10, 20);
    for start in [30, 50, 70] {
        store.write(&[("k", MutationOp::Lock)], start, start + 5);
        store.rollback(&["k"], start + 10).unwrap();
    }
    assert_eq!(store.get("k", 100).unwrap(), "v");
    for reverse in [false, true] {
        assert_eq!(values(store.scan(100, reverse)), [("k".to_owned(), "v".to_owned())]);
    }
}

#[test]
fn scans_see_what_points_see_among_many_versions() {
    let store = Store::new();
    busy_key(&store);
    for ts in (0..1010).step_by(7) {
        let expected = store.get("k", ts);
        let mut up = values(store.scan(ts, false));
        let down = values(store.scan(ts, true));
        let at_k = |rows: &[(String, String)]| {
            rows.iter().find(|row| row.0 == "k").map(|row| row.1.clone())
        };
        assert_eq!(at_k(&up), expected, "at {ts}");
        up.reverse();
        assert_eq!(up, down, "at {ts}");
        assert_eq!(
            up.len(),
            if ts < 2 { 0 } else { 2 + usize::from(expected.is_some()) },
            "at {ts}"
        );
    }
}

/// A get, a batch get and both scans are blocked by the lock on `k`.
fn every_read_is_blocked(store: &Store, ts: u64) {
    point_reads_are_blocked(store, ts);
    for reverse in [false, true] {
        scan_is_blocked(store, ts, reverse);
    }
}

fn point_reads_are_blocked(store: &Store, ts: u64) {
    assert!(is_locked(&store.try_get("k", ts), 30));
    let rows = store.batch_get(&["a", "k", "z"], ts);
    assert!(rows[0].1.is_ok() && is_locked(&rows[1].1, 30) && rows[2].1.is_ok());
}

fn scan_is_blocked(store: &Store, ts: u64, reverse: bool) {
    let rows = store.scan(ts, reverse);
    assert!(rows[0].1.is_ok() && is_locked(&rows[1].1, 30) && rows[2].1.is_ok(), "{rows:?}");
}

fn locked() -> Store {
    let store = Store::new();
    store.write(&[("a", put("1")), ("k", put("1")), ("z", put("1"))], 10, 20);
    store.prewrite(prewrite_of("primary", &[("k", put("2"))], 30)).unwrap();
    store
}

#[test]
fn point_reads_meet_locks() {
    point_reads_are_blocked(&locked(), 30);
}

#[test]
fn a_forward_scan_meets_locks() {
    scan_is_blocked(&locked(), 30, false);
}

#[test]
fn a_backward_scan_meets_locks() {
    scan_is_blocked(&locked(), 30, true);
}

#[test]
fn a_read_below_the_lock_is_not_blocked() {
    let store = locked();
    assert_eq!(store.get("k", 29).unwrap(), "1");
    assert_eq!(values(store.scan(29, false)).len(), 3);
    every_read_is_blocked(&store, u64::MAX);
}

#[test]
fn a_lock_with_a_higher_min_commit_ts_does_not_block() {
    let store = Store::new();
    store.write(&[("k", put("1"))], 10, 20);
    let request = Prewrite { min_commit_ts: 50.into(), ..prewrite(&[("k", put("2"))], 30) };
    store.prewrite(request).unwrap();
    assert_eq!(store.get("k", 49).unwrap(), "1");
    assert!(is_locked(&store.try_get("k", 50), 30));
    assert!(matches!(store.commit(&["k"], 30, 49), Err(KeyError::CommitTsExpired { .. })));
    store.commit(&["k"], 30, 50).unwrap();
}

#[test]
fn locks_that_change_nothing_do_not_block() {
    let store = Store::new();
    store.write(&[("k", put("1"))], 10, 20);
    store.prewrite(prewrite(&[("k", MutationOp::Lock)], 30)).unwrap();
    assert_eq!(store.get("k", 100).unwrap(), "1");
    store.rollback(&["k"], 30).unwrap();
    store.lock_pessimistically(pessimistic_lock("k", 40, 40)).unwrap();
    assert_eq!(values(store.scan(100, false)).len(), 1);
}

#[test]
fn a_read_of_the_newest_version_bypasses_only_a_two_phase_primary() {
    let store = Store::new();
    store.write(&[("k", put("1")), ("s", put("1"))], 10, 20);
    store.prewrite(prewrite(&[("k", put("2")), ("s", put("2"))], 30)).unwrap();
    assert_eq!(store.get("k", u64::MAX).unwrap(), "1");
    assert!(is_locked(&store.try_get("s", u64::MAX), 30));
}

#[test]
fn a_lock_in_bypass_locks_does_not_block() {
    let store = locked();
    let view = ReadView { bypass_locks: [30.into()].into(), ..ReadView::at(40.into()) };
    let reply = store.read(Read::Get(Get { key: k("k"), view, need_commit_ts: false }));
    assert_eq!(reply, Reply::Get(Ok(Some(bytes("1").into()))));
}

#[test]
fn a_reader_sees_through_locks_that_it_knows_to_be_committed_or_ignores() {
    let store = Store::new();
    let long = "l".repeat(1000);
    store.write(&[("a", put("1")), ("b", put("1")), ("d", put("1"))], 10, 20);
    let changes = [("a", put("2")), ("b", MutationOp::Delete), ("c", put(&long))];
    store.prewrite(prewrite(&changes, 30)).unwrap();
    let committed = ReadView { committed_locks: [30.into()].into(), ..ReadView::at(40.into()) };
    let ignoring = ReadView { ignores_locks: true, ..ReadView::at(40.into()) };
    for (view, expected) in [
        (committed.clone(), [("a", "2"), ("c", &*long), ("d", "1")]),
        (ignoring, [("a", "1"), ("b", "1"), ("d", "1")]),
    ] {
        let mut rows: Vec<_> = expected.map(|(k, v)| (bytes(k), Ok(bytes(v).into()))).into();
        let keys = ["a", "b", "c", "d"].map(k).into();
        let gets = BatchGet { keys, view: view.clone(), need_commit_ts: false };
        assert_eq!(store.read(Read::BatchGet(gets)), Reply::BatchGet(Ok(rows.clone())));
        for reverse in [false, true] {
            let range = KeyRange::starting_at(Bytes::new());
            let view = view.clone();
            let scan =
                Scan { range, limit: 3, key_only: false, reverse, view, need_commit_ts: false };
            assert_eq!(store.read(Read::Scan(scan)), Reply::Scan(Ok(rows.clone())));
            rows.reverse();
        }
    }
    let reply = store.read(Read::Get(Get { key: k("a"), view: committed, need_commit_ts: true }));
    assert!(matches!(reply, Reply::Get(Err(KeyError::Locked { .. }))), "{reply:?}");
}

#[test]
fn scans_stay_in_their_range_and_limit() {
    let mut store = Store::new();
    let keys = ["a", "b", "c", "d", "e"];
    let changes: Vec<_> = keys.map(|key| (key, put(key))).into();
    store.write(&changes, 10, 20);
    store.range = KeyRange::new(k("b").encoded().clone(), k("e").encoded().clone());
    let scan = |lower: &str, upper: &str, limit, reverse| {
        let range = KeyRange::new(k(lower).encoded().clone(), k(upper).encoded().clone());
        let view = ReadView::at(30.into());
        match store.read(Read::Scan(Scan {
            range,
            limit,
            key_only: true,
            reverse,
            view,
            need_commit_ts: false,
        })) {
            Reply::Scan(Ok(pairs)) => pairs.iter().map(|(key, _)| text(key)).collect::<String>(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(scan("a", "z", 10, false), "bcd");
    assert_eq!(scan("a", "z", 10, true), "dcb");
    assert_eq!(scan("c", "d", 10, false), "c");
    assert_eq!(scan("c", "z", 1, true), "d");
    assert_eq!(scan("a", "z", 0, false), "");
}

#[test]
fn many_rows_stop_after_the_size_limit() {
    let store = Store::new();
    let value = "v".repeat(ROWS_BYTES_MAX / 2 - 1);
    let keys = ["a", "b", "c", "d", "e"];
    for (key, start) in keys.into_iter().zip((10..).step_by(10)) {
        store.write(&[(key, put(&value))], start, start + 5);
    }
    assert_eq!(store.batch_get(&keys, 99).len(), 3, "two and their keys are just within");
    assert_eq!(store.scan(99, false).len(), 3);
    assert_eq!(store.scan(99, true).len(), 3);
}

#[test]
fn scan_lock_finds_locks_by_start() {
    let store = Store::new();
    for (key, start) in [("a", 30), ("b", 10), ("c", 20)] {
        store.prewrite(prewrite(&[(key, put("v"))], start)).unwrap();
    }
    let found: Vec<_> = store.locks(20).into_iter().map(|(key, _)| key).collect();
    assert_eq!(found, [k("b"), k("c")]);
}

/// Many transactions lock the key and do not change it.
#[test]
fn records_above_a_version_point_at_it() {
    let store = Store::new();
    let ends = |ts: u64, expected: Option<&str>| {
        assert_eq!(store.get("k", ts).as_deref(), expected, "at {ts}");
        let rows: Vec<_> =
            expected.map(|value| ("k".to_owned(), value.to_owned())).into_iter().collect();
        assert_eq!(
            (values(store.scan(ts, false)), values(store.scan(ts, true))),
            (rows.clone(), rows)
        );
    };
    let lock = |ts: u64| store.write(&[("k", MutationOp::Lock)], ts, ts + 5);
    (10..60).step_by(10).for_each(lock);
    assert_eq!(store.write_at("k", 55).unwrap().last_change, Some(TimeStamp::ZERO));
    ends(99, None);
    store.write(&[("k", put("1"))], 100, 105);
    (110..190).step_by(10).for_each(lock);
    store.rollback(&["k"], 195).unwrap();
    assert_eq!(store.write_at("k", 185).unwrap().last_change, Some(105.into()));
    assert_eq!(store.write_at("k", 195).unwrap().last_change, Some(105.into()));
    ends(199, Some("1"));
    ends(104, None);
    store.write(&[("k", MutationOp::Delete)], 200, 205);
    (210..290).step_by(10).for_each(lock);
    ends(299, None);
    ends(199, Some("1"));
    garbage::gc(&store, 250);
    assert_eq!(store.write_at("k", 205), None, "the delete that later records point at");
    ends(299, None);
}

/// Another transaction may still commit below the rollback.
#[test]
fn a_rollback_on_a_locked_key_points_at_nothing() {
    let store = Store::new();
    store.write(&[("k", put("1"))], 1, 2);
    store.prewrite(prewrite(&[("k", put("2"))], 10)).unwrap();
    store.rollback(&["k"], 20).unwrap();
    store.commit(&["k"], 10, 15).unwrap();
    store.rollback(&["k"], 30).unwrap();
    assert_eq!(store.get("k", 40).as_deref(), Some("2"));
}

#[test]
fn corrupt_data_make_only_their_own_key_unreadable() {
    let store = Store::new();
    let long = "v".repeat(300);
    store.write(&[("a", put("1")), ("b", put(&long)), ("c", put("3")), ("d", put("4"))], 1, 5);
    let mut damage = engine::WriteBatch::new();
    damage.delete(Cf::Default, k("b").at(1.into()));
    damage.put(Cf::Lock, k("c").encoded().clone(), "?");
    damage.put(Cf::Write, k("d").at(6.into()), "?");
    store.engine.write(&damage).unwrap();
    store.write(&[("e", put("5"))], 7, 8);
    let is_corrupt = |value: &Result<String, KeyError>| matches!(value, Err(KeyError::Corrupt(_)));
    let check = |rows: Vec<(String, Result<String, KeyError>)>| {
        let keys: Vec<_> = rows.iter().map(|(key, value)| (&key[..], is_corrupt(value))).collect();
        let expected = [("a", false), ("b", true), ("c", true), ("d", true), ("e", false)];
        assert_eq!(keys, expected);
    };
    check(store.scan(9, false));
    check(store.scan(9, true).into_iter().rev().collect());
    check(store.batch_get(&["a", "b", "c", "d", "e"], 9));
    assert!(matches!(store.try_get("b", 9), Err(KeyError::Corrupt(why)) if why.contains("key b")));
    assert_eq!(store.locks(u64::MAX), [], "the unreadable lock stops no search");
    store.write(&[("a", put("2"))], 10, 11);
    garbage::gc(&store, 12);
    assert_eq!((store.write_at("a", 5), store.get("a", 13).as_deref()), (None, Some("2")));
    store.write(&[("b", put("2"))], 20, 21);
    assert_eq!(store.get("b", 22).as_deref(), Some("2"), "a new value repairs the key");
}

#[test]
fn a_timestamp_from_the_future_is_refused() {
    let at = |physical_ms| TimeStamp::compose(physical_ms, 5);
    let check = |time| check_timestamp(("version", at(1_000)), time);
    assert_eq!(check(SchedulerTime::EstimatedMs(1_000)), TimestampCheck::Serve);
    assert_eq!(check(SchedulerTime::EstimatedMs(999)), TimestampCheck::AskScheduler);
    let newest = TimeStamp::compose(1_000, 0);
    assert_eq!(check(SchedulerTime::Allocated(newest)), TimestampCheck::Serve);
    let TimestampCheck::Refuse(refusal) = check(SchedulerTime::Allocated(at(900))) else {
        panic!("it is 100 ms ahead")
    };
    assert!(refusal.to_string().contains("is 100 ms ahead"), "{refusal}");
}
