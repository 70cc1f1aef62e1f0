//! Membership changes (thesis §4): propose a change, apply it, leave a joint membership.
//!
//! Invariants: a change takes effect when its entry is applied. A leader proposes a change only
//! after it has committed an entry of its own term and applied every earlier change; otherwise the
//! proposer gets an error. A joint membership is left by one entry, proposed by a leader that has
//! applied the entry that began it. Tests: `testscripts/conf_change_*`.

use bytes::Bytes;

use crate::conf_change::Membership;
use crate::core::Raft;
use crate::{ConfChangeV2, ConfState, EntryKind, Error, LogIndex, Role, Storage, Term};

impl<S: Storage> Raft<S> {
    /// Appends a membership change and returns its index.
    pub(crate) fn propose_conf_change(
        &mut self,
        context: Bytes,
        change: &ConfChangeV2,
    ) -> Result<LogIndex, Error> {
        self.admit_conf_change(change)?;
        let data = crate::wire::encode_conf_change(change);
        self.admit_proposal((context.len() + data.len()) as u64)?;
        self.pending_conf_index = self.append_own(EntryKind::ConfChangeV2, context, data);
        Ok(self.pending_conf_index)
    }

    /// Checks whether a membership change may be proposed now.
    pub(crate) fn admit_conf_change(&self, change: &ConfChangeV2) -> Result<(), Error> {
        if self.role != Role::Leader {
            return Err(Error::NotLeader { leader: self.leader });
        }
        if !self.is_term_committed() {
            return Err(Error::TermNotCommitted { term: self.term });
        }
        if self.pending_conf_index > self.log.applied {
            return Err(Error::ConfChangePending { index: self.pending_conf_index });
        }
        self.tracker.membership().with_change(change)?;
        Ok(())
    }

    /// Applies a committed change.
    pub(crate) fn apply_conf_change(&mut self, change: &ConfChangeV2) -> Result<ConfState, Error> {
        let membership = self.tracker.membership().with_change(change)?;
        let state = membership.conf_state();
        // A new member is probed at the last entry, so that its first response shows how far it is
        // behind.
        let next = self.log.last_index().max(LogIndex(1));
        self.tracker.change(membership, next);
        if self.role != Role::Follower && !self.tracker.is_voter(self.id) {
            self.step_down_as_non_voter();
        } else if self.role == Role::Leader {
            self.on_voters_changed();
        }
        Ok(state)
    }

    /// Initializes an empty node: its log starts after (`index`, `term`), with membership `state`.
    pub(crate) fn initialize_at(&mut self, index: LogIndex, term: Term, state: &ConfState) {
        assert!(self.tracker.len() == 0, "the node is initialized already");
        let membership = Membership::restore(state).expect("the driver passes a valid membership");
        self.log.initialize_at(index, term);
        self.requested_snapshot = LogIndex(0);
        if term > self.term {
            self.become_follower(term, None);
        }
        // Restart the election timeout, so that nodes initialized at the same time time out
        // independently of how long they existed before.
        self.election_elapsed_ticks = 0;
        self.randomize_election_timeout();
        self.tracker.change(membership, index.next());
    }

    /// Stops leading or campaigning, because this node is no longer a voter.
    fn step_down_as_non_voter(&mut self) {
        if self.role == Role::Leader {
            // The other members still have to learn that the removal is committed.
            self.replicate_due = true;
            self.replicate();
        }
        self.become_follower(self.term, None);
    }

    /// Commits entries and confirms reads that have a majority now that the voters have changed.
    fn on_voters_changed(&mut self) {
        self.advance_commit();
        self.confirm_reads();
        self.replicate_due = true;
        if self.transferee().is_some_and(|id| !self.tracker.is_voter(id)) {
            self.abort_transfer();
        }
    }

    /// Proposes to leave the joint membership once the change that began it is applied.
    pub(crate) fn leave_joint_if_due(&mut self) {
        let due = self.role == Role::Leader
            && self.tracker.membership().auto_leave
            && self.pending_conf_index <= self.log.applied
            && self.is_term_committed()
            && self.transferee().is_none();
        if due {
            self.pending_conf_index =
                self.append_own(EntryKind::ConfChangeV2, Bytes::new(), Bytes::new());
        }
    }
}
