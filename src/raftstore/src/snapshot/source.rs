//! The sending side of a snapshot: reads the parts of the stream from a frozen engine when they are
//! needed.
//!
//! Nothing is prepared in advance, so a snapshot in progress costs the frozen view and one chunk.
//! Between two parts no iterator is open; the next one starts after the last key.

use bytes::BytesMut;
use engine::{Cf, KeyRange, reads};
use proto::flotillapb::snapshot_chunk::{Data, Footer, Part};
use proto::keys::successor;

use super::records::{self, sections};
use super::spool::Totals;
use crate::apply::SnapshotReady;
use crate::keys::Key;

/// Bytes of content in a chunk; the last one has fewer.
pub const SNAPSHOT_CHUNK_BYTES: usize = 512 << 10;

/// The stream of one snapshot, without its header.
#[derive(Debug)]
pub struct SnapshotSource {
    ready: SnapshotReady,
    /// Ranges still to be read, in reverse order.
    sections: Vec<(Cf, KeyRange)>,
    /// Content that was read and not yet returned.
    buffer: BytesMut,
    totals: Totals,
    done: bool,
}

impl SnapshotSource {
    pub fn new(ready: SnapshotReady) -> SnapshotSource {
        let meta = &ready.meta;
        let mut sections = sections(&meta.region);
        sections.reverse();
        let state = records::apply_state(meta);
        let mut buffer = BytesMut::new();
        let key = Key::ApplyState(ready.region).encode();
        records::put(&mut buffer, Cf::Raft, &key, &ready.summary.encode_with(&state));
        SnapshotSource { ready, sections, buffer, totals: Totals::default(), done: false }
    }

    /// Returns the next part: chunks, then the footer, then `None`.
    pub fn next_part(&mut self) -> engine::Result<Option<Part>> {
        if self.done {
            return Ok(None);
        }
        while self.buffer.len() < SNAPSHOT_CHUNK_BYTES && !self.sections.is_empty() {
            reads::in_bulk(|| self.read())?;
        }
        if self.buffer.is_empty() {
            self.done = true;
            let Totals { chunks, bytes, .. } = self.totals;
            return Ok(Some(Part::Footer(Footer { chunks, bytes, crc32: self.totals.crc32() })));
        }
        let length = self.buffer.len().min(SNAPSHOT_CHUNK_BYTES);
        let data = self.buffer.split_to(length).freeze();
        let sequence = self.totals.chunks;
        self.totals.add(&data);
        let crc32 = crc32fast::hash(&data);
        Ok(Some(Part::Data(Data { sequence, data, crc32 })))
    }

    /// Continues to read the current section until there is enough for a chunk.
    fn read(&mut self) -> engine::Result<()> {
        let Some((cf, range)) = self.sections.last_mut() else { return Ok(()) };
        let mut iter = self.ready.engine.iter(*cf, range.clone());
        let mut more = iter.seek_to_first()?;
        while more {
            records::put(&mut self.buffer, *cf, iter.key(), iter.value());
            if self.buffer.len() >= SNAPSHOT_CHUNK_BYTES {
                range.lower = successor(iter.key());
                return Ok(());
            }
            more = iter.next()?;
        }
        drop(iter);
        self.sections.pop();
        Ok(())
    }
}
