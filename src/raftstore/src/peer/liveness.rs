//! Which of the region's other peers are alive.
//!
//! Most heartbeats say no more than that their sender is alive, and so does any other message of
//! its store. So a message from a store counts as one of its peers: it resets the election timeout
//! of the followers of a peer there, and counts when a leader checks for a quorum. Stores with
//! nothing else to send ping each other.
//!
//! A store's messages do not tell whether its peer still leads. So a peer that has lost its
//! leadership and knows no leader tells all others (`MsgRegionWakeUp`), and its former followers
//! stop counting its store's messages. Any peer also stops counting them when it has missed two
//! heartbeats or their responses; then the usual timeouts apply.
//!
//! A follower's responses wait for its log writes. While those are slow, its store says so, and
//! counts for the quorum of a leader however long they take.
//!
//! Leases stay safe: they rest on the followers' election timeouts, which these rules only
//! lengthen.

use proto::ids::{PeerId, StoreId};
use proto::metapb;
use raft::{LogIndex, NodeId, ProgressState, Role};

use super::tick::quiet_heartbeat_ticks;
use super::{Context, Peer};
use crate::config::Config;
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
            contact.tick = tick;
        }
    }

    /// The peer's store was heard from at `tick`, which counts for the peer unless it was heard
    /// from since.
    fn record_store(&mut self, id: PeerId, tick: u64) {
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

    /// For how many ticks a peer has been silent; `None` if it is no member.
    pub(super) fn silent_ticks(&self, id: PeerId, tick: u64) -> Option<u64> {
        self.get(id).map(|contact| tick.saturating_sub(contact.tick))
    }

    /// Whether a peer was heard from within the last `timeout_ticks`.
    pub(super) fn is_live(&self, id: PeerId, tick: u64, timeout_ticks: u32) -> bool {
        self.silent_ticks(id, tick).is_some_and(|silent| silent < u64::from(timeout_ticks))
    }
}

/// For how long a follower relies on the store of a leader that sends nothing itself: two quiet
/// heartbeats.
fn leader_store_ticks(config: &Config) -> u32 {
    2 * quiet_heartbeat_ticks(config)
}

/// For how long a leader relies on the store of a follower that sends nothing itself. It is shorter
/// than [`leader_store_ticks`], so that a leader without a quorum steps down in time.
fn follower_store_ticks(config: &Config) -> u64 {
    u64::from(quiet_heartbeat_ticks(config)) * 3 / 2
}

impl Peer {
    /// Ticks Raft, and tells it which peers are alive according to their stores.
    pub(super) fn tick_raft(&mut self, context: &Context<'_>) {
        if self.lost_entries().is_some() {
            return;
        }
        let timeout_ticks = context.config.election_timeout_ticks;
        if self.is_leader() && self.raft.election_elapsed_ticks() + 1 >= timeout_ticks {
            // This tick checks for a quorum.
            let is_live = |peer: &&metapb::Peer| {
                let contact = context.stores.last_contact_tick(StoreId::from(peer.store_id));
                let id = PeerId::from(peer.id);
                let silent = self.heartbeats.silent_ticks(id, context.tick);
                let is_heard = contact + u64::from(timeout_ticks) > context.tick
                    && silent.is_some_and(|ticks| ticks < follower_store_ticks(context.config));
                is_heard || context.waits_for_disk(peer.store_id)
            };
            let region = self.region.meta().clone();
            for peer in region.peers.iter().filter(is_live) {
                self.raft.mark_active(NodeId(peer.id));
            }
        }
        self.raft.tick();
        if self.raft.role() != Role::Follower {
            return;
        }
        let Some(leader) = self.raft.leader_id() else { return };
        let contact =
            self.leader_store().map_or(0, |store| context.stores.last_contact_tick(store));
        if contact >= context.tick && self.relies_on_leader_store(context.config) {
            self.raft.mark_active(leader);
        }
    }

    /// Whether messages from the leader's store count as heartbeats of the leader.
    pub(super) fn relies_on_leader_store(&self, config: &Config) -> bool {
        self.stale_check.has_heard_leader(leader_store_ticks(config))
    }

    /// Whether another peer was heard from lately, as often as it has reason to send something.
    pub(super) fn is_live(&self, id: PeerId, context: &Context<'_>) -> bool {
        let timeout_ticks =
            context.config.election_timeout_ticks.max(3 * self.raft.heartbeat_interval());
        let has_store_failed = |peer: &metapb::Peer| {
            let store = StoreId::from(peer.store_id);
            context.stores.last_contact_tick(store) > 0 && context.stores.has_failed(store)
        };
        self.heartbeats.is_live(id, context.tick, timeout_ticks)
            && !self.find_peer(id).is_some_and(has_store_failed)
    }

    /// Counts the last message of each store as one of its peer, which sent nothing while the
    /// region was hibernated.
    pub(super) fn record_store_contacts(&mut self, context: &Context<'_>) {
        for peer in &self.region.meta().peers {
            let tick = context.stores.last_contact_tick(StoreId::from(peer.store_id));
            self.heartbeats.record_store(PeerId::from(peer.id), tick);
        }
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
        assert_eq!(heartbeats.silent_ticks(one, 115), Some(5));
        assert!(heartbeats.is_live(one, 121, 12) && !heartbeats.is_live(two, 112, 12));
        heartbeats.update_members(115, &region(&[2, 3]));
        assert_eq!(heartbeats.silent_ticks(one, 115), None, "no longer a member");
        assert_eq!(heartbeats.silent_ticks(two, 115), Some(15));
        assert_eq!(heartbeats.silent_ticks(three, 115), Some(0));
    }
}
