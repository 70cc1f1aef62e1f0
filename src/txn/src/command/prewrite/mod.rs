//! Prewrite, the first phase: checks and locks every key of the request, or none.
//!
//! **Life of a prewrite.** First every mutation is checked against the lock and the records of its
//! key ([`check`]), without changes. A failed check is the reply; `locked` errors are collected, so
//! that the client resolves all locks at once. Then the locks are written. An async or one-phase
//! commit computes its commit timestamp here ([`Prewrite::min_commit_ts_for`]): first it inserts
//! memory locks, then it reads `max_ts`.
//!
//! **Async commit.** The locks carry a `min_commit_ts` above every read that was served, the
//! primary lists the secondaries, and the transaction is committed once all keys are locked.
//! **One-phase commit.** All keys are in this request, so the commit records are written at once,
//! without locks. Both fall back to two-phase commit if the commit timestamp would exceed
//! `max_commit_ts`, or if an earlier two-phase form of the request has already locked a key; then
//! the reply has no timestamp.
//!
//! **Repeated requests.** A key that the transaction has already locked stays as it is. If a key is
//! already committed, the reply is its commit timestamp: the commit implies that all keys had been
//! locked. A request that adds a key to a committed transaction fails.

mod check;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::commit::{commit_lock, write_of};
use super::outcome::{Done, Outcome};
use super::pessimistic_lock::already_committed;
use super::write_size::check_lock_bytes;
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::{Assertion, KeyError};
use crate::modify::Modifies;
use crate::mvcc::MvccReader;
use crate::record::{Lock, LockKind, SHORT_VALUE_BYTES_MAX, lock_ttl};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{PrewriteReply, Reply};
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prewrite {
    /// If a key occurs more than once, its last mutation counts.
    pub mutations: Vec<Mutation>,
    pub primary: Bytes,
    pub start_ts: TimeStamp,
    /// Lock TTL in milliseconds after the start timestamp, see [`lock_ttl`].
    pub ttl_ms: u64,
    /// Number of keys of the transaction as reported by the client.
    pub txn_size: u64,
    /// Zero: optimistic transaction. Otherwise the latest timestamp at which the transaction has
    /// locked a key.
    pub for_update_ts: TimeStamp,
    /// Lower bound of the commit timestamp. Zero: none.
    pub min_commit_ts: TimeStamp,
    /// Upper bound of a commit timestamp computed here. Zero: none.
    pub max_commit_ts: TimeStamp,
    /// Async commit: the other keys of the transaction, to be stored in the primary lock.
    pub async_commit: Option<Vec<Bytes>>,
    /// Commit in one phase if possible: the request has all keys of the transaction.
    pub try_one_pc: bool,
    pub check_assertions: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutation {
    pub key: Key,
    pub op: MutationOp,
    pub assertion: Assertion,
    /// What a pessimistic transaction requires of the key.
    pub pessimistic_action: PessimisticAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MutationOp {
    Put(Bytes),
    /// Put that fails if the key has a value.
    Insert(Bytes),
    Delete,
    /// Lock the key without changing it.
    Lock,
    /// Fail if the key has a value; do not lock it.
    CheckNotExists,
}

/// What a pessimistic transaction requires of a key. The names are those of kvproto.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PessimisticAction {
    #[default]
    SkipPessimisticCheck,
    /// The key must still have the transaction's pessimistic lock.
    DoPessimisticCheck,
    /// The key has no pessimistic lock and must not have changed since the transaction started.
    DoConstraintCheck,
}

/// The shortest time for which a new lock lives, unless the request asks for less: the TTL that
/// clients give to small transactions.
const LIFE_MIN_MS: u64 = 3_000;

/// Result of the checks of one key.
enum KeyCheck {
    /// The key can be locked. `pessimistic` is the transaction's own pessimistic lock, to be
    /// replaced.
    Free { pessimistic: Option<Lock> },
    /// The transaction has prewritten the key already. `min_commit_ts` is zero unless it did so as
    /// an async commit.
    Locked { min_commit_ts: TimeStamp },
    /// The transaction has committed the key already.
    Committed { commit_ts: TimeStamp },
    /// The mutation was only a check.
    Passed,
}

struct NewLock<'a> {
    key: &'a Key,
    lock: Lock,
    /// A value too long for the lock record.
    long_value: Option<Bytes>,
    /// Whether the new lock replaces a pessimistic one.
    replaces_pessimistic: bool,
}

impl NewLock<'_> {
    /// Size of the key and the value.
    fn bytes(&self) -> usize {
        let value = self.long_value.as_ref().or(self.lock.short_value.as_ref());
        self.key.user_len() + value.map_or(0, Bytes::len)
    }
}

impl Prewrite {
    pub(super) fn process(
        &self,
        snapshot: &RegionSnapshot,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        let mut reader = MvccReader::for_keys(snapshot, self.mutations.len());
        let mut new_locks = Vec::new();
        let mut own_min_commit_ts = Some(TimeStamp::ZERO);
        let mut has_own_lock = false;
        let mut locked = Vec::new();
        let mut reply_bytes = 0;
        let mut committed = None;
        let mut failed_check = None;
        let now = self.for_update_ts.max(concurrency.max_ts());
        for mutation in self.last_of_each_key() {
            match self.check(&mut reader, mutation, concurrency)? {
                Ok(KeyCheck::Free { pessimistic }) => {
                    new_locks.push(self.new_lock(mutation, pessimistic, now))
                }
                Ok(KeyCheck::Passed) => {}
                Ok(KeyCheck::Locked { min_commit_ts }) => {
                    has_own_lock = true;
                    own_min_commit_ts = own_min_commit_ts
                        .filter(|_| !min_commit_ts.is_zero())
                        .map(|ts| ts.max(min_commit_ts));
                }
                Ok(KeyCheck::Committed { commit_ts }) => committed = Some(commit_ts),
                Err(KeyError::Locked { key, lock }) => {
                    snapshot.grow_reply(&mut reply_bytes, lock.reply_bytes(&mutation.key))?;
                    locked.push(KeyError::Locked { key, lock });
                }
                // A check leaves no record. If the request is repeated after the commit, the key
                // may have a value by now, and the reply is still the commit.
                Err(error) if mutation.op == MutationOp::CheckNotExists => {
                    failed_check.get_or_insert(error);
                }
                Err(error) => return Ok(Reply::Prewrite(Err(vec![error])).into()),
            }
        }
        if let Some(commit_ts) = committed {
            return Ok(match new_locks.first() {
                None => self.committed(commit_ts),
                Some(NewLock { key, .. }) => {
                    let error = already_committed(self.start_ts, commit_ts, key);
                    Reply::Prewrite(Err(vec![error])).into()
                }
            });
        }
        if let Some(error) = failed_check {
            return Ok(Reply::Prewrite(Err(vec![error])).into());
        }
        if !locked.is_empty() {
            return Ok(Reply::Prewrite(Err(locked)).into());
        }
        // Async commit continues only if all existing locks are async-commit locks.
        let one_pc = self.try_one_pc && !has_own_lock;
        let async_floor = own_min_commit_ts.filter(|_| self.async_commit.is_some());
        if one_pc {
            return self.commit_in_one_phase(&mut reader, new_locks, concurrency);
        }
        Ok(self.lock_keys(new_locks, async_floor, concurrency))
    }

    fn last_of_each_key(&self) -> impl Iterator<Item = &Mutation> {
        let mut last: BTreeMap<&Key, usize> = BTreeMap::new();
        for (at, mutation) in self.mutations.iter().enumerate() {
            last.insert(&mutation.key, at);
        }
        let counts = move |at: usize, key: &Key| last.get(key) == Some(&at);
        self.mutations.iter().enumerate().filter(move |(at, m)| counts(*at, &m.key)).map(|(_, m)| m)
    }

    /// The reply to a request that is repeated after the commit.
    fn committed(&self, commit_ts: TimeStamp) -> Outcome {
        let reply = if self.try_one_pc {
            PrewriteReply { one_pc_commit_ts: commit_ts, ..PrewriteReply::default() }
        } else {
            PrewriteReply { min_commit_ts: commit_ts, ..PrewriteReply::default() }
        };
        Reply::Prewrite(Ok(reply)).into()
    }

    fn new_lock<'a>(
        &self,
        mutation: &'a Mutation,
        pessimistic: Option<Lock>,
        now: TimeStamp,
    ) -> NewLock<'a> {
        let (kind, value) = match &mutation.op {
            MutationOp::Put(value) | MutationOp::Insert(value) => {
                (LockKind::Put, Some(value.clone()))
            }
            MutationOp::Delete => (LockKind::Delete, None),
            MutationOp::Lock | MutationOp::CheckNotExists => (LockKind::Lock, None),
        };
        let ttl_ms = lock_ttl(self.start_ts, self.ttl_ms, now, LIFE_MIN_MS);
        let mut lock = Lock {
            for_update_ts: self.for_update_ts,
            min_commit_ts: self.min_commit_ts,
            txn_size: self.txn_size,
            ..Lock::new(kind, self.primary.clone(), self.start_ts, ttl_ms)
        };
        if let Some(held) = &pessimistic {
            // A heartbeat may have extended the TTL, and a reader may have pushed `min_commit_ts`.
            lock.ttl_ms = lock.ttl_ms.max(held.ttl_ms);
            lock.min_commit_ts = lock.min_commit_ts.max(held.min_commit_ts);
        }
        let is_short = value.as_ref().is_some_and(|value| value.len() <= SHORT_VALUE_BYTES_MAX);
        let (short_value, long_value) = if is_short { (value, None) } else { (None, value) };
        lock.short_value = short_value;
        NewLock {
            key: &mutation.key,
            lock,
            long_value,
            replaces_pessimistic: pessimistic.is_some(),
        }
    }

    /// Inserts memory locks and computes a `min_commit_ts` above all reads that did not see them.
    /// Returns `None`, and removes the memory locks, if it exceeds the client's limit.
    fn min_commit_ts_for(
        &self,
        locks: &mut [NewLock<'_>],
        floor: TimeStamp,
        concurrency: &dyn Concurrency,
    ) -> Option<TimeStamp> {
        for new in locks.iter_mut() {
            new.lock.use_async_commit = true;
            concurrency.insert_memory_lock(new.key, new.lock.clone());
        }
        let max_ts = concurrency.max_ts();
        let least = max_ts.max(self.start_ts).max(self.for_update_ts).next();
        let pushed = locks.iter().map(|new| new.lock.min_commit_ts).max().unwrap_or_default();
        let min_commit_ts = least.max(pushed).max(self.min_commit_ts).max(floor);
        if !self.max_commit_ts.is_zero() && min_commit_ts > self.max_commit_ts {
            for new in locks.iter_mut() {
                new.lock.use_async_commit = false;
                concurrency.remove_memory_lock(new.key);
            }
            return None;
        }
        for new in locks.iter_mut() {
            new.lock.min_commit_ts = min_commit_ts;
            // Reads below `min_commit_ts` need not wait until the commit is applied.
            concurrency.insert_memory_lock(new.key, new.lock.clone());
        }
        Some(min_commit_ts)
    }

    fn commit_in_one_phase(
        &self,
        reader: &mut MvccReader<'_>,
        mut locks: Vec<NewLock<'_>>,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        let Some(commit_ts) = self.min_commit_ts_for(&mut locks, TimeStamp::ZERO, concurrency)
        else {
            return Ok(self.lock_keys(locks, None, concurrency));
        };
        let mut modifies = Modifies::new();
        let mut released = Vec::new();
        for NewLock { key, lock, long_value, replaces_pessimistic } in &locks {
            if let Some(value) = long_value {
                modifies.put_value(key, self.start_ts, value.clone());
            }
            if *replaces_pessimistic {
                released.push(commit_lock(reader, &mut modifies, key, lock, commit_ts)?);
            } else {
                modifies.put_write(key, commit_ts, &write_of(reader, key, lock, commit_ts)?);
            }
        }
        let reply = PrewriteReply { one_pc_commit_ts: commit_ts, ..PrewriteReply::default() };
        let mut done = Done::new(modifies, Reply::Prewrite(Ok(reply))).releasing(released);
        done.memory_locks = locks.iter().map(|new| new.key.clone()).collect();
        Ok(done.into())
    }

    /// Locks the keys. With `async_floor` they are locked as an async commit, whose commit
    /// timestamp is at least that.
    fn lock_keys(
        &self,
        mut locks: Vec<NewLock<'_>>,
        async_floor: Option<TimeStamp>,
        concurrency: &dyn Concurrency,
    ) -> Outcome {
        if let Err(error) = check_lock_bytes(&self.primary, locks.iter().map(NewLock::bytes)) {
            return Reply::Prewrite(Err(vec![error])).into();
        }
        let min_commit_ts = match async_floor {
            // All keys are already locked, so their `min_commit_ts` still holds.
            Some(floor) if locks.is_empty() && !floor.is_zero() => Some(floor),
            Some(floor) => self.min_commit_ts_for(&mut locks, floor, concurrency),
            None => None,
        };
        let mut modifies = Modifies::new();
        let mut memory_locks = Vec::new();
        for NewLock { key, mut lock, long_value, .. } in locks {
            if min_commit_ts.is_some() {
                if key.is_of(&self.primary) {
                    lock.secondaries = self.async_commit.clone().unwrap_or_default();
                }
                memory_locks.push(key.clone());
            }
            if let Some(value) = long_value {
                modifies.put_value(key, self.start_ts, value);
            }
            modifies.put_lock(key, &lock);
        }
        let min_commit_ts = min_commit_ts.unwrap_or_default();
        let reply = PrewriteReply { min_commit_ts, ..PrewriteReply::default() };
        let mut done = Done::new(modifies, Reply::Prewrite(Ok(reply)));
        done.memory_locks = memory_locks;
        done.into()
    }
}
