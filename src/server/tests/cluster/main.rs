//! Tests of whole stores and a scheduler in one process, with real sockets and in-memory engines:
//! joining, serving, failover, shutdown, errors.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::disallowed_methods, reason = "every store has a main thread, as in production")]

mod boundary_views;
mod changed_ranges;
mod clients;
mod copied_data;
mod data_dir;
mod expiry;
mod foreign_clients;
mod full_disk;
mod gc;
mod harness;
mod large_results;
mod limit_edges;
mod raw_changes;
mod scheduling;
mod split_region;
mod transactions;

use std::time::Duration;

use bytes::Bytes;
use proto::errorpb;
use proto::flotillapb::StoreStatusResponse;
use proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest, RawScanRequest};
use raftstore::ReadMode;
use server::Config;
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{Cluster, eventually};

fn key(number: usize) -> Bytes {
    Bytes::from(format!("key{number:04}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_stores_serve_through_the_leader() {
    let cluster = Cluster::start(3).await;
    for number in 0..50 {
        let key = key(number);
        let value = Bytes::from_static(b"value");
        cluster.put(RawPutRequest { key, value, ..Default::default() }).await;
    }
    assert_eq!(&cluster.get(&key(49)).await.value[..], b"value");
    let found = cluster
        .at_leader(b"key0000", async |mut client, context| {
            let scan = RawScanRequest { context, limit: 100, ..Default::default() };
            let found = client.raw_scan(scan).await.ok()?.into_inner();
            found.region_error.is_none().then_some(found)
        })
        .await;
    assert_eq!(found.kvs.len(), 50);

    let leader = cluster.leader(b"key0000").await;
    let status = cluster.status(leader).await;
    assert_eq!((status.regions.len(), status.poisoned.as_str()), (2, ""));
    let writes = cluster.counter_sum("writes").await;
    assert!(writes >= 50, "{writes} writes were counter_sum");
    for name in ["log_syncs", "messages_sent", "engine_syncs", "replies", "reads_by_quorum"] {
        assert!(cluster.counter_sum(name).await > 0, "{name}");
    }
    let metrics = cluster.http(leader, "/metrics").await;
    assert!(metrics.contains("flotilla_regions 2"), "{metrics}");
    assert!(cluster.http(leader, "/readyz").await.starts_with("HTTP/1.1 200"));
}

/// The region error for a read of `key`, sent to the leader of "k" with a changed context.
async fn region_error_of_read(
    cluster: &Cluster,
    key: &[u8],
    change: fn(&mut Context),
) -> errorpb::Error {
    cluster
        .at_leader(b"k", async |mut client, mut context| {
            change(context.as_mut()?);
            let key = Bytes::copy_from_slice(key);
            let get = RawGetRequest { context, key, ..Default::default() };
            let error =
                client.raw_get(get).await.ok()?.into_inner().region_error.expect("a region error");
            error.not_leader.is_none().then_some(error)
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn region_errors_tell_clients_how_to_continue() {
    let cluster = Cluster::start(3).await;
    assert!(cluster.get(b"k").await.not_found);
    let to_another = |context: &mut Context| context.peer.as_mut().unwrap().store_id = 99;
    let error = region_error_of_read(&cluster, b"k", to_another).await;
    let named = error.store_not_match.expect("another store").actual_store_id;
    assert!(cluster.ids().contains(&named), "{named}");
    let error = region_error_of_read(&cluster, b"k", |context| context.region_id = 4_000_000).await;
    assert!(error.region_not_found.is_some(), "{error:?}");
    let newer = |context: &mut Context| context.region_epoch.as_mut().unwrap().version += 1;
    let error = region_error_of_read(&cluster, b"k", newer).await;
    assert_eq!(error.epoch_not_match.map(|e| e.current_regions.len()), Some(1));
    let error = region_error_of_read(&cluster, &[0xff; 40], |_| {}).await;
    assert!(error.key_not_in_region.is_some(), "{error:?}");

    eventually("a follower names the leader", async || {
        let context = cluster.context(b"k").await?;
        let leader = context.peer?.store_id;
        let follower = cluster.ids().into_iter().find(|id| *id != leader)?;
        let context = Some(Context { peer: None, ..context });
        let get = RawGetRequest { context, key: Bytes::from_static(b"k"), ..Default::default() };
        let answer = cluster.client(follower).await.raw_get(get).await.ok()?.into_inner();
        let named = answer.region_error?.not_leader?.leader?;
        (named.store_id == leader).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_transfers_leadership_and_catches_up_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    let key = Bytes::from_static(b"k");
    let value = Bytes::from_static(b"1");
    cluster.put(RawPutRequest { key, value, ..Default::default() }).await;
    let old = cluster.leader(b"k").await;
    cluster.stop(old).await;
    assert_eq!(&cluster.get(b"k").await.value[..], b"1");
    assert_ne!(cluster.leader(b"k").await, old, "another store leads");
    let key = Bytes::from_static(b"k");
    let value = Bytes::from_static(b"2");
    cluster.put(RawPutRequest { key, value, ..Default::default() }).await;

    cluster.restart(old).await;
    eventually("it has caught up", async || {
        let status = cluster.status(old).await;
        let applied = |status: &StoreStatusResponse| {
            status.regions.iter().map(|region| region.applied_index).collect::<Vec<_>>()
        };
        let leader = cluster.leader(b"k").await;
        (applied(&status) == applied(&cluster.status(leader).await)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_starts_beside_the_scheduler_of_another_cluster() {
    let mut cluster = Cluster::start(1).await;
    let id = cluster.ids()[0];
    cluster.stop(id).await;
    let other = Cluster::start(1).await;
    let ready = cluster.restart_at(id, &other).await.expect("it starts");
    assert_eq!(Some(ready.cluster_id), cluster.header().map(|header| header.cluster_id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_does_not_use_the_store_of_another_cluster_at_a_known_address() {
    let mut ours = Cluster::start(1).await;
    let other = Cluster::start(1).await;
    let key = Bytes::from("owner");
    let value = Bytes::from("other");
    other.put(RawPutRequest { key, value, ..Default::default() }).await;
    let endpoints = [ours.scheduler().to_string()];
    let client = client::Client::connect(&endpoints, client::Settings::default()).await.unwrap();
    client.put("owner", "ours").await.unwrap();

    let id = ours.ids()[0];
    let address = ours.address(id);
    let foreign = other.address(id);
    ours.stop(id).await;
    let listener = eventually("the port is free", async || TcpListener::bind(address).await.ok());
    let listener = listener.await;
    tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let mut to = TcpStream::connect(foreign).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });
    let budget = Duration::from_millis(300);
    let client = client.with_settings(client::Settings { budget, ..Default::default() });
    eventually("the other store answers", async || {
        let unwritten = client.put("owner", "overwritten").await.unwrap_err();
        assert!(
            matches!(unwritten.class(), client::Class::Unavailable | client::Class::Undetermined),
            "{unwritten}"
        );
        let error = client.get("owner").await.unwrap_err();
        error.to_string().contains("this store belongs to cluster").then_some(())
    })
    .await;
    assert_eq!(other.get(b"owner").await.value, "other");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_sync_stops_the_store_with_the_reason() {
    let mut cluster = Cluster::start(1).await;
    let id = cluster.ids()[0];
    let context = cluster.context(b"k").await;
    cluster.engine(id).fail_next_sync("disk on fire");
    let key = Bytes::from_static(b"k");
    let value = Bytes::from_static(b"1");
    let put = RawPutRequest { context, key, value, ..Default::default() };
    let mut client = cluster.client(id).await;
    let answer = tokio::time::timeout(Duration::from_secs(120), client.raw_put(put)).await;
    if let Ok(response) = answer.expect("it answers") {
        let error = response.into_inner().region_error.expect("never acknowledged");
        assert!(error.message.contains("disk on fire"), "{}", error.message);
    }
    let error = cluster.ended(id).await.expect_err("it failed").to_string();
    assert!(error.contains("disk on fire"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_serve_reads_for_those_who_choose_them() {
    let mut settings = Config::default();
    settings.raftstore.reads = ReadMode::Lease;
    let cluster = Cluster::start_with(3, settings).await;
    eventually("a read by lease", async || {
        assert!(cluster.get(b"k").await.not_found);
        (cluster.counter_sum("reads_by_lease").await > 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_a_majority_confirms_each_read() {
    let cluster = Cluster::start(3).await;
    assert!(cluster.get(b"k").await.not_found);
    assert_eq!(cluster.counter_sum("reads_by_lease").await, 0);
    assert!(cluster.counter_sum("reads_by_quorum").await > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_missed_compacted_entries_gets_a_snapshot() {
    let mut settings = Config::default();
    settings.raftstore.log_gc_count_limit = 32;
    let mut cluster = Cluster::start_with(3, settings).await;
    let leader = cluster.leader(b"key").await;
    let stopped = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.stop(stopped).await;
    for number in 0..200 {
        let key = key(number);
        let value = Bytes::from_static(b"while it was stopped");
        cluster.put(RawPutRequest { key, value, ..Default::default() }).await;
    }
    let leader = cluster.leader(b"key").await;
    let of_data = |status: StoreStatusResponse| {
        let data = status.regions.into_iter().find(|region| {
            region.region.as_ref().is_some_and(|region| region.start_key.is_empty())
        });
        data.unwrap()
    };
    eventually("the log has been compacted", async || {
        (of_data(cluster.status(leader).await).first_index > 100).then_some(())
    })
    .await;
    cluster.restart(stopped).await;
    eventually("it has caught up", async || {
        let applied = of_data(cluster.status(leader).await).applied_index;
        (of_data(cluster.status(stopped).await).applied_index == applied).then_some(())
    })
    .await;
    assert!(cluster.counter(stopped, "snapshots_received").await > 0);
    assert!(cluster.counter(stopped, "snapshots_installed").await > 0);
}
