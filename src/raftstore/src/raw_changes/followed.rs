//! The keys whose changes a store notes: those that the scheduler names, and those of recent
//! queries.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use proto::limits::KEY_BYTES_MAX;
use rangemap::RangeSet;

/// The range of a query is followed for one to two of these periods.
pub(super) const QUERY_PERIOD: Duration = Duration::from_secs(30);
/// The memory for the ranges of one period's queries. Further ranges are not followed.
const QUERIED_BYTES_MAX: usize = 1 << 20;
/// Greater than every raw key.
static KEYS_END: [u8; KEY_BYTES_MAX + 1] = [u8::MAX; KEY_BYTES_MAX + 1];

/// The user keys in `[start, end)`, where an empty `end` is unbounded. The bounds are copied, so
/// that they do not keep the buffer of a request alive.
pub(super) fn user_range(start: &[u8], end: &[u8]) -> Range<Bytes> {
    let end = match end {
        [] => Bytes::from_static(&KEYS_END),
        _ => Bytes::copy_from_slice(end),
    };
    Bytes::copy_from_slice(start)..end
}

/// The keys that are in both ranges, if there are any.
pub(super) fn intersection(one: &Range<Bytes>, other: &Range<Bytes>) -> Option<Range<Bytes>> {
    let start = (&one.start).max(&other.start);
    let end = (&one.end).min(&other.end);
    (start < end).then(|| start.clone()..end.clone())
}

pub(super) fn encloses(outer: &Range<Bytes>, inner: &Range<Bytes>) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}

fn has_range(set: &RangeSet<Bytes>, range: &Range<Bytes>) -> bool {
    set.get(&range.start).is_some_and(|found| encloses(found, range))
}

fn prefix_range(prefix: &Bytes) -> Range<Bytes> {
    user_range(prefix, &proto::keys::prefix_end(prefix))
}

#[derive(Debug, Default)]
pub(super) struct Followed {
    /// The scheduler's prefixes and the queries of both periods.
    all: RangeSet<Bytes>,
    /// Rises whenever `all` changes.
    version: u64,
    queried: RangeSet<Bytes>,
    queried_bytes: usize,
    queried_in_last_period: RangeSet<Bytes>,
    period_began: Duration,
}

impl Followed {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// The followed parts of a range, in key order.
    pub(super) fn within(&self, range: &Range<Bytes>) -> Vec<Range<Bytes>> {
        self.all.overlapping(range).filter_map(|part| intersection(part, range)).collect()
    }

    /// `range` must not be empty.
    pub(super) fn add_query(&mut self, range: &Range<Bytes>) {
        let bytes = self.queried_bytes + size_of_val(range) + range.start.len() + range.end.len();
        if bytes > QUERIED_BYTES_MAX || has_range(&self.queried, range) {
            return;
        }
        self.queried_bytes = bytes;
        self.queried.insert(range.clone());
        if !has_range(&self.all, range) {
            self.all.insert(range.clone());
            self.version += 1;
        }
    }

    /// Replaces the scheduler's prefixes, and forgets old queries. Returns whether a period has
    /// ended.
    pub(super) fn set_prefixes(&mut self, prefixes: &[Bytes], now: Duration) -> bool {
        let has_period_ended = now >= self.period_began + QUERY_PERIOD;
        if has_period_ended {
            self.period_began = now;
            self.queried_in_last_period = std::mem::take(&mut self.queried);
            self.queried_bytes = 0;
        }
        let named = prefixes.iter().map(prefix_range).filter(|range| !range.is_empty());
        let queried = self.queried.iter().chain(self.queried_in_last_period.iter()).cloned();
        let all: RangeSet<Bytes> = named.chain(queried).collect();
        if !all.iter().eq(self.all.iter()) {
            self.all = all;
            self.version += 1;
        }
        has_period_ended
    }
}
