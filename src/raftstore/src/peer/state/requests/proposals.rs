//! The proposed entries that have not been handed to the applier, and the replies that wait for
//! them.
//!
//! Invariants:
//! 1. Indexes grow, terms never decrease.
//! 2. A proposal may outlast its leadership. Another leader may put another entry at the same
//!    index, so the applier compares the terms.

use std::collections::VecDeque;

use raft::{LogIndex, Term};

use crate::apply::Proposal;
use crate::command::WriteResult;
use crate::reply::Reply;
use crate::time::Instant;

#[derive(Debug)]
struct PendingProposal {
    proposal: Proposal,
    proposed_at: Instant,
}

/// In index order.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    pending: VecDeque<PendingProposal>,
    /// The last change of the region's boundaries proposed by this leadership.
    boundary_index: LogIndex,
}

impl Proposals {
    /// Notes an entry proposed at `now`. `replies` is empty if nobody waits for it.
    pub(crate) fn push(
        &mut self,
        index: LogIndex,
        term: Term,
        now: Instant,
        replies: Vec<Reply<WriteResult>>,
    ) {
        if let Some(last) = self.pending.back() {
            let last = &last.proposal;
            assert!(last.index < index && last.term <= term, "proposals are in log order");
        }
        let proposal = Proposal { index, term, replies };
        self.pending.push_back(PendingProposal { proposal, proposed_at: now });
    }

    /// The entry at `index` is a split, or belongs to a merge.
    pub(crate) fn set_boundary_index(&mut self, index: LogIndex) {
        self.boundary_index = index;
    }

    /// The last proposed change of the region's boundaries; 0 if there was none in this leadership.
    pub(crate) fn boundary_index(&self) -> LogIndex {
        self.boundary_index
    }

    /// When the newest entry of `term` at or below `commit` was proposed.
    pub(crate) fn newest_committed_at(&self, term: Term, commit: LogIndex) -> Option<Instant> {
        let committed = self.pending.iter().take_while(|p| p.proposal.index <= commit);
        committed.last().filter(|p| p.proposal.term == term).map(|pending| pending.proposed_at)
    }

    /// Takes the proposals up to and including `last`, whose entries go to the applier; those
    /// without replies are left out.
    pub(crate) fn take_up_to(&mut self, last: LogIndex) -> Vec<Proposal> {
        let count = self.pending.partition_point(|pending| pending.proposal.index <= last);
        let taken = self.pending.drain(..count).map(|pending| pending.proposal);
        taken.filter(|proposal| !proposal.replies.is_empty()).collect()
    }

    /// Drops all proposals, which answers `StaleCommand`: a later leader may still commit them.
    pub(crate) fn give_up(&mut self) {
        self.pending.clear();
    }

    /// Gives up all but the replies that await their outcome, of entries before `end`.
    pub(crate) fn keep_awaited(&mut self, end: LogIndex) {
        self.pending.retain_mut(|PendingProposal { proposal, .. }| {
            let others = proposal.replies.iter_mut().filter(|reply| !reply.awaits_outcome());
            others.for_each(|reply| *reply = Reply::ignored());
            proposal.index < end && proposal.replies.iter().any(Reply::awaits_outcome)
        });
    }

    pub(crate) fn last_proposed_at(&self) -> Option<Instant> {
        self.pending.back().map(|pending| pending.proposed_at)
    }

    /// Takes all replies, for another answer than `StaleCommand`.
    pub(crate) fn take_replies(&mut self) -> impl Iterator<Item = Reply<WriteResult>> + '_ {
        self.pending.drain(..).flat_map(|pending| pending.proposal.replies)
    }

    /// Frees memory that is not in use.
    pub(crate) fn shrink(&mut self) {
        self.pending.shrink_to_fit();
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taken_in_log_order_without_those_nobody_waits_for() {
        let mut proposals = Proposals::default();
        for index in 6..10 {
            let replies = if index == 6 { vec![] } else { vec![Reply::ignored()] };
            proposals.push(LogIndex(index), Term(6), Instant::from_ms(index), replies);
        }
        assert_eq!(proposals.newest_committed_at(Term(6), LogIndex(5)), None);
        assert_eq!(proposals.newest_committed_at(Term(7), LogIndex(8)), None);
        assert_eq!(proposals.newest_committed_at(Term(6), LogIndex(8)), Some(Instant::from_ms(8)));
        let taken: Vec<_> = proposals.take_up_to(LogIndex(8)).iter().map(|p| p.index.0).collect();
        assert_eq!(taken, [7, 8]);
        assert_eq!(proposals.len(), 1);
        proposals.give_up();
        assert_eq!(proposals.len(), 0);
    }
}
