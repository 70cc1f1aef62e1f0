//! Requests that the client library never sends, but other clients do: a client that asks for more
//! than its transaction has asked for before, and one whose clock is ahead.
//!
//! They are sent within ordinary transactions, before the commit. None of them may have an effect,
//! and the transaction continues as if they had not been sent.

use super::keys::Seen;
use crate::rng::Rng;
use bytes::Bytes;
use client::Error;
use client::timestamp::LOGICAL_BITS;
use client::txn::{Answer, Command};
use proto::kvrpcpb::prewrite_request::PessimisticAction;
use proto::kvrpcpb::{Assertion, Mutation, Op, PessimisticLockRequest, PrewriteRequest};
use std::collections::VecDeque;

/// How far the faulty clock is ahead. Injected jumps of the scheduler's clock are shorter.
const AHEAD_MS: u64 = 1_000 * 60 * 60 * 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Locks a key again on the condition that it has no value, but it has one.
    LockAbsent,
    /// Inserts a key that has a value.
    Insert,
    /// Prewrites the change that the transaction is going to commit. The next probe depends on it.
    Prewrite,
    /// Prewrites another change of the same key.
    ChangedPrewrite,
    /// Repeats the commit of the client's previous transaction.
    CommitAgain,
    /// Prewrites another change in the client's previous transaction.
    PrewriteAfterCommit,
    /// Uses a timestamp from the future as the version of a read.
    FutureRead,
    /// Uses a timestamp from the future as the `for_update_ts` of a lock.
    FutureLock,
    /// Uses a timestamp from the future as the `min_commit_ts` of a prewrite.
    FuturePrewrite,
    /// Uses a timestamp from the future as the `commit_version` of a commit.
    FutureCommit,
}

/// A change of a transaction: of the current one, or of one that has committed.
#[derive(Clone, Debug)]
pub struct ProbedChange {
    pub start_ts: u64,
    pub primary: Bytes,
    pub key: Bytes,
    pub value: Bytes,
    /// This is zero if the transaction is optimistic.
    pub for_update_ts: u64,
    /// Whether the transaction has a pessimistic lock on the key.
    pub locked: bool,
    pub lock_ttl_ms: u64,
    /// This is zero before the commit.
    pub commit_ts: u64,
}

impl Probe {
    /// Random probes for a transaction that is about to commit `change`.
    pub fn draw(
        rng: &mut Rng,
        change: &ProbedChange,
        seen: &Seen,
        has_committed: bool,
    ) -> VecDeque<Probe> {
        let exists = seen.contains_key(&change.key);
        let probes: &[Probe] = match rng.below(8) {
            0 if exists && change.locked => &[Probe::LockAbsent],
            0 | 1 if exists => &[Probe::Insert],
            2 => &[Probe::Prewrite, Probe::ChangedPrewrite],
            3 if has_committed => &[Probe::CommitAgain, Probe::PrewriteAfterCommit],
            4 => &[Probe::FutureRead],
            5 => &[Probe::FutureLock],
            6 => &[Probe::FuturePrewrite],
            7 => &[Probe::Prewrite, Probe::FutureCommit],
            _ => &[],
        };
        probes.iter().copied().collect()
    }

    /// Whether the probe belongs to the client's previous transaction.
    pub fn is_of_committed(self) -> bool {
        matches!(self, Probe::CommitAgain | Probe::PrewriteAfterCommit)
    }

    pub fn command(self, change: &ProbedChange) -> Command {
        let future = change.start_ts + (AHEAD_MS << LOGICAL_BITS);
        let ProbedChange { start_ts, key, commit_ts, .. } = change.clone();
        match self {
            Probe::LockAbsent => lock(change, change.for_update_ts, Assertion::NotExist),
            Probe::FutureLock => lock(change, future, Assertion::None),
            Probe::Insert => prewrite(change, Op::Insert, &change.value, 0),
            Probe::Prewrite => prewrite(change, Op::Put, &change.value, 0),
            Probe::ChangedPrewrite | Probe::PrewriteAfterCommit => {
                prewrite(change, Op::Put, &Bytes::from_static(b"0:changed"), 0)
            }
            Probe::FuturePrewrite => prewrite(change, Op::Put, &change.value, future),
            Probe::CommitAgain => Command::commit(vec![key], start_ts, commit_ts),
            Probe::FutureCommit => Command::commit(vec![key], start_ts, future),
            Probe::FutureRead => Command::get(key, future),
        }
    }

    /// Checks the outcome. Returns whether the next probe is to be sent.
    pub fn judge(
        self,
        change: &ProbedChange,
        result: &Result<Vec<(Command, Answer)>, Error>,
    ) -> Result<bool, String> {
        match (self, result) {
            (Probe::Prewrite, result) => Ok(result.is_ok()),
            (Probe::CommitAgain, Ok(_)) => Ok(true),
            // The commit record may have been collected, or the store cannot be reached.
            (Probe::CommitAgain, Err(error)) if !is_denial(error) => Ok(true),
            (Probe::CommitAgain, Err(error)) => {
                Err(format!("a repeated commit is denied: {error}; {change:?}"))
            }
            (_, Err(_)) => Ok(true),
            (probe, Ok(_)) => Err(format!("{probe:?} was accepted for {change:?}")),
        }
    }
}

/// Whether the store claims that the transaction has not committed.
fn is_denial(error: &Error) -> bool {
    matches!(
        error,
        Error::RolledBack(_) | Error::Conflict(_) | Error::Refused(_) | Error::Malformed(_)
    )
}

fn lock(change: &ProbedChange, for_update_ts: u64, assertion: Assertion) -> Command {
    let mutation = Mutation {
        op: Op::PessimisticLock as i32,
        key: change.key.clone(),
        assertion: assertion as i32,
        ..Mutation::default()
    };
    Command::PessimisticLock(PessimisticLockRequest {
        mutations: vec![mutation],
        primary_lock: change.primary.clone(),
        start_version: change.start_ts,
        lock_ttl: change.lock_ttl_ms,
        for_update_ts,
        // The request does not wait for a lock.
        wait_timeout: -1,
        ..PessimisticLockRequest::default()
    })
}

fn prewrite(change: &ProbedChange, op: Op, value: &Bytes, min_commit_ts: u64) -> Command {
    let mutation = Mutation {
        op: op as i32,
        key: change.key.clone(),
        value: value.clone(),
        ..Mutation::default()
    };
    let action = match change.locked {
        true => PessimisticAction::DoPessimisticCheck,
        false => PessimisticAction::SkipPessimisticCheck,
    };
    Command::Prewrite(PrewriteRequest {
        mutations: vec![mutation],
        primary_lock: change.primary.clone(),
        start_version: change.start_ts,
        lock_ttl: change.lock_ttl_ms,
        for_update_ts: change.for_update_ts,
        pessimistic_actions: vec![action as i32],
        min_commit_ts,
        txn_size: 1,
        ..PrewriteRequest::default()
    })
}

/// Locks of a faulty client, one on each key. Either they name each other as the primary, so that
/// nobody can tell the outcome of the transaction, or they never expire by themselves.
pub fn faulty_locks(keys: &[Bytes; 2], start_ts: u64, is_endless: bool) -> Vec<Command> {
    let [first, second] = keys;
    let lock = |key: &Bytes, other: &Bytes| {
        let mutation = Mutation { op: Op::Lock as i32, key: key.clone(), ..Mutation::default() };
        Command::Prewrite(PrewriteRequest {
            mutations: vec![mutation],
            primary_lock: if is_endless { key.clone() } else { other.clone() },
            start_version: start_ts,
            lock_ttl: if is_endless { u64::MAX } else { 1 },
            ..PrewriteRequest::default()
        })
    };
    vec![lock(first, second), lock(second, first)]
}
