//! I4, state machine safety (Raft thesis fig. 3.2, §3.6.3): all stores apply the same entry at the
//! same index, and are in the same state after it.

use super::Failure;
use raft::Entry;
use std::collections::BTreeMap;

/// Applied entries and states.
#[derive(Debug, Default)]
pub struct StateMachine {
    /// Term, content and first store, by region and index.
    entries: BTreeMap<(u64, u64), (u64, u64, usize)>,
    /// State digest and first store, by region and index.
    states: BTreeMap<(u64, u64), (u64, usize)>,
}

impl StateMachine {
    /// Checks an entry that a store is about to apply.
    pub fn committed(&mut self, store: usize, region: u64, entry: &Entry) -> Result<(), Failure> {
        let index = entry.index.0;
        let term = entry.term.0;
        let content = content_hash(entry);
        let first = *self.entries.entry((region, index)).or_insert((term, content, store));
        if (first.0, first.1) == (term, content) {
            return Ok(());
        }
        let what = format!(
            "stores {} and {} apply different entries at {index} of region {region}: terms {} and \
             {term}",
            first.2 + 1,
            store + 1,
            first.0,
        );
        Err(Failure::new("I4 state machine safety", what))
    }

    /// Checks the state of a store that has applied up to `index`.
    pub fn applied(
        &mut self,
        store: usize,
        region: u64,
        index: u64,
        state_hash: u64,
    ) -> Result<(), Failure> {
        let first = *self.states.entry((region, index)).or_insert((state_hash, store));
        if first.0 == state_hash {
            return Ok(());
        }
        let what = format!(
            "stores {} and {} are in different states at {index} of region {region}",
            first.1 + 1,
            store + 1,
        );
        Err(Failure::new("I4 state machine safety", what))
    }
}

/// Digest of an entry's content (FNV-1a).
pub fn content_hash(entry: &Entry) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64 ^ entry.kind as u64;
    for byte in entry.data.iter().chain(entry.context.iter()) {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use raft::{EntryKind, LogIndex, Term};

    fn entry(term: u64, data: &'static str) -> Entry {
        Entry {
            index: LogIndex(7),
            term: Term(term),
            kind: EntryKind::Normal,
            data: data.into(),
            context: Default::default(),
        }
    }

    #[test]
    fn different_entries_or_states_at_an_index_are_detected() {
        let mut checker = StateMachine::default();
        assert_eq!(checker.committed(0, 1, &entry(2, "a")), Ok(()));
        assert_eq!(checker.committed(1, 1, &entry(2, "a")), Ok(()));
        assert_fails(checker.committed(2, 1, &entry(2, "b")), "apply different entries");
        assert_fails(checker.committed(2, 1, &entry(3, "a")), "apply different entries");
        assert_eq!(checker.applied(0, 1, 7, 99), Ok(()));
        assert_fails(checker.applied(1, 1, 7, 98), "are in different states");
    }
}
