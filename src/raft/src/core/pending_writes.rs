//! Writes that were handed to the driver and not yet reported as persisted.
//!
//! Invariants: write numbers increase. The completion of a write persists only those of its entries
//! that were not overwritten since, so that an old write never acknowledges a newer entry at the
//! same index (even one of the same term). Tests: `tests/core/persistence.rs`.

use std::collections::VecDeque;

use crate::{LogIndex, Term};

/// The write of one Ready.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Write {
    pub(crate) number: u64,
    /// Last entry that this write persists; lowered when a later append overwrites some of its
    /// entries.
    pub(crate) last_index: Option<LogIndex>,
    pub(crate) snapshot_index: Option<LogIndex>,
    /// Term in the hard state, if the write has one.
    pub(crate) term: Option<Term>,
    pub(crate) changes_term_or_vote: bool,
}

/// Pending writes, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct PendingWrites {
    in_flight: VecDeque<Write>,
    /// The persisted term. The vote in that term is persisted with it.
    pub(crate) durable_term: Term,
}

impl PendingWrites {
    pub(crate) fn new(durable_term: Term) -> PendingWrites {
        PendingWrites { in_flight: VecDeque::new(), durable_term }
    }

    pub(crate) fn push(&mut self, write: Write) {
        assert!(self.in_flight.back().is_none_or(|last| last.number < write.number));
        self.in_flight.push_back(write);
    }

    /// Whether a change of the term or the vote is not persisted yet.
    pub(crate) fn has_term_or_vote(&self) -> bool {
        self.in_flight.iter().any(|write| write.changes_term_or_vote)
    }

    /// Entries from `from` on were overwritten or dropped: completions no longer count for them.
    pub(crate) fn invalidate_from(&mut self, from: LogIndex) {
        for write in &mut self.in_flight {
            write.last_index = write.last_index.map(|last| last.min(from.prev()));
        }
    }

    /// A snapshot replaced the log: completions no longer count for any entry.
    pub(crate) fn invalidate_all(&mut self) {
        for write in &mut self.in_flight {
            write.last_index = None;
        }
    }

    /// Removes and returns the oldest write with a number up to `number`.
    pub(crate) fn pop_completed(&mut self, number: u64) -> Option<Write> {
        self.in_flight.front().filter(|write| write.number <= number)?;
        let write = self.in_flight.pop_front()?;
        if let Some(term) = write.term {
            self.durable_term = term;
        }
        Some(write)
    }
}
