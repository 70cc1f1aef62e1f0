//! What servers, admins, clients and restricted clients may do.

use bytes::Bytes;
use client::{Client, TxnOptions};
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::transport_client::TransportClient;
use proto::flotillapb::{ConfigItem, ConfigRequest};
use proto::kvrpcpb::*;
use proto::pdpb::PutStoreRequest;
use proto::pdpb::pd_client::PdClient;
use proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;
use tonic::Code;

use crate::harness::certificates::Certificates;
use crate::harness::{Playground, command, wait_for_async};

const RULES: &str = "servers = ['store', 'scheduler']\nadmins = ['admin']\n\
                     clients.reader.read_only = true\nclients.shop.prefix = 'shop/'\n";

fn start(dir: &TempDir, schedulers: &str) -> (Playground, Certificates) {
    let certs = Certificates(dir.path().join("data/certs"));
    std::fs::create_dir_all(&certs.0).expect("a directory");
    std::fs::write(certs.0.join("access.toml"), RULES).expect("a file");
    let playground =
        Playground::start(dir.path(), &["--tls", "--stores=1", "--schedulers", schedulers]);
    assert_eq!(certs.run("", "", "cert create . --client reader,shop").0, 0);
    (playground, certs)
}

/// The address of the only store, and the context of the only region.
pub(crate) async fn only_region(client: &Client) -> (String, Option<Context>) {
    let (region, _) = client.regions().await.expect("regions").remove(0);
    let store = client.store(region.peers[0].store_id.into()).await.expect("an answer");
    let (region_id, region_epoch, peer) = (region.id, region.region_epoch, Some(region.peers[0]));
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
        ("store ls", "", "reader"),
        ("config set gc_life_ms=70000", "client reader", "admin"),
        ("balance pause", "client", "admin"),
        ("store label 1 zone=a", "client", "admin"),
        ("region check --all", "client", "admin"),
        ("region split mmmmmmmmmm", "client", "admin"),
    ] {
        for name in refused.split_whitespace() {
            let (code, text) = certs.run(name, &playground.endpoints[0], args);
            assert!(code == 1 && text.contains("permission denied"), "{name}: {args}: {text}");
        }
        let (code, text) = certs.run(allowed, &playground.endpoints[0], args);
        assert_eq!(code, 0, "{allowed}: {args}: {text}");
    }
    let found = command(dir.path()).args(["get", "other"]).output().unwrap();
    assert!(found.status.success(), "it finds the playground and its certificates: {found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_need_their_role_at_every_server_and_changed_rules_apply_to_open_connections() {
    let dir = tempfile::tempdir().unwrap();
    let (playground, certs) = start(&dir, "3");
    let client = certs.client("client", &playground.endpoints).await;
    let (store, _) = only_region(&client).await;
    let mut refusals = Vec::new();
    for address in playground.endpoints.iter().chain([&store]) {
        let mut transport = TransportClient::new(certs.channel("admin", address));
        refusals.push(transport.raft(futures::stream::empty()).await.unwrap_err());
    }
    for address in &playground.endpoints {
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
    let reader = certs.client("reader", &playground.endpoints).await;
    let (store, context) = only_region(&reader).await;
    let tikv = |name| TikvClient::new(certs.channel(name, &store));
    // Commits the primary key only, as a client does that crashes.
    let half_commit = async |primary: &'static str, secondary: &'static str| {
        let start_version = reader.timestamp().await.unwrap();
        let put = |key| Mutation { key: Bytes::from(key), value: "v".into(), ..Default::default() };
        let (mutations, primary_lock) = (vec![put(primary), put(secondary)], primary.into());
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
        let (keys, commit_version) = (vec![primary.into()], reader.timestamp().await.unwrap());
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
    let (primary_key, current_ts) = ("shop/b".into(), u64::MAX);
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

    let shop = certs.client("shop", &playground.endpoints).await;
    let mut txn = shop.begin(TxnOptions::pessimistic()).await.unwrap();
    txn.put("shop/d", "w").await.unwrap();
    txn.commit().await.unwrap();
    let mut txn = shop.begin(TxnOptions::optimistic()).await.unwrap();
    txn.put("other", "w").await.unwrap();
    assert!(txn.commit().await.unwrap_err().to_string().contains("within the prefix"));
}
