//! A copy-on-write ordered map: cloning costs one reference count, and a change copies only the
//! affected part.
//!
//! The map is a vector of shared chunks, each a sorted vector of at most [`CHUNK_MAX`] pairs. A
//! change to a map that has clones copies the outer vector (one pointer per chunk) and one chunk;
//! otherwise nothing is copied. With the thousands of keys of a simulation this takes about a
//! microsecond; a tree would only be faster with millions.
//!
//! Invariants:
//! 1. No chunk is empty or above [`CHUNK_MAX`].
//! 2. Keys ascend strictly within and across chunks.
//! 3. After a deletion, neighbouring chunks that are both small are merged, so that the number of
//!    chunks stays low.

use std::sync::Arc;

use bytes::Bytes;

/// Maximum number of pairs in a chunk.
const CHUNK_MAX: usize = 64;

/// Neighbouring chunks with at most this many pairs in total are merged.
const JOIN_MAX: usize = CHUNK_MAX / 2;

type Chunk = Vec<(Bytes, Bytes)>;

/// A copy-on-write ordered map.
#[derive(Clone, Debug, Default)]
pub(super) struct CowMap {
    chunks: Arc<Vec<Arc<Chunk>>>,
}

/// Position of a pair: index of the chunk, then index within it. Positions have the order of the
/// keys. The end is `(number of chunks, 0)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position(usize, usize);

impl CowMap {
    /// The position of the first key at or after `key`.
    pub(super) fn lower_bound(&self, key: &[u8]) -> Position {
        // Only the last chunk that starts at or before `key` can contain it.
        let behind = self.chunks.partition_point(|chunk| chunk[0].0 <= key);
        if behind == 0 {
            return Position(0, 0);
        }
        let within = self.chunks[behind - 1].partition_point(|(k, _)| k < key);
        self.normalize(behind - 1, within)
    }

    /// The position after the last pair.
    pub(super) fn end(&self) -> Position {
        Position(self.chunks.len(), 0)
    }

    /// The position after `position`.
    pub(super) fn after(&self, position: Position) -> Position {
        self.normalize(position.0, position.1 + 1)
    }

    /// The position before `position`, if there is one.
    pub(super) fn before(&self, position: Position) -> Option<Position> {
        match position {
            Position(0, 0) => None,
            Position(chunk, 0) => Some(Position(chunk - 1, self.chunks[chunk - 1].len() - 1)),
            Position(chunk, within) => Some(Position(chunk, within - 1)),
        }
    }

    /// The pair at a position before the end.
    pub(super) fn at(&self, position: Position) -> (&Bytes, &Bytes) {
        let (key, value) = &self.chunks[position.0][position.1];
        (key, value)
    }

    /// The value of `key`.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Bytes> {
        let position = self.lower_bound(key);
        if position == self.end() {
            return None;
        }
        let (found, value) = self.at(position);
        (found == key).then_some(value)
    }

    /// Sets `key` to `value`.
    pub(super) fn insert(&mut self, key: Bytes, value: Bytes) {
        let chunks = Arc::make_mut(&mut self.chunks);
        let behind = chunks.partition_point(|chunk| chunk[0].0 <= key);
        let Some(target) = chunks.get_mut(behind.saturating_sub(1)) else {
            chunks.push(Arc::new(vec![(key, value)]));
            return;
        };
        let chunk = Arc::make_mut(target);
        match chunk.binary_search_by(|(k, _)| k.cmp(&key)) {
            Ok(at) => chunk[at].1 = value,
            // Ascending keys, as in a log, fill each chunk completely instead of splitting it.
            Err(CHUNK_MAX) => chunks.insert(behind, Arc::new(vec![(key, value)])),
            Err(at) => {
                chunk.insert(at, (key, value));
                if chunk.len() > CHUNK_MAX {
                    let upper = chunk.split_off(CHUNK_MAX / 2);
                    chunks.insert(behind.max(1), Arc::new(upper));
                }
            }
        }
    }

    /// Removes `key` if it exists.
    pub(super) fn remove(&mut self, key: &[u8]) {
        let position = self.lower_bound(key);
        if position < self.end() && self.at(position).0 == key {
            self.remove_between(position, self.after(position));
        }
    }

    /// Removes the keys in `[start, end)`.
    pub(super) fn remove_range(&mut self, start: &[u8], end: &[u8]) {
        let from = self.lower_bound(start);
        let to = self.lower_bound(end);
        if from < to {
            self.remove_between(from, to);
        }
    }

    fn remove_between(&mut self, from: Position, to: Position) {
        let chunks = Arc::make_mut(&mut self.chunks);
        if from.0 == to.0 {
            Arc::make_mut(&mut chunks[from.0]).drain(from.1..to.1);
        } else {
            if to.1 > 0 {
                Arc::make_mut(&mut chunks[to.0]).drain(..to.1);
            }
            if from.1 > 0 {
                Arc::make_mut(&mut chunks[from.0]).truncate(from.1);
            }
            let first_whole = if from.1 > 0 { from.0 + 1 } else { from.0 };
            chunks.drain(first_whole..to.0);
        }
        if chunks.get(from.0).is_some_and(|chunk| chunk.is_empty()) {
            chunks.remove(from.0);
        }
        join_around(chunks, from.0);
    }

    /// The pairs in `[start, end)`; without an end, all pairs from `start` on.
    pub(super) fn range<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> {
        let to = end.map_or(self.end(), |end| self.lower_bound(end));
        let mut position = self.lower_bound(start);
        std::iter::from_fn(move || {
            let current = (position < to).then_some(position)?;
            position = self.after(current);
            Some(self.at(current))
        })
    }

    fn normalize(&self, chunk: usize, within: usize) -> Position {
        if self.chunks.get(chunk).is_some_and(|c| within == c.len()) {
            Position(chunk + 1, 0)
        } else {
            Position(chunk, within)
        }
    }

    /// Checks the invariants.
    #[cfg(test)]
    pub(super) fn check(&self) {
        assert!(self.chunks.iter().all(|chunk| (1..=CHUNK_MAX).contains(&chunk.len())));
        let keys: Vec<_> =
            self.chunks.iter().flat_map(|chunk| chunk.iter().map(|p| &p.0)).collect();
        assert!(keys.is_sorted_by(|a, b| a < b));
    }
}

/// Merges the chunk at `index` with a neighbour if both are small.
fn join_around(chunks: &mut Vec<Arc<Chunk>>, index: usize) {
    for left in [index, index.wrapping_sub(1)] {
        let (Some(a), Some(b)) = (chunks.get(left), chunks.get(left.wrapping_add(1))) else {
            continue;
        };
        if a.len() + b.len() <= JOIN_MAX {
            let right = chunks.remove(left + 1);
            Arc::make_mut(&mut chunks[left]).extend(right.iter().cloned());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn key(number: u16) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    #[derive(Clone, Debug)]
    enum Change {
        Insert(u16, u8),
        Remove(u16),
        RemoveRange(u16, u16),
        Fork,
    }

    fn change() -> impl Strategy<Value = Change> {
        let number = 0..600u16;
        prop_oneof![
            12 => (number.clone(), any::<u8>()).prop_map(|(k, v)| Change::Insert(k, v)),
            6 => number.clone().prop_map(Change::Remove),
            1 => (number.clone(), 0..300u16).prop_map(|(k, n)| Change::RemoveRange(k, k + n)),
            1 => Just(Change::Fork),
        ]
    }

    fn contents(map: &CowMap) -> Vec<(Bytes, Bytes)> {
        map.range(b"", None).map(|(k, v)| (k.clone(), v.clone())).collect()
    }

    fn expected(model: &BTreeMap<Bytes, Bytes>) -> Vec<(Bytes, Bytes)> {
        model.iter().map(|(k, v)| (k.clone(), v.clone())).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn equals_a_btree_map_and_never_changes_a_clone(
            changes in prop::collection::vec(change(), 0..1500),
        ) {
            let mut map = CowMap::default();
            let mut model = BTreeMap::new();
            let mut forks = Vec::new();
            for change in changes {
                match change {
                    Change::Insert(k, v) => {
                        map.insert(key(k), Bytes::copy_from_slice(&[v]));
                        model.insert(key(k), Bytes::copy_from_slice(&[v]));
                    }
                    Change::Remove(k) => {
                        map.remove(&key(k));
                        model.remove(&key(k));
                    }
                    Change::RemoveRange(from, to) => {
                        map.remove_range(&key(from), &key(to));
                        model.retain(|k, _| *k < key(from) || *k >= key(to));
                    }
                    Change::Fork => forks.push((map.clone(), model.clone())),
                }
                map.check();
            }
            forks.push((map, model));
            for (map, model) in &forks {
                prop_assert_eq!(contents(map), expected(model));
                for probe in (0..620).step_by(7).map(key) {
                    prop_assert_eq!(map.get(&probe), model.get(&probe));
                }
            }
        }
    }

    #[test]
    fn ascending_keys_fill_chunks_completely() {
        let mut map = CowMap::default();
        (0..6_400).for_each(|number| map.insert(key(number), Bytes::new()));
        assert_eq!(map.chunks.len(), 100);
    }

    #[test]
    fn iterating_backwards_returns_every_key() {
        let mut map = CowMap::default();
        (0..300).for_each(|number| map.insert(key(number), Bytes::new()));
        let mut position = map.end();
        for number in (0..300).rev() {
            position = map.before(position).expect("a key remains");
            assert_eq!(map.at(position).0, &key(number));
        }
        assert_eq!(map.before(position), None);
    }
}
