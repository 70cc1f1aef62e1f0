//! The order of keys across the sections of a backup.

use std::ops::Range;

use bytes::Bytes;
use client::KeyRange;

use super::archive::Section;

/// The place of a key in a backup: the number of its section, and the key.
pub(crate) type Place = (u8, Bytes);

impl Section {
    /// The places of some keys of this section. An unbounded range ends at the next section.
    pub(crate) fn places(self, keys: &KeyRange) -> Range<Place> {
        let number = self as u8;
        let number_of_end = if keys.end.is_empty() { number + 1 } else { number };
        (number, keys.start.clone())..(number_of_end, keys.end.clone())
    }

    /// The inverse of [`Section::places`].
    pub(crate) fn keys_at(places: Range<Place>) -> KeyRange {
        let (_, start) = places.start;
        let (_, end) = places.end;
        KeyRange { start, end }
    }
}
