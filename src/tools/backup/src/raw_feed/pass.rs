//! The requests of one pass, and the cursors for the next one.
//!
//! The first answer of a region gives the cursor for all its pages and column families. The others
//! are read later, and a cursor that is too early only repeats some changes.
//!
//! A *rescan* reads all keys of a region whose changes are not known. While a pass is busy with
//! rescans, the stores drop the notes of the other regions, which would then need one too. So a
//! pass begins only as many as its allowance permits, and *defers* the others to the next pass.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use client::{Entry, RawCf, RawChanges};
use proto::kvrpcpb::RawChangesQuery;

use crate::cluster::RawChangesRequest;
use crate::format::{ClearedRange, KeyRange, Section, Version};

/// The most requests in flight. With those for large values, their answers have at most 31 MiB.
const READS_MAX: usize = 16;
/// The most requests in flight for further pages. Unlike first pages these are usually full, and
/// each passes several buffers on its way.
const FURTHER_READS_MAX: usize = 4;
/// The most requests in flight for one large value each, which has up to 6 MiB.
const LARGE_READS_MAX: usize = 3;
/// A store returns a larger value only if it is asked for a single key.
pub(super) const PAGE_BYTES_MAX: usize = 1 << 20;
/// With this many keys, the list of a page's entries takes about half a MiB.
const PAGE_KEYS_MAX: u32 = 8_192;
/// A cursor begins with the id of its region. Those of one region sort by their age.
const REGION_ID_BYTES: usize = 8;
/// A cursor of no region. It gets a rescan, except from a region that has never had raw data.
const BEFORE_ALL_CHANGES: Bytes = Bytes::from_static(&[0; 16]);
/// The allowance of a pass for rescans, and its increase for each region that is read for changes.
pub(super) const RESCAN_BYTES: usize = 8 << 20;
const RESCAN_BYTES_PER_READ: usize = 32 << 10;

/// The changes of some keys of one column family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawPage {
    /// The column family.
    pub section: Section,
    /// Ranges `[start, end)` whose keys are removed first; an empty end is unbounded. They are in
    /// order and do not overlap. A page of a rescan clears its own range.
    pub cleared: Vec<(Bytes, Bytes)>,
    /// Keys that do not exist, in order.
    pub deleted: Vec<Bytes>,
    /// Keys that exist, in order.
    pub entries: Vec<Entry>,
}

impl RawPage {
    /// Whether it clears one range, and has nothing but the keys of that range.
    pub(crate) fn is_whole_range(&self) -> bool {
        let [(start, end)] = &self.cleared[..] else { return false };
        let keys = KeyRange { start: start.clone(), end: end.clone() };
        self.deleted.is_empty() && self.entries.iter().all(|entry| keys.contains(&entry.key))
    }

    /// Gives the page a timestamp. Its cleared ranges are added to `cleared_ranges`.
    pub(crate) fn into_versions(
        self,
        timestamp: u64,
        cleared_ranges: &mut Vec<ClearedRange>,
    ) -> impl Iterator<Item = Version> + use<> {
        let RawPage { section, cleared, deleted, entries } = self;
        let ranges = cleared.into_iter().map(|(start, end)| KeyRange { start, end });
        let ranges = ranges.filter(|keys| !keys.is_empty());
        cleared_ranges.extend(ranges.map(|keys| ClearedRange { timestamp, section, keys }));
        let deletes = deleted.into_iter().map(move |key| Version::delete(section, key, timestamp));
        deletes.chain(entries.into_iter().map(move |entry| Version::put(section, entry, timestamp)))
    }
}

/// A range `[start, end)` whose changes were delivered up to a cursor.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Span {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) start: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) end: Bytes,
    /// If it is empty, all keys have to be read.
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) cursor: Bytes,
}

impl Span {
    /// Whether it has a key of these ranges, which are in order.
    fn overlaps_any(&self, ranges: &[KeyRange]) -> bool {
        let earlier =
            ranges.partition_point(|range| !range.end.is_empty() && range.end <= self.start);
        ranges.get(earlier).is_some_and(|range| self.end.is_empty() || range.start < self.end)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    Changes,
    Cursors,
}

pub(super) type ReadId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The first read of its keys. It gets their next cursor, and finds the changed families.
    First,
    /// Like `First`, for keys without a cursor.
    Rescan,
    /// A further page or column family.
    Further,
    /// Like `Further`, where the next value probably exceeds a page.
    LargeValue,
}

impl Step {
    fn reads_max(self) -> usize {
        match self {
            Step::First => READS_MAX,
            Step::Rescan | Step::Further => FURTHER_READS_MAX,
            Step::LargeValue => LARGE_READS_MAX,
        }
    }
}

#[derive(Debug)]
struct Read {
    span: Span,
    cf: RawCf,
    step: Step,
}

pub(super) struct Pass {
    wanted: Wanted,
    waiting: VecDeque<Read>,
    started: BTreeMap<ReadId, Read>,
    last_id: ReadId,
    /// The spans for the next pass, by their start.
    next_spans: BTreeMap<Bytes, Span>,
    rescan_bytes_left: usize,
    pub(super) has_deferred: bool,
    /// The ids of the snapshots from which the stores should read.
    snapshots: Vec<u64>,
    /// Whether a page was not read from one of them.
    pub(super) has_current_data: bool,
}

impl Pass {
    /// Reads the spans that have no cursor, or a key of the `written` ranges. Both are in order.
    pub(super) fn new(spans: &[Span], written: &[KeyRange], wanted: Wanted) -> Pass {
        let mut pass = Pass {
            wanted,
            waiting: VecDeque::new(),
            started: BTreeMap::new(),
            last_id: 0,
            next_spans: BTreeMap::new(),
            rescan_bytes_left: RESCAN_BYTES,
            has_deferred: false,
            snapshots: Vec::new(),
            has_current_data: false,
        };
        for span in spans.iter().cloned() {
            let step = if span.cursor.is_empty() && wanted == Wanted::Changes {
                Step::Rescan
            } else if span.overlaps_any(written) {
                pass.rescan_bytes_left += RESCAN_BYTES_PER_READ;
                Step::First
            } else {
                pass.next_spans.insert(span.start.clone(), span);
                continue;
            };
            pass.waiting.push_back(Read { span, cf: RawCf::Default, step });
        }
        pass
    }

    pub(super) fn with_snapshots(self, snapshots: Vec<u64>) -> Pass {
        Pass { snapshots, ..self }
    }

    /// The next request, if there is one and room for its answer.
    pub(super) fn start_read(&mut self) -> Option<(ReadId, RawChangesRequest)> {
        while self.rescan_bytes_left == 0
            && let Some(rescan) = self.waiting.pop_front_if(|read| read.step == Step::Rescan)
        {
            self.defer(rescan.span);
        }
        let step = self.waiting.front()?.step;
        let alike = self.started.values().filter(|read| read.step == step);
        if self.started.len() == READS_MAX || alike.count() == step.reads_max() {
            return None;
        }
        let read = self.waiting.pop_front()?;
        let Span { start, end, cursor } = read.span.clone();
        let since = if cursor.is_empty() { BEFORE_ALL_CHANGES } else { cursor };
        let cursor_only = self.wanted == Wanted::Cursors;
        let query = RawChangesQuery { since, cursor_only, snapshots: self.snapshots.clone() };
        let limit = if step == Step::LargeValue { 1 } else { PAGE_KEYS_MAX };
        let request = RawChangesRequest { cf: read.cf, start, end, limit, query };
        self.last_id += 1;
        self.started.insert(self.last_id, read);
        Some((self.last_id, request))
    }

    fn defer(&mut self, span: Span) {
        self.has_deferred = true;
        self.next_spans.insert(span.start.clone(), Span { cursor: Bytes::new(), ..span });
    }

    /// Puts the started reads behind the waiting ones, whose regions may be available.
    pub(super) fn repeat_started_reads(&mut self) {
        self.waiting.extend(std::mem::take(&mut self.started).into_values());
    }

    /// Returns the page of an answer, unless that is empty.
    pub(super) fn on_answer(&mut self, id: ReadId, answer: RawChanges) -> Option<RawPage> {
        let is_from_snapshot = answer.page.is_from_snapshot;
        let page = self.plan_further_reads(id, answer)?;
        self.has_current_data |= !is_from_snapshot;
        Some(page)
    }

    /// Plans the reads that the answer leaves, and returns its page unless that is empty. They go
    /// to the front, so that a region is finished soon after its cursor was taken.
    fn plan_further_reads(&mut self, id: ReadId, answer: RawChanges) -> Option<RawPage> {
        let Read { span, cf, step } = self.started.remove(&id).expect("the read was started");
        if answer.end != span.end {
            let later_regions = Span { start: detached(&answer.end), ..span.clone() };
            self.waiting.push_front(Read { span: later_regions, cf, step });
        }
        let span = Span { end: detached(&answer.end), ..span };
        if self.wanted == Wanted::Changes && !answer.page.has_only_changes {
            if step == Step::First && self.rescan_bytes_left == 0 {
                self.defer(span);
                return None;
            }
            let bytes =
                answer.entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum();
            self.rescan_bytes_left = self.rescan_bytes_left.saturating_sub(bytes);
        }
        if matches!(step, Step::First | Step::Rescan) {
            let cursor = detached(&answer.page.cursor);
            self.next_spans.insert(span.start.clone(), Span { cursor, ..span.clone() });
            if self.wanted == Wanted::Cursors {
                return None;
            }
            self.plan_other_families(&span, &answer);
        }

        if answer.page.next_key.is_empty() {
            return page_of(cf, span, answer);
        }
        let next_key = detached(&answer.page.next_key);
        let nothing_fitted = next_key == span.start;
        let was_large = answer.entries.last().is_some_and(|last| last.value.len() > PAGE_BYTES_MAX);
        let step = if nothing_fitted || was_large { Step::LargeValue } else { Step::Further };
        let rest = Span { start: next_key.clone(), ..span.clone() };
        self.waiting.push_front(Read { span: rest, cf, step });
        if nothing_fitted { None } else { page_of(cf, Span { end: next_key, ..span }, answer) }
    }

    /// Plans a read of each further column family, unless the first answer says it is unchanged.
    fn plan_other_families(&mut self, span: &Span, first_answer: &RawChanges) {
        for cf in [RawCf::Write, RawCf::Lock] {
            let bit_of_family = 1 << cf as u32;
            let is_unchanged = first_answer.page.unchanged_families & bit_of_family != 0;
            if !is_unchanged {
                self.waiting.push_front(Read { span: span.clone(), cf, step: Step::Further });
            }
        }
    }

    /// The spans after this pass, which must have ended. Those of merged regions are joined.
    pub(super) fn next_spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for span in self.next_spans.values().cloned() {
            match spans.last_mut() {
                Some(left) if region_of(left).is_some() && region_of(left) == region_of(&span) => {
                    left.end = span.end;
                    left.cursor = span.cursor.min(left.cursor.clone());
                }
                _ => spans.push(span),
            }
        }
        spans
    }
}

fn region_of(span: &Span) -> Option<&[u8]> {
    span.cursor.get(..REGION_ID_BYTES)
}

/// Copies a field of an answer, which would keep the buffer of the whole message alive.
fn detached(field: &[u8]) -> Bytes {
    Bytes::copy_from_slice(field)
}

/// Converts an answer that stands for exactly the keys of `span`.
fn page_of(cf: RawCf, span: Span, answer: RawChanges) -> Option<RawPage> {
    let RawChanges { entries, page, .. } = answer;
    let section = match cf {
        RawCf::Default => Section::Raw,
        RawCf::Lock => Section::RawLock,
        RawCf::Write => Section::RawWrite,
    };
    let cleared = if page.has_only_changes {
        page.deleted_ranges.into_iter().map(|range| (range.start_key, range.end_key)).collect()
    } else {
        vec![(span.start, span.end)]
    };
    let deleted = page.deleted_keys;
    let is_empty = cleared.is_empty() && deleted.is_empty() && entries.is_empty();
    (!is_empty).then_some(RawPage { section, cleared, deleted, entries })
}
