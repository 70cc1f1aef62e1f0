//! The newest part of the log, in memory: from the first entry that is not yet both persisted and
//! given to the driver to apply.
//!
//! Because entries are kept until both have happened, they are normally never read back from the
//! storage, and the storage never has to return entries whose write is still in progress.
//!
//! Invariants: entries are consecutive from `offset`; if there is a snapshot, `offset` is at or
//! after the index that follows it; everything before `next_to_write` was put into a
//! [`crate::Ready`].

use crate::{Entry, LogIndex, Snapshot, Term};

/// The entries and the snapshot that are not released from memory yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unstable {
    /// A snapshot that replaces everything before `offset` and is not persisted yet.
    pub(crate) snapshot: Option<Box<Snapshot>>,
    /// Whether the snapshot was put into a Ready, so that its write is in progress.
    pub(crate) snapshot_in_progress: bool,
    /// Index of the first entry in `entries`, or of the next entry if there is none.
    pub(crate) offset: LogIndex,
    /// First index that was not put into a Ready yet.
    pub(crate) next_to_write: LogIndex,
    entries: Vec<Entry>,
}

impl Unstable {
    pub(crate) fn new(offset: LogIndex) -> Unstable {
        Unstable { offset, next_to_write: offset, ..Unstable::default() }
    }

    /// The index after the last entry.
    pub(crate) fn end(&self) -> LogIndex {
        self.offset + self.entries.len() as u64
    }

    fn at(&self, index: LogIndex) -> usize {
        (index - self.offset) as usize
    }

    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        if index >= self.offset {
            return self.entries.get(self.at(index)).map(|entry| entry.term);
        }
        self.snapshot.as_ref().filter(|snapshot| snapshot.index == index).map(|s| s.term)
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.end(), "entries must be consecutive");
        self.entries.push(entry);
    }

    /// Entries of `[from, to)`, at most `max_bytes` of them, but at least one if there is any.
    pub(crate) fn entries(&self, from: LogIndex, to: LogIndex, max_bytes: u64) -> Vec<Entry> {
        let wanted = &self.entries[self.at(from)..self.at(to)];
        let mut bytes = 0;
        let fitting = wanted.iter().take_while(|entry| {
            bytes += entry.size_bytes();
            bytes <= max_bytes
        });
        let count = fitting.count().max(1).min(wanted.len());
        wanted[..count].to_vec()
    }

    /// Like `entries`, but none if the first one does not fit.
    pub(crate) fn entries_within(
        &self,
        from: LogIndex,
        to: LogIndex,
        max_bytes: u64,
    ) -> Vec<Entry> {
        let found = self.entries(from, to, max_bytes);
        let fits = found.len() != 1 || found[0].size_bytes() <= max_bytes;
        if fits { found } else { Vec::new() }
    }

    /// Drops all entries from `from` on.
    pub(crate) fn truncate_from(&mut self, from: LogIndex) {
        if from <= self.offset {
            assert!(self.snapshot.is_none() || from == self.offset, "truncating a snapshot");
            self.offset = from;
            self.entries.clear();
        } else {
            let kept = self.at(from);
            self.entries.truncate(kept);
        }
        self.next_to_write = self.next_to_write.min(from);
    }

    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        self.entries.clear();
        self.offset = snapshot.index.next();
        self.next_to_write = self.offset;
        self.snapshot = Some(Box::new(snapshot));
        self.snapshot_in_progress = false;
    }

    /// The snapshot to write, if there is one whose write has not begun.
    pub(crate) fn take_snapshot_to_write(&mut self) -> Option<Snapshot> {
        if self.snapshot_in_progress {
            return None;
        }
        let snapshot = self.snapshot.as_deref().cloned();
        self.snapshot_in_progress = snapshot.is_some();
        snapshot
    }

    /// The entries whose write has not begun; their write is in progress from here on.
    pub(crate) fn take_entries_to_write(&mut self) -> Vec<Entry> {
        if !self.has_entries_to_write() {
            return Vec::new();
        }
        let entries = self.entries[self.at(self.next_to_write)..].to_vec();
        self.next_to_write = self.end();
        entries
    }

    pub(crate) fn has_entries_to_write(&self) -> bool {
        self.next_to_write < self.end()
    }

    pub(crate) fn has_snapshot_to_write(&self) -> bool {
        self.snapshot.is_some() && !self.snapshot_in_progress
    }

    /// Records that the snapshot at `index` is persisted.
    pub(crate) fn persist_snapshot(&mut self, index: LogIndex) {
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.index == index) {
            self.snapshot = None;
            self.snapshot_in_progress = false;
        }
    }

    /// Releases entries up to `index`: they are persisted and given to the driver to apply.
    pub(crate) fn release_to(&mut self, index: LogIndex) {
        if index < self.offset {
            return;
        }
        let released = self.at(index.next()).min(self.entries.len());
        self.entries.drain(..released);
        self.offset += released as u64;
        if self.entries.is_empty() && self.entries.capacity() > RETAINED_CAPACITY_MAX {
            self.entries = Vec::new();
        }
    }
}

/// Capacity, in entries, that is kept while there are none.
const RETAINED_CAPACITY_MAX: usize = 64;
