//! The bounds and the order of the table of slow, waiting and conflicting requests. Each store
//! reports its table with its heartbeats, and the scheduler joins them.

use std::cmp::Reverse;

use crate::pdpb::ProblemRequests;

/// A request that spends this long in a store is slow.
pub const SLOW_US: u64 = 100_000;
/// The table covers the current minute and those before it, up to this number.
pub const MINUTES: u64 = 5;
/// Longer keys are truncated.
pub const KEY_BYTES_MAX: usize = 96;
/// The rows of each kind that a store reports.
pub const REPORTED_ROWS_MAX: usize = 10;

/// How much a row matters. Each request counts once, and once more for each [`SLOW_US`] it took.
pub fn weight(count: u64, total_us: u64) -> u64 {
    count.saturating_add(total_us / SLOW_US)
}

/// Sorts `items` by the kind of their row and then by descending weight. It keeps the first
/// `rows_max` of each kind.
pub fn keep_heaviest<T>(items: &mut Vec<T>, rows_max: usize, row: fn(&T) -> &ProblemRequests) {
    items.sort_by_key(|item| {
        let &ProblemRequests { kind, count, total_us, .. } = row(item);
        (kind, Reverse(weight(count, total_us)))
    });
    let mut last_kind = None;
    let mut kept = 0;
    items.retain(|item| {
        let kind = Some(row(item).kind);
        kept = if kind == last_kind { kept + 1 } else { 1 };
        last_kind = kind;
        kept <= rows_max
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_keeps_its_most_frequent_and_its_longest_requests() {
        let row = |(kind, count, total_us)| ProblemRequests {
            kind,
            count,
            total_us,
            ..Default::default()
        };
        let all = [(3, 2, 2 * SLOW_US), (1, 7, 0), (3, 1, 9 * SLOW_US), (1, 8, 0), (1, 900, 0)];
        let mut rows = Vec::from(all.map(row));
        keep_heaviest(&mut rows, 2, |row| row);
        assert_eq!(rows, [all[4], all[3], all[2], all[0]].map(row));
    }
}
