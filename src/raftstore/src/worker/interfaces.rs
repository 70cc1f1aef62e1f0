//! What surrounds a store: the network, the scheduler and the process.

use std::sync::Arc;

use proto::ids::{PeerId, RegionId};
use proto::metapb;
use proto::raft_serverpb::RaftMessage;

use super::router::Router;
use crate::msg::{RegionHeartbeat, RegionQuery, SnapshotSend, SplitRequest, StoreMsg};

/// Sends messages to other stores. Called by the store loop: must not block.
pub trait Transport: Send + Sync {
    /// Any message may be lost.
    fn send(&self, messages: Vec<RaftMessage>);

    /// Streams a snapshot. The implementation reports on `done` once whether it arrived; dropping
    /// `done` means that it did not.
    fn send_snapshot(&self, snapshot: SnapshotSend, done: SnapshotDone);
}

/// Reports to the store whether a snapshot arrived, when dropped.
#[derive(Debug)]
pub struct SnapshotDone {
    pub(super) router: Router,
    pub(super) region: RegionId,
    pub(super) to: PeerId,
    pub(super) ok: bool,
}

/// Sends reports and requests to the scheduler. Called by the store loop: must not block.
pub trait SchedulerSender: Send + Sync {
    /// Any heartbeat may be lost.
    fn region_heartbeats(&self, heartbeats: Vec<RegionHeartbeat>);

    /// Requests ids for new regions. Each answer is a [`StoreMsg::SplitIds`]; it may be missing.
    fn request_split_ids(&self, requests: Vec<SplitRequest>);

    /// Reports splits, with all regions of each split together. Any report may be lost.
    fn report_splits(&self, splits: Vec<Vec<metapb::Region>>);

    /// Asks which region holds another region's start key. Each answer is a
    /// [`StoreMsg::RegionFound`]; it may be missing.
    fn query_regions(&self, questions: Vec<RegionQuery>);
}

/// Starts a read that may wait for the disk, beside the others.
pub type StartRead = Box<dyn Fn(Box<dyn FnOnce() + Send>) + Send>;

/// The network, the scheduler and the process around a store.
pub struct StoreEnvironment {
    pub transport: Arc<dyn Transport>,
    pub placement: Arc<dyn SchedulerSender>,
    /// The applier has its prefetches run by this.
    pub start_read: StartRead,
    /// This is called once, on the thread that failed, with the reason. It should end the process,
    /// and must not wait for the threads.
    pub on_fatal: Box<dyn FnOnce(&str) + Send>,
    pub log: slog::Logger,
}

impl SnapshotDone {
    pub(super) fn new(router: Router, snapshot: &SnapshotSend) -> SnapshotDone {
        let region = snapshot.region;
        let to = snapshot.to.id.into();
        SnapshotDone { router, region, to, ok: false }
    }

    /// Reports whether the snapshot arrived.
    pub fn report(mut self, ok: bool) {
        self.ok = ok;
    }
}

impl Drop for SnapshotDone {
    fn drop(&mut self) {
        let SnapshotDone { region, to, ok, .. } = *self;
        // Sending fails only if the store has stopped.
        let _ = self.router.send(StoreMsg::SnapshotSent { region, to, ok });
    }
}
