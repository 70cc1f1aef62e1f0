//! Sessions expire by log position.
//!
//! A store notes the applied index of each region with sessions. One `session_life_ms` later, if it
//! leads the region, it proposes to remove the sessions that were not used after that index, and
//! the next round begins. So no clock takes part at apply, and a session expires one to two lives
//! after its last use. Restarts and changes of the leader can only delay that.
//!
//! Tests: `tests/store/sessions.rs`.

use std::collections::VecDeque;

use proto::ids::RegionId;
use raft::LogIndex;

use super::Store;
use crate::apply::ApplyResult;

/// What the store keeps about the sessions of one region.
#[derive(Debug, Default)]
pub(super) struct RegionSessions {
    /// The applied index, if the region has sessions.
    applied: Option<LogIndex>,
    /// The tick at which the current round began, and the applied index then.
    round: Option<(u64, LogIndex)>,
}

/// The rounds of expiry, in the order in which they began.
#[derive(Debug, Default)]
pub(super) struct SessionRounds(VecDeque<(u64, RegionId)>);

impl SessionRounds {
    pub(super) fn on_applied(
        &mut self,
        sessions: &mut RegionSessions,
        result: &ApplyResult,
        tick: u64,
    ) {
        sessions.applied = result.has_sessions.then_some(result.applied_index);
        self.begin(result.region, sessions, tick);
    }

    /// Begins a round if the region has sessions and none is under way.
    pub(super) fn begin(&mut self, region: RegionId, sessions: &mut RegionSessions, tick: u64) {
        if let (Some(applied), None) = (sessions.applied, sessions.round) {
            sessions.round = Some((tick, applied));
            self.0.push_back((tick, region));
        }
    }

    /// The next region whose round began before `tick`.
    fn pop_before(&mut self, tick: u64) -> Option<RegionId> {
        self.0.front().filter(|(began, _)| *began < tick)?;
        self.0.pop_front().map(|(_, region)| region)
    }
}

impl RegionSessions {
    /// Ends the round if it began before `tick`, which is not the case for a peer that was created
    /// anew. Returns the round's index if there still are sessions.
    fn end_round_before(&mut self, tick: u64) -> Option<LogIndex> {
        let (_, index) = self.round.take_if(|(began, _)| *began < tick)?;
        self.applied.map(|_| index)
    }
}

/// The most regions that wake in one tick. After a start all rounds end with the same tick.
const REGIONS_PER_TICK_MAX: usize = 4;

impl Store {
    pub(super) fn expire_sessions(&mut self) {
        let tick = self.env.clock.count();
        let config = &self.env.config;
        let began = tick.saturating_sub(config.session_life_ms.div_ceil(config.tick_ms));
        for _ in 0..REGIONS_PER_TICK_MAX {
            let Some(region) = self.session_rounds.pop_before(began) else { return };
            let Some(slot) = self.peers.slot(region) else { continue };
            let Some(index) = slot.sessions.end_round_before(began) else { continue };
            self.session_rounds.begin(region, &mut slot.sessions, tick);
            if slot.peer.is_leader() {
                self.with_peer(region, |peer, context| peer.expire_sessions(index, context));
            }
        }
    }
}
