//! Chooses split keys in one pass with bounded memory.
//!
//! While the keys are read, possible boundaries are recorded with the amount of data before them.
//! When there are too many, every other one is dropped and the distance between them doubles. At
//! the end, when the total is known, the recorded boundaries nearest to an even division are
//! chosen. Encodings are recorded apart from other boundaries, and are chosen if they are near
//! enough.

use bytes::Bytes;

use super::boundary::{boundary_between, encoding_between};
use crate::msg::Amount;

/// Maximum number of regions that one split check creates; a larger region is checked again after
/// the split.
pub const SPLIT_PARTS_MAX: usize = 64;

/// Recorded boundaries: several for each part.
const CANDIDATES_MAX: usize = 16 * SPLIT_PARTS_MAX;

/// A possible split key.
#[derive(Debug)]
struct Candidate {
    boundary: Bytes,
    before: Amount,
}

/// An encoding is chosen if it misses the even division by at most this fraction (1/n) of a part.
const ENCODING_TOLERANCE: u64 = 4;

/// Possible split keys of one kind, ascending.
#[derive(Debug, Default)]
struct Candidates {
    list: Vec<Candidate>,
    /// Minimum number of bytes between two candidates.
    distance_bytes: u64,
}

impl Candidates {
    /// Records the boundary after the data `before`, unless the last one is too near.
    fn offer(&mut self, before: Amount, boundary: impl FnOnce() -> Option<Bytes>) {
        let last_bytes = self.list.last().map_or(0, |candidate| candidate.before.bytes);
        if before.bytes - last_bytes >= self.distance_bytes
            && let Some(boundary) = boundary()
        {
            self.list.push(Candidate { boundary, before });
            if self.list.len() > CANDIDATES_MAX {
                self.drop_every_other(before.bytes);
            }
        }
    }

    fn drop_every_other(&mut self, total_bytes: u64) {
        let mut number = 0;
        self.list.retain(|_| {
            number += 1;
            number % 2 == 0
        });
        self.distance_bytes = (2 * self.distance_bytes).max(total_bytes / CANDIDATES_MAX as u64);
    }

    /// The candidate whose amount is nearest to `target`, and its distance.
    fn nearest(
        &self,
        target: u64,
        amount_of: impl Fn(&Amount) -> u64,
    ) -> Option<(u64, &Candidate)> {
        let after = self.list.partition_point(|candidate| amount_of(&candidate.before) < target);
        let around = self.list[after.saturating_sub(1)..].iter().take(2);
        around.map(|near| (amount_of(&near.before).abs_diff(target), near)).min_by_key(|x| x.0)
    }
}

/// Reads the sizes of all keys in order and finds split keys.
#[derive(Debug, Default)]
pub(super) struct SplitKeyFinder {
    total: Amount,
    encodings: Candidates,
    all: Candidates,
    previous: Vec<u8>,
}

impl SplitKeyFinder {
    /// Adds the position of the next key, with the size of key and value. Positions ascend; the
    /// records of one transactional key have the same.
    pub(super) fn add(&mut self, key: &[u8], bytes: u64) {
        if self.total.keys > 0 {
            self.encodings.offer(self.total, || encoding_between(&self.previous, key));
            self.all.offer(self.total, || boundary_between(&self.previous, key));
        }
        self.total.bytes += bytes;
        self.total.keys += 1;
        self.previous.clear();
        self.previous.extend_from_slice(key);
    }

    /// All data that were added.
    pub(super) fn total(&self) -> Amount {
        self.total
    }

    /// Returns split keys so that no part has much more than `part_bytes` or `part_keys`. If both
    /// are 0, divides the region in two halves. Each key comes with the data before it.
    pub(super) fn choose(self, part_bytes: u64, part_keys: u64) -> Vec<(Bytes, Amount)> {
        let parts = |total: u64, part: u64| if part == 0 { 0 } else { total.div_ceil(part) };
        let by_bytes = parts(self.total.bytes, part_bytes);
        let by_keys = parts(self.total.keys, part_keys);
        let halve = part_bytes == 0 && part_keys == 0;
        let count = if halve { 2 } else { by_bytes.max(by_keys).min(SPLIT_PARTS_MAX as u64) };
        let amount_of =
            |amount: &Amount| if by_keys > by_bytes { amount.keys } else { amount.bytes };
        let total = amount_of(&self.total);
        let mut chosen: Vec<(Bytes, Amount)> = Vec::new();
        for part in 1..count {
            // The product may exceed 64 bits.
            let target = (u128::from(total) * u128::from(part) / u128::from(count)) as u64;
            let encoding = self.encodings.nearest(target, amount_of);
            let encoding = encoding.filter(|(off, _)| *off <= total / count / ENCODING_TOLERANCE);
            if let Some((_, near)) = encoding.or_else(|| self.all.nearest(target, amount_of))
                && chosen.last().is_none_or(|(last, _)| *last < near.boundary)
            {
                chosen.push((near.boundary.clone(), near.before));
            }
        }
        chosen
    }
}
