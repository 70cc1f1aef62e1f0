//! `ChangedRanges` at stores that do not serve the call, as those of this test cluster.

use client::{Error, KeyRange, Settings};

use crate::grpc_cluster::GrpcCluster;

#[tokio::test]
async fn only_a_store_of_the_previous_release_may_lack_the_call() {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(Settings::default()).await;
    let ask = async || client.changed_ranges(KeyRange::default()).with_raw_writes().await;
    let outcome = ask().await;
    let Err(Error::Refused(reason)) = &outcome else { panic!("{outcome:?}") };
    assert!(reason.ends_with("does not serve the call ChangedRanges"), "{reason}");

    // The stores go back to the previous release, which the client has yet to learn.
    cluster.set_store_version("0.1.5");
    assert_eq!(ask().await, Ok(vec![KeyRange::default()]));
    assert_eq!(ask().await, Ok(vec![KeyRange::default()]));
}
