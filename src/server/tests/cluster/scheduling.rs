//! Stores carry out the scheduler's operators, and keep serving without a scheduler.

use bytes::Bytes;
use proto::flotillapb::AddOperatorRequest;
use proto::flotillapb::add_operator_request::{Split, TransferLeader, Wish as OperatorRequest};
use proto::flotillapb::operations_client::OperationsClient;
use proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest};
use server::Config;

use crate::harness::{Cluster, eventually};

pub(crate) async fn add_operator(cluster: &Cluster, request: OperatorRequest) {
    let accepted = async || try_add_operator(cluster, request.clone()).await;
    eventually("the scheduler accepts the operator", accepted).await;
}

/// Returns `None` if the scheduler rejects the operator.
async fn try_add_operator(cluster: &Cluster, request: OperatorRequest) -> Option<()> {
    let url = format!("http://{}", cluster.scheduler());
    let mut client = OperationsClient::connect(url).await.ok()?;
    let request = AddOperatorRequest { header: cluster.header(), wish: Some(request) };
    let answer = client.add_operator(request).await.ok()?.into_inner();
    answer.header.is_some_and(|header| header.error.is_none()).then_some(())
}

/// Transfers leadership of a key's region to a store.
pub(crate) async fn transfer_leader(cluster: &Cluster, key: &[u8], to_store_id: u64) {
    eventually("the leader is on the requested store", async || {
        let context = cluster.context(key).await?;
        if context.peer?.store_id == to_store_id {
            return Some(());
        }
        let region_id = context.region_id;
        // The scheduler rejects it while another operator is running, so repeat until the leader is
        // right.
        try_add_operator(
            cluster,
            OperatorRequest::TransferLeader(TransferLeader { region_id, to_store_id }),
        )
        .await;
        None
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn split_and_leader_transfer_operators_are_carried_out() {
    let cluster = Cluster::start(3).await;
    let left = Bytes::from_static(b"apple");
    let right = Bytes::from_static(b"zebra");
    for key in [&left, &right] {
        let key = key.clone();
        let value = Bytes::from_static(b"1");
        cluster.put(RawPutRequest { key, value, ..Default::default() }).await;
    }
    let old = cluster.context(&left).await;
    let region_id = old.as_ref().unwrap().region_id;
    let keys = vec![proto::codec::encode(b"m")];
    add_operator(&cluster, OperatorRequest::Split(Split { region_id, keys })).await;
    let new = eventually("two regions", async || {
        let context = cluster.context(&right).await?;
        (context.region_id != region_id).then_some(context)
    })
    .await;
    // A client with the old region gets both new ones in one response.
    let error = cluster
        .at_leader(&left, async |mut client, context| {
            let peer = context?.peer;
            let context = old.clone().map(|old| Context { peer, ..old });
            let get = RawGetRequest { context, key: left.clone(), ..Default::default() };
            let error =
                client.raw_get(get).await.ok()?.into_inner().region_error.expect("it is old");
            error.epoch_not_match
        })
        .await;
    let mut returned: Vec<u64> = error.current_regions.iter().map(|region| region.id).collect();
    returned.sort_unstable();
    let mut parts = vec![region_id, new.region_id];
    parts.sort_unstable();
    assert_eq!(returned, parts);
    assert!(cluster.counter_sum("splits").await >= 1);

    let leader = cluster.leader(&left).await;
    let other = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    transfer_leader(&cluster, &left, other).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_serve_and_report_an_unreachable_scheduler() {
    let settings = Config { store_heartbeat_ms: 50, ..Config::default() };
    let mut cluster = Cluster::start_with(1, settings).await;
    let context = cluster.context(b"k").await;
    let store = cluster.ids()[0];
    let reachable = "flotilla_scheduler_reachable 1";
    eventually("the scheduler is reported reachable", async || {
        cluster.http(store, "/metrics").await.contains(reachable).then_some(())
    })
    .await;
    cluster.stop_scheduler();
    eventually("the scheduler is reported unreachable", async || {
        let metrics = cluster.http(store, "/metrics").await;
        metrics.contains("flotilla_scheduler_reachable 0").then_some(())
    })
    .await;
    let mut client = cluster.client(store).await;
    let key = Bytes::from_static(b"k");
    let value = Bytes::from_static(b"1");
    let put = RawPutRequest { context: context.clone(), key, value, ..Default::default() };
    assert_eq!(client.raw_put(put).await.unwrap().into_inner().region_error, None);
    let get = RawGetRequest { context, key: Bytes::from_static(b"k"), ..Default::default() };
    assert_eq!(&client.raw_get(get).await.unwrap().into_inner().value[..], b"1");
    assert!(cluster.http(store, "/readyz").await.starts_with("HTTP/1.1 200"));
}
