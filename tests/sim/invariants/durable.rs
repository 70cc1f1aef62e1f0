//! I5 (Raft thesis §3.5, §3.8): an entry is committed only when it is durable on a majority of the
//! voters, and a store applies it only when it is durable on its own disk.
//!
//! Checked when an entry is passed to the apply worker. Disks do not lose acknowledged entries, so
//! what was durable at the commit still is.

use super::Failure;
use super::disks::is_tombstone;
use crate::layout::store_id;
use engine::{Cf, Engine};
use prost::Message;
use proto::eraftpb;
use proto::flotillapb::RegionLocalState;
use proto::ids::RegionId;
use proto::metapb::{self, PeerRole};
use raft::LogIndex;
use raftstore::apply::ApplyState;
use raftstore::keys::Key;
use std::rc::Rc;

/// Whether the durable part of a disk contains the entry, or a state that includes it.
pub fn holds(disk: &dyn Engine, region: u64, index: u64, term: u64) -> bool {
    let id = RegionId::from(region);
    let get = |key: Key| disk.get(Cf::Raft, &key.encode()).ok().flatten();
    if let Some(stored) = get(Key::LogEntry(id, LogIndex(index))) {
        return eraftpb::Entry::decode(stored).is_ok_and(|entry| entry.term == term);
    }
    let applied = get(Key::ApplyState(id)).and_then(|bytes| ApplyState::decode(&bytes));
    let pending = get(Key::PendingSnapshot(id));
    let pending = pending
        .and_then(|bytes| proto::flotillapb::PendingSnapshot::decode(bytes).ok())
        .and_then(|marker| marker.meta);
    applied.is_some_and(|state| state.applied_index.0 >= index)
        || pending.is_some_and(|meta| meta.index >= index)
}

/// Whether the store's peer in `memberships` has been destroyed: there is its tombstone, or a newer
/// peer.
pub fn is_gone(
    engine: &dyn Engine,
    region: u64,
    memberships: &[Rc<metapb::Region>],
    store: u64,
) -> bool {
    let key = Key::RegionState(RegionId::from(region)).encode();
    let state = engine.get(Cf::Raft, &key).ok().flatten();
    let state = state.and_then(|bytes| RegionLocalState::decode(bytes).ok());
    let Some(state) = state else { return false };
    let here = state.peer.map_or(0, |peer| peer.id);
    let listed = memberships.iter().flat_map(|membership| &membership.peers);
    let last = listed.filter(|peer| peer.store_id == store).map(|peer| peer.id).max();
    is_tombstone(&state) || last.is_some_and(|last| last < here)
}

/// Checks an entry that `store` is about to apply. `held` tells whether a store has the entry
/// durably. The entry was committed under one of `memberships`.
pub fn check(
    store: usize,
    (region, index, term): (u64, u64, u64),
    memberships: &[Rc<metapb::Region>],
    held: impl Fn(u64) -> bool,
) -> Result<(), Failure> {
    let fail = |what: String| Err(Failure::new("I5 committed entries are durable", what));
    if !held(store_id(store).get()) {
        return fail(format!(
            "store {} applies entry {index}@{term} of region {region} before it is on its disk",
            store + 1
        ));
    }
    if memberships.iter().any(|membership| is_majority(membership, &held)) {
        return Ok(());
    }
    fail(format!(
        "entry {index}@{term} of region {region} is applied, but not durable on a majority of \
         {:?}",
        memberships.last().map(|membership| &membership.peers),
    ))
}

/// Whether a majority of the voters has an entry; in a joint membership, of both voter sets.
fn is_majority(membership: &metapb::Region, held: impl Fn(u64) -> bool) -> bool {
    let majority = |counts: &dyn Fn(PeerRole) -> bool| {
        let voters: Vec<_> = membership.peers.iter().filter(|peer| counts(peer.role())).collect();
        let copies = voters.iter().filter(|peer| held(peer.store_id)).count();
        copies * 2 > voters.len()
    };
    majority(&|role| matches!(role, PeerRole::Voter | PeerRole::IncomingVoter))
        && majority(&|role| matches!(role, PeerRole::Voter | PeerRole::DemotingVoter))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;

    fn members(roles: &[PeerRole]) -> Vec<Rc<metapb::Region>> {
        let peer = |(at, role): (usize, &PeerRole)| metapb::Peer {
            id: at as u64 + 11,
            store_id: at as u64 + 1,
            role: (*role).into(),
            ..Default::default()
        };
        let peers = roles.iter().enumerate().map(peer).collect();
        vec![Rc::new(metapb::Region { peers, ..Default::default() })]
    }

    fn check_entry(roles: &[PeerRole], on_disk: &[bool]) -> Result<(), Failure> {
        check(0, (1, 7, 5), &members(roles), |id| on_disk[id as usize - 1])
    }

    #[test]
    fn a_minority_of_durable_copies_is_detected() {
        let three = [PeerRole::Voter; 3];
        assert_eq!(check_entry(&three, &[true, true, false]), Ok(()));
        assert_fails(check_entry(&three, &[true, false, false]), "not durable on a majority");
        assert_fails(check_entry(&three, &[false, true, true]), "before it is on its disk");
        assert_fails(
            check_entry(&[PeerRole::Voter; 4], &[true, true, false, false]),
            "not durable on a majority",
        );
    }

    #[test]
    fn a_joint_membership_needs_both_majorities_without_learners() {
        use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
        let joint = [Voter, IncomingVoter, DemotingVoter];
        assert_eq!(check_entry(&joint, &[true, true, true]), Ok(()));
        // There is no majority of the outgoing voters.
        assert_fails(check_entry(&joint, &[true, true, false]), "not durable on a majority");
        // There is no majority of the incoming voters.
        assert_fails(check_entry(&joint, &[true, false, true]), "not durable on a majority");
        assert_fails(
            check_entry(&[Voter, Voter, Learner], &[true, false, true]),
            "not durable on a majority",
        );
    }
}
