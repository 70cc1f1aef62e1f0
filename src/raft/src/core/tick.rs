//! Logical time: election timeouts, heartbeats and quorum checks, driven by ticks.
//!
//! A tick allocates nothing unless a timeout expires.

use super::transfer::Transfer;
use crate::core::Raft;
use crate::core::election::CampaignReason;
use crate::{Role, Storage};

/// Slow writes extend an election by at most this many election timeouts.
const EXTENSION_TIMEOUTS_MAX: u32 = 32;

impl<S: Storage> Raft<S> {
    pub(crate) fn tick(&mut self) {
        self.leader_lease_ticks = self.leader_lease_ticks.saturating_sub(1);
        self.election_elapsed_ticks += 1;
        match self.role {
            Role::Leader => self.tick_leader(),
            Role::Follower | Role::PreCandidate | Role::Candidate => self.tick_election(),
        }
    }

    fn tick_election(&mut self) {
        if !self.forwarded.is_empty() {
            let expired = self.forwarded.tick(self.config.election_timeout_ticks);
            self.dropped_reads.extend(expired);
        }
        if self.leader.is_none() {
            self.extend_election();
        }
        if self.election_elapsed_ticks >= self.campaign_timeout_ticks() && self.is_promotable() {
            self.election_elapsed_ticks = 0;
            self.campaign(CampaignReason::Timeout);
        }
    }

    pub(crate) fn is_campaign_due(&self) -> bool {
        self.role != Role::Leader
            && self.election_elapsed_ticks + 1 >= self.campaign_timeout_ticks()
            && self.is_promotable()
    }

    /// The election timeout, with what a known leader or slow writes add to it.
    fn campaign_timeout_ticks(&self) -> u32 {
        let limit = self.config.election_timeout_ticks.saturating_mul(EXTENSION_TIMEOUTS_MAX);
        let delay_ticks = match self.leader {
            Some(_) => self.config.campaign_delay_ticks,
            None => limit.min(self.election_extension_ticks.into()),
        };
        self.election_timeout_ticks + delay_ticks
    }

    /// A candidate waits for the write of its vote, and then for those of the voters, which may
    /// queue behind another write. So a tick that this node waits for its own adds three to the
    /// timeout. Otherwise, on slow disks, each election would be ended by the next.
    fn extend_election(&mut self) {
        if self.writes.has_term_or_vote() {
            self.election_extension_ticks = self.election_extension_ticks.saturating_add(3);
        }
    }

    fn tick_leader(&mut self) {
        self.reads.tick += 1;
        self.heartbeat_elapsed_ticks += 1;
        if self.election_elapsed_ticks >= self.config.election_timeout_ticks {
            self.election_elapsed_ticks = 0;
            let active = self.tracker.take_quorum_active(self.id);
            if self.config.check_quorum && !active {
                self.become_follower(self.term, None);
                return;
            }
        }
        if let Transfer::Running { elapsed_ticks, .. } = &mut self.transfer {
            *elapsed_ticks += 1;
            if *elapsed_ticks >= self.config.election_timeout_ticks {
                self.abort_transfer();
            }
        }
        if self.heartbeat_elapsed_ticks >= self.config.heartbeat_interval_ticks {
            self.heartbeat_elapsed_ticks = 0;
            self.heartbeat();
        }
    }
}
