//! Which peers of a region work, and whether the region can execute an operator.
//!
//! A region without a leader sends no heartbeats and a hibernated one few, so its last report is
//! combined with the heartbeats of its stores.

use proto::ids::StoreId;
use proto::metapb::{self, PeerRole};
use proto::pdpb;

use super::placement::ClusterView;
use super::region_info::RegionInfo;
use super::step::is_down;

/// Whether a majority of the voters is live; in a joint membership, of the old and of the new ones.
pub(super) fn has_majority(info: &RegionInfo, is_live: impl Fn(&metapb::Peer) -> bool) -> bool {
    [PeerRole::IncomingVoter, PeerRole::DemotingVoter].into_iter().all(|joint| {
        let votes = |peer: &&metapb::Peer| [PeerRole::Voter, joint].contains(&peer.role());
        let voters = info.meta.peers.iter().filter(votes);
        2 * voters.clone().filter(|peer| is_live(peer)).count() > voters.count()
    })
}

impl ClusterView<'_> {
    /// Whether a store is unknown or has stopped sending heartbeats.
    pub(super) fn is_disconnected(&self, store: StoreId) -> bool {
        self.stores.get(store).is_none_or(|store| store.is_disconnected(self.settings, self.now_ms))
    }

    /// Whether a store sends its heartbeats on time, and reports no impairment.
    pub(super) fn can_serve(&self, store: StoreId) -> bool {
        self.stores.get(store).is_some_and(|store| {
            let impairment = store.stats.as_ref().map(pdpb::StoreStats::impairment);
            store.overdue_in_ms(self.settings, self.now_ms, 0) > 0
                && impairment.unwrap_or_default() == metapb::Impairment::None
        })
    }

    /// Why the region cannot have the leader that reported last; `None` if it can.
    pub(super) fn why_leaderless(&self, info: &RegionInfo) -> Option<&'static str> {
        if !has_majority(info, |peer| !self.is_disconnected(peer.store_id.into())) {
            Some("the region has no live majority")
        } else if info.leader.is_none_or(|leader| self.is_disconnected(leader.store_id.into())) {
            Some("the region has no leader")
        } else {
            None
        }
    }

    /// Why the region gets no automatic operator; `None` if it could execute one.
    pub(super) fn why_unreachable(&self, info: &RegionInfo) -> Option<&'static str> {
        let unanswered = self.operators.is_unanswered(info.id());
        self.why_leaderless(info).or(unanswered.then_some("the region's leader does not answer"))
    }

    /// Whether the stores of all peers send heartbeats, and the leader answers.
    pub(super) fn is_fully_reachable(&self, info: &RegionInfo) -> bool {
        info.leader.is_some()
            && !self.operators.is_unanswered(info.id())
            && !info.meta.peers.iter().any(|peer| self.is_disconnected(peer.store_id.into()))
    }

    /// The region's report, with damaged peers and those on disconnected stores counted as down.
    pub(super) fn with_store_reports(&self, info: &RegionInfo) -> RegionInfo {
        let mut known = info.clone();
        for peer in &info.meta.peers {
            if self.is_disconnected(peer.store_id.into()) && !is_down(info, peer.id) {
                known.down_peers.push(pdpb::PeerStats { peer: Some(*peer), down_seconds: 0 });
            }
        }
        self.stores.damaged_peers(&info.meta).for_each(|damaged| known.count_as_down(&damaged));
        known
    }

    /// The number of voters that are neither lost nor on a disconnected store.
    pub(super) fn live_copies(&self, info: &RegionInfo) -> usize {
        let works = |peer: &&metapb::Peer| {
            peer.role() != PeerRole::Learner
                && !self.is_disconnected(peer.store_id.into())
                && !self.is_lost(info, peer)
        };
        info.meta.peers.iter().filter(works).count()
    }
}
