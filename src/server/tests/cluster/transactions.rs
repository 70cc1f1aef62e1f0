//! Transactional requests over replicated regions: commit timestamps after leader changes,
//! deadlocks across stores.

use bytes::Bytes;
use proto::codec::encode;
use proto::flotillapb::add_operator_request::{Split, Wish as OperatorRequest};
use proto::kvrpcpb::*;
use proto::pdpb::TsoRequest;
use proto::pdpb::pd_client::PdClient;
use raftstore::ReadMode;
use server::Config;

use crate::harness::{Cluster, eventually};
use crate::scheduling::{add_operator, transfer_leader};

impl Cluster {
    /// A timestamp from the scheduler.
    async fn timestamp(&self) -> u64 {
        eventually("a timestamp", async || {
            let mut pd = PdClient::connect(format!("http://{}", self.scheduler())).await.ok()?;
            let request = TsoRequest { header: self.header(), count: 1, ..Default::default() };
            let answers = pd.tso(tokio_stream::iter([request])).await.ok()?;
            let timestamp = answers.into_inner().message().await.ok()??.timestamp?;
            Some(((timestamp.physical as u64) << 18) | timestamp.logical as u64)
        })
        .await
    }

    /// Prewrites one key with async commit; returns its `min_commit_ts`.
    pub(crate) async fn prewrite_async(&self, key: &'static [u8], start_version: u64) -> u64 {
        self.at_leader(&encode(key), async |mut client, context| {
            let mutation = Mutation {
                key: Bytes::from_static(key),
                value: Bytes::from_static(b"value"),
                ..Default::default()
            };
            let request = PrewriteRequest {
                context,
                mutations: vec![mutation],
                primary_lock: Bytes::from_static(key),
                start_version,
                lock_ttl: 3_000,
                use_async_commit: true,
                ..Default::default()
            };
            let response = client.kv_prewrite(request).await.ok()?.into_inner();
            assert_eq!(response.errors, vec![]);
            response.region_error.is_none().then_some(response.min_commit_ts)
        })
        .await
    }

    async fn read_at(&self, key: &'static [u8], version: u64) -> GetResponse {
        self.at_leader(&encode(key), async |mut client, context| {
            let request =
                GetRequest { context, key: Bytes::from_static(key), version, ..Default::default() };
            let response = client.kv_get(request).await.ok()?.into_inner();
            response.region_error.is_none().then_some(response)
        })
        .await
    }

    async fn lock(&self, key: &'static [u8], start_version: u64) -> PessimisticLockResponse {
        self.at_leader(&encode(key), async |mut client, context| {
            let op = Op::PessimisticLock as i32;
            let key_bytes = Bytes::from_static(key);
            let mutation = Mutation { op, key: key_bytes.clone(), ..Default::default() };
            let resource_group_tag = key_bytes.clone();
            let request = PessimisticLockRequest {
                context: context.map(|context| Context { resource_group_tag, ..context }),
                mutations: vec![mutation],
                primary_lock: key_bytes,
                start_version,
                for_update_ts: start_version,
                lock_ttl: 20_000,
                wait_timeout: 1_500,
                ..Default::default()
            };
            let response = client.kv_pessimistic_lock(request).await.ok()?.into_inner();
            response.region_error.is_none().then_some(response)
        })
        .await
    }
}

async fn write_and_read(settings: Config) {
    let cluster = Cluster::start_with(3, settings).await;
    let start = cluster.timestamp().await;
    let commit_version = cluster.prewrite_async(b"k", start).await;
    assert!(commit_version > start);
    let later = cluster.timestamp().await;
    let met = cluster.read_at(b"k", later).await.error.and_then(|error| error.locked);
    assert!(met.is_some_and(|lock| lock.use_async_commit && lock.lock_version == start));
    cluster
        .at_leader(&encode(b"k"), async |mut client, context| {
            let request = CommitRequest {
                context,
                start_version: start,
                keys: vec![Bytes::from_static(b"k")],
                commit_version,
                ..Default::default()
            };
            let response = client.kv_commit(request).await.ok()?.into_inner();
            assert_eq!(response.error, None);
            response.region_error.is_none().then_some(())
        })
        .await;
    assert!(cluster.read_at(b"k", commit_version - 1).await.not_found);
    assert_eq!(&cluster.read_at(b"k", commit_version).await.value[..], b"value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_values_are_read() {
    write_and_read(Config::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_values_are_read_by_lease() {
    let raftstore = raftstore::Config { reads: ReadMode::Lease, ..Default::default() };
    write_and_read(Config { raftstore, ..Config::default() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_commits_above_the_reads_of_the_old_one() {
    let mut cluster = Cluster::start(3).await;
    let early = cluster.timestamp().await;
    let read_ts = cluster.timestamp().await;
    assert!(cluster.read_at(b"k", read_ts).await.not_found);
    let stored = encode(b"k");
    let old = cluster.leader(&stored).await;
    cluster.stop(old).await;
    eventually("another store leads", async || {
        (cluster.leader(&stored).await != old).then_some(())
    })
    .await;
    let min_commit_ts = cluster.prewrite_async(b"k", early).await;
    assert!(min_commit_ts > read_ts, "{min_commit_ts} is not later than the read at {read_ts}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deadlock_across_two_stores_is_detected() {
    let cluster = Cluster::start(3).await;
    let left: &'static [u8] = b"apple";
    let right: &'static [u8] = b"zebra";
    let left_key = encode(left);
    let region_id = cluster.context(&left_key).await.unwrap().region_id;
    add_operator(&cluster, OperatorRequest::Split(Split { region_id, keys: vec![encode(b"m")] }))
        .await;
    let right_key = encode(right);
    eventually("two regions", async || {
        (cluster.context(&right_key).await?.region_id != region_id).then_some(())
    })
    .await;
    let keeps = cluster.leader(&right_key).await;
    let other = cluster.ids().into_iter().find(|id| *id != keeps).unwrap();
    transfer_leader(&cluster, &left_key, other).await;
    // Either transaction may get the deadlock error. Rarely, a wait times out before the deadlock
    // is detected: then try again.
    let deadlock = eventually("one transaction gets the deadlock", async || {
        let [first, second] = [cluster.timestamp().await, cluster.timestamp().await];
        for (key, start) in [(left, first), (right, second)] {
            if !cluster.lock(key, start).await.errors.is_empty() {
                return None;
            }
        }
        let (one, two) = tokio::join!(cluster.lock(right, first), cluster.lock(left, second));
        for (start, keys) in [(first, [left, right]), (second, [left, right])] {
            release(&cluster, start, keys).await;
        }
        let errors = one.errors.iter().chain(&two.errors);
        errors.into_iter().find_map(|error| error.deadlock.clone())
    })
    .await;
    assert_eq!(deadlock.wait_chain.len(), 2);
    for wait in deadlock.wait_chain {
        assert_eq!(wait.resource_group_tag, wait.key, "`lock` tags a request with its key");
    }
}

async fn release(cluster: &Cluster, start_version: u64, keys: [&'static [u8]; 2]) {
    for key in keys {
        cluster
            .at_leader(&encode(key), async |mut client, context| {
                let request = PessimisticRollbackRequest {
                    context,
                    start_version,
                    for_update_ts: start_version,
                    keys: vec![Bytes::from_static(key)],
                };
                let response = client.kv_pessimistic_rollback(request).await.ok()?.into_inner();
                response.region_error.is_none().then_some(())
            })
            .await;
    }
}
