//! Receives a snapshot stream into a spool file and checks all of it.
//!
//! Everything here comes from the network: invalid input is refused and never causes a panic. A
//! snapshot counts as received only once it is durable.
//!
//! The file belongs to the [`SnapshotReceiver`] while it is written, then to the
//! [`UnclaimedSnapshot`]. Dropping its owner removes the file, so a reception that ends early, for
//! whatever reason, leaves no file behind. What a crash leaves is removed when the store opens.

use std::io;
use std::sync::Arc;

use proto::flotillapb::snapshot_chunk::{Data, Footer, Part};
use proto::ids::RegionId;
use proto::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use proto::raft_serverpb::RaftMessage;

use super::files::{ReceivedSnapshot, SnapshotFileId, SnapshotFiles, SpoolWriter};
use super::meta::{MetaError, decode_meta};
use super::records::{ContentError, RecordReader};
use super::spool::{self, SpoolError, SpoolReader, Totals};
use crate::apply::{ApplyState, SnapshotMeta};
use crate::summary::Summary;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiveLimits {
    /// Maximum size of one snapshot's content in bytes. Default 16 GiB.
    pub content_bytes_max: u64,
}

impl Default for ReceiveLimits {
    fn default() -> ReceiveLimits {
        ReceiveLimits { content_bytes_max: 16 << 30 }
    }
}

/// Why a stream was refused.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The header's message is not a snapshot of the region that it names.
    #[error("snapshot stream has a bad header: {0}")]
    Header(&'static str),
    /// The description of the snapshot is invalid.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// A chunk is missing or out of order.
    #[error("snapshot chunk {found} arrived where {expected} was expected")]
    Order { expected: u64, found: u64 },
    /// A chunk does not match its checksum.
    #[error("snapshot chunk {0} is damaged")]
    ChunkDamaged(u64),
    #[error("snapshot chunk has {0} bytes; 1 to {SNAPSHOT_CHUNK_BYTES_MAX} are allowed")]
    ChunkSize(usize),
    #[error("snapshot is larger than {0} bytes")]
    TooLarge(u64),
    #[error("snapshot footer does not match its chunks")]
    Footer,
    /// A header after the start, or a part after the footer.
    #[error("snapshot stream has an unexpected part")]
    OutOfPlace,
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error("snapshot file cannot be written: {0}")]
    Io(#[from] io::Error),
}

pub struct SnapshotReceiver {
    files: Arc<dyn SnapshotFiles>,
    limits: ReceiveLimits,
    meta: SnapshotMeta,
    id: SnapshotFileId,
    /// The writer of the file; `None` once it is finished.
    writer: Option<Box<dyn SpoolWriter>>,
    totals: Totals,
    complete: bool,
}

/// A complete snapshot that nobody has taken over yet. Dropping it removes the file.
#[derive(Debug)]
pub struct UnclaimedSnapshot {
    files: Arc<dyn SnapshotFiles>,
    file: ReceivedSnapshot,
    claimed: bool,
}

impl UnclaimedSnapshot {
    pub fn file(&self) -> &ReceivedSnapshot {
        &self.file
    }

    /// Takes over the file. From now on the caller is responsible for removing it.
    pub fn claim(mut self) -> ReceivedSnapshot {
        self.claimed = true;
        self.file.clone()
    }
}

impl Drop for UnclaimedSnapshot {
    fn drop(&mut self) {
        if !self.claimed {
            // A file that cannot be removed now is removed when the store opens.
            let _ = self.files.remove(self.file.id);
        }
    }
}

impl SnapshotReceiver {
    /// Starts to receive the snapshot that `message`, the header of the stream, announces.
    pub fn begin(
        files: Arc<dyn SnapshotFiles>,
        limits: ReceiveLimits,
        message: &RaftMessage,
    ) -> Result<SnapshotReceiver, ReceiveError> {
        let meta = announced(message)?;
        let region = RegionId::from(meta.region.id);
        let (id, mut writer) = files.create(region, meta.term, meta.index)?;
        let begun = writer.append(spool::MAGIC);
        let (totals, complete) = Default::default();
        let receiver =
            SnapshotReceiver { files, limits, meta, id, writer: Some(writer), totals, complete };
        begun?;
        Ok(receiver)
    }

    /// Takes the next part. The footer ends the stream and returns the snapshot.
    ///
    /// # Errors
    /// The stream cannot continue. Dropping the receiver removes the file.
    pub fn take(&mut self, part: Part) -> Result<Option<UnclaimedSnapshot>, ReceiveError> {
        match part {
            Part::Data(data) => self.chunk(data).map(|()| None),
            Part::Footer(footer) => self.finish(footer).map(Some),
            Part::Header(_) => Err(ReceiveError::OutOfPlace),
        }
    }

    fn chunk(&mut self, chunk: Data) -> Result<(), ReceiveError> {
        let Data { sequence, data, crc32 } = chunk;
        if sequence != self.totals.chunks {
            return Err(ReceiveError::Order { expected: self.totals.chunks, found: sequence });
        }
        if data.is_empty() || data.len() > SNAPSHOT_CHUNK_BYTES_MAX {
            return Err(ReceiveError::ChunkSize(data.len()));
        }
        if self.totals.bytes + data.len() as u64 > self.limits.content_bytes_max {
            return Err(ReceiveError::TooLarge(self.limits.content_bytes_max));
        }
        if crc32fast::hash(&data) != crc32 {
            return Err(ReceiveError::ChunkDamaged(sequence));
        }
        let writer = self.writer.as_mut().ok_or(ReceiveError::OutOfPlace)?;
        writer.append(&spool::chunk_prefix(&data, crc32))?;
        writer.append(&data)?;
        self.totals.add(&data);
        Ok(())
    }

    fn finish(&mut self, footer: Footer) -> Result<UnclaimedSnapshot, ReceiveError> {
        let Totals { chunks, bytes, .. } = self.totals;
        let crc32 = self.totals.crc32();
        if footer != (Footer { chunks, bytes, crc32 }) {
            return Err(ReceiveError::Footer);
        }
        let mut writer = self.writer.take().ok_or(ReceiveError::OutOfPlace)?;
        writer.append(&spool::footer(&self.totals))?;
        writer.finish()?;
        let pairs = check(self.files.as_ref(), self.id, &self.meta)?;
        self.complete = true;
        let file = ReceivedSnapshot { id: self.id, pairs, content_bytes: bytes, crc32 };
        Ok(UnclaimedSnapshot { files: self.files.clone(), file, claimed: false })
    }
}

impl Drop for SnapshotReceiver {
    fn drop(&mut self) {
        if !self.complete {
            // A file that cannot be removed now is removed when the store opens.
            let _ = self.files.remove(self.id);
        }
    }
}

/// Reads the description of the snapshot from the header's message.
fn announced(message: &RaftMessage) -> Result<SnapshotMeta, ReceiveError> {
    let raft = message.message.as_ref().ok_or(ReceiveError::Header("no Raft message"))?;
    let snapshot = raft.snapshot.as_ref().ok_or(ReceiveError::Header("no snapshot"))?;
    let outer = snapshot.metadata.as_ref().ok_or(ReceiveError::Header("no metadata"))?;
    let meta = decode_meta(snapshot.data.clone())?;
    if message.region_id != meta.region.id {
        return Err(ReceiveError::Header("the region ids differ"));
    }
    if (outer.index, outer.term) != (meta.index.0, meta.term.0) {
        return Err(ReceiveError::Header("the positions differ"));
    }
    Ok(meta)
}

/// Reads and checks a whole file. Returns the number of its records.
pub(super) fn check(
    files: &dyn SnapshotFiles,
    id: SnapshotFileId,
    meta: &SnapshotMeta,
) -> Result<u64, ContentError> {
    let (_, _, mut reader) = open(files, id, meta)?;
    let mut pairs = 1;
    while reader.next()?.is_some() {
        pairs += 1;
    }
    Ok(pairs)
}

pub(super) type FileReader = RecordReader<SpoolReader<Box<dyn io::Read + Send>>>;

/// Opens a file. Returns its apply state, its summary and a reader of the other records.
pub(super) fn open(
    files: &dyn SnapshotFiles,
    id: SnapshotFileId,
    meta: &SnapshotMeta,
) -> Result<(ApplyState, Summary, FileReader), ContentError> {
    let file = files.open(id).map_err(SpoolError::Io)?;
    RecordReader::open(SpoolReader::open(file)?, meta)
}
