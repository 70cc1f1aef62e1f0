//! Divides the records that were read ahead, the *window*, into batches of neighbouring keys.
//!
//! A batch becomes one Raft entry in each region that it touches. In the order of a scattered
//! input, nearly every record of a large load would be an entry of its own. In the order of the
//! keys, a batch touches few regions.

use crate::write_target::Put;

/// Maximum size of a batch. It fits into one request even if all its keys are in one region.
const BATCH_BYTES_MAX: usize = 512 << 10;

#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The batches that are sent at once.
    pub(super) writers: usize,
    /// Maximum number of records per batch.
    pub(super) batch_records: usize,
}

/// Batches that must be written one after the other.
pub(super) type Sequence = Vec<Vec<Put>>;

/// Returns sequences that may be written in any order, because no two have a key in common. The
/// records of a key stay in the order of the input, and with one writer all records do.
pub(super) fn divide(window: Vec<Put>, limits: &Limits) -> Vec<Sequence> {
    if limits.writers == 1 {
        return vec![into_batches(window, limits)];
    }
    let mut sorted: Vec<(usize, Put)> = window.into_iter().enumerate().collect();
    sorted.sort_by(|(_, first), (_, second)| first.key.cmp(&second.key));
    let lengths = group_lengths(&sorted, limits);

    let mut records = sorted.into_iter();
    let mut sequences = Vec::with_capacity(lengths.len());
    for length in lengths {
        let (positions, group): (Vec<usize>, Vec<Put>) = records.by_ref().take(length).unzip();
        sequences.push((positions[0], into_batches(group, limits)));
    }
    // In the order of their keys, all writers would work on the same region.
    sequences.sort_by_key(|(position, _)| *position);
    sequences.into_iter().map(|(_, sequence)| sequence).collect()
}

/// A group ends between two keys. It fits into a batch, unless the records of one key do not.
fn group_lengths(sorted: &[(usize, Put)], limits: &Limits) -> Vec<usize> {
    let of_keys = sorted.chunk_by(|(_, first), (_, second)| first.key == second.key);
    let sizes = of_keys.map(|of_key| {
        let bytes = of_key.iter().map(|(_, put)| size_bytes(put)).sum();
        (of_key.len(), bytes)
    });
    pack(sizes, limits)
}

fn into_batches(records: Vec<Put>, limits: &Limits) -> Sequence {
    let lengths = pack(records.iter().map(|put| (1, size_bytes(put))), limits);
    let mut records = records.into_iter();
    lengths.into_iter().map(|length| records.by_ref().take(length).collect()).collect()
}

/// Joins consecutive parts, each with its records and bytes, while they fit into a batch. Returns
/// the number of records in each result.
fn pack(parts: impl Iterator<Item = (usize, usize)>, limits: &Limits) -> Vec<usize> {
    let mut lengths: Vec<usize> = Vec::new();
    let mut last_bytes = 0;
    for (records, bytes) in parts {
        let has_room = last_bytes + bytes <= BATCH_BYTES_MAX;
        match lengths.last_mut() {
            Some(length) if has_room && *length + records <= limits.batch_records => {
                *length += records;
                last_bytes += bytes;
            }
            _ => {
                lengths.push(records);
                last_bytes = bytes;
            }
        }
    }
    lengths
}

pub(super) fn size_bytes(put: &Put) -> usize {
    put.key.len() + put.value.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: String) -> Put {
        Put { key: key.to_owned().into(), value: value.into(), ttl_seconds: 0 }
    }

    /// Each letter of `keys` is a record, whose value is its position. Shows `key` and `value` of
    /// each record, with a space between batches.
    fn divided(keys: &str, writers: usize, batch_records: usize) -> Vec<String> {
        let record = |(position, key): (usize, char)| put(&key.to_string(), position.to_string());
        let window = keys.chars().enumerate().map(record).collect();
        let show_put =
            |put: &Put| format!("{}{}", put.key.escape_ascii(), put.value.escape_ascii());
        let show = |sequence: Sequence| {
            let batches = sequence.iter().map(|batch| batch.iter().map(show_put).collect());
            batches.collect::<Vec<String>>().join(" ")
        };
        divide(window, &Limits { writers, batch_records }).into_iter().map(show).collect()
    }

    #[test]
    fn a_batch_has_neighbouring_keys_and_the_batches_follow_the_input() {
        assert_eq!(divided("eadbfc", 16, 2), ["e0f4", "a1b3", "c5d2"]);
        assert_eq!(divided("cab", 16, 1), ["c0", "a1", "b2"]);
    }

    #[test]
    fn the_records_of_a_key_are_written_in_the_order_of_the_input() {
        assert_eq!(divided("babcb", 16, 2), ["b0b2 b4", "a1", "c3"]);
        assert_eq!(divided("baba", 16, 3), ["b0b2", "a1a3"]);
    }

    #[test]
    fn one_writer_keeps_the_order_of_the_input() {
        assert_eq!(divided("cabca", 1, 2), ["c0a1 b2c3 a4"]);
    }

    #[test]
    fn a_batch_exceeds_its_size_only_with_a_single_record() {
        let sizes =
            [("a", 200 << 10), ("b", 200 << 10), ("c", 200 << 10), ("d", 1 << 20), ("e", 1)];
        let window = sizes.map(|(key, bytes)| put(key, "v".repeat(bytes))).into();
        let sequences = divide(window, &Limits { writers: 16, batch_records: 256 });
        let lengths: Vec<usize> = sequences.iter().flatten().map(Vec::len).collect();
        assert_eq!(lengths, [2, 1, 1, 1]);
    }
}
