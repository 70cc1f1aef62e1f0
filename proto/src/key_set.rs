//! Sets of keys, which are kept as ranges.

use crate::keys::successor;
use crate::kvrpcpb::KeyRange;
use bytes::Bytes;
use rangemap::RangeSet;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Bound {
    Key(Bytes),
    AfterAllKeys,
}

/// The keys `[start, end)`, where an empty `end` is unbounded. Returns `None` if there are none.
fn bounds(start: &[u8], end: &[u8]) -> Option<std::ops::Range<Bound>> {
    // The bounds are copied, so that they do not keep the buffer of a message alive.
    let start = Bound::Key(Bytes::copy_from_slice(start));
    let end = match end {
        [] => Bound::AfterAllKeys,
        key => Bound::Key(Bytes::copy_from_slice(key)),
    };
    (start < end).then_some(start..end)
}

/// A set of keys. All ranges are `[start, end)`, where an empty `end` is unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet(RangeSet<Bound>);

impl KeySet {
    /// The keys of one range.
    pub fn of_range(start: &[u8], end: &[u8]) -> KeySet {
        KeySet(bounds(start, end).into_iter().collect())
    }

    /// Whether the set has no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of ranges, which neither overlap nor touch.
    pub fn range_count(&self) -> usize {
        self.0.len()
    }

    /// Whether the set has a key.
    pub fn contains(&self, key: &Bytes) -> bool {
        self.0.contains(&Bound::Key(key.clone()))
    }

    /// Whether the set has any key of a range.
    pub fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        bounds(start, end).is_some_and(|range| self.0.overlaps(&range))
    }

    /// Adds the keys of a range.
    pub fn insert(&mut self, start: &[u8], end: &[u8]) {
        self.0.extend(bounds(start, end));
    }

    /// Adds one key. Both bounds share one copy of it.
    pub fn insert_key(&mut self, key: &[u8]) {
        let end = successor(key);
        self.0.insert(Bound::Key(end.slice(..key.len()))..Bound::Key(end));
    }

    /// Removes a key if it is a range by itself, so that no range is split.
    pub fn remove_lone_key(&mut self, key: &Bytes) {
        let lone = Bound::Key(key.clone())..Bound::Key(successor(key));
        if self.0.get(&lone.start) == Some(&lone) {
            self.0.remove(lone);
        }
    }

    /// Removes the keys of a range.
    pub fn remove(&mut self, start: &[u8], end: &[u8]) {
        if let Some(range) = bounds(start, end) {
            self.0.remove(range);
        }
    }

    /// Adds all keys of another set.
    pub fn insert_all(&mut self, other: &KeySet) {
        self.0.extend(other.0.iter().cloned());
    }

    /// Removes all keys of another set.
    pub fn remove_all(&mut self, other: &KeySet) {
        for range in other.0.iter() {
            self.0.remove(range.clone());
        }
    }

    /// Removes all keys outside of a range.
    pub fn clip(&mut self, start: &[u8], end: &[u8]) {
        if !start.is_empty() {
            self.remove(b"", start);
        }
        if !end.is_empty() {
            self.remove(end, b"");
        }
    }

    /// The fewest ranges that have these keys, in ascending order.
    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = KeyRange> {
        let key = |bound: &Bound| match bound {
            Bound::Key(key) => key.clone(),
            Bound::AfterAllKeys => Bytes::new(),
        };
        self.0
            .iter()
            .map(move |range| KeyRange { start_key: key(&range.start), end_key: key(&range.end) })
    }
}
