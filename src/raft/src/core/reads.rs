//! Linearizable reads without log entries (thesis §6.4).
//!
//! A *round* is one broadcast of heartbeats with the same context, which is the term and a sequence
//! number. It confirms every read that arrived before it: responses of a majority to the round, or
//! to any later one, prove that this node was the leader when the round began.
//!
//! Invariants:
//! 1. A context is used for one round of one term only, so a duplicated or late response cannot
//!    confirm a read that arrived after its round.
//! 2. No read is answered before an entry of the leader's own term is committed.
//! 3. Every read ends either as a read state or in `Ready::dropped_reads`.
//! 4. A response to a forwarded read is accepted only if the read is still pending and was sent
//!    since this node's last start.
//!
//! Tests: `testscripts/read_*`.

use std::collections::VecDeque;

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::core::Raft;
use crate::read_context::{CONTEXT_BYTES, round_context, split_context};
use crate::{LogIndex, MessageBody, NodeId, ReadOnlyOption, ReadState, Role, Storage, Term};

/// Maximum number of pending reads per node; further ones are reported as dropped.
const WAITING_READS_MAX: usize = 65_536;

/// A read of this node (`from` is `None`) or of a follower.
#[derive(Clone, Debug)]
struct Read {
    round: u64,
    index: LogIndex,
    from: Option<NodeId>,
    context: Bytes,
}

/// Reads that a leader has to confirm.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderReads {
    /// The last round begun in this term.
    round: u64,
    /// Reads that wait for a round, in the order of the rounds.
    waiting: VecDeque<Read>,
    /// Reads that wait for the first commit of the term.
    postponed: Vec<(Option<NodeId>, Bytes)>,
    /// The newest round that each member has responded to.
    acks: Vec<(NodeId, u64)>,
    /// Unconfirmed rounds and the tick at which each began, for the lease.
    begun: VecDeque<(u64, u64)>,
    /// Ticks since this node became leader.
    pub(crate) tick: u64,
    /// The tick at which the lease ends.
    lease_end_tick: u64,
}

impl LeaderReads {
    /// Whether a read is waiting for a round that has not begun.
    pub(crate) fn needs_round(&self) -> bool {
        self.waiting.back().is_some_and(|read| read.round > self.round)
    }

    /// Reads not answered yet.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.postponed.len()
    }

    fn ack(&self, id: NodeId) -> u64 {
        self.acks.iter().find(|(node, _)| *node == id).map_or(0, |(_, round)| *round)
    }

    fn record_ack(&mut self, id: NodeId, round: u64) {
        match self.acks.iter_mut().find(|(node, _)| *node == id) {
            Some((_, newest)) => *newest = round.max(*newest),
            None => self.acks.push((id, round)),
        }
    }

    /// Forgets all reads, because the leader steps down. Returns the contexts of this node's own
    /// reads.
    pub(crate) fn reset(&mut self) -> Vec<Bytes> {
        let reads = std::mem::take(self);
        let waiting = reads.waiting.into_iter().map(|read| (read.from, read.context));
        let all = waiting.chain(reads.postponed);
        all.filter(|(from, _)| from.is_none()).map(|(_, context)| context).collect()
    }
}

/// Reads that a follower has forwarded to the leader.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedReads {
    /// A random number that differs between two starts of this node, if their seeds do.
    nonce: u64,
    sequence: u64,
    pending: VecDeque<(u64, u32, Bytes)>,
}

impl ForwardedReads {
    pub(crate) fn new(nonce: u64) -> ForwardedReads {
        ForwardedReads { nonce, sequence: 0, pending: VecDeque::new() }
    }

    /// Records a read and returns the context to send to the leader.
    fn register(&mut self, context: &Bytes) -> Bytes {
        self.sequence += 1;
        self.pending.push_back((self.sequence, 0, context.clone()));
        let mut sent = BytesMut::with_capacity(CONTEXT_BYTES + context.len());
        sent.put_u64(self.nonce);
        sent.put_u64(self.sequence);
        sent.extend_from_slice(context);
        sent.freeze()
    }

    /// Removes a pending read that the leader has answered, and returns the caller's context.
    pub(crate) fn complete(&mut self, sent: &Bytes) -> Option<Bytes> {
        let (nonce, sequence) = split_context(sent)?;
        let at = self.pending.iter().position(|(pending, ..)| *pending == sequence)?;
        let is_same_read = nonce == self.nonce && self.pending[at].2 == sent[CONTEXT_BYTES..];
        if is_same_read { self.pending.remove(at).map(|(_, _, context)| context) } else { None }
    }

    /// Advances the clock by one tick. Returns the contexts of reads that waited for longer than
    /// `age_ticks_max`.
    pub(crate) fn tick(&mut self, age_ticks_max: u32) -> Vec<Bytes> {
        for (_, age_ticks, _) in &mut self.pending {
            *age_ticks += 1;
        }
        let old = self.pending.iter().take_while(|(_, age_ticks, _)| *age_ticks > age_ticks_max);
        let count = old.count();
        self.pending.drain(..count).map(|(_, _, context)| context).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Forgets all pending reads, because leader or term changed, and returns their contexts.
    pub(crate) fn reset(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.pending).into_iter().map(|(_, _, context)| context).collect()
    }
}

fn pop_confirmed<T>(queue: &mut VecDeque<T>, confirmed: impl Fn(&T) -> bool) -> Option<T> {
    if queue.front().is_some_and(confirmed) { queue.pop_front() } else { None }
}

impl<S: Storage> Raft<S> {
    /// Starts a read of this node.
    pub(crate) fn read_index(&mut self, context: Bytes) {
        match (self.role, self.leader) {
            (Role::Leader, _) => self.handle_read_index(None, context),
            (_, Some(leader)) if self.forwarded.pending.len() < WAITING_READS_MAX => {
                let context = self.forwarded.register(&context);
                self.send_in_term(leader, Term(0), MessageBody::ReadIndex { context });
            }
            _ => self.dropped_reads.push(context),
        }
    }

    /// Handles a read on the leader, its own or a follower's.
    pub(crate) fn handle_read_index(&mut self, from: Option<NodeId>, context: Bytes) {
        if self.reads.len() >= WAITING_READS_MAX {
            self.drop_read(from, context);
        } else if !self.is_term_committed() {
            // Until it has committed an entry of its own term, this leader's commit index may lag
            // behind what earlier leaders have committed.
            self.reads.postponed.push((from, context));
        } else if self.is_only_voter() || self.holds_lease() {
            self.respond_to_read(from, self.log.committed, context);
        } else {
            let round = self.reads.round + 1;
            let index = self.log.committed;
            self.reads.waiting.push_back(Read { round, index, from, context });
        }
    }

    fn holds_lease(&self) -> bool {
        self.config.read_only == ReadOnlyOption::LeaseBased
            && !self.lease_void
            && self.transferee().is_none()
            && self.reads.tick < self.reads.lease_end_tick
    }

    fn drop_read(&mut self, from: Option<NodeId>, context: Bytes) {
        // A follower drops its read itself, after an election timeout.
        if from.is_none() {
            self.dropped_reads.push(context);
        }
    }

    fn respond_to_read(&mut self, from: Option<NodeId>, index: LogIndex, context: Bytes) {
        match from {
            None => self.read_states.push(ReadState { index, context }),
            Some(id) => self.send(id, MessageBody::ReadIndexResponse { index, context }),
        }
    }

    /// Continues the reads that waited for the first committed entry of this term.
    pub(crate) fn release_postponed_reads(&mut self) {
        for (from, context) in std::mem::take(&mut self.reads.postponed) {
            self.handle_read_index(from, context);
        }
    }

    /// Begins a new round if reads are waiting for one.
    pub(crate) fn begin_read_round(&mut self) {
        if self.role == Role::Leader && self.reads.needs_round() {
            let context = self.next_round();
            self.send_heartbeats(&context);
        }
    }

    fn next_round(&mut self) -> Bytes {
        self.reads.round += 1;
        if self.config.read_only == ReadOnlyOption::LeaseBased {
            self.reads.begun.push_back((self.reads.round, self.reads.tick));
        }
        round_context(self.term, self.reads.round)
    }

    /// The context of a regular heartbeat: the unconfirmed round again, or a new one that extends
    /// the lease.
    pub(crate) fn round_context_for_heartbeat(&mut self) -> Bytes {
        if self.config.read_only == ReadOnlyOption::LeaseBased || self.reads.needs_round() {
            self.next_round()
        } else if !self.reads.waiting.is_empty() {
            round_context(self.term, self.reads.round)
        } else {
            Bytes::new()
        }
    }

    /// Records a member's heartbeat response.
    pub(crate) fn handle_read_ack(&mut self, from: NodeId, context: &Bytes) {
        let Some((term, round)) = split_context(context) else { return };
        if context.len() == CONTEXT_BYTES && term == self.term.0 && round <= self.reads.round {
            self.reads.record_ack(from, round);
            self.confirm_reads();
        }
    }

    /// Answers the reads whose round a majority has confirmed, and extends the lease.
    pub(crate) fn confirm_reads(&mut self) {
        let own = self.id;
        let voters = &self.tracker.membership().voters;
        let ack = |id| if id == own { u64::MAX } else { self.reads.ack(id) };
        let confirmed = voters.quorum_value(ack).min(self.reads.round);
        while let Some((_, tick)) =
            pop_confirmed(&mut self.reads.begun, |begun| begun.0 <= confirmed)
        {
            // The voters grant no votes for an election timeout after they received the round,
            // which is later than its beginning. One tick is subtracted because ticks of two nodes
            // are not aligned.
            let lease_ticks = u64::from(self.config.election_timeout_ticks) - 1;
            self.reads.lease_end_tick = self.reads.lease_end_tick.max(tick + lease_ticks);
        }
        while let Some(read) =
            pop_confirmed(&mut self.reads.waiting, |read| read.round <= confirmed)
        {
            self.respond_to_read(read.from, read.index, read.context);
        }
    }
}
