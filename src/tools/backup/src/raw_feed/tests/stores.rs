//! A model of the stores, written from the protocol. It keeps every state that the data have had,
//! and answers a request only when the test says so.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use async_trait::async_trait;
use bytes::{Buf, Bytes};
use client::{Entry, RawCf, RawChanges};
use futures::channel::oneshot;
use proto::kvrpcpb::{KeyRange, RawChangesPage};

use crate::cluster::{ChangedRanges, RawChangesRequest};
use crate::format;
use crate::raw_feed::Answer;
use crate::raw_feed::pass::PAGE_BYTES_MAX;

pub(super) const FAMILIES: [RawCf; 3] = [RawCf::Default, RawCf::Lock, RawCf::Write];

pub(super) type Data = BTreeMap<(RawCf, Bytes), Entry>;

pub(super) fn is_within(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    start <= key && (end.is_empty() || key < end)
}

fn lesser_end(one: &Bytes, other: &Bytes) -> Bytes {
    [one, other].into_iter().filter(|end| !end.is_empty()).min().cloned().unwrap_or_default()
}

enum Change {
    Key(Bytes),
    Range(Bytes, Bytes),
}

/// The ranges that were written since the stores were last asked.
#[derive(Clone)]
pub(super) struct Written(Rc<RefCell<Vec<format::KeyRange>>>);

impl Default for Written {
    fn default() -> Written {
        Written(Rc::new(vec![format::KeyRange::default()].into()))
    }
}

#[async_trait(?Send)]
impl ChangedRanges for Written {
    async fn with_commits(&mut self, _: u64, _: u64) -> client::Result<Vec<format::KeyRange>> {
        Ok(Vec::new())
    }

    async fn with_raw_writes(&mut self) -> client::Result<Vec<format::KeyRange>> {
        let written = self.0.take().into_iter().filter(|keys| !keys.is_empty());
        let joined =
            rangemap::RangeSet::from_iter(written.map(|keys| format::Section::Raw.places(&keys)));
        Ok(joined.into_iter().map(format::Section::keys_at).collect())
    }

    /// These stores keep no snapshots.
    async fn hold_raw_writes(
        &mut self,
        _: u64,
    ) -> client::Result<(Vec<format::KeyRange>, Vec<u64>)> {
        Ok((self.with_raw_writes().await?, Vec::new()))
    }

    fn release_raw_writes(&mut self, _: u64) {}
}

#[derive(Default)]
pub(super) struct Stores {
    pub(super) written: Written,
    /// The state after each number of changes. That number is the index of a cursor.
    pub(super) states: Vec<Data>,
    changes: Vec<(RawCf, Change)>,
    /// The ids of the regions, by their start keys.
    pub(super) regions: BTreeMap<Bytes, u64>,
    last_id: u64,
    /// Earlier cursors get a rescan.
    noted_since: usize,
    pub(super) page_keys_max: usize,
    /// Whether the pages claim to be from snapshots.
    pub(super) is_from_snapshot: bool,
    pub(super) requests: Vec<(RawChangesRequest, oneshot::Sender<Answer>)>,
}

impl Stores {
    pub(super) fn new() -> Stores {
        let regions = [(Bytes::new(), u64::MAX)].into();
        Stores { states: vec![Data::new()], regions, page_keys_max: 1_000, ..Stores::default() }
    }

    pub(super) fn index(&self) -> usize {
        self.changes.len()
    }

    fn change(&mut self, cf: RawCf, change: Change) -> &mut Data {
        let (start, end) = match &change {
            Change::Key(key) => (key.clone(), format::KeyRange::key(key).end),
            Change::Range(start, end) => (start.clone(), end.clone()),
        };
        self.written.0.borrow_mut().push(format::KeyRange { start, end });
        self.states.push(self.states[self.index()].clone());
        self.changes.push((cf, change));
        self.states.last_mut().unwrap()
    }

    /// Each entry differs from all others by its expiry.
    pub(super) fn put(&mut self, cf: RawCf, key: Bytes, value: Bytes) {
        let entry = Entry { key: key.clone(), value, expires_at_ms: self.index() as u64 };
        self.change(cf, Change::Key(key.clone())).insert((cf, key), entry);
    }

    pub(super) fn delete(&mut self, cf: RawCf, key: Bytes) {
        self.change(cf, Change::Key(key.clone())).remove(&(cf, key));
    }

    pub(super) fn delete_range(&mut self, cf: RawCf, start: Bytes, end: Bytes) {
        let data = self.change(cf, Change::Range(start.clone(), end.clone()));
        data.retain(|(of, key), _| *of != cf || !is_within(key, &start, &end));
    }

    pub(super) fn split(&mut self, key: Bytes) {
        self.last_id += 1;
        self.regions.entry(key).or_insert(self.last_id);
    }

    /// Removes the first boundary above `key`.
    pub(super) fn merge(&mut self, key: &[u8]) {
        let boundary = self.region_end(key);
        if !boundary.is_empty() {
            // A store names a new region, and may name any other.
            self.written.0.borrow_mut().push(format::KeyRange::default());
            self.regions.remove(&boundary);
        }
    }

    pub(super) fn lose_notes(&mut self) {
        self.noted_since = self.index();
    }

    fn region_end(&self, key: &[u8]) -> Bytes {
        let above = Bytes::from([key, b"\0"].concat());
        self.regions.range(above..).next().map(|(start, _)| start.clone()).unwrap_or_default()
    }

    /// The changed keys and the deleted parts of a range.
    fn changes_of(
        &self,
        cf: RawCf,
        start: &Bytes,
        end: &Bytes,
        since: usize,
    ) -> (BTreeSet<Bytes>, Vec<KeyRange>) {
        let mut keys = BTreeSet::new();
        let mut ranges = Vec::new();
        for (_, change) in self.changes[since..].iter().filter(|(of, _)| *of == cf) {
            match change {
                Change::Key(key) => keys.extend(is_within(key, start, end).then(|| key.clone())),
                Change::Range(from, to) => {
                    let start_key = from.max(start).clone();
                    ranges.push(KeyRange { start_key, end_key: lesser_end(to, end) });
                }
            }
        }
        ranges.retain(|range| range.end_key.is_empty() || range.start_key < range.end_key);
        (keys, ranges)
    }

    pub(super) fn answer(&self, request: RawChangesRequest) -> RawChanges {
        let RawChangesRequest { cf, start, end, limit, query } = request;
        assert!(end.is_empty() || start < end, "the range of a request is not empty");
        let end = lesser_end(&end, &self.region_end(&start));
        let (_, region) = self.regions.range(..=start.clone()).next_back().unwrap();
        let cursor = [*region, self.index() as u64].map(u64::to_be_bytes).concat().into();
        let is_from_snapshot = self.is_from_snapshot;
        let mut page = RawChangesPage { cursor, is_from_snapshot, ..RawChangesPage::default() };
        let mut entries = Vec::new();
        if query.cursor_only {
            return RawChanges::new(entries, page, end);
        }
        let since = query.since.get(8..).map(|mut index| index.get_u64() as usize);
        let since = since.filter(|since| *since >= self.noted_since && query.since[..8] != [0; 8]);
        let (keys, _) = self.changes_of(cf, &start, &end, since.unwrap_or(0));
        let mut bytes = 0;
        for (count, key) in keys.into_iter().enumerate() {
            let entry = self.states[self.index()].get(&(cf, key.clone()));
            bytes += entry.map_or(0, |entry| entry.value.len());
            let is_too_large = bytes > PAGE_BYTES_MAX && limit > 1;
            if is_too_large || count == self.page_keys_max.min(limit as usize) {
                page.next_key = key;
                break;
            }
            match entry {
                Some(entry) => entries.push(entry.clone()),
                None => page.deleted_keys.extend(since.map(|_| key)),
            }
        }
        if let Some(since) = since {
            page.has_only_changes = true;
            let page_end = lesser_end(&page.next_key, &end);
            page.deleted_ranges = self.changes_of(cf, &start, &page_end, since).1;
            for cf in FAMILIES {
                let is_unchanged = self.changes_of(cf, &start, &end, since) == Default::default();
                page.unchanged_families |= u32::from(is_unchanged) << cf as u32;
            }
        }
        RawChanges::new(entries, page, end)
    }
}
