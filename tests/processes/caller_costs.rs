//! What a caller that keeps all the rules can cost the others: the results of small requests,
//! their sessions, and records on disk.
#![cfg(feature = "rocksdb")]

use bytes::Bytes;
use client::{Client, TxnOptions};
use futures::future::join_all;
use proto::flotillapb::kv_client::KvClient;
use proto::flotillapb::write_result::Result as Written;
use proto::flotillapb::{self, CompareAndSwapRequest, OpenSessionRequest, Session};
use proto::kvrpcpb::*;
use proto::tikvpb::batch_commands_request::request::Cmd;
use proto::tikvpb::tikv_client::TikvClient;
use tonic::Code;
use tonic::transport::Channel;

use crate::access::only_region;
use crate::caller_limits::{BATCH, MIB, WINDOW, assert_memory, batch, put, start};
use crate::harness::certificates::Certificates;
use crate::harness::http2::Http2;
use crate::harness::machine::Disk;
use crate::harness::{Cluster, Layout, ServerProcess, wait_for_async};

const RULES: &str = "servers = ['store']\nadmins = ['admin']\nread_write = ['client']\n\
                     clients.reader.read_only = true\nclients.shop.prefix = 'shop/'\n";

async fn connect(cluster: &Cluster) -> TikvClient<Channel> {
    let store = TikvClient::connect(format!("http://{}", cluster.stores[0].address())).await;
    store.expect("it listens").max_decoding_message_size(usize::MAX)
}

fn mutations(op: Op, count: usize, key: &'static str) -> Vec<Mutation> {
    vec![Mutation { op: op.into(), key: key.into(), ..Mutation::default() }; count]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_result_of_a_command_has_the_limit_of_a_read() {
    let (cluster, client, context) = start(1).await;
    let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
    txn.put("k", vec![7; 5 * MIB]).await.unwrap();
    txn.commit().await.unwrap();
    let mut store = connect(&cluster).await;
    let start_version = client.timestamp().await.unwrap();
    let lock = |count| PessimisticLockRequest {
        context: context.clone(),
        mutations: mutations(Op::PessimisticLock, count, "k"),
        primary_lock: "k".into(),
        start_version,
        for_update_ts: start_version,
        return_values: true,
        ..Default::default()
    };
    let refused = store.kv_pessimistic_lock(lock(80)).await.unwrap().into_inner();
    assert_eq!(refused.values.len(), 0);
    assert!(refused.errors[0].abort.contains("the result exceeds 134217728 bytes"), "{refused:?}");
    let locked = store.kv_pessimistic_lock(lock(3)).await.unwrap().into_inner();
    assert_eq!((locked.values.len(), locked.region_error, locked.errors), (3, None, vec![]));

    // The lock names a primary key of 8 KB.
    let prewrite = PrewriteRequest {
        context: context.clone(),
        mutations: mutations(Op::Put, 1, "s"),
        primary_lock: vec![b'p'; 8000].into(),
        start_version,
        ..Default::default()
    };
    assert_eq!(store.kv_prewrite(prewrite).await.unwrap().into_inner().errors, []);
    let keys = vec![Bytes::from("s"); 50_000];
    let check = CheckSecondaryLocksRequest { context, keys, start_version };
    let error = store.kv_check_secondary_locks(check).await.unwrap().into_inner().error;
    assert!(error.unwrap().abort.contains("the result exceeds 134217728 bytes"));
    assert_memory(&cluster.stores[0], 384).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_swaps_of_a_large_value_take_bounded_memory() {
    let (cluster, client, context) = start(1).await;
    client.put("k", vec![7; 5 * MIB]).await.unwrap();
    let store = connect(&cluster).await;
    let swap = RawCasRequest { context, key: "k".into(), ..Default::default() };
    let call = async |_| {
        let response = store.clone().raw_compare_and_swap(swap.clone()).await.unwrap().into_inner();
        assert!(response.region_error.is_some() || response.previous_value.len() == 5 * MIB);
        response.region_error.is_none()
    };
    assert!(join_all((0..200).map(call)).await.contains(&true));
    assert_memory(&cluster.stores[0], 384).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scans_of_tiny_rows_take_bounded_memory() {
    let (cluster, client, context) = start(1).await;
    let mut store = connect(&cluster).await;
    for part in 0..25 {
        let row = |row: u32| Mutation {
            key: format!("{part:02}{row:04x}").into(),
            ..Mutation::default()
        };
        let mutations: Vec<_> = (0..8000).map(row).collect();
        let request = PrewriteRequest {
            context: context.clone(),
            primary_lock: mutations[0].key.clone(),
            mutations,
            start_version: client.timestamp().await.unwrap(),
            try_one_pc: true,
            ..Default::default()
        };
        assert_ne!(store.kv_prewrite(request).await.unwrap().into_inner().one_pc_commit_ts, 0);
    }
    let scan = ScanRequest { context, version: u64::MAX, limit: u32::MAX, ..Default::default() };
    let rows =
        async |_| store.clone().kv_scan(scan.clone()).await.unwrap().into_inner().pairs.len();
    assert_eq!(join_all((0..16).map(rows)).await, [200_000; 16]);
    assert_memory(&cluster.stores[0], 384).await;
}

/// The reads of a batch wait for the ids at the end of its message, and four batches do not fit the
/// caller's share together.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_batches_of_one_caller_do_not_wait_for_each_other() {
    send_huge_batches(None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_batches_through_a_forwarded_port_stay_within_the_budget() {
    send_huge_batches(Some("localhost:1")).await;
}

async fn send_huge_batches(forwarded_port: Option<&str>) {
    let (cluster, _, context) = start(1).await;
    let keys = (0..400).map(|key| format!("{key:01000}").into()).collect();
    let get = RawBatchGetRequest { context: context.clone(), keys, cf: String::new() };
    let mut commands = vec![Cmd::RawBatchGet(get); 128];
    commands[120] = Cmd::RawPut(put(&context, 5 * MIB));
    let data = batch(commands);
    let streams = (0..4).map(async |_| {
        let mut connection = Http2::connect(cluster.stores[0].address(), 2, WINDOW).await;
        if let Some(port) = forwarded_port {
            connection.authority = port.to_owned();
        }
        connection.call(BATCH, data.clone()).await
    });
    let ends = join_all(streams).await;
    assert!(ends.iter().all(|end| end.code() == Code::Ok), "{ends:?}");
    assert_memory(&cluster.stores[0], 384).await;
}

/// A cluster with [`RULES`], its unrestricted client, and the address and region of its store.
struct Restricted {
    certs: Certificates,
    client: Client,
    store: String,
    context: Option<Context>,
    cluster: Cluster,
}

impl Restricted {
    async fn start(disk: Option<&Disk>) -> Restricted {
        let store_args = &["--reserve-disk-bytes=134217728"];
        let mut cluster = Cluster::prepare(&Layout { stores: 1, store_args, ..Layout::separate() });
        let certs = Certificates::for_cluster(&mut cluster, RULES);
        assert_eq!(certs.run("", "", "cert create . --client reader,shop").0, 0);
        if let Some(disk) = disk {
            cluster.stores[0].data_dir = disk.data_dir();
        }
        cluster.processes().for_each(ServerProcess::start);
        let client = certs.client("client", &cluster.endpoints).await;
        client.put("ready", "").await.expect("the store serves");
        let (store, context) = only_region(&client).await;
        Restricted { certs, client, store, context, cluster }
    }

    async fn open(&self, name: &str, client_id: u64) -> Option<Written> {
        let request = OpenSessionRequest { context: self.context.clone(), client_id };
        let mut store = KvClient::new(self.certs.channel(name, &self.store));
        store.open_session(request).await.expect("an answer").into_inner().result?.result
    }

    /// Sets `key` to the number of the request if it has the number of the one before.
    async fn count(&self, name: &str, key: &'static str, sequence: u64) -> Option<Written> {
        let request = CompareAndSwapRequest {
            context: self.context.clone(),
            session: Some(Session { client_id: 7, sequence }),
            key: key.into(),
            expected: (sequence > 1).then(|| (sequence - 1).to_string().into()),
            value: sequence.to_string().into(),
            ..Default::default()
        };
        let mut store = KvClient::new(self.certs.channel(name, &self.store));
        store.compare_and_swap(request).await.expect("an answer").into_inner().result?.result
    }

    /// Has a rollback record of 8 KB written for a transaction that never was.
    async fn roll_back(&self, store: &mut TikvClient<Channel>) -> CheckTxnStatusResponse {
        let now = self.client.timestamp().await.expect("a timestamp");
        let request = CheckTxnStatusRequest {
            context: self.context.clone(),
            primary_key: vec![b'k'; 8000].into(),
            lock_ts: now,
            current_ts: now,
            rollback_if_not_exist: true,
            ..Default::default()
        };
        store.kv_check_txn_status(request).await.expect("an answer").into_inner()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restricted_client_that_guesses_the_id_of_a_session_gets_its_own() {
    let mut cluster = Restricted::start(None).await;
    let swapped = |previous: Option<&'static str>| {
        let previous = previous.map(Bytes::from);
        Some(Written::Swapped(flotillapb::write_result::Swapped { swapped: true, previous }))
    };
    cluster.open("client", 7).await;
    cluster.count("client", "bank/pin", 1).await;
    assert_eq!(cluster.count("client", "bank/pin", 2).await, swapped(Some("1")));
    let unknown = flotillapb::write_result::SessionExpired { client_id: 7 };
    assert_eq!(cluster.count("shop", "shop/a", 2).await, Some(Written::SessionExpired(unknown)));
    cluster.open("shop", 7).await;
    for _attempt in 0..2 {
        assert_eq!(cluster.count("shop", "shop/a", 1).await, swapped(None));
    }
    cluster.count("shop", "shop/a", 3).await;
    assert_eq!(cluster.count("client", "bank/pin", 3).await, swapped(Some("2")));

    let endpoint = &cluster.cluster.endpoints[0];
    assert_eq!(cluster.certs.run("admin", endpoint, "region split mmmmmmmmmm").0, 0);
    let first_end = async || Some(cluster.client.regions().await.ok()?.remove(0).0.end_key);
    wait_for_async("the split", async || first_end().await.filter(|end| end.starts_with(b"m")))
        .await;
    cluster.context = only_region(&cluster.client).await.1;
    let refusal = wait_for_async("an answer", async || cluster.open("shop", 8).await).await;
    assert!(format!("{refusal:?}").contains("the region holds no key"), "{refusal:?}");
    let shop = cluster.certs.client("shop", &cluster.cluster.endpoints).await;
    shop.append("shop/b", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_has_few_rollback_records_written() {
    let cluster = Restricted::start(None).await;
    let mut reader = TikvClient::new(cluster.certs.channel("reader", &cluster.store));
    let mut writer = TikvClient::new(cluster.certs.channel("client", &cluster.store));
    let mut written = 0;
    while cluster.roll_back(&mut reader).await.region_error.is_none() {
        written += 1;
        assert!(written < 1000, "the reader has no limit");
    }
    assert!(written >= 100, "{written}");
    for _ in 0..2 * written {
        assert_eq!(cluster.roll_back(&mut writer).await.region_error, None);
    }
    assert!(cluster.cluster.stores[0].log().contains("bytes of rollback records"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_has_hardly_any_rollback_records_written_on_a_full_disk() {
    let Some(disk) = Disk::new() else { return };
    let cluster = Restricted::start(Some(&disk)).await;
    let mut reader = TikvClient::new(cluster.certs.channel("reader", &cluster.store));
    disk.fill(80 << 20);
    let writer = TikvClient::new(cluster.certs.channel("client", &cluster.store));
    let write = put(&cluster.context, 1);
    let refusal = async || {
        writer.clone().raw_put(write.clone()).await.ok()?.into_inner().region_error?.disk_full
    };
    wait_for_async("a full disk", refusal).await;
    assert_eq!(cluster.roll_back(&mut reader).await.region_error, None, "reads go on");
    let mut errors = Vec::new();
    for _ in 0..20 {
        errors.extend(cluster.roll_back(&mut reader).await.region_error);
    }
    assert!(
        errors.len() > 10 && errors.iter().all(|error| error.disk_full.is_some()),
        "{errors:?}"
    );
    let check = CheckTxnStatusRequest {
        context: cluster.context.clone(),
        primary_key: "k".into(),
        lock_ts: cluster.client.timestamp().await.unwrap(),
        ..Default::default()
    };
    let unknown = reader.kv_check_txn_status(check).await.unwrap().into_inner();
    assert!(unknown.error.unwrap().txn_not_found.is_some(), "a check that writes nothing goes on");
}
