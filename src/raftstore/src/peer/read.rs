//! Reads for which pings cannot confirm the leadership, and the ReadIndex rounds that do so (Raft
//! thesis, section 6.4).
//!
//! A read waits → a round starts with the next `StoreReady` and takes all that wait → Raft confirms
//! the round with an index → when that index is applied here, the reads of the round get their
//! permits. A confirmed round also confirms the rounds that started before it.
//!
//! No read waits forever: losing leadership answers all of them, an unconfirmed round is followed
//! by another one, and a read past its deadline is answered "not ready".

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use raft::{LogIndex, ReadState, Term};

use super::{Context, Peer};
use crate::config::{READ_DEADLINE_TICKS, READ_ROUNDS_MAX, WAITING_READS_MAX};
use crate::error::RegionError;
use crate::local_reader::ReadPermit;
use crate::msg::{ReadRequest, RequestHeader};
use crate::reply::Reply;

#[derive(Debug)]
pub(super) struct QueuedRead {
    pub(super) header: RequestHeader,
    pub(super) reply: Reply<ReadPermit>,
    age_ticks: u32,
}

/// A round that is not confirmed yet.
#[derive(Debug)]
struct Round {
    number: u64,
    age_ticks: u32,
    reads: Vec<QueuedRead>,
}

#[derive(Debug, Default)]
pub(super) struct ReadQueue {
    waiting: Vec<QueuedRead>,
    /// The unconfirmed rounds, oldest first.
    rounds: VecDeque<Round>,
    /// Reads of confirmed rounds with the index that must be applied first; oldest first.
    confirmed: VecDeque<(LogIndex, Vec<QueuedRead>)>,
    last_round: u64,
    count: usize,
}

/// The outcome of a tick.
#[derive(Debug)]
pub(super) struct Expired {
    /// Reads past their deadline.
    pub(super) reads: Vec<QueuedRead>,
    /// Whether the newest round has been unconfirmed for so long that another one should start.
    pub(super) retry: bool,
}

impl ReadQueue {
    /// Whether a read waits for a round.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether no read waits and no round is under way.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.rounds.is_empty() && self.confirmed.is_empty()
    }

    /// Whether a round should start.
    fn wants_round(&self) -> bool {
        self.has_waiting() && self.rounds.len() < READ_ROUNDS_MAX
    }

    pub(super) fn push(&mut self, header: RequestHeader, reply: Reply<ReadPermit>) {
        self.count += 1;
        self.waiting.push(QueuedRead { header, reply, age_ticks: 0 });
    }

    /// Starts a round for all waiting reads. Returns the context by which Raft will name the round.
    fn start_round(&mut self, term: Term) -> Bytes {
        self.last_round += 1;
        let reads = std::mem::take(&mut self.waiting);
        self.rounds.push_back(Round { number: self.last_round, age_ticks: 0, reads });
        round_context(term, self.last_round)
    }

    /// Raft has confirmed a round: its reads, and those of earlier rounds, may be served once
    /// `index` is applied.
    fn confirm_round(&mut self, context: &[u8], index: LogIndex) {
        let Some(number) = round_number(context) else { return };
        let mut reads = Vec::new();
        while self.rounds.front().is_some_and(|round| round.number <= number) {
            if let Some(round) = self.rounds.pop_front() {
                reads.extend(round.reads);
            }
        }
        if !reads.is_empty() {
            self.confirmed.push_back((index, reads));
        }
    }

    /// Raft has given a round up; its reads wait for another one.
    pub(super) fn drop_round(&mut self, context: &[u8]) {
        let Some(number) = round_number(context) else { return };
        if let Some(at) = self.rounds.iter().position(|round| round.number == number)
            && let Some(round) = self.rounds.remove(at)
        {
            self.waiting.extend(round.reads);
        }
    }

    /// The index that the oldest confirmed reads wait for.
    fn next_confirmed(&self) -> Option<LogIndex> {
        self.confirmed.front().map(|(index, _)| *index)
    }

    /// Takes the oldest confirmed reads.
    fn take_confirmed(&mut self) -> Vec<QueuedRead> {
        let reads = self.confirmed.pop_front().map(|(_, reads)| reads).unwrap_or_default();
        self.count -= reads.len();
        reads
    }

    /// Takes every reply, for an answer that ends the wait.
    pub(super) fn take_replies(&mut self) -> Vec<Reply<ReadPermit>> {
        let rounds = self.rounds.drain(..).flat_map(|round| round.reads);
        let confirmed = self.confirmed.drain(..).flat_map(|(_, reads)| reads);
        let reads = self.waiting.drain(..).chain(rounds).chain(confirmed);
        self.count = 0;
        reads.map(|read| read.reply).collect()
    }

    pub(super) fn tick(&mut self, deadline_ticks: u32, retry_ticks: u32) -> Expired {
        let mut late = Vec::new();
        let rounds = self.rounds.iter_mut().map(|round| &mut round.reads);
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        for reads in std::iter::once(&mut self.waiting).chain(rounds).chain(confirmed) {
            reads.iter_mut().for_each(|read| read.age_ticks += 1);
            late.extend(reads.extract_if(.., |read| read.age_ticks > deadline_ticks));
        }
        self.count -= late.len();
        self.rounds.iter_mut().for_each(|round| round.age_ticks += 1);
        self.rounds.retain(|round| !round.reads.is_empty() || round.age_ticks <= deadline_ticks);
        let retry = self.rounds.back().is_some_and(|round| round.age_ticks >= retry_ticks);
        Expired { reads: late, retry }
    }
}

/// The context of a round is unique: a round's number never repeats in a process, and another
/// process leads in another term.
fn round_context(term: Term, number: u64) -> Bytes {
    let mut context = BytesMut::with_capacity(16);
    context.put_u64(term.0);
    context.put_u64(number);
    context.freeze()
}

fn round_number(context: &[u8]) -> Option<u64> {
    let number: [u8; 8] = context.get(8..16)?.try_into().ok()?;
    Some(u64::from_be_bytes(number))
}

impl Peer {
    /// Queues a client's read, or answers it if it cannot succeed.
    pub(crate) fn queue_read(&mut self, read: ReadRequest, context: &Context<'_>) {
        let ReadRequest { header, reply } = read;
        if let Err(error) = self.check_request(&header, context) {
            return reply.fail(error);
        }
        if self.requests.reads.count >= WAITING_READS_MAX {
            return reply.fail(RegionError::ReadIndexNotReady { region: self.region.id() });
        }
        self.requests.reads.push(header, reply);
    }

    /// Starts a round if reads wait for one.
    pub(super) fn start_read_round(&mut self) {
        if self.requests.reads.wants_round() {
            self.force_read_round();
        }
    }

    fn force_read_round(&mut self) {
        let round = self.requests.reads.start_round(self.raft.term());
        self.raft.read_index(round);
    }

    /// Raft has confirmed a round.
    pub(super) fn on_read_state(&mut self, state: &ReadState) {
        self.requests.reads.confirm_round(&state.context, state.index);
        self.release_reads();
    }

    /// Grants every confirmed read whose index is applied.
    pub(super) fn release_reads(&mut self) {
        while let Some(index) = self.requests.reads.next_confirmed() {
            if index > self.apply.applied_index() {
                return;
            }
            let Some(delegate) = self.leadership.delegate().cloned() else { return };
            for read in self.requests.reads.take_confirmed() {
                match self.region.check_version(&read.header) {
                    Ok(()) => read.reply.send(Ok(ReadPermit::new(delegate.clone()))),
                    Err(error) => read.reply.fail(error),
                }
            }
        }
    }

    /// Expires reads, and repeats a round that may have been lost.
    pub(super) fn tick_reads(&mut self, context: &Context<'_>) {
        let config = context.config;
        let retry_ticks = 2 * config.heartbeat_ticks;
        // A slow disk delays the confirmation; without a quorum this leader steps down.
        let is_delayed = self.region.others().any(|peer| context.waits_for_disk(peer.store_id));
        let deadline_ticks = if is_delayed { u32::MAX } else { READ_DEADLINE_TICKS };
        let expired = self.requests.reads.tick(deadline_ticks, retry_ticks);
        for read in expired.reads {
            read.reply.fail(RegionError::ReadIndexNotReady { region: self.region.id() });
        }
        if expired.retry {
            self.force_read_round();
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb;

    use super::*;

    fn push(queue: &mut ReadQueue) {
        let header = RequestHeader::new(7.into(), metapb::RegionEpoch::default());
        queue.push(header, Reply::ignored());
    }

    #[test]
    fn a_confirmed_round_confirms_the_earlier_ones() {
        let mut queue = ReadQueue::default();
        let term = Term(6);
        push(&mut queue);
        let first = queue.start_round(term);
        push(&mut queue);
        push(&mut queue);
        let second = queue.start_round(term);
        queue.confirm_round(&second, LogIndex(9));
        queue.confirm_round(&first, LogIndex(8));
        assert_eq!(queue.next_confirmed(), Some(LogIndex(9)));
        assert_eq!(queue.take_confirmed().len(), 3);
        assert!(queue.is_idle());
    }

    #[test]
    fn no_read_waits_longer_than_its_deadline() {
        let mut queue = ReadQueue::default();
        let term = Term(6);
        push(&mut queue);
        let round = queue.start_round(term);
        queue.drop_round(&round);
        assert!(queue.wants_round(), "the read waits for another round");
        queue.start_round(term);
        push(&mut queue);
        let expired: Vec<_> = (0..4).map(|_| queue.tick(2, 2)).collect();
        assert_eq!(expired.iter().map(|e| e.reads.len()).collect::<Vec<_>>(), [0, 0, 2, 0]);
        assert!(!expired[0].retry && expired[1].retry);
        assert!(queue.is_idle());
    }
}
