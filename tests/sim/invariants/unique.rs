//! I13: ids and timestamps are unique, and a timestamp exceeds all that were known when it was
//! requested.

use super::Failure;
use raftstore::msg::NewRegion;
use std::collections::{BTreeMap, BTreeSet};

/// Allocated ids and timestamps.
#[derive(Debug, Default)]
pub struct Unique {
    ids: BTreeSet<u64>,
    twice: Option<u64>,
    /// The highest id that was sent, and its value when the scheduler's records were last lost.
    id_max: u64,
    lost_id_max: u64,
    /// Last timestamp and size of each batch.
    batches: BTreeMap<u64, u32>,
    known: u64,
}

impl Unique {
    /// Records the ids allocated for a split.
    pub fn ids(&mut self, regions: &[NewRegion]) {
        for region in regions {
            let peers = region.peers.iter().map(|peer| peer.get());
            for id in std::iter::once(region.region.get()).chain(peers) {
                self.sent(id);
                self.id(id);
            }
        }
    }

    /// Checks an id that the scheduler sends. All up to the highest before a loss count as used.
    pub fn sent(&mut self, id: u64) {
        if id <= self.lost_id_max {
            self.twice.get_or_insert(id);
        }
        self.id_max = self.id_max.max(id);
    }

    pub fn id_max(&self) -> u64 {
        self.id_max
    }

    pub fn on_records_lost(&mut self) {
        self.lost_id_max = self.id_max;
    }

    pub fn id(&mut self, id: u64) {
        if !self.ids.insert(id) {
            self.twice.get_or_insert(id);
        }
    }

    /// The largest timestamp that any client has received.
    pub fn known(&self) -> u64 {
        self.known
    }

    /// Checks a batch of `count` timestamps ending with `last`, requested when `known` was the
    /// largest known one.
    pub fn timestamps(&mut self, known: u64, last: u64, count: u32) -> Result<(), Failure> {
        let first = last.saturating_sub(u64::from(count) - 1);
        let fail = |what: String| Err(Failure::new("I13 timestamps grow", what));
        if first <= known {
            return fail(format!("{first} was allocated after {known}"));
        }
        let before = self.batches.range(..=last).next_back();
        let after = self.batches.range(last..).next();
        let clash = before.is_some_and(|(other, _)| *other >= first)
            || after.is_some_and(|(other, n)| other - (u64::from(*n) - 1) <= last);
        if clash {
            return fail(format!("some of {first}..={last} were allocated twice"));
        }
        self.batches.insert(last, count);
        self.known = self.known.max(last);
        Ok(())
    }

    /// Checks that no id was allocated twice.
    pub fn check_ids(&self) -> Result<(), Failure> {
        match self.twice {
            None => Ok(()),
            Some(id) => Err(Failure::new(
                "I13 ids are unique",
                format!(
                    "id {id} was allocated \
                 twice"
                ),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;

    #[test]
    fn repeated_and_decreasing_timestamps_are_detected() {
        let mut unique = Unique::default();
        assert_eq!(unique.timestamps(0, 10, 5), Ok(()));
        assert_eq!(unique.known(), 10);
        assert_fails(unique.timestamps(10, 10, 1), "10 was allocated after 10");
        assert_eq!(unique.timestamps(0, 5, 2), Ok(()), "asked for before 10 was known");
        assert_fails(unique.timestamps(0, 6, 1), "6..=6 were allocated twice");
        assert_fails(unique.timestamps(0, 12, 4), "9..=12 were allocated twice");
        assert_eq!(unique.timestamps(10, 20, 3), Ok(()));
    }

    #[test]
    fn a_repeated_id_is_detected() {
        let mut unique = Unique::default();
        let new = |id: u64| NewRegion { region: id.into(), peers: vec![(id + 1).into()] };
        unique.ids(&[new(10), new(20)]);
        assert_eq!(unique.check_ids(), Ok(()));
        unique.ids(&[new(21)]);
        assert_fails(unique.check_ids(), "I13 ids are unique");
    }
}
