//! The state of one node ([`Raft`]) and the transitions between roles. The behaviour of each role
//! is in a module of its own.

mod acknowledgements;
mod election;
mod follower;
mod leader;
mod membership;
mod pending_writes;
mod persistence;
mod raw_node;
mod reads;
mod replication;
mod seeded_rng;
mod step;
mod tick;
mod transfer;
mod validate;

pub use raw_node::RawNode;

use bytes::Bytes;

use self::transfer::Transfer;
use crate::conf_change::Membership;
use crate::core::acknowledgements::Acknowledgements;
use crate::core::pending_writes::PendingWrites;
use crate::core::reads::{ForwardedReads, LeaderReads};
use crate::core::seeded_rng::SeededRng;
use crate::error::ConfigError;
use crate::log::RaftLog;
use crate::tracker::{InflightLimits, ProgressTracker};
use crate::{
    Config, Entry, EntryKind, Error, HardState, LogIndex, Message, MessageBody, NodeId, ReadState,
    Role, SoftState, Storage, StorageError, Term,
};

/// The state of one node, except the bookkeeping of Readies ([`crate::RawNode`]).
pub(crate) struct Raft<S> {
    pub(crate) config: Config,
    pub(crate) id: NodeId,
    pub(crate) term: Term,
    pub(crate) vote: Option<NodeId>,
    pub(crate) role: Role,
    pub(crate) leader: Option<NodeId>,
    pub(crate) log: RaftLog<S>,
    pub(crate) tracker: ProgressTracker,
    pub(crate) writes: PendingWrites,

    pub(crate) election_elapsed_ticks: u32,
    pub(crate) election_timeout_ticks: u32,
    /// Ticks that slow writes of this node's vote have added to the election timeout, while there
    /// is no leader.
    pub(crate) election_extension_ticks: u16,
    pub(crate) heartbeat_elapsed_ticks: u32,
    /// Remaining ticks in which this node grants no votes, because it has heard from a leader, or
    /// may have before it restarted.
    pub(crate) leader_lease_ticks: u32,

    /// Leader: index of the first entry of its own term.
    pub(crate) term_start: LogIndex,
    /// Leader: no membership change is pending once this index is applied.
    pub(crate) pending_conf_index: LogIndex,
    /// Leader: the leader transfer in progress.
    pub(crate) transfer: Transfer,
    /// Leader: it has sent `TimeoutNow` in this term, so its lease is not valid any more.
    pub(crate) lease_void: bool,
    /// Leader: payload bytes proposed in this term and not yet given to the driver to apply.
    pub(crate) uncommitted_bytes: u64,
    /// Leader: followers may need entries or the commit index; they are sent with the next Ready.
    pub(crate) replicate_due: bool,
    pub(crate) reads: LeaderReads,
    pub(crate) forwarded: ForwardedReads,
    /// Follower: it requested a snapshot at or after this index; 0 if it requested none.
    pub(crate) requested_snapshot: LogIndex,
    /// Follower: the entries acknowledged in this term.
    pub(crate) acknowledgements: Acknowledgements,
    /// Pre-candidate: its election in the current term has timed out undecided, in this process.
    pub(crate) awaits_votes: bool,
    /// Whether the driver lets this node campaign; see [`RawNode::allow_campaign`].
    pub(crate) may_campaign: bool,

    pub(crate) read_states: Vec<ReadState>,
    pub(crate) dropped_reads: Vec<Bytes>,
    pub(crate) messages: Vec<Message>,
    pub(crate) persisted_messages: Vec<Message>,
    rng: SeededRng,
}

impl<S: Storage> Raft<S> {
    pub(crate) fn new(config: &Config, storage: S) -> Result<Raft<S>, Error> {
        config.validate()?;
        let initial = storage.initial_state()?;
        let hard_state = initial.hard_state;
        let membership = Membership::restore(&initial.conf_state)
            .map_err(|error| StorageError::Corrupt(format!("membership: {error}")))?;
        let mut log = RaftLog::new(storage)?;
        load_positions(&mut log, hard_state, config)?;
        let mut rng = SeededRng::new(config.seed);
        let nonce = rng.next_u64();
        let mut raft = Raft {
            config: config.clone(),
            id: config.id,
            term: hard_state.term,
            vote: hard_state.vote,
            role: Role::Follower,
            leader: None,
            tracker: ProgressTracker::new(membership, log.last_index().next()),
            log,
            writes: PendingWrites::new(hard_state.term),
            election_elapsed_ticks: 0,
            election_timeout_ticks: 0,
            election_extension_ticks: 0,
            heartbeat_elapsed_ticks: 0,
            leader_lease_ticks: 0,
            term_start: LogIndex(0),
            pending_conf_index: LogIndex(0),
            transfer: Transfer::None,
            lease_void: false,
            uncommitted_bytes: 0,
            replicate_due: false,
            reads: LeaderReads::default(),
            forwarded: ForwardedReads::new(nonce),
            requested_snapshot: LogIndex(0),
            acknowledgements: Acknowledgements::default(),
            awaits_votes: false,
            may_campaign: true,
            read_states: Vec::new(),
            dropped_reads: Vec::new(),
            messages: Vec::new(),
            persisted_messages: Vec::new(),
            rng,
        };
        raft.randomize_election_timeout();
        if raft.was_active_before_restart() {
            raft.leader_lease_ticks = config.election_timeout_ticks;
        }
        Ok(raft)
    }

    /// Whether this node may have heard from a leader before it restarted. That leader may still
    /// rely on its lease, so this node must not vote yet.
    fn was_active_before_restart(&self) -> bool {
        let log = &self.log;
        let pristine = self.vote.is_none()
            && self.term == log.last_term()
            && log.last_index() == log.first_index().prev()
            && [LogIndex(0), self.config.bootstrap_index].contains(&log.last_index());
        self.config.check_quorum && self.config.vote_cooldown_after_restart && !pristine
    }

    pub(crate) fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.committed }
    }

    pub(crate) fn soft_state(&self) -> SoftState {
        SoftState { leader: self.leader, role: self.role }
    }

    pub(crate) fn inflight_limits(&self) -> InflightLimits {
        InflightLimits {
            messages: self.config.inflight_messages_max,
            bytes: self.config.inflight_bytes_max,
        }
    }

    /// Whether this node may campaign: it is a voter and no snapshot is being written.
    pub(crate) fn is_promotable(&self) -> bool {
        self.tracker.is_voter(self.id) && self.log.unstable.snapshot.is_none()
    }

    pub(crate) fn is_only_voter(&self) -> bool {
        self.tracker.membership().voters.is_only(self.id)
    }

    /// Whether vote requests are ignored because a leader was heard from less than an election
    /// timeout ago (thesis §4.2.3).
    pub(crate) fn in_leader_lease(&self) -> bool {
        self.config.check_quorum && (self.role == Role::Leader || self.leader_lease_ticks > 0)
    }

    /// Queues a message in the current term.
    pub(crate) fn send(&mut self, to: NodeId, body: MessageBody) {
        self.send_in_term(to, self.term, body);
    }

    /// Queues a message. A leader whose term is persisted sends appends, snapshots and heartbeats
    /// at once (thesis §10.2.1). Requests that do not depend on persisted state are also sent at
    /// once. All other messages wait until the Ready that contains them is persisted.
    pub(crate) fn send_in_term(&mut self, to: NodeId, term: Term, body: MessageBody) {
        let at_once = match &body {
            MessageBody::Propose(_)
            | MessageBody::ReadIndex { .. }
            | MessageBody::TransferLeader => true,
            MessageBody::Append(_)
            | MessageBody::Heartbeat { .. }
            | MessageBody::Snapshot(_)
            | MessageBody::TimeoutNow
            | MessageBody::ReadIndexResponse { .. } => self.writes.durable_term == self.term,
            MessageBody::AppendResponse(_)
            | MessageBody::HeartbeatResponse { .. }
            | MessageBody::RequestVote(_)
            | MessageBody::RequestVoteResponse(_)
            | MessageBody::RequestPreVote(_)
            | MessageBody::RequestPreVoteResponse(_) => false,
        };
        let queue = if at_once { &mut self.messages } else { &mut self.persisted_messages };
        queue.push(Message { to, from: self.id, term, body });
    }

    pub(crate) fn randomize_election_timeout(&mut self) {
        let base = self.config.election_timeout_ticks;
        // The modulo by a small number has a negligible bias.
        self.election_timeout_ticks = base + (self.rng.next_u64() % u64::from(base)) as u32;
    }

    /// Restarts the election timeout and the leader lease: a message of this term's leader has
    /// arrived.
    pub(crate) fn record_leader_contact(&mut self) {
        self.election_elapsed_ticks = 0;
        self.election_extension_ticks = 0;
        self.leader_lease_ticks = self.config.election_timeout_ticks;
    }

    /// Marks a node as active, which the driver knows to be alive although it has sent no message
    /// of this group.
    pub(crate) fn mark_active(&mut self, id: NodeId) {
        if self.role == Role::Leader {
            if let Some(progress) = self.tracker.get_mut(id) {
                progress.recent_active = true;
            }
        } else if self.role == Role::Follower && self.leader == Some(id) {
            self.record_leader_contact();
        }
    }

    /// Forgets the leader, which the driver knows to have been silent for an election timeout.
    pub(crate) fn forget_leader(&mut self, wait_ticks: u32) {
        if self.role != Role::Follower || self.leader.is_none() {
            return;
        }
        self.leader = None;
        self.leader_lease_ticks = 0;
        self.election_elapsed_ticks = self.election_timeout_ticks.saturating_sub(wait_ticks);
        self.dropped_reads.extend(self.forwarded.reset());
    }

    /// Resets the state that belongs to a role and moves to `term`.
    fn reset(&mut self, term: Term) {
        assert!(term >= self.term, "terms never decrease");
        if term != self.term {
            self.term = term;
            self.vote = None;
        }
        if self.role == Role::Leader {
            self.tracker.reset(self.log.last_index().next());
        }
        self.leader = None;
        self.election_elapsed_ticks = 0;
        self.election_extension_ticks = 0;
        self.heartbeat_elapsed_ticks = 0;
        self.randomize_election_timeout();
        self.tracker.clear_votes();
        self.term_start = LogIndex(0);
        self.pending_conf_index = LogIndex(0);
        self.transfer = Transfer::None;
        self.lease_void = false;
        self.awaits_votes = false;
        self.uncommitted_bytes = 0;
        self.replicate_due = false;
        self.acknowledgements.restart();
        self.dropped_reads.extend(self.reads.reset());
        self.dropped_reads.extend(self.forwarded.reset());
    }

    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        self.reset(term);
        self.role = Role::Follower;
        self.leader = leader;
    }

    pub(crate) fn become_pre_candidate(&mut self) {
        assert_ne!(self.role, Role::Leader);
        let awaits_votes = self.role == Role::Candidate || self.awaits_votes;
        self.reset(self.term);
        self.role = Role::PreCandidate;
        self.awaits_votes = awaits_votes;
    }

    pub(crate) fn become_candidate(&mut self) {
        assert_ne!(self.role, Role::Leader);
        self.reset(self.term.next());
        self.role = Role::Candidate;
        self.vote = Some(self.id);
    }

    /// Becomes leader and appends an empty entry of its own term: only committing that entry
    /// commits the entries of earlier terms (thesis §3.6.2).
    pub(crate) fn become_leader(&mut self) {
        assert_eq!(self.role, Role::Candidate);
        self.reset(self.term);
        self.role = Role::Leader;
        self.leader = Some(self.id);
        let last = self.log.last_index();
        self.tracker.reset(last.next());
        self.pending_conf_index = last;
        self.term_start = last.next();
        let persisted = self.log.persisted;
        if let Some(own) = self.tracker.get_mut(self.id) {
            own.become_replicate();
            own.acknowledge(persisted);
        }
        for (_, progress) in self.tracker.iter_mut() {
            // Members count as active until the first quorum check: they had no chance to respond
            // yet.
            progress.recent_active = true;
        }
        self.append_own(EntryKind::Normal, Bytes::new(), Bytes::new());
    }

    /// Appends an entry of the current term to the leader's log.
    pub(crate) fn append_own(&mut self, kind: EntryKind, context: Bytes, data: Bytes) -> LogIndex {
        assert_eq!(self.role, Role::Leader);
        let index = self.log.last_index().next();
        self.log.extend([Entry { index, term: self.term, kind, data, context }]);
        self.replicate_due = true;
        index
    }

    pub(crate) fn check_invariants(&self) {
        self.log.check_invariants();
        assert!(self.log.last_term() <= self.term, "an entry is newer than the term");
        if self.role == Role::Leader {
            self.tracker.check_invariants();
            assert_eq!(self.vote, Some(self.id), "a leader has voted for itself");
        }
    }
}

/// Sets the commit and applied index of `log`, after checking them against it.
fn load_positions<S: Storage>(
    log: &mut RaftLog<S>,
    hard_state: HardState,
    config: &Config,
) -> Result<(), Error> {
    let start = log.first_index().prev();
    let last_index = log.last_index();
    let applied = config.applied.max(start);
    if applied > last_index {
        return Err(ConfigError::AppliedBeyondLog { applied, last_index }.into());
    }
    // The stored commit index may lag behind, because a new commit index alone is not synced.
    let commit = hard_state.commit.max(applied);
    if commit > last_index {
        let text = format!("commit index {commit} is beyond the last entry {last_index}");
        return Err(StorageError::Corrupt(text).into());
    }
    if log.last_term() > hard_state.term {
        let last = log.last_term();
        let term = hard_state.term;
        let text = format!("last entry has term {last}, the hard state {term}");
        return Err(StorageError::Corrupt(text).into());
    }
    log.committed = commit;
    log.applying = applied;
    log.applied = applied;
    Ok(())
}
