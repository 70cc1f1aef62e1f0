//! `ChangedRanges` at stores that do not serve the call, as those of this test cluster.

use client::{Error, KeyRange, Settings};

use crate::grpc_cluster::GrpcCluster;

#[tokio::test]
async fn a_store_that_lacks_the_call_is_an_error() {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(Settings::default()).await;
    let outcome = client.changed_ranges(KeyRange::default()).with_raw_writes().await;
    let Err(Error::Refused(reason)) = &outcome else { panic!("{outcome:?}") };
    assert!(reason.ends_with("does not serve the call ChangedRanges"), "{reason}");
}
