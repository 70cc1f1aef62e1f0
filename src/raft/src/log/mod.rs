//! The log of one node: the persisted part, read through [`Storage`], and the newest part, in
//! memory ([`unstable`]).
//!
//! Positions: `committed` is the highest index known to be committed; `persisted` the highest known
//! to be on this node's disk; `applying` the highest given to the driver to apply; `applied` the
//! highest that the driver has reported as applied.
//!
//! Invariants ([`RaftLog::check_invariants`]):
//! 1. `applied <= applying <= min(committed, persisted)`, except that `applying` is raised to a
//!    restored snapshot before that is persisted;
//! 2. `committed <= last_index`, and it never falls;
//! 3. an entry at or below `committed` is never overwritten;
//! 4. `persisted` falls only when an unpersisted append overwrites a persisted suffix.
//!
//! Tests: `log/tests.rs`.

#[cfg(test)]
mod tests;
pub(crate) mod unstable;

use crate::{Entry, LogIndex, MessageError, Snapshot, Storage, StorageError, Term};

use unstable::Unstable;

/// The log of one node.
#[derive(Debug)]
pub struct RaftLog<S> {
    pub(crate) storage: S,
    pub(crate) unstable: Unstable,
    pub(crate) committed: LogIndex,
    pub(crate) persisted: LogIndex,
    pub(crate) applying: LogIndex,
    pub(crate) applied: LogIndex,
    last: (LogIndex, Term),
}

/// The outcome of [`RaftLog::append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendOutcome {
    /// The log now matches the leader's up to `last_new`.
    Match {
        last_new: LogIndex,
        /// First index that was truncated or appended; `None` if all entries were present.
        written_from: Option<LogIndex>,
    },
    /// The entry before the append is missing or differs.
    Mismatch,
}

impl<S: Storage> RaftLog<S> {
    pub(crate) fn new(storage: S) -> Result<RaftLog<S>, StorageError> {
        let first = storage.first_index();
        let last = storage.last_index();
        if first == LogIndex(0) || last.next() < first {
            return Err(StorageError::Corrupt(format!("log starts at {first}, ends at {last}")));
        }
        let last_term = storage.term(last)?;
        Ok(RaftLog {
            storage,
            unstable: Unstable::new(last.next()),
            committed: first.prev(),
            persisted: last,
            applying: first.prev(),
            applied: first.prev(),
            last: (last, last_term),
        })
    }

    /// Index of the first entry that is not compacted.
    pub fn first_index(&self) -> LogIndex {
        match &self.unstable.snapshot {
            Some(snapshot) => snapshot.index.next(),
            None => self.storage.first_index(),
        }
    }

    /// Index of the last entry.
    pub fn last_index(&self) -> LogIndex {
        self.last.0
    }

    /// Term of the last entry.
    pub fn last_term(&self) -> Term {
        self.last.1
    }

    /// Highest index known to be committed.
    pub fn committed(&self) -> LogIndex {
        self.committed
    }

    /// Highest index known to be on this node's disk.
    pub fn persisted(&self) -> LogIndex {
        self.persisted
    }

    /// Highest index reported as applied.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Term of the entry at `index`, which may be the one before the first.
    pub fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        if index == self.last.0 {
            return Ok(self.last.1);
        }
        if index > self.last.0 {
            return Err(StorageError::Unavailable);
        }
        if let Some(term) = self.unstable.term(index) {
            return Ok(term);
        }
        if self.unstable.snapshot.is_some() {
            return Err(StorageError::Compacted);
        }
        self.storage.term(index)
    }

    /// Whether the entry at `index` has this term.
    pub fn matches(&self, index: LogIndex, term: Term) -> bool {
        self.term(index) == Ok(term)
    }

    /// Entries of `[from, to)`, at most `max_bytes` of them, but at least one if there is any.
    pub fn entries(
        &self,
        from: LogIndex,
        to: LogIndex,
        max_bytes: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        self.read(from, to, max_bytes, S::entries)
    }

    /// Reads entries for an append to a follower; see [`Storage::entries_to_send`].
    pub(crate) fn entries_to_send(
        &self,
        from: LogIndex,
        to: LogIndex,
        max_bytes: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        self.read(from, to, max_bytes, S::entries_to_send)
    }

    fn read(
        &self,
        from: LogIndex,
        to: LogIndex,
        max_bytes: u64,
        read_stored: impl FnOnce(&S, LogIndex, LogIndex, u64) -> Result<Vec<Entry>, StorageError>,
    ) -> Result<Vec<Entry>, StorageError> {
        if from < self.first_index() {
            return Err(StorageError::Compacted);
        }
        if to > self.last.0.next() {
            return Err(StorageError::Unavailable);
        }
        if from >= to {
            return Ok(Vec::new());
        }
        if from >= self.unstable.offset {
            return Ok(self.unstable.entries(from, to, max_bytes));
        }
        let stored_to = to.min(self.unstable.offset);
        let mut found = read_stored(&self.storage, from, stored_to, max_bytes)?;
        check_consecutive(&found, from, stored_to)?;
        if from + found.len() as u64 == stored_to && stored_to < to {
            let bytes: u64 = found.iter().map(Entry::size_bytes).sum();
            found.extend(self.unstable.entries_within(
                stored_to,
                to,
                max_bytes.saturating_sub(bytes),
            ));
        }
        Ok(found)
    }

    /// Whether a log whose last entry is (`index`, `term`) is at least as up to date as this one
    /// (thesis §3.6.1).
    pub(crate) fn is_up_to_date(&self, index: LogIndex, term: Term) -> bool {
        (term, index) >= (self.last.1, self.last.0)
    }

    /// Appends entries after the last one.
    pub(crate) fn extend(&mut self, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            assert_eq!(entry.index, self.last.0.next(), "entries must follow each other");
            assert!(entry.term >= self.last.1, "terms must not fall");
            self.last = (entry.index, entry.term);
            self.unstable.push(entry);
        }
    }

    /// Appends a leader's entries after (`prev_index`, `prev_term`), if this log has that entry
    /// (thesis §3.5).
    pub(crate) fn append(
        &mut self,
        (prev_index, prev_term): (LogIndex, Term),
        mut entries: Vec<Entry>,
    ) -> Result<AppendOutcome, MessageError> {
        if prev_index > self.last.0 || !self.matches(prev_index, prev_term) {
            return Ok(AppendOutcome::Mismatch);
        }
        let last_new = prev_index + entries.len() as u64;
        let differs = entries.iter().position(|entry| !self.matches(entry.index, entry.term));
        let Some(at) = differs else {
            return Ok(AppendOutcome::Match { last_new, written_from: None });
        };
        let from = entries[at].index;
        if from <= self.committed {
            return Err(MessageError::ContradictsCommitted { index: from, commit: self.committed });
        }
        self.truncate_from(from);
        self.extend(entries.drain(at..));
        Ok(AppendOutcome::Match { last_new, written_from: Some(from) })
    }

    fn truncate_from(&mut self, from: LogIndex) {
        if from > self.last.0 {
            return;
        }
        assert!(from > self.committed, "truncating committed entries from {from}");
        // The caller has just matched the entry before `from`, so its term is known.
        let term = self.term(from.prev()).expect("the entry before a truncation is known");
        self.unstable.truncate_from(from);
        self.persisted = self.persisted.min(from.prev());
        self.last = (from.prev(), term);
    }

    /// The last index at or before `index` whose entry has at most this term, and that entry's
    /// term. Entries after it cannot match a log that has `term` at `index`. Does not search below
    /// `floor`.
    pub(crate) fn find_conflict_by_term(
        &self,
        mut index: LogIndex,
        term: Term,
        floor: LogIndex,
    ) -> (LogIndex, Term) {
        loop {
            match self.term(index) {
                Ok(found) if found > term && index > floor => index = index.prev(),
                Ok(found) => return (index, found),
                Err(_) => return (index, Term(0)),
            }
        }
    }

    /// Raises the commit index. Never lowers it.
    pub(crate) fn commit_to(&mut self, index: LogIndex) {
        if index > self.committed {
            assert!(index <= self.last.0, "commit {index} beyond the last entry {}", self.last.0);
            self.committed = index;
        }
    }

    /// Replaces the whole log with a snapshot.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        self.persisted = self.persisted.min(self.committed);
        self.committed = snapshot.index;
        self.applying = snapshot.index;
        self.last = (snapshot.index, snapshot.term);
        self.unstable.restore(snapshot);
    }

    /// Makes an empty log start after (`index`, `term`), as its storage does already.
    pub(crate) fn initialize_at(&mut self, index: LogIndex, term: Term) {
        assert!(
            self.last.0 == LogIndex(0) && self.unstable.snapshot.is_none(),
            "the log has begun"
        );
        self.committed = index;
        self.persisted = index;
        self.applying = index;
        self.applied = index;
        self.last = (index, term);
        self.unstable = Unstable::new(index.next());
    }

    /// Records that everything up to `index` is persisted on this node.
    pub(crate) fn persist_to(&mut self, index: LogIndex) {
        if index > self.persisted {
            assert!(index <= self.last.0, "persisted {index} beyond the last entry");
            self.persisted = index;
            self.release_unstable();
        }
    }

    /// The highest index that may be given to the driver to apply.
    pub(crate) fn max_appliable_index(&self) -> LogIndex {
        if self.unstable.snapshot.is_some() {
            // Nothing is applied on top of a snapshot that is not persisted yet.
            return self.applying;
        }
        self.committed.min(self.persisted)
    }

    /// The next committed entries to apply.
    pub(crate) fn next_committed_entries(
        &mut self,
        max_bytes: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let to = self.max_appliable_index();
        if to <= self.applying {
            return Ok(Vec::new());
        }
        let entries = self.entries(self.applying.next(), to.next(), max_bytes)?;
        self.applying += entries.len() as u64;
        self.release_unstable();
        Ok(entries)
    }

    pub(crate) fn applied_to(&mut self, index: LogIndex) {
        assert!(index <= self.applying, "applied {index}, but applying only {}", self.applying);
        self.applied = self.applied.max(index);
    }

    fn release_unstable(&mut self) {
        self.unstable.release_to(self.persisted.min(self.applying));
    }

    pub(crate) fn check_invariants(&self) {
        assert!(self.applied <= self.applying);
        assert!(self.applying <= self.committed);
        assert!(self.committed <= self.last.0);
        assert!(self.persisted <= self.last.0);
        assert!(self.unstable.snapshot.is_some() || self.applying <= self.persisted);
        assert_eq!(self.unstable.end(), self.last.0.next());
    }
}

/// Checks that the storage returned consecutive entries from `from` on.
fn check_consecutive(entries: &[Entry], from: LogIndex, to: LogIndex) -> Result<(), StorageError> {
    let consecutive = entries.iter().enumerate().all(|(at, entry)| entry.index == from + at as u64);
    if consecutive && !entries.is_empty() && from + entries.len() as u64 <= to {
        Ok(())
    } else {
        Err(StorageError::Corrupt(format!("entries from {from} to {to} are not consecutive")))
    }
}
