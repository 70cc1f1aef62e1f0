//! A model of one Raft group. Its leader commits one write in every step in which it can.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::metapb::{self, Peer, PeerRole};
use proto::pdpb;
use raft::{LogIndex, NodeId, ProgressState, ProgressStatus, Term};
use raftstore::RegionStatus;
use raftstore::membership::{changed, has_majority, is_joint, is_voter};

use crate::failure::Failure;
use crate::rng::Rng;

pub(super) const NO_WRITE_LOST: &str = "a machine that may fail loses no write";
const ELECTION_STEPS_MAX: u64 = 6;
/// A leader counts a peer as active for this long after its last message.
const ACTIVE_MS: u64 = 2500;
/// A leader reports a peer as pending if it lacks more entries than this.
const LAG_ENTRIES_MAX: u64 = 8;
/// Regions of this size are neither split nor merged.
const REGION_BYTES: u64 = 20 << 20;

/// The ids of the stores, or of the members, that run and can be called.
pub(super) type Running = BTreeSet<u64>;

#[derive(Clone, Copy, Debug, Default)]
struct Replica {
    /// The last entry of its log; 0 before its snapshot.
    position: u64,
    /// The steps until it has caught up; 0 if that has not begun.
    catch_up_steps: u64,
    heard_ms: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Replicas {
    pub(super) meta: metapb::Region,
    pub(super) leader: Option<Peer>,
    pub(super) term: u64,
    /// The time of the last commit.
    pub(super) committed_ms: u64,
    committed: u64,
    by_peer: BTreeMap<u64, Replica>,
    /// The steps until the election ends; 0 if none has begun.
    election_steps: u64,
    catch_up_steps_max: u64,
}

impl Replicas {
    pub(super) fn new(meta: metapb::Region, catch_up_steps_max: u64, now_ms: u64) -> Replicas {
        let first = Replica { position: 1, catch_up_steps: 0, heard_ms: now_ms };
        Replicas {
            by_peer: meta.peers.iter().map(|peer| (peer.id, first)).collect(),
            meta,
            leader: None,
            term: 1,
            committed_ms: now_ms,
            committed: 1,
            election_steps: 0,
            catch_up_steps_max,
        }
    }

    fn replica(&self, peer: &Peer) -> Replica {
        self.by_peer.get(&peer.id).copied().unwrap_or_default()
    }

    /// Whether a peer has all committed writes.
    pub(super) fn is_current(&self, peer: &Peer) -> bool {
        self.replica(peer).position == self.committed
    }

    fn works(&self, peer: &Peer, running: &Running) -> bool {
        running.contains(&peer.store_id) && self.is_current(peer)
    }

    pub(super) fn has_running_majority(&self, running: &Running) -> bool {
        has_majority(&self.meta, |peer| running.contains(&peer.store_id))
    }

    /// Whether a majority runs and has caught up.
    pub(super) fn can_commit(&self, running: &Running) -> bool {
        has_majority(&self.meta, |peer| self.works(peer, running))
    }

    pub(super) fn is_active(&self, peer: &Peer, now_ms: u64) -> bool {
        let heard_ms = self.replica(peer).heard_ms;
        heard_ms > 0 && now_ms < heard_ms + ACTIVE_MS
    }

    pub(super) fn step(
        &mut self,
        running: &Running,
        rng: &mut Rng,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let has_majority = self.has_running_majority(running);
        self.leader.take_if(|leader| !has_majority || !running.contains(&leader.store_id));
        if self.leader.is_none() && has_majority {
            self.campaign(running, rng)?;
        }
        if self.leader.is_none() {
            return Ok(());
        }
        self.replicate(running, rng, now_ms);
        if !self.can_commit(running) {
            return Ok(());
        }
        for peer in self.meta.peers.iter().filter(|peer| running.contains(&peer.store_id)) {
            let replica = self.by_peer.entry(peer.id).or_default();
            replica.position += u64::from(replica.position == self.committed);
        }
        self.committed += 1;
        self.committed_ms = now_ms;
        if is_joint(&self.meta) {
            self.change_peers(&[], running);
        }
        Ok(())
    }

    fn campaign(&mut self, running: &Running, rng: &mut Rng) -> Result<(), Failure> {
        if self.election_steps == 0 {
            self.election_steps = rng.between(2, ELECTION_STEPS_MAX);
        }
        self.election_steps -= 1;
        if self.election_steps > 0 {
            return Ok(());
        }
        let wins = |candidate: &&Peer| {
            let position = self.replica(candidate).position;
            let grants = |voter: &Peer| {
                running.contains(&voter.store_id) && self.replica(voter).position <= position
            };
            is_voter(candidate) && grants(candidate) && has_majority(&self.meta, grants)
        };
        let winners: Vec<Peer> = self.meta.peers.iter().filter(wins).copied().collect();
        let winner = *rng.pick(&winners);
        if !self.is_current(&winner) {
            let what = format!("region {} elects {winner:?}, which lacks writes", self.meta.id);
            return Err(Failure::new(NO_WRITE_LOST, what));
        }
        self.lead(winner);
        Ok(())
    }

    fn lead(&mut self, leader: Peer) {
        self.leader = Some(leader);
        self.term += 1;
    }

    fn replicate(&mut self, running: &Running, rng: &mut Rng, now_ms: u64) {
        for peer in &self.meta.peers {
            let replica = self.by_peer.entry(peer.id).or_default();
            if !running.contains(&peer.store_id) {
                replica.catch_up_steps = 0;
                continue;
            }
            replica.heard_ms = now_ms;
            if replica.position < self.committed {
                if replica.catch_up_steps == 0 {
                    replica.catch_up_steps = rng.between(1, self.catch_up_steps_max);
                }
                replica.catch_up_steps -= 1;
                if replica.catch_up_steps == 0 {
                    replica.position = self.committed;
                }
            }
        }
    }

    /// Passes the leadership to a peer, if that can take it.
    pub(super) fn transfer(&mut self, peer_id: u64, running: &Running) -> bool {
        let is_fit = |peer: &&Peer| can_lead(peer) && self.works(peer, running);
        let to = self.meta.peers.iter().filter(is_fit).find(|peer| peer.id == peer_id).copied();
        let to = to.filter(|_| self.leader.is_some());
        to.map(|to| self.lead(to)).is_some()
    }

    /// Makes a change of peers, unless a real leader would refuse it.
    pub(super) fn change_peers(&mut self, changes: &[pdpb::ChangePeer], running: &Running) -> bool {
        let Some(leader) = self.leader.filter(|_| self.can_commit(running)) else { return false };
        let Ok(next) = changed(&self.meta, changes) else { return false };
        let successors = || next.peers.iter().filter(|peer| can_lead(peer));
        if successors().all(|peer| peer.id != leader.id) {
            successors().any(|peer| self.transfer(peer.id, running));
            return false;
        }
        let was_voter = |peer: &Peer| self.voters().any(|old| old.id == peer.id);
        let mut promoted = next.peers.iter().filter(|peer| is_voter(peer) && !was_voter(peer));
        let is_accepted = promoted.all(|peer| self.works(peer, running))
            && has_majority(&next, |peer| self.works(peer, running));
        if is_accepted {
            self.meta = next;
        }
        is_accepted
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Peer> {
        self.meta.peers.iter().filter(|peer| is_voter(peer))
    }

    pub(super) fn heartbeat(&self, now_ms: u64) -> pdpb::RegionHeartbeatRequest {
        let down = |peer: &Peer| {
            let heard_ms = self.replica(peer).heard_ms;
            let down_seconds = now_ms.saturating_sub(heard_ms) / 1000;
            let is_down = heard_ms > 0 && !self.is_active(peer, now_ms);
            is_down.then_some(pdpb::PeerStats { peer: Some(*peer), down_seconds })
        };
        let is_pending = |peer: &&Peer| {
            let position = self.replica(peer).position;
            position == 0 || position + LAG_ENTRIES_MAX < self.committed
        };
        pdpb::RegionHeartbeatRequest {
            region: Some(self.meta.clone()),
            leader: self.leader,
            term: self.term,
            down_peers: self.meta.peers.iter().filter_map(down).collect(),
            pending_peers: self.meta.peers.iter().filter(is_pending).copied().collect(),
            approximate_size: REGION_BYTES,
            ..Default::default()
        }
    }

    /// The status of the leader, as far as the steps of a group of schedulers depend on it.
    pub(super) fn status(&self, leader: Peer) -> RegionStatus {
        RegionStatus {
            region: Arc::new(self.meta.clone()),
            peer: leader,
            raft: self.raft_status(leader),
            applied_index: LogIndex(self.committed),
            state_hash: 0,
            gc_safe_point: 0,
            approximate_bytes: 0,
            approximate_keys: 0,
            is_measured: false,
            summary: None,
            merging: false,
            idle: false,
            ticked: true,
            bound: false,
            installing: false,
            proposals: 0,
            damage: None,
            lost_entries: None,
            far_behind: Vec::new(),
        }
    }

    fn raft_status(&self, leader: Peer) -> raft::Status {
        let progress = |peer: &Peer| {
            let matched = LogIndex(self.replica(peer).position);
            ProgressStatus {
                id: NodeId(peer.id),
                matched,
                next: matched,
                commit: matched,
                state: if matched.0 > 0 { ProgressState::Replicate } else { ProgressState::Probe },
                pending_snapshot: LogIndex(0),
                recent_active: true,
                paused: false,
                inflight_messages: 0,
                inflight_bytes: 0,
                is_learner: !is_voter(peer),
            }
        };
        let committed = LogIndex(self.committed);
        raft::Status {
            id: NodeId(leader.id),
            term: Term(self.term),
            vote: None,
            role: raft::Role::Leader,
            leader: Some(NodeId(leader.id)),
            commit: committed,
            applied: committed,
            persisted: committed,
            first_index: LogIndex(1),
            last_index: committed,
            last_term: Term(self.term),
            conf_state: raft::ConfState::default(),
            transferee: None,
            lease_void: false,
            election_elapsed_ticks: 0,
            election_timeout_ticks: 0,
            pending_reads: 0,
            progress: self.meta.peers.iter().map(progress).collect(),
        }
    }
}

fn can_lead(peer: &Peer) -> bool {
    matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter)
}
