//! Ranges of user keys.

use std::ops::Range;

use bytes::Bytes;
use client::ScanOptions;

use super::archive::Section;

/// The keys in `[start, end)`. An empty `end` is unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    /// The first key.
    pub start: Bytes,
    /// The key behind the last one.
    pub end: Bytes,
}

/// The place of a key in a backup: the number of its section, and the key.
pub(crate) type Place = (u8, Bytes);

impl KeyRange {
    pub(crate) fn prefix(prefix: &Bytes) -> KeyRange {
        let ScanOptions { start, end, .. } = ScanOptions::prefix(prefix.clone());
        KeyRange { start, end }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    pub(crate) fn contains(&self, key: &Bytes) -> bool {
        self.start <= key && (self.end.is_empty() || *key < self.end)
    }

    pub(crate) fn intersection(&self, other: &KeyRange) -> KeyRange {
        let start = Ord::max(&self.start, &other.start).clone();
        let end = [&self.end, &other.end].into_iter().filter(|end| !end.is_empty()).min();
        KeyRange { start, end: end.cloned().unwrap_or_default() }
    }

    pub(crate) fn overlaps(&self, other: &KeyRange) -> bool {
        !self.intersection(other).is_empty()
    }

    /// The places of these keys in a section. An unbounded range ends at the next section.
    pub(crate) fn places(&self, section: Section) -> Range<Place> {
        let number = section as u8;
        let number_of_end = if self.end.is_empty() { number + 1 } else { number };
        (number, self.start.clone())..(number_of_end, self.end.clone())
    }

    /// The inverse of [`KeyRange::places`].
    pub(crate) fn of_places(places: Range<Place>) -> KeyRange {
        let (_, start) = places.start;
        let (_, end) = places.end;
        KeyRange { start, end }
    }
}
