//! The simulated stores' side of queries for raw changes.

use std::time::Duration;

use bytes::Bytes;
use client::{Entry, RawChanges};
use engine::Engine;
use proto::kvrpcpb::RawChangesPage;
use proto::metapb;
use raftstore::raw_changes::{PageRequest, read_page};
use raftstore::raw_value::RawValue;

use super::Cluster;
use crate::request::ClientReply;

impl Cluster {
    pub(super) fn on_followed_prefixes(&self, store: usize, prefixes: &[Bytes]) {
        if let Some(running) = &self.processes[store].running {
            running.change_notes.follow(prefixes, Duration::from_nanos(self.now().0));
        }
    }

    pub(super) fn read_raw_changes(
        &self,
        store: usize,
        region: &metapb::Region,
        request: &PageRequest,
    ) -> ClientReply {
        let process = &self.processes[store];
        let running = process.running.as_ref().expect("the store serves a read");
        let notes = &running.change_notes;
        let index = running.reader.change_index();
        let kept = notes.snapshots().find(&request.query.snapshots, region.id.into(), index);
        let is_from_snapshot = kept.is_some();
        let source = kept.unwrap_or_else(|| process.engine.snapshot());
        let mut entries = Vec::new();
        let mut add_entry = |key: &[u8], found: RawValue<&[u8]>| {
            entries.push(Entry {
                key: Bytes::copy_from_slice(key),
                value: Bytes::copy_from_slice(found.value),
                expires_at_ms: found.expires_at.map_or(0, |at| at.0),
            });
        };
        let now = self.expiry_time(store).unwrap_or_default().earliest;
        match read_page(notes, &*source, region, request, now, &mut add_entry) {
            Ok(page) => {
                let page = RawChangesPage { is_from_snapshot, ..page };
                let answer = RawChanges::new(entries, page, request.end.clone());
                ClientReply::RawChanges(Box::new(answer))
            }
            // A real store stops when its engine fails.
            Err(_) => ClientReply::Unreachable,
        }
    }
}
