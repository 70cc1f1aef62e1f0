//! A client with a prefix meets the locks of transactions that also have keys outside it.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error, Settings, TxnOptions};
use proto::keyspb::keys_client::KeysClient;
use proto::keyspb::mutation::Kind;
use proto::keyspb::{self, Add, Range, ReadRequest, WatchRequest};
use proto::kvrpcpb::*;
use proto::limits::KEY_BYTES_MAX;
use proto::tikvpb::tikv_client::TikvClient;
use tonic::transport::Channel;

use crate::harness::certificates::Certificates;
use crate::harness::{Cluster, Layout, ServerProcess, patient, wait_for_async};

const RULES: &str = "servers = ['store']\nadmins = ['admin']\nclients.shop.prefix = 'shop/'\n\
                     clients.viewer = { prefix = 'shop/', read_only = true }";
const HOUR_MS: u64 = 3_600_000;

/// How far a transaction has come. It writes 1 to keys under `shop/` and `ledger/`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Holder {
    PrimaryCommitted,
    Prewritten,
    PrimaryNotPrewritten,
    Pessimistic,
    AsyncWithForeignPrimary,
    /// The key that the client meets is the primary.
    AsyncWithForeignSecondary,
    /// The primary is another key under `shop/`.
    AsyncWithBothSecondaries,
    AsyncWithMissingSecondary,
}

/// Each holder, and whether it counts as committed once its client has died.
const HOLDERS: [(Holder, bool); 8] = [
    (Holder::PrimaryCommitted, true),
    (Holder::Prewritten, false),
    (Holder::PrimaryNotPrewritten, false),
    (Holder::Pessimistic, false),
    (Holder::AsyncWithForeignPrimary, true),
    (Holder::AsyncWithForeignSecondary, true),
    (Holder::AsyncWithBothSecondaries, true),
    (Holder::AsyncWithMissingSecondary, false),
];

/// One node, with `ledger/` and `shop/` in different regions.
struct Shared {
    cluster: Cluster,
    certs: Certificates,
    admin: Client,
    shop: Client,
    viewer: Client,
}

impl Shared {
    async fn start() -> Shared {
        let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::default() });
        let certs = Certificates::for_cluster(&mut cluster, RULES);
        assert_eq!(certs.run("", "", "cert create . --client shop,viewer").0, 0);
        cluster.processes().for_each(ServerProcess::start);
        let admin = certs.client("admin", &cluster.endpoints).await;
        admin.put("ready", "").await.expect("the cluster serves");
        let (code, text) = certs.run("admin", &cluster.endpoints[0], "region split --txn m --wait");
        assert_eq!(code, 0, "{text}");
        let shop = certs.client("shop", &cluster.endpoints).await;
        let viewer = certs.client("viewer", &cluster.endpoints).await;
        Shared { cluster, certs, admin, shop, viewer }
    }

    fn channel(&self, name: &str) -> Channel {
        self.certs.channel(name, &self.cluster.endpoints[0])
    }

    fn tikv(&self, name: &str) -> TikvClient<Channel> {
        TikvClient::new(self.channel(name))
    }

    async fn now(&self) -> u64 {
        self.admin.timestamp().await.expect("a timestamp")
    }

    /// The context of a key's region, once that serves.
    async fn context(&self, key: &Bytes) -> Option<Context> {
        let serving = async || {
            let mut regions = self.admin.regions().await.ok()?.into_iter();
            let (region, _) = regions.find(|(it, _)| it.contains(&proto::codec::encode(key)))?;
            let region_epoch = region.region_epoch;
            let context =
                Some(Context { region_id: region.id, region_epoch, ..Default::default() });
            let key = key.clone();
            let probe = MvccGetByKeyRequest { context: context.clone(), key, below: 0 };
            let found = self.tikv("admin").mvcc_get_by_key(probe).await.ok()?.into_inner();
            found.region_error.is_none().then_some(context)
        };
        wait_for_async("a leader", serving).await
    }

    /// Leaves a lock on `own`. Only the primary lives for `ttl_ms`, as after heartbeats. Returns
    /// the start timestamp and the primary.
    async fn hold(&self, holder: Holder, own: &Bytes, ttl_ms: u64) -> (u64, Bytes) {
        let start_ts = self.now().await;
        let foreign = Bytes::from(format!("ledger/{start_ts}"));
        let (keys, use_async_commit) = match holder {
            Holder::AsyncWithForeignPrimary => (vec![foreign, own.clone()], true),
            Holder::AsyncWithForeignSecondary | Holder::AsyncWithMissingSecondary => {
                (vec![own.clone(), foreign], true)
            }
            Holder::AsyncWithBothSecondaries => {
                (vec![format!("shop/other/{start_ts}").into(), own.clone(), foreign], true)
            }
            _ => (vec![foreign, own.clone()], false),
        };
        let sent = match holder {
            Holder::PrimaryNotPrewritten => &keys[1..],
            Holder::AsyncWithMissingSecondary => &keys[..1],
            _ => &keys,
        };
        for key in sent {
            let is_primary = *key == keys[0];
            let put = Mutation { key: key.clone(), value: "1".into(), ..Default::default() };
            let prewrite = PrewriteRequest {
                context: self.context(key).await,
                mutations: vec![put],
                primary_lock: keys[0].clone(),
                start_version: start_ts,
                min_commit_ts: start_ts + 1,
                lock_ttl: if is_primary { ttl_ms } else { 1 },
                use_async_commit,
                secondaries: if is_primary && use_async_commit { keys[1..].into() } else { vec![] },
                ..Default::default()
            };
            self.lock(prewrite, holder == Holder::Pessimistic).await;
        }
        if holder == Holder::PrimaryCommitted {
            self.commit(start_ts, &keys[0]).await;
        }
        (start_ts, keys[0].clone())
    }

    async fn lock(&self, mut prewrite: PrewriteRequest, is_pessimistic: bool) {
        let mut tikv = self.tikv("admin");
        if !is_pessimistic {
            let is_async = prewrite.use_async_commit;
            let done = tikv.kv_prewrite(prewrite).await.expect("a response").into_inner();
            assert_eq!((done.region_error, done.errors), (None, vec![]));
            return assert_eq!(done.min_commit_ts > 0, is_async);
        }
        prewrite.mutations[0].set_op(Op::PessimisticLock);
        let lock = PessimisticLockRequest {
            context: prewrite.context,
            mutations: prewrite.mutations,
            primary_lock: prewrite.primary_lock,
            start_version: prewrite.start_version,
            for_update_ts: prewrite.start_version,
            lock_ttl: prewrite.lock_ttl,
            ..Default::default()
        };
        let done = tikv.kv_pessimistic_lock(lock).await.expect("a response").into_inner();
        assert_eq!((done.region_error, done.errors), (None, vec![]));
    }

    async fn commit(&self, start_version: u64, key: &Bytes) {
        let commit = CommitRequest {
            context: self.context(key).await,
            keys: vec![key.clone()],
            start_version,
            commit_version: self.now().await,
            ..Default::default()
        };
        let done = self.tikv("admin").kv_commit(commit).await.expect("a response").into_inner();
        assert_eq!((done.region_error, done.error), (None, None));
    }

    /// Leaves the lock of each dead holder under `shop/NAME/`. Returns the keys, and whether each
    /// has a value.
    async fn dead_holders(&self, name: &str) -> Vec<(Bytes, bool)> {
        let mut keys = Vec::new();
        for (holder, is_committed) in HOLDERS {
            let key = Bytes::from(format!("shop/{name}/{holder:?}"));
            self.hold(holder, &key, 1).await;
            keys.push((key, is_committed));
        }
        keys
    }

    /// The lock of a key as `shop` sees it.
    async fn shown_lock(&self, key: &Bytes) -> LockInfo {
        let scan = ScanLockRequest {
            context: self.context(key).await,
            max_version: u64::MAX,
            start_key: key.clone(),
            end_key: proto::keys::successor(key),
            limit: 1,
        };
        let found = self.tikv("shop").kv_scan_lock(scan).await.expect("a response").into_inner();
        found.locks.into_iter().next().expect("the lock is there")
    }
}

async fn get(client: &Client, key: &Bytes) -> Option<Bytes> {
    let snapshot = client.snapshot(client.timestamp().await.expect("a timestamp"));
    snapshot.get(key).await.expect("the key is read")
}

async fn put(client: &Client, key: &Bytes, options: TxnOptions) -> Result<u64, Error> {
    let mut txn = client.begin(options).await?;
    txn.put(key, "2").await?;
    txn.commit().await
}

fn prefix(prefix: &'static str) -> Range {
    Range { prefix: Some(prefix.into()), ..Range::default() }
}

fn committed(keys: Vec<(Bytes, bool)>) -> Vec<Bytes> {
    let mut keys = Vec::from_iter(keys.into_iter().filter_map(|(key, has)| has.then_some(key)));
    keys.sort();
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restricted_client_gets_past_foreign_locks_and_ends_no_live_transaction() {
    let shared = Shared::start().await;
    the_library_resolves_dead_holders(&shared).await;
    the_api_resolves_dead_holders(&shared).await;
    commands_resolve_dead_holders(&shared).await;
    a_reader_passes_a_live_holder(&shared).await;
    for (holder, _) in HOLDERS {
        if ![Holder::PrimaryCommitted, Holder::PrimaryNotPrewritten].contains(&holder) {
            a_live_holder_stays_and_is_hidden(&shared, holder).await;
        }
    }
}

async fn the_library_resolves_dead_holders(shared: &Shared) {
    for (name, client) in [("get", &shared.shop), ("view", &shared.viewer)] {
        for (key, is_committed) in shared.dead_holders(name).await {
            assert_eq!(get(client, &key).await.is_some(), is_committed, "{key:?}");
        }
    }
    for (name, options) in [("put", TxnOptions::optimistic()), ("lock", TxnOptions::pessimistic())]
    {
        for (key, _) in shared.dead_holders(name).await {
            // The holder may turn out to have committed after this transaction has begun.
            match put(&shared.shop, &key, options).await {
                Err(Error::Conflict(_)) => put(&shared.shop, &key, options).await,
                outcome => outcome,
            }
            .expect("the key is written");
        }
    }
    // Its stand-in is longer than any key.
    let longest = Bytes::from(format!("{:x<KEY_BYTES_MAX$}", "shop/"));
    shared.hold(Holder::PrimaryCommitted, &longest, 1).await;
    assert!(get(&shared.shop, &longest).await.is_some());
}

async fn the_api_resolves_dead_holders(shared: &Shared) {
    let mut shop = KeysClient::new(shared.channel("shop"));
    let mut viewer = KeysClient::new(shared.channel("viewer"));
    let read = |name| ReadRequest { ranges: vec![prefix(name)], ..Default::default() };

    let expected = committed(shared.dead_holders("read").await);
    let page = viewer.read(read("shop/read/")).await.expect("a page").into_inner();
    assert_eq!(Vec::from_iter(page.rows.into_iter().map(|row| row.key)), expected);

    let mut keys = shared.dead_holders("add").await;
    keys.sort();
    let add = |(key, _): &(Bytes, bool)| keyspb::Mutation {
        kind: Some(Kind::Add(Add { key: key.clone(), amount: 1 })),
    };
    let mutations = keys.iter().map(add).collect();
    shop.commit(keyspb::CommitRequest { mutations, ..Default::default() }).await.expect("a commit");
    let rows = shop.read(read("shop/add/")).await.expect("a page").into_inner().rows;
    let sums = keys.iter().map(|(_, is_committed)| if *is_committed { "2" } else { "1" });
    assert!(rows.iter().map(|row| row.value()).eq(sums.map(str::as_bytes)), "{rows:?}");

    // The watch delivers the last key only when it has got past all earlier locks.
    let mut expected = committed(shared.dead_holders("watch").await);
    expected.push("shop/watch/last".into());
    put(&shared.admin, &"shop/watch/last".into(), TxnOptions::optimistic()).await.expect("a put");
    let watch = WatchRequest { range: Some(prefix("shop/watch/")), after: page.at };
    let mut watch = viewer.watch(watch).await.expect("a stream").into_inner();
    let mut changed = Vec::new();
    while changed.last() != expected.last() {
        let response = watch.message().await.expect("no status").expect("a response");
        changed.extend(response.changes.into_iter().map(|row| row.key));
    }
    changed.sort();
    assert_eq!(changed, expected);
}

async fn commands_resolve_dead_holders(shared: &Shared) {
    let run = |args| shared.certs.run("viewer", &shared.cluster.endpoints[0], args);
    let count = committed(shared.dead_holders("count").await).len();
    let (code, text) = run("count --txn --prefix shop/count/");
    assert_eq!((code, text.trim()), (0, &*count.to_string()));

    shared.dead_holders("backup").await;
    let (code, text) = run("backup save part --prefix shop/backup/");
    assert_eq!(code, 0, "{text}");
}

async fn a_reader_passes_a_live_holder(shared: &Shared) {
    let key = Bytes::from("shop/pushed");
    let (start_ts, primary) = shared.hold(Holder::Prewritten, &key, HOUR_MS).await;
    let before = shared.viewer.snapshot(shared.now().await);
    assert_eq!(before.get(&key).await.expect("it does not wait"), None);
    shared.commit(start_ts, &primary).await;
    assert_eq!(before.get(&key).await.expect("the read is repeatable"), None);
    assert_eq!(get(&shared.viewer, &key).await.expect("a value"), "1");
}

async fn a_live_holder_stays_and_is_hidden(shared: &Shared, holder: Holder) {
    let key = Bytes::from(format!("shop/live/{holder:?}"));
    let (lock_ts, primary) = shared.hold(holder, &key, HOUR_MS).await;
    let hasty =
        shared.shop.with_settings(Settings { budget: Duration::from_millis(200), ..patient() });
    // On a busy machine, the budget may end before the lock is met.
    let blocked = async || match put(&hasty, &key, TxnOptions::optimistic()).await {
        Err(Error::Timeout { .. } | Error::Unreachable(_) | Error::Undetermined(_)) => None,
        outcome => Some(outcome),
    };
    let error = wait_for_async("an answer", blocked).await.expect_err("the key is locked");
    assert!(matches!(error, Error::Locked { .. }), "{holder:?}: {error}");

    // These requests would end the transaction if a stand-in were taken for its primary.
    let lock = shared.shown_lock(&key).await;
    assert_ne!(lock.primary_lock, key, "client-go would never resolve it");
    let context = shared.context(&key).await;
    let check = CheckTxnStatusRequest {
        context: context.clone(),
        primary_key: lock.primary_lock.clone(),
        lock_ts,
        current_ts: u64::MAX,
        rollback_if_not_exist: true,
        force_sync_commit: !lock.use_async_commit,
        ..Default::default()
    };
    let mut tikv = shared.tikv("shop");
    let status = tikv.kv_check_txn_status(check).await.expect("a response").into_inner();
    assert_eq!(status.lock_ttl, HOUR_MS, "{holder:?}: {status:?}");
    let stand_in = lock.primary_lock.clone();
    let cleanup = CleanupRequest { context, key: stand_in, start_version: lock_ts, current_ts: 0 };
    let cleanup = tikv.kv_cleanup(cleanup).await.expect("a response").into_inner();
    assert!(cleanup.error.as_ref().is_some_and(|error| error.locked.is_some()), "{cleanup:?}");

    let shown = format!("{error} {lock:?} {status:?} {cleanup:?}");
    assert!(!shown.contains("ledger"), "{shown}");
    for key in [key, primary] {
        let history = shared.admin.mvcc(key, None).await.expect("a history");
        assert_eq!(history.lock.map(|lock| lock.start_ts), Some(lock_ts), "{holder:?}");
    }
}
