//! What the wall clocks of the stores show at one instant.
//!
//! The leader's own clock does not count, because it is usually that of a store too. With fewer
//! than two stores it does, so that one clock never decides against another.

use std::ops::RangeInclusive;

use super::AGREEMENT_MS;

pub(super) struct StoreClocks {
    /// The times that are known, in ascending order.
    known_ms: Vec<u64>,
    /// The size of a majority of all clocks, known or not.
    majority: usize,
}

impl StoreClocks {
    pub(super) fn new(mut stores: Vec<Option<u64>>, own_ms: u64) -> StoreClocks {
        if stores.len() < 2 {
            stores.push(Some(own_ms));
        }
        let majority = stores.len() / 2 + 1;
        let mut known_ms: Vec<u64> = stores.into_iter().flatten().collect();
        known_ms.sort_unstable();
        StoreClocks { known_ms, majority }
    }

    pub(super) fn most_agree_with(&self, time_ms: u64) -> bool {
        let agrees = |known_ms: &&u64| known_ms.abs_diff(time_ms) <= AGREEMENT_MS;
        self.known_ms.iter().filter(agrees).count() >= self.majority
    }

    /// The range in which the median lies, whatever the unknown clocks show: a majority is at or
    /// after its start, and a majority at or before its end. `None` if no majority is known.
    pub(super) fn median_range(&self) -> Option<RangeInclusive<u64>> {
        let start = self.known_ms.len().checked_sub(self.majority)?;
        Some(self.known_ms[start]..=self.known_ms[self.majority - 1])
    }

    /// From the earliest to the latest clock; `None` unless two are known.
    pub(super) fn full_range(&self) -> Option<RangeInclusive<u64>> {
        let [earliest_ms, .., latest_ms] = self.known_ms[..] else { return None };
        Some(earliest_ms..=latest_ms)
    }
}
