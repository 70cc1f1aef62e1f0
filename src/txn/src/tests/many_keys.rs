//! A request for many neighbouring keys steps from one to the next, and finds what seeks find.

use std::sync::atomic::{AtomicUsize, Ordering};

use engine::{Iter, Snapshot};
use proptest::prelude::*;

use super::cost::names;
use super::*;
use crate::gc::find_garbage;
use crate::modify::Modifies;
use crate::mvcc::{MvccReader, TOMBSTONES_MAX};

const KEYS: usize = 200;

/// A snapshot or an iterator that counts seeks.
struct Counting<T> {
    inner: T,
    seeks: Arc<AtomicUsize>,
}

impl Snapshot for Counting<Arc<dyn Snapshot>> {
    fn get(&self, cf: Cf, key: &[u8]) -> engine::Result<Option<Bytes>> {
        self.inner.get(cf, key)
    }

    fn iter(&self, cf: Cf, range: KeyRange) -> Box<dyn Iter + '_> {
        Box::new(Counting { inner: self.inner.iter(cf, range), seeks: self.seeks.clone() })
    }
}

impl Iter for Counting<Box<dyn Iter + '_>> {
    fn seek(&mut self, key: &[u8]) -> engine::Result<bool> {
        self.seeks.fetch_add(1, Ordering::Relaxed);
        self.inner.seek(key)
    }

    fn seek_to_first(&mut self) -> engine::Result<bool> {
        self.seek(&[])
    }

    fn seek_to_last(&mut self) -> engine::Result<bool> {
        unreachable!("these requests read forward")
    }

    fn seek_for_prev(&mut self, _: &[u8]) -> engine::Result<bool> {
        unreachable!("these requests read forward")
    }

    fn prev(&mut self) -> engine::Result<bool> {
        unreachable!("these requests read forward")
    }

    fn next(&mut self) -> engine::Result<bool> {
        self.inner.next()
    }

    fn valid(&self) -> bool {
        self.inner.valid()
    }

    fn key(&self) -> &[u8] {
        self.inner.key()
    }

    fn value(&self) -> &[u8] {
        self.inner.value()
    }
}

impl Store {
    fn seeks(&self, request: impl FnOnce(&RegionSnapshot)) -> usize {
        let seeks = Arc::<AtomicUsize>::default();
        let snapshot = Counting { inner: self.engine.snapshot(), seeks: seeks.clone() };
        request(&RegionSnapshot::new(Arc::new(snapshot), self.range.clone(), TimeStamp::ZERO));
        seeks.load(Ordering::Relaxed)
    }

    fn seeks_of(&self, command: &Command) -> usize {
        self.seeks(|snapshot| {
            let outcome = command.process(snapshot, &self.concurrency).unwrap();
            assert!(matches!(outcome, Outcome::Done(done) if done.modifies.len() >= KEYS));
        })
    }
}

fn put_all<'a>(names: impl IntoIterator<Item = &'a String>, start_ts: u64) -> Command {
    let changes: Vec<_> = names.into_iter().map(|name| (name.as_str(), put("w"))).collect();
    Command::Prewrite(prewrite(&changes, start_ts))
}

#[test]
fn neighbours_are_written_and_collected_with_one_seek() {
    let store = Store::new();
    let names = names("m", KEYS);
    assert_eq!(store.seeks_of(&put_all(&names, 5)), 1, "the keys are new");
    store.write_all(&names, &put("v"), 10);
    store.write_all(&names, &MutationOp::Delete, 20);
    assert_eq!(store.seeks_of(&put_all(&names, 40)), 1, "the keys have records");

    let mut keys = Vec::new();
    let search = |snapshot: &RegionSnapshot| {
        keys = find_garbage(snapshot, &Bytes::new(), 30.into()).unwrap().keys;
    };
    assert_eq!(store.seeks(search), 1);
    assert_eq!(store.seeks_of(&Command::Gc(Gc::new(30.into(), keys))), 1);
}

#[test]
fn a_walk_is_given_up_once_if_keys_lie_far_apart_or_among_tombstones() {
    let store = Store::new();
    let names = names("m", 20 * KEYS);
    let command = put_all(names.iter().step_by(20), 40);
    store.write_all(&names, &put("v"), 10);
    let cost = store.cost(|| drop(store.decide(&command)));
    // Each key takes a get of its lock and a seek.
    assert!(cost.steps <= 2 * KEYS as u64 + 8, "{cost:?}");

    store.write_all(&names, &MutationOp::Delete, 20);
    garbage::gc(&store, 30);
    let cost = store.cost(|| drop(store.decide(&command)));
    // Each key has two tombstones of its own, and two strategies are given up.
    assert!(cost.tombstones <= 2 * KEYS as u64 + 2 * (TOMBSTONES_MAX + 1), "{cost:?}");
}

proptest! {
    /// Each key has some records, of which some are removed. The look-ups mostly ascend.
    #[test]
    fn a_reader_of_many_keys_finds_the_stored_records_in_any_order(
        histories in prop::collection::vec(
            (prop_oneof![12 => 0..4_u64, 1 => 0..30_u64], prop_oneof![Just(0), 0..30_u64]),
            40,
        ),
        lookups in prop::collection::vec(
            (prop_oneof![10 => Just(1), 2 => Just(0), 1 => -3..8_isize], 0..32_u64, 0..5_usize),
            40,
        ),
    ) {
        let store = Store::new();
        let keys: Vec<Key> = names("m", histories.len()).iter().map(|name| k(name)).collect();
        let mut modifies = Modifies::new();
        for (key, &(written, removed)) in keys.iter().zip(&histories) {
            for ts in (0..written).map(TimeStamp::new) {
                modifies.put_write(key, ts, &Write::rollback(ts, false));
            }
            (0..removed.min(written)).for_each(|ts| modifies.delete_write(key, ts.into()));
        }
        store.engine.write(&modifies.to_batch()).unwrap();

        let snapshot = store.snapshot();
        let mut reader = MvccReader::for_keys(&snapshot, KEYS);
        let mut at = 0_usize;
        let ts_of = |found: Option<(TimeStamp, Write)>| found.map(|(ts, _)| ts.get());
        for (distance, ts, steps) in lookups {
            at = at.saturating_add_signed(distance) % keys.len();
            let (written, removed) = histories[at];
            let mut expected = (removed..written.min(ts + 1)).rev();
            let newest = reader.seek_write(&keys[at], ts.into()).unwrap();
            prop_assert_eq!(ts_of(newest), expected.next());
            for _ in 0..steps {
                prop_assert_eq!(ts_of(reader.next_write(&keys[at]).unwrap()), expected.next());
            }
        }
    }
}
