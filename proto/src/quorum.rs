//! The majority of the voters of a region.

use crate::metapb::{Peer, PeerRole, Region};

/// Whether the peers that `counts` are a majority of the voters; in a joint membership, of the old
/// and of the new ones.
pub fn has_majority(region: &Region, counts: impl Fn(&Peer) -> bool) -> bool {
    [PeerRole::IncomingVoter, PeerRole::DemotingVoter].into_iter().all(|joint| {
        let voters =
            region.peers.iter().filter(|peer| [PeerRole::Voter, joint].contains(&peer.role()));
        2 * voters.clone().filter(|peer| counts(peer)).count() > voters.count()
    })
}
