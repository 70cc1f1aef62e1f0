//! Decides whether a store has the copies that the cluster needs of it.
//!
//! Nothing records which store replaces which, and the copies of a lost store may go to any other.
//! So the rule is about regions: **each region has an up-to-date voter on this store, or needs
//! none.** It needs one while it lacks a copy. The rule therefore survives a restart in the middle
//! of a copy. It does not wait for the balancers. Only a store that has started empty also waits
//! for the repairs that other stores can receive.

use std::collections::{BTreeMap, BTreeSet};

use client::ClusterStatus;
use proto::flotillapb::{RaftRole, RegionStatus, StoreStatusResponse};
use proto::metapb::{PeerRole, Region};

use crate::diagnostics::Start;

/// Fewer stores survive no failure, and the scheduler usually delays their second copy.
const STORES_MIN: usize = 3;

/// What the scheduler and the stores have reported.
#[derive(Clone, Debug)]
pub(super) struct Survey {
    pub(super) status: ClusterStatus,
    /// The regions that lack copies, by id, with the scheduler's explanation.
    pub(super) lacking: BTreeMap<u64, String>,
    /// The stores whose peers the scheduler does not replace. It expects a silent one to return.
    pub(super) staying: BTreeSet<u64>,
    /// Whether a second store gets its copies at once, without a third.
    pub(super) is_second_copy_due: bool,
}

/// Fails with what the store waits for. `own` is its status, read after the survey.
pub(super) fn check(
    start: Start,
    own: &StoreStatusResponse,
    mut survey: Survey,
) -> Result<(), String> {
    if own.regions.iter().any(|peer| peer.lost_index > 0 || peer.damage.is_some()) {
        return Err("peers with lost or damaged data wait for their replacement".to_owned());
    }
    if survey.status.regions.is_empty() {
        return Err("the scheduler knows no regions yet".to_owned());
    }
    let store = own.store_id;
    // Behind a forwarded port, a store may not reach its own address.
    let own_row = survey.status.stores.iter_mut().find(|row| row.store.id == store);
    own_row.ok_or("the store is not registered yet")?.answer = Ok(own.clone());

    let catching_up = survey.status.catching_up();
    let peers: BTreeMap<u64, &RegionStatus> =
        own.regions.iter().filter_map(|peer| Some((peer.region.as_ref()?.id, peer))).collect();
    let mut awaited = survey.status.regions.iter().filter_map(|row| {
        let region = &row.region;
        let peer = peers.get(&region.id);
        let has_leader = row.confirmed || peer.is_some_and(|peer| peer.role() == RaftRole::Leader);
        let applied_role = peer.and_then(|peer| role_on(store, peer.region.as_ref()?));
        let is_behind = catching_up.contains(&(row.id(), store.into()));
        let reason = match role_on(store, region) {
            None | Some(PeerRole::Learner) => {
                survey.lost_copy(region, start).or_else(|| survey.too_few_copies(region))?
            }
            Some(_) if !has_leader => "has no leader".to_owned(),
            Some(PeerRole::IncomingVoter | PeerRole::DemotingVoter) => {
                "is changing its voters".to_owned()
            }
            role if is_behind || applied_role != role => "is catching up on this store".to_owned(),
            // This copy may be one that a balancer has taken from a running store. And in a cluster
            // that grows, the third store may get its copy before the second does.
            Some(PeerRole::Voter) if start == Start::Empty => {
                let lost = survey.lost_copy(region, start).filter(|_| survey.can_repair(region));
                lost.or_else(|| survey.too_few_copies(region))?
            }
            Some(PeerRole::Voter) => return None,
        };
        Some(format!("region {} {reason}", region.id))
    });
    let Some(first) = awaited.next() else { return Ok(()) };
    let count = 1 + awaited.count();
    Err(format!("the store waits for {count} of {} regions: {first}", survey.status.regions.len()))
}

fn role_on(store: u64, region: &Region) -> Option<PeerRole> {
    Some(region.peers.iter().find(|peer| peer.store_id == store)?.role())
}

fn voting_stores(region: &Region) -> impl Iterator<Item = u64> {
    region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner).map(|peer| peer.store_id)
}

impl Survey {
    fn answers(&self, store: u64) -> bool {
        self.status.stores.iter().any(|row| row.store.id == store && row.answer.is_ok())
    }

    /// Whether a running store has no vote in the region, and so could take over another's.
    fn can_repair(&self, region: &Region) -> bool {
        let mut running = self.staying.iter().filter(|store| self.answers(**store));
        running.any(|store| voting_stores(region).all(|voter| voter != *store))
    }

    /// Describes a voter of the region that has to be replaced.
    fn lost_copy(&self, region: &Region, start: Start) -> Option<String> {
        let mut silent = voting_stores(region).filter(|store| !self.answers(*store));
        let store = silent.find(|store| start == Start::Empty || !self.staying.contains(store))?;
        if self.staying.contains(&store) {
            return Some(format!(
                "has a copy on store {store}, which does not answer: start, replace or remove it"
            ));
        }
        let repair = self.lacking.get(&region.id).map_or("it is being replaced", String::as_str);
        Some(format!("has lost its copy on store {store} ({repair})"))
    }

    /// Describes a region that has too few voters, if a store is free for another.
    fn too_few_copies(&self, region: &Region) -> Option<String> {
        let explanation = self.lacking.get(&region.id)?;
        let voters = voting_stores(region).count();
        let rows = self.status.stores.iter();
        let stores = rows.filter(|row| row.is_up() || self.staying.contains(&row.store.id)).count();
        let can_grow = (stores >= STORES_MIN || self.is_second_copy_due) && stores > voters;
        // The scheduler also says that a copy is lacking while a voter is merely silent.
        let is_short =
            voters < STORES_MIN || voting_stores(region).all(|store| self.answers(store));
        (can_grow && is_short).then(|| format!("has {explanation}"))
    }
}

#[cfg(test)]
mod tests {
    use client::{RegionRow, StoreRow};
    use proto::flotillapb::PeerProgress;
    use proto::metapb::{Peer, Store};

    use super::*;

    const REGION: u64 = 7;

    fn peer(store_id: u64, role: PeerRole) -> Peer {
        Peer { id: 10 + store_id, store_id, role: role.into(), ..Peer::default() }
    }

    /// The stores 1 to `stores`, and one region that store 1 leads. Up to three copies are wanted.
    fn cluster(stores: u64, voters: &[u64]) -> Survey {
        let peers: Vec<_> = voters.iter().map(|store| peer(*store, PeerRole::Voter)).collect();
        let region = Region { id: REGION, peers: peers.clone(), ..Region::default() };
        let progress =
            |peer: &Peer| PeerProgress { peer_id: peer.id, next_index: 201, ..Default::default() };
        let peer_status = |peer: &Peer| RegionStatus {
            region: Some(region.clone()),
            peer: Some(*peer),
            role: if peer.store_id == 1 { RaftRole::Leader } else { RaftRole::Follower }.into(),
            first_index: 100,
            last_index: 200,
            progress: peers.iter().map(progress).collect(),
            ..RegionStatus::default()
        };
        let row = |id| {
            let here = peers.iter().filter(|peer| peer.store_id == id);
            let regions = here.map(peer_status).collect();
            let answer = Ok(StoreStatusResponse { store_id: id, regions, ..Default::default() });
            StoreRow { store: Store { id, ..Store::default() }, answer }
        };
        let status = ClusterStatus {
            cluster_id: 1,
            members: Vec::new(),
            stores: (1..=stores).map(row).collect(),
            regions: vec![RegionRow { region, leader: None, confirmed: true }],
        };
        let mut lacking = BTreeMap::new();
        if (voters.len() as u64) < stores.min(3) {
            lacking.insert(REGION, "too few copies".to_owned());
        }
        Survey { status, lacking, staying: (1..=stores).collect(), is_second_copy_due: false }
    }

    impl Survey {
        fn with_silent(mut self, store: usize) -> Survey {
            self.status.stores[store - 1].answer = Err("no answer".to_owned());
            self.lacking.insert(REGION, "2 of 3 copies".to_owned());
            self
        }

        fn with_lost(mut self, store: usize) -> Survey {
            self.staying.remove(&(store as u64));
            self.with_silent(store)
        }

        fn with_peer(mut self, store: u64, role: PeerRole) -> Survey {
            self.status.regions[0].region.peers.push(peer(store, role));
            self
        }

        fn decide(&self, store: usize, start: Start) -> Result<(), String> {
            check(start, self.status.stores[store - 1].answer.as_ref().unwrap(), self.clone())
        }
    }

    fn waits(reason: &str) -> Result<(), String> {
        Err(format!("the store waits for 1 of 1 regions: region 7 {reason}"))
    }

    #[test]
    fn a_copy_from_a_running_store_replaces_none_of_a_silent_one() {
        let balanced = cluster(4, &[1, 3, 4]).with_silent(3);
        assert!(balanced.decide(4, Start::Empty).unwrap_err().contains("on store 3"));
    }

    #[test]
    fn a_replacement_waits_until_it_votes_even_if_it_restarts() {
        for start in [Start::Empty, Start::WithData] {
            let before = || cluster(4, &[1, 2, 3]).with_lost(3);
            let lost = waits("has lost its copy on store 3 (2 of 3 copies)");
            assert_eq!(before().decide(4, start), lost);
            assert_eq!(before().with_peer(4, PeerRole::Learner).decide(4, start), lost);
            let joint = before().with_peer(4, PeerRole::IncomingVoter);
            assert_eq!(joint.decide(4, start), waits("is changing its voters"));
            let removed_first = cluster(4, &[1, 2]).with_lost(3);
            assert_eq!(removed_first.decide(4, start), waits("has 2 of 3 copies"));
            let reason = match start {
                Start::Empty => "has a copy on store 2, which does not answer",
                _ => "has 2 of 3 copies",
            };
            let awaited = removed_first.with_silent(2).decide(4, start).unwrap_err();
            assert!(awaited.contains(reason), "{awaited}");
            assert_eq!(cluster(4, &[1, 2, 4]).decide(4, start), Ok(()));
        }
    }

    #[test]
    fn only_an_empty_store_waits_for_a_silent_one() {
        let survey = cluster(4, &[1, 2, 3]).with_silent(3);
        assert!(survey.decide(4, Start::Empty).unwrap_err().contains("store 3, which does not"));
        assert_eq!(survey.decide(4, Start::WithData), Ok(()));
        assert_eq!(survey.decide(4, Start::Founding), Ok(()));
    }

    #[test]
    fn a_voter_does_not_wait_for_a_dead_machine() {
        assert_eq!(cluster(3, &[1, 2, 3]).with_lost(3).decide(2, Start::WithData), Ok(()));
    }

    #[test]
    fn a_voter_waits_for_a_leader_and_for_its_snapshot() {
        let catching_up = waits("is catching up on this store");
        let mut survey = cluster(3, &[1, 2, 3]);
        survey.status.stores[2].answer.as_mut().unwrap().regions[0].last_index = 50;
        assert_eq!(survey.decide(3, Start::WithData), catching_up);
        // The region was split off while the store was away.
        survey.status.stores[2].answer.as_mut().unwrap().regions.clear();
        assert_eq!(survey.decide(3, Start::WithData), catching_up);
        survey.status.regions[0].confirmed = false;
        assert_eq!(survey.decide(2, Start::WithData), waits("has no leader"));
    }

    #[test]
    fn in_a_cluster_that_grows_only_the_third_store_waits() {
        assert_eq!(cluster(1, &[1]).decide(1, Start::Founding), Ok(()));
        assert_eq!(cluster(2, &[1]).decide(2, Start::Empty), Ok(()));
        assert_eq!(cluster(3, &[1]).decide(3, Start::Empty), waits("has too few copies"));
        assert_eq!(cluster(3, &[1, 3]).decide(3, Start::Empty), waits("has too few copies"));
        assert_eq!(cluster(3, &[1, 2, 3]).decide(3, Start::Empty), Ok(()));
        let balancing = cluster(4, &[1, 2, 3]).with_peer(4, PeerRole::Learner);
        assert_eq!(balancing.decide(4, Start::Empty), Ok(()));
    }
}
