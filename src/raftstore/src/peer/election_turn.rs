//! A peer's turn to campaign. Its store limits the elections under way (`store/election_turns.rs`).
//!
//! The tick that would start a campaign is withheld from Raft until the store gives this peer its
//! turn. Meanwhile the peer needs no further ticks. It still votes and follows, and any message
//! that restarts its election timer ends the wait.
//!
//! Invariant: a turn only makes up for a tick, so no election timer runs ahead of the store's
//! ticks. Leases rest on that.

use raft::Role;

use super::{Context, Peer};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ElectionTurn {
    /// Whether Raft has not been given the last tick.
    is_tick_withheld: bool,
    /// Whether the store has this peer in its queue.
    is_queued: bool,
}

impl Peer {
    /// Ticks Raft, unless that would start a campaign. A peer that cannot be elected needs no turn,
    /// which it would only keep from others.
    pub(super) fn tick_raft_in_turn(&mut self, context: &Context<'_>) {
        let needs_turn = self.raft.is_campaign_due() && self.has_live_majority(context);
        self.ticks.turn.is_tick_withheld = needs_turn;
        if !needs_turn {
            self.tick_raft(context);
        }
    }

    /// Raft has forgotten its leader, so its campaign need not wait for the next tick.
    pub(super) fn campaign_with_next_turn(&mut self) {
        self.ticks.turn.is_tick_withheld = true;
    }

    pub(super) fn awaits_turn(&self) -> bool {
        self.ticks.turn.is_tick_withheld && self.binding.is_none() && self.raft.is_campaign_due()
    }

    /// Whether this peer wants a turn. Returns true once for each request, which the store then
    /// queues.
    pub(crate) fn requests_turn(&mut self) -> bool {
        self.awaits_turn() && !std::mem::replace(&mut self.ticks.turn.is_queued, true)
    }

    /// Campaigns, if this peer still waits for that.
    pub(crate) fn take_turn(&mut self, context: &Context<'_>) {
        let is_waiting = self.awaits_turn();
        self.ticks.turn = ElectionTurn::default();
        if is_waiting {
            self.tick_raft(context);
            self.observe_leadership(context);
        }
    }

    /// Whether this peer campaigns, has won and does not serve yet, or hands its leadership over.
    pub(crate) fn is_in_election(&self) -> bool {
        match self.raft.role() {
            Role::Follower => false,
            Role::PreCandidate | Role::Candidate => true,
            Role::Leader => !self.has_applied_own_term() || self.leadership.has_transfer(),
        }
    }
}
