//! Matches applied entries with the clients that wait for them.

use raft::{LogIndex, Term};

use super::task::Proposal;
use crate::command::WriteResult;
use crate::reply::Reply;

/// Proposals of the entries being applied, in reverse order: the next one is last.
pub(super) struct Proposals(Vec<Proposal>);

impl Proposals {
    /// `proposals` must be in index order.
    pub(super) fn new(mut proposals: Vec<Proposal>) -> Proposals {
        proposals.reverse();
        Proposals(proposals)
    }

    /// The proposals that were not taken, in index order.
    pub(super) fn left(mut self) -> Vec<Proposal> {
        self.0.reverse();
        self.0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the replies that wait for exactly this entry. Older proposals, and one whose entry
    /// was replaced in another term, are dropped, which answers `StaleCommand`.
    pub(super) fn take(&mut self, index: LogIndex, term: Term) -> Vec<Reply<WriteResult>> {
        let mut replies = Vec::new();
        while let Some(next) = self.0.pop_if(|proposal| proposal.index <= index) {
            if next.index == index && next.term == term {
                replies = next.replies;
            }
        }
        replies
    }
}
