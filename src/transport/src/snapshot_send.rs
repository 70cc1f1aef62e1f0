//! Sends snapshots, each on a separate stream.
//!
//! # Life of a snapshot
//! The header is sent first and contains the Raft message. A blocking thread reads the engine
//! snapshot in chunks; a short queue passes them to the stream, so that the disk is not read faster
//! than the network sends. All snapshots of a store share one rate limit, so that they do not delay
//! Raft messages. The response of the receiver means that the snapshot is verified and durable
//! there. Any error or timeout is a failure, after which Raft tries again.
//!
//! Tests: `tests/loopback`.

use std::sync::Arc;
use std::time::Duration;

use proto::flotillapb::SnapshotChunk;
use proto::flotillapb::snapshot_chunk::{Header, Part};
use proto::flotillapb::transport_client::TransportClient;
use proto::ids::StoreId;
use raftstore::msg::SnapshotSend;
use raftstore::snapshot::SnapshotSource;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::SendError;
use crate::link::connect;
use crate::shared::Shared;

/// Maximum number of chunks queued between the reading thread and the network.
const CHUNKS_QUEUED_MAX: usize = 4;
/// Timeout for sending one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the response after the last chunk, in which the receiver verifies and syncs its
/// file.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends one snapshot and returns whether the receiver has confirmed it.
pub(crate) async fn send(shared: Arc<Shared>, snapshot: SnapshotSend) -> bool {
    let region = snapshot.region;
    let to = StoreId::from(snapshot.to.store_id);
    let outcome = send_chunks(&shared, snapshot, to).await;
    let log = &shared.log;
    match &outcome {
        Ok(()) => {
            shared.counters.snapshots_sent.increment();
            slog::info!(log, "snapshot sent"; "region_id" => region.get(), "to_store" => to.get());
        }
        Err(error) => {
            shared.counters.snapshots_failed.increment();
            shared.addresses.refresh(to);
            slog::warn!(log, "snapshot not sent"; "region_id" => region.get(),
                "to_store" => to.get(), "reason" => %error);
        }
    }
    outcome.is_ok()
}

async fn send_chunks(
    shared: &Arc<Shared>,
    snapshot: SnapshotSend,
    to: StoreId,
) -> Result<(), SendError> {
    let channel = connect(shared, to).await?;
    let SnapshotSend { message, source, .. } = snapshot;
    let header = Header {
        cluster_id: shared.identity.cluster_id,
        from_store_id: shared.identity.store_id.get(),
        to_store_id: to.get(),
        message: Some(message),
    };
    let (chunks, queue) = mpsc::channel(CHUNKS_QUEUED_MAX);
    let mut reader = {
        let shared = shared.clone();
        let source = SnapshotSource::new(source);
        shared.runtime.clone().spawn_blocking(move || read_chunks(&shared, header, source, &chunks))
    };
    let mut client = TransportClient::new(channel);
    let response = client.snapshot(ReceiverStream::new(queue));
    tokio::pin!(response);
    // The reading thread has a timeout per chunk. Once it is done, the response has one.
    let response = tokio::select! {
        response = &mut response => response,
        read = &mut reader => {
            match read {
                Ok(Ok(()) | Err(SendError::Ended)) => {}
                Ok(Err(error)) => return Err(error),
                Err(panicked) => return Err(SendError::Source(panicked.to_string())),
            }
            let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
            response.map_err(|_| SendError::TimedOut)?
        }
    };
    response.map(|_| ()).map_err(|status| SendError::Refused(Box::new(status)))
}

/// Reads the whole snapshot into the queue. Runs on a blocking thread.
fn read_chunks(
    shared: &Shared,
    header: Header,
    mut source: SnapshotSource,
    chunks: &mpsc::Sender<SnapshotChunk>,
) -> Result<(), SendError> {
    send_part(&shared.runtime, chunks, Part::Header(header))?;
    loop {
        let part = source.next_part().map_err(|error| SendError::Source(error.to_string()))?;
        let Some(part) = part else { return Ok(()) };
        if let Part::Data(data) = &part {
            shared.counters.snapshot_bytes_sent.add(data.data.len() as u64);
            let wait = shared.rate_limiter.take(data.data.len());
            if !wait.is_zero() {
                shared.runtime.block_on(tokio::time::sleep(wait));
            }
        }
        send_part(&shared.runtime, chunks, part)?;
    }
}

fn send_part(
    runtime: &Handle,
    chunks: &mpsc::Sender<SnapshotChunk>,
    part: Part,
) -> Result<(), SendError> {
    let chunk = SnapshotChunk { part: Some(part) };
    match runtime.block_on(chunks.send_timeout(chunk, CHUNK_TIMEOUT)) {
        Ok(()) => Ok(()),
        Err(mpsc::error::SendTimeoutError::Timeout(_)) => Err(SendError::TimedOut),
        // The stream has ended; its response contains the reason.
        Err(mpsc::error::SendTimeoutError::Closed(_)) => Err(SendError::Ended),
    }
}
