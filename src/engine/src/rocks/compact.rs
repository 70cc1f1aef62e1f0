//! Compacts a range down to the last level, in parts, and measures the use of the disk.

use std::path::Path;

use bytes::Bytes;
use rocksdb::{BottommostLevelCompaction, CompactOptions, properties};

use super::errors::{classify, io_error};
use super::files::Files;
use super::open_databases::{Database, cf_handle};
use super::recovery::log_files;
use crate::{Cf, Error, KeyRange, Result};

/// Compacts the first part of `range`, which has about `part_bytes` in files. Returns where the
/// rest begins. A failure does not poison the engine, but after a failed flush or compaction
/// RocksDB refuses the next write.
pub(super) fn compact_part(
    db: &Database,
    cf: Cf,
    range: &KeyRange,
    part_bytes: u64,
) -> Result<Option<Bytes>> {
    if range.is_empty() {
        return Ok(None);
    }
    let files = &Files::list(db)?[cf.index()];
    // RocksDB may read twice `max_compaction_bytes` at once, a file beyond, and all of level 0.
    check_free_space(db, files.bytes().min(3 * part_bytes + files.largest_bytes()))?;
    let rest = files.end_of_part(range, part_bytes);
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    // A file that overlaps nothing is moved to the last level unread, with its tombstones.
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    let end = rest.as_ref().or(range.upper.as_ref());
    // The C API drops the result of a compaction. RocksDB counts all failures in `default`.
    let errors = || int_property(db, Cf::Default, properties::BACKGROUND_ERRORS);
    let errors_before = errors()?;
    db.compact_range_cf_opt(cf_handle(db, cf), Some(&range.lower), end, &options);
    if errors()? > errors_before {
        let detail = format!("see {}", db.path().join("LOG").display());
        return Err(Error::Io { action: "compact", detail });
    }
    Ok(rest)
}

fn check_free_space(db: &Database, needed_bytes: u64) -> Result<()> {
    let system = nix::sys::statvfs::statvfs(db.path());
    let system = system.map_err(|error| io_error("measure the free space", &error.into()))?;
    let free_bytes = system.blocks_available().saturating_mul(system.fragment_size());
    if free_bytes < needed_bytes {
        let detail =
            format!("it needs {needed_bytes} bytes of free disk space; {free_bytes} are free");
        return Err(Error::Io { action: "compact", detail });
    }
    Ok(())
}

/// Size of the files of the write-ahead log.
pub(super) fn wal_bytes(directory: &Path) -> Result<u64> {
    // RocksDB may delete a file after it was listed.
    let files = log_files(directory)?;
    Ok(files.iter().filter_map(|(_, path)| path.metadata().ok()).map(|file| file.len()).sum())
}

pub(super) fn int_property(db: &Database, cf: Cf, name: &properties::PropName) -> Result<u64> {
    let value = db.property_int_value_cf(cf_handle(db, cf), name);
    Ok(value.map_err(|error| classify("read a property", error))?.unwrap_or(0))
}
