//! The note of one region: its changes, and for which keys and entries they are complete.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Op};
use proto::metapb;
use raft::LogIndex;

use super::changes::{Changes, Interval};
use super::followed::{Followed, encloses, intersection, user_range};
use super::run::Run;
use crate::keys::raw_user_key;

/// A run is closed at this size, at which sorting it takes about a tenth of a millisecond.
const RUN_BYTES_MAX: usize = 32 << 10;
/// Each changed key is compared with at most this many ranges.
const COVERED_RANGES_MAX: usize = 16;

/// A range of user keys whose changes were noted after an index.
#[derive(Debug)]
struct Covered {
    range: Range<Bytes>,
    after: LogIndex,
}

#[derive(Debug)]
struct ClosedRun {
    generation: u64,
    run: Arc<Run>,
}

#[derive(Debug, Default)]
pub(super) struct RegionNote {
    /// The last entry that was noted.
    last_index: LogIndex,
    /// Changes up to this index may have been dropped.
    evicted_up_to: LogIndex,
    /// The ranges may overlap, and after a split they reach beyond the region.
    covered: Vec<Covered>,
    /// The version of the followed keys from which `covered` was computed.
    followed_version: u64,
    /// The oldest run is first.
    closed: VecDeque<ClosedRun>,
    closed_bytes: usize,
    open: Run,
}

impl RegionNote {
    /// Moves on to the entry at `index`, whose operations are added next. No entry between
    /// `last_change` and this one has changed raw data.
    pub(super) fn advance(
        &mut self,
        region: &metapb::Region,
        index: LogIndex,
        last_change: LogIndex,
        keys: &Followed,
    ) {
        if self.last_index.next() != index {
            *self = RegionNote { last_index: LogIndex(index.0 - 1), ..RegionNote::default() };
        }
        if self.followed_version != keys.version() {
            self.followed_version = keys.version();
            self.cover(region, keys, last_change);
        }
        self.last_index = index;
    }

    /// Covers the followed keys after an index. Keys that were covered keep their index.
    fn cover(&mut self, region: &metapb::Region, followed: &Followed, after: LogIndex) {
        let mut covered = Vec::new();
        for Covered { range, after } in self.covered.drain(..) {
            let still_followed = followed.within(&range).into_iter();
            covered.extend(still_followed.map(|range| Covered { range, after }));
        }
        let whole_region = user_range(&region.start_key, &region.end_key);
        for range in followed.within(&whole_region) {
            if covered.len() > COVERED_RANGES_MAX {
                break;
            }
            if !covered.iter().any(|old| encloses(&old.range, &range)) {
                covered.push(Covered { range, after });
            }
        }
        if covered.len() > COVERED_RANGES_MAX {
            covered.truncate(COVERED_RANGES_MAX - 1);
            covered.push(Covered { range: whole_region, after });
        }
        covered.shrink_to_fit();
        self.covered = covered;
    }

    /// Notes an operation of the current entry if its keys are covered. Returns the added bytes.
    pub(super) fn add(&mut self, op: &Op, generation: u64) -> usize {
        let bytes_before = self.open.size_bytes();
        let mut covered = self.covered.iter().map(|covered| &covered.range);
        match op {
            Op::Put { cf: Cf::Raw, key, .. } | Op::Delete { cf: Cf::Raw, key } => {
                let user_key = raw_user_key(key);
                if covered.any(|range| range.start <= user_key && range.end > user_key) {
                    self.open.add_key(self.last_index, key);
                }
            }
            Op::DeleteRange { cf: Cf::Raw, start, end } => {
                let deleted = user_range(raw_user_key(start), raw_user_key(end));
                if covered.any(|range| intersection(range, &deleted).is_some()) {
                    self.open.add_range(self.last_index, start.clone()..end.clone());
                }
            }
            Op::Put { .. } | Op::Delete { .. } | Op::DeleteRange { .. } => {}
        }
        let bytes = self.open.size_bytes();
        if bytes >= RUN_BYTES_MAX {
            self.close_run(generation);
        }
        bytes - bytes_before
    }

    pub(super) fn close_run(&mut self, generation: u64) {
        if self.open.size_bytes() > 0 {
            let run = Arc::new(std::mem::take(&mut self.open).into_sorted());
            self.closed_bytes += run.size_bytes();
            self.closed.push_back(ClosedRun { generation, run });
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.closed_bytes + self.open.size_bytes()
    }

    pub(super) fn oldest_generation(&self) -> Option<u64> {
        self.closed.front().map(|closed| closed.generation)
    }

    /// Drops the oldest closed run, and returns its size.
    pub(super) fn evict(&mut self) -> usize {
        let Some(ClosedRun { run, .. }) = self.closed.pop_front() else { return 0 };
        if self.closed.len() < self.closed.capacity() / 4 {
            self.closed.shrink_to_fit();
        }
        self.evicted_up_to = run.last_index();
        self.closed_bytes -= run.size_bytes();
        run.size_bytes()
    }

    /// Whether the note has all changes of these user keys in the interval.
    pub(super) fn is_complete(&self, range: &Range<Bytes>, interval: Interval) -> bool {
        let mut in_time = self.covered.iter().filter(|covered| covered.after <= interval.after);
        self.evicted_up_to <= interval.after
            && interval.up_to <= self.last_index
            && in_time.any(|covered| encloses(&covered.range, range))
    }

    /// Adds the runs with changes in the interval to `changes`.
    pub(super) fn collect(&self, interval: Interval, changes: &mut Changes) {
        if self.open.last_index() > interval.after {
            changes.add(Arc::new(self.open.clone().into_sorted()), interval);
        }
        let newest_first = self.closed.iter().rev().map(|closed| &closed.run);
        for run in newest_first.take_while(|run| run.last_index() > interval.after) {
            changes.add(Arc::clone(run), interval);
        }
    }
}
