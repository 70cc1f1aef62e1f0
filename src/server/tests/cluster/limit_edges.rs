//! Writes at the edges of the limits in `docs/reference/limits.md`, with tiny and with huge rows:
//! they reach all replicas, and one byte or key more is refused with the limit.

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine, KeyRange};
use futures::stream;
use proto::codec::encode;
use proto::flotillapb::add_operator_request::{MovePeer, Wish as OperatorRequest};
use proto::kvrpcpb::{
    ApiVersion, CommitRequest, Context, KvPair, Mutation, PrewriteRequest, RawBatchPutRequest,
};
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX, WRITE_BYTES_MAX};
use proto::tikvpb::BatchCommandsRequest;
use proto::tikvpb::batch_commands_request::{Request, request};
use proto::tikvpb::batch_commands_response::response;

use crate::clients::connect;
use crate::harness::{Cluster, eventually};
use crate::scheduling::add_operator;

const MUTATIONS_MAX: usize = 131_072;

fn rows(prefix: char, count: usize, key_bytes: usize, value_bytes: usize) -> Vec<(Bytes, Bytes)> {
    let value = Bytes::from(vec![b'v'; value_bytes]);
    let digits = key_bytes - 1;
    (0..count).map(|n| (format!("{prefix}{n:0digits$}").into(), value.clone())).collect()
}

/// Sends a `RawBatchPut` in `BatchCommands`, as client-go does. Returns its error.
async fn batch_put(cluster: &Cluster, rows: &[(Bytes, Bytes)], version: ApiVersion) -> String {
    let pair = |(key, value)| KvPair { key, value, ..KvPair::default() };
    let put = async |mut client: proto::tikvpb::tikv_client::TikvClient<_>, context: Option<_>| {
        let context = Some(Context { api_version: version.into(), ..context? });
        let pairs = rows.iter().cloned().map(pair).collect();
        let put = RawBatchPutRequest { context, pairs, ..Default::default() };
        let requests = vec![Request { cmd: Some(request::Cmd::RawBatchPut(put)) }];
        let batch = BatchCommandsRequest { requests, request_ids: vec![1] };
        let responses = client.batch_commands(stream::iter([batch])).await.unwrap();
        let message = responses.into_inner().message().await.unwrap()?;
        let response::Cmd::RawBatchPut(put) = message.responses[0].cmd.clone()? else { panic!() };
        match put.region_error {
            Some(error) => error.raft_entry_too_large.map(|_| error.message),
            None => Some(put.error),
        }
    };
    cluster.at_leader(&rows[0].0, put).await
}

/// Prewrites and commits with one unary call each. Returns the error.
async fn transact(cluster: &Cluster, rows: &[(Bytes, Bytes)]) -> String {
    let client = connect(cluster).await;
    let primary = &rows[0].0;
    let start_version = client.timestamp().await.unwrap();
    let route = encode(primary);
    let mutation = |(key, value)| Mutation { key, value, ..Mutation::default() };
    let error = cluster.at_leader(&route, async |mut store, context| {
        let mutations = rows.iter().cloned().map(mutation).collect();
        let primary_lock = primary.clone();
        let request = PrewriteRequest {
            context,
            mutations,
            primary_lock,
            start_version,
            ..Default::default()
        };
        let response = store.kv_prewrite(request).await.unwrap().into_inner();
        match response.region_error {
            Some(error) => error.raft_entry_too_large.map(|_| error.message),
            None => Some(response.errors.iter().map(|error| error.abort.clone()).collect()),
        }
    });
    let error: String = error.await;
    if !error.is_empty() {
        return error;
    }
    let commit_version = client.timestamp().await.unwrap();
    let commit = cluster.at_leader(&route, async |mut store, context| {
        let keys = rows.iter().map(|(key, _)| key.clone()).collect();
        let request =
            CommitRequest { context, keys, start_version, commit_version, ..Default::default() };
        let response = store.kv_commit(request).await.unwrap().into_inner();
        match response.region_error {
            Some(error) => error.raft_entry_too_large.map(|_| error.message),
            None => Some(response.error.map(|error| format!("{error:?}")).unwrap_or_default()),
        }
    });
    commit.await
}

/// Waits until each of these stores has `expected` commit records.
async fn committed_on(cluster: &Cluster, stores: &[u64], expected: usize) {
    let count = |store| {
        let snapshot = cluster.engine(store).snapshot();
        let mut iter = snapshot.iter(Cf::Write, KeyRange::all());
        let first = iter.seek_to_first().unwrap().then_some(());
        std::iter::successors(first, |()| iter.next().unwrap().then_some(())).count()
    };
    let has_all = async || stores.iter().all(|id| count(*id) == expected).then_some(());
    eventually("every replica has the rows", has_all).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_rows_at_the_limits_are_replicated_by_the_log_and_by_snapshots() {
    let mut cluster = Cluster::start(3).await;
    // A lock holds its key and the primary, and the value is stored under the key again: the log
    // entry has 25 MiB.
    let mut long_keys = rows('a', WRITE_BYTES_MAX / 8192, 8192 - 256, 256);
    let mut largest = rows('b', 1, KEY_BYTES_MAX, VALUE_BYTES_MAX);
    largest.extend(rows('c', 1, 8, WRITE_BYTES_MAX - VALUE_BYTES_MAX - KEY_BYTES_MAX - 8));
    for rows in [&mut long_keys, &mut largest] {
        assert_eq!(transact(&cluster, rows).await, "");
        assert_eq!(batch_put(&cluster, rows, ApiVersion::V1).await, "");
        rows.push(("d".into(), Bytes::new()));
        assert!(transact(&cluster, rows).await.contains("8388609 bytes; the limit is 8388608"));
        let error = batch_put(&cluster, rows, ApiVersion::V1).await;
        assert!(error.contains("8388609 bytes, the limit is 8388608"), "{error}");
    }
    assert_eq!(batch_put(&cluster, &rows('r', 1, 7279, 1), ApiVersion::V2).await, "");
    let error = batch_put(&cluster, &rows('r', 1, 7280, 1), ApiVersion::V2).await;
    assert!(error.contains("7280 bytes, the limit is 7279"), "{error}");
    committed_on(&cluster, &cluster.ids(), 1026).await;
    let region_id = cluster.region(b"a").await.0.id;
    let from_store_id = cluster.ids()[0];
    let to_store_id = cluster.start_copy(MemEngine::new()).await.unwrap();
    let moved = MovePeer { region_id, from_store_id, to_store_id };
    add_operator(&cluster, OperatorRequest::MovePeer(moved)).await;
    committed_on(&cluster, &[to_store_id], 1026).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_of_the_most_mutations_is_written_with_two_requests() {
    let cluster = Cluster::start(1).await;
    let mut tiny = rows('a', MUTATIONS_MAX + 1, 24, 40);
    assert!(transact(&cluster, &tiny).await.contains("131073 of them; the limit is 131072"));
    tiny.pop();
    assert_eq!(transact(&cluster, &tiny).await, "");
    committed_on(&cluster, &cluster.ids(), MUTATIONS_MAX).await;
}
