//! Expired values are deleted on every store, a compare-and-swap has one result for all replicas,
//! and a store never uses its own wall clock.

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange};
use proto::kvrpcpb::{RawCasRequest, RawGetRequest, RawPutRequest};
use proto::tikvpb::tikv_client::TikvClient;
use server::Config;

use super::harness::{Cluster, eventually};

/// The number of raw keys in a store's engine.
fn stored(cluster: &Cluster, store: u64) -> usize {
    let snapshot = cluster.engine(store).snapshot();
    let mut iter = snapshot.iter(Cf::Raw, KeyRange::all());
    let mut count = 0;
    let mut more = iter.seek_to_first().unwrap();
    while more {
        count += 1;
        more = iter.next().unwrap();
    }
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_values_are_deleted_on_every_store() {
    let settings = Config { expiry_round_ms: 50, ..Config::default() };
    let cluster = Cluster::start_with(3, settings).await;
    for number in 0..30_u64 {
        let key = Bytes::from(format!("key{number:02}"));
        let value = Bytes::from_static(b"v");
        let ttl = [0, 1, 3600][(number % 3) as usize];
        cluster.put(RawPutRequest { key, value, ttl, ..Default::default() }).await;
    }
    for store in cluster.ids() {
        eventually("a third of the values is gone", async || {
            (stored(&cluster, store) == 20).then_some(())
        })
        .await;
    }
    let key = Bytes::from_static(b"key02");
    assert_eq!(&cluster.get(&key).await.value[..], b"v", "an hour is not over");
    let swap = async || {
        cluster
            .at_leader(&key, async |mut client, context| {
                let swap = RawCasRequest {
                    context,
                    key: key.clone(),
                    value: Bytes::from_static(b"w"),
                    previous_value: Bytes::from_static(b"v"),
                    ..Default::default()
                };
                let answer = client.raw_compare_and_swap(swap).await.ok()?.into_inner();
                answer.region_error.is_none().then_some(answer)
            })
            .await
    };
    let first = swap().await;
    let second = swap().await;
    assert_eq!((first.succeed, &first.previous_value[..]), (true, &b"v"[..]));
    assert_eq!((second.succeed, &second.previous_value[..]), (false, &b"w"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_scheduler_values_expire_until_a_restart_and_are_then_refused() {
    let mut cluster = Cluster::start(1).await;
    let store = cluster.ids()[0];
    let put = |key: &'static str, ttl| RawPutRequest {
        key: key.into(),
        value: "v".into(),
        ttl,
        ..Default::default()
    };
    cluster.put(put("plain", 0)).await;
    cluster.put(put("long", 3600)).await;
    let context = cluster.context(b"plain").await;
    cluster.stop_scheduler();
    let get = async |cluster: &Cluster, key: &'static str| {
        let mut client =
            TikvClient::connect(format!("http://{}", cluster.address(store))).await.ok()?;
        let get = RawGetRequest { context: context.clone(), key: key.into(), ..Default::default() };
        Some(client.raw_get(get).await.ok()?.into_inner())
    };
    let refusal_of_put = async |cluster: &Cluster, put| {
        let url = format!("http://{}", cluster.address(store));
        let put = RawPutRequest { context: context.clone(), ..put };
        let answer = TikvClient::connect(url).await.unwrap().raw_put(put).await.unwrap();
        answer.into_inner().region_error
    };
    assert_eq!(refusal_of_put(&cluster, put("short", 1)).await, None);
    eventually("the value expires", async || get(&cluster, "short").await?.not_found.then_some(()))
        .await;

    cluster.stop(store).await;
    cluster.restart(store).await;
    eventually("a value without an expiry is served", async || {
        (get(&cluster, "plain").await?.value == "v").then_some(())
    })
    .await;
    assert_eq!(refusal_of_put(&cluster, put("plain", 0)).await, None);
    let of_get = get(&cluster, "long").await.unwrap().region_error;
    for refusal in [of_get, refusal_of_put(&cluster, put("short", 1)).await] {
        assert!(refusal.unwrap().stale_command.is_some(), "TiKV's clients repeat the request");
    }
}
