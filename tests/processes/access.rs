//! What servers, admins, clients and restricted clients may do.
//!
//! With `BIN_BEHIND_PORT`, which `make forwarded-port` sets, all calls pass one forwarded port.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use client::{Client, TxnOptions};
use proto::cluster_version::VersionReport;
use proto::flotillapb::HistoryRequest;
use proto::flotillapb::history_request::{GatewayReport, OpenBreak};
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::transport_client::TransportClient;
use proto::flotillapb::{ConfigItem, ConfigRequest};
use proto::kvrpcpb::*;
use proto::pdpb::PutStoreRequest;
use proto::pdpb::pd_client::PdClient;
use proto::tikvpb::BatchCommandsRequest;
use proto::tikvpb::batch_commands_request::{self, request::Cmd};
use proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;
use tonic::Code;
use tonic::transport::Channel;

use crate::harness::certificates::Certificates;
use crate::harness::commands::text;
use crate::harness::{Playground, command, wait_for_async};

const RULES: &str = "servers = ['store', 'scheduler']\nadmins = ['admin']\n\
                     read_write = ['client']\n\
                     clients.reader.read_only = true\nclients.shop.prefix = 'shop/'\n";

/// A playground, and how the clients reach it.
enum Reached {
    Directly(Box<Playground>),
    ThroughPort { process: Child, port: String },
}

impl Reached {
    fn through_port(dir: &Path, args: &[&str]) -> Reached {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/support/behind-port");
        let mut command = Command::new(script);
        command.args(["playground", "--with-parent", "--port=0", "--print=json", "--data-dir"]);
        command.arg(dir.join("data")).args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("the script starts");
        let mut line = String::new();
        BufReader::new(process.stdout.take().expect("a pipe")).read_line(&mut line).expect("text");
        let report: serde_json::Value = serde_json::from_str(&line).expect("a report");
        Reached::ThroughPort { process, port: text(&report["endpoints"][0]).to_owned() }
    }

    fn endpoints(&self) -> &[String] {
        match self {
            Reached::Directly(playground) => &playground.endpoints,
            Reached::ThroughPort { port, .. } => std::slice::from_ref(port),
        }
    }

    /// Like [`only_region`], with the address at which TiKV's clients call the store.
    async fn only_region(&self, client: &Client) -> (String, Option<Context>) {
        let (store, context) = only_region(client).await;
        match self {
            Reached::Directly(_) => (store, context),
            Reached::ThroughPort { port, .. } => {
                assert!(!client.scheduler().security().is_direct(), "only tunnels lead there");
                (port.clone(), context)
            }
        }
    }
}

impl Drop for Reached {
    fn drop(&mut self) {
        if let Reached::ThroughPort { process, .. } = self {
            // This closes the playground's stdin, which ends it.
            let _ = process.wait();
        }
    }
}

fn start(dir: &TempDir, nodes: &str) -> (Reached, Certificates) {
    let certs = Certificates(dir.path().join("data/certs"));
    std::fs::create_dir_all(&certs.0).expect("a directory");
    std::fs::write(certs.0.join("access.toml"), RULES).expect("a file");
    let args = ["--tls", "--nodes", nodes];
    let playground = match std::env::var_os("BIN_BEHIND_PORT") {
        Some(_) => Reached::through_port(dir.path(), &args),
        None => Reached::Directly(Box::new(Playground::start(dir.path(), &args))),
    };
    assert_eq!(certs.run("", "", "cert create . --client reader,shop").0, 0);
    (playground, certs)
}

/// The address of the only store, and the context of the only region.
pub(crate) async fn only_region(client: &Client) -> (String, Option<Context>) {
    let (region, _) = client.regions().await.expect("regions").remove(0);
    let store = client.store(region.peers[0].store_id.into()).await.expect("an answer");
    let region_id = region.id;
    let region_epoch = region.region_epoch;
    let peer = Some(region.peers[0]);
    let context = Context { region_id, region_epoch, peer, ..Context::default() };
    (store.expect("a store").address, Some(context))
}

#[test]
fn commands_need_their_rights() {
    let dir = tempfile::tempdir().unwrap();
    let (playground, certs) = start(&dir, "1");
    for (args, refused, allowed) in [
        ("put other v", "reader shop", "client"),
        ("put shop/a v", "reader", "shop"),
        ("put shop/a v --plain-writes", "reader", "shop"),
        ("mput shop/b v shop0 v", "reader shop", "client"),
        ("append other v", "reader shop", "client"),
        ("incr counter", "reader shop", "client"),
        ("incr shop/counter", "reader", "shop"),
        ("incr shop/counter", "reader", "shop"),
        ("expire shop/counter 1h", "reader", "shop"),
        ("cas counter 1 --delete", "reader shop", "client"),
        ("cas shop/counter 2 --delete", "reader", "shop"),
        ("put shop/t v --txn", "reader", "shop"),
        ("count --prefix shop/none", "", "shop"),
        ("watch --prefix shop --limit 1", "shop", "reader"),
        ("watch --limit 1 --from 2020-01-01T00:00:00Z", "shop", "reader"),
        ("watch --prefix shop/ --limit 1 --from 2020-01-01T00:00:00Z", "", "shop"),
        ("del-range --prefix shop/ --yes --txn", "reader", "shop"),
        ("get other", "shop", "reader"),
        ("mget shop/a other", "shop", "reader"),
        ("scan", "shop", "reader"),
        ("scan --at now", "shop", "reader"),
        ("scan --prefix shop/ --reverse", "", "shop"),
        ("scan --prefix shop/ --at now", "", "shop"),
        ("backup save all", "shop", "reader"),
        ("backup save part --prefix shop/", "", "shop"),
        ("del-range --prefix sho --yes", "reader shop", "client"),
        ("del-range --prefix shop/ --yes", "reader", "shop"),
        ("backup restore part", "reader shop", "client"),
        ("get shop/a", "", "shop"),
        ("config get", "", "reader"),
        ("gc status", "", "reader"),
        ("gc barriers set dump", "reader shop", "client"),
        ("gc barriers set reader/dump", "", "reader"),
        ("store ls", "", "reader"),
        ("config set gc_life_ms=70000", "client reader", "admin"),
        ("balance pause", "client", "admin"),
        ("store label 1 zone=a", "client", "admin"),
        ("compact", "client reader", "admin"),
        ("region check --all", "client", "admin"),
        ("region split mmmmmmmmmm", "client", "admin"),
    ] {
        for name in refused.split_whitespace() {
            let (code, text) = certs.run(name, &playground.endpoints()[0], args);
            assert!(code == 1 && text.contains("permission denied"), "{name}: {args}: {text}");
        }
        let (code, text) = certs.run(allowed, &playground.endpoints()[0], args);
        assert_eq!(code, 0, "{allowed}: {args}: {text}");
    }
    if let Reached::Directly(_) = playground {
        let found = command(dir.path()).args(["get", "other"]).output().unwrap();
        assert!(found.status.success(), "it finds the playground and its certificates: {found:?}");
    }
}

/// A restricted client registers and sees only its own gateways, also through a forwarding member.
async fn check_rights_to_history(certs: &Certificates, schedulers: &[String]) {
    let client = certs.client("client", schedulers).await;
    let header = Some(proto::pdpb::RequestHeader { cluster_id: client.cluster_id(), sender_id: 0 });
    let gateway = |prefix: &'static str| {
        let report =
            GatewayReport { prefix: prefix.into(), address: "g:1".into(), ..Default::default() };
        HistoryRequest { header, gateway: Some(report), ..Default::default() }
    };
    client.history(gateway("etcd/")).await.expect("it may use all keys");
    let loss = HistoryRequest { open: Some(OpenBreak::default()), ..Default::default() };
    for address in schedulers {
        let mut shop = OperationsClient::new(certs.channel("shop", address));
        let own = VersionReport::own(None).attach_to(gateway("shop/etcd/"));
        let seen = shop.history(own).await.expect("it is within the prefix");
        assert_eq!(seen.into_inner().registrations.unwrap_or_default().gateways.len(), 1);
        for refused in [gateway("etcd/"), loss.clone()] {
            assert_eq!(
                shop.history(refused).await.expect_err("a refusal").code(),
                Code::PermissionDenied
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_need_their_role_at_every_server_and_changed_rules_apply_to_open_connections() {
    let dir = tempfile::tempdir().unwrap();
    let (playground, certs) = start(&dir, "3");
    let client = certs.client("client", playground.endpoints()).await;
    let (store, _) = playground.only_region(&client).await;
    let mut refusals = Vec::new();
    for address in playground.endpoints().iter().chain([&store]) {
        let mut transport = TransportClient::new(certs.channel("admin", address));
        refusals.push(transport.raft(futures::stream::empty()).await.unwrap_err());
    }
    for address in playground.endpoints() {
        let mut pd = PdClient::new(certs.channel("admin", address));
        refusals.push(pd.put_store(PutStoreRequest::default()).await.unwrap_err());
        let set = ConfigRequest { header: None, set: vec![ConfigItem::default()] };
        let mut operations = OperationsClient::new(certs.channel("client", address));
        refusals.push(operations.config(set).await.unwrap_err());
    }
    let mut tikv = TikvClient::new(certs.channel("client", &store));
    refusals
        .push(tikv.unsafe_destroy_range(UnsafeDestroyRangeRequest::default()).await.unwrap_err());
    assert!(refusals.iter().all(|status| status.code() == Code::PermissionDenied), "{refusals:?}");

    let page = certs.security("admin").get(&playground.endpoints()[0], "/flotilla/roll/1").await;
    assert!(page.unwrap_err().to_string().contains("permission denied"));

    check_rights_to_history(&certs, playground.endpoints()).await;

    client.put("k", "v").await.unwrap();
    let rules = format!("{RULES}clients.client.read_only = true");
    std::fs::write(certs.0.join("access.toml"), rules).unwrap();
    let refused =
        async || client.put("k", "v").await.err().filter(|e| e.to_string().contains("read-only"));
    wait_for_async("a refusal", refused).await;
    assert_eq!(client.get("k").await.unwrap().unwrap(), "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restricted_client_gets_past_locks_but_cannot_undo_a_commit() {
    let dir = tempfile::tempdir().unwrap();
    let (playground, certs) = start(&dir, "1");
    let reader = certs.client("reader", playground.endpoints()).await;
    let (store, context) = playground.only_region(&reader).await;
    let tikv = |name| TikvClient::new(certs.channel(name, &store));
    // Commits the primary key only, as a client does that crashes.
    let half_commit = async |primary: &'static str, secondary: &'static str| {
        let start_version = reader.timestamp().await.unwrap();
        let put = |key| Mutation { key: Bytes::from(key), value: "v".into(), ..Default::default() };
        let mutations = vec![put(primary), put(secondary)];
        let primary_lock = primary.into();
        let prewrite = PrewriteRequest {
            context: context.clone(),
            mutations,
            primary_lock,
            start_version,
            ..Default::default()
        };
        assert_ne!(
            tikv("reader").kv_prewrite(prewrite.clone()).await.unwrap().get_ref().errors,
            []
        );
        assert_eq!(tikv("shop").kv_prewrite(prewrite).await.unwrap().get_ref().errors, []);
        let keys = vec![primary.into()];
        let commit_version = reader.timestamp().await.unwrap();
        let commit = CommitRequest {
            context: context.clone(),
            keys,
            start_version,
            commit_version,
            ..Default::default()
        };
        assert_eq!(tikv("shop").kv_commit(commit).await.unwrap().get_ref().error, None);
        start_version
    };
    let lock_ts = half_commit("shop/a", "shop/b").await;
    let primary_key = "shop/b".into();
    let current_ts = u64::MAX;
    let expire = CheckTxnStatusRequest {
        context: context.clone(),
        primary_key,
        lock_ts,
        current_ts,
        ..Default::default()
    };
    assert!(tikv("reader").kv_check_txn_status(expire).await.unwrap().get_ref().error.is_some());
    let roll_back = ResolveLockRequest {
        context: context.clone(),
        start_version: lock_ts,
        ..Default::default()
    };
    assert_eq!(tikv("reader").kv_resolve_lock(roll_back).await.unwrap().get_ref().error, None);
    half_commit("shop/c", "shop/d").await;
    let txn = reader.begin(TxnOptions::optimistic()).await.unwrap();
    for key in ["shop/b", "shop/d"] {
        assert_eq!(txn.get(key).await.unwrap().unwrap(), "v");
    }

    let shop = certs.client("shop", playground.endpoints()).await;
    let mut txn = shop.begin(TxnOptions::pessimistic()).await.unwrap();
    txn.put("shop/d", "w").await.unwrap();
    txn.commit().await.unwrap();
    let mut txn = shop.begin(TxnOptions::optimistic()).await.unwrap();
    txn.put("other", "w").await.unwrap();
    assert!(txn.commit().await.unwrap_err().to_string().contains("within the prefix"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_of_a_key_shows_a_restricted_client_no_key_outside_its_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let (playground, certs) = start(&dir, "1");
    let client = certs.client("client", playground.endpoints()).await;
    let mut txn = client.begin(TxnOptions::pessimistic()).await.unwrap();
    txn.put("billing/secret", "1").await.unwrap();
    txn.put("shop/n", "1").await.unwrap();
    let (store, context) = playground.only_region(&client).await;
    for (name, primary) in [("client", "billing/secret"), ("shop", "")] {
        let context = context.clone();
        let request = MvccGetByKeyRequest { context, key: "shop/n".into(), ..Default::default() };
        let mut tikv = TikvClient::new(certs.channel(name, &store));
        let history = tikv.mvcc_get_by_key(request).await.unwrap().into_inner().info.unwrap();
        assert_eq!(history.lock.unwrap().primary, primary, "{name}");
    }
}

/// A cluster of one region, for requests as TiKV's clients send them.
struct Fixture {
    certs: Certificates,
    client: Client,
    store: String,
    context: Option<Context>,
    playground: Reached,
    _dir: TempDir,
}

impl Fixture {
    async fn start() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let (playground, certs) = start(&dir, "1");
        let client = certs.client("client", playground.endpoints()).await;
        let (store, context) = playground.only_region(&client).await;
        Fixture { certs, client, store, context, playground, _dir: dir }
    }

    fn tikv(&self, name: &str) -> TikvClient<Channel> {
        TikvClient::new(self.certs.channel(name, &self.store))
    }

    async fn now(&self) -> u64 {
        self.client.timestamp().await.expect("a timestamp")
    }

    /// Sends one request on a stream, and waits for its response.
    async fn batch(&self, name: &str, cmd: Cmd) {
        let requests = vec![batch_commands_request::Request { cmd: Some(cmd) }];
        let batch = BatchCommandsRequest { requests, request_ids: vec![1] };
        let stream = self.tikv(name).batch_commands(futures::stream::iter([batch])).await;
        stream.expect("a stream").get_mut().message().await.expect("a response");
    }

    /// Prewrites `keys`; `txn` has the other fields.
    async fn prewrite(&self, keys: &[&str], txn: &PrewriteRequest) {
        let context = self.context.clone();
        let mutations = mutations(Op::Put, keys);
        let request = PrewriteRequest { context, mutations, ..txn.clone() };
        let response = self.tikv("client").kv_prewrite(request).await.expect("a response");
        assert_eq!(
            (&response.get_ref().errors, &response.get_ref().region_error),
            (&vec![], &None)
        );
    }

    async fn begin(&self, primary: &'static str, lock_ttl: u64) -> PrewriteRequest {
        let primary_lock = primary.into();
        let start_version = self.now().await;
        PrewriteRequest { primary_lock, start_version, lock_ttl, ..Default::default() }
    }

    async fn locked_keys(&self) -> Vec<Bytes> {
        let context = self.context.clone();
        let max_version = u64::MAX;
        let scan = ScanLockRequest { context, max_version, ..Default::default() };
        let found = self.tikv("client").kv_scan_lock(scan).await.expect("a response");
        found.into_inner().locks.into_iter().map(|lock| lock.key).collect()
    }
}

fn mutations(op: Op, keys: &[&str]) -> Vec<Mutation> {
    let keys = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes()));
    keys.map(|key| Mutation { op: op.into(), key, value: "v".into(), ..Default::default() })
        .collect()
}

const HOUR_MS: u64 = 3_600_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_client_cleans_up_primary_keys_only() {
    let f = Fixture::start().await;
    let txn = f.begin("a", HOUR_MS).await;
    f.prewrite(&["a", "b"], &txn).await;
    let request = |key: &'static str, start_version, current_ts| CleanupRequest {
        context: f.context.clone(),
        key: key.into(),
        start_version,
        current_ts,
    };
    let cleanup = async |request| f.tikv("reader").kv_cleanup(request).await.unwrap().into_inner();
    let start_version = txn.start_version;
    let commit_version = f.now().await;
    let alive = cleanup(request("a", start_version, commit_version)).await;
    assert!(alive.error.unwrap().locked.is_some());
    let context = f.context.clone();
    let keys = vec!["a".into()];
    let commit =
        CommitRequest { context, keys, start_version, commit_version, ..Default::default() };
    f.batch("client", Cmd::Commit(commit)).await;
    assert_eq!(cleanup(request("a", start_version, 0)).await.commit_version, commit_version);
    assert!(cleanup(request("b", start_version, 0)).await.error.is_some());
    f.batch("reader", Cmd::Cleanup(request("b", start_version, 0))).await;

    let abandoned = f.begin("c", HOUR_MS).await;
    f.prewrite(&["c"], &abandoned).await;
    assert_eq!(cleanup(request("c", abandoned.start_version, 0)).await, CleanupResponse::default());
    assert_eq!(f.locked_keys().await, ["b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_client_rolls_back_an_async_commit_only_if_it_fell_back() {
    let f = Fixture::start().await;
    let reader = f.certs.client("reader", f.playground.endpoints()).await;
    for (primary, secondary, is_committed) in [("a", "b", false), ("c", "d", true)] {
        let mut txn = f.begin(primary, 1).await;
        txn.use_async_commit = true;
        txn.secondaries = vec![secondary.into()];
        f.prewrite(&[primary], &txn).await;
        txn.use_async_commit = is_committed;
        txn.secondaries = Vec::new();
        f.prewrite(&[secondary], &txn).await;
        if is_committed {
            let forced = CheckTxnStatusRequest {
                context: f.context.clone(),
                primary_key: primary.into(),
                lock_ts: txn.start_version,
                current_ts: u64::MAX,
                force_sync_commit: true,
                ..Default::default()
            };
            f.tikv("reader").kv_check_txn_status(forced).await.unwrap();
        }
        let read = reader.begin(TxnOptions::optimistic()).await.unwrap();
        for key in [secondary, primary] {
            assert_eq!(read.get(key).await.unwrap().is_some(), is_committed, "{key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restricted_client_resolves_a_lock_behind_many_others() {
    let f = Fixture::start().await;
    let keys: Vec<_> = (0..proto::limits::SCAN_LIMIT_MAX).map(|n| format!("a{n}")).collect();
    let large = f.begin("a0", HOUR_MS).await;
    for keys in keys.iter().map(String::as_str).collect::<Vec<_>>().chunks(1024) {
        f.prewrite(keys, &large).await;
    }
    let abandoned = f.begin("b", 0).await;
    f.prewrite(&["b"], &abandoned).await;
    let context = f.context.clone();
    let start_version = abandoned.start_version;
    let resolve = ResolveLockRequest { context, start_version, ..Default::default() };
    f.batch("reader", Cmd::ResolveLock(resolve)).await;
    assert_eq!(f.locked_keys().await.len(), keys.len());
}

/// client-go sends this request when a write meets an abandoned pessimistic lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_without_keys_releases_the_locks_within_the_prefix() {
    let f = Fixture::start().await;
    let start_version = f.now().await;
    let for_update_ts = f.now().await;
    for on_stream in [true, false] {
        let lock = PessimisticLockRequest {
            context: f.context.clone(),
            mutations: mutations(Op::PessimisticLock, &["shop", "shop/", "shop/a", "shop0"]),
            primary_lock: "shop/".into(),
            start_version,
            for_update_ts,
            lock_ttl: HOUR_MS,
            ..Default::default()
        };
        f.batch("client", Cmd::PessimisticLock(lock)).await;
        assert_eq!(f.locked_keys().await.len(), 4);
        let context = f.context.clone();
        let keys = Vec::new();
        let all = PessimisticRollbackRequest { context, start_version, for_update_ts, keys };
        match on_stream {
            true => f.batch("shop", Cmd::PessimisticRollback(all)).await,
            false => drop(f.tikv("shop").kv_pessimistic_rollback(all).await.unwrap()),
        }
        assert_eq!(f.locked_keys().await, ["shop", "shop0"]);
    }
}

/// client-java never sends the end of a scan.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_without_an_end_stops_at_the_end_of_the_prefix() {
    let f = Fixture::start().await;
    let mut txn = f.client.begin(TxnOptions::optimistic()).await.unwrap();
    for key in ["shop", "shop/a", "shop0"] {
        f.client.put(key, "v").await.unwrap();
        txn.put(key, "v").await.unwrap();
    }
    txn.commit().await.unwrap();
    let keys = |pairs: Vec<KvPair>| pairs.into_iter().map(|pair| pair.key).collect::<Vec<_>>();
    let raw = async |start: &'static str, reverse| {
        let context = f.context.clone();
        let start_key = start.into();
        let scan = RawScanRequest { context, start_key, reverse, limit: 9, ..Default::default() };
        f.tikv("shop").raw_scan(scan).await.unwrap().into_inner()
    };
    assert_eq!(keys(raw("shop/", false).await.kvs), ["shop/a"]);
    for (start, reverse) in [("", false), ("shop", false), ("shop0", false), ("shop/z", true)] {
        assert!(raw(start, reverse).await.region_error.is_some(), "{start}");
    }
    let context = f.context.clone();
    let start_key = "shop/".into();
    let version = f.now().await;
    let scan = ScanRequest { context, start_key, version, limit: 9, ..Default::default() };
    assert_eq!(keys(f.tikv("shop").kv_scan(scan).await.unwrap().into_inner().pairs), ["shop/a"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_of_api_version_2_does_not_reach_the_key_after_the_prefix() {
    let f = Fixture::start().await;
    f.client.put("shop0", "v").await.unwrap();
    let api_version = ApiVersion::V2.into();
    let context = f.context.clone().map(|context| Context { api_version, ..context });
    let start_key = "shop/".into();
    let end_key = "shop0".into();
    let delete = RawDeleteRangeRequest { context, start_key, end_key, ..Default::default() };
    f.tikv("shop").raw_delete_range(delete).await.unwrap();
    assert!(f.client.get("shop0").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_does_not_take_a_store_that_refuses_it_for_stopped() {
    let f = Fixture::start().await;
    let (store, _) = only_region(&f.client).await;
    for args in ["recover show", &format!("scheduler recover --stores {store}")] {
        let (_, text) = f.certs.run("client", &f.playground.endpoints()[0], args);
        assert!(text.contains("permission denied") && !text.contains("answer"), "{args}: {text}");
    }
}
