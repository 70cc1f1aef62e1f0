//! Sessions expire by log position.
//!
//! A store notes the applied index of each region with sessions. One `session_life_ms` later, if it
//! leads the region, it proposes to remove the sessions that were not used after that index, and
//! the next round begins. So no clock takes part at apply, and a session expires one to two lives
//! after its last use. Restarts and changes of the leader can only delay that.
//!
//! Tests: `tests/store/sessions.rs`.

use super::state::Store;

/// Limits the regions that wake together: after a start all rounds end with the same tick.
const REGIONS_PER_TICK_MAX: usize = 4;

impl Store {
    pub(super) fn expire_sessions(&mut self) {
        let (tick, config) = (self.env.clock.count(), &self.env.config);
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
