//! Clients split regions before they write much into them.

use bytes::Bytes;
use proto::kvrpcpb::{SplitRegionRequest, SplitRegionResponse};

use crate::harness::Cluster;

async fn split(cluster: &Cluster, key: &[u8], keys: &[&'static str]) -> SplitRegionResponse {
    split_as(cluster, key, keys, false).await
}

pub(crate) async fn split_as(
    cluster: &Cluster,
    key: &[u8],
    keys: &[&str],
    is_raw_kv: bool,
) -> SplitRegionResponse {
    let split_keys: Vec<Bytes> =
        keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
    cluster
        .at_leader(key, async |mut client, context| {
            let split_keys = split_keys.clone();
            let request =
                SplitRegionRequest { context, split_keys, is_raw_kv, ..Default::default() };
            let response = client.split_region(request).await.ok()?.into_inner();
            response.region_error.is_none().then_some(response)
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_splits_a_region_at_several_keys() {
    let cluster = Cluster::start(1).await;
    let three = split(&cluster, &proto::codec::encode(b"a"), &["t", "m"]).await;
    let bounds: Vec<_> =
        three.regions.iter().map(|part| (&part.start_key, &part.end_key)).collect();
    let [m, t] = [&b"m"[..], b"t"].map(proto::codec::encode);
    let first = &three.regions[0].start_key;
    let last = &three.regions[2].end_key;
    assert_eq!(bounds, [(first, &m), (&m, &t), (&t, last)]);

    // The new regions serve at once.
    let two = split(&cluster, &m, &["p"]).await;
    let ids: Vec<u64> = two.regions.iter().map(|part| part.id).collect();
    assert_eq!((ids.len(), ids[0]), (2, three.regions[1].id));
    #[expect(deprecated, reason = "older clients read them")]
    let ends = [two.left, two.right];
    assert_eq!(ends.map(|part| part.expect("two regions").id), ids[..]);

    // Raw keys become boundaries as they are.
    let [x, y] = ["users/000001", "users/000002"];
    assert_eq!(split_as(&cluster, &t, &[x], true).await.regions[1].start_key, x);
    let two = split_as(&cluster, x.as_bytes(), &["\0", x, y], true).await;
    let starts: Vec<_> = two.regions.iter().map(|part| &part.start_key).collect();
    assert_eq!(starts, [x, y]);
    let again = split_as(&cluster, y.as_bytes(), &[y], true).await;
    assert_eq!(again.regions.last(), two.regions.last());
}
