//! The requests of one pass, and the cursors for the next one.
//!
//! The first answer of a region gives the cursor for all its pages and column families. The others
//! are read later, and a cursor that is too early only repeats some changes.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use client::{Entry, RawCf, RawChanges};
use proto::kvrpcpb::RawChangesQuery;

use crate::cluster::RawChangesRequest;
use crate::format::Section;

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

/// A range `[start, end)` whose changes were delivered up to a cursor.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) start: Bytes,
    pub(super) end: Bytes,
    /// If it is empty, all keys have to be read.
    pub(super) cursor: Bytes,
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
    /// A further page or column family.
    Further,
    /// Like `Further`, where the next value probably exceeds a page.
    LargeValue,
}

impl Step {
    fn reads_max(self) -> usize {
        match self {
            Step::First => READS_MAX,
            Step::Further => FURTHER_READS_MAX,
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
    spans: Vec<Span>,
    waiting: VecDeque<Read>,
    started: BTreeMap<ReadId, Read>,
    last_id: ReadId,
    /// The spans for the next pass, by their start.
    next_spans: BTreeMap<Bytes, Span>,
}

impl Pass {
    /// The spans must be adjacent and in order.
    pub(super) fn new(spans: Vec<Span>, wanted: Wanted) -> Pass {
        let first_read = |span| Read { span, cf: RawCf::Default, step: Step::First };
        Pass {
            wanted,
            waiting: spans.iter().cloned().map(first_read).collect(),
            spans,
            started: BTreeMap::new(),
            last_id: 0,
            next_spans: BTreeMap::new(),
        }
    }

    /// The spans with which the pass has begun.
    pub(super) fn spans(&self) -> Vec<Span> {
        self.spans.clone()
    }

    /// The next request, if there is one and room for its answer.
    pub(super) fn start_read(&mut self) -> Option<(ReadId, RawChangesRequest)> {
        let step = self.waiting.front()?.step;
        let alike = self.started.values().filter(|read| read.step == step);
        if self.started.len() == READS_MAX || alike.count() == step.reads_max() {
            return None;
        }
        let read = self.waiting.pop_front()?;
        let Span { start, end, cursor } = read.span.clone();
        let query = RawChangesQuery { since: cursor, cursor_only: self.wanted == Wanted::Cursors };
        let limit = if step == Step::LargeValue { 1 } else { PAGE_KEYS_MAX };
        let request = RawChangesRequest { cf: read.cf, start, end, limit, query };
        self.last_id += 1;
        self.started.insert(self.last_id, read);
        Some((self.last_id, request))
    }

    /// Puts the started reads behind the waiting ones, whose regions may be available.
    pub(super) fn repeat_started_reads(&mut self) {
        self.waiting.extend(std::mem::take(&mut self.started).into_values());
    }

    /// Plans the reads that the answer leaves, and returns its page unless that is empty. They go
    /// to the front, so that a region is finished soon after its cursor was taken.
    pub(super) fn on_answer(&mut self, id: ReadId, answer: RawChanges) -> Option<RawPage> {
        let Read { span, cf, step } = self.started.remove(&id).expect("the read was started");
        if answer.end != span.end {
            let later_regions = Span { start: detached(&answer.end), ..span.clone() };
            self.waiting.push_front(Read { span: later_regions, cf, step });
        }
        let span = Span { end: detached(&answer.end), ..span };
        if step == Step::First {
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

    /// The pass after this one, which must be complete. The spans of merged regions are joined.
    pub(super) fn successor(&self) -> Pass {
        let mut spans: Vec<Span> = Vec::new();
        for span in self.next_spans.values().cloned() {
            match spans.last_mut() {
                Some(left) if region_of(left) == region_of(&span) => {
                    left.end = span.end;
                    left.cursor = span.cursor.min(left.cursor.clone());
                }
                _ => spans.push(span),
            }
        }
        Pass::new(spans, self.wanted)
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
