//! Installs a received snapshot: replaces the region's data by the content of the spool file.
//!
//! # Steps, and the state after a crash in each
//! 1. The store loop writes the marker, the new Raft state and an empty log ([`put_marker`]).
//!    *Durable before step 2 begins.*
//! 2. Check the whole file again, so that a damaged file is found before anything is deleted.
//!    Nothing has changed.
//! 3. Destroy the regions that were merged into this one while this store was unreachable: the
//!    snapshot contains their keys. Then delete the region's data and sessions (not synced). After
//!    a crash some of the data may remain; the marker exists.
//! 4. Load the file's data. After a crash some of them may be loaded; the marker exists.
//! 5. Write one batch, synced: region state, apply state, sessions, and the deletion of the marker.
//!    After a crash either the marker exists or the installation is complete.
//! 6. Delete the file. After a crash it may remain; it is deleted when the store opens.
//!
//! As long as the marker exists, [`finish_pending`] starts again at step 2. Each step can be
//! repeated.
//!
//! Between steps 1 and 5 the peer must not act, and the applier must have no pending entries of the
//! region.

use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Engine, WriteBatch};
use prost::Message;
use proto::flotillapb::{self, PeerState};
use proto::ids::RegionId;
use proto::metapb;

use super::files::{ReceivedSnapshot, SnapshotFileId, SnapshotFiles};
use super::meta::{from_wire, to_wire};
use super::receive;
use super::records::{ContentError, Record, RecordReader};
use super::spool::ChunkSource;
use crate::apply::{self, ApplyState, SnapshotMeta};
use crate::keys::{self, Key};
use crate::records::{ReadError, RegionRecord};

#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotInstall {
    pub region: RegionId,
    /// This store's peer, which the snapshot's region lists.
    pub peer: metapb::Peer,
    pub meta: SnapshotMeta,
    pub file: ReceivedSnapshot,
    /// Regions that end with the installation: they were merged into this one without this store.
    pub merged: Vec<MergedAway>,
}

/// A region of this store whose keys are part of another region's snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct MergedAway {
    /// The region as this store knows it.
    pub region: metapb::Region,
    pub peer: metapb::Peer,
}

impl MergedAway {
    fn tombstone(&self) -> RegionRecord {
        RegionRecord::tombstone(self.region.clone(), Some(self.peer), None)
    }
}

/// Why an installation failed. Fatal to the store: the region's Raft state already claims the
/// snapshot's index.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    #[error("snapshot of region {region}: {source}")]
    Engine { region: RegionId, source: engine::Error },
    /// The spool file cannot be read, or has changed since it was received.
    #[error("snapshot of region {region}: {source}")]
    File { region: RegionId, source: ContentError },
    /// The marker cannot be decoded.
    #[error("snapshot of region {region}: the record of its installation is malformed")]
    Marker { region: RegionId },
    /// The region's old record cannot be read.
    #[error("snapshot of region {region}: {source}")]
    Record { region: RegionId, source: ReadError },
    /// The spool directory cannot be cleaned.
    #[error("snapshot directory: {0}")]
    Files(#[from] std::io::Error),
}

/// Adds the marker of an installation to a batch.
pub fn put_marker(install: &SnapshotInstall, batch: &mut WriteBatch) {
    let marker = flotillapb::PendingSnapshot {
        meta: Some(to_wire(&install.meta, Some(&install.file))),
        file_name: install.file.id.to_string(),
        merged: install.merged.iter().map(|merged| merged.tombstone().to_wire()).collect(),
        peer: Some(install.peer),
    };
    batch.put(Cf::Raft, Key::PendingSnapshot(install.region).encode(), marker.encode_to_vec());
}

/// Executes an installation whose marker is durable. Returns the new apply state, which is durable
/// then.
pub fn install(
    engine: &dyn Engine,
    files: &dyn SnapshotFiles,
    install: &SnapshotInstall,
) -> Result<ApplyState, InstallError> {
    let region = install.region;
    let failed = |source| InstallError::Engine { region, source };
    let damaged = |source| InstallError::File { region, source };
    let SnapshotInstall { meta, file, .. } = install;
    let pairs = receive::check(files, file.id, meta).map_err(damaged)?;
    if pairs != file.pairs {
        return Err(InstallError::Marker { region });
    }
    destroy_merged(engine, &install.merged)?;
    let old = RegionRecord::read(engine.snapshot().as_ref(), region);
    let old = old.map_err(|source| InstallError::Record { region, source })?;
    clear(engine, meta, old.as_ref()).map_err(failed)?;
    let (state, summary, mut reader) = receive::open(files, file.id, meta).map_err(damaged)?;

    let mut batch = WriteBatch::new();
    let mut next = reader.next().map_err(damaged)?;
    // The sessions come first. There are few of them.
    while let Some(record) = next.take_if(|record| record.cf == Cf::Raft) {
        batch.put(Cf::Raft, record.key, record.value);
        next = reader.next().map_err(damaged)?;
    }
    while let Some(first) = next {
        let cf = first.cf;
        let mut load = Load { reader: &mut reader, cf, next: Some(first), failure: None };
        let loaded = engine.ingest(cf, &mut load);
        let Load { next: following, failure, .. } = load;
        if let Some(source) = failure {
            return Err(damaged(source));
        }
        loaded.map_err(failed)?;
        next = following;
    }

    let mut record = RegionRecord::normal(meta.region.clone(), Some(install.peer));
    record.snapshot_epoch = meta.region.region_epoch;
    if meta.merging.is_some() {
        record.state = PeerState::Merging;
        record.merging = meta.merging.clone();
    }
    batch.put(Cf::Raft, Key::RegionState(region).encode(), record.encode());
    batch.put(Cf::Raft, Key::ApplyState(region).encode(), summary.encode_with(&state));
    batch.delete(Cf::Raft, Key::PendingSnapshot(region).encode());
    engine.write(&batch).map_err(failed)?;
    engine.sync().map_err(failed)?;
    // If it fails, the file is deleted when the store opens.
    let _ = files.remove(file.id);
    Ok(state)
}

/// Finishes the installations that a crash interrupted, and deletes all spool files. Must be called
/// when a store opens, before any peer acts.
pub fn finish_pending(
    engine: &Arc<dyn Engine>,
    files: &dyn SnapshotFiles,
) -> Result<Vec<SnapshotInstall>, InstallError> {
    let pending = load_pending(engine.as_ref())?;
    for unfinished in &pending {
        install(engine.as_ref(), files, unfinished)?;
    }
    for id in files.list()? {
        files.remove(id)?;
    }
    Ok(pending)
}

fn load_pending(engine: &dyn Engine) -> Result<Vec<SnapshotInstall>, InstallError> {
    let unknown = RegionId::default();
    let failed = |source| InstallError::Engine { region: unknown, source };
    let snapshot = engine.snapshot();
    let mut iter = snapshot.iter(Cf::Raft, keys::pending_snapshot_range());
    let mut pending = Vec::new();
    let mut more = iter.seek_to_first().map_err(failed)?;
    while more {
        let Ok(Key::PendingSnapshot(region)) = Key::decode(Cf::Raft, iter.key()) else {
            return Err(InstallError::Marker { region: unknown });
        };
        let decoded = decode_marker(region, iter.value());
        pending.push(decoded.ok_or(InstallError::Marker { region })?);
        more = iter.next().map_err(failed)?;
    }
    Ok(pending)
}

fn decode_marker(region: RegionId, bytes: &[u8]) -> Option<SnapshotInstall> {
    let marker = flotillapb::PendingSnapshot::decode(bytes).ok()?;
    let id: SnapshotFileId = marker.file_name.parse().ok()?;
    let wire = marker.meta?;
    let pairs = wire.pairs;
    let content_bytes = wire.bytes;
    let crc32 = wire.crc32;
    let meta = from_wire(wire).ok()?;
    let file = ReceivedSnapshot { id, pairs, content_bytes, crc32 };
    let peer = marker.peer?;
    let merged = marker.merged.into_iter().map(|record| {
        let region = record.region?;
        let peer = record.peer?;
        Some(MergedAway { region, peer })
    });
    let merged = merged.collect::<Option<Vec<_>>>()?;
    let whole = meta.region.id == region.get();
    whole.then_some(SnapshotInstall { region, peer, meta, file, merged })
}

/// Destroys the regions that were merged into the snapshot's region. Usually the applier has done
/// so already, but not if the store crashed in between.
fn destroy_merged(engine: &dyn Engine, merged: &[MergedAway]) -> Result<(), InstallError> {
    for source in merged {
        let region = RegionId::from(source.region.id);
        let stored = RegionRecord::read(engine.snapshot().as_ref(), region);
        let stored = stored.map_err(|source| InstallError::Record { region, source })?;
        if stored.is_none_or(|stored| stored.state == PeerState::Tombstone) {
            continue;
        }
        let mut batch = WriteBatch::new();
        apply::put_tombstone(&source.tombstone(), &mut batch);
        engine.write(&batch).map_err(|source| InstallError::Engine { region, source })?;
    }
    Ok(())
}

/// Deletes the region's sessions and data, including those of its old range: until the installation
/// is complete, no other region of this store owns any of that range.
///
/// An empty range gets no tombstone. The engine would have to flush that before it loads the data,
/// and put both into its top level, from where compactions would carry them through all others.
fn clear(
    engine: &dyn Engine,
    meta: &SnapshotMeta,
    old: Option<&RegionRecord>,
) -> engine::Result<()> {
    let mut batch = WriteBatch::new();
    let sessions = (Cf::Raft, keys::session_range(meta.region.id.into()));
    // A peer that never had a snapshot has no range and no data.
    let old = old.filter(|old| !old.region.peers.is_empty());
    let old_ranges = old.into_iter().flat_map(|old| keys::data_ranges(&old.region));
    let ranges = std::iter::once(sessions).chain(keys::data_ranges(&meta.region)).chain(old_ranges);
    let stored = engine.snapshot();
    for (cf, range) in ranges {
        let has_keys = stored.iter(cf, range.clone()).seek_to_first()?;
        if let Some(upper) = range.upper.filter(|_| has_keys) {
            batch.delete_range(cf, range.lower, upper);
        }
    }
    engine.write(&batch)
}

/// Iterates over the records of one column family, for the engine; the record after them stays in
/// `next`.
struct Load<'a, C> {
    reader: &'a mut RecordReader<C>,
    cf: Cf,
    next: Option<Record>,
    /// Why the iteration ended early. The engine only gets an error of its own type.
    failure: Option<ContentError>,
}

impl<C: ChunkSource> Iterator for Load<'_, C> {
    type Item = engine::Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failure.is_some() {
            return None;
        }
        let record = self.next.take_if(|record| record.cf == self.cf)?;
        match self.reader.next() {
            Ok(following) => self.next = following,
            Err(error) => {
                let detail = error.to_string();
                self.failure = Some(error);
                return Some(Err(engine::Error::Corruption { action: "read a snapshot", detail }));
            }
        }
        Some(Ok((record.key, record.value)))
    }
}
