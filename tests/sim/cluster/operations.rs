//! Carries out the operations drawn by the
//! [`OperationDriver`](crate::operations::OperationDriver), if the cluster's state allows
//! them.

use super::Cluster;
use crate::event::Event;
use crate::faults::Keep;
use crate::layout::{store_id, store_index};
use crate::operations::{OperationKind, SequenceStep};
use crate::request::ClientReply;
use crate::scheduler::SchedulerCall;
use crate::time::Nanos;
use bytes::Bytes;
use engine::{Cf, Engine, WriteBatch};
use prost::Message;
use proto::eraftpb::ConfChangeType;
use proto::flotillapb;
use proto::flotillapb::{AddOperatorRequest, ChangeStoreRequest, add_operator_request as operator};
use proto::flotillapb::{
    add_operator_request::Wish as OperatorRequest, change_store_request as store_change,
};
use proto::metapb::{self, PeerRole};
use proto::pdpb;
use raftstore::Reply;
use raftstore::command::{ClientId, WriteResult};
use raftstore::keys::Key;
use raftstore::msg::{AdminCommand, AdminRequest, StoreMsg};
use std::rc::Rc;

type Region = Rc<metapb::Region>;

impl Cluster {
    pub(super) fn schedule_next_operation(&mut self) {
        if let Some(pause) = self.operation_driver.pause() {
            let soon = Nanos(self.config.election_timeout().0 / 6);
            let pause = if self.sequence.is_empty() {
                pause
            } else {
                self.operation_driver.rng.around(soon)
            };
            self.queue.after(pause, Event::NextOperation);
        }
    }

    /// Draws and runs the next operation.
    pub(super) fn run_next_operation(&mut self) {
        if let Some((region, step)) = self.sequence.pop_front() {
            self.run_sequence_step(region, step);
            return self.schedule_next_operation();
        }
        let Some(kind) = self.operation_driver.draw() else { return };
        let regions = self.regions();
        let region = self.operation_driver.rng.pick(&regions).clone();
        let now = self.now();
        self.trace.event(now, 0x500, kind as u64);
        self.trace.line(now, |line| line.push_str(&format!("OPERATION {kind:?} r{}", region.id)));
        match kind {
            OperationKind::Split => self.split(&region, 1),
            OperationKind::SplitMany => self.split(&region, 3),
            OperationKind::SchedulerSplit => {
                let split = operator::Split { region_id: region.id, keys: vec![] };
                self.request_operator(OperatorRequest::Split(split));
            }
            OperationKind::Merge => self.merge(&regions, &region),
            OperationKind::SchedulerMerge => self.request_merge(&regions, &region),
            OperationKind::AddPeer => self.add_peer(&region),
            OperationKind::Promote => self.promote(&region),
            OperationKind::RemovePeer => {
                let peer = *self.operation_driver.rng.pick(&region.peers);
                let change = change(peer, ConfChangeType::RemoveNode);
                self.send_admin(&region, AdminCommand::ChangePeers(vec![change]));
            }
            OperationKind::JointChange => self.joint_change(&region),
            OperationKind::SchedulerMove => self.request_move(&region),
            OperationKind::SchedulerScatter => {
                let region_ids = regions.iter().map(|region| region.id).collect();
                self.request_operator(OperatorRequest::Scatter(operator::Scatter { region_ids }));
            }
            OperationKind::Transfer => {
                let to = *self.operation_driver.rng.pick(&region.peers);
                self.transfer(region.id, store_index(to.store_id));
            }
            OperationKind::CheckConsistency => {
                self.damage_replica(&region);
                let header = self.header(&region);
                let reply = Reply::ignored();
                self.send_to_leader(region.id, StoreMsg::CheckConsistency { header, reply });
            }
            OperationKind::Idle => {
                let election = self.config.election_timeout();
                let span = self.operation_driver.rng.span(election.times(4), election.times(16));
                self.idle_until = now + span;
            }
            OperationKind::Join => {
                self.join();
            }
            OperationKind::DrainStore => self.drain_store(),
            OperationKind::LoseStore => self.lose_store(&regions),
            OperationKind::Sequence => {
                let rows = [SequenceStep::SPLIT_THEN_CHANGE, SequenceStep::ADD_LEARNER_THEN_SPLIT];
                let row = *self.operation_driver.rng.pick(&rows);
                self.sequence.extend(row.map(|step| (region.id, step)));
            }
        }
        self.schedule_next_operation();
    }

    fn run_sequence_step(&mut self, region: u64, step: SequenceStep) {
        let now = self.now();
        let regions = self.regions();
        self.trace.event(now, 0x501, step as u64);
        self.trace.line(now, |line| line.push_str(&format!("OPERATION {step:?} r{region}")));
        let Some(region) = regions.iter().find(|known| known.id == region).cloned() else { return };
        match step {
            SequenceStep::Split => self.split(&region, 1),
            SequenceStep::Transfer => {
                let to = *self.operation_driver.rng.pick(&region.peers);
                self.transfer(region.id, store_index(to.store_id));
            }
            SequenceStep::Change => {
                let peer = *self.operation_driver.rng.pick(&region.peers);
                let kind = match peer.role() {
                    PeerRole::Learner => ConfChangeType::AddNode,
                    _ => ConfChangeType::RemoveNode,
                };
                self.send_admin(&region, AdminCommand::ChangePeers(vec![change(peer, kind)]));
            }
            SequenceStep::Learn => self.add_peer(&region),
            SequenceStep::Unlearn => {
                for region in regions.into_iter().filter(|other| other.id != region.id) {
                    let is_learner = |peer: &&metapb::Peer| peer.role() == PeerRole::Learner;
                    if let Some(learner) = region.peers.iter().find(is_learner) {
                        let gone = change(*learner, ConfChangeType::RemoveNode);
                        self.send_admin(&region, AdminCommand::ChangePeers(vec![gone]));
                    }
                }
            }
        }
    }

    fn send_to_leader(&mut self, region: u64, message: StoreMsg) {
        if let Some(leader) =
            self.leader_of(region).filter(|leader| !self.processes[*leader].paused)
        {
            self.handle_msg(leader, message);
        }
    }

    /// Sends an admin command to the region's leader. Half of the commands carry the epoch that the
    /// leader has applied, which may be older than the committed one.
    pub fn send_admin(&mut self, region: &metapb::Region, command: AdminCommand) {
        if matches!(&command, AdminCommand::ChangePeers(changes) if self.would_lose_quorum(region, changes))
        {
            return;
        }
        let behind = self.operation_driver.rng.chance(500);
        let leader = self.leader_of(region.id).filter(|_| behind);
        let known = leader.and_then(|leader| self.status(leader, region.id));
        let header = self.header(known.as_ref().map_or(region, |known| &known.region));
        let request = AdminRequest { header, command, reply: Reply::ignored() };
        self.send_to_leader(region.id, StoreMsg::Admin(request));
    }

    fn request_operator(&mut self, operator: OperatorRequest) {
        let request = AddOperatorRequest { header: None, wish: Some(operator) };
        self.send_to_scheduler(SchedulerCall::AddOperator(Box::new(request)));
    }

    /// Sends a request to the scheduler and ignores the reply.
    fn send_to_scheduler(&mut self, call: SchedulerCall) {
        let attempt = self.calls.next_number();
        let node = self.scheduler_leader();
        self.call_scheduler(attempt, node, call);
    }

    fn split(&mut self, region: &metapb::Region, keys_max: usize) {
        let inside = |key: &Bytes| {
            *key > region.start_key && (region.end_key.is_empty() || *key < region.end_key)
        };
        let mut keys: Vec<Bytes> = self.layout.split_keys().into_iter().filter(inside).collect();
        self.operation_driver.rng.shuffle(&mut keys);
        keys.truncate(keys_max);
        keys.sort();
        // Limits the number of regions, since there are few keys.
        if !keys.is_empty() && self.regions().len() < 10 {
            self.send_admin(region, AdminCommand::Split { keys });
        }
    }

    fn neighbour(&mut self, regions: &[Region], region: &Region) -> Option<Region> {
        let place = regions.iter().position(|other| other.id == region.id)?;
        let right = self.operation_driver.rng.chance(500);
        let other = if right { place + 1 } else { place.wrapping_sub(1) };
        regions.get(other).cloned()
    }

    /// Merges the region into its left neighbour.
    fn merge(&mut self, regions: &[Region], region: &Region) {
        let before =
            |other: &&Region| !other.end_key.is_empty() && other.end_key == region.start_key;
        if let Some(target) = regions.iter().find(before) {
            self.send_admin(region, AdminCommand::Merge { target: (**target).clone() });
        }
    }

    fn request_merge(&mut self, regions: &[Region], region: &Region) {
        if let Some(other) = self.neighbour(regions, region) {
            let merge = operator::Merge { region_id: region.id, neighbour_region_id: other.id };
            self.request_operator(OperatorRequest::Merge(merge));
        }
    }

    /// A store of the cluster without a peer of the region.
    fn free_store(&mut self, region: &metapb::Region) -> Option<usize> {
        let free = |store: &usize| {
            self.processes[*store].is_member() && Self::peer_on(region, *store).is_none()
        };
        let free: Vec<usize> = (0..self.store_count).filter(free).collect();
        (!free.is_empty()).then(|| *self.operation_driver.rng.pick(&free))
    }

    fn add_peer(&mut self, region: &Region) {
        let Some(store) = self.free_store(region) else { return };
        let attempt = self.calls.next_number();
        self.pending_peers.insert(attempt, (region.clone(), store));
        let node = self.scheduler_leader();
        self.call_scheduler(attempt, node, SchedulerCall::Ids(1));
        self.queue
            .after(self.config.election_timeout().times(2), Event::AttemptTimeout { attempt });
    }

    /// Adds the peer whose id was requested by `add_peer`.
    pub(super) fn on_ids(&mut self, attempt: u64, answer: &ClientReply) {
        let (Some((region, store)), ClientReply::Ids(id)) =
            (self.pending_peers.remove(&attempt), answer)
        else {
            return;
        };
        self.invariants.unique.id(*id);
        let peer = metapb::Peer { id: *id, store_id: store_id(store).get(), ..Default::default() };
        let change = change(peer, ConfChangeType::AddLearnerNode);
        self.send_admin(&region, AdminCommand::ChangePeers(vec![change]));
    }

    fn promote(&mut self, region: &metapb::Region) {
        let learner = region.peers.iter().find(|peer| peer.role() == PeerRole::Learner);
        if let Some(learner) = learner {
            let change = change(*learner, ConfChangeType::AddNode);
            self.send_admin(region, AdminCommand::ChangePeers(vec![change]));
        }
    }

    fn joint_change(&mut self, region: &metapb::Region) {
        let of = |role: PeerRole| {
            region.peers.iter().filter(move |peer| peer.role() == role).copied().collect::<Vec<_>>()
        };
        let voters = of(PeerRole::Voter);
        let learners = of(PeerRole::Learner);
        let mut changes = Vec::new();
        if let Some(learner) = learners.first() {
            changes.push(change(*learner, ConfChangeType::AddNode));
        }
        if voters.len() > 1 {
            let demoted = *self.operation_driver.rng.pick(&voters);
            changes.push(change(demoted, ConfChangeType::AddLearnerNode));
        }
        if changes.len() > 1 {
            self.send_admin(region, AdminCommand::ChangePeers(changes));
        }
    }

    /// Asks the scheduler to move a random peer to a store that has none.
    pub fn request_move(&mut self, region: &metapb::Region) {
        let Some(to) = self.free_store(region) else { return };
        let from = self.operation_driver.rng.pick(&region.peers).store_id;
        let region_id = region.id;
        let to_store_id = store_id(to).get();
        self.request_operator(OperatorRequest::MovePeer(operator::MovePeer {
            region_id,
            from_store_id: from,
            to_store_id,
        }));
    }

    /// Starts a spare store.
    fn join(&mut self) -> bool {
        let Some(place) = (0..self.store_count).find(|place| !self.processes[*place].joined) else {
            return false;
        };
        self.processes[place].joined = true;
        self.queue.after(self.config.tick, Event::Fault(crate::faults::Fault::Restart(place)));
        true
    }

    /// Stores with a disk that are not being drained.
    fn active_stores(&self) -> Vec<usize> {
        let kept = |store: &usize| {
            self.processes[*store].is_member() && !self.draining_stores.contains(store)
        };
        (0..self.store_count).filter(kept).collect()
    }

    /// Before every third check, one replica gets a session that the others do not have. The hash
    /// of its data covers it, and no client depends on it: so the replica has to be found and
    /// replaced, and all other invariants hold meanwhile.
    fn damage_replica(&mut self, region: &Region) {
        let checks = self.operation_driver.counts[&OperationKind::CheckConsistency];
        let voters = region.peers.iter().filter(|peer| peer.role() == PeerRole::Voter);
        let voters: Vec<usize> = voters.map(|peer| store_index(peer.store_id)).collect();
        let key = Key::Session(region.id.into(), ClientId(u64::MAX)).encode();
        // Only one replica differs at a time, so the others are a majority.
        let healthy = |store: &usize| {
            let found = self.processes[*store].engine.get(Cf::Raft, &key);
            found.is_ok_and(|found| found.is_none()) && self.status(*store, region.id).is_some()
        };
        let due = checks.is_multiple_of(3) && region.peers.len() >= 3;
        if !due || voters.len() < region.peers.len() || !voters.iter().all(healthy) {
            return;
        }
        let store = voters[(checks / 3) as usize % voters.len()];
        let reply = Some(flotillapb::WriteResult::from(WriteResult::Applied));
        let record = flotillapb::SessionRecord { reply, ..Default::default() };
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, key, record.encode_to_vec());
        if self.processes[store].engine.write(&batch).is_ok() {
            self.counts.damaged += 1;
            let now = self.now();
            let id = region.id;
            self.trace.line(now, |line| line.push_str(&format!("s{} DAMAGED: r{id}", store + 1)));
        }
    }

    fn drain_store(&mut self) {
        let active_stores = self.active_stores();
        if active_stores.len() > self.config.replicas && self.draining_stores.is_empty() {
            let store = *self.operation_driver.rng.pick(&active_stores);
            self.draining_stores.insert(store);
            let drain = store_change::Drain { cancel: false };
            let change = Some(store_change::Change::Drain(drain));
            let store_id = store_id(store).get();
            self.send_to_scheduler(SchedulerCall::ChangeStore(ChangeStoreRequest {
                header: None,
                store_id,
                change,
            }));
        }
    }

    /// Whether the changes would demote or remove a surviving voter while another peer has lost its
    /// disk. The leader notices the loss only after an election timeout, and a region that has lost
    /// its majority cannot recover.
    fn would_lose_quorum(&self, region: &metapb::Region, changes: &[pdpb::ChangePeer]) -> bool {
        let lost = |place: usize| self.processes[place].wiped;
        let survives = |id: u64| {
            let voter = |peer: &&metapb::Peer| peer.id == id && peer.role() != PeerRole::Learner;
            region.peers.iter().find(voter).is_some_and(|peer| !lost(store_index(peer.store_id)))
        };
        let takes_a_vote = |change: &pdpb::ChangePeer| {
            change.change_type() != ConfChangeType::AddNode
                && change.peer.is_some_and(|peer| survives(peer.id))
        };
        Self::stores_of(region).any(lost) && changes.iter().any(takes_a_vote)
    }

    /// Wipes the disk of a store, if every region keeps a majority and there is a store to replace
    /// it.
    fn lose_store(&mut self, regions: &[Region]) {
        let active_stores = self.active_stores();
        let store = *self.operation_driver.rng.pick(&active_stores);
        let joins = (0..self.store_count).any(|place| !self.processes[place].joined);
        let enough = active_stores.len() - 1 + usize::from(joins) >= self.config.replicas;
        let dispensable = |region: &Region| {
            let voters = || region.peers.iter().filter(|peer| peer.role() == PeerRole::Voter);
            let joint = region
                .peers
                .iter()
                .any(|peer| !matches!(peer.role(), PeerRole::Voter | PeerRole::Learner));
            let lost = Self::stores_of(region).any(|peer_store| self.processes[peer_store].wiped)
                || self.has_pending_change(region);
            let others = voters().filter(|peer| store_index(peer.store_id) != store);
            let safe = |peer: &metapb::Peer| {
                let peer_store = store_index(peer.store_id);
                self.processes[peer_store].is_up() && !self.processes[peer_store].paused
            };
            let kept = others.filter(|peer| safe(peer)).count();
            Self::peer_on(region, store).is_none()
                || (!joint && !lost && voters().count() >= 3 && kept * 2 > voters().count())
        };
        let frozen = regions.iter().any(|region| {
            self.model.region(region.id).is_some_and(|model| model.merging.is_some())
        });
        if !enough || frozen || !self.may_lose_store() || !regions.iter().all(dispensable) {
            return;
        }
        self.join();
        self.crash(store, Keep::None);
        self.processes[store].wipe();
        self.counts.stores_lost += 1;
        let now = self.now();
        self.trace.line(now, |line| line.push_str(&format!("s{} LOSES ITS DISK", store + 1)));
        let lost = store_change::Remove { lost: true };
        let change = Some(store_change::Change::Remove(lost));
        let store_id = store_id(store).get();
        self.send_to_scheduler(SchedulerCall::ChangeStore(ChangeStoreRequest {
            header: None,
            store_id,
            change,
        }));
    }

    /// At most one store is lost in a run: until it is replaced, acknowledged writes may have a
    /// single copy left.
    fn may_lose_store(&self) -> bool {
        (0..self.store_count).all(|place| !self.processes[place].wiped)
    }
}

fn change(peer: metapb::Peer, kind: ConfChangeType) -> pdpb::ChangePeer {
    let peer = metapb::Peer { id: peer.id, store_id: peer.store_id, ..Default::default() };
    pdpb::ChangePeer { peer: Some(peer), change_type: kind.into() }
}
