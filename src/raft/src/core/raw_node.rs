//! The interface for drivers: calls and messages in, [`Ready`] out.
//!
//! Order of calls: any number of inputs (`tick`, `step`, `propose`, …), then `ready` if
//! `has_ready`; the driver carries out the Ready as described there and reports back with
//! `advance_append_async`, `on_persist` and `advance_apply_to`, or, if it does everything
//! synchronously, with `advance`. Several Readies may be in progress.

use bytes::Bytes;

use crate::core::Raft;
use crate::core::election::CampaignReason;
use crate::core::pending_writes::Write;
use crate::log::RaftLog;
use crate::{
    ConfChangeV2, ConfState, Config, Error, HardState, LogIndex, Message, NodeId, Ready, Role,
    SoftState, Status, Storage, Term,
};

/// One member of a group.
pub struct RawNode<S: Storage> {
    raft: Raft<S>,
    /// Number of the last Ready.
    number: u64,
    /// Role and leader as of the last Ready, to detect changes.
    soft_state: SoftState,
    /// Term, vote and commit index as of the last Ready, to detect changes.
    hard_state: HardState,
    /// Whether committed entries are held back; see [`RawNode::defer_apply`].
    apply_deferred: bool,
}

impl<S: Storage> RawNode<S> {
    /// Creates a node from its stored state, as a follower without a known leader.
    pub fn new(config: &Config, storage: S) -> Result<RawNode<S>, Error> {
        let raft = Raft::new(config, storage)?;
        let soft_state = raft.soft_state();
        let hard_state = raft.hard_state();
        Ok(RawNode { raft, number: 0, soft_state, hard_state, apply_deferred: false })
    }

    /// Advances the logical clock by one tick. Returns whether a Ready is available.
    pub fn tick(&mut self) -> bool {
        self.raft.tick();
        self.has_ready()
    }

    /// Changes the ticks between heartbeats, initially [`Config::heartbeat_interval_ticks`].
    pub fn set_heartbeat_interval(&mut self, ticks: u32) {
        self.raft.config.heartbeat_interval_ticks = ticks;
    }

    /// Starts an election now, if this node is a voter, has applied every committed membership
    /// change and, with `check_quorum`, has not heard from a leader within the election timeout.
    /// Returns false if it may not campaign, or is the leader already.
    pub fn campaign(&mut self) -> bool {
        self.raft.campaign(CampaignReason::Timeout)
    }

    /// Whether the election timeout expires with the next tick, unless a slow write extends it. A
    /// driver of many groups can withhold that tick, so that they do not all campaign at once.
    pub fn is_campaign_due(&self) -> bool {
        self.raft.is_campaign_due()
    }

    /// With `false`, this node does not campaign, not even if its leader transfers leadership to
    /// it. This is for a node that could not persist entries as a leader. Initially `true`.
    pub fn allow_campaign(&mut self, allowed: bool) {
        self.raft.may_campaign = allowed;
    }

    /// Initializes a node without membership and log as if it had applied everything up to `index`,
    /// whose entry has term `term`. Its storage must start there already. The node's term rises to
    /// `term` if it is lower; otherwise term and vote stay.
    ///
    /// # Panics
    /// If the node has a log or a membership.
    pub fn initialize_at(&mut self, index: LogIndex, term: Term, state: &ConfState) {
        self.raft.initialize_at(index, term, state);
    }

    /// Handles a message from another node. On an error the message was dropped.
    pub fn step(&mut self, message: Message) -> Result<(), Error> {
        self.raft.step(message)
    }

    /// Proposes a command. Returns its index, which is valid if it is committed in this term.
    pub fn propose(&mut self, context: Bytes, data: Bytes) -> Result<LogIndex, Error> {
        self.raft.propose(context, data)
    }

    /// Proposes a membership change. Returns its index, which is valid if it is committed in this
    /// term.
    pub fn propose_conf_change(
        &mut self,
        context: Bytes,
        change: &ConfChangeV2,
    ) -> Result<LogIndex, Error> {
        self.raft.propose_conf_change(context, change)
    }

    /// Applies a committed membership change. Call this when its entry is applied, before
    /// `advance_apply_to`. A driver may skip the call to cancel the change, if the drivers of all
    /// members do the same.
    pub fn apply_conf_change(&mut self, change: &ConfChangeV2) -> Result<ConfState, Error> {
        self.raft.apply_conf_change(change)
    }

    /// Requests a read index: the log index that must be applied for a linearizable read. The
    /// result is a [`crate::ReadState`] with this context, or the context in
    /// [`Ready::dropped_reads`]. Contexts should be unique.
    pub fn read_index(&mut self, context: Bytes) {
        self.raft.read_index(context);
    }

    /// Transfers leadership to `to`; a follower forwards the request to the leader.
    pub fn transfer_leader(&mut self, to: NodeId) {
        self.raft.transfer_leader(to);
    }

    /// Reports that a message to `id` could not be delivered.
    pub fn report_unreachable(&mut self, id: NodeId) {
        self.raft.report_unreachable(id);
    }

    /// Reports whether the snapshot sent to `id` was delivered. No more entries are sent to `id`
    /// before this call or a response from it.
    pub fn report_snapshot(&mut self, id: NodeId, ok: bool) {
        self.raft.report_snapshot(id, ok);
    }

    /// Requests a snapshot from the leader, for example because the state machine is damaged.
    pub fn request_snapshot(&mut self) -> Result<(), Error> {
        self.raft.request_snapshot()
    }

    /// Commits up to `index` if this log has an entry of `term` there. The caller must know that
    /// this entry is committed in the group. Returns whether the commit index has reached `index`.
    pub fn commit_if_matches(&mut self, index: LogIndex, term: Term) -> bool {
        self.raft.commit_if_matches(index, term);
        self.raft.log.committed() >= index
    }

    /// Reports that node `id` is alive, when the driver knows this from something else than
    /// messages of this group. A leader counts `id` as active in its next quorum check; a follower
    /// of `id` handles it like a heartbeat.
    pub fn mark_active(&mut self, id: NodeId) {
        self.raft.mark_active(id);
    }

    /// Reports that the leader has been silent for an election timeout, when the driver knows this
    /// from something else than this node's ticks. The node forgets the leader, ends the leader
    /// lease and campaigns after `wait_ticks`. Has no effect unless the node is a follower with a
    /// known leader.
    pub fn forget_leader(&mut self, wait_ticks: u32) {
        self.raft.forget_leader(wait_ticks);
    }

    /// Makes a leader a follower, which campaigns only after the others have had their turn.
    pub fn resign(&mut self) {
        let raft = &mut self.raft;
        if raft.role == Role::Leader {
            raft.become_follower(raft.term, None);
            raft.election_timeout_ticks = raft.config.election_timeout_ticks.saturating_mul(4);
        }
    }

    /// Sends heartbeats now, if this node is the leader and did not send them with the last tick.
    /// The next ones follow after a heartbeat interval.
    pub fn ping_if_idle(&mut self) {
        if self.raft.heartbeat_elapsed_ticks > 0 {
            self.raft.heartbeat_elapsed_ticks = 0;
            self.ping();
        }
    }

    /// Sends heartbeats now, if this node is the leader.
    pub fn ping(&mut self) {
        if self.raft.role == Role::Leader {
            self.raft.heartbeat();
        }
    }

    /// Takes queued heartbeats and heartbeat responses, so that they can be sent without a Ready. A
    /// queue that also holds other messages is left alone. `settled` means that no write of this
    /// node is in progress; only then responses are taken, because they may promise only what is
    /// persisted.
    pub fn take_heartbeat_messages(&mut self, settled: bool) -> Vec<Message> {
        self.take_heartbeats_if(settled, |_| true)
    }

    pub(crate) fn take_heartbeats_if(
        &mut self,
        settled: bool,
        accepts: impl Fn(&Message) -> bool,
    ) -> Vec<Message> {
        let take = |queue: &mut Vec<Message>| {
            let all = queue.iter().all(|message| message.body.is_heartbeat() && accepts(message));
            if all { std::mem::take(queue) } else { Vec::new() }
        };
        let raft = &mut self.raft;
        let mut taken = take(&mut raft.messages);
        let term_or_vote_changed =
            (raft.term, raft.vote) != (self.hard_state.term, self.hard_state.vote);
        let unwritten = term_or_vote_changed
            || raft.log.unstable.has_entries_to_write()
            || raft.log.unstable.has_snapshot_to_write();
        if settled && !unwritten {
            taken.extend(take(&mut raft.persisted_messages));
        }
        taken
    }

    /// With `true`, committed entries are held back until the next call: no Ready contains them. A
    /// follower whose state is not needed soon can thus apply more entries at once.
    pub fn defer_apply(&mut self, defer: bool) {
        self.apply_deferred = defer;
    }

    /// With `true`, this node acknowledges no further entries to its leader, which therefore stops
    /// sending them when its limit of appends in flight is reached. The call with `false`
    /// acknowledges everything. Heartbeats and elections go on. This is for followers that cannot
    /// apply entries as fast as they receive them.
    pub fn defer_acknowledgements(&mut self, defer: bool) {
        self.raft.defer_acknowledgements(defer);
    }

    /// Whether there are entries that this node has not acknowledged because of
    /// [`RawNode::defer_acknowledgements`].
    pub fn has_deferred_acknowledgements(&self) -> bool {
        self.raft.acknowledgements.has_deferred()
    }

    /// Sends these members heartbeats but neither entries nor snapshots, and resumes replication to
    /// all others. This is for members that cannot store more, and ends with this node's
    /// leadership.
    pub fn suspend_replication(&mut self, members: &[NodeId]) {
        for (id, progress) in self.raft.tracker.iter_mut() {
            progress.suspended = members.contains(&id);
        }
    }

    /// Whether [`RawNode::suspend_replication`] is in effect for a member.
    pub fn is_suspended(&self, id: NodeId) -> bool {
        self.raft.tracker.get(id).is_some_and(|progress| progress.suspended)
    }

    /// Has the next Ready send the appends for which the storage could not read entries before
    /// ([`Storage::entries_to_send`]).
    pub fn retry_appends(&mut self) {
        self.raft.replicate_due |= self.raft.role == Role::Leader;
    }

    /// Whether there is anything for `ready` to return.
    pub fn has_ready(&self) -> bool {
        let raft = &self.raft;
        !raft.messages.is_empty()
            || !raft.persisted_messages.is_empty()
            || raft.replicate_due
            || raft.reads.needs_round()
            || raft.log.unstable.has_entries_to_write()
            || raft.log.unstable.has_snapshot_to_write()
            || (!self.apply_deferred && raft.log.max_appliable_index() > raft.log.applying)
            || raft.hard_state() != self.hard_state
            || raft.soft_state() != self.soft_state
            || !raft.read_states.is_empty()
            || !raft.dropped_reads.is_empty()
    }

    /// Returns everything there is to do. Panics if the storage cannot read its own log, because
    /// the node cannot continue without it.
    pub fn ready(&mut self) -> Ready {
        self.number += 1;
        let raft = &mut self.raft;
        raft.replicate();
        raft.begin_read_round();
        let mut ready = Ready { number: self.number, ..Ready::default() };

        let soft_state = raft.soft_state();
        ready.soft_state = (soft_state != self.soft_state).then_some(soft_state);
        self.soft_state = soft_state;

        let hard_state = raft.hard_state();
        let term_or_vote_changed =
            (hard_state.term, hard_state.vote) != (self.hard_state.term, self.hard_state.vote);
        ready.hard_state = (hard_state != self.hard_state).then_some(hard_state);
        self.hard_state = hard_state;

        ready.snapshot = raft.log.unstable.take_snapshot_to_write();
        ready.entries = raft.log.unstable.take_entries_to_write();
        ready.must_sync =
            term_or_vote_changed || !ready.entries.is_empty() || ready.snapshot.is_some();
        if ready.has_write() {
            raft.writes.push(Write {
                number: ready.number,
                last_index: ready.entries.last().map(|entry| entry.index),
                snapshot_index: ready.snapshot.as_ref().map(|snapshot| snapshot.index),
                term: ready.hard_state.map(|state| state.term),
                changes_term_or_vote: term_or_vote_changed,
            });
        }

        if !self.apply_deferred {
            ready.committed_entries = raft.take_committed_entries();
        }
        ready.read_states = std::mem::take(&mut raft.read_states);
        ready.dropped_reads = std::mem::take(&mut raft.dropped_reads);
        ready.messages = std::mem::take(&mut raft.messages);
        ready.persisted_messages = std::mem::take(&mut raft.persisted_messages);
        if cfg!(debug_assertions) {
            raft.check_invariants();
        }
        ready
    }

    /// Reports that the write of this Ready has begun.
    pub fn advance_append_async(&mut self, ready: &Ready) {
        assert!(ready.number <= self.number, "this node has not created that Ready");
    }

    /// Reports that everything up to and including Ready `number` is persisted and readable through
    /// the storage.
    pub fn on_persist(&mut self, number: u64) {
        assert!(number <= self.number, "this node has not created that Ready");
        self.raft.on_persist(number);
    }

    /// Whether the next `on_persist` may commit entries or make some ready to apply. If not, the
    /// driver may delay the call and combine it with that for later writes.
    pub fn awaits_persist(&self) -> bool {
        !self.apply_deferred && self.raft.awaits_persist()
    }

    /// Reports that everything up to `index`, entries or a snapshot, is applied.
    pub fn advance_apply_to(&mut self, index: LogIndex) {
        self.raft.log.applied_to(index);
        self.raft.leave_joint_if_due();
    }

    /// Reports that a Ready is written, synced and applied. This is for drivers that do all of that
    /// synchronously.
    pub fn advance(&mut self, ready: Ready) {
        self.advance_append_async(&ready);
        self.on_persist(ready.number);
        let snapshot = ready.snapshot.map(|snapshot| snapshot.index);
        if let Some(index) = ready.committed_entries.last().map(|entry| entry.index).or(snapshot) {
            self.advance_apply_to(index);
        }
    }

    /// The node's log, including entries that are not persisted.
    pub fn log(&self) -> &RaftLog<S> {
        &self.raft.log
    }

    /// The storage given to `new`.
    pub fn storage(&self) -> &S {
        &self.raft.log.storage
    }

    /// Mutable access to the storage given to `new`, for the driver's writes.
    pub fn storage_mut(&mut self) -> &mut S {
        &mut self.raft.log.storage
    }

    /// The node's whole state, for status pages and tests. Allocates, so do not call it on hot
    /// paths.
    pub fn status(&self) -> Status {
        let raft = &self.raft;
        let is_leader = raft.role == Role::Leader;
        Status {
            id: raft.id,
            term: raft.term,
            vote: raft.vote,
            role: raft.role,
            leader: raft.leader,
            commit: raft.log.committed,
            applied: raft.log.applied,
            persisted: raft.log.persisted,
            first_index: raft.log.first_index(),
            last_index: raft.log.last_index(),
            last_term: raft.log.last_term(),
            conf_state: raft.tracker.membership().conf_state(),
            transferee: raft.transferee(),
            lease_void: raft.lease_void,
            election_elapsed_ticks: raft.election_elapsed_ticks,
            election_timeout_ticks: raft.election_timeout_ticks,
            pending_reads: raft.reads.len(),
            progress: if is_leader {
                raft.tracker.status(raft.inflight_limits())
            } else {
                Vec::new()
            },
        }
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.raft.id
    }

    /// This node's role.
    pub fn role(&self) -> Role {
        self.raft.role
    }

    /// The leader of the current term, if known.
    pub fn leader_id(&self) -> Option<NodeId> {
        self.raft.leader
    }

    /// Ticks since the last message of the leader (on the leader: since the last quorum check).
    pub fn election_elapsed_ticks(&self) -> u32 {
        self.raft.election_elapsed_ticks
    }

    /// This node's term.
    pub fn term(&self) -> Term {
        self.raft.term
    }

    /// Highest index known to be committed.
    pub fn commit_index(&self) -> LogIndex {
        self.raft.log.committed
    }

    /// Highest index reported as applied.
    pub fn applied_index(&self) -> LogIndex {
        self.raft.log.applied
    }

    /// Highest index known to be persisted on this node.
    pub fn persisted_index(&self) -> LogIndex {
        self.raft.log.persisted
    }

    /// Index of the last entry in the log.
    pub fn last_index(&self) -> LogIndex {
        self.raft.log.last_index()
    }

    /// Whether this node is the leader and all members are in [`crate::ProgressState::Replicate`].
    pub fn is_replicating(&self) -> bool {
        self.raft.role == Role::Leader && self.raft.tracker.is_replicating()
    }

    /// Whether this node is the leader and has committed an entry of its own term. Before that, its
    /// commit index may lag behind that of earlier leaders.
    pub fn is_term_committed(&self) -> bool {
        self.raft.role == Role::Leader && self.raft.is_term_committed()
    }
}
