//! Elections take turns: a store has at most `elections_max` of each kind under way.
//!
//! A failure, a restart or a shutdown calls for an election in thousands of regions at once. If all
//! began together, their messages would wait for longer than an election timeout. Then new leaders
//! would miss their quorum, busy stores would seem to have failed, and each wave of elections would
//! cause the next. With turns, the end of one election begins another, so they proceed as fast as
//! the stores can work.
//!
//! Campaigns wait for a turn (`peer/election_turn.rs`), and so do the transfers of an impaired
//! store. A turn lasts until its election has ended, and at most for an election timeout. A peer
//! that is cut off from a working leader campaigns in vain, and uses that time up again and again.
//! So each [`ElectionKind`] has turns of its own.
//!
//! Tests: `tests/store/election_turns.rs`.

use std::collections::BTreeMap;

use proto::ids::RegionId;

use super::Store;
use crate::peer::{Context, ElectionKind, Peer};

/// For each kind, the regions that have a turn, and the tick at which it ends.
pub(super) type ElectionTurns = BTreeMap<ElectionKind, BTreeMap<RegionId, u64>>;

impl Store {
    /// Lets waiting peers campaign, in the order in which they have asked.
    pub(super) fn give_turns(&mut self) {
        if !self.agenda.is_turn_awaited() {
            return;
        }
        self.end_turns();
        for kind in [ElectionKind::FirstCampaign, ElectionKind::RepeatedCampaign] {
            while self.has_free_turn(kind)
                && let Some(region) = self.agenda.next_awaiting_turn(kind)
            {
                self.begin_turn(region, kind, |peer, context| peer.take_turn(kind, context));
            }
        }
    }

    pub(super) fn end_turns(&mut self) {
        let tick = self.env.clock.count();
        for turns in self.election_turns.values_mut() {
            turns.retain(|region, end_tick| {
                tick < *end_tick && self.peers.get(*region).is_some_and(Peer::is_in_election)
            });
        }
    }

    pub(super) fn has_free_turn(&self, kind: ElectionKind) -> bool {
        let under_way = self.election_turns.get(&kind).map_or(0, BTreeMap::len);
        under_way < self.env.config.elections_max
    }

    /// Lets a peer `act`. If an election is then under way, it has a turn.
    pub(super) fn begin_turn(
        &mut self,
        region: RegionId,
        kind: ElectionKind,
        act: impl FnOnce(&mut Peer, &Context<'_>),
    ) {
        self.with_peer(region, act);
        if self.peers.get(region).is_some_and(Peer::is_in_election) {
            let timeout_ticks = u64::from(self.env.config.election_timeout_ticks);
            let end_tick = self.env.clock.count() + timeout_ticks;
            self.election_turns.entry(kind).or_default().entry(region).or_insert(end_tick);
        }
    }
}
