//! The status of a cluster, collected from the scheduler and from all stores.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::flotillapb::{
    PeerState, RaftRole, RegionStatus, StoreStatusRequest, StoreStatusResponse,
};
use proto::ids::{RegionId, StoreId};
use proto::metapb::{Peer, PeerRole, Region, Store, StoreState};
use proto::pdpb::{GetMembersResponse, Member};
use security::Security;

use super::link::{RESPONSE_BYTES_MAX, connect, describe};
use super::scheduler::SchedulerError;
use super::scheduler::requests::unreachable_reason;
use crate::client::Client;
use crate::error::{Error, Result};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A peer that lacks more committed entries than this catches up. Fewer are under way in any busy
/// region.
const LAG_MAX: u64 = 1024;

/// Status of the whole cluster.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The scheduler's members.
    pub members: Vec<MemberStatus>,
    /// All stores that have not been removed.
    pub stores: Vec<StoreRow>,
    /// All regions in key order.
    pub regions: Vec<RegionRow>,
}

/// Status of a scheduler member.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// Name of the member.
    pub name: String,
    /// Id of the member.
    pub id: u64,
    /// URLs for clients.
    pub client_urls: Vec<String>,
    /// Whether it is the leader, according to the member that responded.
    pub leads: bool,
    /// Why the member does not respond; `None` if it does.
    pub silence: Option<String>,
}

impl MemberStatus {
    /// The role in one word: `leader`, `member` or `unreachable`.
    pub fn role(&self) -> &'static str {
        match self {
            MemberStatus { silence: Some(_), .. } => "unreachable",
            MemberStatus { leads: true, .. } => "leader",
            MemberStatus { .. } => "member",
        }
    }
}

/// Status of a store.
#[derive(Clone, Debug)]
pub struct StoreRow {
    /// Description from the scheduler.
    pub store: Store,
    /// The store's own status, or why it does not respond.
    pub answer: std::result::Result<StoreStatusResponse, String>,
}

impl StoreRow {
    /// The store's id.
    pub fn id(&self) -> StoreId {
        StoreId::from(self.store.id)
    }

    /// Whether the store responds, works and is not being removed.
    pub fn is_up(&self) -> bool {
        let serves = self.answer.as_ref().is_ok_and(|status| status.poisoned.is_empty());
        serves && self.store.state == StoreState::Up as i32
    }

    /// Number of peers, and how many of them are leaders. `None` if the store does not respond.
    pub fn counts(&self) -> Option<(usize, usize)> {
        let regions = &self.answer.as_ref().ok()?.regions;
        let leaders = regions.iter().filter(|region| region.role() == RaftRole::Leader).count();
        Some((regions.len(), leaders))
    }
}

/// Status of a region.
#[derive(Clone, Debug)]
pub struct RegionRow {
    /// Description from the scheduler.
    pub region: Region,
    /// The leader as reported by its store, or else as known to the scheduler.
    pub leader: Option<Peer>,
    /// Whether a store reports that its peer is the leader.
    pub confirmed: bool,
}

impl RegionRow {
    /// The region's id.
    pub fn id(&self) -> RegionId {
        RegionId::from(self.region.id)
    }
}

impl ClusterStatus {
    /// The voters on stores that respond which cannot help to commit yet: they wait for a snapshot,
    /// install one, or lack many entries. Regions without a leader are left out.
    pub fn catching_up(&self) -> BTreeSet<(RegionId, StoreId)> {
        let responding = self.stores.iter().filter(|row| row.answer.is_ok());
        let responding: BTreeSet<u64> = responding.map(|row| row.store.id).collect();
        let peers: BTreeMap<u64, &RegionStatus> =
            peers(&self.stores).filter_map(|status| Some((status.peer?.id, status))).collect();
        let mut found = BTreeSet::new();
        for (region, leader) in leaders(&self.stores) {
            for peer in leader.region.iter().flat_map(|region| &region.peers) {
                if peer.role() != PeerRole::Learner
                    && responding.contains(&peer.store_id)
                    && is_behind(peer, peers.get(&peer.id).copied(), leader)
                {
                    found.insert((region.into(), peer.store_id.into()));
                }
            }
        }
        found
    }

    /// All problems, one line each. Empty if the cluster is healthy.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for member in &self.members {
            if let Some(reason) = &member.silence {
                problems.push(format!("scheduler {}: {reason}", member.name));
            }
        }
        if self.stores.is_empty() {
            problems.push("no store has joined yet".to_owned());
        }
        // A store that was replaced stays a member for some time after its last peer has moved.
        let peers = || self.regions.iter().flat_map(|row| &row.region.peers);
        let is_replaced = |store: &Store| {
            store.physically_destroyed && peers().all(|peer| peer.store_id != store.id)
        };
        for row in self.stores.iter().filter(|row| !row.is_up() && !is_replaced(&row.store)) {
            let reason = match &row.answer {
                Ok(status) if !status.poisoned.is_empty() => status.poisoned.clone(),
                Ok(_) => "it is being removed from the cluster".to_owned(),
                Err(reason) => reason.clone(),
            };
            problems.push(format!("store {} at {}: {reason}", row.id(), row.store.address));
        }
        if self.regions.is_empty() {
            problems.push("there are no regions yet".to_owned());
        }
        for row in self.regions.iter().filter(|row| !row.confirmed) {
            problems.push(format!("region {}: no store reports a leader", row.id()));
        }
        problems
    }
}

impl Client {
    /// Collects the status of the cluster from the scheduler and all stores.
    pub async fn status(&self) -> Result<ClusterStatus> {
        let regions =
            self.scheduler().all_regions().await.map_err(SchedulerError::into_unreachable)?;
        self.status_with_regions(regions).await
    }

    /// Like [`Client::status`], for a caller that has just listed all regions, in key order and
    /// with the leaders that the scheduler knows.
    pub async fn status_with_regions(
        &self,
        regions: impl IntoIterator<Item = (Region, Option<Peer>)>,
    ) -> Result<ClusterStatus> {
        let scheduler = self.scheduler();
        let members = self.members().await?;
        let stores = scheduler.stores().await.map_err(SchedulerError::into_unreachable)?;
        let cluster_id = scheduler.cluster_id();
        let ask = |store| store_row(store, cluster_id, &scheduler.security);
        let stores = join_all(stores.into_iter().map(ask)).await;
        let leaders = leaders(&stores);
        let regions = regions.into_iter().map(|region| region_row(region, &leaders)).collect();
        Ok(ClusterStatus { cluster_id, members, stores, regions })
    }

    /// Gets the status of one store.
    pub async fn store_status(&self, id: StoreId) -> Result<StoreStatusResponse> {
        let scheduler = self.scheduler();
        let store = scheduler.store(id).await.map_err(SchedulerError::into_unreachable)?;
        let store = store.ok_or_else(|| Error::Refused(format!("there is no store {id}")))?;
        let row = store_row(store, scheduler.cluster_id(), &scheduler.security).await;
        row.answer.map_err(Error::Unreachable)
    }

    /// Gets the status of all scheduler members.
    pub async fn members(&self) -> Result<Vec<MemberStatus>> {
        let GetMembersResponse { members, leader, .. } =
            self.scheduler().member_list().await.map_err(SchedulerError::into_unreachable)?;
        let leader_id = leader.map(|leader| leader.member_id);
        let ask = async |member: Member| MemberStatus {
            leads: leader_id == Some(member.member_id),
            silence: unreachable_reason(&member.client_urls, &self.scheduler().security).await,
            name: member.name,
            id: member.member_id,
            client_urls: member.client_urls,
        };
        Ok(join_all(members.into_iter().map(ask)).await)
    }
}

async fn store_row(store: Store, cluster_id: u64, security: &Security) -> StoreRow {
    security::await_any_name(std::slice::from_ref(&store.address)).await;
    let request = async {
        let channel = connect(&store.address, security, Default::default()).await?;
        let mut client =
            DiagnosticsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let answer = client.store_status(StoreStatusRequest {}).await;
        answer.map(|answer| answer.into_inner()).map_err(|status| describe(&status))
    };
    let limit = security.time_limit(REQUEST_TIMEOUT);
    let answer = match tokio::time::timeout(limit, request).await {
        Ok(Ok(other)) if (other.cluster_id, other.store_id) != (cluster_id, store.id) => {
            Err(format!(
                "store {} of cluster {} has this address now",
                other.store_id, other.cluster_id
            ))
        }
        Ok(answer) => answer,
        Err(_) => Err(format!("no answer within {limit:?}")),
    };
    StoreRow { store, answer }
}

fn peers(stores: &[StoreRow]) -> impl Iterator<Item = &RegionStatus> {
    stores.iter().flat_map(|row| &row.answer).flat_map(|status| &status.regions)
}

/// Returns the leader's status by region id. If several peers report that they lead, the one with
/// the highest term counts.
fn leaders(stores: &[StoreRow]) -> BTreeMap<u64, &RegionStatus> {
    let mut leading: Vec<_> = peers(stores).filter(|one| one.role() == RaftRole::Leader).collect();
    leading.sort_by_key(|status| status.term);
    leading.into_iter().filter_map(|status| Some((status.region.as_ref()?.id, status))).collect()
}

/// Returns whether a peer has to catch up with `leader`. `own` is what the peer's store reports.
/// The two reports are not of the same moment, so the better one counts.
fn is_behind(peer: &Peer, own: Option<&RegionStatus>, leader: &RegionStatus) -> bool {
    let Some(progress) = leader.progress.iter().find(|one| one.peer_id == peer.id) else {
        return false;
    };
    let lacks_data = own.is_some_and(|own| {
        own.state() == PeerState::Applying || own.region.iter().all(|one| one.peers.is_empty())
    });
    let last_index = progress.match_index.max(own.map_or(0, |own| own.last_index));
    let needs_snapshot = progress.next_index < leader.first_index
        || (own.is_some() && last_index.saturating_add(1) < leader.first_index);
    lacks_data || needs_snapshot || last_index.saturating_add(LAG_MAX) < leader.committed_index
}

fn region_row(
    (region, known_leader): (Region, Option<Peer>),
    leaders: &BTreeMap<u64, &RegionStatus>,
) -> RegionRow {
    let confirmed = leaders.get(&region.id).and_then(|leader| leader.peer);
    RegionRow { region, leader: confirmed.or(known_leader), confirmed: confirmed.is_some() }
}
