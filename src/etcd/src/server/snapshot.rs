//! Sends a snapshot. Other threads sort its keys and write its pages.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slog::warn;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};

use super::replicas::Replicas;
use super::service::Service;
use crate::api::{ETCD_MINOR_VERSION, SnapshotChunk};
use crate::core::{Error, Export, Identity, Result};
use crate::snapshot::{Snapshot, SnapshotBuilder};

const READ_BYTES: usize = 2 << 20;
const CHUNK_BYTES: usize = 256 << 10;
/// Other snapshots wait for this one, so it ends if its client takes no chunk for this long.
const CHUNK_TIME_MAX: Duration = Duration::from_secs(300);

pub(super) async fn send_snapshot(
    service: &Service,
    caller: &Identity,
    chunks: &mpsc::Sender<SnapshotChunk>,
) -> Result {
    let _turn = service.snapshots.acquire().await;
    let export = tokio::select! {
        export = Box::pin(service.gateway.export(caller)) => export?,
        () = service.gateway.until_cut_off() => Box::pin(export_alone(service, caller)).await?,
    };
    let mut header = service.header(export.revision);
    let snapshot = collect(service, export).await?;

    let mut remaining_bytes = snapshot.database_bytes();
    let (sender, mut blobs) = mpsc::channel(1);
    let mut out = BufWriter::with_capacity(CHUNK_BYTES, Blobs(sender));
    let writing = spawn_blocking(move || snapshot.write(&mut out));
    while let Some(blob) = blobs.recv().await {
        remaining_bytes = remaining_bytes.saturating_sub(blob.len() as u64);
        let version = ETCD_MINOR_VERSION.to_owned();
        // As etcd's API describes it, only the first chunk has a header.
        let chunk = SnapshotChunk { header: header.take(), remaining_bytes, blob, version };
        chunks.send_timeout(chunk, CHUNK_TIME_MAX).await.map_err(|_| Error::Timeout)?;
    }
    outcome_of(writing).await
}

/// As in etcd, a member without a majority answers from what it has.
async fn export_alone(service: &Service, caller: &Identity) -> Result<Export> {
    let no_store = || Error::Refused("the cluster does not answer this gateway".to_owned());
    let open = service.replicas.as_ref().ok_or_else(no_store)?;
    let replicas = Replicas::open(open, &service.config.prefix).await?;
    let export = service.gateway.export_replicas(Arc::new(replicas), caller).await?;
    warn!(service.log, "the member has no majority, so its snapshot may lack the last writes";
        "revision" => export.revision);
    Ok(export)
}

async fn collect(service: &Service, export: Export) -> Result<Snapshot> {
    let Export { revision, mut keys, leases, accounts } = export;
    let dir = service.config.temporary_dir.clone();
    let mut builder = SnapshotBuilder::new(revision, &leases, &accounts, dir);
    loop {
        let chunk = keys.next_chunk(READ_BYTES).await?;
        let is_last = chunk.header.is_some();
        builder =
            outcome_of(spawn_blocking(move || builder.add(&chunk.kvs).map(|()| builder))).await?;
        if is_last {
            return outcome_of(spawn_blocking(|| builder.finish())).await;
        }
    }
}

async fn outcome_of<T>(task: JoinHandle<io::Result<T>>) -> Result<T> {
    let outcome = task.await.map_err(|_| Error::Stopped)?;
    outcome.map_err(|error| Error::Refused(format!("cannot make the snapshot: {error}")))
}

/// Passes what a thread writes to the task of the call.
struct Blobs(mpsc::Sender<Bytes>);

impl Write for Blobs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let blob = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.blocking_send(Bytes::copy_from_slice(blob)).map_err(io::Error::other)?;
        Ok(blob.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
