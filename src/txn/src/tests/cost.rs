//! A request costs what it returns, whatever was deleted before. The in-memory engine counts the
//! steps of iterators and the tombstones that they pass.

use engine::mem::ReadCost;

use super::garbage::gc;
use super::*;
use crate::command::gc::CHANGES_MAX;
use crate::mvcc::TOMBSTONES_MAX;
use crate::read::ROWS_BYTES_MAX;

const ROWS: usize = 400;

pub(super) fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}{n:04}")).collect()
}

impl Store {
    pub(super) fn cost(&self, request: impl FnOnce()) -> ReadCost {
        let before = self.engine.read_cost();
        request();
        self.engine.read_cost() - before
    }

    pub(super) fn write_all(&self, names: &[String], op: &MutationOp, ts: u64) {
        let changes: Vec<_> = names.iter().map(|name| (name.as_str(), op.clone())).collect();
        self.write(&changes, ts, ts + 1);
    }

    /// The keys of the first rows of the region; a locked one ends with `!`.
    fn first_rows(&self, limit: usize, reverse: bool) -> Vec<String> {
        let range = KeyRange::all();
        let view = ReadView::at(1_000_000.into());
        let scan = Read::Scan(Scan {
            range,
            limit,
            key_only: false,
            reverse,
            view,
            need_commit_ts: false,
        });
        let Reply::Scan(Ok(pairs)) = self.read(scan) else { panic!("the scan has failed") };
        let name = |(key, value): crate::reply::Pair| text(&key) + value.map_or("!", |_| "");
        pairs.into_iter().map(name).collect()
    }
}

/// A region whose rows `m0000` and following were deleted and collected at timestamp 30.
fn emptied() -> Store {
    let store = Store::new();
    store.write_all(&names("m", ROWS), &put("v"), 10);
    store.write_all(&names("m", ROWS), &MutationOp::Delete, 20);
    gc(&store, 30);
    assert_eq!(store.engine.tombstones(Cf::Write), 2 * ROWS);
    store
}

/// Sends every kind of request for `keys`. They precede the deleted rows.
fn use_keys(store: &Store, keys: &[&str]) {
    let changes = |op: MutationOp| keys.iter().map(|key| (*key, op.clone())).collect::<Vec<_>>();
    assert_eq!(store.get(keys[0], 40), None);
    assert_eq!(store.batch_get(keys, 40), []);
    assert!(matches!(store.commit(keys, 41, 42), Err(KeyError::Retryable(_))));
    let status = store.status(check(keys[0], 43, 44.into()));
    assert!(matches!(status, Err(KeyError::TxnNotFound { .. })), "{status:?}");
    store.secondaries(keys, 45);
    store.rollback(keys, 46).unwrap();
    store.write(&changes(MutationOp::Lock), 50, 51);
    store.write(&changes(MutationOp::Insert(bytes("v"))), 52, 53);
    let locked = keys.iter().map(|key| (k(key), false)).collect();
    let lock = PessimisticLock { keys: locked, ..pessimistic_lock(keys[0], 60, 60) };
    store.lock_pessimistically(lock).unwrap();
    store.rollback(keys, 60).unwrap();
    assert_eq!(store.batch_get(keys, 70).len(), keys.len());
    let collect = Gc::new(70.into(), keys.iter().map(|key| k(key)).collect());
    assert_eq!(store.run(Command::Gc(collect)), Reply::Gc);
    assert!(store.write_at(keys[0], 51).is_none() && store.write_at(keys[0], 53).is_some());
}

#[test]
fn requests_for_one_key_pass_no_tombstones_of_others() {
    let fresh = Store::new();
    let aged = emptied();
    assert_eq!(aged.cost(|| use_keys(&aged, &["a"])), fresh.cost(|| use_keys(&fresh, &["a"])));
    assert_eq!(aged.cost(|| assert_eq!(aged.get("m0000", 80), None)).tombstones, 2, "its own");
}

#[test]
fn requests_for_many_keys_pass_few_tombstones_of_others() {
    let names = names("a", 50);
    let keys: Vec<&str> = names.iter().map(String::as_str).collect();
    let fresh = Store::new();
    let aged = emptied();
    let fresh = fresh.cost(|| use_keys(&fresh, &keys));
    let aged = aged.cost(|| use_keys(&aged, &keys));
    // Each of the 14 requests gives up its shared iterator once, and repeats one seek.
    assert!(aged.steps <= fresh.steps + 14 * (TOMBSTONES_MAX + 2), "{aged:?} against {fresh:?}");
}

#[test]
fn a_scan_passes_only_the_released_locks_of_its_rows() {
    let store = Store::new();
    store.write_all(&names("m", ROWS), &put("v"), 10);
    for (reverse, first) in [(false, "m0000"), (true, "m0399")] {
        for limit in [1, 10] {
            let cost = store.cost(|| assert_eq!(store.first_rows(limit, reverse)[0], first));
            assert_eq!(cost.tombstones, limit as u64);
        }
    }
}

#[test]
fn a_scan_does_not_look_beyond_its_last_row() {
    let store = emptied();
    store.write(&[("a", put("v")), ("z", put("v"))], 40, 41);
    for (reverse, row) in [(false, "a"), (true, "z")] {
        let cost = store.cost(|| assert_eq!(store.first_rows(1, reverse), [row]));
        assert_eq!(cost.tombstones, 1, "the released lock of the row");
    }
    store.prewrite(prewrite(&[("a", put("w"))], 50)).unwrap();
    let locks = Read::ScanLock(ScanLock { range: KeyRange::all(), max_ts: 60.into(), limit: 1 });
    assert_eq!(store.cost(|| drop(store.read(locks))).tombstones, 0);
}

#[test]
fn locks_count_towards_the_limit_of_a_scan() {
    let store = Store::new();
    store.write(&[("b", put("v")), ("d", put("v")), ("f", put("v"))], 10, 11);
    store.prewrite(prewrite(&[("a", put("w")), ("d", put("w")), ("g", put("w"))], 20)).unwrap();
    let mut all = ["a!", "b", "d!", "f", "g!"];
    for reverse in [false, true] {
        for limit in 0..=6 {
            assert_eq!(store.first_rows(limit, reverse), all[..limit.min(5)]);
        }
        all.reverse();
    }
}

#[test]
fn a_page_is_filled_although_locks_hide_its_large_values() {
    let store = Store::new();
    let large = put(&"v".repeat(ROWS_BYTES_MAX));
    store.write(&[("a", large.clone()), ("b", put("v")), ("c", large)], 10, 11);
    store.prewrite(prewrite(&[("a", put("w")), ("c", put("w"))], 20)).unwrap();
    assert_eq!(store.first_rows(9, false), ["a!", "b", "c!"]);
    assert_eq!(store.first_rows(9, true), ["c!", "b", "a!"]);
}

#[test]
fn a_hot_key_costs_few_steps_and_is_collected_in_one_pass() {
    let store = Store::new();
    let versions = 3 * CHANGES_MAX as u64;
    for n in 1..=versions {
        store.write(&[("k", put("v"))], 2 * n, 2 * n + 1);
    }
    let now = 2 * versions + 2;
    let use_key = |ts| {
        assert!(store.get("k", ts).is_some());
        assert_eq!([false, true].map(|reverse| store.first_rows(1, reverse)), [["k"], ["k"]]);
        store.write(&[("k", put("v"))], ts, ts + 1);
    };
    assert!(store.cost(|| use_key(now)).steps < 30);
    let collection = store.cost(|| assert_eq!(gc(&store, now + 2), None));
    assert_eq!(collection.tombstones, 0, "no batch reads what an earlier one has removed");
    assert_eq!(store.engine.tombstones(Cf::Write) as u64, versions);
}
