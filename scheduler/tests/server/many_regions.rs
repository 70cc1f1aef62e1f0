//! A new leader loads more regions than fit into one page, and every kind of list has them all.

use bytes::Bytes;
use proto::flotillapb::ListRegionsRequest;
use proto::flotillapb::operations_client::OperationsClient;
use proto::pdpb::RequestHeader;
use proto::{codec, metapb, pdpb};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::group::{Group, store};

const REGIONS: u64 = 2500;
const FIRST_ID: u64 = 100_000;

fn boundary(number: u64) -> Bytes {
    match number % REGIONS {
        0 => Bytes::new(),
        _ => codec::encode(format!("{number:05}").as_bytes()),
    }
}

fn region(number: u64) -> metapb::Region {
    let peer =
        |store_id| metapb::Peer { id: 4 * number + store_id, store_id, ..Default::default() };
    metapb::Region {
        id: FIRST_ID + number,
        start_key: boundary(number),
        end_key: boundary(number + 1),
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 9 }),
        peers: (1..=3).map(peer).collect(),
    }
}

/// Returns a group that has had a failover since it has recorded the regions.
async fn after_failover() -> (Group, Option<RequestHeader>) {
    let mut group = Group::start(3).await;
    let header = group.header().await;
    let first = group.leader().await;
    let mut pd = group.pd(first);
    for id in 1..=3 {
        pd.put_store(pdpb::PutStoreRequest { header, store: store(id) }).await.unwrap();
    }
    let regions = (0..REGIONS).map(region).collect();
    let answer = pd.report_batch_split(pdpb::ReportBatchSplitRequest { header, regions }).await;
    assert_eq!(answer.unwrap().into_inner().header.unwrap().error, None);
    group.kill(first);
    group.any_timestamp(header).await;
    (group, header)
}

/// Asks by HTTP/1.0, whose responses are not chunked.
async fn json_of(address: &str, path: &str) -> serde_json::Value {
    let mut http = tokio::net::TcpStream::connect(address).await.unwrap();
    http.write_all(format!("GET {path} HTTP/1.0\r\nHost: x\r\n\r\n").as_bytes()).await.unwrap();
    let mut reply = String::new();
    http.read_to_string(&mut reply).await.unwrap();
    serde_json::from_str(reply.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[tokio::test]
async fn a_new_leader_lists_all_regions() {
    let (group, header) = after_failover().await;
    let leader = group.leader().await;
    let mut pd = group.pd(leader);
    let all: Vec<_> = (0..REGIONS).map(region).collect();

    let scan = pdpb::ScanRegionsRequest { header, ..Default::default() };
    assert_eq!(pd.scan_regions(scan).await.unwrap().into_inner().region_metas, all);

    let range =
        |(start, end)| pdpb::KeyRange { start_key: boundary(start), end_key: boundary(end) };
    let ranges = [(0, 256), (300, 900), (2000, 0)].map(range).to_vec();
    let batch = pdpb::BatchScanRegionsRequest {
        header,
        ranges,
        contain_all_key_range: true,
        ..Default::default()
    };
    let found = pd.batch_scan_regions(batch).await.unwrap().into_inner().regions;
    let found: Vec<_> = found.into_iter().filter_map(|one| one.region).collect();
    assert_eq!(found, [&all[..256], &all[300..900], &all[2000..]].concat());

    let mut operations = OperationsClient::new(group.channel(leader));
    let listed = operations.list_regions(ListRegionsRequest { header, ..Default::default() }).await;
    let views = listed.unwrap().into_inner().regions;
    assert_eq!(Vec::from_iter(views.into_iter().filter_map(|view| view.region)), all);

    let page = json_of(&group.address(leader), "/pd/api/v1/regions").await;
    assert_eq!(page["count"], REGIONS);
    let ids = page["regions"].as_array().unwrap().iter().map(|one| one["id"].as_u64().unwrap());
    assert!(ids.eq(FIRST_ID..FIRST_ID + REGIONS));
}
