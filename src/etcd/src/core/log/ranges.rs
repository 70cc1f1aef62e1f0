//! The ranges of many watchers, indexed so that an event costs time only for those near its key.

use bytes::Bytes;
use rpds::RedBlackTreeMapSync as Map;

use crate::core::keys::RequestedKeys;
use crate::core::state::record::Record;

/// Ranges by the [`stem`] and the id of each. Clones share their map.
#[derive(Clone, Default)]
pub(crate) struct Ranges(Map<(Bytes, i64), RequestedKeys>);

fn shared_bytes(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// A prefix of all keys of a range.
fn stem(range: &RequestedKeys) -> Bytes {
    let start = &range.start;
    if range.is_one_key() {
        return start.clone();
    }
    let end = range.end();
    let shared = shared_bytes(start, end);
    match (&start[shared..], &end[shared..]) {
        // The end is exclusive, so all keys from "ab" to "ac" begin with "ab", not only with "a".
        ([byte, ..], [next]) if byte.checked_add(1) == Some(*next) => start.slice(..=shared),
        _ => start.slice(..shared),
    }
}

impl Ranges {
    pub(crate) fn of(id: i64, range: &RequestedKeys) -> Ranges {
        Ranges(Map::default().insert((stem(range), id), range.clone()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = i64> {
        self.0.keys().map(|(_, id)| *id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &RequestedKeys> {
        self.0.values()
    }

    pub(crate) fn remove(&mut self, id: i64, range: &RequestedKeys) {
        self.0.remove_mut(&(stem(range), id));
    }

    /// Adds the ranges of `other`, in time proportional to the smaller of the two sets.
    pub(crate) fn merge(&mut self, mut other: Ranges) {
        if self.0.size() < other.0.size() {
            std::mem::swap(self, &mut other);
        }
        other.0.iter().for_each(|(place, range)| self.0.insert_mut(place.clone(), range.clone()));
    }

    /// The ranges whose stems begin the key.
    fn near(&self, key: &Bytes) -> impl Iterator<Item = (i64, &RequestedKeys)> {
        let up_to = |bytes| self.0.range(..=(key.slice(..bytes), i64::MAX));
        let mut below = up_to(key.len());
        std::iter::from_fn(move || {
            loop {
                let ((stem, id), range) = below.next_back()?;
                if key.starts_with(stem) {
                    return Some((*id, range));
                }
                // Any earlier stem that begins the key also begins what this one shares with it.
                below = up_to(shared_bytes(stem, key));
            }
        })
    }

    /// The ids of the ranges that have events in a record, some of them repeatedly.
    pub(crate) fn changed_by(&self, record: &Record) -> Vec<i64> {
        self.look_up(record).unwrap_or_else(|| {
            let changed = self.0.iter().filter(|(_, range)| record.has_events_in(range));
            changed.map(|((_, id), _)| *id).collect()
        })
    }

    /// Uses the index, unless that takes more steps than there are ranges.
    fn look_up(&self, record: &Record) -> Option<Vec<i64>> {
        let mut steps_left = self.0.size().checked_sub(record.events.len())?;
        let mut ids = Vec::new();
        for kv in record.events.iter().map(|event| &event.kv) {
            for (id, range) in self.near(&kv.key) {
                steps_left = steps_left.checked_sub(1)?;
                if range.contains(&kv.key) {
                    ids.push(id);
                }
            }
        }
        Some(ids)
    }

    pub(crate) fn overlaps(&self, other: &RequestedKeys) -> bool {
        self.0.values().any(|range| range.overlaps(other))
    }

    pub(crate) fn is_changed_by(&self, record: &Record) -> bool {
        !self.changed_by(record).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indexed(all: &[RequestedKeys]) -> Ranges {
        let mut ranges = Ranges::default();
        (0..).zip(all).for_each(|(id, range)| ranges.merge(Ranges::of(id, range)));
        ranges
    }

    #[test]
    fn every_range_that_contains_a_key_is_found() {
        let mut keys = vec![Bytes::new()];
        for at in 0..21 {
            keys.extend([0, 1, 2, 255].map(|last| Bytes::from([&keys[at][..], &[last]].concat())));
        }
        let from = |start| keys.iter().map(move |end| RequestedKeys::new(start, end));
        let all: Vec<RequestedKeys> = keys[1..].iter().flat_map(from).collect();
        let ranges = indexed(&all);
        for key in &keys[1..] {
            let found = ranges.near(key).filter(|(_, range)| range.contains(key)).count();
            assert_eq!(found, all.iter().filter(|range| range.contains(key)).count(), "{key:?}");
        }
    }

    #[test]
    fn other_keys_and_prefixes_are_not_looked_at() {
        let both = |n| {
            let key = format!("/{n:04}").into();
            let end = format!("/{n:04}0").into();
            [
                RequestedKeys::new(&key, &Bytes::new()),
                RequestedKeys::new(&format!("/{n:04}/").into(), &end),
            ]
        };
        let ranges = indexed(&(0..1_000).flat_map(both).collect::<Vec<_>>());
        let near = |key: &'static str| Vec::from_iter(ranges.near(&key.into()).map(|(id, _)| id));
        assert_eq!(near("/0500"), [1_000]);
        assert_eq!(near("/0500/a"), [1_001, 1_000]);
        assert_eq!(near("/other"), [0; 0]);
    }
}
