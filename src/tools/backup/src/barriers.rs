//! Calls for the barriers of garbage collection, in which restores and backup processes keep their
//! state.

use admin::barriers::unfinished_restores;
use proto::flotillapb::GcResponse;
use proto::flotillapb::gc_request::{Change, SetBarrier};

use crate::cluster::Cluster;
use crate::error::{Error, Result};

/// Sets or renews a barrier. Returns the state of garbage collection right after that.
pub(crate) async fn set(
    cluster: &dyn Cluster,
    name: String,
    timestamp: u64,
    ttl_seconds: u64,
) -> std::result::Result<GcResponse, admin::Error> {
    let barrier = SetBarrier { name, timestamp, ttl_seconds };
    cluster.gc(Some(Change::Barrier(barrier))).await
}

pub(crate) async fn remove(cluster: &dyn Cluster, name: String) -> Result {
    set(cluster, name, 0, 0).await?;
    Ok(())
}

/// Fails while the cluster has only a part of some backup. `outcome` begins the message.
pub fn check_no_restore(gc: &GcResponse, outcome: &str) -> Result {
    match unfinished_restores(gc).pop() {
        Some(restore) => Err(Error::UnfinishedRestore(format!("{outcome}: {restore}"))),
        None => Ok(()),
    }
}
