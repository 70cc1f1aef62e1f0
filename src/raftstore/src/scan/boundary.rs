//! Chooses a boundary between two keys.
//!
//! Any byte string can be a boundary, but memcomparable encodings are preferred: every caller sees
//! them alike ([`proto::boundary`]), and servers of earlier releases know them. There is one before
//! each transactional key. Between two raw keys there usually is none if they share their first
//! eight bytes, because an encoding has a marker after every eight bytes.

use bytes::Bytes;
use proto::boundary::{BOUNDARY_BYTES_MAX, first_key_from};
use proto::{codec, metapb};

/// Bytes of a key in the first group of its encoding.
const GROUP: usize = 8;

/// Returns a short boundary `b` with `previous < b <= next`, an encoding if there is one. `None` if
/// the keys are equal.
pub fn boundary_between(previous: &[u8], next: &[u8]) -> Option<Bytes> {
    encoding_between(previous, next)
        .or_else(|| shortest_between(previous, next).map(Bytes::copy_from_slice))
}

/// Like [`boundary_between`], but only an encoding.
pub(super) fn encoding_between(previous: &[u8], next: &[u8]) -> Option<Bytes> {
    let start = |key: &[u8]| key.first_chunk::<{ GROUP + 1 }>().copied();
    if start(next).is_some_and(|bytes| start(previous) == Some(bytes) && bytes[GROUP] < 0xf7) {
        // All that lies between the keys has a ninth byte that is no marker. A size check gets here
        // for each row of such a table.
        return None;
    }
    let shortest = shortest_between(previous, next)?;
    let fits = |boundary: &Bytes| previous < &boundary[..] && &boundary[..] <= next;
    let short = (shortest.len() < GROUP).then(|| codec::encode(shortest));
    // Greater than all keys that start with the eight bytes of `previous`, unless 0xff follows
    // them.
    let behind_group = || codec::encode(&previous[..previous.len().min(GROUP)]);
    let own = || codec::encoded_prefix(next).map(Bytes::copy_from_slice);
    let least = || codec::encode(&first_key_from(&[previous, &[0]].concat()));
    short
        .filter(fits)
        .or_else(|| Some(behind_group()).filter(fits))
        .or_else(|| own().filter(fits))
        .or_else(|| Some(least()).filter(fits))
}

/// The shortest key between two ends with the first byte in which they differ.
fn shortest_between<'a>(previous: &[u8], next: &'a [u8]) -> Option<&'a [u8]> {
    let common = previous.iter().zip(next).take_while(|(a, b)| a == b).count();
    next.get(..=common)
}

/// Whether `region` may be split at `key`.
pub fn is_valid_split_key(region: &metapb::Region, key: &[u8]) -> bool {
    let inside =
        key > &region.start_key[..] && (region.end_key.is_empty() || key < &region.end_key[..]);
    inside && key.len() <= BOUNDARY_BYTES_MAX
}
