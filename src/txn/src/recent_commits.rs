//! A cache of the latest commits and of the locks in the regions that are watched. Without it,
//! every read of changes would scan its whole range.
//!
//! **Terms.** A region is *tracked* from the first read of its changes under a [`Leadership`], or
//! from its first write that a watch waits for; the executor then records everything that is
//! applied. A range is *covered* once a scan has seen all that was stored before, or the region's
//! summary has stood in for that scan. The *floor* is the greatest commit timestamp that may be
//! missing.
//!
//! **Invariant.** In a covered range, the cache has every lock that changes a value and every
//! version above the floor, except for those of commands that have not replied yet. Such a command
//! cannot be missed: it still has its memory locks, or its cached lock, or it is the prewrite of a
//! transaction that has no commit timestamp yet.
//!
//! The cache may forget anything at any time, which only causes scans. A store that nobody watches
//! has nothing in it.
//!
//! Tests: `tests/changes.rs`. The simulator compares every cached page with a scan.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use engine::{Cf, KeyRange, Op};
use parking_lot::Mutex;
use proto::ids::RegionId;

use crate::key::Key;
use crate::leadership::Leadership;
use crate::modify::Modifies;
use crate::record::{Lock, Write, WriteKind};
use crate::reply::Change;
use crate::time_stamp::TimeStamp;

/// The memory of the whole cache.
const BYTES_MAX: usize = if cfg!(test) { 16 << 10 } else { 8 << 20 };
/// Longer values are left in the engine.
const VALUE_BYTES_MAX: usize = 4 << 10;
/// The memory of an entry of a map, besides its keys and its value.
const ENTRY_BYTES: usize = 256;

/// Counts the regions whose tracking has begun. A read notes it before its snapshot is taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Generation(u64);

#[derive(Debug, Default)]
pub struct RecentCommits(Mutex<Regions>);

#[derive(Debug, Default)]
struct Regions {
    tracked: BTreeMap<RegionId, TrackedRegion>,
    generation: Generation,
    /// The sum of the regions' sizes.
    bytes: usize,
}

#[derive(Debug)]
pub(crate) struct TrackedRegion {
    leadership: Leadership,
    since: Generation,
    /// Disjoint ranges: their upper bounds by their lower bounds.
    covered: BTreeMap<Bytes, Option<Bytes>>,
    floor: TimeStamp,
    /// The versions by commit timestamp and encoded key.
    commits: BTreeMap<(TimeStamp, Bytes), Commit>,
    /// The locks by encoded key. In place of its short value, a lock has the long one, if any.
    locks: BTreeMap<Bytes, (Key, Lock)>,
    bytes: usize,
    /// Whether the region was read since the cache was last full.
    is_used: bool,
}

#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) change: Change,
    /// Whether the change is a put whose value is only in the column family Default.
    pub(crate) lacks_value: bool,
}

impl RecentCommits {
    pub(crate) fn generation(&self) -> Generation {
        self.0.lock().generation
    }

    /// Runs `read` if the cache has the commits of `range` above `after`. Begins to track the
    /// region.
    pub(crate) fn read<T>(
        &self,
        leadership: Leadership,
        range: &KeyRange,
        after: TimeStamp,
        read: impl FnOnce(&TrackedRegion) -> T,
    ) -> Option<T> {
        let mut regions = self.0.lock();
        regions.track(leadership);
        let region = regions.get(leadership)?;
        region.is_used = true;
        (after >= region.floor && region.covers(range)).then(|| read(region))
    }

    /// Covers a whole region before a write is proposed, so that the write costs its readers no
    /// scan. `summary` returns the region's newest commit if it has no lock, and otherwise `None`.
    pub fn cover_by_summary(
        &self,
        leadership: Leadership,
        summary: impl FnOnce() -> Option<TimeStamp>,
    ) {
        let everything = KeyRange::all();
        {
            let mut regions = self.0.lock();
            regions.track(leadership);
            if regions.get(leadership).is_none_or(|region| region.covers(&everything)) {
                return;
            }
        }
        self.update(leadership, |region| {
            // What is applied after the summary was read is recorded after this.
            if let Some(newest_commit) = summary() {
                region.floor = region.floor.max(newest_commit);
                region.add_covered(everything);
            }
        });
    }

    /// Whether the cache has this stored lock, or need not have it.
    pub(crate) fn knows_lock(&self, leadership: Leadership, key: &Key, lock: &Lock) -> bool {
        let is_cached = |region: &mut TrackedRegion| {
            // A lock that was cached in the snapshot may have been committed since.
            let committed = (lock.start_ts, Bytes::new())..;
            let is_own = |(_, encoded): &(_, Bytes), commit: &Commit| {
                commit.change.start_ts == lock.start_ts && encoded == key.encoded()
            };
            region.locks.contains_key(key.encoded())
                || region.commits.range(committed).any(|(place, commit)| is_own(place, commit))
        };
        lock.commits_above().is_none() || self.0.lock().get(leadership).is_some_and(is_cached)
    }

    /// A scan of `range` has found no record above `newest`, and only locks that the cache knows.
    /// That counts if the region was tracked at `generation`, before the snapshot was taken.
    pub(crate) fn cover(
        &self,
        leadership: Leadership,
        generation: Generation,
        range: KeyRange,
        newest: TimeStamp,
    ) {
        self.update(leadership, |region| {
            if region.since <= generation && !range.is_empty() && !region.covers(&range) {
                region.floor = region.floor.max(newest);
                region.add_covered(range);
            }
        });
    }

    /// Records the changes of a command that are applied.
    pub(crate) fn record(&self, leadership: Leadership, modifies: &Modifies) {
        if modifies.deleted_range().is_some() {
            return self.0.lock().remove(leadership.region);
        }
        self.update(leadership, |region| region.record(modifies.as_slice()));
    }

    /// Changes a region if it is tracked, and keeps the cache within its size.
    fn update(&self, leadership: Leadership, change: impl FnOnce(&mut TrackedRegion)) {
        let mut regions = self.0.lock();
        let Some(region) = regions.get(leadership) else { return };
        let before = region.bytes;
        change(region);
        let after = region.bytes;
        regions.bytes = regions.bytes + after - before;
        if regions.bytes > BYTES_MAX {
            regions.shrink();
        }
    }
}

impl Regions {
    fn get(&mut self, leadership: Leadership) -> Option<&mut TrackedRegion> {
        self.tracked.get_mut(&leadership.region).filter(|region| region.leadership == leadership)
    }

    /// A slow read of an earlier leadership does not replace a later one.
    fn track(&mut self, leadership: Leadership) {
        let id = leadership.region;
        if self.tracked.get(&id).is_some_and(|region| region.leadership >= leadership) {
            return;
        }
        self.remove(id);
        self.generation.0 += 1;
        let region = TrackedRegion {
            leadership,
            since: self.generation,
            covered: BTreeMap::new(),
            floor: TimeStamp::ZERO,
            commits: BTreeMap::new(),
            locks: BTreeMap::new(),
            bytes: ENTRY_BYTES,
            is_used: true,
        };
        self.bytes += region.bytes;
        self.tracked.insert(id, region);
    }

    fn remove(&mut self, id: RegionId) {
        self.bytes -= self.tracked.remove(&id).map_or(0, |region| region.bytes);
    }

    /// Drops the older half of all commits, and the regions that nobody reads. If that is not
    /// enough, locks or ranges fill the cache, and it drops the largest regions.
    fn shrink(&mut self) {
        let commits = self.tracked.values().flat_map(|region| region.commits.keys());
        let mut timestamps = Vec::from_iter(commits.map(|(commit_ts, _)| *commit_ts));
        let middle = timestamps.len() / 2;
        let median = match timestamps.is_empty() {
            true => TimeStamp::ZERO,
            false => *timestamps.select_nth_unstable(middle).1,
        };
        self.tracked.retain(|_, region| {
            region.drop_commits_up_to(median);
            std::mem::take(&mut region.is_used)
        });
        self.bytes = self.tracked.values().map(|region| region.bytes).sum();
        while self.bytes > BYTES_MAX / 4 * 3
            && let Some((id, _)) = self.tracked.iter().max_by_key(|(_, region)| region.bytes)
        {
            self.remove(*id);
        }
    }
}

impl TrackedRegion {
    pub(crate) fn locks(&self, range: &KeyRange) -> impl Iterator<Item = (&Key, &Lock)> {
        let locks = self.locks.range(range.lower.clone()..);
        locks.take_while(|(key, _)| range.contains(key)).map(|(_, (key, lock))| (key, lock))
    }

    /// The commits in `(after, up_to]`, the oldest first.
    pub(crate) fn commits(
        &self,
        range: &KeyRange,
        after: TimeStamp,
        up_to: TimeStamp,
    ) -> impl Iterator<Item = &Commit> {
        let later = self.commits.range((after.next(), Bytes::new())..);
        let period = later.take_while(move |((commit_ts, _), _)| *commit_ts <= up_to);
        period.filter(|((_, key), _)| range.contains(key)).map(|(_, commit)| commit)
    }

    fn covers(&self, range: &KeyRange) -> bool {
        let around = self.covered.range::<Bytes, _>(..=&range.lower).next_back();
        around.is_some_and(|(_, upper)| match (upper, &range.upper) {
            (Some(upper), Some(wanted)) => upper >= wanted,
            (upper, _) => upper.is_none(),
        })
    }

    /// Joins a range with those that it overlaps or touches.
    fn add_covered(&mut self, KeyRange { mut lower, mut upper }: KeyRange) {
        let bytes = |lower: &Bytes, upper: &Option<Bytes>| {
            ENTRY_BYTES + lower.len() + upper.as_ref().map_or(0, Bytes::len)
        };
        loop {
            let last = upper.as_ref().map_or(Bound::Unbounded, Bound::Included);
            let before = self.covered.range::<Bytes, _>((Bound::Unbounded, last)).next_back();
            let touches = |(_, end): &(_, &Option<Bytes>)| end.as_ref().is_none_or(|e| *e >= lower);
            let Some((start, end)) = before.filter(touches) else { break };
            let start = start.clone();
            let end = end.clone();
            self.covered.remove(&start);
            self.bytes -= bytes(&start, &end);
            lower = lower.min(start);
            upper = upper.zip(end).map(|(a, b)| a.max(b));
        }
        self.bytes += bytes(&lower, &upper);
        self.covered.insert(lower, upper);
    }

    fn record(&mut self, ops: &[Op]) {
        const VALID: &str = "a command writes valid records";
        // A command writes a long value just before the lock or the write record that it is for.
        let mut last_value: Option<(&Bytes, &Bytes)> = None;
        for op in ops {
            let long_value = move |key: &Key, start_ts| {
                let (_, value) =
                    last_value.filter(|(at, _)| key.version_of(at) == Some(start_ts))?;
                // The value is copied, because it shares the memory of a whole request.
                (value.len() <= VALUE_BYTES_MAX).then(|| Bytes::copy_from_slice(value))
            };
            match op {
                Op::Put { cf: Cf::Default, key, value } => last_value = Some((key, value)),
                Op::Put { cf: Cf::Write, key, value } => {
                    let (key, commit_ts) = Key::split(key).expect(VALID);
                    let mut write = Write::decode(value).expect(VALID);
                    write.short_value = write.short_value.or(long_value(&key, write.start_ts));
                    self.add_commit(&key, commit_ts, write);
                }
                Op::Put { cf: Cf::Lock, key, value } => {
                    let key = Key::from_encoded(key.clone()).expect(VALID);
                    let lock = Lock::decode(value).expect(VALID);
                    let short_value = long_value(&key, lock.start_ts);
                    let (secondaries, rollback_ts) = Default::default();
                    self.add_lock(key, Lock { short_value, secondaries, rollback_ts, ..lock });
                }
                Op::Delete { cf: Cf::Lock, key } => self.remove_lock(key),
                _ => {}
            }
        }
    }

    fn add_commit(&mut self, key: &Key, commit_ts: TimeStamp, write: Write) {
        let place = (commit_ts, key.encoded().clone());
        // A record is written again when a rollback is marked on it.
        if !write.kind.is_version() || commit_ts <= self.floor || self.commits.contains_key(&place)
        {
            return;
        }
        let value = write.short_value.or_else(|| {
            let (_, lock) = self.locks.get(key.encoded())?;
            lock.short_value.clone().filter(|_| lock.start_ts == write.start_ts)
        });
        let lacks_value = write.kind == WriteKind::Put && value.is_none();
        let change = Change { commit_ts, start_ts: write.start_ts, key: key.to_user(), value };
        self.bytes += commit_bytes(&change);
        self.commits.insert(place, Commit { change, lacks_value });
    }

    fn add_lock(&mut self, key: Key, lock: Lock) {
        self.remove_lock(key.encoded());
        if lock.commits_above().is_some() {
            self.bytes += lock_bytes(&key, &lock);
            self.locks.insert(key.encoded().clone(), (key, lock));
        }
    }

    fn remove_lock(&mut self, encoded: &Bytes) {
        self.bytes -= self.locks.remove(encoded).map_or(0, |(key, lock)| lock_bytes(&key, &lock));
    }

    fn drop_commits_up_to(&mut self, last: TimeStamp) {
        while let Some(oldest) = self.commits.first_entry().filter(|oldest| oldest.key().0 <= last)
        {
            let Commit { change, .. } = oldest.remove();
            self.floor = self.floor.max(change.commit_ts);
            self.bytes -= commit_bytes(&change);
        }
    }
}

fn commit_bytes(change: &Change) -> usize {
    ENTRY_BYTES / 2 + change.key.len() + change.bytes()
}

fn lock_bytes(key: &Key, lock: &Lock) -> usize {
    ENTRY_BYTES / 2 + lock.reply_bytes(key) + lock.short_value.as_ref().map_or(0, Bytes::len)
}
