//! The barriers of one follower. Each has the timestamp up to which a file reaches, or will reach
//! once it is written.

use std::cell::Cell;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, Shared};
use proto::barriers::FollowerBarrier;
use proto::barriers::LASTING_SECONDS;
use proto::flotillapb::GcResponse;

use crate::barriers;
use crate::cluster::Cluster;
use crate::error::{Error, Result};

type Request<'a> = Shared<LocalBoxFuture<'a, std::result::Result<GcResponse, admin::Error>>>;

pub(super) struct OwnBarriers<'a> {
    cluster: &'a dyn Cluster,
    /// The id of the directory.
    pub(super) id: u64,
    pub(super) prefix: Bytes,
    /// The last request that sets a barrier. It outlives a caller that is cancelled.
    last_request: Cell<Option<Request<'a>>>,
}

impl<'a> OwnBarriers<'a> {
    pub(super) fn new(cluster: &'a dyn Cluster, id: u64, prefix: Bytes) -> OwnBarriers<'a> {
        OwnBarriers { cluster, id, prefix, last_request: Cell::new(None) }
    }

    /// Waits for the end of the last request that sets a barrier. Fails if the scheduler has not
    /// answered it, so that the barrier may still appear.
    pub(super) async fn settle(&self) -> Result {
        let Some(request) = self.last_request.take() else { return Ok(()) };
        match request.await.map_err(Error::from) {
            Err(error) if error.is_retryable() => Err(error),
            _ => Ok(()),
        }
    }

    /// The barrier of a chain that reaches until `timestamp` and can be continued.
    pub(super) fn at(&self, timestamp: u64) -> FollowerBarrier {
        FollowerBarrier::new(self.id, timestamp, &self.prefix)
    }

    /// The barriers that exist now, the oldest first.
    pub(super) async fn list(&self) -> Result<Vec<FollowerBarrier>> {
        Ok(self.select(&self.cluster.gc(None).await?))
    }

    /// Sets the barrier [at](Self::at) a timestamp. Returns those that exist right after that.
    pub(super) async fn set(
        &self,
        timestamp: u64,
        ttl_seconds: u64,
    ) -> Result<Vec<FollowerBarrier>> {
        // The safe point may have passed the timestamp, which matters only if versions are gone.
        let held = timestamp.max(self.cluster.gc(None).await?.safe_point);
        let gc = self.request(&self.at(timestamp), held, ttl_seconds).await?;
        Ok(self.select(&gc))
    }

    /// Records that the last chain has ended at `last`, and holds the versions from `held` on.
    pub(super) async fn set_ended(&self, last: u64, held: u64) -> Result<FollowerBarrier> {
        let ended = FollowerBarrier::ended(self.id, last);
        self.request(&ended, held, LASTING_SECONDS).await?;
        Ok(ended)
    }

    pub(super) async fn remove(&self, barrier: &FollowerBarrier) -> Result {
        barriers::remove(self.cluster, barrier.name()).await
    }

    /// Removes those of the `existing` barriers that are not `kept`. The oldest one tells how far
    /// the files reach, so it goes last: a newer one that is left alone would promise too much.
    pub(super) async fn keep_only(
        &self,
        kept: &[FollowerBarrier],
        existing: &[FollowerBarrier],
    ) -> Result {
        for barrier in existing.iter().rev().filter(|barrier| !kept.contains(barrier)) {
            self.remove(barrier).await?;
        }
        Ok(())
    }

    fn request(&self, barrier: &FollowerBarrier, held: u64, ttl_seconds: u64) -> Request<'a> {
        let request = barriers::set(self.cluster, barrier.name(), held, ttl_seconds);
        let request = request.boxed_local().shared();
        self.last_request.set(Some(request.clone()));
        request
    }

    fn select(&self, gc: &GcResponse) -> Vec<FollowerBarrier> {
        let all = gc.barriers.iter().flat_map(|list| &list.barriers);
        let of_followers = all.filter_map(|barrier| FollowerBarrier::parse(&barrier.name));
        let mut own: Vec<_> = of_followers.filter(|barrier| barrier.id == self.id).collect();
        own.sort_by_key(|barrier| barrier.timestamp);
        own
    }
}
