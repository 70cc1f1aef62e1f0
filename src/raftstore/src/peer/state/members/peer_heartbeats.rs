//! When each of the region's peers was last heard from, and since when its log has not grown, in
//! ticks of the store. Used by the leader.

use proto::ids::PeerId;
use proto::metapb;
use raft::LogIndex;

#[derive(Clone, Copy, Debug)]
struct Contact {
    id: PeerId,
    tick: u64,
    /// While the peer lacks committed entries: its matched index, and when that was first seen.
    lag: Option<(LogIndex, u64)>,
}

#[derive(Debug, Default)]
pub(crate) struct PeerHeartbeats {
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
    pub(crate) fn reset(&mut self, tick: u64, region: &metapb::Region) {
        self.last = Box::default();
        self.update_members(tick, region);
    }

    /// The region's peers have changed. New ones count as heard from at `tick`.
    pub(crate) fn update_members(&mut self, tick: u64, region: &metapb::Region) {
        let ids = region.peers.iter().map(|peer| PeerId::from(peer.id));
        self.last = ids.map(|id| self.get(id).unwrap_or(Contact { id, tick, lag: None })).collect();
    }

    pub(crate) fn record(&mut self, id: PeerId, tick: u64) {
        if let Some(contact) = self.get_mut(id) {
            contact.tick = tick;
        }
    }

    /// The peer's store was heard from at `tick`, which counts for the peer unless it was heard
    /// from since.
    pub(crate) fn record_store(&mut self, id: PeerId, tick: u64) {
        if let Some(contact) = self.get_mut(id) {
            contact.tick = tick.max(contact.tick);
        }
    }

    /// Notes the matched index of a peer that lags; `None` if it does not.
    pub(crate) fn record_lag(&mut self, id: PeerId, matched: Option<LogIndex>, tick: u64) {
        if let Some(contact) = self.get_mut(id)
            && contact.lag.map(|(index, _)| index) != matched
        {
            contact.lag = matched.map(|index| (index, tick));
        }
    }

    /// For how many ticks a peer has lagged at `matched`.
    pub(crate) fn stalled_ticks(&self, id: PeerId, matched: LogIndex, tick: u64) -> Option<u64> {
        let (index, since) = self.get(id)?.lag?;
        (index == matched).then_some(tick.saturating_sub(since))
    }

    /// For how many ticks a peer has been silent; `None` if it is no member.
    pub(crate) fn silent_ticks(&self, id: PeerId, tick: u64) -> Option<u64> {
        self.get(id).map(|contact| tick.saturating_sub(contact.tick))
    }

    /// Whether a peer was heard from within the last `timeout_ticks`.
    pub(crate) fn is_live(&self, id: PeerId, tick: u64, timeout_ticks: u32) -> bool {
        self.silent_ticks(id, tick).is_some_and(|silent| silent < u64::from(timeout_ticks))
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
        let (one, two, three) = (PeerId::from(1), PeerId::from(2), PeerId::from(3));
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
