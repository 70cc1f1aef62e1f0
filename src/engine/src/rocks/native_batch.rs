//! Converts a [`WriteBatch`] to a batch of RocksDB, with as few range tombstones as possible.
//!
//! After each range deletion, the next read of that column family splits all range tombstones of
//! the memtable into fragments again. If they overlap, this takes quadratic time and memory. So:
//! - The ranges of a batch are joined, and deleted before its other operations. Operations that a
//!   later range deletion of the batch would undo are left out.
//! - A range with few keys is deleted key by key, and an empty one is not written at all.
//! - Any other tombstone begins at the first key that exists. A queue that is always trimmed from
//!   the same start then gets tombstones that do not overlap.
//!
//! A writer must not wait for a read, so a range whose keys are not in memory gets a tombstone. The
//! ranges of [`Cf::Raft`] are not read at all: those of the log do not overlap.

use std::ops::Range;

use bytes::Bytes;
use rangemap::RangeSet;
use rocksdb::ReadOptions;

use super::open_databases::{Database, cf_handle};
use super::snapshot::{RocksIter, Scope};
use crate::{Cf, Iter, KeyRange, Op, Result, WriteBatch, reads};

/// A range with more keys, or more bytes of keys and values, gets a range tombstone.
const BY_KEY_KEYS_MAX: usize = 256;
const BY_KEY_BYTES_MAX: usize = 256 << 10;

/// A range also gets a range tombstone if the search for its next key passes more deleted entries
/// than this.
const SKIPPED_MAX: u64 = 4096;

/// A batch of RocksDB begins with a sequence number and a count. Without room for them, its last
/// operation would double the buffer.
const HEADER_BYTES: usize = 12;

/// The column family, start and end of a range tombstone.
type Tombstone = (Cf, Bytes, Bytes);

/// Returns the batch, and the range tombstones in it.
pub(super) fn convert(db: &Database, batch: &WriteBatch) -> (rocksdb::WriteBatch, Vec<Tombstone>) {
    let mut ranges: [RangeSet<Bytes>; Cf::COUNT] = Default::default();
    // Positions of the operations that are left out, in descending order.
    let mut undone = Vec::new();
    for (position, op) in batch.ops().iter().enumerate().rev() {
        match op {
            Op::DeleteRange { cf, start, end } => {
                ranges[cf.index()].insert(start.clone()..end.clone());
            }
            Op::Put { cf, key, .. } | Op::Delete { cf, key } => {
                let deleted = &ranges[cf.index()];
                // A lookup clones the key, and most batches delete no range.
                if !deleted.is_empty() && deleted.contains(key) {
                    undone.push(position);
                }
            }
        }
    }
    let mut native = rocksdb::WriteBatch::with_capacity_bytes(HEADER_BYTES + batch.size_bytes());
    let mut tombstones = Vec::new();
    for (cf, ranges) in Cf::ALL.into_iter().zip(ranges) {
        let ranges = ranges.into_iter();
        tombstones.extend(ranges.filter_map(|range| delete_range(db, cf, range, &mut native)));
    }
    let families = Cf::ALL.map(|cf| cf_handle(db, cf));
    for (position, op) in batch.ops().iter().enumerate() {
        if undone.pop_if(|next| *next == position).is_some() {
            continue;
        }
        match op {
            Op::Put { cf, key, value } => native.put_cf(families[cf.index()], key, value),
            Op::Delete { cf, key } => native.delete_cf(families[cf.index()], key),
            Op::DeleteRange { .. } => {}
        }
    }
    (native, tombstones)
}

fn delete_range(
    db: &Database,
    cf: Cf,
    Range { start, end }: Range<Bytes>,
    native: &mut rocksdb::WriteBatch,
) -> Option<Tombstone> {
    let family = cf_handle(db, cf);
    let mut keys = Vec::new();
    // A range that cannot be read gets a tombstone too: damaged data must be deletable.
    let range = KeyRange::new(start.clone(), end.clone());
    let list = || list_keys(db, cf, range, &mut keys);
    if cf != Cf::Raft && reads::without_waiting(list) == Ok(Ok(true)) {
        keys.iter().for_each(|key| native.delete_cf(family, key));
        None
    } else {
        let start = keys.into_iter().next().unwrap_or(start);
        native.delete_range_cf(family, &start, &end);
        Some((cf, start, end))
    }
}

/// Adds the first keys of `range` to `keys`. Returns whether those are all.
fn list_keys(db: &Database, cf: Cf, range: KeyRange, keys: &mut Vec<Bytes>) -> Result<bool> {
    let mut options = ReadOptions::default();
    options.set_max_skippable_internal_keys(SKIPPED_MAX);
    let mut iter = RocksIter::new(db, cf, range, Scope::AllKeys, options);
    let mut valid = iter.seek_to_first()?;
    let mut bytes = 0;
    while valid {
        keys.push(Bytes::copy_from_slice(iter.key()));
        bytes += iter.key().len() + iter.value().len();
        if keys.len() > BY_KEY_KEYS_MAX || bytes > BY_KEY_BYTES_MAX {
            return Ok(false);
        }
        valid = iter.next()?;
    }
    Ok(true)
}
