//! A store is drained, others are killed and never return. The cluster recreates their replicas on
//! other stores. No acknowledged write is lost, and draining causes no failed write.

use crate::harness::invariants::{check_invariants, wait_until};
use crate::harness::operations::Operations;
use crate::harness::write_load::WriteLoad;
use crate::harness::{Cluster, Layout, patient};
use client::Client;
use proto::flotillapb::change_store_request::{self as change, Change};

const WRITERS: u64 = 6;
const STORES: usize = 5;
const REPLICAS: usize = 3;
const REGIONS: usize = 12;

/// Acknowledged writes between two steps.
const WRITES: u64 = 60;

/// Small regions, and a short time until the peers of a dead store are replaced.
const STORE_ARGS: [&str; 2] = ["--region-max-bytes=65536", "--region-part-bytes=32768"];
const SCHEDULER_ARGS: [&str; 2] = ["--store-down-ms=1000", "--max-store-down-ms=3000"];

async fn start() -> (Cluster, Client, Operations) {
    let layout = Layout {
        stores: STORES,
        store_args: &STORE_ARGS,
        scheduler_args: &SCHEDULER_ARGS,
        ..Layout::default()
    };
    let cluster = Cluster::start_with(layout).await;
    let client = cluster.client(patient()).await;
    let operations = Operations::new(&client, &cluster.endpoints);
    operations.split_until(REGIONS).await;
    (cluster, client, operations)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_a_store_causes_no_errors() {
    let (cluster, client, operations) = start().await;
    let load = WriteLoad::start(&client, WRITERS, 200);
    load.wait_for_writes(WRITES, &cluster, "before the drain").await;
    let leaving = cluster.store_ids(&client).await[1];
    operations.drain(leaving).await.expect("it can be drained");
    let empty = async || {
        let stores = operations.stores().await?;
        let view = stores.iter().find(|s| s.store.as_ref().is_some_and(|s| s.id == leaving));
        match view {
            Some(view) if view.region_count == 0 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    };
    wait_until(&cluster, "the store is empty", empty).await;
    let removal = Change::Remove(change::Remove { lost: false });
    operations.change_store(leaving, removal).await.expect("it is empty");
    load.wait_for_writes(WRITES, &cluster, "after the drain").await;
    let writes = load.stop().await;
    assert!(writes.errors().is_empty(), "{:?}", writes.errors());
    writes.verify(&client, &cluster).await;
    check_invariants(&cluster, &client, REPLICAS).await;
}

/// With three replicas, the second kill is tolerated only because the replicas were recreated after
/// the first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_replicas_of_dead_stores_are_recreated() {
    let (mut cluster, client, _) = start().await;
    let ids = cluster.store_ids(&client).await;
    let load = WriteLoad::start(&client, WRITERS, 200);
    for dead in [0, 3] {
        cluster.stores[dead].kill();
        load.wait_for_writes(WRITES, &cluster, "without a store").await;
        let repaired = async || {
            let regions = client.regions().await.map_err(|error| error.to_string())?;
            for (region, _) in regions {
                let has_dead_peer = region.peers.iter().any(|peer| peer.store_id == ids[dead]);
                if has_dead_peer || region.peers.len() != REPLICAS {
                    return Err(format!("{region:?}"));
                }
            }
            Ok(())
        };
        wait_until(&cluster, "every region has three replicas elsewhere", repaired).await;
        let name = &cluster.stores[dead].name;
        wait_until(&cluster, "three other nodes have the schedulers", async || {
            let members = client.members().await.map_err(|error| error.to_string())?;
            let is_replaced = members.len() == 3 && members.iter().all(|one| one.name != *name);
            if is_replaced { Ok(()) } else { Err(format!("{members:?}")) }
        })
        .await;
    }
    load.wait_for_writes(WRITES, &cluster, "after both repairs").await;
    let writes = load.stop().await;
    writes.verify(&client, &cluster).await;
}
