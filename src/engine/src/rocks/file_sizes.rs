//! The sizes of data files. They grow with the data, so that all files can stay open.
//!
//! Each level holds ten times the data of the one above it. From the third level that is in use,
//! each has files of twice the size, up to a limit that bounds the disk space of a compaction. With
//! the default budget, the last level has files of 128 MiB from 64 GB of raw data on.
//!
//! Files that are ingested, or that move down the levels unread, keep their size. The cleaner joins
//! them when there are too many ([`super::files::Files::small_neighbours`]).

/// The ratio of the sizes of two levels, which is RocksDB's default.
const LEVEL_FACTOR: u64 = 10;

/// The ratio of the sizes of their files.
pub(super) const FILE_FACTOR: u8 = 2;

/// Of RocksDB's seven levels, so many can have larger files than the one above.
const GROWTH_STEPS_MAX: u32 = 4;

/// The sizes in one column family.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileSizes {
    /// The most data in the first level below level 0.
    pub(super) first_level_bytes: u64,
    /// The size of that level's files.
    pub(super) first_bytes: u64,
    pub(super) bytes_max: u64,
    /// The most that one compaction within the last level reads.
    pub(super) joined_bytes_max: u64,
}

impl FileSizes {
    /// The size of the files that a compaction writes to the last level, if that has `level_bytes`.
    pub(super) fn in_last_level(&self, level_bytes: u64) -> u64 {
        let steps = (level_bytes / self.first_level_bytes).max(1).ilog(LEVEL_FACTOR);
        let factor = u64::from(FILE_FACTOR).pow(steps.min(GROWTH_STEPS_MAX));
        (self.first_bytes * factor).min(self.bytes_max)
    }
}
