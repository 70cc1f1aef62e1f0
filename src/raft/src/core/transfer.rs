//! Leader transfer (thesis §3.10): stop accepting proposals, bring the target's log up to date,
//! then tell it to campaign.
//!
//! Invariants: a transfer ends when this node steps down or after one election timeout. Once
//! `TimeoutNow` is sent, the leader lease is not used for the rest of the term, even if the
//! transfer fails. Tests: `testscripts/transfer_*`.

use crate::core::Raft;
use crate::{MessageBody, NodeId, Role, Storage, Term};

/// The state of a leader transfer. It has a timer of its own, so that it delays no quorum check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transfer {
    None,
    Running { to: NodeId, elapsed_ticks: u32 },
}

impl<S: Storage> Raft<S> {
    pub(crate) fn transferee(&self) -> Option<NodeId> {
        match self.transfer {
            Transfer::None => None,
            Transfer::Running { to, .. } => Some(to),
        }
    }

    /// Transfers leadership to `to`; a follower forwards the request to the leader.
    pub(crate) fn transfer_leader(&mut self, to: NodeId) {
        match self.role {
            Role::Leader => self.start_transfer(to),
            _ => self.forward_transfer(to),
        }
    }

    pub(crate) fn forward_transfer(&mut self, transferee: NodeId) {
        if let Some(leader) = self.leader {
            self.send_in_term(leader, self.term, MessageBody::TransferLeader);
            let message = self.messages.last_mut().expect("just queued");
            message.from = transferee;
        }
    }

    pub(crate) fn start_transfer(&mut self, to: NodeId) {
        // A learner, or a voter that is being removed, cannot win an election.
        if !self.tracker.membership().voters.incoming.contains(to) || self.transferee() == Some(to)
        {
            return;
        }
        self.abort_transfer();
        if to == self.id {
            return;
        }
        self.transfer = Transfer::Running { to, elapsed_ticks: 0 };
        let matched = self.tracker.get(to).map(|progress| progress.matched);
        if matched == Some(self.log.last_index()) {
            self.send_timeout_now(to);
        } else {
            self.send_append(to, true);
        }
    }

    pub(crate) fn send_timeout_now(&mut self, to: NodeId) {
        assert_ne!(self.term, Term(0));
        self.lease_void = true;
        self.send(to, MessageBody::TimeoutNow);
    }

    /// Ends the transfer: proposals are accepted again.
    pub(crate) fn abort_transfer(&mut self) {
        if std::mem::replace(&mut self.transfer, Transfer::None) != Transfer::None {
            self.leave_joint_if_due();
        }
    }
}
