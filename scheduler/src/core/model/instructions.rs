//! Executes instructions on the simulated regions, and rejects those that a real store would
//! refuse.

use proto::eraftpb::ConfChangeType;
use proto::metapb::{self, PeerRole};
use proto::{codec, pdpb};

use super::workload::FIRST_MEASUREMENT_STEPS;
use super::{Model, ModelRegion};

impl Model {
    /// Executes an instruction immediately.
    pub(super) fn execute(&mut self, instruction: pdpb::RegionHeartbeatResponse) {
        let id = instruction.region_id;
        let Some(region) = self.regions.get(&id) else { return };
        let leads = instruction.target_peer.is_some_and(|peer| peer.id == region.leader);
        let executes = leads && !region.cut_off && !region.is_stuck;
        if region.meta.region_epoch != instruction.region_epoch || !executes {
            return;
        }
        self.changes += 1;
        self.instruction_step = self.steps;
        let kinds = [
            instruction.change_peer_v2.is_some(),
            instruction.transfer_leader.is_some(),
            instruction.split_region.is_some(),
            instruction.merge.is_some(),
        ];
        assert_eq!(
            kinds.iter().filter(|kind| **kind).count(),
            1,
            "one thing at a time: {instruction:?}"
        );
        if let Some(change) = instruction.change_peer_v2 {
            self.change_peers(id, &change.changes);
        } else if let Some(transfer) = instruction.transfer_leader {
            self.transfer(id, transfer.peer.unwrap());
        } else if let Some(split) = instruction.split_region {
            self.split(id, &split.keys);
        } else if let Some(merge) = instruction.merge {
            self.merge(id, merge.target.unwrap());
        }
        self.heartbeat(id);
    }

    fn change_peers(&mut self, id: u64, changes: &[pdpb::ChangePeer]) {
        let catch_up_steps = self.catch_up_steps;
        let region = self.regions.get_mut(&id).unwrap();
        let joint = is_joint(&region.meta);
        if changes.is_empty() {
            assert!(joint, "there is no joint membership to leave: {:?}", region.meta);
            leave_joint(&mut region.meta);
        } else {
            assert!(!joint, "one change at a time: {:?}", region.meta);
            for change in changes {
                change_peer(region, change, changes.len() > 1, catch_up_steps);
            }
        }
        region.meta.region_epoch.as_mut().unwrap().conf_ver += 1;
        let voters = region.meta.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
        let leader = region.leader;
        assert!(voters.clone().any(|peer| peer.id == leader), "the leader votes");
        let able = voters
            .clone()
            .filter(|peer| {
                self.alive.contains(&peer.store_id) && !region.pending.contains_key(&peer.id)
            })
            .count();
        assert!(able * 2 > voters.count(), "no quorum is left: {:?}", region.meta);
    }

    pub(super) fn transfer(&mut self, id: u64, to: metapb::Peer) {
        let is_full =
            |store| self.disks.contains_key(&store) && self.store_stats(store).available == 0;
        // A leader refuses a transfer to a store without space.
        if is_full(to.store_id) {
            return;
        }
        let region = self.regions.get_mut(&id).unwrap();
        let candidate = region
            .meta
            .peers
            .iter()
            .find(|peer| peer.id == to.id)
            .expect("the candidate is a peer");
        assert!(
            matches!(candidate.role(), PeerRole::Voter | PeerRole::IncomingVoter),
            "only voters lead: {:?}",
            region.meta
        );
        if self.alive.contains(&candidate.store_id) && !region.pending.contains_key(&candidate.id) {
            region.leader = to.id;
            region.measured_step = self.steps + self.measure_steps;
            region.work_step = self.steps + FIRST_MEASUREMENT_STEPS;
            region.term += 1;
        }
    }

    pub(super) fn split(&mut self, id: u64, keys: &[bytes::Bytes]) {
        let mut region = self.regions[&id].clone();
        let keys = if keys.is_empty() { vec![middle(&region.meta)] } else { keys.to_vec() };
        let (change, ids) = self.core.ask_split(&region.meta, keys.len() as u32).unwrap();
        self.core.apply(change, self.now_ms);
        let parts = keys.len() as u64 + 1;
        region.bytes /= parts;
        region.work_step = self.steps + FIRST_MEASUREMENT_STEPS;
        region.meta.region_epoch.as_mut().unwrap().version += parts - 1;
        let end = std::mem::replace(&mut region.meta.end_key, keys[0].clone());
        let mut made = vec![region.clone()];
        for (at, new) in ids.iter().enumerate() {
            let mut part = region.clone();
            part.meta.id = new.new_region_id;
            part.meta.start_key = keys[at].clone();
            part.meta.end_key = keys.get(at + 1).unwrap_or(&end).clone();
            let leader =
                region.meta.peers.iter().position(|peer| peer.id == region.leader).unwrap();
            for (peer, id) in part.meta.peers.iter_mut().zip(&new.new_peer_ids) {
                peer.id = *id;
            }
            part.leader = part.meta.peers[leader].id;
            made.push(part);
        }
        let metas = made.iter().map(|part| part.meta.clone()).collect();
        self.regions.extend(made.into_iter().map(|part| (part.meta.id, part)));
        let change = self.core.report_split(metas).unwrap();
        self.core.apply(change, self.now_ms);
    }

    fn merge(&mut self, id: u64, expected: metapb::Region) {
        if self.rolls_merges_back {
            let epoch = self.regions.get_mut(&id).unwrap().meta.region_epoch.as_mut().unwrap();
            (epoch.version, epoch.conf_ver) = (epoch.version + 1000, epoch.conf_ver + 1);
            return;
        }
        let source = self.regions[&id].clone();
        if !source.meta.peers.iter().all(|peer| self.is_alive(peer)) {
            // A region is frozen only when all its peers have its log.
            return;
        }
        let Some(target) = self.regions.get_mut(&expected.id) else { return };
        if target.meta.region_epoch != expected.region_epoch {
            return;
        }
        let stores = |meta: &metapb::Region| crate::core::cluster::region_info::region_stores(meta);
        assert_eq!(stores(&source.meta), stores(&target.meta), "peers on the same stores");
        assert!(source.pending.is_empty() && target.pending.is_empty());
        assert_eq!(target.meta.end_key, source.meta.start_key, "into the left neighbour");
        target.meta.end_key = source.meta.end_key.clone();
        let version = |meta: &metapb::Region| meta.region_epoch.unwrap().version;
        let version = version(&source.meta).max(version(&target.meta)) + 2;
        target.meta.region_epoch.as_mut().unwrap().version = version;
        target.bytes += source.bytes;
        target.measured_step = self.steps + self.measure_steps;
        self.regions.remove(&id);
        self.heartbeat(expected.id);
    }
}

fn change_peer(
    region: &mut ModelRegion,
    change: &pdpb::ChangePeer,
    joint: bool,
    catch_up_steps: u64,
) {
    let peer = change.peer.unwrap();
    let at = region.meta.peers.iter().position(|known| known.id == peer.id);
    let home = region.meta.peers.iter().any(|known| known.store_id == peer.store_id);
    match (change.change_type(), at) {
        (ConfChangeType::AddLearnerNode, None) => {
            assert!(!home && !joint, "a store holds one peer of a region");
            let mut learner = peer;
            learner.set_role(PeerRole::Learner);
            region.pending.insert(peer.id, catch_up_steps);
            region.meta.peers.push(learner);
        }
        (ConfChangeType::AddLearnerNode, Some(at)) => {
            assert!(joint && region.meta.peers[at].role() == PeerRole::Voter);
            assert_ne!(region.leader, peer.id, "a leader does not demote itself");
            region.meta.peers[at].set_role(PeerRole::DemotingVoter);
        }
        (ConfChangeType::AddNode, Some(at)) => {
            assert_eq!(region.meta.peers[at].role(), PeerRole::Learner);
            assert!(!region.pending.contains_key(&peer.id), "promoted before it has caught up");
            let role = if joint { PeerRole::IncomingVoter } else { PeerRole::Voter };
            region.meta.peers[at].set_role(role);
        }
        (ConfChangeType::RemoveNode, Some(at)) => {
            assert!(!joint, "voters leave a joint membership as learners");
            assert_ne!(region.leader, peer.id, "a leader does not remove itself");
            region.meta.peers.remove(at);
            region.pending.remove(&peer.id);
        }
        (kind, None) => panic!("{kind:?} of an unknown peer {peer:?} of {:?}", region.meta),
    }
}

fn is_joint(meta: &metapb::Region) -> bool {
    let joint = |peer: &metapb::Peer| {
        matches!(peer.role(), PeerRole::IncomingVoter | PeerRole::DemotingVoter)
    };
    meta.peers.iter().any(joint)
}

fn leave_joint(meta: &mut metapb::Region) {
    for peer in &mut meta.peers {
        match peer.role() {
            PeerRole::IncomingVoter => peer.set_role(PeerRole::Voter),
            PeerRole::DemotingVoter => peer.set_role(PeerRole::Learner),
            PeerRole::Voter | PeerRole::Learner => {}
        }
    }
}

/// A key inside the region.
fn middle(meta: &metapb::Region) -> bytes::Bytes {
    let number = |bound: &[u8], unbounded: u128| {
        if bound.is_empty() {
            return unbounded;
        }
        let mut key = codec::decode(bound).unwrap().to_vec();
        key.resize(16, 0);
        u128::from_be_bytes(key.try_into().unwrap())
    };
    let middle = number(&meta.start_key, 0).midpoint(number(&meta.end_key, u128::MAX / 2));
    let key = codec::encode(&middle.to_be_bytes());
    assert!(meta.end_key.is_empty() || key < meta.end_key);
    key
}
