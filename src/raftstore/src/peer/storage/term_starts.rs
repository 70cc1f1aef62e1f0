//! The terms of the entries that this process has appended. With them a leader probes a follower
//! that lags without reading the engine.

use raft::{Entry, LogIndex, Term};

/// The first known index of each term, ascending. The last term lasts to the end of the log.
#[derive(Debug)]
pub(super) struct TermStarts(Vec<(LogIndex, Term)>);

impl TermStarts {
    /// For a log that ends at this position.
    pub(super) fn new(index: LogIndex, term: Term) -> TermStarts {
        TermStarts(vec![(index, term)])
    }

    /// `entries` replace all entries at their indexes and after.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.0.retain(|(start, _)| *start < first.index);
        for entry in entries {
            if self.0.last().is_none_or(|(_, term)| *term != entry.term) {
                self.0.push((entry.index, entry.term));
            }
        }
    }

    /// Forgets the terms that end before `index`.
    pub(super) fn truncate(&mut self, index: LogIndex) {
        let begun = self.0.partition_point(|(start, _)| *start <= index);
        self.0.drain(..begun.saturating_sub(1));
    }

    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        self.0.iter().rfind(|(start, _)| *start <= index).map(|(_, term)| *term)
    }
}
