//! Region boundaries, and the two views in which callers see them.
//!
//! A boundary is any byte string. A raw key belongs to the region that contains its bytes. A
//! transactional key, with its lock and all its versions, belongs to the region that contains its
//! memcomparable encoding ([`crate::codec`]).
//!
//! TiKV's transactional clients, and those of API version 2, decode every boundary and fail if it
//! is not an encoding. They get the *rounded view*, in which each boundary is replaced by the least
//! encoding at or above it. That encloses the same encoded keys. A region without any is left out.
//! All other callers get the *exact view*.
//!
//! # Invariant
//! The version in a request tells in which view its caller knows the region. The rounded view of a
//! region with a boundary that is not an encoding has the region's version minus one, and a change
//! of the range that creates such a region skips that number ([`skipped_versions`]). So a raw
//! client that was given the wrong view holds an old epoch, which a store can refuse, and in both
//! views a later region has the higher version.

use bytes::Bytes;

use crate::codec::{self, ENCODED_GROUP, FULL, GROUP};
use crate::limits::KEY_BYTES_MAX;
use crate::metapb::{Region, RegionEpoch};

/// The longest boundary is the encoding of the longest key.
pub const BOUNDARY_BYTES_MAX: usize = codec::encoded_len(KEY_BYTES_MAX);

/// What a server reports as its `boundary_format` if it takes any byte string for a boundary.
/// Earlier releases report 0 and take only encodings.
pub const FORMAT_ANY_BYTES: u32 = 1;

/// How a caller sees the boundaries of regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// The caller compares boundaries with its keys, byte by byte.
    Exact,
    /// The caller decodes boundaries.
    Rounded,
}

impl View {
    /// The region as the caller sees it; `None` if it is left out of the view.
    pub fn show(self, region: &Region) -> Option<Region> {
        if self == View::Exact {
            return Some(region.clone());
        }
        let start_key = round_up(&region.start_key);
        let end_key = round_up(&region.end_key);
        // The least encoding decodes to the empty key, which as an end would mean "unbounded".
        if !end_key.is_empty() && (end_key == start_key || end_key == codec::encode(b"")) {
            return None;
        }
        let epoch = |epoch| RegionEpoch { version: rounded_version(region), ..epoch };
        let region_epoch = region.region_epoch.map(epoch);
        Some(Region { start_key, end_key, region_epoch, ..region.clone() })
    }
}

/// Whether both boundaries of a region are encodings or empty, so that its two views are equal.
pub fn is_encoded(region: &Region) -> bool {
    codec::is_boundary(&region.start_key) && codec::is_boundary(&region.end_key)
}

/// The version of a region in the rounded view.
pub fn rounded_version(region: &Region) -> u64 {
    let version = region.region_epoch.unwrap_or_default().version;
    version.saturating_sub(u64::from(!is_encoded(region)))
}

/// How many versions a split or merge skips that leaves regions with these boundaries.
pub fn skipped_versions<'a>(boundaries: impl IntoIterator<Item = &'a Bytes>) -> u64 {
    u64::from(!boundaries.into_iter().all(|boundary| codec::is_boundary(boundary)))
}

/// Whether both views of a region have the same keys within `[lower, upper)`; an empty `upper` is
/// unbounded.
pub fn views_agree_on(region: &Region, lower: &[u8], upper: &[u8]) -> bool {
    let apart = |boundary: &Bytes| {
        let rounded = round_up(boundary);
        rounded == boundary
            || rounded[..] <= *lower
            || (!upper.is_empty() && *upper <= boundary[..])
    };
    apart(&region.start_key) && apart(&region.end_key)
}

/// The least encoding at or above a boundary. The empty boundary stays empty.
pub fn round_up(boundary: &Bytes) -> Bytes {
    match codec::is_boundary(boundary) {
        true => boundary.clone(),
        false => codec::encode(&first_key_from(boundary)),
    }
}

/// The least key whose encoding is at or above a boundary.
pub fn first_key_from(boundary: &[u8]) -> Bytes {
    let mut key = Vec::with_capacity(boundary.len());
    let mut rest = boundary;
    while rest.get(GROUP) == Some(&FULL) {
        key.extend_from_slice(&rest[..GROUP]);
        rest = &rest[ENCODED_GROUP..];
    }
    // The last group has the bytes of the boundary. Its zeros at the end count as padding, as far
    // as its marker then still reaches that of the boundary.
    let group = &rest[..rest.len().min(GROUP)];
    let not_zero = group.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let length_of_marker =
        rest.get(GROUP).and_then(|marker| marker.checked_sub(FULL - GROUP as u8));
    let continues = usize::from(rest.len() > ENCODED_GROUP);
    let length = length_of_marker.map_or(0, |length| usize::from(length) + continues);
    key.extend_from_slice(&group[..not_zero.max(length)]);
    key.into()
}

/// The least boundary above the encodings of all keys below `key`. Every boundary from there up to
/// the encoding of `key` is rounded to that encoding.
pub fn least_for(key: &[u8]) -> Bytes {
    match key.split_last() {
        None => Bytes::new(),
        Some((0, previous)) => [&codec::encode(previous)[..], &[0]].concat().into(),
        Some((_, before)) => codec::encode(key).slice(..=before.len() + before.len() / GROUP),
    }
}

/// Returns a short boundary `b` with `previous < b <= next`, an encoding if there is one. `None` if
/// the keys are equal.
pub fn boundary_between(previous: &[u8], next: &[u8]) -> Option<Bytes> {
    encoding_between(previous, next)
        .or_else(|| shortest_between(previous, next).map(Bytes::copy_from_slice))
}

/// Returns an encoding `b` with `previous < b <= next`, if there is one.
pub fn encoding_between(previous: &[u8], next: &[u8]) -> Option<Bytes> {
    let start = |key: &[u8]| key.first_chunk::<{ GROUP + 1 }>().copied();
    if start(next).is_some_and(|bytes| start(previous) == Some(bytes) && bytes[GROUP] < 0xf7) {
        // All that lies between the keys has a ninth byte that is no marker. A size check gets here
        // for each row of such a table.
        return None;
    }
    let shortest = shortest_between(previous, next)?;
    let fits = |boundary: &Bytes| previous < &boundary[..] && &boundary[..] <= next;
    let short = (shortest.len() < GROUP).then(|| codec::encode(shortest));
    // This boundary is greater than all keys that start with the eight bytes of `previous`, unless
    // 0xff follows them.
    let behind_group = || codec::encode(&previous[..previous.len().min(GROUP)]);
    let own = || codec::encoded_prefix(next).map(Bytes::copy_from_slice);
    let least = || codec::encode(&first_key_from(&[previous, &[0]].concat()));
    short
        .filter(fits)
        .or_else(|| Some(behind_group()).filter(fits))
        .or_else(|| own().filter(fits))
        .or_else(|| Some(least()).filter(fits))
}

/// Returns the shortest key `b` with `previous < b <= next`. It ends with the first byte in which
/// the two differ.
fn shortest_between<'a>(previous: &[u8], next: &'a [u8]) -> Option<&'a [u8]> {
    let common = previous.iter().zip(next).take_while(|(a, b)| a == b).count();
    next.get(..=common)
}

impl Region {
    /// Whether `key` lies in the range of the region. An empty end key is unbounded.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        // An empty key has a dangling pointer, which makes `memcmp` slow on some processors.
        let has_started = self.start_key.is_empty() || self.start_key[..] <= *key;
        has_started && (self.end_key.is_empty() || *key < self.end_key[..])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Bytes that matter to the encoding, and often an encoding with something after it.
    fn bytes() -> impl Strategy<Value = Bytes> {
        let byte = prop::sample::select(vec![0, 0, 0, 1, b'a', 0xf6, 0xf7, 0xf8, 0xfe, 0xff, 0xff]);
        let plain = || prop::collection::vec(byte.clone(), 0..20);
        let after_encoding = (plain(), plain(), 0..3_usize).prop_map(|(key, rest, length)| {
            [&codec::encode(&key)[..], &rest[..length.min(rest.len())]].concat()
        });
        prop_oneof![plain(), after_encoding].prop_map(Bytes::from)
    }

    fn region(start_key: &[u8], end_key: &[u8]) -> Region {
        Region {
            start_key: Bytes::copy_from_slice(start_key),
            end_key: Bytes::copy_from_slice(end_key),
            region_epoch: Some(RegionEpoch { conf_ver: 3, version: 9 }),
            ..Region::default()
        }
    }

    proptest! {
        #[test]
        fn a_rounded_boundary_separates_the_same_keys(boundary in bytes(), key in bytes()) {
            let first = first_key_from(&boundary);
            prop_assert!(codec::encode(&first) >= boundary);
            prop_assert_eq!(codec::encode(&key) >= boundary, key >= first);
            // No lower key reaches the boundary.
            prop_assert!(least_for(&first) <= boundary);
        }

        #[test]
        fn the_least_boundary_of_a_key_is_above_all_lower_keys(key in bytes(), other in bytes()) {
            prop_assert_eq!(first_key_from(&least_for(&key)), key.clone());
            prop_assert_eq!(codec::encode(&other) < least_for(&key), other < key);
        }
    }

    #[test]
    fn a_region_with_encoded_boundaries_is_the_same_in_both_views() {
        let encoded = region(b"", &codec::encode(b"m"));
        assert_eq!(View::Rounded.show(&encoded).as_ref(), Some(&encoded));
        assert!(views_agree_on(&encoded, b"", b""));
    }

    #[test]
    fn the_rounded_view_has_encodings_and_the_skipped_version() {
        let shown = View::Rounded.show(&region(b"a", b"customers/7")).unwrap();
        assert_eq!(codec::decode(&shown.start_key).unwrap(), "a");
        assert_eq!(codec::decode(&shown.end_key).unwrap(), "customer");
        assert_eq!(shown.region_epoch, Some(RegionEpoch { conf_ver: 3, version: 8 }));
    }

    #[test]
    fn regions_without_encoded_keys_are_left_out() {
        assert_eq!(View::Rounded.show(&region(b"customers/1", b"customers/7")), None);
        assert_eq!(View::Rounded.show(&region(b"", b"\0")), None);
    }

    #[test]
    fn views_differ_between_a_boundary_and_its_encoding() {
        let region = region(b"a", b"customers/7");
        assert!(views_agree_on(&region, b"b", b"customers/7"));
        assert!(!views_agree_on(&region, b"b", b"customers/8"));
        assert!(!views_agree_on(&region, b"b", b""));
        assert!(!views_agree_on(&region, b"a", b"b"));
    }
}
