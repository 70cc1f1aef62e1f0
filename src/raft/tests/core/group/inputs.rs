//! Settings, logs and messages from which tests start.

use bytes::Bytes;
use raft::{
    Append, Config, Entry, HardState, LogIndex, MemStorage, Message, MessageBody, NodeId, Term,
    VoteRequest, VoteResponse,
};

/// The election timeout in ticks; the actual one is randomized in `[10, 20)`.
pub(crate) const ELECTION_TICKS: u32 = 10;

/// The settings of Raft without pre-vote and check-quorum.
pub(crate) fn plain_raft(id: u64) -> Config {
    Config {
        id: NodeId(id),
        election_timeout_ticks: ELECTION_TICKS,
        heartbeat_interval_ticks: 1,
        pre_vote: false,
        check_quorum: false,
        vote_cooldown_after_restart: false,
        bootstrap_index: LogIndex(0),
        seed: id,
        ..Config::default()
    }
}

/// A log of entries with these terms, starting at index 1. The node's term is that of the last
/// entry.
pub(crate) fn log_of(voters: u64, terms: &[u64]) -> MemStorage {
    let mut storage = MemStorage::with_voters(1..=voters);
    storage.append(&entries(1, terms));
    storage.hard_state.term = Term(terms.last().copied().unwrap_or(0));
    storage
}

/// Entries with these terms, starting at index `first`.
pub(crate) fn entries(first: u64, terms: &[u64]) -> Vec<Entry> {
    (first..).zip(terms).map(|(index, term)| entry(index, *term)).collect()
}

pub(crate) fn entry(index: u64, term: u64) -> Entry {
    let data = Bytes::from(format!("{index}.{term}"));
    Entry { index: LogIndex(index), term: Term(term), data, ..Entry::default() }
}

/// Sets the persisted term, vote and commit index.
pub(crate) fn with_state(
    mut storage: MemStorage,
    term: u64,
    vote: Option<u64>,
    commit: u64,
) -> MemStorage {
    storage.hard_state =
        HardState { term: Term(term), vote: vote.map(NodeId), commit: LogIndex(commit) };
    storage
}

pub(crate) fn message(from: u64, to: u64, term: u64, body: MessageBody) -> Message {
    Message { from: NodeId(from), to: NodeId(to), term: Term(term), body }
}

/// An append after the entry `prev`, given as (index, term).
pub(crate) fn append(prev: (u64, u64), entries: Vec<Entry>, commit: u64) -> MessageBody {
    MessageBody::Append(Append {
        prev_index: LogIndex(prev.0),
        prev_term: Term(prev.1),
        entries,
        commit: LogIndex(commit),
    })
}

/// A heartbeat without a ReadIndex context.
pub(crate) fn heartbeat(commit: u64) -> MessageBody {
    MessageBody::Heartbeat { commit: LogIndex(commit), context: Bytes::new() }
}

/// A vote request of a candidate whose last entry is `last`, given as (index, term).
pub(crate) fn request_vote(last: (u64, u64)) -> MessageBody {
    MessageBody::RequestVote(VoteRequest {
        last_index: LogIndex(last.0),
        last_term: Term(last.1),
        ..VoteRequest::default()
    })
}

/// The response to a vote request.
pub(crate) fn vote(granted: bool) -> MessageBody {
    MessageBody::RequestVoteResponse(VoteResponse { reject: !granted, ..VoteResponse::default() })
}
