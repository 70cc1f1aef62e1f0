//! Waits until the cluster would go on serving without the machine of a store.

use client::{Client, ClusterStatus};
use proto::metapb::{Peer, PeerRole};
use raftstore::recovery::has_majority;

use crate::clock::Deadline;
use crate::error::Error;
use crate::nodes::machines::absences;
use crate::schedulers::Admin;

/// Waits until the store is safe to stop. If it does not become so, returns what prevents it.
pub async fn wait(
    client: &Client,
    admin: &Admin,
    store: u64,
    deadline: Deadline<'_>,
) -> Result<Option<String>, Error> {
    loop {
        let status = match client.status().await {
            Ok(status) => status,
            Err(_) if deadline.next_poll(String::new).await.is_ok() => continue,
            Err(error) => return Err(error.into()),
        };
        if status.stores.iter().all(|row| row.store.id != store) {
            return Err(Error::NotFound(format!("there is no store {store}")));
        }
        let obstacle = match admin.machines(absences(&status)).await {
            Ok(Some(listed)) => {
                let machine = listed.machines.into_iter().find(|one| one.store_id == store);
                machine.map(|machine| machine.needed_for).filter(|need| !need.is_empty())
            }
            Ok(None) => obstacle(&status, store),
            Err(_) if deadline.next_poll(String::new).await.is_ok() => continue,
            Err(error) => return Err(error),
        };
        // With fewer than three stores, no majority ever does without one of them.
        let may_pass = obstacle.is_some() && status.stores.len() >= 3;
        if !may_pass || deadline.next_poll(String::new).await.is_err() {
            return Ok(obstacle);
        }
    }
}

/// The first region that needs the store, and the number of others. This stands in for the answer
/// of a leader of the previous release, which a rolling upgrade meets.
fn obstacle(status: &ClusterStatus, store: u64) -> Option<String> {
    let catching_up = status.catching_up();
    let why_not = |region: u64, peer: &Peer| {
        let row = status.stores.iter().find(|row| row.store.id == peer.store_id);
        match row.map(|row| &row.answer) {
            None | Some(Err(_)) => Some("does not answer"),
            Some(Ok(own)) if !own.poisoned.is_empty() => Some("has stopped"),
            Some(Ok(own)) if !own.impairment().can_lead() => Some(own.impairment().describe()),
            Some(Ok(own))
                if own.regions.iter().any(|it| {
                    it.peer == Some(*peer) && (it.lost_index > 0 || it.damage.is_some())
                }) =>
            {
                Some("has lost or damaged data")
            }
            _ if catching_up.contains(&(region.into(), peer.store_id.into())) => {
                Some("is catching up")
            }
            _ => None,
        }
    };
    let mut obstacles = status.regions.iter().filter_map(|row| {
        let region = &row.region;
        let id = region.id;
        let voters = || region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
        voters().find(|peer| peer.store_id == store)?;
        if has_majority(region, |peer| peer.store_id != store && why_not(id, peer).is_none()) {
            // Only a leader knows who is catching up.
            return (!row.confirmed).then(|| format!("region {id} has no leader"));
        }
        let cause = voters()
            .filter(|peer| peer.store_id != store)
            .find_map(|peer| Some(format!("store {} {}", peer.store_id, why_not(id, peer)?)));
        let cause = cause.unwrap_or_else(|| "it has too few copies".to_owned());
        Some(format!("region {id} would lose its majority, because {cause}"))
    });
    let first = obstacles.next()?;
    Some(match obstacles.count() {
        0 => first,
        more => format!("{first} (and {more} more)"),
    })
}

#[cfg(test)]
mod tests {
    use client::{RegionRow, StoreRow};
    use proto::flotillapb::{PeerProgress, RaftRole, RegionStatus, StoreStatusResponse};
    use proto::metapb::{Region, Store};

    use super::*;

    /// Region 7, led by store 1 whose log has the entries 100 to 200. `last` are those of all.
    fn cluster(last: &[u64]) -> ClusterStatus {
        let peer = |id| Peer { id: 10 + id, store_id: id, ..Peer::default() };
        let peers = (1..).zip(last).map(|(id, _)| peer(id)).collect();
        let region = Region { id: 7, peers, ..Region::default() };
        let progress = (1..).zip(last).map(|(id, last): (u64, &u64)| PeerProgress {
            peer_id: 10 + id,
            match_index: *last,
            next_index: last + 1,
            recent_active: true,
        });
        let store = |(id, last): (u64, &u64)| {
            let role = if id == 1 { RaftRole::Leader } else { RaftRole::Follower };
            let status = RegionStatus {
                region: Some(region.clone()),
                peer: Some(peer(id)),
                role: role.into(),
                first_index: 100,
                last_index: *last,
                committed_index: *last,
                progress: progress.clone().collect(),
                ..RegionStatus::default()
            };
            let answer = Ok(StoreStatusResponse { regions: vec![status], ..Default::default() });
            StoreRow { store: Store { id, ..Store::default() }, answer }
        };
        let stores = (1..).zip(last).map(store).collect();
        let regions = vec![RegionRow { region, leader: Some(peer(1)), confirmed: true }];
        ClusterStatus { cluster_id: 1, members: Vec::new(), stores, regions }
    }

    #[test]
    fn the_others_must_be_a_majority_that_has_caught_up() {
        let loses = |cause| Some(format!("region 7 would lose its majority, because {cause}"));
        assert_eq!(obstacle(&cluster(&[200, 200, 150]), 2), None);
        let mut status = cluster(&[200, 200, 50]);
        assert_eq!(obstacle(&status, 2), loses("store 3 is catching up"));
        assert_eq!(obstacle(&status, 3), None);
        status.stores[0].answer.as_mut().unwrap().regions[0].lost_index = 250;
        assert_eq!(obstacle(&status, 3), loses("store 1 has lost or damaged data"));
        status.stores[2].answer = Err("no answer".to_owned());
        assert_eq!(obstacle(&status, 1), loses("store 3 does not answer"));
        assert_eq!(obstacle(&cluster(&[200, 200]), 1), loses("it has too few copies"));
        assert_eq!(obstacle(&cluster(&[200, 200, 50, 200, 200]), 2), None);
    }
}
