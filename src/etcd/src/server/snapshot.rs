//! Sends a snapshot. Other threads sort its keys and write its pages, while the gateway's own reads
//! the next keys and values.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join;
use futures::{StreamExt, stream};
use slog::warn;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};

use super::replicas::Replicas;
use super::service::Service;
use crate::api::{ETCD_MINOR_VERSION, KeyValue, SnapshotChunk};
use crate::core::{Error, Export, ExportedKeys, Identity, LargeValues, Result, StoredKv};
use crate::snapshot::{Snapshot, SnapshotBuilder};

const READ_BYTES: usize = 2 << 20;
/// One request reads about this size of large values, and this many are under way at a time.
const REQUEST_BYTES: usize = 1 << 20;
const REQUESTS_MAX: usize = 4;
const CHUNK_BYTES: usize = 256 << 10;
/// The thread writes this many chunks before it waits for the client.
const CHUNKS_AHEAD: usize = 8;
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
    let Export { revision, keys, values, leases, accounts } = export;
    let mut header = service.header(revision);
    let dir = service.config.temporary_dir.clone();
    let snapshot = collect(SnapshotBuilder::new(revision, &leases, &accounts, dir), keys).await?;

    let mut remaining_bytes = snapshot.database_bytes();
    let (sender, mut blobs) = mpsc::channel(CHUNKS_AHEAD);
    let writing = spawn_blocking(move || {
        let loaded = load_ahead(snapshot.large_keys()?, values);
        snapshot.write(&mut Blobs { unsent: Vec::new(), sender }, loaded)
    });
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

async fn collect(mut builder: SnapshotBuilder, mut keys: ExportedKeys) -> Result<Snapshot> {
    let mut kvs = keys.next_chunk(READ_BYTES).await?;
    while !kvs.is_empty() {
        let adding = outcome_of(spawn_blocking(move || builder.add(kvs).map(|()| builder)));
        (builder, kvs) = try_join(adding, keys.next_chunk(READ_BYTES)).await?;
    }
    outcome_of(spawn_blocking(|| builder.finish())).await
}

/// Returns the keys with their values, which tasks of the runtime read in advance. The iterator
/// blocks its thread.
fn load_ahead(
    mut keys: impl Iterator<Item = io::Result<StoredKv>>,
    values: LargeValues,
) -> impl Iterator<Item = io::Result<KeyValue>> {
    let values = Arc::new(values);
    let load = move |request: io::Result<Vec<StoredKv>>| {
        let values = Arc::clone(&values);
        let task =
            tokio::spawn(async move { values.load(request?).await.map_err(io::Error::other) });
        async { task.await? }
    };
    let requests = stream::iter(std::iter::from_fn(move || next_request(&mut keys).transpose()));
    let mut responses = Box::pin(requests.map(load).buffered(REQUESTS_MAX));
    let runtime = Handle::current();
    std::iter::from_fn(move || runtime.block_on(responses.next())).flat_map(|response| {
        let (kvs, error) =
            response.map_or_else(|error| (Vec::new(), Some(error)), |kvs| (kvs, None));
        kvs.into_iter().map(Ok).chain(error.map(Err))
    })
}

fn next_request(
    keys: &mut impl Iterator<Item = io::Result<StoredKv>>,
) -> io::Result<Option<Vec<StoredKv>>> {
    let mut request = Vec::new();
    let mut bytes = 0;
    while bytes < REQUEST_BYTES
        && let Some(kv) = keys.next().transpose()?
    {
        bytes += kv.loaded_len();
        request.push(kv);
    }
    Ok((!request.is_empty()).then_some(request))
}

async fn outcome_of<T>(task: JoinHandle<io::Result<T>>) -> Result<T> {
    let outcome = task.await.map_err(|_| Error::Stopped)?;
    outcome.map_err(|error| Error::Refused(format!("cannot make the snapshot: {error}")))
}

/// Passes what a thread writes to the task of the call, in chunks.
struct Blobs {
    unsent: Vec<u8>,
    sender: mpsc::Sender<Bytes>,
}

impl Write for Blobs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsent.len() == CHUNK_BYTES {
            self.flush()?;
        }
        let room = CHUNK_BYTES - self.unsent.len();
        let taken = &bytes[..bytes.len().min(room)];
        self.unsent.reserve_exact(room);
        self.unsent.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        let blob = std::mem::take(&mut self.unsent).into();
        self.sender.blocking_send(blob).map_err(io::Error::other)
    }
}
