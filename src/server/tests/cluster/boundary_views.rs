//! Regions with boundaries that are no encodings, as raw and transactional clients see them.

use bytes::Bytes;
use proto::codec::{decode, encode};
use proto::kvrpcpb::{
    Context, GetRequest, KeyRange, KvPair, RawBatchScanRequest, RawDeleteRangeRequest,
    RawGetRequest, RawPutRequest, RawScanRequest,
};
use proto::metapb::Region;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{GetRegionByIdRequest, GetRegionRequest, SplitRegionsRequest};
use tonic::transport::Channel;

use crate::harness::{Cluster, eventually};

const BOUNDARIES: [&str; 2] = ["customers/3", "customers/6"];

async fn scheduler(cluster: &Cluster) -> PdClient<Channel> {
    PdClient::connect(format!("http://{}", cluster.scheduler())).await.unwrap()
}

/// One store with ten raw keys in three regions, in the column families `default` and `lock`.
async fn split_cluster() -> Cluster {
    let cluster = Cluster::start(1).await;
    for number in 0..10 {
        for cf in ["default", "lock"] {
            let key = format!("customers/{number}").into();
            let value = "v".into();
            let cf = cf.into();
            cluster.put(RawPutRequest { key, value, cf, ..Default::default() }).await;
        }
    }
    let ids = eventually("the regions are split", async || {
        let split_keys = BOUNDARIES.map(Bytes::from).to_vec();
        let request = SplitRegionsRequest { header: cluster.header(), split_keys, retry_limit: 0 };
        let response = scheduler(&cluster).await.split_regions(request).await.ok()?.into_inner();
        (response.finished_percentage == 100).then_some(response.regions_id)
    });
    for (id, boundary) in ids.await.into_iter().zip(BOUNDARIES) {
        let (region, _) = cluster.region(boundary.as_bytes()).await;
        assert_eq!((region.id, &region.start_key[..]), (id, boundary.as_bytes()));
    }
    cluster
}

fn digits(pairs: &[KvPair]) -> String {
    pairs.iter().map(|pair| char::from(*pair.key.last().unwrap())).collect()
}

fn current_regions(error: Option<proto::errorpb::Error>) -> Vec<Region> {
    error.expect("an error").epoch_not_match.expect("another epoch").current_regions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transactional_client_can_decode_every_boundary_that_it_is_shown() {
    let cluster = split_cluster().await;
    let (first, _) = cluster.region(&encode(b"a")).await;
    let (second, _) = cluster.region(&first.end_key).await;
    assert_eq!(decode(&first.end_key).unwrap(), "customer");
    assert_eq!(second.start_key, first.end_key, "the region between them is left out");

    let get = |context| GetRequest { context, key: "a".into(), version: 1, ..Default::default() };
    let key = encode(b"a");
    let served = cluster.at_leader(&key, async |mut client, context| {
        let response = client.kv_get(get(context.clone())).await.ok()?.into_inner();
        response.region_error.is_none().then_some((client, context?))
    });
    let (mut client, context) = served.await;
    let outdated = Context { region_epoch: Some(Default::default()), ..context };
    let refused = client.kv_get(get(Some(outdated))).await.unwrap().into_inner();
    assert_eq!(current_regions(refused.region_error), [], "only the scheduler shows them");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raw_client_with_the_rounded_view_misses_no_rows() {
    let cluster = split_cluster().await;
    let (exact, _) = cluster.region(b"customers/0").await;
    assert!(!cluster.get(b"customers/0").await.not_found);
    let context = cluster.context(&encode(b"a")).await;
    let client = cluster.client(cluster.ids()[0]).await;
    let scan = async |cf: &str, [start_key, end_key]: [&'static str; 2]| {
        let request = RawScanRequest {
            context: context.clone(),
            reverse: start_key > end_key,
            start_key: start_key.into(),
            end_key: end_key.into(),
            cf: cf.to_owned(),
            limit: 7,
            ..Default::default()
        };
        let response = client.clone().raw_scan(request).await.unwrap().into_inner();
        (digits(&response.kvs), response.region_error)
    };
    // In that view the first region has all ten keys.
    assert_eq!(scan("", ["", "customers/2"]).await, ("01".to_owned(), None));
    assert_eq!(scan("", ["", "d"]).await, ("0123456".to_owned(), None));
    assert_eq!(scan("", ["d", ""]).await, ("9876543".to_owned(), None));
    let ranges = [["customers/2", "customers/4"], ["customers/5", ""]];
    let ranges =
        ranges.map(|[start, end]| KeyRange { start_key: start.into(), end_key: end.into() });
    let ranges = ranges.to_vec();
    let each_limit = 3;
    let batch =
        RawBatchScanRequest { context: context.clone(), ranges, each_limit, ..Default::default() };
    let batch = client.clone().raw_batch_scan(batch).await.unwrap().into_inner();
    assert_eq!((digits(&batch.kvs), batch.region_error), ("23567".to_owned(), None));

    for cf in ["lock", ""] {
        assert_eq!(scan(cf, ["", "d"]).await, ("0123456".to_owned(), None), "{cf}");
        let start_key = "customers/1".into();
        let end_key = "customers/8".into();
        let delete =
            RawDeleteRangeRequest { context: context.clone(), start_key, end_key, cf: cf.into() };
        let deleted = client.clone().raw_delete_range(delete).await.unwrap().into_inner();
        assert_eq!(deleted, Default::default());
        assert_eq!(scan(cf, ["", "d"]).await, ("089".to_owned(), None), "{cf}");
    }

    // Other requests for the keys of the next regions tell the client the exact region.
    let get = RawGetRequest { context, key: "customers/4".into(), ..Default::default() };
    let got = client.clone().raw_get(get).await.unwrap().into_inner();
    assert_eq!(current_regions(got.region_error), [exact]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_keeps_the_view_of_the_keys_that_it_has_asked_for() {
    let cluster = split_cluster().await;
    let header = cluster.header();
    let ends_after = async |keys: &[Bytes]| {
        let mut pd = scheduler(&cluster).await;
        let mut region = Region::default();
        for region_key in keys.iter().cloned() {
            let request = GetRegionRequest { header, region_key, need_buckets: false };
            region = pd.get_region(request).await.unwrap().into_inner().region.unwrap();
        }
        let request = GetRegionByIdRequest { header, region_id: region.id, need_buckets: false };
        let by_id = pd.get_region_by_id(request).await.unwrap().into_inner().region.unwrap();
        [region.end_key, by_id.end_key]
    };
    assert_eq!(ends_after(&[encode(b"a")]).await, [encode(b"customer"), encode(b"customer")]);
    assert_eq!(ends_after(&["a".into(), encode(b"a")]).await, [BOUNDARIES[0]; 2]);
}
