//! Generated records for `load --generate`. The same number always gives the same record. Keys are
//! spread evenly, so that `playground --regions` can divide their range in advance.

use bytes::Bytes;

use super::records::{Record, RecordError};

/// The characters of values. Printable, so that values can be read in a terminal.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
/// The length of each [`key`].
pub(super) const KEY_BYTES: u64 = 16;

pub(super) fn records(
    count: u64,
    value_bytes: u32,
) -> impl Iterator<Item = Result<Record, RecordError>> + Send {
    (0..count).map(move |number| {
        let key = key(mix(number));
        let value = value(number, value_bytes);
        Ok(Record { line: number + 1, key, value, ttl_seconds: 0 })
    })
}

/// The keys that divide the range of generated keys evenly into this many regions.
pub(crate) fn split_keys(regions: u32) -> Vec<Bytes> {
    let step = (1_u64 << 32) / u64::from(regions.max(1));
    (1..regions).map(|number| key((u64::from(number) * step) << 32)).collect()
}

/// 16 hex digits.
fn key(number: u64) -> Bytes {
    Bytes::from(format!("{number:016x}"))
}

fn value(number: u64, bytes: u32) -> Bytes {
    let mut state = mix(number ^ 0x5bd1_e995);
    let mut value = Vec::with_capacity(bytes as usize);
    while value.len() < bytes as usize {
        state = mix(state);
        value.extend(state.to_le_bytes().map(|byte| LETTERS[usize::from(byte & 63)]));
    }
    value.truncate(bytes as usize);
    Bytes::from(value)
}

/// Maps consecutive numbers to evenly distributed ones, without collisions: the first output of
/// SplitMix64 is a permutation of its seeds.
fn mix(number: u64) -> u64 {
    client::core::backoff::Jitter::new(number).next_u64()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn keys_differ_early_and_are_spread_evenly() {
        let made: Vec<Record> = records(4096, 100).map(|record| record.expect("made up")).collect();
        let prefixes: BTreeSet<&[u8]> = made.iter().map(|record| &record.key[..8]).collect();
        assert_eq!(prefixes.len(), 4096);
        for digit in b"0123456789abcdef" {
            let share = made.iter().filter(|record| record.key[0] == *digit).count();
            assert!((192..320).contains(&share), "{share} of 4096 begin with {digit}");
        }
        assert!(made.iter().all(|record| record.value.len() == 100));
        let again: Vec<Record> =
            records(4096, 100).map(|record| record.expect("made up")).collect();
        assert_eq!(made, again);
    }
}
