//! `flotilla compact` on a cluster of processes.

use serde_json::Value;

use crate::harness::{Cluster, Commands, patient, wait_for};

/// The exit code, and the record of each store.
fn compact(cluster: &Cluster, args: &[&str]) -> (i32, Vec<Value>) {
    let outcome = cluster.run_args(&[&["compact", "-o", "json"], args].concat());
    (outcome.code, serde_json::from_str(&outcome.stdout).unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compact_frees_the_space_of_deleted_data_and_names_a_store_that_is_down() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(patient()).await;
    client.put("kept", "value").await.expect("put");
    // This is less than the stores would compact by themselves.
    cluster.load("gone/", 2000);
    let all_have = |is_right: fn(u64) -> bool| {
        let (code, records) = compact(&cluster, &[]);
        assert_eq!((code, records.len()), (0, 3), "{records:?}");
        let after = |record: &Value| record["bytes_after"].as_u64().expect("a size");
        records.iter().map(after).all(is_right).then_some(())
    };
    // Followers apply, and logs are truncated, a moment after the reply.
    wait_for("the data on all stores", || all_have(|bytes| bytes > 500_000));
    client.delete_range("gone/", "gone0").await.expect("deleted");
    // A log may keep its last 32 entries for good, so those must not be the loaded ones.
    for _ in 0..40 {
        client.put("kept", "value").await.expect("put");
    }
    wait_for("stores without the data", || all_have(|bytes| bytes < 100_000));
    assert_eq!(client.get("kept").await.expect("get"), Some("value".into()));

    assert_eq!(compact(&cluster, &["b", "a"]).0, 2);
    cluster.stores[1].kill();
    let (code, records) = compact(&cluster, &["--prefix", "gone/"]);
    let failed: Vec<&Value> = records.iter().filter(|record| record["error"].is_string()).collect();
    assert_eq!((code, records.len(), failed.len()), (7, 3, 1), "{records:?}");
    assert_eq!(failed[0]["address"], cluster.stores[1].address());
    assert!(failed[0]["error"].to_string().contains("unreachable"), "{records:?}");
}
