//! A region's Raft log in the shared engine: what Raft reads, and the write operations for what it
//! wants written.
//!
//! *Truncated* is the last position that the log no longer holds. *Appended* entries are part of a
//! log write, which may not have been carried out yet.
//!
//! # Invariants
//! 1. truncated < first index <= last index + 1.
//! 2. Appended entries that are not written yet are in the cache, so a read never asks the engine
//!    for them. Only Raft knows which entries are written and not replaced since; it says so when
//!    the cache is trimmed.
//! 3. When a shorter suffix replaces a longer one, the rest of the longer one is deleted in the
//!    same batch: the last key of the log's range is the last index.
//! 4. Only a new term or vote forces a write of the hard state. The commit index is written along
//!    with it; after a crash it is at least the applied index, and the leader tells the rest.
//! 5. The terms of all entries are in memory, and so are the entries that are not applied. So the
//!    store loop reads no entry from the disk.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Engine, WriteBatch};
use proto::ids::{PeerId, RegionId};
use raft::{
    ConfState, Entry, HardState, InitialState, LogIndex, NodeId, Snapshot, Storage, StorageError,
    Term,
};

use super::entry_cache::{EntryCache, TermStarts};
use super::old_entries::LogReads;
use super::outgoing_snapshot::SnapshotRequests;
use crate::apply::ApplyState;
use crate::keys::{self, Key};
use crate::log_read::{read_entries, read_entry};
use crate::records::{self, Corruption, INITIAL_INDEX, INITIAL_TERM, ReadError};

/// Above this many overwritten entries a range deletion is cheaper than single ones.
const SINGLE_DELETES_MAX: u64 = 64;

pub(super) struct PeerStorage {
    engine: Arc<dyn Engine>,
    region: RegionId,
    rare: Box<RarelyUsed>,
    truncated_index: LogIndex,
    truncated_term: Term,
    /// This process has deleted all entries below this index; `None` before its first deletion.
    deleted_below: Option<LogIndex>,
    last_index: LogIndex,
    last_term: Term,
    cache: EntryCache,
    /// The hard state in the last log write that holds one.
    hard_state: HardState,
    snapshot_requests: RefCell<SnapshotRequests>,
    /// The reads are boxed, because few regions read old entries.
    log_reads: Cell<Option<Box<LogReads>>>,
}

/// These fields are boxed, so that a visit of the peer touches less memory.
struct RarelyUsed {
    initial: InitialState,
    terms: TermStarts,
}

/// The position before the first entry of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogStart {
    pub(super) index: LogIndex,
    pub(super) term: Term,
}

impl PeerStorage {
    /// Reads a region's log position from the engine. `start` is its truncated position, `applied`
    /// its applied index.
    pub(super) fn load(
        engine: Arc<dyn Engine>,
        region: RegionId,
        conf_state: ConfState,
        start: LogStart,
        applied: LogIndex,
    ) -> Result<PeerStorage, ReadError> {
        let damaged = |detail: String| Corruption { region, what: "Raft log", detail };
        let stored = records::read_hard_state(engine.as_ref(), region)?.unwrap_or_default();
        let mut hard_state = HardState { commit: stored.commit.max(applied), ..stored };
        if (start.index, start.term) == (INITIAL_INDEX, INITIAL_TERM) && stored.term < start.term {
            // The region was split off from another one, and nothing was written since. All such
            // peers start with this hard state.
            hard_state.term = start.term;
            hard_state.vote = None;
        }
        let (last_index, last_term) = match last_entry(engine.as_ref(), region)? {
            Some(entry) if entry.index > start.index => (entry.index, entry.term),
            _ => (start.index, start.term),
        };
        if last_index < hard_state.commit {
            // Entries that this peer acknowledged are missing: it must not vote or serve any more.
            let commit = hard_state.commit;
            let detail = format!("it ends at {last_index}, but {commit} was committed");
            return Err(damaged(detail).into());
        }
        if hard_state.term < last_term {
            let detail = format!("its last term {last_term} is ahead of {}", hard_state.term);
            return Err(damaged(detail).into());
        }
        let term_at = |index| read_entry(engine.as_ref(), region, index).map(|entry| entry.term);
        let terms = TermStarts::search((start.index, start.term), (last_index, last_term), term_at);
        let mut storage = PeerStorage::initial(engine, region, conf_state, start, hard_state);
        storage.last_index = last_index;
        storage.last_term = last_term;
        storage.rare.terms = terms.map_err(damaged)?;
        if applied < last_index {
            let unapplied = applied.next()..last_index.next();
            let entries = read_entries(storage.engine.as_ref(), region, unapplied, u64::MAX);
            storage.cache.append(&entries.map_err(damaged)?);
        }
        Ok(storage)
    }

    /// The log of a new peer.
    pub(super) fn initial(
        engine: Arc<dyn Engine>,
        region: RegionId,
        conf_state: ConfState,
        start: LogStart,
        hard_state: HardState,
    ) -> PeerStorage {
        PeerStorage {
            engine,
            region,
            rare: Box::new(RarelyUsed {
                initial: InitialState { hard_state, conf_state },
                terms: TermStarts::new(start.index, start.term),
            }),
            truncated_index: start.index,
            truncated_term: start.term,
            deleted_below: None,
            last_index: start.index,
            last_term: start.term,
            cache: EntryCache::default(),
            hard_state,
            snapshot_requests: RefCell::default(),
            log_reads: Cell::default(),
        }
    }

    /// Adds the hard state to `batch` if its term or vote has changed. Returns whether it did.
    pub(super) fn put_hard_state(&mut self, state: &HardState, batch: &mut WriteBatch) -> bool {
        let promised = (state.term, state.vote) != (self.hard_state.term, self.hard_state.vote);
        if !promised {
            return false;
        }
        let key = Key::HardState(self.region).encode();
        batch.put(Cf::Raft, key, records::encode_hard_state(state));
        self.hard_state = *state;
        true
    }

    /// Adds new entries to `batch`; they replace all entries at their indexes and after.
    pub(super) fn append(&mut self, entries: &[Entry], batch: &mut WriteBatch) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        assert!(first.index > self.truncated_index, "appending below the log's start");
        assert!(first.index <= self.last_index.next(), "appending leaves a gap");
        for (at, entry) in entries.iter().enumerate() {
            assert_eq!(entry.index, first.index + at as u64, "entries are contiguous");
            let key = Key::LogEntry(self.region, entry.index).encode();
            batch.put(Cf::Raft, key, records::encode_entry(entry));
        }
        self.delete_suffix(last.index.next(), batch);
        self.cache.append(entries);
        if first.index <= self.last_index || last.term != self.last_term {
            self.rare.terms.append(entries);
        }
        self.last_index = last.index;
        self.last_term = last.term;
    }

    /// Deletes `[from, last_index]`.
    fn delete_suffix(&self, from: LogIndex, batch: &mut WriteBatch) {
        let count = self.last_index.next().distance_from(from);
        if count > SINGLE_DELETES_MAX {
            self.delete_range(from, self.last_index.next(), batch);
            return;
        }
        for index in from.0..=self.last_index.0 {
            batch.delete(Cf::Raft, Key::LogEntry(self.region, LogIndex(index)).encode());
        }
    }

    fn delete_range(&self, from: LogIndex, to: LogIndex, batch: &mut WriteBatch) {
        let range = keys::log_range(self.region, from, to);
        batch.delete_range(Cf::Raft, range.lower, range.upper.unwrap_or_default());
    }

    /// Deletes the log up to `index`. The applier has recorded this position.
    pub(super) fn truncate(&mut self, index: LogIndex, term: Term, batch: &mut WriteBatch) {
        if index <= self.truncated_index {
            return;
        }
        assert!(index <= self.last_index, "truncating beyond the log's end");
        let from = self.deleted_below.unwrap_or(LogIndex(0));
        self.delete_range(from, index.next(), batch);
        self.deleted_below = Some(index.next());
        self.truncated_index = index;
        self.truncated_term = term;
        self.cache.trim(index, 0);
        self.rare.terms.truncate(index);
    }

    /// Replaces the whole log by a snapshot.
    pub(super) fn restart_at(&mut self, start: LogStart, batch: &mut WriteBatch) {
        let range = keys::log_range_all(self.region);
        batch.delete_range(Cf::Raft, range.lower, range.upper.unwrap_or_default());
        self.deleted_below = Some(start.index.next());
        self.set_empty(start);
        self.cache.clear();
    }

    /// Gives the empty log of an uninitialized peer its beginning.
    pub(super) fn begin_at(&mut self, start: LogStart) {
        assert_eq!(self.last_index, LogIndex(0), "an uninitialized peer has no log");
        self.set_empty(start);
    }

    fn set_empty(&mut self, start: LogStart) {
        self.truncated_index = start.index;
        self.truncated_term = start.term;
        self.last_index = start.index;
        self.last_term = start.term;
        self.rare.terms = TermStarts::new(start.index, start.term);
    }

    /// Drops cached entries up to `last`, which must be written and applied, until `bytes_max` are
    /// left.
    pub(super) fn trim_cache(&mut self, last: LogIndex, bytes_max: u64) {
        self.cache.trim(last, bytes_max);
    }

    pub(super) fn truncated_index(&self) -> LogIndex {
        self.truncated_index
    }

    /// The snapshots for other peers.
    pub(super) fn snapshot_requests_mut(&mut self) -> &mut SnapshotRequests {
        self.snapshot_requests.get_mut()
    }

    /// Whether Raft wants snapshots that the applier does not know of.
    pub(super) fn wants_snapshot(&self) -> bool {
        self.snapshot_requests.borrow().has_wanted()
    }

    /// Whether Raft wants old entries and the store does not know it. Returns true once for each
    /// request.
    pub(super) fn take_read_request(&mut self) -> bool {
        self.log_reads.get_mut().as_mut().is_some_and(|reads| reads.take_request())
    }

    fn with_log_reads<T>(&self, act: impl FnOnce(&mut Option<Box<LogReads>>) -> T) -> T {
        let mut reads = self.log_reads.take();
        let value = act(&mut reads);
        self.log_reads.set(reads);
        value
    }

    /// The old entries that Raft wants next; `None` if they are compacted or cached by now.
    pub(super) fn wanted_entries(&self) -> Option<Range<LogIndex>> {
        let from = self.with_log_reads(|reads| reads.as_ref()?.first_wanted())?;
        let to = self.cache.first_index().unwrap_or(self.last_index.next());
        (self.truncated_index < from && from < to).then_some(from..to)
    }

    /// Ends the request for the wanted entries. Raft gets `entries` until
    /// [`PeerStorage::release_old_entries`].
    pub(super) fn offer_old_entries(&mut self, entries: Vec<Entry>) {
        self.log_reads.get_mut().get_or_insert_default().on_read(entries);
    }

    pub(super) fn release_old_entries(&mut self) {
        self.log_reads.get_mut().take_if(|reads| reads.release());
    }

    fn read_entry(&self, index: LogIndex) -> Result<Entry, StorageError> {
        read_entry(self.engine.as_ref(), self.region, index).map_err(StorageError::Corrupt)
    }

    fn read_entries(
        &self,
        from: LogIndex,
        to: LogIndex,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut found = Vec::new();
        let mut size_bytes = 0;
        for index in from.0..to.0 {
            // The newer part of the range may be cached, and not written yet.
            let held = self.cache.range(LogIndex(index), LogIndex(index).next(), u64::MAX);
            let entry = match held.and_then(|mut entries| entries.pop()) {
                Some(entry) => entry,
                None => self.read_entry(LogIndex(index))?,
            };
            size_bytes += entry.size_bytes();
            if size_bytes > bytes_max && !found.is_empty() {
                break;
            }
            found.push(entry);
        }
        Ok(found)
    }

    fn check_range(&self, from: LogIndex, to: LogIndex) -> Result<(), StorageError> {
        if from <= self.truncated_index {
            return Err(StorageError::Compacted);
        }
        if to > self.last_index.next() {
            return Err(StorageError::Unavailable);
        }
        Ok(())
    }
}

impl std::fmt::Debug for PeerStorage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerStorage")
            .field("region", &self.region)
            .field("truncated_index", &self.truncated_index)
            .field("last_index", &self.last_index)
            .finish_non_exhaustive()
    }
}

/// The stored entry with the highest index.
fn last_entry(engine: &dyn Engine, region: RegionId) -> Result<Option<Entry>, ReadError> {
    let snapshot = engine.snapshot();
    let mut iter = snapshot.iter(Cf::Raft, keys::log_range_all(region));
    if !iter.seek_to_last()? {
        return Ok(None);
    }
    let bytes = Bytes::copy_from_slice(iter.value());
    let damaged = |detail| Corruption { region, what: "last log entry", detail };
    let entry = records::decode_entry(bytes).map_err(damaged)?;
    if Key::LogEntry(region, entry.index).encode() != iter.key() {
        return Err(damaged(format!("its index {} is not that of its key", entry.index)).into());
    }
    Ok(Some(entry))
}

/// Where the log of a region with this apply state begins.
pub(super) fn log_start(state: &ApplyState) -> LogStart {
    LogStart { index: state.truncated_index, term: state.truncated_term }
}

impl Storage for PeerStorage {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        Ok(self.rare.initial.clone())
    }

    fn entries(
        &self,
        from: LogIndex,
        to: LogIndex,
        max_bytes: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        self.check_range(from, to)?;
        match self.cache.range(from, to, max_bytes) {
            Some(entries) => Ok(entries),
            None => self.read_entries(from, to, max_bytes),
        }
    }

    fn entries_to_send(
        &self,
        from: LogIndex,
        to: LogIndex,
        max_bytes: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        self.check_range(from, to)?;
        if let Some(entries) = self.cache.range(from, to, max_bytes) {
            return Ok(entries);
        }
        let found = self.with_log_reads(|reads| reads.get_or_insert_default().entries(from, to));
        found.ok_or(StorageError::LogTemporarilyUnavailable)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        if index == self.truncated_index {
            return Ok(self.truncated_term);
        }
        if index == self.last_index {
            return Ok(self.last_term);
        }
        if index < self.truncated_index {
            return Err(StorageError::Compacted);
        }
        if index > self.last_index {
            return Err(StorageError::Unavailable);
        }
        self.cache
            .term(index)
            .or_else(|| self.rare.terms.term(index))
            .ok_or(StorageError::Unavailable)
    }

    fn first_index(&self) -> LogIndex {
        self.truncated_index.next()
    }

    fn last_index(&self) -> LogIndex {
        self.last_index
    }

    fn snapshot(&self, at_least: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        let at_least = at_least.max(self.truncated_index);
        let snapshot = self.snapshot_requests.borrow_mut().get(PeerId::from(to.0), at_least);
        snapshot.ok_or(StorageError::SnapshotTemporarilyUnavailable)
    }
}

#[cfg(test)]
mod tests {
    use engine::mem::MemEngine;

    use super::*;

    const REGION: RegionId = RegionId::new(7);
    const START: LogStart = LogStart { index: LogIndex(5), term: Term(5) };

    fn entry(index: u64, term: u64) -> Entry {
        let data = Bytes::from(format!("{index}@{term}"));
        Entry { index: LogIndex(index), term: Term(term), data, ..Entry::default() }
    }

    fn entries(from: u64, to: u64, term: u64) -> Vec<Entry> {
        (from..to).map(|index| entry(index, term)).collect()
    }

    fn fresh() -> (PeerStorage, Arc<MemEngine>) {
        let engine = Arc::new(MemEngine::new());
        let hard_state = HardState { term: Term(5), vote: None, commit: LogIndex(5) };
        let members = ConfState::simple([1], []);
        (PeerStorage::initial(engine.clone(), REGION, members, START, hard_state), engine)
    }

    fn reload(
        engine: &Arc<MemEngine>,
        start: LogStart,
        applied: u64,
    ) -> Result<PeerStorage, String> {
        let members = ConfState::simple([1], []);
        PeerStorage::load(engine.clone(), REGION, members, start, LogIndex(applied))
            .map_err(|error| error.to_string())
    }

    /// Appends, and carries the write out.
    fn append(storage: &mut PeerStorage, engine: &MemEngine, entries: &[Entry]) {
        let mut batch = WriteBatch::new();
        storage.append(entries, &mut batch);
        let term = entries.last().unwrap().term;
        let state = HardState { term, vote: None, commit: LogIndex(5) };
        storage.put_hard_state(&state, &mut batch);
        engine.write(&batch).unwrap();
    }

    fn all(storage: &PeerStorage) -> Vec<Entry> {
        storage.entries(storage.first_index(), storage.last_index().next(), u64::MAX).unwrap()
    }

    #[test]
    fn what_is_appended_is_there_before_and_after_a_restart() {
        let (mut storage, engine) = fresh();
        append(&mut storage, &engine, &entries(6, 10, 6));
        let appended = all(&storage);
        storage.trim_cache(LogIndex(9), 0);
        assert_eq!(storage.cache.size_bytes, 0);
        assert_eq!(all(&storage), appended, "from the engine");
        let storage = reload(&engine, START, 5).unwrap();
        assert_eq!(all(&storage), appended);
        assert_eq!(storage.term(LogIndex(5)), Ok(Term(5)));
        assert_eq!(storage.term(LogIndex(9)), Ok(Term(6)));
        assert_eq!(storage.term(LogIndex(4)), Err(StorageError::Compacted));
        assert_eq!(storage.term(LogIndex(10)), Err(StorageError::Unavailable));
    }

    #[test]
    fn a_shorter_suffix_leaves_nothing_of_the_longer_one() {
        let (mut storage, engine) = fresh();
        append(&mut storage, &engine, &entries(6, 10, 6));
        append(&mut storage, &engine, &entries(8, 9, 7));
        let kept = [entry(6, 6), entry(7, 6), entry(8, 7)];
        assert_eq!(all(&storage), kept);
        assert_eq!(all(&reload(&engine, START, 5).unwrap()), kept);
        append(&mut storage, &engine, &entries(9, 400, 7));
        append(&mut storage, &engine, &entries(7, 8, 8));
        assert_eq!(all(&reload(&engine, START, 5).unwrap()), [entry(6, 6), entry(7, 8)]);
    }

    #[test]
    fn the_terms_of_appended_entries_are_known_without_the_engine() {
        let (mut storage, _empty) = fresh();
        let mut unwritten = WriteBatch::new();
        for (from, to, term) in [(6, 10, 6), (10, 12, 7), (9, 11, 8), (11, 13, 8)] {
            storage.append(&entries(from, to, term), &mut unwritten);
        }
        storage.truncate(LogIndex(7), Term(6), &mut unwritten);
        storage.trim_cache(LogIndex(12), 0);
        assert_eq!(
            [8, 9, 10, 11].map(|index| storage.term(LogIndex(index)).unwrap().0),
            [6, 8, 8, 8]
        );
    }

    #[test]
    fn after_a_restart_terms_and_unapplied_entries_need_no_read() {
        let (mut storage, engine) = fresh();
        for (from, to, term) in [(6, 7, 6), (7, 90, 8), (90, 91, 9), (91, 200, 12)] {
            append(&mut storage, &engine, &entries(from, to, term));
        }
        let restarted = reload(&engine, START, 195).unwrap();
        let cost = engine.read_cost();
        assert!(cost.steps < 40, "{cost:?}");
        assert!((5..200).map(LogIndex).all(|index| restarted.term(index) == storage.term(index)));
        let unapplied = restarted.entries(LogIndex(196), LogIndex(200), u64::MAX);
        assert_eq!(unapplied, Ok(entries(196, 200, 12)));
        assert_eq!(engine.read_cost(), cost);
    }

    #[test]
    fn a_truncated_log_stays_truncated() {
        let (mut storage, engine) = fresh();
        append(&mut storage, &engine, &entries(6, 20, 6));
        let mut batch = WriteBatch::new();
        storage.truncate(LogIndex(12), Term(6), &mut batch);
        engine.write(&batch).unwrap();
        assert_eq!(storage.first_index(), LogIndex(13));
        assert_eq!(
            storage.entries(LogIndex(12), LogIndex(14), u64::MAX),
            Err(StorageError::Compacted)
        );
        let start = LogStart { index: LogIndex(12), term: Term(6) };
        let storage = reload(&engine, start, 15).unwrap();
        assert_eq!(all(&storage), entries(13, 20, 6));
        let stored = engine.get(Cf::Raft, &Key::LogEntry(REGION, LogIndex(12)).encode());
        assert_eq!(stored, Ok(None));
    }

    #[test]
    fn a_snapshot_takes_the_place_of_the_log() {
        let (mut storage, engine) = fresh();
        append(&mut storage, &engine, &entries(6, 20, 6));
        let mut batch = WriteBatch::new();
        let start = LogStart { index: LogIndex(50), term: Term(9) };
        storage.restart_at(start, &mut batch);
        storage.append(&entries(51, 53, 9), &mut batch);
        let state = HardState { term: Term(9), vote: None, commit: LogIndex(50) };
        storage.put_hard_state(&state, &mut batch);
        engine.write(&batch).unwrap();
        assert_eq!(all(&storage), entries(51, 53, 9));
        assert_eq!(all(&reload(&engine, start, 50).unwrap()), entries(51, 53, 9));
    }

    #[test]
    fn a_commit_index_alone_forces_no_write() {
        let (mut storage, _engine) = fresh();
        let mut batch = WriteBatch::new();
        let mut state = HardState { term: Term(5), vote: None, commit: LogIndex(9) };
        assert!(!storage.put_hard_state(&state, &mut batch));
        assert!(batch.is_empty());
        state.vote = Some(NodeId(1));
        assert!(storage.put_hard_state(&state, &mut batch));
    }

    #[test]
    fn a_log_that_contradicts_itself_is_refused() {
        let (mut storage, engine) = fresh();
        append(&mut storage, &engine, &entries(6, 10, 6));
        let error = reload(&engine, START, 10).map(|_| ()).unwrap_err();
        assert!(error.contains("ends at 9, but 10 was committed"), "{error}");
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, Key::LogEntry(REGION, LogIndex(9)).encode(), &b"\xff\xff"[..]);
        engine.write(&batch).unwrap();
        let error = reload(&engine, START, 5).map(|_| ()).unwrap_err();
        assert!(error.contains("last log entry"), "{error}");
    }
}
