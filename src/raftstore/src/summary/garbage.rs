//! Estimates a region's garbage, and decides whether that is worth a scan.
//!
//! Work is counted in *rows*; a large record counts as several. A scan is worthwhile if it reads at
//! most [`SCANNED_ROWS_PER_ROW`] rows for each that may be garbage. So upkeep costs in proportion
//! to the writes. Less garbage waits for more, but no longer than a day.

use std::collections::BTreeMap;

use proto::internalpb;
use proto::limits::LOGICAL_BITS;

const ROW_BYTES: u64 = 256;
const SCANNED_ROWS_PER_ROW: u64 = 64;
/// A region of at most this many rows is scanned for any garbage.
const SMALL_REGION_ROWS: u64 = 4096;
const WAIT_MS_MAX: u64 = 24 * 3_600_000;
const NEVER: u64 = u64::MAX;

/// The rows that a record of this size counts as.
pub fn rows_of(bytes: usize) -> u64 {
    1 + bytes as u64 / ROW_BYTES
}

/// What upkeep removes. Each kind has its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GarbageKind {
    /// Old versions. Their time is the safe point.
    Versions,
    /// Expired raw values. Their time is the wall clock, in Unix milliseconds.
    Expiries,
}

impl GarbageKind {
    /// The rows that a scan reads in a region of this size.
    pub fn rows_to_scan(self, keys: u64, bytes: u64) -> u64 {
        match self {
            // A search for old versions reads no long values.
            GarbageKind::Versions => keys,
            GarbageKind::Expiries => keys + bytes / ROW_BYTES,
        }
    }

    fn wait_max(self) -> u64 {
        match self {
            GarbageKind::Versions => WAIT_MS_MAX << LOGICAL_BITS,
            GarbageKind::Expiries => WAIT_MS_MAX,
        }
    }
}

/// The records of one kind that may become garbage: the *leftovers* of the last scan, and those
/// that were written since it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Garbage {
    /// No record is garbage before this time.
    earliest: u64,
    /// From this time on, enough of the leftovers are garbage for another scan.
    leftovers_due: u64,
    written_rows: u64,
    /// No record that was written since the scan is garbage before this time.
    written_earliest: u64,
}

impl Default for Garbage {
    fn default() -> Garbage {
        Garbage { earliest: NEVER, leftovers_due: NEVER, written_rows: 0, written_earliest: NEVER }
    }
}

impl Garbage {
    pub(super) const UNKNOWN: Garbage =
        Garbage { earliest: 0, leftovers_due: 0, written_rows: 0, written_earliest: NEVER };

    /// The time before which nothing is garbage; `None` if nothing ever will be.
    pub fn earliest(self) -> Option<u64> {
        (self.earliest != NEVER).then_some(self.earliest)
    }

    /// How much a scan at the time `now` is worth, if it is due. The greatest value goes first.
    pub fn priority(self, kind: GarbageKind, now: u64, rows_to_scan: Option<u64>) -> Option<u64> {
        let waited = now.checked_sub(self.earliest)?;
        let written_rows = if self.written_earliest <= now { self.written_rows } else { 0 };
        let is_enough =
            |rows: u64| rows <= SMALL_REGION_ROWS || written_rows >= rows_worth_a_scan(rows);
        let is_due = self.leftovers_due <= now
            || rows_to_scan.is_some_and(is_enough)
            || waited >= kind.wait_max();
        let leftover_rows = if self.leftovers_due <= now {
            rows_worth_a_scan(rows_to_scan.unwrap_or(0))
        } else {
            0
        };
        is_due.then_some(written_rows.saturating_add(leftover_rows))
    }

    pub(super) fn add(&mut self, time: u64, rows: u64) {
        self.earliest = self.earliest.min(time);
        self.written_earliest = self.written_earliest.min(time);
        self.add_rows(rows);
    }

    pub(super) fn add_rows(&mut self, rows: u64) {
        self.written_rows = self.written_rows.saturating_add(rows);
    }

    pub(super) fn join(self, other: Garbage) -> Garbage {
        Garbage {
            earliest: self.earliest.min(other.earliest),
            leftovers_due: self.leftovers_due.min(other.leftovers_due),
            written_rows: self.written_rows.saturating_add(other.written_rows),
            written_earliest: self.written_earliest.min(other.written_earliest),
        }
    }
}

fn rows_worth_a_scan(rows_to_scan: u64) -> u64 {
    rows_to_scan.div_ceil(SCANNED_ROWS_PER_ROW).max(1)
}

impl From<Garbage> for internalpb::Garbage {
    fn from(garbage: Garbage) -> internalpb::Garbage {
        let time = |time: u64| (time != NEVER).then_some(time);
        internalpb::Garbage {
            earliest: time(garbage.earliest),
            leftovers_due: time(garbage.leftovers_due),
            written_rows: garbage.written_rows,
            written_earliest: time(garbage.written_earliest),
        }
    }
}

impl From<internalpb::Garbage> for Garbage {
    fn from(stored: internalpb::Garbage) -> Garbage {
        Garbage {
            earliest: stored.earliest.unwrap_or(NEVER),
            leftovers_due: stored.leftovers_due.unwrap_or(NEVER),
            written_rows: stored.written_rows,
            written_earliest: stored.written_earliest.unwrap_or(NEVER),
        }
    }
}

/// Collects the records that a scan has to leave. It keeps only those that become garbage first, as
/// many as are worth another scan.
#[derive(Debug)]
pub struct Leftovers {
    wanted_rows: u64,
    rows_by_time: BTreeMap<u64, u64>,
    rows: u64,
}

impl Leftovers {
    /// Bounds the memory for a region whose size is overstated.
    const WANTED_ROWS_MAX: u64 = 64 << 10;

    pub fn new(rows_to_scan: Option<u64>) -> Leftovers {
        // Without a size, the leftovers of a large region must not be due one by one.
        let wanted_rows = rows_to_scan.map_or(SMALL_REGION_ROWS, rows_worth_a_scan);
        let wanted_rows = wanted_rows.min(Leftovers::WANTED_ROWS_MAX);
        Leftovers { wanted_rows, rows_by_time: BTreeMap::new(), rows: 0 }
    }

    /// Adds a record that becomes garbage at this time.
    pub fn add(&mut self, time: u64, rows: u64) {
        *self.rows_by_time.entry(time).or_default() += rows;
        self.rows += rows;
        while let Some(latest) = self.rows_by_time.last_entry()
            && self.rows - latest.get() >= self.wanted_rows
        {
            self.rows -= latest.remove();
        }
    }

    /// The garbage of the region, if nothing was written during the scan.
    pub fn finish(self) -> Garbage {
        let mut times = self.rows_by_time.keys().copied();
        let earliest = times.clone().next().unwrap_or(NEVER);
        let leftovers_due = times.next_back().filter(|_| self.rows >= self.wanted_rows);
        Garbage { earliest, leftovers_due: leftovers_due.unwrap_or(NEVER), ..Garbage::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: GarbageKind = GarbageKind::Expiries;
    const LARGE: Option<u64> = Some(64_000);

    fn written(count: u64, time: u64) -> Garbage {
        let mut garbage = Garbage::default();
        (0..count).for_each(|_| garbage.add(time, 1));
        garbage
    }

    #[test]
    fn a_large_region_is_scanned_for_much_garbage_or_after_a_day() {
        assert_eq!(Garbage::default().priority(KIND, NEVER - 1, Some(0)), None);
        assert_eq!(written(1000, 50).priority(KIND, 49, LARGE), None);
        assert_eq!(written(1000, 50).priority(KIND, 50, LARGE), Some(1000));
        assert_eq!(written(1000, 50).priority(KIND, 50, None), None, "its size is not known yet");
        assert_eq!(written(999, 50).priority(KIND, 49 + WAIT_MS_MAX, LARGE), None);
        assert_eq!(written(1, 50).priority(KIND, 50 + WAIT_MS_MAX, LARGE), Some(1));
        assert_eq!(written(1, 50).priority(KIND, 50, Some(SMALL_REGION_ROWS)), Some(1));
        assert!(Garbage::UNKNOWN.priority(KIND, 0, None).is_some());
    }

    #[test]
    fn leftovers_are_due_when_enough_of_them_are_garbage() {
        let mut leftovers = Leftovers::new(LARGE);
        (1..=64_000).rev().for_each(|number| leftovers.add(100 + number, 1));
        assert_eq!(leftovers.rows_by_time.len(), 1000);
        let left = leftovers.finish().join(written(3, 60));
        assert_eq!(left.earliest(), Some(60));
        assert_eq!(left.priority(KIND, 1099, LARGE), None);
        assert_eq!(left.priority(KIND, 1100, LARGE), Some(1003));
        assert_eq!(Garbage::from(internalpb::Garbage::from(left)), left);
    }
}
