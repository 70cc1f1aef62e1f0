//! Changes: the puts and deletes that were committed in a range between two timestamps.
//!
//! It is a read at `up_to` that does not wait for locks. Instead it lowers the end of its period,
//! the *resolved timestamp*, below every commit that a lock may still become. Nothing else can
//! commit at or below that timestamp later, for the reason that snapshot reads are repeatable. So a
//! page with the same keys and timestamps always has the same changes.
//!
//! A page comes from [`crate::recent_commits`] if that covers it, and otherwise from a scan. It
//! ends early in one of two ways: at a key, or at a timestamp if one key has too many versions.
//!
//! Tests: `tests/changes.rs`. The simulator compares every cached page with a scan.

use std::collections::BTreeSet;

use bytes::Bytes;
use engine::{Cf, Iter, KeyRange};
use proto::{boundary, codec};

use super::{VisibleKeys, check_safe_point};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::mvcc::MvccReader;
use crate::recent_commits::Generation;
use crate::record::{Lock, Write};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{Change, ChangePage, Reply};
use crate::time_stamp::TimeStamp;

/// A page ends when its changes take this much memory.
const PAGE_BYTES: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };
/// A page also ends after this many keys, so that a range without changes is answered in time.
const PAGE_KEYS: usize = if cfg!(test) { 32 } else { 128 << 10 };
/// A page reports the locks of this many transactions.
const LOCKS_MAX: usize = 16;
/// A scan seeks after this many steps over the records of one key.
const STEPS_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The range of encoded keys. It must begin in the region.
    pub range: KeyRange,
    pub after: TimeStamp,
    pub up_to: TimeStamp,
    /// Transactions that are rolled back, or will commit above `up_to`.
    bypass_locks: BTreeSet<TimeStamp>,
    /// What `prepare` has found before the snapshot was taken.
    memory_locks: OldestLocks,
    generation: Generation,
    /// The other keys are left out of a page, with their locks. `None` stands for all keys.
    pub(super) visible: Option<VisibleKeys>,
}

/// One lock of each of the transactions that may commit first, in that order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct OldestLocks(Vec<(TimeStamp, Key, Lock)>);

impl Changes {
    pub fn new(
        range: KeyRange,
        (after, up_to): (TimeStamp, TimeStamp),
        bypass_locks: BTreeSet<TimeStamp>,
    ) -> Changes {
        let (memory_locks, generation) = Default::default();
        Changes { range, after, up_to, bypass_locks, memory_locks, generation, visible: None }
    }

    fn is_visible(&self, encoded_key: &[u8]) -> bool {
        self.visible.as_ref().is_none_or(|visible| visible.contains(encoded_key))
    }

    pub(super) fn prepare(&mut self, concurrency: &dyn Concurrency) {
        let mut locks = OldestLocks::default();
        let end = self.range.upper.as_deref().unwrap_or_default();
        concurrency.first_memory_lock(&self.range.lower, end, &mut |key, lock| {
            self.add_lock(&mut locks, key, lock);
            false
        });
        self.memory_locks = locks;
        self.generation = concurrency.recent_commits().generation();
    }

    fn add_lock(&self, OldestLocks(locks): &mut OldestLocks, key: &Key, lock: &Lock) {
        let Some(bound) = lock.commits_above().filter(|bound| *bound < self.up_to) else { return };
        let at = locks.partition_point(|(other, ..)| *other <= bound);
        let is_same = |other: &Lock| other.start_ts == lock.start_ts;
        if at < LOCKS_MAX
            && self.is_visible(key.encoded())
            && !self.bypass_locks.contains(&lock.start_ts)
            && !locks[..at].iter().any(|(.., other)| is_same(other))
        {
            locks.retain(|(.., other)| !is_same(other));
            // Whoever resolves an async commit gets its other keys from the primary.
            let lock = Lock { secondaries: Vec::new(), short_value: None, ..lock.clone() };
            locks.insert(at, (bound, key.clone(), lock));
            locks.truncate(LOCKS_MAX);
        }
    }

    pub(super) fn read(&self, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        let region = snapshot.range();
        let first = self.range.lower.clone().max(codec::encode(b""));
        if !region.contains(&first) {
            return Err(Error::KeyNotInRegion { key: first });
        }
        if let Err(error) = check_safe_point(self.after, snapshot) {
            return Ok(Reply::Changes(Err(error)));
        }
        let is_inside = |key: &Bytes| self.range.contains(&codec::encode(key));
        let next_region = region.upper.as_deref().map(boundary::first_key_from).filter(is_inside);
        let upper = next_region.as_deref().map(codec::encode).or(self.range.upper.clone());
        let range = KeyRange { lower: first, upper };
        let mut page = match self.read_cached(snapshot, &range)? {
            Some(page) => page,
            None => self.scan(snapshot, &range)?,
        };
        page.next_key = page.next_key.or(next_region);
        Ok(Reply::Changes(Ok(page)))
    }

    /// A page without changes that is resolved as far as `locks` allow.
    fn page_below(&self, OldestLocks(locks): OldestLocks) -> ChangePage {
        let resolved = locks.first().map_or(self.up_to, |(bound, ..)| self.after.max(*bound));
        let locks = locks.into_iter().map(|(_, key, lock)| (key, lock)).collect();
        ChangePage { resolved, locks, ..ChangePage::default() }
    }

    fn read_cached(
        &self,
        snapshot: &RegionSnapshot,
        range: &KeyRange,
    ) -> Result<Option<ChangePage>, Error> {
        let Some((recent, leadership)) = snapshot.recent_commits() else { return Ok(None) };
        let found = recent.read(leadership, range, self.after, |region| {
            let mut locks = self.memory_locks.clone();
            region.locks(range).for_each(|(key, lock)| self.add_lock(&mut locks, key, lock));
            let mut page = self.page_below(locks);
            let mut bytes = 0;
            let mut without_value = Vec::new();
            for commit in region.commits(range, self.after, page.resolved) {
                if self.visible.is_some() && !self.is_visible(&codec::encode(&commit.change.key)) {
                    continue;
                }
                if bytes > PAGE_BYTES {
                    // If a single timestamp fills the page, only a scan can divide it.
                    let last = commit.change.commit_ts.prev();
                    page.changes.first().filter(|first| first.commit_ts <= last)?;
                    end_at(&mut page, last);
                    break;
                }
                bytes += commit.change.bytes();
                without_value.extend(commit.lacks_value.then_some(page.changes.len()));
                page.changes.push(commit.change.clone());
            }
            Some((page, bytes, without_value))
        });
        let Some((mut page, mut bytes, without_value)) = found.flatten() else { return Ok(None) };
        for at in without_value {
            let Some(change) = page.changes.get_mut(at) else { break };
            let place = Key::from_user(&change.key).at(change.start_ts);
            change.value = snapshot.get(Cf::Default, &place)?;
            match &change.value {
                Some(value) if bytes <= 2 * PAGE_BYTES => bytes += value.len(),
                _ => return Ok(None),
            }
        }
        Ok(Some(page))
    }

    fn scan(&self, snapshot: &RegionSnapshot, range: &KeyRange) -> Result<ChangePage, Error> {
        let mut scan = VersionScan {
            after: self.after,
            visible: self.visible.as_ref(),
            reader: MvccReader::new(snapshot),
            writes: snapshot.iter_within(Cf::Write, range),
            page: self.page_below(self.memory_locks.clone()),
            bytes: 0,
            newest: TimeStamp::ZERO,
        };
        let next = match snapshot.newest_commit().filter(|newest| *newest <= self.after) {
            Some(newest) => {
                scan.newest = newest;
                None
            }
            None => scan.run()?,
        };
        let VersionScan { mut page, newest, .. } = scan;
        page.next_key = match (&next, &self.visible) {
            (Some(next), Some(visible)) => visible.first_from(next)?.map(|key| key.to_user()),
            _ => next.as_ref().map(Key::to_user),
        };
        // The locks behind the page are left out, because their tombstones may be many.
        let upper = next.map(|key| key.encoded().clone()).or(range.upper.clone());
        let scanned = KeyRange { lower: range.lower.clone(), upper };

        let recent = snapshot.recent_commits();
        let mut locks = self.memory_locks.clone();
        let mut are_locks_cached = true;
        let mut cursor = snapshot.iter_within(Cf::Lock, &scanned);
        let mut is_valid = cursor.seek_to_first()?;
        while is_valid {
            let key = Key::from_encoded(Bytes::copy_from_slice(cursor.key()))?;
            let lock = Lock::decode(cursor.value())?;
            self.add_lock(&mut locks, &key, &lock);
            are_locks_cached = are_locks_cached
                && recent.is_some_and(|(recent, under)| recent.knows_lock(under, &key, &lock));
            is_valid = cursor.next()?;
        }
        if let Some((recent, leadership)) = recent.filter(|_| are_locks_cached) {
            recent.cover(leadership, self.generation, scanned, newest);
        }
        let locked = self.page_below(locks);
        if locked.resolved <= page.resolved {
            end_at(&mut page, locked.resolved);
            page.locks = locked.locks;
        }
        Ok(page)
    }
}

/// Lowers the resolved timestamp of a page.
fn end_at(page: &mut ChangePage, resolved: TimeStamp) {
    page.resolved = resolved;
    page.locks.clear();
    page.changes.retain(|change| change.commit_ts <= resolved);
}

/// Fills a page from the column family Write, where the records of a key are newest first.
struct VersionScan<'a> {
    after: TimeStamp,
    visible: Option<&'a VisibleKeys>,
    reader: MvccReader<'a>,
    writes: Box<dyn Iter + 'a>,
    page: ChangePage,
    bytes: usize,
    /// The greatest timestamp of a record of the scanned keys.
    newest: TimeStamp,
}

impl VersionScan<'_> {
    /// Returns the first key behind the page, if there is one.
    fn run(&mut self) -> Result<Option<Key>, Error> {
        // Most keys have no change, so a key is copied into this buffer, and not decoded.
        let mut key = Vec::new();
        let mut keys = 0;
        self.writes.seek_to_first()?;
        while self.writes.valid() {
            if self.bytes > PAGE_BYTES || keys == PAGE_KEYS {
                return Ok(Some(Key::split(self.writes.key())?.0));
            }
            let (encoded, newest) = Key::split_borrowed(self.writes.key())?;
            encoded.clone_into(&mut key);
            keys += 1;
            self.newest = self.newest.max(newest);
            if self.skip_above(&key, self.page.resolved)?.is_some_and(|ts| ts > self.after)
                && self.visible.is_none_or(|visible| visible.contains(&key))
            {
                self.add_versions(&Key::from_encoded(Bytes::copy_from_slice(&key))?)?;
            }
            while self.skip_above(&key, TimeStamp::ZERO)?.is_some() {
                self.writes.next()?;
            }
        }
        Ok(None)
    }

    /// The timestamp of the current record, if it belongs to the encoded `key`.
    fn current(&self, key: &[u8]) -> Option<TimeStamp> {
        let record = self.writes.valid().then(|| Key::split_borrowed(self.writes.key()))?;
        record.ok().filter(|(encoded, _)| *encoded == key).map(|(_, ts)| ts)
    }

    /// Moves to the newest record of `key` at or below `ts`, and returns its timestamp.
    fn skip_above(&mut self, key: &[u8], ts: TimeStamp) -> Result<Option<TimeStamp>, Error> {
        for _ in 0..STEPS_MAX {
            match self.current(key) {
                Some(newer) if newer > ts => self.writes.next()?,
                found => return Ok(found),
            };
        }
        self.writes.seek(&Key::from_encoded(Bytes::copy_from_slice(key))?.at(ts))?;
        Ok(self.current(key))
    }

    /// Adds the current record, which is the newest of its key within the period, and the older
    /// ones within it. Ends at or behind the records of the key.
    fn add_versions(&mut self, key: &Key) -> Result<(), Error> {
        let user_key = key.to_user();
        let bytes_before = self.bytes;
        let newest = self.current(key.encoded()).expect("the caller has found the record");
        let write = Write::decode(self.writes.value())?;
        self.writes.next()?;
        if self.current(key.encoded()).is_none_or(|ts| ts <= self.after) {
            return self.add(key, &user_key, newest, &write);
        }
        // The oldest go first, so that the page can end at a timestamp.
        self.writes.seek_for_prev(&key.at(self.after.next()))?;
        while let Some(ts) = self.current(key.encoded()).filter(|ts| *ts <= newest) {
            if self.bytes - bytes_before > PAGE_BYTES {
                end_at(&mut self.page, ts.prev());
                break;
            }
            self.add(key, &user_key, ts, &Write::decode(self.writes.value())?)?;
            self.writes.prev()?;
        }
        self.writes.seek(&key.successor())?;
        Ok(())
    }

    fn add(&mut self, key: &Key, user: &Bytes, ts: TimeStamp, write: &Write) -> Result<(), Error> {
        if write.kind.is_version() {
            let value = self.reader.value_of(key, write)?;
            let change =
                Change { commit_ts: ts, start_ts: write.start_ts, key: user.clone(), value };
            self.bytes += change.bytes();
            self.page.changes.push(change);
        }
        Ok(())
    }
}
