//! Concurrency control between readers and commits whose timestamp this store computes.
//!
//! A two-phase commit takes its commit timestamp from the scheduler after all its locks are
//! written, so a reader with a later timestamp finds the locks. For an *async commit* or *one-phase
//! commit* (1PC) the stores compute the commit timestamp during the prewrite: it must be later than
//! every read that did not see the lock.
//!
//! **Terms.** `max_ts` is the greatest timestamp at which this store may have served a read. A
//! *memory lock* is the lock of a prewrite in progress that computes a commit timestamp. It exists
//! from before that computation until its record is applied.
//!
//! **Invariant.** A reader raises `max_ts`, then checks the memory locks, then takes its snapshot.
//! A prewrite inserts its memory locks, then reads `max_ts`. If the reader raised `max_ts` first,
//! the commit is later than the read. Otherwise the memory lock was inserted before the reader
//! checked: either the reader finds it, or it is already removed, and then its changes were applied
//! before the snapshot. This requires sequentially consistent atomics (or the table's lock).
//!
//! **Earlier leaders.** `max_ts` covers only reads of this store. Another store may have served
//! reads of the region before this one became its leader, or before a split or merge. Their
//! timestamps are lower than any that the scheduler hands out now. So before the first such commit
//! under a new [`Leadership`], the store fetches a timestamp and raises `max_ts` to it
//! ([`ConcurrencyManager::set_max_ts_synced`]).

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use proto::ids::RegionId;

use crate::key::Key;
pub use crate::leadership::Leadership;
use crate::recent_commits::RecentCommits;
use crate::record::Lock;
use crate::time_stamp::TimeStamp;

/// What commands and reads use of the [`ConcurrencyManager`]; a trait so that tests can act at the
/// moment when a lock is inserted. No method blocks for long.
pub trait Concurrency {
    /// The greatest timestamp at which a read may have been served.
    fn max_ts(&self) -> TimeStamp;

    /// Raises `max_ts` to at least `ts`.
    fn update_max_ts(&self, ts: TimeStamp);

    /// Inserts the memory lock of `key`, or replaces that of the same transaction. The caller holds
    /// the latch of the key. The caller of the command removes the lock later
    /// ([`crate::command::Done::memory_locks`]).
    fn insert_memory_lock(&self, key: &Key, lock: Lock);

    /// Removes the memory lock of `key`, if there is one. The caller holds the latch of the key.
    fn remove_memory_lock(&self, key: &Key);

    fn memory_lock(&self, key: &Key) -> Option<Lock>;

    /// The first memory lock in `[start, end)` that `wanted` accepts. The bounds are encoded keys;
    /// an empty `end` means no bound.
    fn first_memory_lock(
        &self,
        start: &[u8],
        end: &[u8],
        wanted: &mut dyn FnMut(&Key, &Lock) -> bool,
    ) -> Option<(Key, Lock)>;

    fn recent_commits(&self) -> &Arc<RecentCommits>;
}

/// The store-wide `max_ts` and memory locks, shared by readers and commands.
#[derive(Debug, Default)]
pub struct ConcurrencyManager {
    max_ts: AtomicU64,
    /// The memory locks, by encoded key.
    locks: RwLock<BTreeMap<Bytes, (Key, Lock)>>,
    /// There are almost never any `locks`, so readers check this count first. It is raised before a
    /// lock is inserted and lowered after it is removed. So a reader that sees zero has checked
    /// either before the writer reads `max_ts`, so that the commit will be later than the read, or
    /// after the lock's changes were applied.
    lock_count: AtomicUsize,
    /// For each region the leadership for which `max_ts` was synced with the scheduler.
    synced: RwLock<BTreeMap<RegionId, Leadership>>,
    recent_commits: Arc<RecentCommits>,
}

impl ConcurrencyManager {
    pub fn new() -> ConcurrencyManager {
        ConcurrencyManager::default()
    }

    /// Whether commit timestamps may be computed under `leadership`.
    pub fn is_max_ts_synced(&self, leadership: Leadership) -> bool {
        self.synced.read().get(&leadership.region) == Some(&leadership)
    }

    /// `ts` was fetched from the scheduler after `leadership` had begun.
    pub fn set_max_ts_synced(&self, leadership: Leadership, ts: TimeStamp) {
        self.update_max_ts(ts);
        self.synced.write().insert(leadership.region, leadership);
    }

    /// Forgets that `max_ts` is synced, because the leadership has ended.
    pub fn clear_max_ts_synced(&self, leadership: Leadership) {
        let mut synced = self.synced.write();
        if synced.get(&leadership.region) == Some(&leadership) {
            synced.remove(&leadership.region);
        }
    }

    pub fn has_no_memory_locks(&self) -> bool {
        self.lock_count.load(Ordering::SeqCst) == 0
    }
}

impl Concurrency for ConcurrencyManager {
    fn max_ts(&self) -> TimeStamp {
        TimeStamp::new(self.max_ts.load(Ordering::SeqCst))
    }

    fn update_max_ts(&self, ts: TimeStamp) {
        // A read of the newest version does not constrain later commits, and raising `max_ts` to
        // the maximum would leave no commit timestamp.
        if !ts.is_max() {
            self.max_ts.fetch_max(ts.get(), Ordering::SeqCst);
        }
    }

    fn insert_memory_lock(&self, key: &Key, lock: Lock) {
        self.lock_count.fetch_add(1, Ordering::SeqCst);
        let start_ts = lock.start_ts;
        let before = self.locks.write().insert(key.encoded().clone(), (key.clone(), lock));
        if let Some((_, before)) = before {
            assert_eq!(
                before.start_ts, start_ts,
                "two transactions write {key}: no latch was held"
            );
            self.lock_count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    fn remove_memory_lock(&self, key: &Key) {
        if !self.has_no_memory_locks() && self.locks.write().remove(key.encoded()).is_some() {
            self.lock_count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    fn memory_lock(&self, key: &Key) -> Option<Lock> {
        if self.has_no_memory_locks() {
            return None;
        }
        self.locks.read().get(key.encoded()).map(|(_, lock)| lock.clone())
    }

    fn first_memory_lock(
        &self,
        start: &[u8],
        end: &[u8],
        wanted: &mut dyn FnMut(&Key, &Lock) -> bool,
    ) -> Option<(Key, Lock)> {
        // `BTreeMap::range` panics on a range that ends before its start.
        if self.has_no_memory_locks() || (!end.is_empty() && end <= start) {
            return None;
        }
        let upper = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
        let locks = self.locks.read();
        let mut inside = locks.range::<[u8], _>((Bound::Included(start), upper));
        inside.find(|(_, (key, lock))| wanted(key, lock)).map(|(_, found)| found.clone())
    }

    fn recent_commits(&self) -> &Arc<RecentCommits> {
        &self.recent_commits
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use proptest::prelude::*;

    use super::*;
    use crate::record::LockKind;

    fn key(name: &str) -> Key {
        Key::from_user(name.as_bytes())
    }

    fn lock(start_ts: u64) -> Lock {
        Lock::new(LockKind::Put, "primary".into(), TimeStamp::new(start_ts), 3_000)
    }

    /// Inserts memory locks as a prewrite does. Returns the commit timestamp.
    fn publish(concurrency: &ConcurrencyManager, names: &[&str]) -> TimeStamp {
        names.iter().for_each(|name| concurrency.insert_memory_lock(&key(name), lock(5)));
        let chosen = concurrency.max_ts().next();
        for name in names {
            concurrency.insert_memory_lock(&key(name), Lock { min_commit_ts: chosen, ..lock(5) });
        }
        chosen
    }

    fn withdraw(concurrency: &ConcurrencyManager, names: &[&str]) {
        names.iter().for_each(|name| concurrency.remove_memory_lock(&key(name)));
    }

    fn first(concurrency: &ConcurrencyManager, start: &[u8], end: &[u8]) -> Option<Key> {
        concurrency.first_memory_lock(start, end, &mut |_, _| true).map(|(key, _)| key)
    }

    #[test]
    fn only_later_reads_raise_max_ts_and_reads_of_the_newest_do_not() {
        let concurrency = ConcurrencyManager::new();
        concurrency.update_max_ts(TimeStamp::new(10));
        concurrency.update_max_ts(TimeStamp::new(7));
        concurrency.update_max_ts(TimeStamp::MAX);
        assert_eq!(concurrency.max_ts(), TimeStamp::new(10));
    }

    #[test]
    fn a_memory_lock_exists_until_it_is_removed() {
        let concurrency = ConcurrencyManager::new();
        concurrency.update_max_ts(TimeStamp::new(20));
        let chosen = publish(&concurrency, &["b", "d"]);
        assert_eq!(chosen, TimeStamp::new(21));
        assert_eq!(concurrency.memory_lock(&key("b")).map(|lock| lock.min_commit_ts), Some(chosen));
        assert_eq!(concurrency.memory_lock(&key("c")), None);
        withdraw(&concurrency, &["b", "c"]);
        assert_eq!(concurrency.memory_lock(&key("b")), None);
        assert!(!concurrency.has_no_memory_locks());
        withdraw(&concurrency, &["d", "d"]);
        assert!(concurrency.has_no_memory_locks());
    }

    #[test]
    fn a_range_finds_its_first_lock_that_is_wanted() {
        let concurrency = ConcurrencyManager::new();
        publish(&concurrency, &["b", "d"]);
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| key(name).encoded().clone());
        assert_eq!(first(&concurrency, b"", b""), Some(key("b")));
        assert_eq!(first(&concurrency, &a, &b), None, "the end is exclusive");
        assert_eq!(first(&concurrency, &b, &c), Some(key("b")), "the start is not");
        assert_eq!(first(&concurrency, &c, b""), Some(key("d")));
        assert_eq!(first(&concurrency, &b, &b), None);
        assert_eq!(first(&concurrency, &d, &a), None, "and no panic");
        let not_b = concurrency.first_memory_lock(b"", b"", &mut |found, _| *found != key("b"));
        assert_eq!(not_b.map(|(key, _)| key), Some(key("d")));
    }

    #[test]
    fn max_ts_is_synced_for_one_term_and_epoch_version_only() {
        let concurrency = ConcurrencyManager::new();
        let leadership = Leadership { region: RegionId::new(1), term: 5, version: 2 };
        assert!(!concurrency.is_max_ts_synced(leadership));
        concurrency.set_max_ts_synced(leadership, TimeStamp::new(100));
        assert_eq!(concurrency.max_ts(), TimeStamp::new(100));
        assert!(concurrency.is_max_ts_synced(leadership));
        assert!(!concurrency.is_max_ts_synced(Leadership { term: 6, ..leadership }));
        assert!(!concurrency.is_max_ts_synced(Leadership { version: 3, ..leadership }));
        assert!(
            !concurrency.is_max_ts_synced(Leadership { region: RegionId::new(2), ..leadership })
        );
        concurrency.clear_max_ts_synced(Leadership { term: 6, ..leadership });
        assert!(concurrency.is_max_ts_synced(leadership), "another leadership was meant");
        concurrency.clear_max_ts_synced(leadership);
        assert!(!concurrency.is_max_ts_synced(leadership));
    }

    /// A reader and a prewrite run on two threads: the read is below the commit, or it finds the
    /// lock, or it sees what was written.
    #[test]
    fn a_read_never_misses_a_commit_at_or_below_it() {
        for round in 1..2_000u64 {
            let concurrency = ConcurrencyManager::new();
            let written = AtomicBool::new(false);
            let read_ts = TimeStamp::new(round + 5);
            let (chosen, unseen) = std::thread::scope(|scope| {
                let prewrite = scope.spawn(|| {
                    let chosen = publish(&concurrency, &["k"]);
                    written.store(true, Ordering::SeqCst);
                    withdraw(&concurrency, &["k"]);
                    chosen
                });
                let read = scope.spawn(|| {
                    concurrency.update_max_ts(read_ts);
                    let met = concurrency.memory_lock(&key("k"));
                    let met = met.is_some_and(|lock| lock.blocks_read_at(read_ts));
                    !met && !written.load(Ordering::SeqCst)
                });
                (prewrite.join().unwrap(), read.join().unwrap())
            });
            assert!(!unseen || chosen > read_ts, "read at {read_ts} missed a commit at {chosen}");
        }
    }

    const NAMES: [&str; 4] = ["a", "b", "c", "d"];

    proptest! {
        #[test]
        fn the_table_agrees_with_a_list(
            steps in prop::collection::vec((prop::sample::subsequence(&NAMES[..], 0..4), any::<bool>()), 1..40),
        ) {
            let concurrency = ConcurrencyManager::new();
            let mut here: Vec<&str> = Vec::new();
            for (names, comes) in steps {
                here.retain(|name| !names.contains(name));
                if comes {
                    publish(&concurrency, &names);
                    here.extend(names);
                } else {
                    withdraw(&concurrency, &names);
                }
                for name in NAMES {
                    prop_assert_eq!(concurrency.memory_lock(&key(name)).is_some(), here.contains(&name));
                }
                let expected = here.iter().min().map(|name| key(name));
                prop_assert_eq!(first(&concurrency, b"", b""), expected);
                prop_assert_eq!(concurrency.has_no_memory_locks(), here.is_empty());
            }
        }
    }
}
