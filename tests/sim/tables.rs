//! Tables: adjacent keys that clients fill, empty by key or by range, and use again. Deleted keys
//! stay in the in-memory engine as tombstones, beside the keys of the other workloads.

use super::rng::Rng;
use bytes::Bytes;

/// Rows of a table. Two versions of each exceed the tombstones that a request may pass.
const ROWS: usize = 24;

/// The keys of the table that directly follows `key`, ascending.
pub fn rows_after(key: &[u8]) -> Vec<Bytes> {
    (0..ROWS).map(|row| [key, format!("/{row:02}").as_bytes()].concat().into()).collect()
}

/// All of `rows`, or adjacent ones; at least one.
pub fn some_rows(rng: &mut Rng, rows: &[Bytes]) -> Vec<Bytes> {
    if rng.chance(500) {
        return rows.to_vec();
    }
    let [a, b] = [(); 2].map(|()| rng.below(rows.len() as u64) as usize);
    rows[a.min(b)..=a.max(b)].to_vec()
}
