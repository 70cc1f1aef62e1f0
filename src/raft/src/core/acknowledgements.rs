//! What a follower has acknowledged to the leader of its term.
//!
//! A driver can defer acknowledgements ([`crate::RawNode::defer_acknowledgements`]). The follower
//! then answers appends as before, but with the index that it acknowledged last. So the leader's
//! limit of appends in flight fills up, and the leader sends no more entries.
//!
//! Invariant: `sent` and `matched` belong to the current term, in which the log only grows.

use crate::LogIndex;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Acknowledgements {
    deferred: bool,
    /// The highest index acknowledged; 0 if there was none in this term.
    sent: LogIndex,
    /// The highest index up to which the log is known to match the leader's.
    matched: LogIndex,
}

impl Acknowledgements {
    /// Forgets both indexes, because the term has changed or a snapshot has replaced the log.
    pub(crate) fn restart(&mut self) {
        *self = Acknowledgements { deferred: self.deferred, ..Acknowledgements::default() };
    }

    /// Records that the log matches the leader's up to `last`, after an append behind `prev`.
    /// Returns the index to acknowledge.
    pub(crate) fn next(&mut self, prev: LogIndex, last: LogIndex) -> LogIndex {
        self.matched = self.matched.max(last);
        if self.deferred {
            // A new leader must learn where the logs match before it limits what is in flight.
            if self.sent == LogIndex(0) {
                self.sent = prev;
            }
            return self.sent;
        }
        self.sent = self.sent.max(last);
        last
    }

    /// Begins or ends the deferral. Returns the index to acknowledge now, if there is one.
    pub(crate) fn defer(&mut self, defer: bool) -> Option<LogIndex> {
        let ended = std::mem::replace(&mut self.deferred, defer) && !defer;
        if !ended || self.matched <= self.sent {
            return None;
        }
        self.sent = self.matched;
        Some(self.matched)
    }

    /// Whether entries are waiting to be acknowledged.
    pub(crate) fn has_deferred(&self) -> bool {
        self.deferred && self.matched > self.sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deferred_entries_are_acknowledged_together() {
        let at = LogIndex;
        let mut acks = Acknowledgements::default();
        assert_eq!(acks.next(at(5), at(7)), at(7));
        assert_eq!(acks.defer(true), None);
        assert_eq!((acks.next(at(7), at(8)), acks.next(at(8), at(9))), (at(7), at(7)));
        assert!(acks.has_deferred());
        assert_eq!(
            (acks.defer(true), acks.defer(false), acks.defer(false)),
            (None, Some(at(9)), None)
        );
        assert_eq!(acks.next(at(9), at(10)), at(10));
    }

    #[test]
    fn a_new_leader_learns_where_the_logs_match() {
        let mut acks = Acknowledgements::default();
        acks.next(LogIndex(5), LogIndex(9));
        acks.defer(true);
        acks.restart();
        assert_eq!(acks.next(LogIndex(8), LogIndex(12)), LogIndex(8));
        assert_eq!(acks.next(LogIndex(12), LogIndex(14)), LogIndex(8));
    }
}
