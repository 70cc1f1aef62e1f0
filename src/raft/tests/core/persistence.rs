//! Asynchronous writes of one node: which entries a completed write persists, and what has to be
//! synced.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::{
    Config, ConfigError, Entry, EntryKind, LogIndex, MemStorage, Message, MessageBody, NodeId,
    RawNode, Role, StorageError, Term, VoteRequest, VoteResponse,
};

use crate::group::node::write;
use crate::group::{self, entry, log_of, message, plain_raft, request_vote, vote};

fn node(voters: u64) -> RawNode<MemStorage> {
    RawNode::new(&plain_raft(1), log_of(voters, &[])).expect("an empty log")
}

fn append(from: u64, term: u64, prev: (u64, u64), entries: &[Entry], commit: u64) -> Message {
    message(from, 1, term, group::append(prev, entries.to_vec(), commit))
}

/// Takes a Ready and begins its write; returns its number.
fn begin_write(raw: &mut RawNode<MemStorage>) -> u64 {
    let ready = raw.ready();
    write(raw.storage_mut(), &ready);
    raw.advance_append_async(&ready);
    ready.number
}

/// An entry is written, overwritten, and written again with the same term: the first completion
/// must not persist the last entry.
#[test]
fn completion_of_an_overwritten_write_persists_nothing() {
    let mut raw = node(3);
    raw.step(append(2, 4, (0, 0), &[entry(1, 4)], 0)).unwrap();
    let first = begin_write(&mut raw);
    raw.step(append(3, 5, (0, 0), &[entry(1, 5)], 0)).unwrap();
    let second = begin_write(&mut raw);
    raw.step(append(2, 6, (0, 0), &[entry(1, 4), entry(2, 6)], 1)).unwrap();
    let third = begin_write(&mut raw);

    raw.on_persist(first);
    assert_eq!(raw.persisted_index(), LogIndex(0));
    raw.on_persist(second);
    assert_eq!(raw.persisted_index(), LogIndex(0));
    assert!(!raw.has_ready(), "entry 1 is committed, but not on this disk");
    raw.on_persist(third);
    assert_eq!(raw.persisted_index(), LogIndex(2));
    assert_eq!(raw.ready().committed_entries, [entry(1, 4)]);
}

/// A partly overwritten write persists its remaining entries.
#[test]
fn completion_of_a_partly_overwritten_write_persists_the_rest() {
    let mut raw = node(3);
    raw.step(append(2, 4, (0, 0), &[entry(1, 4), entry(2, 4), entry(3, 4)], 0)).unwrap();
    let first = begin_write(&mut raw);
    raw.step(append(3, 5, (1, 4), &[entry(2, 5)], 0)).unwrap();
    let second = begin_write(&mut raw);
    raw.on_persist(first);
    assert_eq!(raw.persisted_index(), LogIndex(1));
    raw.on_persist(second);
    assert_eq!(raw.persisted_index(), LogIndex(2));
}

/// The completions of several writes may be reported together.
#[test]
fn one_completion_covers_all_earlier_writes() {
    let mut raw = node(3);
    raw.step(append(2, 4, (0, 0), &[entry(1, 4)], 0)).unwrap();
    begin_write(&mut raw);
    raw.step(append(2, 4, (1, 4), &[entry(2, 4)], 0)).unwrap();
    let second = begin_write(&mut raw);
    raw.on_persist(second);
    assert_eq!(raw.persisted_index(), LogIndex(2));
}

/// Term, vote and entries must be synced; the commit index need not be.
#[test]
fn term_vote_and_entries_are_synced_but_not_the_commit_index() {
    let mut raw = node(3);
    raw.step(append(2, 4, (0, 0), &[], 0)).unwrap();
    let ready = raw.ready();
    assert!(ready.must_sync, "a new term");
    assert_eq!(ready.hard_state.map(|state| state.term), Some(Term(4)));
    raw.advance(ready);

    raw.step(message(3, 1, 5, request_vote((9, 4)))).unwrap();
    let ready = raw.ready();
    assert!(ready.must_sync && ready.messages.is_empty(), "a vote waits for its sync");
    assert_eq!(ready.persisted_messages.len(), 1);
    raw.advance(ready);

    raw.step(append(3, 5, (0, 0), &[entry(1, 5)], 0)).unwrap();
    let ready = raw.ready();
    assert!(ready.must_sync, "an entry");
    raw.storage_mut().append(&ready.entries);
    raw.advance(ready);

    raw.step(append(3, 5, (1, 5), &[], 1)).unwrap();
    let ready = raw.ready();
    assert_eq!(ready.hard_state.map(|state| state.commit), Some(LogIndex(1)));
    assert!(!ready.must_sync, "a commit index can be learnt again");
    assert_eq!(ready.committed_entries, [entry(1, 5)]);
}

/// A synchronous driver writes and applies each Ready, then calls `advance`.
#[test]
fn a_synchronous_driver_only_calls_advance() {
    let mut raw = node(1);
    assert!(raw.campaign());
    assert_eq!(raw.role(), Role::Leader);
    let index = raw.propose(Bytes::new(), Bytes::from_static(b"x")).unwrap();
    let mut applied = Vec::new();
    while raw.has_ready() {
        let ready = raw.ready();
        raw.storage_mut().append(&ready.entries);
        applied.extend(ready.committed_entries.clone());
        raw.advance(ready);
    }
    assert_eq!(raw.applied_index(), index);
    assert_eq!(applied.last().map(|entry| &entry.data[..]), Some(&b"x"[..]));
}

/// The applied index may be ahead of the stored commit index, because a new commit index alone is
/// not synced.
#[test]
fn the_commit_index_is_at_least_the_applied_index() {
    let mut storage = log_of(1, &[1, 1]);
    let config = Config { id: NodeId(1), applied: LogIndex(2), ..Config::default() };
    let raw = RawNode::new(&config, storage.clone()).unwrap();
    assert_eq!(raw.commit_index(), LogIndex(2));
    let config = Config { applied: LogIndex(3), ..config };
    let beyond = ConfigError::AppliedBeyondLog { applied: LogIndex(3), last_index: LogIndex(2) };
    assert_eq!(RawNode::new(&config, storage.clone()).err(), Some(beyond.into()));
    storage.hard_state.term = Term(0);
    let config = Config { applied: LogIndex(0), ..config };
    let corrupt = StorageError::Corrupt("last entry has term 1, the hard state 0".to_owned());
    assert_eq!(RawNode::new(&config, storage).err(), Some(corrupt.into()));
}

/// After a restart the commit index may lag behind. A later membership change in the log proves
/// that the one before it is committed. If the node campaigned with a membership two changes old,
/// its majority might not overlap with the current one.
#[test]
fn a_node_with_a_stale_commit_index_does_not_campaign_with_an_old_membership() {
    for (changes, may_campaign) in [(1, true), (2, false), (3, false)] {
        let mut storage = MemStorage::with_voters(1..=3);
        let change = |at| Entry { kind: EntryKind::ConfChangeV2, ..entry(at, 1) };
        storage.append(&[entry(1, 1)]);
        storage.append(&(2..2 + changes).map(change).collect::<Vec<_>>());
        storage.append(&[entry(2 + changes, 1)]);
        storage.hard_state.term = Term(1);
        let config = Config {
            id: NodeId(1),
            applied: LogIndex(1),
            vote_cooldown_after_restart: false,
            ..Config::default()
        };
        let mut raw = RawNode::new(&config, storage).unwrap();
        assert_eq!(raw.campaign(), may_campaign, "{changes} changes");
        assert_eq!(raw.commit_index(), LogIndex(changes), "all but the last are committed");
    }
}

/// A node that must not campaign ignores its election timeout and its leader's transfer.
#[test]
fn a_node_that_must_not_campaign_stays_a_follower() {
    let mut raw = node(3);
    raw.step(append(2, 4, (0, 0), &[entry(1, 4)], 0)).unwrap();
    raw.allow_campaign(false);
    for _ in 0..100 {
        raw.tick();
    }
    let transfer = |term| message(2, 1, term, MessageBody::TimeoutNow);
    raw.step(transfer(4)).unwrap();
    assert!(!raw.campaign());
    assert_eq!((raw.role(), raw.term()), (Role::Follower, Term(4)));
    raw.allow_campaign(true);
    raw.step(transfer(4)).unwrap();
    assert_eq!(raw.role(), Role::Candidate);
}

#[test]
fn a_vote_that_takes_longer_than_the_election_timeout_still_elects() {
    let config = Config { id: NodeId(1), vote_cooldown_after_restart: false, ..Config::default() };
    let mut raw = RawNode::new(&config, MemStorage::with_voters(1..=3)).expect("an empty log");
    let from_2 = |body| message(2, 1, 1, body);
    raw.campaign();
    raw.step(from_2(MessageBody::RequestPreVoteResponse(VoteResponse::default()))).unwrap();
    let number = begin_write(&mut raw);
    raw.on_persist(number);
    assert_eq!(raw.status().role, Role::Candidate);
    while raw.status().role == Role::Candidate {
        raw.tick();
    }
    raw.step(from_2(vote(true))).unwrap();
    assert_eq!((raw.status().role, raw.status().term), (Role::Leader, Term(1)));
}

/// Every write takes three election timeouts, and a node's messages wait for it. With some seeds,
/// two or all three timeouts end within one round trip.
#[test]
fn nodes_with_slow_disks_elect_a_leader_in_their_first_election() {
    for seed in 0..500 {
        let new = |id| {
            let config = Config { id: NodeId(id), seed: seed * 8 + id, ..Config::default() };
            RawNode::new(&config, MemStorage::with_voters(1..=3)).expect("an empty log")
        };
        let mut nodes = [1, 2, 3].map(new);
        let write_ticks = 3 * Config::default().election_timeout_ticks;
        let mut writes = [(); 3].map(|()| VecDeque::<(u32, u64, Vec<Message>)>::new());
        let mut network = Vec::<Message>::new();
        for now in 0..3 * write_ticks {
            for message in std::mem::take(&mut network) {
                nodes[message.to.0 as usize - 1].step(message).unwrap();
            }
            for (raw, writes) in nodes.iter_mut().zip(&mut writes) {
                raw.tick();
                let ready = raw.ready();
                raw.storage_mut().append(&ready.entries);
                let due = now + if ready.must_sync { write_ticks } else { 0 };
                writes.push_back((due, ready.number, ready.persisted_messages));
                network.extend(ready.messages);
                while let Some((_, number, messages)) = writes.pop_front_if(|w| w.0 <= now) {
                    raw.on_persist(number);
                    network.extend(messages);
                }
            }
            if nodes.iter().any(|raw| raw.role() == Role::Leader) {
                break;
            }
        }
        let states = nodes.map(|raw| (raw.role(), raw.term()));
        assert!(states.contains(&(Role::Leader, Term(1))), "seed {seed}: {states:?}");
    }
}

/// The requests of a candidate are lost when its disk recovers from a hang. The only other voter
/// that is left has a shorter log.
#[test]
fn a_candidate_stops_waiting_for_a_voter_that_campaigns_in_vain() {
    let config = Config { id: NodeId(1), vote_cooldown_after_restart: false, ..Config::default() };
    let mut raw = RawNode::new(&config, log_of(3, &[1])).expect("a valid log");
    let from_2 = |body| message(2, 1, 2, body);
    raw.campaign();
    raw.step(from_2(MessageBody::RequestPreVoteResponse(VoteResponse::default()))).unwrap();
    let number = begin_write(&mut raw);
    for _ in 0..10 * config.election_timeout_ticks {
        raw.tick();
    }
    raw.on_persist(number);
    raw.tick();
    assert_eq!(raw.role(), Role::Candidate, "it waits for voters that may be as slow");
    raw.step(from_2(MessageBody::RequestPreVote(VoteRequest::default()))).unwrap();
    raw.tick();
    assert_eq!(raw.role(), Role::PreCandidate);
}
