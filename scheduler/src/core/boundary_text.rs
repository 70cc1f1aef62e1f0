//! Region boundaries in the form in which users have typed them.
//!
//! A boundary between transactional keys is the encoding of a key ([`codec`]), which people cannot
//! read. The result is only for display: a raw and a transactional boundary may look the same.

use bytes::Bytes;
use proto::{codec, escape};

/// A text shows at most this many bytes of a key.
const KEY_BYTES_MAX: usize = 96;

/// The key that a boundary encodes, or else the boundary itself. The encoding of `l\xff…\xff` is
/// just below the raw key `m` ([`codec::boundary_at_or_below`]), and stands for `m`.
pub fn boundary_key(boundary: &[u8]) -> Bytes {
    let mut key = codec::decode(boundary).unwrap_or_default().to_vec();
    if key.len() == 8
        && key.ends_with(&[0xff])
        && let Some(last) = key.iter().rposition(|byte| *byte != 0xff)
    {
        key.truncate(last + 1);
        key[last] += 1;
    }
    if key.is_empty() { Bytes::copy_from_slice(boundary) } else { key.into() }
}

/// The [`boundary_key`] with escapes, shortened for a message or a page.
pub(super) fn boundary_text(boundary: &[u8]) -> String {
    let key = boundary_key(boundary);
    if key.len() > KEY_BYTES_MAX {
        escape::show(&key[..KEY_BYTES_MAX]) + "…"
    } else {
        escape::show(&key)
    }
}
