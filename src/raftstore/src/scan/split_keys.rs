//! Measures a region and chooses split keys, in one pass with bounded memory.
//!
//! While the keys are read, possible boundaries are recorded with the amount of data before them.
//! When there are too many, every other one is dropped and the distance between them doubles. At
//! the end, when the total is known, the recorded boundaries nearest to an even division are
//! chosen. Encodings are recorded apart from other boundaries, and are chosen if they are near
//! enough.
//!
//! Of a large family, the engine supplies samples instead of all rows ([`Source`]).
//!
//! # Boundaries
//! Any byte string can be a boundary, but memcomparable encodings are preferred: every caller sees
//! them alike ([`proto::boundary`]), and servers of earlier releases know them. There is one before
//! each transactional key. Between two raw keys there usually is none if they share their first
//! eight bytes, because an encoding has a marker after every eight bytes.

use bytes::Bytes;
use engine::Snapshot;
use proto::boundary::{BOUNDARY_BYTES_MAX, boundary_between, encoding_between};
use proto::metapb;

use super::source::Source;
use crate::msg::{Amount, SplitCheck, SplitChecked};

/// The engine takes at least this many samples for each part of a split.
const SAMPLES_PER_PART: u64 = 12;

/// Measures a region. The result is exact for a small one, and for one that is to be halved.
pub fn measure(check: SplitCheck, engine: &dyn Snapshot) -> engine::Result<SplitChecked> {
    let step = Amount {
        bytes: check.part_bytes / SAMPLES_PER_PART,
        keys: check.part_keys / SAMPLES_PER_PART,
    };
    let sources = Source::open_all(engine, &check.region, Some(step))?;
    let is_estimate = sources.iter().any(Source::is_sampled);
    let checked = measure_sources(check, sources)?;

    // If one key has nearly all the data in its versions, the samples may miss its neighbours.
    let check = &checked.check;
    let has_parts = checked.bytes > check.part_bytes || checked.keys > check.part_keys;
    let lacks_split_key = has_parts && checked.split_keys.is_empty();
    if is_estimate && (lacks_split_key || checked.bytes < check.plausible_bytes_min) {
        let sources = Source::open_all(engine, &check.region, None)?;
        return measure_sources(checked.check, sources);
    }
    Ok(checked)
}

/// Reads the families side by side in key order, because a split key divides all of them.
fn measure_sources(
    check: SplitCheck,
    mut sources: Vec<Source<'_>>,
) -> engine::Result<SplitChecked> {
    let mut finder = SplitKeyFinder::default();
    let mut row_bytes_max = 0;
    while let Some(at) = least(&sources) {
        let source = &mut sources[at];
        let (amount, row_bytes) = source.amount_and_largest_row();
        row_bytes_max = row_bytes_max.max(row_bytes);
        finder.add(source.position(), amount);
        if !source.advance()? {
            sources.swap_remove(at);
        }
    }
    let Amount { bytes, keys } = finder.total();
    let chosen = finder.choose(check.part_bytes, check.part_keys).into_iter();
    let (split_keys, amounts_before) =
        chosen.filter(|(key, _)| is_valid_split_key(&check.region, key)).unzip();
    Ok(SplitChecked { check, bytes, keys, row_bytes_max, split_keys, amounts_before })
}

/// Returns the source with the lowest position.
fn least(sources: &[Source<'_>]) -> Option<usize> {
    (0..sources.len()).min_by(|a, b| sources[*a].position().cmp(sources[*b].position()))
}

/// Returns a suitable split key that divides requests for these keys about equally. There is none
/// if the middle half of them are for one key.
pub(crate) fn split_key_of_sample(
    mut sample: Vec<Bytes>,
    suits: impl Fn(&Bytes) -> bool,
) -> Option<Bytes> {
    sample.sort_unstable();
    let count = sample.len();
    let mut places: Vec<usize> = (count / 4..=count - count / 4).collect();
    places.sort_by_key(|at| at.abs_diff(count / 2));
    let pairs =
        || places.iter().filter_map(|at| Some((sample.get(at.checked_sub(1)?)?, sample.get(*at)?)));
    let encodings = pairs().filter_map(|(previous, next)| encoding_between(previous, next));
    let others = pairs().filter_map(|(previous, next)| boundary_between(previous, next));
    encodings.chain(others).find(suits)
}

/// Maximum number of regions that one split check creates; a larger region is checked again after
/// the split.
pub const SPLIT_PARTS_MAX: usize = 64;

/// The most boundaries that are recorded: several for each part.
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
    /// Adds the position of the next row or sample, with its amount. Positions ascend; the
    /// records of one transactional key have the same.
    pub(super) fn add(&mut self, key: &[u8], amount: Amount) {
        if self.total.keys > 0 {
            self.encodings.offer(self.total, || encoding_between(&self.previous, key));
            self.all.offer(self.total, || boundary_between(&self.previous, key));
        }
        self.total.bytes += amount.bytes;
        self.total.keys += amount.keys;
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

/// Whether `region` may be split at `key`.
pub fn is_valid_split_key(region: &metapb::Region, key: &[u8]) -> bool {
    region.contains(key) && key != region.start_key && key.len() <= BOUNDARY_BYTES_MAX
}
