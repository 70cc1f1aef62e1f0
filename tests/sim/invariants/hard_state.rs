//! I6 (Raft thesis §3.8): the persisted term and commit index never decrease, and the vote does not
//! change within a term.

use super::Failure;
use engine::{Cf, Op, WriteBatch};
use prost::Message;
use proto::eraftpb;
use raftstore::keys::Key;
use std::collections::BTreeMap;

/// Last hard state written, by store and region.
#[derive(Debug, Default)]
pub struct HardStates {
    written: BTreeMap<(usize, u64), eraftpb::HardState>,
}

impl HardStates {
    /// Checks a log write.
    pub fn write(&mut self, store: usize, batch: &WriteBatch) -> Result<(), Failure> {
        for op in batch.ops() {
            if let Op::Delete { cf: Cf::Raft, key } = op
                && let Ok(Key::HardState(region)) = Key::decode(Cf::Raft, key)
            {
                // The peer was destroyed. A new peer of the region starts again.
                self.written.remove(&(store, region.get()));
            }
            let Op::Put { cf: Cf::Raft, key, value } = op else { continue };
            let Ok(Key::HardState(region)) = Key::decode(Cf::Raft, key) else { continue };
            let Ok(new) = eraftpb::HardState::decode(value.clone()) else { continue };
            let old = self.written.insert((store, region.get()), new).unwrap_or_default();
            let changed_vote = new.term == old.term && old.vote != 0 && new.vote != old.vote;
            if new.term < old.term || new.commit < old.commit || changed_vote {
                let what = format!("store {} writes {new:?} after {old:?}", store + 1);
                return Err(Failure::new("I6 hard state never regresses", what));
            }
        }
        Ok(())
    }

    /// Unsynced writes may be lost in a crash; [`super::promises`] checks the state after the
    /// restart.
    pub fn crashed(&mut self, store: usize) {
        self.written.retain(|(other, _), _| *other != store);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use proto::ids::RegionId;

    #[test]
    fn a_regression_is_detected() {
        let mut checker = HardStates::default();
        let mut write = |term, vote, commit| {
            let mut batch = WriteBatch::new();
            let state = eraftpb::HardState { term, vote, commit };
            let key = Key::HardState(RegionId::from(1)).encode();
            batch.put(Cf::Raft, key, state.encode_to_vec());
            checker.write(0, &batch)
        };
        assert_eq!(write(5, 0, 10), Ok(()));
        assert_eq!(write(5, 2, 10), Ok(()));
        assert_eq!(write(6, 0, 12), Ok(()));
        assert_fails(write(6, 0, 11), "I6 hard state never regresses");
        assert_fails(write(5, 0, 12), "I6 hard state never regresses");
    }
}
