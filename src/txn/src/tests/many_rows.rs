//! Scans and batch gets of neighbouring rows look up few of them, and find what gets find.

use proptest::prelude::*;

use super::cost::names;
use super::*;
use crate::record::SHORT_VALUE_BYTES_MAX;

const ROWS: usize = 1000;
const NOW: u64 = 1_000_000;

/// A value that is stored apart from its record, and tells its key and version.
fn long_value(name: &str, ts: u64) -> String {
    format!("{name} at {ts} {}", "v".repeat(SHORT_VALUE_BYTES_MAX))
}

impl Store {
    fn write_long<'a>(&self, names: impl IntoIterator<Item = &'a String>, ts: u64) {
        let change = |name: &'a String| (name.as_str(), put(&long_value(name, ts)));
        self.write(&Vec::from_iter(names.into_iter().map(change)), ts, ts + 1);
    }

    /// The seeks and gets of a read, which must return this many rows.
    fn lookups(&self, read: &Read, rows: usize) -> usize {
        let counts = self.count(|snapshot| match read.read(snapshot).unwrap() {
            Reply::Scan(Ok(found)) | Reply::BatchGet(Ok(found)) => assert_eq!(found.len(), rows),
            other => panic!("{other:?}"),
        });
        counts.seeks + counts.gets
    }
}

fn scan(reverse: bool) -> Read {
    let view = ReadView::at(NOW.into());
    let range = KeyRange::all();
    Read::Scan(Scan { range, limit: ROWS, key_only: false, reverse, need_commit_ts: false, view })
}

fn batch_get<'a>(names: impl IntoIterator<Item = &'a String>) -> Read {
    let keys = names.into_iter().map(|name| k(name)).collect();
    Read::BatchGet(BatchGet { keys, view: ReadView::at(NOW.into()), need_commit_ts: false })
}

#[test]
fn neighbouring_rows_are_read_with_few_lookups() {
    let store = Store::new();
    let names = names("m", ROWS);
    let reads = [scan(false), scan(true), batch_get(&names)];
    let check = |state: &str, rows: usize, lookups_max: usize| {
        for read in &reads {
            let lookups = store.lookups(read, rows);
            assert!(lookups <= lookups_max, "{state}: {lookups} for a {}", read.name());
        }
    };
    store.write_long(&names, 10);
    check("new rows", ROWS, 16);
    assert!(store.lookups(&batch_get(&names[..16]), 16) <= 6);

    store.write_long(&names, 20);
    let deleted = Vec::from_iter(names.iter().skip(1).step_by(2).cloned());
    store.write_all(&deleted, &MutationOp::Delete, 30);
    check("old versions and deleted rows", ROWS / 2, 16);

    let hot = Vec::from_iter(names.iter().skip(50).step_by(100));
    (4..40).for_each(|round| store.write_long(hot.iter().copied(), 10 * round));
    check("some rows have many versions", ROWS / 2, 16 + 4 * hot.len());
}

#[test]
fn a_bulk_scan_gets_no_value_by_a_lookup() {
    let store = Store::new();
    let names = names("m", 40);
    (1..12).for_each(|round| store.write_long(&names, 10 * round));
    for reverse in [false, true] {
        let read = |snapshot: &RegionSnapshot| drop(scan(reverse).read(snapshot).unwrap());
        assert_eq!(engine::reads::in_bulk(|| store.count(read)).gets, 0);
    }
}

#[test]
fn no_steps_are_spent_on_large_values_and_few_on_scattered_rows() {
    let store = Store::new();
    let names = names("m", 5 * ROWS);
    store.write_long(&names, 10);
    let scattered = batch_get(names.iter().step_by(20));
    let cost = store.cost(|| drop(store.read(scattered)));
    // Each key takes at most a get of its lock, a seek and a get of its value.
    assert!(cost.steps - cost.tombstones <= 3 * ROWS as u64 / 4 + 24, "{cost:?}");

    let store = Store::new();
    let large = put(&"v".repeat(8 << 10));
    (1..=2).for_each(|round| store.write_all(&names[..100], &large, 10 * round));
    let counts = store.count(|snapshot| drop(scan(false).read(snapshot)));
    assert_eq!(counts.gets, 100);
}

#[test]
fn a_batch_get_refuses_a_key_outside_of_the_region_although_it_finds_no_locks() {
    let names = names("m", 20);
    let region = KeyRange::new(Bytes::new(), k(&names[19]).encoded().clone());
    let snapshot = RegionSnapshot::new(Store::new().engine.snapshot(), region, TimeStamp::ZERO);
    let refusal = batch_get(&names).read(&snapshot);
    assert!(matches!(refusal, Err(crate::Error::KeyNotInRegion { .. })), "{refusal:?}");
}

#[test]
fn a_batch_get_meets_a_lock_on_any_of_its_keys() {
    let names = names("m", 20);
    let keys = Vec::from_iter(names.iter().map(String::as_str));
    for locked in [0, 7, 19] {
        let store = Store::new();
        store.prewrite(prewrite(&[(keys[locked], put("v"))], 10)).unwrap();
        let found = store.batch_get(&keys, 20);
        assert!(matches!(&found[..], [(key, row)] if key == keys[locked] && is_locked(row, 10)));
    }
}

#[test]
fn a_batch_get_meets_a_lock_behind_many_released_ones() {
    let store = Store::new();
    let names = names("m", ROWS);
    store.write_all(&names, &MutationOp::Delete, 10);
    let keys = Vec::from_iter(names.iter().step_by(100).map(String::as_str));
    store.prewrite(prewrite(&[(keys[9], put("v"))], 20)).unwrap();
    assert!(matches!(&store.batch_get(&keys, 30)[..], [(_, row)] if is_locked(row, 20)));
}

/// The puts of a key, whether a delete follows them, and whether it is locked.
fn history() -> impl Strategy<Value = (u64, bool, bool)> {
    let puts = prop_oneof![12 => 0..3_u64, 1 => 0..14_u64];
    (puts, prop::bool::weighted(0.2), prop::bool::weighted(0.01))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn reads_of_many_rows_find_what_gets_find(
        histories in prop::collection::vec(history(), 300),
        collected in 0..60_u64,
        later in 0..200_u64,
        is_bulk: bool,
    ) {
        let store = Store::new();
        let names = names("m", histories.len());
        let chosen = |wanted: &dyn Fn(&(u64, bool, bool)) -> bool| {
            let rows = names.iter().zip(&histories).filter(|(_, history)| wanted(history));
            Vec::from_iter(rows.map(|(name, _)| name.clone()))
        };
        for round in 1..14 {
            store.write_long(&chosen(&|(puts, ..)| *puts >= round), 10 * round);
        }
        store.write_all(&chosen(&|(_, is_deleted, _)| *is_deleted), &MutationOp::Delete, 150);
        garbage::gc(&store, collected);
        for name in chosen(&|(.., is_locked)| *is_locked) {
            store.prewrite(prewrite(&[(&name, put("v"))], 160)).unwrap();
        }

        let ts = collected + later;
        let row = |name: &String| Some((name.clone(), store.try_get(name, ts).transpose()?));
        let expected = Vec::from_iter(names.iter().filter_map(row));
        let keys = Vec::from_iter(names.iter().map(String::as_str));
        let read_all = || {
            let mut backwards = store.scan(ts, true);
            backwards.reverse();
            [store.scan(ts, false), backwards, store.batch_get(&keys, ts)]
        };
        for found in if is_bulk { engine::reads::in_bulk(read_all) } else { read_all() } {
            prop_assert_eq!(&found, &expected);
        }
    }
}
