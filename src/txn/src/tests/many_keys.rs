//! A request for many neighbouring keys steps from one to the next, and finds what seeks find.

use engine::{Iter, Snapshot};
use parking_lot::Mutex;
use proptest::prelude::*;

use super::cost::names;
use super::*;
use crate::gc::find_garbage;
use crate::modify::Modifies;
use crate::mvcc::{MvccReader, TOMBSTONES_MAX};

const KEYS: usize = 200;

/// The operations that search every memtable and level.
#[derive(Clone, Copy, Default)]
pub(super) struct Lookups {
    pub(super) seeks: usize,
    pub(super) gets: usize,
}

/// A snapshot or an iterator that counts look-ups.
struct Counting<T> {
    inner: T,
    lookups: Arc<Mutex<Lookups>>,
}

impl Snapshot for Counting<Arc<dyn Snapshot>> {
    fn get(&self, cf: Cf, key: &[u8]) -> engine::Result<Option<Bytes>> {
        self.lookups.lock().gets += 1;
        self.inner.get(cf, key)
    }

    fn iter(&self, cf: Cf, range: KeyRange) -> Box<dyn Iter + '_> {
        self.iter_interruptible(cf, range, 0)
    }

    fn iter_interruptible(&self, cf: Cf, range: KeyRange, deleted_max: u64) -> Box<dyn Iter + '_> {
        let inner = self.inner.iter_interruptible(cf, range, deleted_max);
        Box::new(Counting { inner, lookups: self.lookups.clone() })
    }
}

impl Iter for Counting<Box<dyn Iter + '_>> {
    fn seek(&mut self, key: &[u8]) -> engine::Result<bool> {
        self.lookups.lock().seeks += 1;
        self.inner.seek(key)
    }

    fn seek_to_first(&mut self) -> engine::Result<bool> {
        self.seek(&[])
    }

    fn seek_to_last(&mut self) -> engine::Result<bool> {
        self.lookups.lock().seeks += 1;
        self.inner.seek_to_last()
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> engine::Result<bool> {
        self.lookups.lock().seeks += 1;
        self.inner.seek_for_prev(key)
    }

    fn prev(&mut self) -> engine::Result<bool> {
        self.inner.prev()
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
    pub(super) fn count(&self, request: impl FnOnce(&RegionSnapshot)) -> Lookups {
        let lookups = Arc::<Mutex<Lookups>>::default();
        let snapshot = Counting { inner: self.engine.snapshot(), lookups: lookups.clone() };
        request(&RegionSnapshot::new(Arc::new(snapshot), self.range.clone(), TimeStamp::ZERO));
        *lookups.lock()
    }

    fn seeks(&self, request: impl FnOnce(&RegionSnapshot)) -> usize {
        self.count(request).seeks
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
