//! Receives snapshots: the stream is written to a file and verified; then its Raft message is
//! passed to the region.
//!
//! A blocking thread writes and verifies the file, so that a large snapshot does not block the
//! network threads; a short queue connects the two. The file is removed unless the handler has
//! taken it: the sender may end the call at any moment, even while the file is verified. Each
//! snapshot first waits for one of the [`crate::Slots`], and all share one [`crate::RateLimiter`].
//!
//! Tests: `tests/loopback`.

use std::time::Duration;

use proto::flotillapb::snapshot_chunk::{Header, Part};
use proto::flotillapb::{SnapshotChunk, SnapshotDone};
use proto::raft_serverpb::RaftMessage;
use raftstore::snapshot::{ReceiveError, SnapshotReceiver, UnclaimedSnapshot};
use tokio::sync::mpsc;
use tonic::{Response, Status, Streaming};

use crate::receive::Receiver;

/// Maximum number of chunks queued between the network and the writing thread.
const CHUNKS_QUEUED_MAX: usize = 4;
/// Timeout for the next chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

impl Receiver {
    /// Receives one snapshot and passes it to the handler.
    pub(crate) async fn receive_snapshot(
        &self,
        mut chunks: Streaming<SnapshotChunk>,
    ) -> Result<Response<SnapshotDone>, Status> {
        let Some(Part::Header(header)) = next_part(&mut chunks).await? else {
            return Err(Status::invalid_argument("a snapshot stream begins with its header"));
        };
        let Header { cluster_id, from_store_id, to_store_id, message } = header;
        self.admit(cluster_id, from_store_id, to_store_id)?;
        let message = message
            .ok_or_else(|| Status::invalid_argument("the header of a snapshot has no message"))?;
        let Some(_slot) = self.snapshots.slots.take().await else {
            return Err(Status::resource_exhausted("too many snapshots are being received"));
        };
        let region_id = message.region_id;
        let outcome = self.write_to_file(&message, chunks).await;
        let counters = &self.counters;
        match outcome {
            Ok(file) => {
                counters.snapshots_received.increment();
                slog::info!(self.log, "snapshot received"; "region_id" => region_id,
                    "from_store" => from_store_id, "bytes" => file.file().content_bytes);
                if !self.handler.on_snapshot(message, file.file().clone()) {
                    return Err(Status::unavailable("the store is shutting down"));
                }
                file.claim();
                Ok(Response::new(SnapshotDone {}))
            }
            Err(status) => {
                counters.snapshots_failed.increment();
                slog::warn!(self.log, "snapshot refused"; "region_id" => region_id,
                    "from_store" => from_store_id, "reason" => status.message());
                Err(status)
            }
        }
    }

    async fn write_to_file(
        &self,
        message: &RaftMessage,
        mut chunks: Streaming<SnapshotChunk>,
    ) -> Result<UnclaimedSnapshot, Status> {
        let (parts, mut queue) = mpsc::channel(CHUNKS_QUEUED_MAX);
        let files = self.snapshots.files.clone();
        let limits = self.snapshots.limits;
        let message = message.clone();
        let writer = tokio::task::spawn_blocking(move || {
            let mut receiver = SnapshotReceiver::begin(files, limits, &message)?;
            while let Some(part) = queue.blocking_recv() {
                if let Some(file) = receiver.take(part)? {
                    return Ok(Some(file));
                }
            }
            Ok(None)
        });
        // The writing thread closes the queue when the snapshot is complete or invalid.
        while let Some(part) = next_part(&mut chunks).await? {
            if let Part::Data(data) = &part {
                self.counters.snapshot_bytes_received.add(data.data.len() as u64);
                // While this task does not read, flow control stops the sender.
                tokio::time::sleep(self.snapshots.rate_limiter.take(data.data.len())).await;
            }
            if parts.send(part).await.is_err() {
                break;
            }
        }
        drop(parts);
        let written: Result<Option<UnclaimedSnapshot>, ReceiveError> =
            writer.await.map_err(|error| Status::internal(error.to_string()))?;
        match written {
            Ok(Some(file)) => Ok(file),
            Ok(None) => Err(Status::aborted("the stream ended before the snapshot did")),
            Err(ReceiveError::Io(error)) => Err(Status::internal(error.to_string())),
            Err(error) => Err(Status::invalid_argument(error.to_string())),
        }
    }
}

async fn next_part(chunks: &mut Streaming<SnapshotChunk>) -> Result<Option<Part>, Status> {
    let next = tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await;
    match next.map_err(|_| Status::deadline_exceeded("the snapshot's sender is silent"))?? {
        None => Ok(None),
        Some(SnapshotChunk { part: Some(part) }) => Ok(Some(part)),
        Some(SnapshotChunk { part: None }) => {
            Err(Status::invalid_argument("a chunk of a snapshot is empty or of an unknown kind"))
        }
    }
}
