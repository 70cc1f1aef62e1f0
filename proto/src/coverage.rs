//! The reader's side of `ChangedRanges`: to which keys some store has attested.
//!
//! A *round* is one question to the stores. A store *attests* to the ranges that it leads and does
//! not name as changed. The reader must read all other keys from their regions.
//!
//! # Invariants
//! 1. Coverage is counted by keys, never by regions or stores, which come and go.
//! 2. A store's list counts only in a round in which that store has answered.
//! 3. A range that was named stays so until it is taken, even if its round is given up.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::StoreId;
use bytes::Bytes;

use crate::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use crate::key_set::KeySet;

/// What a reader asks the stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// Which transactional keys have locks, or commits above `after`? No other key gets a further
    /// commit up to `up_to`.
    Commits {
        /// The reader has all commits up to this timestamp.
        after: u64,
        /// A timestamp that the scheduler has handed out.
        up_to: u64,
    },
    /// Which raw keys were written since the last round?
    RawWrites,
    /// Like `RawWrites`. The stores also hold further raw writes, and keep a snapshot.
    Hold {
        /// The id of the reader, which is not 0.
        reader: u64,
    },
}

impl Question {
    /// Asks only for locks.
    pub fn locks(up_to: u64) -> Question {
        Question::Commits { after: u64::MAX, up_to }
    }
}

/// The ranges that a store has led at the time of its last answer.
#[derive(Clone, Debug, Default)]
struct LedRanges {
    version: u64,
    keys: KeySet,
    /// The id of the snapshot that the store has kept with that answer, or 0.
    snapshot: u64,
}

/// The keys that none of some stores leads.
#[derive(Clone, Debug)]
struct Gaps {
    stores: BTreeSet<StoreId>,
    keys: KeySet,
}

/// What a reader of one range remembers about the stores.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    start: Bytes,
    end: Bytes,
    /// Whether the lists are of raw keys. Regions divide those differently.
    is_raw: bool,
    lists: BTreeMap<StoreId, LedRanges>,
    answered: BTreeSet<StoreId>,
    named: KeySet,
    /// This is kept while no list changes, so that a round does not visit every range.
    gaps: Option<Gaps>,
}

impl Coverage {
    /// Knows no store yet. An empty `end` is unbounded.
    pub fn new(start: Bytes, end: Bytes) -> Coverage {
        Coverage { start, end, ..Coverage::default() }
    }

    /// Begins a round. Returns the stores that have led a part of the range, which are asked first.
    pub fn begin_round(&mut self, question: Question) -> Vec<StoreId> {
        let is_raw = !matches!(question, Question::Commits { .. });
        if is_raw != self.is_raw {
            *self = Coverage { is_raw, ..Coverage::new(self.start.clone(), self.end.clone()) };
        }
        self.answered.clear();
        let leading = self.lists.iter().filter(|(_, list)| !list.keys.is_empty());
        leading.map(|(store, _)| *store).collect()
    }

    /// The request for a store, without its context. A store must have only one at a time.
    pub fn request(&self, store: StoreId, question: Question) -> ChangedRangesRequest {
        let (after, up_to, hold_for) = match question {
            Question::Commits { after, up_to } => (after, up_to, 0),
            Question::RawWrites => (0, 0, 0),
            Question::Hold { reader } => (0, 0, reader),
        };
        ChangedRangesRequest {
            context: None,
            start_key: self.start.clone(),
            end_key: self.end.clone(),
            raw: self.is_raw,
            after,
            up_to,
            version: self.lists.get(&store).map_or(0, |list| list.version),
            hold_for,
            release_for: 0,
        }
    }

    /// The request that ends a reader's hold at a store, without its context.
    pub fn release(&self, store: StoreId, reader: u64) -> ChangedRangesRequest {
        ChangedRangesRequest { release_for: reader, ..self.request(store, Question::RawWrites) }
    }

    /// The ids of the snapshots that the stores have kept with their last answers of this round.
    pub fn snapshots(&self) -> Vec<u64> {
        self.answered.iter().map(|store| self.lists[store].snapshot).collect()
    }

    /// Takes an answer without an error, to a request of this round.
    pub fn on_answer(&mut self, store: StoreId, answer: &ChangedRangesResponse) {
        let list = self.lists.entry(store).or_default();
        list.version = answer.version;
        list.snapshot = answer.snapshot;
        if answer.is_whole_list {
            list.keys = KeySet::default();
        }
        for range in &answer.lost {
            list.keys.remove(&range.start_key, &range.end_key);
        }
        for range in &answer.gained {
            list.keys.insert(&range.start_key, &range.end_key);
        }
        if answer.is_whole_list || !answer.lost.is_empty() || !answer.gained.is_empty() {
            self.gaps = None;
        }
        for range in &answer.changed {
            self.named.insert(&range.start_key, &range.end_key);
        }
        self.answered.insert(store);
    }

    /// Whether the stores that have answered in this round lead all keys of the range.
    pub fn is_complete(&mut self) -> bool {
        // A round usually ends with the same stores as the last one. With fewer it has gaps, unless
        // a list has changed.
        if let Some(gaps) = &self.gaps
            && self.answered.len() < gaps.stores.len()
            && self.answered.is_subset(&gaps.stores)
        {
            return false;
        }
        self.gaps().is_empty()
    }

    /// Ends the round. Returns the keys to which no store has attested.
    pub fn take_unattested(&mut self) -> KeySet {
        let mut unattested = std::mem::take(&mut self.named);
        unattested.insert_all(self.gaps());
        unattested.clip(&self.start, &self.end);
        if self.gaps().is_empty() {
            // The other stores lead nothing any more, so the next round does not wait for them.
            self.lists.retain(|store, list| list.keys.is_empty() || self.answered.contains(store));
        }
        unattested
    }

    fn gaps(&mut self) -> &KeySet {
        self.gaps.take_if(|gaps| gaps.stores != self.answered);
        let gaps = self.gaps.get_or_insert_with(|| {
            let mut keys = KeySet::of_range(&self.start, &self.end);
            for store in &self.answered {
                keys.remove_all(&self.lists[store].keys);
            }
            Gaps { stores: self.answered.clone(), keys }
        });
        &gaps.keys
    }
}

#[cfg(test)]
mod tests {
    use crate::kvrpcpb::KeyRange;

    use super::*;

    const QUESTION: Question = Question::Commits { after: 1, up_to: 2 };

    fn ranges(pairs: &[(&'static str, &'static str)]) -> Vec<KeyRange> {
        let range = |&(start, end): &(&'static str, &'static str)| KeyRange {
            start_key: start.into(),
            end_key: end.into(),
        };
        pairs.iter().map(range).collect()
    }

    fn leads(led: &[(&'static str, &'static str)]) -> ChangedRangesResponse {
        ChangedRangesResponse {
            version: 7,
            is_whole_list: true,
            gained: ranges(led),
            ..Default::default()
        }
    }

    fn round(coverage: &mut Coverage, answers: &[(u64, ChangedRangesResponse)]) -> Vec<KeyRange> {
        coverage.begin_round(QUESTION);
        for (store, answer) in answers {
            coverage.on_answer((*store).into(), answer);
        }
        coverage.take_unattested().ranges().collect()
    }

    #[test]
    fn keys_that_are_named_or_led_by_no_answering_store_are_read() {
        let mut coverage = Coverage::new("b".into(), Bytes::new());
        let first = [(1, leads(&[("", "d"), ("f", "")])), (2, leads(&[("d", "e")]))];
        assert_eq!(round(&mut coverage, &first), ranges(&[("e", "f")]));
        assert_eq!(coverage.request(2.into(), QUESTION).version, 7);

        let unchanged = ChangedRangesResponse::default();
        let named = ChangedRangesResponse { changed: ranges(&[("x", "y")]), ..Default::default() };
        assert_eq!(round(&mut coverage, &[(1, named)]), ranges(&[("d", "f"), ("x", "y")]));

        let grown = ChangedRangesResponse { gained: ranges(&[("e", "f")]), ..Default::default() };
        assert_eq!(round(&mut coverage, &[(1, unchanged.clone()), (2, grown)]), []);

        let shrunk = ChangedRangesResponse { lost: ranges(&[("m", "")]), ..Default::default() };
        assert_eq!(round(&mut coverage, &[(1, shrunk), (2, unchanged)]), ranges(&[("m", "")]));
    }

    #[test]
    fn a_store_whose_ranges_have_other_leaders_is_no_longer_asked_first() {
        let mut coverage = Coverage::new(Bytes::new(), Bytes::new());
        round(
            &mut coverage,
            &[(1, leads(&[("", "m")])), (2, leads(&[("m", "")])), (3, leads(&[]))],
        );
        assert_eq!(coverage.begin_round(QUESTION), [1.into(), 2.into()]);
        assert_eq!(round(&mut coverage, &[(1, leads(&[("", "")]))]), []);
        assert_eq!(coverage.begin_round(QUESTION), [1.into()]);
    }
}
