//! An ordered index of the keys and their revisions, without values. It answers counts, limits,
//! sorting and comparisons without a store, also for old revisions.
//!
//! It has the rows of keys, and those that attach keys to leases. It divides them into *segments*.
//! A *loaded* segment has the versions of each of its rows since some revision. A *counted* one has
//! only the number of its rows, so that a list need not scan all that follows its page. There may
//! be gaps between segments. What the index cannot tell, its reader scans in a store.
//!
//! Every such scan adds its range (`learn`), and so does one scan of all rows at the start
//! (`log::fill_index`). From then on the segments follow the log. Where the memory does not
//! suffice, the ranges in use stay loaded, with their recent history (`budget`).
//!
//! All views of one history share one index. It has the records of the newest view, so each view
//! names its revision, and a draft adds its own changes.
//!
//! # Invariants
//! 1. Segments are sorted, and do not overlap.
//! 2. A segment has all changes of its range, from its revision `since` up to the last record.

mod budget;
pub(crate) mod learn;
mod segment;
#[cfg(test)]
mod tests;
pub(crate) mod version;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use self::segment::Segment;
use self::version::{Change, NEVER, Version, changes_of};
use super::record::{Head, Record};
use crate::core::keys;
use crate::core::limits::Limits;

/// A reader of the index, or a scan for it, holds about this size of keys at most. No budget counts
/// them.
pub(crate) const HELD_KEY_BYTES: usize = 256 << 10;

pub(crate) struct Index {
    segments: Vec<Segment>,
    /// The sum of the segments' weights.
    weight: u64,
    weight_max: u64,
    /// A new segment has this many rows, and is split when it has twice as many.
    segment_rows: usize,
    /// The revision of the last record.
    revision: i64,
    /// The history before this revision is dropped.
    floor: i64,
    /// The recent records, which bring the result of a scan up to date.
    records: VecDeque<Arc<Record>>,
    /// The sequence of the record before those.
    sequence_before: u64,
    /// The rows from this one on were not yet scanned at the start.
    unfilled: Option<Bytes>,
    /// Counts reads, in order to find the segments that were least recently used.
    clock: AtomicU64,
}

/// A row that exists at the revision of a read.
pub(crate) struct IndexedRow {
    pub(crate) row: Bytes,
    pub(crate) version: Version,
    /// The revision of the row's next change, or [`NEVER`].
    pub(crate) replaced_at: i64,
}

/// How far the index can count a range.
pub(crate) struct PartialCount {
    pub(crate) rows: u64,
    /// The first part that is not counted. Nothing after it is counted either.
    pub(crate) unknown: Option<(Bytes, Bytes)>,
}

impl Index {
    /// An index without segments, for the records after a head.
    pub(crate) fn new(head: &Head, limits: &Limits) -> Index {
        Index {
            segments: Vec::new(),
            weight: 0,
            weight_max: limits.index_weight,
            segment_rows: limits.index_segment_rows,
            revision: head.revision,
            floor: head.revision,
            records: VecDeque::new(),
            sequence_before: head.sequence,
            unfilled: Some(keys::value(b"")),
            clock: 0.into(),
        }
    }

    pub(crate) fn weight(&self) -> u64 {
        self.weight
    }

    /// Takes the changes of the next record.
    pub(crate) fn follow(&mut self, record: &Arc<Record>) {
        self.revision = record.head.revision;
        // An import writes rows without events or revisions, so the index begins anew after it.
        if record.other_rows.iter().any(|(row, _)| keys::follows_from_events(row)) {
            self.segments.clear();
            self.weight = 0;
            self.records.clear();
            self.sequence_before = record.head.sequence;
            self.unfilled = Some(keys::value(b""));
            return;
        }
        self.records.push_back(Arc::clone(record));
        record.events.iter().flat_map(changes_of).for_each(|change| self.apply(&change));
        if record.head.compacted > self.floor {
            self.prune(record.head.compacted);
        }
        self.keep_budget();
    }

    /// Drops the records up to a sequence. Scans of a base before it no longer add to the index.
    pub(crate) fn forget_records(&mut self, sequence: u64) {
        while let Some(first) = self.records.pop_front_if(|own| own.head.sequence <= sequence) {
            self.sequence_before = first.head.sequence;
        }
    }

    fn apply(&mut self, change: &Change) {
        let place = self.place_of(&change.row);
        let Some(segment) = self.segments.get_mut(place).filter(|own| own.start <= change.row)
        else {
            return;
        };
        self.weight -= segment.weight();
        segment.apply(change);
        let later = segment.split(2 * self.segment_rows);
        self.weight += segment.weight();
        if let Some(later) = later {
            self.weight += later.weight();
            self.segments.insert(place + 1, later);
        }
    }

    /// The place of the segment that has a row, or else of the next one.
    fn place_of(&self, row: &[u8]) -> usize {
        self.segments.partition_point(|segment| segment.end <= row)
    }

    fn overlapping(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = &Segment> {
        self.segments[self.place_of(start)..].iter().take_while(move |own| own.start < end)
    }

    /// Advances the clock for a read, and returns its time.
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Relaxed) + 1
    }

    /// The version of a row at a revision, and the revision that has replaced it. Returns
    /// `Some(None)` if the row did not exist, and `None` if the index cannot tell.
    pub(crate) fn version(&self, row: &[u8], revision: i64) -> Option<Option<(Version, i64)>> {
        let segment = self.segments.get(self.place_of(row)).filter(|own| own.start <= row)?;
        segment.note_use(self.clock.load(Relaxed));
        segment.version(row, revision)
    }

    /// The first rows of a range at a revision, at most `rows_max`, and where the rest begins. That
    /// is `start` if the index cannot tell the beginning of the range.
    pub(crate) fn list(
        &self,
        (start, end): (&Bytes, &Bytes),
        revision: i64,
        rows_max: usize,
    ) -> (Vec<IndexedRow>, Bytes) {
        let mut found = Vec::new();
        let mut key_bytes = 0;
        let mut rest: &[u8] = start;
        let now = self.tick();
        'segments: for segment in self.overlapping(start, end) {
            segment.note_use(now);
            let entries = segment.entries(start, end, revision);
            let Some(entries) = entries.filter(|_| segment.start <= rest) else { break };
            for entry in entries {
                let Some(version) = entry.at(revision) else { continue };
                if found.len() == rows_max || key_bytes >= HELD_KEY_BYTES {
                    rest = &entry.row;
                    break 'segments;
                }
                key_bytes += entry.row.len();
                found.push((&entry.row[..], version));
            }
            rest = end.min(&segment.end);
        }
        // The keys of a page share one buffer.
        let mut buffer = Bytes::from(Vec::from_iter(found.iter().map(|(row, _)| *row)).concat());
        let rows = found.into_iter().map(|(row, (version, replaced_at))| IndexedRow {
            row: buffer.split_to(row.len()),
            version,
            replaced_at,
        });
        (rows.collect(), Bytes::copy_from_slice(rest))
    }

    /// The revision of the first change of a range after a revision, or [`NEVER`]. Returns `None`
    /// if the index cannot tell.
    pub(crate) fn next_change(&self, (start, end): (&Bytes, &Bytes), revision: i64) -> Option<i64> {
        let mut first = NEVER;
        let mut rest = start;
        for segment in self.overlapping(start, end) {
            let entries =
                segment.entries(start, end, revision).filter(|_| segment.start <= rest)?;
            first = entries.iter().map(|entry| entry.next_change(revision)).fold(first, i64::min);
            rest = &segment.end;
        }
        (rest >= end).then_some(first)
    }

    /// Counts the rows of a range at a revision, up to the first part that the index cannot tell.
    pub(crate) fn count(&self, (start, end): (&Bytes, &Bytes), revision: i64) -> PartialCount {
        let mut rows = 0;
        let mut rest = start;
        let now = self.tick();
        for segment in self.overlapping(start, end) {
            // The count of a whole segment is no reason to keep its entries.
            if !segment.is_loaded() || segment.start < start || end < &segment.end {
                segment.note_use(now);
            }
            let Some(count) = segment.count(start, end, revision) else { continue };
            if segment.start > rest {
                return PartialCount { rows, unknown: Some((rest.clone(), segment.start.clone())) };
            }
            rows += count;
            rest = &segment.end;
        }
        PartialCount { rows, unknown: (rest < end).then(|| (rest.clone(), end.clone())) }
    }
}
