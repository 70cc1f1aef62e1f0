//! How much the flushes and compactions of a column family have written.
//!
//! RocksDB's C API has these sums only in the text of a property: that of flushes in thousandths of
//! a GiB, and that of all files in hundredths.

use rocksdb::properties::CFSTATS_NO_FILE_HISTOGRAM;

use super::open_databases::{Database, cf_handle};
use crate::{Cf, FileWrites};

pub(super) fn read(db: &Database, cf: Cf) -> Option<FileWrites> {
    let text = db.property_value_cf(cf_handle(db, cf), CFSTATS_NO_FILE_HISTOGRAM).ok()??;
    let flushed_bytes = bytes_after(&text, "Flush(GB): cumulative ")?;
    // RocksDB counts a flush as a compaction into level 0.
    let total_bytes = bytes_after(&text, "Cumulative compaction: ")?;
    Some(FileWrites { flushed_bytes, total_bytes: total_bytes.max(flushed_bytes) })
}

fn bytes_after(text: &str, label: &str) -> Option<u64> {
    let (_, rest) = text.split_once(label)?;
    let gibibytes: f64 = rest.split([' ', ',']).next()?.parse().ok()?;
    Some((gibibytes * f64::from(1 << 30)) as u64)
}
