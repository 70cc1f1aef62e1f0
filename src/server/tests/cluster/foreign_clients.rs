//! What only TiKV's own clients ask of a store.

use bytes::Bytes;
use client::{RawCf, ScanOptions};
use futures::stream;
use proto::codec;
use proto::kvrpcpb::{CommitRequest, Context, Mutation, PrewriteRequest};
use proto::kvrpcpb::{RawGetRequest, RawPutRequest};
use proto::tikvpb::BatchCommandsRequest;
use proto::tikvpb::batch_commands_request::{Request, request::Cmd};

use crate::clients::connect;
use crate::harness::{Cluster, eventually};

fn put(key: &'static str) -> RawPutRequest {
    RawPutRequest { key: key.into(), value: "v".into(), ..Default::default() }
}

fn get(context: Option<Context>) -> RawGetRequest {
    RawGetRequest { context, key: "k".into(), ..Default::default() }
}

fn forwarded<T>(message: T, target: &str) -> tonic::Request<T> {
    let mut call = tonic::Request::new(message);
    call.metadata_mut().insert("tikv-forwarded-host", target.parse().unwrap());
    call
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_forwards_calls_to_stores_of_its_cluster_only() {
    let cluster = Cluster::start(3).await;
    let other = Cluster::start(1).await;
    cluster.put(put("k")).await;
    let value = eventually("the leader answers through a follower", async || {
        let context = cluster.context(b"k").await?;
        let leader = context.peer?.store_id;
        let follower = cluster.ids().into_iter().find(|id| *id != leader)?;
        let call = forwarded(get(Some(context)), &cluster.address(leader).to_string());
        let found = cluster.client(follower).await.raw_get(call).await.unwrap().into_inner();
        let error = found.region_error.as_ref();
        assert!(error.is_none_or(|error| error.not_leader.is_some()), "{error:?}");
        error.is_none().then(|| found.value.clone())
    });
    assert_eq!(value.await, "v");

    let from = cluster.ids()[0];
    let to = cluster.ids()[1];
    let call = forwarded(get(None), &cluster.address(to).to_string());
    let found = cluster.client(from).await.raw_get(call).await.unwrap().into_inner();
    assert_eq!(found.value, "v", "a plain call needs no region");

    let requests = vec![Request { cmd: Some(Cmd::GetHealthFeedback(Default::default())) }];
    let batches = stream::iter([BatchCommandsRequest { requests, request_ids: vec![1] }]);
    let call = forwarded(batches, &cluster.address(to).to_string());
    let mut responses = cluster.client(from).await.batch_commands(call).await.unwrap().into_inner();
    let feedback = responses.message().await.unwrap().unwrap().health_feedback;
    assert_eq!(feedback.unwrap().store_id, to, "client-go forwards its streams");

    let call = forwarded(get(None), &other.address(other.ids()[0]).to_string());
    let refusal = cluster.client(cluster.ids()[0]).await.raw_get(call).await.unwrap_err();
    assert!(refusal.message().contains("is no store of this cluster"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_answers_a_read_that_was_meant_for_a_follower() {
    let cluster = Cluster::start(3).await;
    cluster.put(put("k")).await;
    let (region, _) = cluster.region(b"k").await;
    let found = cluster.at_leader(b"k", async |mut client, context| {
        let context = context?;
        let peer = region.peers.iter().find(|peer| Some(**peer) != context.peer).copied();
        let read = get(Some(Context { peer, replica_read: true, ..context }));
        let found = client.raw_get(read).await.ok()?.into_inner();
        found.region_error.as_ref().is_none_or(|error| error.not_leader.is_none()).then_some(found)
    });
    let found = found.await;
    assert_eq!((found.region_error, &found.value[..]), (None, &b"v"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_empty_raw_key_is_stored_scanned_and_restored() {
    let cluster = Cluster::start(1).await;
    cluster.put(put("")).await;
    cluster.put(put("k")).await;
    assert_eq!(cluster.get(b"").await.value, "v");
    let client = connect(&cluster).await;
    let keys = async |reverse| {
        let rows = client.scan(ScanOptions { reverse, ..Default::default() }).collect().await;
        rows.unwrap().into_iter().map(|(key, _)| key).collect::<Vec<_>>()
    };
    assert_eq!(keys(false).await, ["", "k"]);
    assert_eq!(keys(true).await, ["k", ""]);
    let entry = client::Entry { key: Bytes::new(), value: "restored".into(), expires_at_ms: 0 };
    client.put_entries(RawCf::Default, &[entry]).await.unwrap();
    assert_eq!(cluster.get(b"").await.value, "restored");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_states_its_api_version() {
    let cluster = Cluster::start(1).await;
    let page = cluster.http(cluster.ids()[0], "/config").await;
    assert!(page.contains(r#"{"storage":{"api-version":1,"enable-ttl":true}}"#), "{page}");
}

/// The store fails while it writes the commit, which may have reached its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_of_unknown_outcome_gets_no_region_error() {
    for is_streamed in [false, true] {
        let cluster = Cluster::start(1).await;
        let id = cluster.ids()[0];
        let client = connect(&cluster).await;
        let start_version = client.timestamp().await.unwrap();
        let key = codec::encode(b"k");
        let context = cluster.at_leader(&key, async |mut store, context| {
            let prewrite = PrewriteRequest {
                context: context.clone(),
                mutations: vec![Mutation { key: "k".into(), ..Default::default() }],
                primary_lock: "k".into(),
                start_version,
                ..Default::default()
            };
            let locked = store.kv_prewrite(prewrite).await.ok()?.into_inner();
            locked.region_error.is_none().then_some(context)
        });
        let commit = CommitRequest {
            context: context.await,
            start_version,
            keys: vec!["k".into()],
            commit_version: client.timestamp().await.unwrap(),
            ..Default::default()
        };
        let mut store = cluster.client(id).await;
        cluster.engine(id).fail_next_sync("disk on fire");
        if is_streamed {
            let requests = vec![Request { cmd: Some(Cmd::Commit(commit)) }];
            let batch = BatchCommandsRequest { requests, request_ids: vec![1] };
            let ended = async {
                store.batch_commands(stream::iter([batch])).await?.into_inner().message().await
            };
            ended.await.expect_err("the stream ends with a status");
        } else {
            store.kv_commit(commit).await.expect_err("the call ends with a status");
        }
    }
}
