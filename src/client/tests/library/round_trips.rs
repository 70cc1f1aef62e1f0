//! The timestamps that a transaction asks for. Each is one round trip, after the one before it.

use client::{Database, Settings};

use crate::grpc_cluster::GrpcCluster;

#[tokio::test]
async fn only_a_transaction_that_has_waited_needs_a_second_timestamp() {
    let cluster = GrpcCluster::start().await;
    let db = Database::from(cluster.client(Settings::default()).await);
    for (reads, expected) in [(false, 1), (true, 2)] {
        let before = cluster.timestamp_requests();
        let written = db.transact(async |txn| {
            if reads {
                assert_eq!(txn.get("a").await?, Some("value".into()));
            }
            txn.put("a", "value").await
        });
        written.await.expect("nobody else writes");
        assert_eq!(cluster.timestamp_requests() - before, expected, "reads: {reads}");
    }
}
