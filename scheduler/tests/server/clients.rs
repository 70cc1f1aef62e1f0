//! Requests as TiKV's clients for Go and Java send them.

use std::sync::Arc;

use bytes::Bytes;
use engine::mem::MemEngine;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest, RangeResponse};
use proto::metapb;
use proto::pdpb::{self, ErrorType};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::group::Group;
use crate::service::Fixture;

const SAFE_POINT: &str = "/tidb/store/gcworker/saved_safe_point";

/// A connection as etcd's clientv3 3.5 makes it: the authority is the host without its port.
async fn etcd_channel(url: &str) -> Channel {
    let endpoint = Endpoint::from_shared(url.to_owned()).unwrap();
    endpoint.origin("http://127.0.0.1".parse().unwrap()).connect().await.unwrap()
}

/// Reads a key, or a range, with clientv3's metadata.
async fn range(channel: Channel, key: &str, end: &[u8]) -> Result<RangeResponse, Status> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let range_end = Bytes::copy_from_slice(end);
    let mut request = Request::new(RangeRequest { key, range_end, ..Default::default() });
    request.metadata_mut().insert("client-api-version", "3.5.2".parse().unwrap());
    Ok(KvClient::new(channel).range(request).await?.into_inner())
}

async fn advance(pd: &mut pdpb::pd_client::PdClient<Channel>, header: pdpb::RequestHeader) {
    let dc_location = "global".into();
    let tso =
        pdpb::TsoRequest { header: Some(header), count: 1, dc_location, ..Default::default() };
    pd.tso(tokio_stream::iter([tso])).await.unwrap().into_inner().message().await.unwrap();
    let update = pdpb::UpdateGcSafePointRequest { header: Some(header), safe_point: 4_242 };
    let reached = pd.update_gc_safe_point(update).await.unwrap().into_inner().new_safe_point;
    assert_eq!(reached, 4_242);
}

#[tokio::test]
async fn client_go_reads_the_safe_point_as_from_etcd() {
    let mut fixture = Fixture::start(&Arc::new(MemEngine::new())).await;
    let channel = etcd_channel(&fixture.url).await;
    let first = range(channel.clone(), SAFE_POINT, b"").await.unwrap();
    assert_eq!(first.kvs[0].value, "0");
    let header = fixture.header().unwrap();
    advance(&mut fixture.pd, header).await;
    let found = range(channel.clone(), SAFE_POINT, b"").await.unwrap();
    assert_eq!(
        (&found.kvs[0].key[..], &found.kvs[0].value[..]),
        (SAFE_POINT.as_bytes(), &b"4242"[..])
    );
    let answered = found.header.unwrap();
    assert_eq!((answered.cluster_id, answered.member_id), (fixture.cluster_id, 1));
    assert!(answered.raft_term > 0 && answered.revision > first.header.unwrap().revision);
    let prefix = range(channel.clone(), "/tidb/store/", b"/tidb/store0").await.unwrap();
    assert_eq!(prefix.kvs, found.kvs);
    assert!(range(channel.clone(), "/tidb/server/minstartts", b"").await.unwrap().kvs.is_empty());

    let list = MemberListRequest { linearizable: true };
    let members = ClusterClient::new(channel.clone()).member_list(list).await.unwrap().into_inner();
    assert_eq!(members.members.len(), 1);
    assert_eq!(members.members[0].client_ur_ls, [fixture.url.clone()]);

    // A client that names no port may be behind a forwarded one, so the relay answers it.
    let relayed = range(channel, "health", b"").await.unwrap_err();
    assert!(relayed.message().contains("has no gateway"), "{relayed}");
    let channel = Channel::from_shared(fixture.url.clone()).unwrap().connect_lazy();
    let probe = range(channel.clone(), "health", b"").await.unwrap_err();
    assert!(probe.message().contains("`flotilla etcd` serves"), "{probe}");
    let put = KvClient::new(channel).put(PutRequest::default()).await.unwrap_err();
    assert_eq!(put.code(), Code::Unimplemented);
    assert!(put.message().contains("only answers reads"), "{put}");
    fixture.stop().await;
}

#[tokio::test]
async fn any_member_answers_the_safe_point_and_region_lookups() {
    let group = Group::start(3).await;
    let header = group.header().await.unwrap();
    let follower = group.followers().await[0];
    advance(&mut group.pd(follower), header).await;
    for at in 0..3 {
        let channel = etcd_channel(&format!("http://{}", group.address(at))).await;
        let found = range(channel.clone(), SAFE_POINT, b"").await.unwrap();
        assert_eq!(found.kvs[0].value, "4242", "member {at}");
        let members = ClusterClient::new(channel).member_list(MemberListRequest::default()).await;
        assert_eq!(members.unwrap().into_inner().members.len(), 3);
        let query = pdpb::QueryRegionRequest { header: Some(header), ..Default::default() };
        let answers = group.pd(at).query_region(tokio_stream::iter([query])).await.unwrap();
        let answer = answers.into_inner().message().await.unwrap().unwrap();
        assert_eq!(answer.header.unwrap().error.unwrap().r#type(), ErrorType::NotBootstrapped);
    }
}

#[tokio::test]
async fn newer_clients_read_and_change_the_gc_state() {
    let mut fixture = Fixture::start(&Arc::new(MemEngine::new())).await;
    let header = fixture.header();
    advance(&mut fixture.pd, header.unwrap()).await;
    let keyspace_scope = Some(pdpb::KeyspaceScope { keyspace_id: u32::MAX });
    let barrier = pdpb::SetGcBarrierRequest {
        header,
        keyspace_scope,
        barrier_id: "backup".into(),
        barrier_ts: 5_000,
        ttl_seconds: 60,
    };
    let set = fixture.pd.set_gc_barrier(barrier.clone()).await.unwrap().into_inner();
    assert_eq!(set.new_barrier_info.unwrap().barrier_ts, 5_000);
    let advance = pdpb::AdvanceTxnSafePointRequest { header, keyspace_scope, target: 6_000 };
    let advanced = fixture.pd.advance_txn_safe_point(advance).await.unwrap().into_inner();
    assert_eq!((advanced.old_txn_safe_point, advanced.new_txn_safe_point), (4_242, 5_000));
    assert!(advanced.blocker_description.contains("backup"));
    let ask = pdpb::GetGcStateRequest { header, keyspace_scope, exclude_gc_barriers: false };
    let mut state = fixture.pd.get_gc_state(ask).await.unwrap().into_inner().gc_state.unwrap();
    assert_eq!((state.txn_safe_point, state.gc_barriers.len()), (5_000, 1));
    let all = pdpb::GetAllKeyspacesGcStatesRequest { header, exclude_gc_barriers: false };
    let all = fixture.pd.get_all_keyspaces_gc_states(all).await.unwrap().into_inner();
    // The remaining lifetime shrinks while the test runs.
    let remaining = all.gc_states[0].gc_barriers[0].ttl_seconds;
    assert!((0..=state.gc_barriers[0].ttl_seconds).contains(&remaining));
    state.gc_barriers[0].ttl_seconds = remaining;
    assert_eq!(all.gc_states[0], state);

    let late = pdpb::SetGcBarrierRequest { barrier_ts: 4_999, ..barrier };
    let refused = fixture.pd.set_gc_barrier(late).await.unwrap().into_inner();
    assert!(refused.header.unwrap().error.unwrap().message.contains("too late"));
    let delete =
        pdpb::DeleteGcBarrierRequest { header, keyspace_scope, barrier_id: "backup".into() };
    let deleted = fixture.pd.delete_gc_barrier(delete).await.unwrap().into_inner();
    assert_eq!(deleted.deleted_barrier_info.unwrap().barrier_id, "backup");
    let collect = pdpb::AdvanceGcSafePointRequest { header, keyspace_scope, target: 5_000 };
    let collected = fixture.pd.advance_gc_safe_point(collect).await.unwrap().into_inner();
    assert_eq!(collected.new_gc_safe_point, 5_000);
    fixture.stop().await;
}

#[tokio::test]
async fn regions_are_found_in_batches_and_over_a_stream() {
    let mut fixture = Fixture::bootstrapped().await;
    let header = fixture.header();
    let first = fixture.get_region(b"").await.region.unwrap();
    let last = fixture.get_region(&first.end_key).await.region.unwrap();
    let range = |start: &Bytes, end: &Bytes| pdpb::KeyRange {
        start_key: start.clone(),
        end_key: end.clone(),
    };
    let boundary = first.end_key.clone();
    let open = Bytes::new();
    let mut request = pdpb::BatchScanRegionsRequest {
        header,
        need_buckets: true,
        ranges: vec![range(&open, &boundary), range(&boundary, &open)],
        limit: 0,
        contain_all_key_range: true,
    };
    for (limit, expected) in [(0, 2), (-1, 2), (1, 1), (i32::MAX, 2)] {
        request.limit = limit;
        let found = fixture.pd.batch_scan_regions(request.clone()).await.unwrap().into_inner();
        assert_eq!(found.header.unwrap().error, None);
        assert_eq!(found.regions.len(), expected, "limit {limit}");
        assert_eq!(found.regions[0].region, Some(first.clone()));
        let scan = pdpb::ScanRegionsRequest { header, limit, ..Default::default() };
        let scan = fixture.pd.scan_regions(scan).await.unwrap().into_inner();
        assert_eq!(scan.regions, found.regions);
    }
    request.ranges.reverse();
    let refused = fixture.pd.batch_scan_regions(request).await.unwrap().into_inner();
    assert!(refused.header.unwrap().error.unwrap().message.contains("in order"));

    let query = pdpb::QueryRegionRequest {
        header,
        need_buckets: true,
        ids: vec![first.id, 999],
        keys: vec![boundary.clone(), open.clone()],
        prev_keys: vec![boundary, open],
    };
    let answers = fixture.pd.query_region(tokio_stream::iter([query.clone(), query])).await;
    let mut answers = answers.unwrap().into_inner();
    for _ in 0..2 {
        let answer = answers.message().await.unwrap().unwrap();
        assert_eq!(answer.key_id_map, [last.id, first.id]);
        assert_eq!(answer.prev_key_id_map, [first.id, 0]);
        assert_eq!(answer.regions_by_id.len(), 2);
        assert_eq!(answer.regions_by_id[&last.id].region, Some(last.clone()));
    }
    fixture.stop().await;
}

#[tokio::test]
async fn a_client_that_scatters_a_region_does_not_wait() {
    let mut fixture = Fixture::bootstrapped().await;
    let header = fixture.header();
    let region = fixture.get_region(b"").await.region.unwrap();
    // client-go names the region in the list, client-java in the older field.
    for (region_id, regions_id) in [(0, vec![region.id]), (region.id, vec![])] {
        let scatter = pdpb::ScatterRegionRequest { header, region_id, regions_id };
        let scattered = fixture.pd.scatter_region(scatter).await.unwrap().into_inner();
        assert_eq!(scattered.header.unwrap().error, None);
        assert_eq!(scattered.finished_percentage, 100);
    }
    let scatter = pdpb::ScatterRegionRequest { header, region_id: 999, regions_id: vec![] };
    let unknown = fixture.pd.scatter_region(scatter).await.unwrap().into_inner();
    assert_eq!(unknown.header.unwrap().error.unwrap().r#type(), ErrorType::RegionNotFound);
    let operator = pdpb::GetOperatorRequest { header, region_id: region.id };
    let operator = fixture.pd.get_operator(operator).await.unwrap().into_inner();
    assert_eq!(operator.header.unwrap().error.unwrap().r#type(), ErrorType::RegionNotFound);
    assert_ne!(operator.desc, "scatter-region");
    fixture.stop().await;
}

#[tokio::test]
async fn the_least_timestamp_of_all_sources_is_a_new_one() {
    let mut fixture = Fixture::start(&Arc::new(MemEngine::new())).await;
    let request = pdpb::GetMinTsRequest { header: fixture.header() };
    let mut get = async || fixture.pd.get_min_ts(request).await.unwrap().into_inner();
    let first = get().await.timestamp.unwrap();
    let second = get().await.timestamp.unwrap();
    assert!((first.physical, first.logical) < (second.physical, second.logical));
    fixture.stop().await;
}

#[tokio::test]
async fn calls_that_nothing_serves_are_named() {
    let fixture = Fixture::start(&Arc::new(MemEngine::new())).await;
    for path in ["/pdpb.PD/SyncRegions", "/etcdserverpb.Lease/LeaseGrant", "/tsopb.TSO/Tso"] {
        let mut grpc = tonic::client::Grpc::new(fixture.channel.clone());
        grpc.ready().await.unwrap();
        let codec = ProstCodec::<_, pdpb::GetMembersResponse>::default();
        let request = Request::new(pdpb::GetMembersRequest::default());
        let refused = grpc.unary(request, path.parse().unwrap(), codec).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unimplemented);
        assert_eq!(refused.message(), format!("this server does not implement {path}"));
    }
    fixture.stop().await;
}

/// Java's client chooses its way to resolve locks by the versions of all stores, and refuses to use
/// API version 2 with old ones.
#[tokio::test]
async fn client_java_takes_the_stores_for_recent_ones() {
    let mut fixture = Fixture::bootstrapped().await;
    let header = fixture.header();
    let version = "0.2.0".to_owned();
    let store =
        metapb::Store { id: 1, address: "127.0.0.1:20161".into(), version, ..Default::default() };
    let put = pdpb::PutStoreRequest { header, store: Some(store) };
    let answer = fixture.pd.put_store(put).await.unwrap().into_inner();
    assert_eq!(answer.header.unwrap().error, None);
    let get = pdpb::GetStoreRequest { header, store_id: 1 };
    let one = fixture.pd.get_store(get).await.unwrap().into_inner().store.unwrap();
    let all = pdpb::GetAllStoresRequest { header, ..Default::default() };
    let all = fixture.pd.get_all_stores(all).await.unwrap().into_inner().stores;
    for store in all.iter().chain([&one]) {
        let parts = store.version.split(['.', '-']).take(3);
        let numbers: Vec<u32> = parts.map(|part| part.parse().unwrap()).collect();
        assert!(numbers >= vec![6, 1, 0], "{}", store.version);
    }
    assert!(one.version.ends_with("-0.2.0"), "{}", one.version);
    fixture.stop().await;
}

/// client-go refuses a store without an address, and with it all regions that have a peer there.
#[tokio::test]
async fn client_go_gets_an_address_of_every_store() {
    let mut fixture = Fixture::bootstrapped().await;
    let header = fixture.header();
    // Two stores exchange addresses. In between, the first one has none.
    for (id, port) in [(1, 20_162), (2, 20_161)] {
        let address = format!("127.0.0.1:{port}");
        let store = Some(metapb::Store { id, address, ..Default::default() });
        fixture.pd.put_store(pdpb::PutStoreRequest { header, store }).await.unwrap();
    }
    let get = pdpb::GetStoreRequest { header, store_id: 1 };
    let one = fixture.pd.get_store(get).await.unwrap().into_inner().store.unwrap();
    assert_eq!(one.address, "0.0.0.0:0");
    assert_eq!(one.with_known_address().address, "");
    let all = pdpb::GetAllStoresRequest { header, ..Default::default() };
    let all = fixture.pd.get_all_stores(all).await.unwrap().into_inner().stores;
    assert!(all.iter().all(|store| !store.address.is_empty()), "{all:?}");
    fixture.stop().await;
}
