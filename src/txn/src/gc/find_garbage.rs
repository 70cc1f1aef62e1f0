//! Finds keys with old versions, and the safe point at which there will be more. It takes no
//! latches, and any snapshot will do, because the GC command reads the keys again.

use bytes::Bytes;
use engine::{Cf, KeyRange};

use crate::error::Error;
use crate::key::Key;
use crate::mvcc::skip_records;
use crate::record::{Write, WriteKind};
use crate::region_snapshot::RegionSnapshot;
use crate::time_stamp::TimeStamp;

/// Maximum number of keys per call.
pub const KEYS_MAX: usize = 256;
/// Maximum number of records per call; the records of the last key may exceed it.
pub const RECORDS_MAX: usize = 4096;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundGarbage {
    /// Keys that have garbage, sorted.
    pub keys: Vec<Key>,
    /// Number of records that were read.
    pub records: usize,
    /// Where the next call continues. `None`: the end of the region was reached.
    pub rest: Option<Bytes>,
    /// For each scanned record that will become garbage once `keys` are collected, the safe point
    /// at which it does.
    pub later: Vec<TimeStamp>,
    /// The greatest timestamp of a scanned record.
    pub newest: TimeStamp,
}

/// Scans the region from the encoded key `from` on (empty: from its start) until one of the limits
/// is reached.
pub fn find_garbage(
    snapshot: &RegionSnapshot,
    from: &Bytes,
    safe_point: TimeStamp,
) -> Result<FoundGarbage, Error> {
    let mut cursor = snapshot.iter_within(Cf::Write, &KeyRange::starting_at(from.clone()));
    let mut found = FoundGarbage::default();
    let mut valid = cursor.seek_to_first()?;
    while valid && found.keys.len() < KEYS_MAX && found.records < RECORDS_MAX {
        let Ok((key, _)) = Key::split(cursor.key()) else {
            valid = cursor.next()?;
            continue;
        };
        let mut records = KeyRecords { safe_point, ..KeyRecords::default() };
        while valid && let Some(ts) = key.version_of(cursor.key()) {
            found.records += 1;
            found.newest = found.newest.max(ts);
            records.add(ts, cursor.value());
            valid = if records.is_garbage {
                skip_records(&mut *cursor, &key)?
            } else {
                cursor.next()?
            };
        }
        found.later.extend(records.later());
        if records.is_garbage {
            found.keys.push(key);
        }
    }
    found.rest = valid.then(|| Bytes::copy_from_slice(cursor.key()));
    Ok(found)
}

/// Statistics of the records of one key, which are added newest first.
#[derive(Default)]
struct KeyRecords {
    safe_point: TimeStamp,
    /// Number of records at or below the safe point.
    below: usize,
    is_garbage: bool,
    /// The timestamps of the records above the safe point, the newest first.
    above: Vec<TimeStamp>,
    lowest_is_put: bool,
}

impl KeyRecords {
    /// An unreadable record counts as a put; the GC command leaves its key alone.
    fn add(&mut self, ts: TimeStamp, record: &[u8]) {
        let is_put = Write::decode(record).map_or(true, |write| write.kind == WriteKind::Put);
        if ts > self.safe_point {
            self.above.push(ts);
            self.lowest_is_put = is_put;
        } else {
            self.below += 1;
            self.is_garbage |= self.below > 1 || !is_put;
        }
    }

    /// When the records above the safe point become garbage or hide an older one. A put without any
    /// older record becomes garbage only with the next newer record.
    fn later(&self) -> impl Iterator<Item = &TimeStamp> {
        let is_alone = self.below == 0 && self.lowest_is_put;
        self.above.iter().rev().skip(usize::from(is_alone))
    }
}
