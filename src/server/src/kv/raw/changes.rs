//! A `RawScan` that asks only for what has changed. [`raftstore::raw_changes`] decides the answer.
//!
//! Its keys do not count as load on the region: a backup must not cause splits.

use std::sync::Arc;

use proto::kvrpcpb::{RawChangesQuery, RawScanRequest};
use raftstore::RequestHeader;
use raftstore::raw_changes::{ChangeNotes, PageRequest, read_page};
use raftstore::raw_value::RawValue;
use raftstore::summary::ChangeIndex;

use super::scan::Scan;
use super::wire_rows::WireRows;
use crate::backend::{ReadError, RegionReader};
use crate::counters::Counters;
use crate::kv::context::{KeyEncoding, parse_context};
use crate::kv::handlers::{KvHandlers, RegionRead};
use crate::kv::sink::{Encoded, ResponseSink};
use crate::limits::{InvalidRequest, check_cf};

struct ChangesScan {
    request: PageRequest,
    notes: ChangeNotes,
    index: ChangeIndex,
    counters: Arc<Counters>,
}

impl KvHandlers {
    /// Serves a `RawScan`, with or without a query for changes.
    pub(crate) fn raw_scan(&self, mut request: RawScanRequest, sink: ResponseSink<WireRows>) {
        let Some(query) = request.changes.take() else { return self.read::<Scan>(request, sink) };
        match self.check_cluster(request.context.as_ref()).and_then(|()| parse(request, *query)) {
            Ok((header, request)) => {
                let notes = self.change_notes();
                let index = self.backend.change_index().clone();
                let counters = Arc::clone(&self.counters);
                self.read_granted(header, ChangesScan { request, notes, index, counters }, sink);
            }
            Err(invalid) => sink.send(self.reject(invalid)),
        }
    }

    pub(crate) fn change_notes(&self) -> ChangeNotes {
        self.backend.change_notes()
    }
}

fn parse(
    scan: RawScanRequest,
    query: RawChangesQuery,
) -> Result<(RequestHeader, PageRequest), InvalidRequest> {
    let (header, encoding) = parse_context(scan.context)?;
    if scan.reverse || scan.key_only || matches!(encoding, KeyEncoding::Memcomparable) {
        let what = "a query for changes with reverse, key_only or API version 2";
        return Err(InvalidRequest::Unsupported { what });
    }
    let cf = check_cf(&scan.cf)?;
    let RawScanRequest { start_key: start, end_key: end, limit, .. } = scan;
    Ok((header.with_raw_ranges([(&start, &end)]), PageRequest { cf, start, end, limit, query }))
}

impl RegionRead for ChangesScan {
    type Response = WireRows;

    fn is_bulk(&self) -> bool {
        true
    }

    fn run(&self, reader: &RegionReader<'_>) -> Result<WireRows, ReadError> {
        let ChangesScan { request, notes, index, counters } = self;
        let mut rows = WireRows::new(request.limit);
        let mut add_row = |key: &[u8], found: RawValue<&[u8]>| {
            rows.push(key, found.value);
            rows.rest.expires_at_ms.push(found.expires_at.map_or(0, |at| at.0));
        };
        let snapshot = reader.snapshot();
        let (current, region) = snapshot.parts();
        let kept = notes.snapshots().find(&request.query.snapshots, region.id.into(), index);
        let kept = kept.map(|kept| reader.paced(kept));
        let source = kept.as_deref().unwrap_or(current);
        let mut page = read_page(notes, source, region, request, reader.now(), &mut add_row)?;
        page.is_from_snapshot = kept.is_some();
        reader.reserve(rows.encoded_len())?;
        if page.has_only_changes {
            counters.raw_changed_keys.add((rows.count() + page.deleted_keys.len()) as u64);
        } else if !request.query.cursor_only {
            counters.raw_rescan_pages.increment();
            counters.raw_rescan_keys.add(rows.count() as u64);
        }
        rows.rest.changes = Some(Box::new(page));
        Ok(rows)
    }
}
