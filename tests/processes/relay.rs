//! Any address serves: plain calls, calls for other stores, and tunnels.

use std::time::{Duration, Instant};

use admission::FORWARD_KEY;
use bytes::Bytes;
use client::{Client, Security};
use etcd::api::kv_client::KvClient;
use etcd::api::watch_client::WatchClient;
use etcd::api::{PutRequest, RangeRequest, WatchCreate, WatchRequest, watch_request};
use futures::channel::mpsc;
use nix::sys::signal::{Signal, kill};
use proto::errorpb;
use proto::kvrpcpb::*;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{GetAllStoresRequest, RequestHeader};
use proto::tikvpb::batch_commands_request::{Request, request};
use proto::tikvpb::batch_commands_response::response;
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use security::Principal;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

use crate::access::only_region;
use crate::harness::certificates::Certificates;
use crate::harness::forwarded_port::forward;
use crate::harness::{
    Cluster, Commands, Layout, Playground, ServerProcess, patient, wait_for_async,
};

fn channel(address: &str, security: &Security) -> Channel {
    security.connect_lazy(&Endpoint::from_shared(format!("http://{address}")).expect("an address"))
}

fn stub(address: &str) -> TikvClient<Channel> {
    TikvClient::new(channel(address, &Security::default())).max_decoding_message_size(usize::MAX)
}

fn put(key: &'static str, context: Option<Context>) -> RawPutRequest {
    RawPutRequest { context, key: key.into(), value: "v".into(), ..Default::default() }
}

async fn scanned(stub: &mut TikvClient<Channel>, request: RawScanRequest) -> Vec<Bytes> {
    let pairs = stub.raw_scan(request).await.expect("a scan").into_inner().kvs;
    pairs.into_iter().map(|pair| pair.key).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_calls_span_regions_at_every_address() {
    let mut cluster = Cluster::start_separate(3).await;
    cluster.run("region split m --wait").ends(0);
    for process in cluster.processes() {
        let stub = &mut stub(process.address()).send_compressed(Gzip);
        for key in ["a", "n", "z"] {
            stub.raw_put(put(key, None)).await.unwrap();
        }
        stub.raw_put(RawPutRequest { cf: "lock".into(), ..put("b", None) }).await.unwrap();
        assert_eq!(scanned(stub, RawScanRequest::default()).await, ["a", "n", "z"]);
        assert_eq!(
            scanned(stub, RawScanRequest { cf: "lock".into(), ..Default::default() }).await,
            ["b"]
        );
        let below_z = RawScanRequest { start_key: "z".into(), reverse: true, ..Default::default() };
        assert_eq!(scanned(stub, below_z).await, ["n", "a"]);

        stub.raw_delete(RawDeleteRequest { key: "n".into(), ..Default::default() }).await.unwrap();
        let get = RawGetRequest { key: "n".into(), ..Default::default() };
        assert!(stub.raw_get(get).await.unwrap().into_inner().not_found);
        let all = RawDeleteRangeRequest { start_key: "a".into(), ..Default::default() };
        stub.raw_delete_range(all).await.unwrap();
        assert!(scanned(stub, RawScanRequest::default()).await.is_empty());

        assert_eq!(stub.raw_put(put("", None)).await.unwrap_err().code(), Code::InvalidArgument);
        let unbounded = stub.raw_delete_range(RawDeleteRangeRequest::default()).await;
        assert_eq!(unbounded.unwrap_err().code(), Code::InvalidArgument);
    }
    let mut at_scheduler = stub(&cluster.endpoints[0]);
    let value = Bytes::from(vec![7; proto::limits::VALUE_BYTES_MAX]);
    at_scheduler
        .raw_put(RawPutRequest { value: value.clone(), ..put("large", None) })
        .await
        .unwrap();
    let read = at_scheduler.raw_get(RawGetRequest { key: "large".into(), ..Default::default() });
    assert!(read.await.unwrap().into_inner().value == value);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_compare_and_swap_deletes_only_the_expected_value() {
    let cluster = Cluster::start_separate(1).await;
    let mut stub = stub(&cluster.endpoints[0]);
    stub.raw_put(put("k", None)).await.unwrap();
    let delete_if = |expected: Option<&'static str>| RawCasRequest {
        key: "k".into(),
        previous_not_exist: expected.is_none(),
        previous_value: expected.unwrap_or_default().into(),
        delete: true,
        ..Default::default()
    };
    let in_other_family = RawCasRequest { cf: "lock".into(), ..delete_if(Some("v")) };
    assert!(!stub.raw_compare_and_swap(in_other_family).await.unwrap().into_inner().succeed);

    for (expected, stored) in [
        (None, Some("v")),
        (Some("other"), Some("v")),
        (Some("v"), Some("v")),
        (Some("v"), None),
        (None, None),
    ] {
        let response = stub.raw_compare_and_swap(delete_if(expected)).await.unwrap().into_inner();
        assert_eq!(response.succeed, expected == stored);
        assert_eq!(response.previous_not_exist, stored.is_none());
        assert_eq!(response.previous_value, stored.unwrap_or_default());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_client_behind_a_forwarded_port_is_sent_to_the_relay() {
    let cluster = Cluster::start_separate(1).await;
    let cluster_id = cluster.client(patient()).await.cluster_id();
    let forwarded = forward(&cluster.endpoints[0]).await;
    let store = cluster.stores[0].address();
    for (used, sender_id, expected) in
        [(&forwarded, 0, &*forwarded), (&forwarded, 1, store), (&cluster.endpoints[0], 0, store)]
    {
        let header = Some(RequestHeader { cluster_id, sender_id });
        let request = GetAllStoresRequest { header, ..Default::default() };
        let listed =
            PdClient::new(channel(used, &Security::default())).get_all_stores(request).await;
        assert_eq!(listed.unwrap().into_inner().stores[0].address, expected);
    }
    let own = Client::connect(&[forwarded], patient()).await.unwrap();
    assert!(own.scheduler().security().is_direct(), "it reaches the true addresses");
}

/// After `StoreNotMatch`, TiKV's client for Go closes its connection to that address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_for_an_unknown_store_does_not_end_a_shared_connection() {
    let cluster = Cluster::start(1).await;
    let (node, context) = only_region(&cluster.client(patient()).await).await;
    let right = context.unwrap();
    let mut unknown_store = right.clone();
    unknown_store.peer.as_mut().unwrap().store_id += 1_000;
    let other_cluster = Context { cluster_id: 1, ..right };
    // A call that names an address is passed on to it unchecked, like one from a relay whose
    // address of the store is outdated.
    let forwarded = forward(&node).await;
    for (address, passed_to) in [(&forwarded, ""), (&node, &*node), (&node, "")] {
        let is_shared = *address != node || !passed_to.is_empty();
        for context in [&unknown_store, &other_cluster] {
            for error in region_errors(address, passed_to, context).await {
                assert_eq!(error.not_leader.is_some(), is_shared, "{passed_to}: {error:?}");
                assert_eq!(error.store_not_match.is_some(), !is_shared, "{passed_to}: {error:?}");
            }
        }
    }
}

/// The errors of a put in a call, of one on a stream, and of a split.
async fn region_errors(address: &str, passed_to: &str, context: &Context) -> [errorpb::Error; 3] {
    let name_address = |mut call: tonic::Request<()>| {
        call.metadata_mut().insert(FORWARD_KEY, passed_to.parse().expect("it is ASCII"));
        Ok(call)
    };
    let channel = channel(address, &Security::default());
    let mut stub = TikvClient::with_interceptor(channel, name_address);
    let context = Some(context.clone());
    let put = put("\x01", context.clone());
    let by_call = stub.raw_put(put.clone()).await.expect("a response").into_inner();

    let requests = vec![Request { cmd: Some(request::Cmd::RawPut(put)) }];
    let batch = BatchCommandsRequest { requests, request_ids: vec![1] };
    let mut stream = stub.batch_commands(futures::stream::iter([batch])).await.expect("a stream");
    let mut batch = stream.get_mut().message().await.expect("no status").expect("a response");
    let Some(response::Cmd::RawPut(by_stream)) = batch.responses.remove(0).cmd else {
        panic!("the response is of another kind");
    };

    let split = SplitRegionRequest { context, split_keys: vec!["m".into()], ..Default::default() };
    let split = stub.split_region(split).await.expect("a response").into_inner();
    [by_call.region_error, by_stream.region_error, split.region_error]
        .map(|error| error.expect("a region error"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_etcd_is_relayed_behind_a_forwarded_port_and_else_told_of_the_gateway() {
    let cluster = Playground::new(&["--stores=1", "--etcd"]);
    let put = PutRequest { key: "k".into(), value: vec![7; 1 << 20].into(), ..Default::default() };
    let read = |key: &'static [u8]| RangeRequest { key: key.into(), ..Default::default() };
    let mut direct = KvClient::new(channel(&cluster.endpoints[0], &Security::default()));
    let refusal = direct.range(read(b"k")).await.unwrap_err();
    assert!(refusal.message().contains("the gateway at"), "{refusal}");

    let forwarded = channel(&forward(&cluster.endpoints[0]).await, &Security::default());
    let (requests, sent) = mpsc::unbounded();
    let create = watch_request::Kind::Create(WatchCreate { key: "k".into(), ..Default::default() });
    requests.unbounded_send(WatchRequest { kind: Some(create) }).unwrap();
    let mut watch = WatchClient::new(forwarded.clone()).watch(sent).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    let mut kv = KvClient::new(forwarded);
    kv.put(put.clone()).await.unwrap();
    assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
    assert!(kv.range(read(b"k")).await.unwrap().into_inner().kvs[0].value == put.value);

    cluster.run("playground kill etcd-1").ends(0);
    assert_eq!(watch.message().await.unwrap_err().code(), Code::Unavailable);
    // The first call may still meet the broken connection.
    let began = Instant::now();
    for _ in 0..2 {
        assert_eq!(kv.range(read(b"k")).await.unwrap_err().code(), Code::Unavailable);
    }
    assert!(began.elapsed() >= Duration::from_secs(1), "a call waits for a gateway");
    assert_eq!(kv.range(read(b"/pd/k")).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(kv.range(read(proto::SAFE_POINT_KEY)).await.unwrap().into_inner().count, 1);
}

/// A `BatchCommands` stream that carries one put at a time.
struct PutStream(mpsc::UnboundedSender<BatchCommandsRequest>, Streaming<BatchCommandsResponse>);

impl PutStream {
    async fn open(mut stub: TikvClient<Channel>) -> PutStream {
        let (sender, requests) = mpsc::unbounded();
        PutStream(sender, stub.batch_commands(requests).await.expect("a stream").into_inner())
    }

    async fn put(&mut self, put: RawPutRequest) -> Result<RawPutResponse, Status> {
        let requests = vec![Request { cmd: Some(request::Cmd::RawPut(put)) }];
        self.0
            .unbounded_send(BatchCommandsRequest { requests, request_ids: vec![5] })
            .expect("open");
        let mut batch = self.1.message().await?.expect("a response");
        assert_eq!(batch.request_ids, [5]);
        match batch.responses.remove(0).cmd {
            Some(response::Cmd::RawPut(response)) => Ok(response),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relayed_write_is_reported_as_not_done_only_if_it_was_not_sent() {
    let mut cluster = Cluster::start_separate(1).await;
    let (_, context) = only_region(&cluster.client(patient()).await).await;
    let named = put("\x01", context);
    let mut unary = stub(&cluster.endpoints[0]);
    let mut plain = unary.clone();
    let mut stream = PutStream::open(unary.clone()).await;
    assert_eq!(unary.raw_put(named.clone()).await.unwrap().into_inner(), RawPutResponse::default());
    assert_eq!(stream.put(named.clone()).await.unwrap(), RawPutResponse::default());
    plain.raw_put(put("k", None)).await.unwrap();

    // The writes reach the socket of a store that could still execute them.
    kill(cluster.stores[0].pid(), Signal::SIGSTOP).unwrap();
    let stat = format!("/proc/{}/stat", cluster.stores[0].pid());
    wait_for_async("the pause", async || std::fs::read_to_string(&stat).ok()?.find(") T ")).await;
    let (by_call, by_stream, by_plain) = tokio::join!(
        unary.raw_put(named.clone()),
        stream.put(named.clone()),
        plain.raw_put(put("k", None))
    );
    for status in [by_call.unwrap_err(), by_stream.unwrap_err()] {
        assert!(status.message().contains("may have been executed"), "{status}");
    }
    assert_eq!(by_plain.unwrap_err().code(), Code::Unknown);

    cluster.stores[0].kill();
    let by_call = unary.raw_put(named.clone()).await.unwrap().into_inner();
    let by_stream = PutStream::open(unary).await.put(named).await.unwrap();
    for response in [by_call, by_stream] {
        assert_eq!(response.region_error.unwrap().not_leader.unwrap().leader, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rules_of_the_store_hold_on_every_way_through_a_scheduler() {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::separate() });
    let rules = "servers = ['store']\nadmins = ['admin']\nclients.client.prefix = 'shop/'";
    let certs = Certificates::for_cluster(&mut cluster, rules);
    cluster.schedulers[0].set_flag("access-path", "");
    cluster.processes().for_each(ServerProcess::start);
    let entry = &cluster.endpoints[0];
    wait_for_async("a write", async || (certs.run("admin", entry, "put a 1").0 == 0).then_some(()))
        .await;
    let (store, context) = only_region(&certs.client("admin", &cluster.endpoints).await).await;

    let mut shop = TikvClient::new(certs.channel("client", entry));
    shop.raw_put(put("shop/a", None)).await.unwrap();
    assert_eq!(shop.raw_put(put("a", None)).await.unwrap_err().code(), Code::PermissionDenied);
    let scan = shop.raw_scan(RawScanRequest::default()).await;
    assert_eq!(scan.unwrap_err().code(), Code::PermissionDenied);
    let as_python = Endpoint::from_shared(format!("http://{store}")).unwrap();
    let as_python = as_python.user_agent("tonic/0.10.2").unwrap();
    let mut python = TikvClient::new(certs.security("client").connect_lazy(&as_python));
    let scan = python.raw_scan(scan_from("a", context.as_ref().unwrap())).await;
    assert_eq!(scan.unwrap_err().code(), Code::PermissionDenied);
    let by_call = shop.raw_put(put("a", context.clone())).await.unwrap().into_inner();
    let by_stream = PutStream::open(shop).await.put(put("a", context.clone())).await.unwrap();
    for RawPutResponse { error, .. } in [by_call, by_stream] {
        assert!(error.contains("permission denied to \"client\""), "{error}");
    }

    let tunneled = certs.security("client").through(entry);
    let client = Client::connect_with(&cluster.endpoints, patient(), &tunneled).await.unwrap();
    assert_eq!(client.get("shop/a").await.unwrap().unwrap(), "v");
    assert!(client.get("a").await.unwrap_err().to_string().contains("permission denied"));
    let elsewhere = tunneled.get(&forward(&store).await, "/livez").await.unwrap_err();
    assert!(elsewhere.to_string().contains("is no server of"), "{elsewhere}");

    let posing = certs.security("client").on_behalf_of(Principal::OwnClient);
    TikvClient::new(channel(&store, &posing)).raw_put(put("a", context)).await.unwrap_err();
    assert_eq!(certs.run("admin", entry, "get a -o raw"), (0, "1".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transactional_call_without_a_region_ends_with_a_status() {
    let mut cluster = Cluster::start_separate(1).await;
    for process in cluster.processes() {
        let mut stub = stub(process.address());
        let get = GetRequest { key: "k".into(), version: 1, ..Default::default() };
        let no_region = GetRequest { context: Some(Context::default()), ..get.clone() };
        for (name, outcome) in [
            ("KvGet", stub.kv_get(get).await.map(drop)),
            ("KvGet", stub.kv_get(no_region).await.map(drop)),
            ("KvScan", stub.kv_scan(ScanRequest::default()).await.map(drop)),
            ("KvPrewrite", stub.kv_prewrite(PrewriteRequest::default()).await.map(drop)),
            ("KvDeleteRange", stub.kv_delete_range(DeleteRangeRequest::default()).await.map(drop)),
            ("SplitRegion", stub.split_region(SplitRegionRequest::default()).await.map(drop)),
        ] {
            let status = outcome.expect_err(name);
            assert_eq!(status.code(), Code::InvalidArgument, "{status}");
            assert!(status.message().starts_with(&format!("{name} needs")), "{status}");
        }
        stub.get_store_safe_ts(StoreSafeTsRequest::default()).await.unwrap();
    }
}

/// A stub with the user agent of TiKV's clients for Python and Rust.
fn python_stub(address: &str) -> TikvClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    TikvClient::new(endpoint.user_agent("tonic/0.10.2").expect("it is ASCII").connect_lazy())
}

/// The context of the region that has a raw key, with its leader.
async fn context_of(client: &Client, key: &str) -> Context {
    wait_for_async("a leader", async || {
        let mut regions = client.regions().await.ok()?.into_iter();
        let (region, leader) = regions.find(|(region, _)| region.contains(key.as_bytes()))?;
        let region_epoch = region.region_epoch;
        Some(Context {
            region_id: region.id,
            region_epoch,
            peer: Some(leader?),
            ..Context::default()
        })
    })
    .await
}

/// A scan of all keys from `start` on, which is not cut at the end of the region.
fn scan_from(start: &'static str, context: &Context) -> RawScanRequest {
    let context = Some(context.clone());
    RawScanRequest { context, start_key: start.into(), limit: 100, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_python_scan_gets_the_rows_of_the_region_as_its_client_knows_it() {
    let mut cluster = Cluster::start_separate(3).await;
    let client = cluster.client(patient()).await;
    cluster.run("balance pause").ends(0);
    cluster.run("mput a 1 f 1 n 1 t 1").ends(0);
    cluster.run("region split m --wait").ends(0);
    let first = context_of(&client, "a").await;
    let second = context_of(&client, "n").await;
    let addresses: Vec<_> = cluster.processes().map(|one| one.address().to_owned()).collect();
    let assert_rows = async |when: &str| {
        for address in &addresses {
            let stub = &mut python_stub(address);
            assert_eq!(scanned(stub, scan_from("a", &first)).await, ["a", "f"], "{when}");
            assert_eq!(scanned(stub, scan_from("m", &second)).await, ["n", "t"], "{when}");
            let one = RawScanRequest { limit: 1, ..scan_from("b", &first) };
            assert_eq!(scanned(stub, one).await, ["f"], "{when}");
        }
    };
    assert_rows("at first").await;

    let leader = first.peer.unwrap().store_id;
    let other = cluster.store_ids(&client).await.into_iter().find(|id| *id != leader).unwrap();
    cluster.run(&format!("region transfer-leader {} {other} --wait", first.region_id)).ends(0);
    assert_rows("after a change of leader").await;
    cluster.run("region split --at c --at p --wait").ends(0);
    assert_rows("after splits").await;
    let left = context_of(&client, "f").await.region_id;
    let right = context_of(&client, "n").await.region_id;
    cluster.run(&format!("region merge {right} {left} --wait")).ends(0);
    assert_rows("after a merge").await;

    // Other clients learn from the error. The one for Rust differs only in that it accepts gzip.
    let entry = &addresses[0];
    for mut other in [stub(entry), python_stub(entry).accept_compressed(Gzip)] {
        let response = other.raw_scan(scan_from("a", &first)).await.unwrap().into_inner();
        assert!(response.region_error.is_some() && response.kvs.is_empty(), "{response:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_python_scan_that_cannot_be_served_ends_with_a_status() {
    let cluster = Cluster::start_separate(1).await;
    let (store, context) = only_region(&cluster.client(patient()).await).await;
    let context = context.unwrap();
    let mut stub = python_stub(&store);
    let invalid = RawScanRequest { cf: "other".into(), ..scan_from("a", &context) };
    assert_eq!(stub.raw_scan(invalid).await.unwrap_err().code(), Code::InvalidArgument);
    let unknown = scan_from("a", &Context { region_id: 77_777, ..context });
    let status = stub.raw_scan(unknown).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains("connect again"), "{status}");
}
