//! Estimates the rows of a large range by reading a small part of it.
//!
//! The sampler reads a *stretch* of rows, skips a *gap*, and reads the next stretch. The indexes of
//! the files tell how many *file bytes* lie between any two keys. That alone says little, because
//! files are compressed and contain deleted and overwritten rows. So the two stretches beside a gap
//! give the *density*: the live rows and their bytes for each file byte.
//!
//! A gap is read after all if the two densities differ, or if the memtables hold more of it than
//! was estimated. So irregular data cost up to a full scan. A group of unusual rows that lies
//! wholly inside one gap goes unnoticed: it counts like usual rows with the same file bytes.

use bytes::Bytes;
use rocksdb::{ReadOptions, ReadTier};

use super::errors::classify;
use super::open_databases::{Database, cf_handle};
use crate::{Cf, Iter, Result, Sample};

/// A range with fewer file bytes is cheap to read, so it is not sampled.
const RANGE_FILE_BYTES_MIN: u64 = 4 << 20;

/// File bytes are exact to a block in each file. So a stretch has this many bytes and rows, which
/// span several blocks whatever the size of a row is.
const STRETCH_BYTES: u64 = 256 << 10;
const STRETCH_ROWS: u64 = 8;

/// Shorter steps between samples would leave too little to skip.
const STEP_BYTES_MIN: u64 = 4 * STRETCH_BYTES;
const STEP_ROWS_MIN: u64 = 1000;

/// A gap has at most the size of this many stretches.
const GAP_STRETCHES_MAX: u64 = 15;

/// The densities beside a gap may differ by this factor.
const DENSITY_RATIO_MAX: f64 = 1.5;

/// Consecutive rows that were read.
struct Stretch {
    rows: Sample,
    file_bytes: u64,
    /// The key of the next row, if the range has one.
    next_key: Option<Bytes>,
}

impl Stretch {
    fn has_density_of(&self, other: &Stretch) -> bool {
        let is_similar = |own_amount: u64, other_amount: u64| {
            let own_density = own_amount as f64 / self.file_bytes as f64;
            let other_density = other_amount as f64 / other.file_bytes as f64;
            // Without rows or file bytes, the ratio is 0, infinite or not a number.
            (1.0 / DENSITY_RATIO_MAX..=DENSITY_RATIO_MAX).contains(&(own_density / other_density))
        };
        is_similar(self.rows.bytes, other.rows.bytes) && is_similar(self.rows.rows, other.rows.rows)
    }
}

/// The estimated contents of a gap.
#[derive(Clone, Copy, Default)]
struct Gap {
    bytes: u64,
    rows: u64,
}

pub(super) struct Sampler<'a> {
    pub(super) db: &'a Database,
    pub(super) cf: Cf,
    /// An iterator that stops before `end`.
    pub(super) iter: Box<dyn Iter + 'a>,
    pub(super) end: &'a [u8],
    /// A stretch and a gap together have about this many bytes and rows at most.
    pub(super) step_bytes: u64,
    pub(super) step_rows: u64,
}

impl Sampler<'_> {
    /// Returns a sample for each stretch, which includes half of the gaps beside it.
    pub(super) fn run(mut self, start: &[u8]) -> Result<Option<Vec<Sample>>> {
        let has_long_steps = self.step_bytes >= STEP_BYTES_MIN && self.step_rows >= STEP_ROWS_MIN;
        if !has_long_steps || self.file_bytes(start, self.end) < RANGE_FILE_BYTES_MIN {
            return Ok(None);
        }
        let mut samples = Vec::new();
        let mut stretch = self.read_stretch(start)?;
        let mut gap_before = Gap::default();
        let mut last_gap_end = Vec::new();
        while let Some(next_key) = &stretch.next_key {
            let mut skipped = None;
            // A gap that could not be estimated is read to its end.
            if *next_key >= last_gap_end
                && let Some(gap_end) = self.choose_gap_end(&stretch, next_key)
            {
                skipped = self.skip(&stretch, next_key, &gap_end)?;
                last_gap_end = gap_end;
            }
            let (gap_after, next_stretch) = match skipped {
                Some(skipped) => skipped,
                None => (Gap::default(), self.read_stretch(next_key)?),
            };
            samples.push(with_half_gaps(stretch.rows, gap_before, gap_after));
            stretch = next_stretch;
            gap_before = gap_after;
        }
        if stretch.rows.rows > 0 {
            samples.push(with_half_gaps(stretch.rows, gap_before, Gap::default()));
        }
        Ok(Some(samples))
    }

    fn read_stretch(&mut self, start: &[u8]) -> Result<Stretch> {
        let mut rows = Sample::default();
        if self.iter.seek(start)? {
            rows.key = Bytes::copy_from_slice(self.iter.key());
        }
        while self.iter.valid() && !self.is_whole_stretch(&rows) {
            let row_bytes = (self.iter.key().len() + self.iter.value().len()) as u64;
            rows.bytes += row_bytes;
            rows.rows += 1;
            rows.row_bytes_max = rows.row_bytes_max.max(row_bytes);
            self.iter.next()?;
        }
        let next_key = self.iter.valid().then(|| Bytes::copy_from_slice(self.iter.key()));
        let file_bytes = self.file_bytes(start, next_key.as_deref().unwrap_or(self.end));
        Ok(Stretch { rows, file_bytes, next_key })
    }

    fn is_whole_stretch(&self, rows: &Sample) -> bool {
        let shows_density = rows.bytes >= STRETCH_BYTES && rows.rows >= STRETCH_ROWS;
        shows_density || rows.bytes >= self.step_bytes || rows.rows >= self.step_rows
    }

    /// Returns the end of the gap that follows `before` at `start`, if there is room for one.
    fn choose_gap_end(&self, before: &Stretch, start: &[u8]) -> Option<Vec<u8>> {
        let by_bytes = self.step_bytes / before.rows.bytes;
        let by_rows = self.step_rows / before.rows.rows;
        let stretches = by_bytes.min(by_rows).saturating_sub(1).min(GAP_STRETCHES_MAX);
        // A whole stretch must follow the gap.
        let room = self.file_bytes(start, self.end).saturating_sub(2 * before.file_bytes);
        let file_bytes = room.min(stretches * before.file_bytes);
        if file_bytes <= before.file_bytes {
            return None;
        }
        let end = key_at_distance(start, file_bytes, |key| self.file_bytes(start, key));
        (start < &end[..] && &end[..] < self.end).then_some(end)
    }

    /// Estimates the gap `[start, end)`, and returns it with the stretch after it. Returns `None`
    /// if the gap has to be read.
    fn skip(
        &mut self,
        before: &Stretch,
        start: &[u8],
        end: &[u8],
    ) -> Result<Option<(Gap, Stretch)>> {
        let after = self.read_stretch(end)?;
        if !before.has_density_of(&after) {
            return Ok(None);
        }
        // The memtables come first, so that a concurrent flush hides no rows.
        let unflushed = self.measure_memtables(start, end)?;
        let read_file_bytes = before.file_bytes + after.file_bytes;
        let scale = self.file_bytes(start, end) as f64 / read_file_bytes as f64;
        let bytes = ((before.rows.bytes + after.rows.bytes) as f64 * scale).round() as u64;
        let rows = ((before.rows.rows + after.rows.rows) as f64 * scale).round() as u64;
        let is_plausible = unflushed.bytes <= bytes && unflushed.rows <= rows;
        Ok(is_plausible.then_some((Gap { bytes, rows }, after)))
    }

    fn measure_memtables(&self, start: &[u8], end: &[u8]) -> Result<Gap> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Memtable);
        options.set_total_order_seek(true);
        options.set_iterate_upper_bound(end);
        let mut iter = self.db.raw_iterator_cf_opt(cf_handle(self.db, self.cf), options);
        let mut found = Gap::default();
        iter.seek(start);
        while let Some((key, value)) = iter.item() {
            found.bytes += (key.len() + value.len()) as u64;
            found.rows += 1;
            iter.next();
        }
        iter.status().map_err(|error| classify("iterate", error))?;
        Ok(found)
    }

    fn file_bytes(&self, start: &[u8], end: &[u8]) -> u64 {
        // RocksDB requires the bounds to be in order.
        if start >= end {
            return 0;
        }
        let range = [rocksdb::Range::new(start, end)];
        self.db.get_approximate_sizes_cf(cf_handle(self.db, self.cf), &range)[0]
    }
}

fn with_half_gaps(mut sample: Sample, before: Gap, after: Gap) -> Sample {
    sample.bytes += before.bytes / 2 + after.bytes.div_ceil(2);
    sample.rows += before.rows / 2 + after.rows.div_ceil(2);
    sample
}

/// Searches for a key whose `distance` from `start` is a little less than `target`. The key need
/// not exist. It is much nearer if many keys with a long common prefix follow it.
fn key_at_distance(start: &[u8], target: u64, distance: impl Fn(&[u8]) -> u64) -> Vec<u8> {
    let key_of = |length: usize, suffix: u64| [&start[..length], &suffix.to_be_bytes()].concat();

    // The key shares with `start` the longest prefix whose keys reach beyond the target.
    let lengths: Vec<usize> = (1..=start.len()).collect();
    let length = lengths.partition_point(|length| distance(&key_of(*length, u64::MAX)) > target);

    // A bisection finds the eight bytes after that prefix.
    let mut low = 0;
    let mut high = u64::MAX;
    while high - low > 1 {
        let middle = u64::midpoint(low, high);
        let key = key_of(length, middle);
        match distance(&key) {
            found if found > target => high = middle,
            found if found < target - target / 8 => low = middle,
            _ => return key,
        }
    }
    key_of(length, low)
}
