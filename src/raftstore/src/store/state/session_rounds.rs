//! For each region with sessions: an index that was applied, and when.

use std::collections::VecDeque;

use proto::ids::RegionId;
use raft::LogIndex;

use crate::apply::ApplyResult;

/// The part that is kept with each peer.
#[derive(Debug, Default)]
pub(crate) struct RegionSessions {
    /// The applied index, if the region has sessions.
    applied: Option<LogIndex>,
    /// The tick at which the current round began, and the applied index then.
    round: Option<(u64, LogIndex)>,
}

/// The rounds in the order in which they began.
#[derive(Debug, Default)]
pub(crate) struct SessionRounds(VecDeque<(u64, RegionId)>);

impl SessionRounds {
    pub(crate) fn on_applied(
        &mut self,
        sessions: &mut RegionSessions,
        result: &ApplyResult,
        tick: u64,
    ) {
        sessions.applied = result.has_sessions.then_some(result.applied_index);
        self.begin(result.region, sessions, tick);
    }

    /// Begins a round if the region has sessions and none is under way.
    pub(crate) fn begin(&mut self, region: RegionId, sessions: &mut RegionSessions, tick: u64) {
        if let (Some(applied), None) = (sessions.applied, sessions.round) {
            sessions.round = Some((tick, applied));
            self.0.push_back((tick, region));
        }
    }

    /// The next region whose round began before `tick`.
    pub(crate) fn pop_before(&mut self, tick: u64) -> Option<RegionId> {
        self.0.front().filter(|(began, _)| *began < tick)?;
        self.0.pop_front().map(|(_, region)| region)
    }
}

impl RegionSessions {
    /// Ends the round if it began before `tick`; that of a peer that was created anew has not.
    /// Returns its index if there still are sessions.
    pub(crate) fn end_round_before(&mut self, tick: u64) -> Option<LogIndex> {
        let (_, index) = self.round.take_if(|(began, _)| *began < tick)?;
        self.applied.map(|_| index)
    }
}
