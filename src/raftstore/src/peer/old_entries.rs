//! Old entries that a leader needs for followers that lag.
//!
//! Raft is told that entries outside the cache are not available yet. The store has them read
//! ([`crate::log_read`]), one message's worth at a time, and lets Raft try again with them.

use std::collections::VecDeque;

use raft::{Entry, LogIndex};

use super::{Context, Peer};
use crate::config::{OLD_ENTRIES_BYTES_MAX, OLD_ENTRIES_BYTES_MIN};
use crate::log_read::{LogRead, LogReadResult};
use crate::ready::ReadyBuilder;

#[derive(Debug, Default)]
pub(super) struct LogReads {
    /// The first index of each wanted read; followers take turns.
    wanted: VecDeque<LogIndex>,
    /// Whether the store knows of the first wanted read, which is then queued or running.
    requested: bool,
    /// The result of the last read, while Raft tries again.
    entries: Vec<Entry>,
}

impl LogReads {
    /// Entries of `[from, to)` if they were read; otherwise they are wanted from now on.
    pub(super) fn entries(&mut self, from: LogIndex, to: LogIndex) -> Option<Vec<Entry>> {
        if self.begins_at(from) {
            return Some(
                self.entries.iter().take_while(|entry| entry.index < to).cloned().collect(),
            );
        }
        if !self.wanted.contains(&from) {
            self.wanted.push_back(from);
        }
        None
    }

    fn begins_at(&self, index: LogIndex) -> bool {
        self.entries.first().is_some_and(|entry| entry.index == index)
    }

    /// Whether there is a request that the store does not know of. Returns true once for each.
    pub(super) fn take_request(&mut self) -> bool {
        !self.wanted.is_empty() && !std::mem::replace(&mut self.requested, true)
    }

    pub(super) fn first_wanted(&self) -> Option<LogIndex> {
        self.wanted.front().copied()
    }

    /// Ends the first request, and keeps its entries for Raft.
    pub(super) fn on_read(&mut self, entries: Vec<Entry>) {
        self.wanted.pop_front();
        self.requested = false;
        self.entries = entries;
    }

    /// Drops the entries. Returns whether no others are wanted.
    pub(super) fn release(&mut self) -> bool {
        self.entries = Vec::new();
        self.wanted.is_empty()
    }
}

impl Peer {
    /// Whether this leader needs old entries for followers that lag. Returns true once for each
    /// request, which the store then queues.
    pub(crate) fn requests_log_reads(&mut self) -> bool {
        self.raft.storage_mut().take_read_request()
    }

    /// Asks the log reader for the old entries that Raft wants, unless they are no longer needed.
    pub(crate) fn begin_log_read(&mut self, context: &Context<'_>, out: &mut ReadyBuilder) {
        let (Some(term), Some(wanted)) =
            (self.leadership.term(), self.raft.storage().wanted_entries())
        else {
            self.raft.storage_mut().offer_old_entries(Vec::new());
            return self.raft.storage_mut().release_old_entries();
        };
        let config = context.config;
        // After a short absence, thousands of regions each lack little, and are read side by side.
        let bytes_max = self.log_gc.log_bytes().clamp(OLD_ENTRIES_BYTES_MIN, OLD_ENTRIES_BYTES_MAX);
        out.ready.log_reads.push(LogRead {
            region: self.region.id(),
            term,
            from: wanted.start,
            to: wanted.end.min(wanted.start + config.old_entries_max as u64),
            bytes_max: bytes_max.min(config.append_bytes_max),
        });
    }

    /// Whether the log still has the entries that it had when `read` began.
    pub(crate) fn is_current(&self, read: &LogRead) -> bool {
        self.leadership.term() == Some(read.term)
            && read.from > self.raft.storage().truncated_index()
    }

    /// Sends the entries that were read to the followers that lack them.
    pub(crate) fn send_old_entries(
        &mut self,
        result: LogReadResult,
        context: &Context<'_>,
        out: &mut ReadyBuilder,
    ) {
        let entries = result.entries.ok().filter(|_| self.is_current(&result.read));
        self.raft.storage_mut().offer_old_entries(entries.unwrap_or_default());
        self.raft.retry_appends();
        self.collect_ready(context, out);
        self.raft.storage_mut().release_old_entries();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_followers_take_turns_with_one_read_at_a_time() {
        let mut reads = LogReads::default();
        let end = LogIndex(99);
        for from in [7, 50, 7] {
            assert_eq!(reads.entries(LogIndex(from), end), None);
        }
        assert!(reads.take_request() && !reads.take_request());
        let read = vec![Entry { index: LogIndex(7), ..Entry::default() }];
        reads.on_read(read.clone());
        assert_eq!(reads.entries(LogIndex(7), end), Some(read));
        assert_eq!(reads.entries(LogIndex(8), end), None);
        assert!(!reads.release() && reads.take_request());
        assert_eq!(reads.first_wanted(), Some(LogIndex(50)));
    }
}
