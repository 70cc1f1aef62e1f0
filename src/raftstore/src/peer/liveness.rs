//! Which of the region's other peers are alive.
//!
//! A leader that gets ticks sends heartbeats, and judges by the responses. One that gets none has
//! all the responses that it needs, so a bound follower is alive as long as its support is renewed.
//!
//! The check for a quorum is more patient, because an election does not help against overload. It
//! counts bound, supported followers, and those whose store says that it waits for its disk.

use proto::ids::{PeerId, StoreId};
use proto::metapb;
use raft::{LogIndex, NodeId, ProgressState};

use super::{Context, Peer};
use crate::membership::has_majority;

#[derive(Clone, Copy, Debug)]
struct Contact {
    id: PeerId,
    tick: u64,
    /// The matched index of a peer that lacks committed entries, and the tick at which it was first
    /// seen.
    lag: Option<(LogIndex, u64)>,
}

/// When each of the region's peers was last heard from, and since when its log has not grown, in
/// ticks of the store. Used by the leader.
#[derive(Debug, Default)]
pub(super) struct PeerHeartbeats {
    last: Box<[Contact]>,
}

impl PeerHeartbeats {
    fn get(&self, id: PeerId) -> Option<Contact> {
        self.last.iter().find(|contact| contact.id == id).copied()
    }

    fn get_mut(&mut self, id: PeerId) -> Option<&mut Contact> {
        self.last.iter_mut().find(|contact| contact.id == id)
    }

    /// Counts every peer as heard from at `tick`: this peer has just become leader.
    pub(super) fn reset(&mut self, tick: u64, region: &metapb::Region) {
        self.last = Box::default();
        self.update_members(tick, region);
    }

    /// The region's peers have changed. New ones count as heard from at `tick`.
    pub(super) fn update_members(&mut self, tick: u64, region: &metapb::Region) {
        let ids = region.peers.iter().map(|peer| PeerId::from(peer.id));
        self.last = ids.map(|id| self.get(id).unwrap_or(Contact { id, tick, lag: None })).collect();
    }

    pub(super) fn record(&mut self, id: PeerId, tick: u64) {
        if let Some(contact) = self.get_mut(id) {
            contact.tick = tick.max(contact.tick);
        }
    }

    /// Notes the matched index of a peer that lags; `None` if it does not.
    pub(super) fn record_lag(&mut self, id: PeerId, matched: Option<LogIndex>, tick: u64) {
        if let Some(contact) = self.get_mut(id)
            && contact.lag.map(|(index, _)| index) != matched
        {
            contact.lag = matched.map(|index| (index, tick));
        }
    }

    /// For how many ticks a peer has lagged at `matched`.
    pub(super) fn stalled_ticks(&self, id: PeerId, matched: LogIndex, tick: u64) -> Option<u64> {
        let (index, since) = self.get(id)?.lag?;
        (index == matched).then_some(tick.saturating_sub(since))
    }

    /// When a peer was last heard from; `None` if it is no member.
    fn heard_tick(&self, id: PeerId) -> Option<u64> {
        self.get(id).map(|contact| contact.tick)
    }
}

impl Peer {
    /// Ticks Raft, and tells a leader which followers count for its quorum without a response.
    pub(super) fn tick_raft(&mut self, context: &Context<'_>) {
        if self.lost_entries().is_some() {
            return;
        }
        let timeout_ticks = context.config.election_timeout_ticks;
        let checks_quorum =
            self.is_leader() && self.raft.election_elapsed_ticks() + 1 >= timeout_ticks;
        if checks_quorum {
            // Raft's timer goes on from where the last ticks have left it, so the followers may
            // have had no time to respond.
            let is_early = self.ticks.given < timeout_ticks;
            for peer in &self.region.meta().clone().peers {
                let is_supported = self.is_supported_by(peer, context);
                if is_early || is_supported || context.waits_for_disk(peer.store_id) {
                    self.raft.mark_active(NodeId(peer.id));
                }
            }
        }
        self.raft.set_heartbeat_interval(context.heartbeat_ticks);
        self.raft.tick();
    }

    /// For how many ticks another peer has given no sign of life; `None` if it is no member.
    pub(super) fn silent_ticks(&self, id: PeerId, context: &Context<'_>) -> Option<u64> {
        let support = self.leadership.lease.support_of(id).filter(|_| !self.is_ticked());
        let renewed_tick = support.map_or(0, |support| support.renewed_tick());
        Some(context.tick.saturating_sub(self.heartbeats.heard_tick(id)?.max(renewed_tick)))
    }

    /// Ticks begin. The silence of a follower counts from the last renewal of its support.
    pub(super) fn record_support_as_contact(&mut self) {
        for id in self.region.others().map(|peer| PeerId::from(peer.id)) {
            if let Some(support) = self.leadership.lease.support_of(id) {
                self.heartbeats.record(id, support.renewed_tick());
            }
        }
    }

    /// Whether another peer has given a sign of life lately.
    pub(super) fn is_live(&self, id: PeerId, context: &Context<'_>) -> bool {
        let Some(peer) = self.find_peer(id) else { return false };
        let config = context.config;
        let timeout_ticks =
            u64::from(config.election_timeout_ticks.max(3 * context.heartbeat_ticks));
        let store = StoreId::from(peer.store_id);
        let has_store_failed =
            context.stores.last_contact_tick(store) > 0 && context.stores.has_failed(store);
        !has_store_failed
            && self.silent_ticks(id, context).is_some_and(|ticks| ticks < timeout_ticks)
    }

    /// Whether a peer has been heard from lately and follows the log closely.
    pub(super) fn is_live_and_replicating(&self, id: PeerId, context: &Context<'_>) -> bool {
        if id == self.peer_id() {
            return true;
        }
        let progress = self.raft.status().progress;
        let progress = progress.iter().find(|progress| progress.id.0 == id.get());
        let follows = progress.is_some_and(|p| {
            p.state != ProgressState::Snapshot && p.matched > LogIndex(0) && !self.is_far_behind(p)
        });
        follows && !self.raft.is_suspended(NodeId(id.get())) && self.is_live(id, context)
    }

    /// Whether the stores that have not failed hold a majority of the voters.
    pub(crate) fn has_live_majority(&self, context: &Context<'_>) -> bool {
        has_majority(self.region(), |peer| {
            peer.id == self.me().id || !context.stores.has_failed(peer.store_id.into())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(ids: &[u64]) -> metapb::Region {
        let peers = ids.iter().map(|id| metapb::Peer { id: *id, ..Default::default() }).collect();
        metapb::Region { peers, ..Default::default() }
    }

    #[test]
    fn silence_counts_from_the_last_message_and_for_new_members_from_their_addition() {
        let mut heartbeats = PeerHeartbeats::default();
        let one = PeerId::from(1);
        let two = PeerId::from(2);
        let three = PeerId::from(3);
        heartbeats.reset(100, &region(&[1, 2]));
        heartbeats.record(one, 110);
        heartbeats.record(three, 110);
        assert_eq!(heartbeats.heard_tick(one), Some(110));
        heartbeats.update_members(115, &region(&[2, 3]));
        assert_eq!(heartbeats.heard_tick(one), None, "no longer a member");
        assert_eq!(heartbeats.heard_tick(two), Some(100));
        assert_eq!(heartbeats.heard_tick(three), Some(115));
    }
}
