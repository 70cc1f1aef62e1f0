//! Stores tell each other in their Raft messages whether their disks are nearly full.

use std::sync::Arc;

use proto::raft_serverpb::RaftMessage;
use raftstore::snapshot::ReceivedSnapshot;
use transport::MessageHandler;

use crate::disk_space::DiskSpace;

/// Reads the report from messages that arrive.
pub(super) struct DiskReports<T> {
    pub(super) inner: T,
    pub(super) disk_space: Arc<DiskSpace>,
}

impl<T: MessageHandler> MessageHandler for DiskReports<T> {
    fn on_messages(&self, messages: Vec<RaftMessage>) -> bool {
        // All are from one store.
        if let Some(RaftMessage { from_peer: Some(from), disk_low, .. }) = messages.last() {
            self.disk_space.set_other_low(from.store_id, *disk_low);
        }
        self.inner.on_messages(messages)
    }

    fn on_snapshot(&self, message: RaftMessage, file: ReceivedSnapshot) -> bool {
        self.inner.on_snapshot(message, file)
    }
}
