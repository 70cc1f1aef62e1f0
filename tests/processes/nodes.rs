//! `flotilla node`: all roles on one port, and a cluster of nodes that grows and shrinks.

use std::collections::BTreeSet;

use client::{Client, Database, Security};
use etcd::api::kv_client::KvClient;
use etcd::api::{PutRequest, RangeRequest};
use futures::future::join_all;
use prost::Message;
use prost_types::FileDescriptorSet;
use proto::keyspb::keys_client::KeysClient;
use proto::keyspb::{Range, ReadRequest};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::{Code, Status};

use crate::caller_limits::metric;
use crate::harness::write_load::WriteLoad;
use crate::harness::{
    Cluster, Commands, Layout, ServerProcess, free_ports, patient, wait_for, wait_for_async,
};

/// A lone node, with none of the flags that name its cluster.
fn lone_node() -> Cluster {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster { schedulers: vec![], stores: vec![], endpoints: vec![], dir };
    add_node(&mut cluster, &[]);
    cluster
}

fn add_node(cluster: &mut Cluster, flags: &[&str]) -> String {
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let name = format!("node-{}", cluster.stores.len() + 1);
    let args = [&["node", "--addr", &address], flags].concat();
    let mut node = ServerProcess::new(&name, cluster.dir.path(), &args);
    node.start();
    cluster.stores.push(node);
    cluster.endpoints.push(address.clone());
    address
}

async fn etcd_client(address: &str) -> KvClient<tonic::transport::Channel> {
    KvClient::connect(format!("http://{address}")).await.expect("a connection")
}

/// Waits for this many stores, and for as many voting schedulers and copies as they allow.
async fn await_size(client: &Client, stores: usize) {
    wait_for_async(&format!("{stores} nodes"), async || {
        let status = client.status().await.ok()?;
        let members = client.scheduler().members(patient().attempt_timeout).await.ok()?.members;
        let voters = members.iter().filter(|one| one.state() == proto::pdpb::MemberState::Voter);
        let copies = stores.min(3);
        let is_settled = status.problems().is_empty()
            && status.stores.len() == stores
            && voters.count() >= copies
            && status.regions.iter().all(|row| row.region.peers.len() == copies)
            && status.regions.iter().flat_map(|row| &row.region.peers).all(|peer| peer.role == 0);
        is_settled.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_node_serves_all_roles_and_starts_its_gateway_only_for_etcds_clients() {
    let mut cluster = lone_node();
    cluster.client(patient()).await.put("k", "raw").await.unwrap();
    let address = cluster.endpoints[0].clone();
    let metrics = async || {
        wait_for_async("metrics", async || Security::default().get(&address, "/metrics").await.ok())
            .await
    };
    let mut etcd = etcd_client(&address).await;
    let safe_point = RangeRequest { key: proto::SAFE_POINT_KEY.into(), ..Default::default() };
    assert_eq!(etcd.range(safe_point).await.unwrap().into_inner().count, 1);
    wait_for_async("health", async || Security::default().get(&address, "/health").await.ok())
        .await;
    assert!(!metrics().await.contains("\nflotilla_etcd_"));

    etcd.put(PutRequest { key: "k".into(), value: "etcd".into(), ..Default::default() })
        .await
        .unwrap();
    let page = metrics().await;
    for name in ["flotilla_writes_total", "flotilla_scheduler_has_leader", "flotilla_etcd_keys"] {
        assert!(page.contains(&format!("\n{name} ")), "{name}");
    }
    let declared: Vec<_> = page.lines().filter(|line| line.starts_with("# TYPE")).collect();
    assert_eq!(declared.len(), BTreeSet::from_iter(&declared).len());

    assert_eq!(cluster.stores[0].stop(), Some(0), "{}", cluster.logs());
    cluster.endpoints[0] = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.stores[0].set_address(&cluster.endpoints[0]);
    cluster.stores[0].start();
    assert_eq!(cluster.client(patient()).await.get("k").await.unwrap().unwrap(), "raw");
    let read = RangeRequest { key: "k".into(), ..Default::default() };
    let found = etcd_client(&cluster.endpoints[0]).await.range(read).await.unwrap();
    assert_eq!(found.into_inner().kvs[0].value, "etcd");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_grows_to_five_and_shrinks_again_under_load() {
    let mut cluster = lone_node();
    let client = cluster.client(patient()).await;
    let load = WriteLoad::start(&client, 1, 100);
    let first = cluster.endpoints[0].clone();
    for size in [3, 5] {
        add_node(&mut cluster, &["--join", &first]);
        add_node(&mut cluster, &["--join", &first]);
        await_size(&client, size).await;
    }
    assert_eq!(client.members().await.unwrap().len(), 3);
    let without_scheduler = cluster.endpoints[4].clone();
    cluster.ok(&["-e", &without_scheduler, "put", "k", "v"]);

    cluster.stores[0].kill();
    add_node(&mut cluster, &["--join", &without_scheduler, "--replace", &first]);
    await_size(&client, 5).await;

    for leaving in 1..5 {
        cluster.ok(&["node", "remove", &cluster.endpoints[leaving], "--yes"]);
        wait_for("the end of the node", || (!cluster.stores[leaving].is_running()).then_some(()));
        await_size(&client, 5 - leaving).await;
        load.wait_for_writes(20, &cluster, "after a removal").await;
    }
    cluster.fails(&["node", "remove", &cluster.endpoints[5], "--yes"], 1, &["no store is left"]);
    load.stop().await.verify(&client, &cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_node_that_stops_again_leaves_the_first_serving() {
    let mut cluster = lone_node();
    let client = cluster.client(patient()).await;
    let first = cluster.endpoints[0].clone();
    add_node(&mut cluster, &["--join", &first]);
    wait_for("the reason for the single copy", || {
        cluster.run("region ls --unsettled").stdout.find("waits for a third store")
    });
    assert_eq!(cluster.stores[1].stop(), Some(0));
    client.put("k", "v").await.unwrap();
    client.timestamp().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_replaces_the_scheduler_at_its_address_only_if_that_is_gone() {
    let layout = Layout { scheduler_args: &["--store-down-ms=3000"], ..Layout::default() };
    let mut cluster = Cluster::start_with(layout).await;
    let peers = cluster.endpoints.join(",");
    let client = cluster.client(patient()).await;
    let is_registered = async |member| {
        let path = format!("/flotilla/roll/{member}");
        Security::default().get(&cluster.endpoints[0], &path).await.ok()
    };
    for member in 1..=3 {
        wait_for_async("a registered member", async || is_registered(member).await).await;
    }

    let taken = cluster.endpoints[2].clone();
    add_node(&mut cluster, &["--join", &peers, "--advertise-addr", &taken]);
    wait_for("the refusal of a node with another's address", || {
        cluster.stores[3].log().contains("flotilla store replace").then_some(())
    });
    assert!(client.members().await.unwrap().iter().all(|member| member.id <= 3));
    cluster.stores[3].kill();

    cluster.stores[2].kill();
    std::fs::remove_dir_all(&cluster.stores[2].data_dir).unwrap();
    cluster.stores[2].start();
    wait_for_async("a new member in place of the old one", async || {
        let members = client.members().await.ok()?;
        (members.len() == 3 && members.iter().any(|member| member.id == 4)).then_some(())
    })
    .await;
}

/// The paths of all calls that Flotilla adds to those of TiKV and etcd.
fn own_calls() -> Vec<String> {
    let descriptors = proto::FILE_DESCRIPTOR_SET.to_vec();
    let mut files = FileDescriptorSet::decode(&*descriptors).expect("descriptors").file;
    files.retain(|file| ["flotilla", "internalpb"].contains(&file.package()));
    let mut paths = Vec::new();
    for file in &files {
        for service in &file.service {
            let prefix = format!("/{}.{}/", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| prefix.clone() + method.name()));
        }
    }
    paths
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_passes_each_call_to_a_role_that_has_it() {
    let cluster = lone_node();
    cluster.client(patient()).await.put("k", "v").await.unwrap();
    let mut channel = admin::connect_lazily(&cluster.endpoints[0], &Security::default()).unwrap();
    let paths = own_calls();
    assert!(paths.iter().any(|path| path.ends_with("/ChangedRanges")), "{paths:?}");
    let mut unserved = Vec::new();
    for path in paths {
        // A call without a message does nothing.
        let call = http::Request::post(&path).header("content-type", "application/grpc");
        std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        let response = channel.call(call.body(Body::empty()).unwrap()).await.unwrap();
        let status = Status::from_header_map(response.headers());
        if status.is_some_and(|status| status.code() == Code::Unimplemented) {
            unserved.push(path);
        }
    }
    assert_eq!(unserved, Vec::<String>::new());
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_read_of_a_time_right_after_a_restart_has_the_value_of_that_time() {
    use admin::{Clock, SystemClock};

    let mut cluster = lone_node();
    wait_for("the node", || (cluster.run("put --txn k before").code == 0).then_some(()));
    cluster.stores[0].kill();
    cluster.stores[0].start();
    wait_for("the node", || (cluster.run("put --txn k after").code == 0).then_some(()));
    let time_ms = SystemClock.wall_ms() + 10;
    wait_for("that time", || (SystemClock.wall_ms() > time_ms + 10).then_some(()));
    let time = admin::text::time(time_ms << proto::limits::LOGICAL_BITS);
    cluster.run(&format!("get k --output=raw --at {time}")).is(0, "after");
}

/// The sum of a counter over all nodes.
async fn total(cluster: &Cluster, counter: &str) -> usize {
    join_all(cluster.stores.iter().map(|node| metric(node, counter))).await.into_iter().sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_support_that_a_node_forwards_saves_the_leader_its_ping() {
    const READS: &str = "reads_by_forwarded_support_total";
    const TIMESTAMPS: &str = "timestamp_requests_with_support_total";
    let cluster = Cluster::start(3).await;
    let client = cluster.client(patient()).await;
    await_size(&client, 3).await;
    Database::from(client).get("k").await.unwrap();
    assert_eq!(total(&cluster, READS).await, 0, "a direct client has no support");

    wait_for_async("a read and a timestamp without a ping", async || {
        for address in &cluster.endpoints {
            let mut keys = KeysClient::connect(format!("http://{address}")).await.unwrap();
            let ranges = vec![Range { key: Some("k".into()), ..Range::default() }];
            keys.read(ReadRequest { ranges, ..ReadRequest::default() }).await.ok()?;
        }
        (total(&cluster, READS).await > 0 && total(&cluster, TIMESTAMPS).await > 0).then_some(())
    })
    .await;

    let before = total(&cluster, READS).await;
    wait_for_async("a read of etcd's API without a ping", async || {
        for address in &cluster.endpoints {
            let get = RangeRequest { key: "k".into(), ..RangeRequest::default() };
            etcd_client(address).await.range(get).await.ok()?;
        }
        (total(&cluster, READS).await > before).then_some(())
    })
    .await;
}
