//! Values that cannot be compressed must not keep others from being compressed.

use std::sync::LazyLock;

use bytes::Bytes;
use engine::rocks::{RocksConfig, RocksEngine};
use engine::{Cf, Engine};

/// A pseudo-random function of `number`.
pub(crate) fn scramble(number: u64) -> u64 {
    let round = |state: u64| (state ^ (state >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    round(round(round(number + 1)))
}

/// A value that cannot be compressed.
pub(crate) fn noise(number: u64, bytes: usize) -> Bytes {
    static POOL: LazyLock<Bytes> =
        LazyLock::new(|| (0..1 << 19).map(scramble).flat_map(u64::to_le_bytes).collect());
    let start = scramble(number) as usize % (POOL.len() - bytes);
    POOL.slice(start..start + bytes)
}

/// The number of blocks that a file stores uncompressed, of 1,000 that are noise or zeros.
fn uncompressed_blocks(is_noise: impl Fn(u64) -> bool) -> u64 {
    const BLOCK_BYTES: usize = 16 << 10;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = RocksEngine::open(directory.path(), &RocksConfig::default()).expect("opens");
    let row = |number: u64| {
        let value = match is_noise(number) {
            true => noise(number, BLOCK_BYTES),
            false => vec![0; BLOCK_BYTES].into(),
        };
        (Bytes::copy_from_slice(&number.to_be_bytes()), value)
    };
    engine.ingest(Cf::Raw, &mut (0..1000).map(row).map(Ok)).expect("ingest");
    for (key, value) in (0..1000).map(row) {
        assert_eq!(engine.get(Cf::Raw, &key), Ok(Some(value)));
    }
    engine.approximate_size_bytes(Cf::Raw, b"", b"").expect("a size") / BLOCK_BYTES as u64
}

#[test]
fn mixed_data_take_at_most_an_eighth_more_space() {
    for period in [5, 20, 100, 250, 1000] {
        let blocks = uncompressed_blocks(|number| number % period < period * 3 / 5);
        assert!((600..=680).contains(&blocks), "{blocks} blocks with a period of {period}");
    }
}

#[test]
fn few_blocks_are_tried_after_a_long_run_of_noise() {
    let blocks = uncompressed_blocks(|number| !(970..990).contains(&number));
    assert!(blocks > 990, "{blocks} blocks");
}
