//! The ranges for which watches have lately waited at this store.
//!
//! Each has a *mark*, which changes after every write to the range that this store has proposed. A
//! new range has a mark that no client knows, so a client that reads after each new mark misses no
//! write. A write that is missed all the same, because its leader was replaced, costs the watch
//! time and never data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admission::Reservation;
use bytes::Bytes;
use engine::KeyRange;
use parking_lot::RwLock;
use proto::codec;
use proto::limits::WAIT_FOR_WRITE_MS;
use raftstore::command::{RegionWrite, Request};
use tokio::sync::watch;

use crate::wall_clock::unix_now;

pub(super) const WAIT: Duration = Duration::from_millis(WAIT_FOR_WRITE_MS);
/// The memory of a range and of its task, besides its bounds.
const RANGE_BYTES: usize = 1 << 10;
/// The first mark of a range is the wall clock's milliseconds times this. So it exceeds the marks
/// that the same range had at an earlier time, or before a restart.
const MARKS_PER_MS: u64 = 1 << 20;

/// The data that a watch follows.
#[derive(Clone, Copy)]
pub(super) enum DataKind {
    Raw,
    Transactional,
    /// Transactional data to which this store has lately attested. Nobody waits for their mark, but
    /// their writes will be read.
    Attested,
}

/// The encoded keys of a range of user keys, whose empty end is unbounded. The bounds do not share
/// the memory of a message.
pub(super) fn encoded_range(start: &[u8], end: &[u8]) -> KeyRange {
    KeyRange { lower: codec::encode(start), upper: (!end.is_empty()).then(|| codec::encode(end)) }
}

/// What a write changes.
pub(super) enum Written {
    RawKeys(Vec<Bytes>),
    /// Any raw key may have changed, which wakes all watches of raw data.
    RawRange,
    /// The keys of locks, and of commit and rollback records.
    Records(Vec<Bytes>),
}

impl Written {
    fn raw(request: &Request) -> Written {
        let Request::Mutate { mutations, .. } = request else {
            return Written::RawKeys(Vec::new());
        };
        let key = |mutation: &RegionWrite| match mutation {
            RegionWrite::Put { key, .. }
            | RegionWrite::Delete { key, .. }
            | RegionWrite::Append { key, .. }
            | RegionWrite::PutExpiring { key, .. }
            | RegionWrite::CompareAndSwap { key, .. }
            | RegionWrite::DeleteExpired { key, .. } => Some(key.clone()),
            RegionWrite::DeleteRange { .. } | RegionWrite::RaiseSafePoint { .. } => None,
        };
        let keys: Option<Vec<Bytes>> = mutations.iter().map(key).collect();
        match keys {
            Some(keys) => Written::RawKeys(keys),
            None => Written::RawRange,
        }
    }

    fn kind(&self) -> DataKind {
        match self {
            Written::RawKeys(_) | Written::RawRange => DataKind::Raw,
            Written::Records(_) => DataKind::Transactional,
        }
    }
}

struct WatchedRange {
    /// The range of raw keys, or of encoded keys.
    keys: KeyRange,
    mark: watch::Sender<u64>,
    /// Whether a request has come since the range was last checked for its use.
    is_used: AtomicBool,
    _memory: Reservation,
}

/// Groups ranges by the prefix that all keys of a range share, and those prefixes by their length.
/// A write then looks up one prefix of its key for each length, instead of testing every range.
#[derive(Default)]
struct RangeIndex(BTreeMap<usize, BTreeMap<Bytes, Vec<Arc<WatchedRange>>>>);

impl RangeIndex {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ranges that may contain `key`, because it begins with their prefix.
    fn candidates<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Arc<WatchedRange>> {
        let lengths = self.0.range(..=key.len());
        lengths.filter_map(|(length, prefixes)| prefixes.get(&key[..*length])).flatten()
    }

    fn all(&self) -> impl Iterator<Item = &Arc<WatchedRange>> {
        self.0.values().flat_map(BTreeMap::values).flatten()
    }

    fn insert(&mut self, range: Arc<WatchedRange>) {
        let prefix = common_prefix(&range.keys);
        self.0.entry(prefix.len()).or_default().entry(prefix).or_default().push(range);
    }

    /// Removes a range that was not used since the last call. Returns whether it stays.
    fn keep_if_used(&mut self, range: &Arc<WatchedRange>) -> bool {
        if range.is_used.swap(false, Ordering::Relaxed) {
            return true;
        }
        let prefix = common_prefix(&range.keys);
        let prefixes = self.0.entry(prefix.len()).or_default();
        let ranges = prefixes.entry(prefix.clone()).or_default();
        ranges.retain(|other| !Arc::ptr_eq(other, range));
        if ranges.is_empty() {
            prefixes.remove(&prefix);
        }
        self.0.retain(|_, prefixes| !prefixes.is_empty());
        false
    }
}

fn common_prefix(KeyRange { lower, upper }: &KeyRange) -> Bytes {
    let upper = upper.as_deref().unwrap_or_default();
    lower.slice(..lower.iter().zip(upper).take_while(|(a, b)| a == b).count())
}

#[derive(Default)]
pub(crate) struct WatchedRanges {
    transactional: RwLock<RangeIndex>,
    raw: RwLock<RangeIndex>,
    attested: RwLock<RangeIndex>,
}

impl WatchedRanges {
    fn index(&self, kind: DataKind) -> &RwLock<RangeIndex> {
        match kind {
            DataKind::Raw => &self.raw,
            DataKind::Transactional => &self.transactional,
            DataKind::Attested => &self.attested,
        }
    }

    /// Whether one of these encoded keys lies in a range of the kind [`DataKind::Attested`].
    pub(super) fn has_attested_to_any(&self, keys: &[Bytes]) -> bool {
        let index = self.attested.read();
        let is_attested = |key: &Bytes| index.candidates(key).any(|range| range.keys.contains(key));
        !index.is_empty() && keys.iter().any(is_attested)
    }

    /// What a raw write changes. Its keys are not copied while nobody watches.
    pub(super) fn written_by(&self, request: &Request) -> Written {
        if self.raw.read().is_empty() { Written::RawRange } else { Written::raw(request) }
    }

    /// Must be called when a write has ended, whatever its outcome.
    pub(super) fn wake(&self, written: &Written) {
        let index = self.index(written.kind()).read();
        let wake = |range: &Arc<WatchedRange>| range.mark.send_modify(|mark| *mark += 1);
        match written {
            Written::RawRange => index.all().for_each(wake),
            Written::RawKeys(keys) | Written::Records(keys) => {
                for key in keys {
                    index.candidates(key).filter(|range| range.keys.contains(key)).for_each(wake);
                }
            }
        }
    }

    /// The mark of a range. A new range is counted in `memory`, and refused if that is used up.
    /// Must be called within a runtime.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        keys: KeyRange,
        kind: DataKind,
        mut memory: Reservation,
    ) -> Option<watch::Receiver<u64>> {
        let mut index = self.index(kind).write();
        if let Some(known) = index.candidates(&keys.lower).find(|range| range.keys == keys) {
            known.is_used.store(true, Ordering::Relaxed);
            return Some(known.mark.subscribe());
        }
        if memory.is_used_up() {
            return None;
        }
        memory.resize(RANGE_BYTES + keys.lower.len() + keys.upper.as_ref().map_or(0, Bytes::len));
        let (mark, receiver) = watch::channel(unix_now().0.wrapping_mul(MARKS_PER_MS));
        let range = Arc::new(WatchedRange { keys, mark, is_used: true.into(), _memory: memory });
        index.insert(range.clone());
        let ranges = self.clone();
        tokio::spawn(async move {
            while ranges.index(kind).write().keep_if_used(&range) {
                tokio::time::sleep(2 * WAIT).await;
            }
        });
        Some(receiver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_wakes_the_ranges_that_contain_it_until_they_are_no_longer_used() {
        let ranges = Arc::new(WatchedRanges::default());
        let subscribe = |keys: KeyRange, kind| {
            ranges.subscribe(keys, kind, Reservation::in_new_pool(0)).unwrap()
        };
        let mut marks = [
            subscribe(KeyRange::all(), DataKind::Raw),
            subscribe(KeyRange::prefix("ab"), DataKind::Raw),
            subscribe(KeyRange::new("abc", "abc\0"), DataKind::Raw),
            subscribe(KeyRange::starting_at("b"), DataKind::Raw),
            subscribe(KeyRange::all(), DataKind::Transactional),
        ];
        let mut woken_by = |written| {
            ranges.wake(&written);
            marks.each_mut().map(|mark| u8::from(mark.borrow_and_update().has_changed()))
        };
        let raw = |key: &'static str| Written::RawKeys(vec![key.into()]);
        assert_eq!(woken_by(raw("abc")), [1, 1, 1, 0, 0]);
        assert_eq!(woken_by(raw("abcd")), [1, 1, 0, 0, 0]);
        assert_eq!(woken_by(raw("a")), [1, 0, 0, 0, 0]);
        assert_eq!(woken_by(raw("c")), [1, 0, 0, 1, 0]);
        assert_eq!(woken_by(Written::RawRange), [1, 1, 1, 1, 0]);
        assert_eq!(woken_by(Written::Records(vec!["abc".into()])), [0, 0, 0, 0, 1]);
        for _ in 0..2 {
            subscribe(KeyRange::prefix("ab"), DataKind::Raw);
            let mut index = ranges.raw.write();
            for range in Vec::from_iter(index.all().cloned()) {
                index.keep_if_used(&range);
            }
        }
        let index = ranges.raw.read();
        assert_eq!(Vec::from_iter(index.all().map(|range| &range.keys)), [&KeyRange::prefix("ab")]);
    }
}
