//! Invariants of a cluster without load: the regions cover the key space without gaps or overlaps;
//! each has one leader and all its replicas; scheduler and stores agree on the peers; the replicas
//! have identical data; no snapshot file is left.
//!
//! Each invariant is checked repeatedly until it holds. After a timeout the test fails with the
//! last reason.

use std::collections::BTreeMap;
use std::time::Instant;

use client::{Client, ClusterStatus, RegionRow};
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::flotillapb::{
    CheckConsistencyRequest, PeerState, RaftRole, RegionStatus, balance_request,
};
use proto::kvrpcpb::{Context, LockInfo, Op, ScanLockRequest};
use proto::limits::SCAN_LIMIT_MAX;
use proto::metapb::{PeerRole, Region};
use proto::tikvpb::tikv_client::TikvClient;

use super::operations::Operations;
use super::{Cluster, DEADLINE, ServerProcess};

/// Checks all invariants. Every region must have `replicas` voters.
pub(crate) async fn check_invariants(cluster: &Cluster, client: &Client, replicas: usize) {
    let operations = Operations::new(client, &cluster.endpoints);
    wait_until(cluster, "balancing is paused", async || {
        operations.balance(balance_request::Action::Pause).await
    })
    .await;
    wait_until(cluster, "no operator runs", async || {
        let running = operations.running().await?;
        if running.is_empty() { Ok(()) } else { Err(format!("{running:?}")) }
    })
    .await;
    let status = wait_until(cluster, "regions, peers and replicas are consistent", async || {
        let status = client.status().await.map_err(|error| error.to_string())?;
        check_regions(&status, replicas)?;
        Ok(status)
    })
    .await;
    compare_replicas(cluster, client, &status).await;
    // The followers compare their data when they apply the check. A store that finds a difference
    // stops itself.
    wait_until(cluster, "no store has found a difference", async || {
        check_regions(&client.status().await.map_err(|error| error.to_string())?, replicas)
    })
    .await;
    wait_until(cluster, "no snapshot file is left", async || {
        cluster.stores.iter().try_for_each(no_snapshot_files)
    })
    .await;
}

/// Sums of the stores' counters over restarts, after which a store counts from zero.
#[derive(Debug, Default)]
pub(crate) struct CounterTotals {
    last: BTreeMap<(u64, String), u64>,
    total: BTreeMap<String, u64>,
}

impl CounterTotals {
    /// Adds the increase of every counter since the last call.
    pub(crate) fn update(&mut self, status: &ClusterStatus) {
        for row in &status.stores {
            let Ok(answer) = &row.answer else { continue };
            for counter in &answer.counters {
                let last = self.last.entry((row.store.id, counter.name.clone())).or_default();
                let increase = counter.value.checked_sub(*last).unwrap_or(counter.value);
                *last = counter.value;
                *self.total.entry(counter.name.clone()).or_default() += increase;
            }
        }
    }

    /// The total over all stores.
    pub(crate) fn count(&self, name: &str) -> u64 {
        self.total.get(name).copied().unwrap_or(0)
    }
}

/// Repeats a check until it succeeds, and returns its result. Panics after a timeout, with the last
/// reason.
pub(crate) async fn wait_until<T>(
    cluster: &Cluster,
    what: &str,
    mut check: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let started = Instant::now();
    loop {
        match check().await {
            Ok(found) => return found,
            Err(reason) if started.elapsed() > DEADLINE => {
                panic!("{what}: not within {DEADLINE:?}: {reason}\n{}", cluster.logs())
            }
            Err(_) => tokio::time::sleep(std::time::Duration::from_millis(100)).await,
        }
    }
}

fn check_regions(status: &ClusterStatus, replicas: usize) -> Result<(), String> {
    let problems = status.problems();
    if !problems.is_empty() {
        return Err(problems.join("; "));
    }
    check_key_space(status)?;
    let mut peers_on_stores: BTreeMap<(u64, u64), &RegionStatus> = BTreeMap::new();
    for row in &status.stores {
        let answer = row.answer.as_ref().map_err(Clone::clone)?;
        for peer in &answer.regions {
            let region = peer.region.as_ref().ok_or("a peer without a region")?;
            peers_on_stores.insert((region.id, row.store.id), peer);
        }
    }
    for row in &status.regions {
        check_region(&row.region, replicas, &mut peers_on_stores)?;
    }
    match peers_on_stores.first_key_value() {
        Some(((region, store), peer)) => Err(format!(
            "store {store} has a peer of region {region} that is not a member: {peer:?}"
        )),
        None => Ok(()),
    }
}

/// The regions cover the whole key space without gaps or overlaps.
fn check_key_space(status: &ClusterStatus) -> Result<(), String> {
    let mut end = Some(bytes::Bytes::new());
    for row in &status.regions {
        if end.as_ref() != Some(&row.region.start_key) {
            return Err(format!("region {:?} does not start at {end:?}", row.region));
        }
        end = Some(row.region.end_key.clone()).filter(|end| !end.is_empty());
    }
    match end {
        None => Ok(()),
        Some(end) => Err(format!("no region after {end:?}")),
    }
}

/// The stores have exactly the peers that the scheduler knows; one is leader, and their data are
/// identical.
fn check_region(
    region: &Region,
    replicas: usize,
    peers_on_stores: &mut BTreeMap<(u64, u64), &RegionStatus>,
) -> Result<(), String> {
    let id = region.id;
    let voters = region.peers.iter().filter(|peer| peer.role == PeerRole::Voter as i32).count();
    if (voters, region.peers.len()) != (replicas, replicas) {
        return Err(format!("region {id} does not have {replicas} voters: {:?}", region.peers));
    }
    let mut hashes = Vec::new();
    let mut leaders = 0;
    for peer in &region.peers {
        let store = peer.store_id;
        let Some(found) = peers_on_stores.remove(&(id, store)) else {
            return Err(format!("store {store} has no peer of region {id}"));
        };
        if found.region.as_ref() != Some(region) {
            return Err(format!("store {store} has another version of region {id}: {found:?}"));
        }
        if found.peer.map(|found| found.id) != Some(peer.id) {
            return Err(format!("store {store} has another peer of region {id}: {found:?}"));
        }
        if found.state() != PeerState::Normal {
            return Err(format!("region {id} on store {store} is {:?}", found.state()));
        }
        leaders += usize::from(found.role() == RaftRole::Leader);
        hashes.push((found.applied_index, found.state_hash));
    }
    hashes.dedup();
    match (leaders, &hashes[..]) {
        (1, [(_, hash)]) if *hash != 0 => Ok(()),
        _ => Err(format!("region {id}: {leaders} leaders, applied indexes and hashes {hashes:?}")),
    }
}

/// Has every region compare the data of its replicas.
async fn compare_replicas(cluster: &Cluster, client: &Client, status: &ClusterStatus) {
    for row in &status.regions {
        let what = format!("region {} has compared its replicas", row.id());
        wait_until(cluster, &what, async || {
            // The region may have been split since, or have another leader.
            let status = client.status().await.map_err(|error| error.to_string())?;
            let row = status.regions.iter().find(|now| now.id() == row.id()).ok_or("it is gone")?;
            check_consistency(&status, row).await
        })
        .await;
    }
}

/// The URL of the store that leads a region, and the context of requests to it.
fn leader_of(status: &ClusterStatus, row: &RegionRow) -> Result<(String, Context), String> {
    let leader = row.leader.ok_or("no leader")?;
    let store = status.stores.iter().find(|store| store.store.id == leader.store_id);
    let url = format!("http://{}", store.ok_or("the leader's store is unknown")?.store.address);
    let context = Context {
        region_id: row.region.id,
        region_epoch: row.region.region_epoch,
        peer: Some(leader),
        ..Context::default()
    };
    Ok((url, context))
}

async fn check_consistency(status: &ClusterStatus, row: &RegionRow) -> Result<(), String> {
    let (url, context) = leader_of(status, row)?;
    let mut client = DiagnosticsClient::connect(url).await.map_err(|error| error.to_string())?;
    let request = CheckConsistencyRequest { context: Some(context) };
    let answer = client.check_consistency(request).await.map_err(|status| status.to_string())?;
    match answer.into_inner().region_error {
        None => Ok(()),
        Some(error) => Err(format!("{error:?}")),
    }
}

fn no_snapshot_files(store: &ServerProcess) -> Result<(), String> {
    let dir = store.store_dir().join("snapshots");
    let Ok(files) = std::fs::read_dir(&dir) else { return Ok(()) };
    let left: Vec<String> =
        files.flatten().map(|file| file.file_name().to_string_lossy().into_owned()).collect();
    if left.is_empty() { Ok(()) } else { Err(format!("{}: {left:?}", store.name)) }
}

/// The locks of all regions, in key order.
pub(crate) async fn list_locks(client: &Client) -> Result<Vec<LockInfo>, String> {
    let status = client.status().await.map_err(|error| error.to_string())?;
    let mut found = Vec::new();
    for row in &status.regions {
        let (url, context) = leader_of(&status, row)?;
        let mut store = TikvClient::connect(url).await.map_err(|error| error.to_string())?;
        let context = Some(context);
        let max_version = u64::MAX;
        let limit = SCAN_LIMIT_MAX;
        let request = ScanLockRequest { context, max_version, limit, ..ScanLockRequest::default() };
        let answer = store.kv_scan_lock(request).await.map_err(|status| status.to_string())?;
        let answer = answer.into_inner();
        if answer.region_error.is_some() || answer.error.is_some() {
            return Err(format!("{answer:?}"));
        }
        found.extend(answer.locks);
    }
    Ok(found)
}

/// Whether the lock was acquired before the commit. Reads ignore such locks.
pub(crate) fn is_pessimistic(lock: &LockInfo) -> bool {
    lock.lock_type() == Op::PessimisticLock
}
