//! Proposals: the checks of a request before it enters the log, admin commands, and the replies
//! that wait for entries.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::{Error, LogIndex, Term};

use super::read::ReadQueue;
use super::write::WriteQueue;
use super::{Context, Peer};
use crate::apply::Proposal;
use crate::command::{CLOSE_SESSIONS, Command, RENUMBER_SESSIONS, WriteResult};
use crate::error::RegionError;
use crate::msg::RequestHeader;
use crate::reply::Reply;
use crate::time::Instant;

/// The client requests that this peer has taken in and not answered yet.
#[derive(Debug, Default)]
pub(super) struct ClientRequests {
    pub(super) writes: WriteQueue,
    pub(super) proposals: Proposals,
    pub(super) reads: ReadQueue,
}

impl ClientRequests {
    pub(super) fn is_idle(&self) -> bool {
        self.writes.is_empty() && self.proposals.len() == 0 && self.reads.is_idle()
    }

    /// Answers all requests that were not proposed, that is, queued writes and all reads, with
    /// `error`. They have had no effect.
    pub(super) fn fail_unproposed(&mut self, error: &RegionError) {
        self.writes.take_replies().into_iter().for_each(|reply| reply.fail(error.clone()));
        self.reads.take_replies().into_iter().for_each(|reply| reply.fail(error.clone()));
    }

    /// Answers all pending requests with `error`.
    pub(super) fn fail_all(&mut self, error: &RegionError) {
        let writes = self.writes.take_replies();
        for reply in writes.into_iter().chain(self.proposals.take_replies()) {
            reply.fail(error.clone());
        }
        self.reads.take_replies().into_iter().for_each(|reply| reply.fail(error.clone()));
    }
}

#[derive(Debug)]
struct PendingProposal {
    proposal: Proposal,
    proposed_at: Instant,
}

/// The proposed entries that have not been handed to the applier, and the replies that wait for
/// them.
///
/// Invariants:
/// 1. Indexes grow, terms never decrease.
/// 2. A proposal may outlast its leadership. Another leader may put another entry at the same
///    index, so the applier compares the terms.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    pending: VecDeque<PendingProposal>,
    /// The last change of the region's boundaries proposed by this leadership.
    pub(super) boundary_index: LogIndex,
}

impl Proposals {
    /// Notes an entry proposed at `now`. `replies` is empty if nobody waits for it.
    pub(super) fn push(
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

    /// Takes the proposals up to and including `last`, whose entries go to the applier; those
    /// without replies are left out.
    pub(super) fn take_up_to(&mut self, last: LogIndex) -> Vec<Proposal> {
        let count = self.pending.partition_point(|pending| pending.proposal.index <= last);
        let taken = self.pending.drain(..count).map(|pending| pending.proposal);
        taken.filter(|proposal| !proposal.replies.is_empty()).collect()
    }

    /// Drops all proposals, which answers `StaleCommand`: a later leader may still commit them.
    pub(super) fn give_up(&mut self) {
        self.pending.clear();
    }

    /// Gives up all but the replies that await their outcome, of entries before `end`.
    pub(super) fn keep_awaited(&mut self, end: LogIndex) {
        self.pending.retain_mut(|PendingProposal { proposal, .. }| {
            let others = proposal.replies.iter_mut().filter(|reply| !reply.awaits_outcome());
            others.for_each(|reply| *reply = Reply::ignored());
            proposal.index < end && proposal.replies.iter().any(Reply::awaits_outcome)
        });
    }

    pub(super) fn last_proposed_at(&self) -> Option<Instant> {
        self.pending.back().map(|pending| pending.proposed_at)
    }

    /// Takes all replies, for another answer than `StaleCommand`.
    pub(super) fn take_replies(&mut self) -> impl Iterator<Item = Reply<WriteResult>> + '_ {
        self.pending.drain(..).flat_map(|pending| pending.proposal.replies)
    }

    /// Frees memory that is not in use.
    pub(super) fn shrink(&mut self) {
        self.pending.shrink_to_fit();
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }
}

/// The error for an admin command that cannot be carried out.
pub(crate) fn refused(reason: impl Into<String>) -> RegionError {
    RegionError::Refused { reason: reason.into() }
}

impl Peer {
    /// Checks the header of a request for data. The order decides which error the client sees: the
    /// one that helps it most.
    pub(super) fn check_request(
        &self,
        header: &RequestHeader,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        self.check_leadership(header, context)?;
        if self.is_merging() {
            return Err(RegionError::Merging { region: self.region.id() });
        }
        self.region.check_version(header)
    }

    /// Checks the header of an admin command. It was decided for one epoch, of which both numbers
    /// count.
    pub(crate) fn check_admin(
        &self,
        header: &RequestHeader,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        self.check_request(header, context)?;
        if Some(header.epoch) == self.region().region_epoch {
            Ok(())
        } else {
            Err(self.region.epoch_not_match())
        }
    }

    /// Proposes to remove the sessions that were not used after the entry at `index`.
    pub(crate) fn expire_sessions(&mut self, index: LogIndex, context: &Context<'_>) {
        if self.is_leader() && !self.is_merging() {
            // If it cannot be proposed now, the next round removes them.
            let _ = self.propose_command(Command::ExpireSessions { index }, context);
        }
    }

    pub(super) fn on_proposed(
        &mut self,
        index: LogIndex,
        replies: Vec<Reply<WriteResult>>,
        context: &Context<'_>,
    ) {
        self.requests.proposals.push(index, self.raft.term(), context.now, replies);
    }

    /// Proposes a command without a reply.
    pub(super) fn propose_command(
        &mut self,
        command: Command,
        context: &Context<'_>,
    ) -> Result<LogIndex, RegionError> {
        self.propose_with_context(Bytes::new(), command, context)
    }

    /// Proposes a command without a reply, in an entry that has `entry_context`.
    pub(super) fn propose_with_context(
        &mut self,
        entry_context: Bytes,
        command: Command,
        context: &Context<'_>,
    ) -> Result<LogIndex, RegionError> {
        match self.raft.propose(entry_context, command.encode()) {
            Ok(index) => {
                self.on_proposed(index, Vec::new(), context);
                Ok(index)
            }
            Err(Error::UncommittedFull { .. }) => {
                Err(refused("too many proposed entries are not committed yet"))
            }
            Err(_) => Err(self.not_leader()),
        }
    }

    /// Proposes a split or a step of a merge.
    ///
    /// Such a command ends this leader's right to serve some of its keys at the moment in which it
    /// is applied on *any* store: the new region may elect another leader there while the applier
    /// of this store lags. So from the proposal until the command is applied here the lease is not
    /// renewed. It ends before a new peer, which waits for an election timeout, can lead. Only one
    /// such command is proposed at a time.
    pub(super) fn propose_boundary_change(
        &mut self,
        command: Command,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        let mark = match command {
            Command::Split { .. } => RENUMBER_SESSIONS,
            Command::CommitMerge { .. } => CLOSE_SESSIONS,
            _ => &[],
        };
        let index = self.propose_with_context(Bytes::from_static(mark), command, context)?;
        self.requests.proposals.boundary_index = index;
        self.limit_lease(context);
        Ok(())
    }

    /// Whether a boundary change was proposed here and is not applied yet.
    pub(super) fn is_changing_boundaries(&self) -> bool {
        self.requests.proposals.boundary_index > self.apply.applied_index()
    }

    /// Refuses a change of boundaries or members while the boundaries are changing or a snapshot is
    /// installed.
    pub(super) fn check_unchanging(&self) -> Result<(), RegionError> {
        if self.is_changing_boundaries() {
            return Err(refused("a split or merge of the region is under way"));
        }
        if self.snapshot.is_installing() {
            return Err(refused("the region is being restored from a snapshot"));
        }
        Ok(())
    }

    /// Answers all requests: the store is poisoned, or the peer ends.
    pub(crate) fn fail_all(&mut self, error: &RegionError) {
        self.requests.fail_all(error);
        self.fail_consistency_requests(error);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_proposed_write_is_not_answered_with_those_that_had_no_effect() {
        let (sender, receiver) = channel();
        let reply = Reply::new(move |outcome| sender.send(outcome).expect("the test waits"));
        let mut requests = ClientRequests::default();
        requests.proposals.push(LogIndex(6), Term(6), Instant::ZERO, vec![reply]);
        requests.fail_unproposed(&RegionError::StaleCommand);
        assert_eq!(receiver.try_recv(), Err(std::sync::mpsc::TryRecvError::Empty));
        assert!(!requests.is_idle());
        let gone = RegionError::RegionNotFound { region: 7.into() };
        requests.fail_all(&gone);
        assert_eq!(receiver.try_recv(), Ok(Err(gone)));
        assert!(requests.is_idle());
    }

    #[test]
    fn taken_in_log_order_without_those_nobody_waits_for() {
        let mut proposals = Proposals::default();
        for index in 6..10 {
            let replies = if index == 6 { vec![] } else { vec![Reply::ignored()] };
            proposals.push(LogIndex(index), Term(6), Instant::from_ms(index), replies);
        }
        let taken: Vec<_> = proposals.take_up_to(LogIndex(8)).iter().map(|p| p.index.0).collect();
        assert_eq!(taken, [7, 8]);
        assert_eq!(proposals.len(), 1);
        proposals.give_up();
        assert_eq!(proposals.len(), 0);
    }
}
