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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ElectionKind {
    /// The campaign of a follower.
    FirstCampaign,
    /// The campaign of a peer whose last one had no result.
    RepeatedCampaign,
    Transfer,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ElectionTurn {
    /// Whether Raft has not been given the last tick.
    is_tick_withheld: bool,
    /// The kind of turn for which the store has last queued this peer.
    requested: Option<ElectionKind>,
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

    /// The kind of turn that this peer wants. Each request is returned once, and the store then
    /// queues it.
    pub(crate) fn take_turn_request(&mut self) -> Option<ElectionKind> {
        if !self.awaits_turn() {
            return None;
        }
        let kind = match self.raft.role() {
            Role::Follower => ElectionKind::FirstCampaign,
            _ => ElectionKind::RepeatedCampaign,
        };
        let earlier = self.ticks.turn.requested.replace(kind);
        (earlier != Some(kind)).then_some(kind)
    }

    /// Campaigns, if this peer still waits for a turn of this kind.
    pub(crate) fn take_turn(&mut self, kind: ElectionKind, context: &Context<'_>) {
        if self.ticks.turn.requested != Some(kind) {
            return;
        }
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
