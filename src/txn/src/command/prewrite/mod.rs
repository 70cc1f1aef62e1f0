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
//!
//! **Guards.** Flotilla's own commits state what they require of each key ([`guard`]), and one of
//! them in one phase validates its other reads here ([`reads`]). They may also wait for a lock
//! ([`crate::wait`]).

mod check;
mod guard;
mod reads;

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::KeyRange;

use super::commit::{commit_lock, write_of};
use super::outcome::{Done, LockWait, Next, Outcome, Repeat, WaitTimeout};
use super::pessimistic_lock::already_committed;
use super::write_size::check_lock_bytes;
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::{Assertion, KeyError};
use crate::modify::Modifies;
use crate::mvcc::MvccReader;
use crate::record::{Identity, Lock, LockKind, SHORT_VALUE_BYTES_MAX, lock_ttl};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::{PrewriteReply, Reply};
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prewrite {
    /// If a key occurs more than once, its last mutation counts.
    pub mutations: Vec<TxnWrite>,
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
    pub checks: Checks,
}

/// What a prewrite of guarded mutations checks besides their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checks {
    /// The identity of the commit, and a timestamp below the commits of all its copies.
    pub identity: Option<(Identity, TimeStamp)>,
    /// What a commit in one phase must find unchanged.
    pub reads: Vec<ReadRange>,
    /// The commit timestamp, once the first run has chosen it.
    pub validating_at: Option<TimeStamp>,
    /// How long the prewrite may wait for its turn at a locked key.
    pub wait: Option<WaitTimeout>,
}

/// Keys that must have no version above `after`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRange {
    pub keys: ReadKeys,
    pub after: TimeStamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadKeys {
    One(Key),
    /// A range of encoded keys.
    Range(KeyRange),
}

/// What a mutation requires of its key. The default requires nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Guard {
    /// The key must have no version above this timestamp.
    pub unchanged_since: Option<TimeStamp>,
    /// The commit timestamp that its value must have, or zero if it must have no value.
    pub version: Option<TimeStamp>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnWrite {
    pub key: Key,
    pub op: MutationOp,
    pub assertion: Assertion,
    /// What a pessimistic transaction requires of the key.
    pub pessimistic_action: PessimisticAction,
    /// Either all mutations of a prewrite have one, or none.
    pub guard: Option<Guard>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MutationOp {
    Put(Bytes),
    /// Put that fails if the key has a value.
    Insert(Bytes),
    Delete,
    /// Put the sum of this amount and the newest value. It needs a guard.
    Add(i64),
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
    /// The guard holds, and the key can be locked above `follows`. `sum` is the result of an add.
    Follows { follows: TimeStamp, sum: Option<Bytes> },
    /// The transaction has prewritten the key already. `min_commit_ts` is zero unless it did so as
    /// an async commit, and `follows` unless it did so with a guard.
    Locked { min_commit_ts: TimeStamp, follows: TimeStamp },
    /// The transaction has committed the key already.
    Committed { commit_ts: TimeStamp },
    /// The mutation was only a check.
    Passed,
}

/// The locks that an earlier copy of the request has written.
#[derive(Clone, Copy, Default)]
struct OwnLocks {
    exist: bool,
    has_two_phase_lock: bool,
    /// The greatest of those of async-commit locks.
    min_commit_ts: TimeStamp,
    follows: TimeStamp,
}

impl OwnLocks {
    fn add(&mut self, min_commit_ts: TimeStamp, follows: TimeStamp) {
        self.exist = true;
        self.has_two_phase_lock |= min_commit_ts.is_zero();
        self.min_commit_ts = self.min_commit_ts.max(min_commit_ts);
        self.follows = self.follows.max(follows);
    }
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
        if let Some(reply) = self.find_copy(&mut reader)? {
            return Ok(reply.into());
        }
        let mut new_locks = Vec::new();
        let mut own = OwnLocks::default();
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
                Ok(KeyCheck::Follows { follows, sum }) => {
                    new_locks.push(self.guarded_lock(mutation, follows, sum, now))
                }
                Ok(KeyCheck::Passed) => {}
                Ok(KeyCheck::Locked { min_commit_ts, follows }) => own.add(min_commit_ts, follows),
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
            return Ok(self.blocked_by(locked));
        }
        self.write(snapshot, &mut reader, new_locks, own, concurrency)
    }

    /// Waits for the first of these locks, or reports them all. The holder of a pessimistic lock
    /// may want any key next, so the client must decide how long it holds its own.
    fn blocked_by(&self, locked: Vec<KeyError>) -> Outcome {
        match (self.checks.wait, locked.first()) {
            (Some(timeout), Some(KeyError::Locked { key, lock })) if !lock.is_pessimistic() => {
                Outcome::Wait(LockWait {
                    key: Key::from_user(key),
                    lock: Lock::clone(lock),
                    start_ts: self.start_ts,
                    tag: Bytes::new(),
                    timeout,
                    locked_reply: Reply::Prewrite(Err(locked)),
                })
            }
            _ => Reply::Prewrite(Err(locked)).into(),
        }
    }

    /// Commits or locks the keys, all of which have passed their checks.
    fn write(
        &self,
        snapshot: &RegionSnapshot,
        reader: &mut MvccReader<'_>,
        new_locks: Vec<NewLock<'_>>,
        own: OwnLocks,
        concurrency: &dyn Concurrency,
    ) -> Result<Outcome, Error> {
        let followed = new_locks.iter().filter(|_| self.is_guarded());
        let follows = followed.map(|new| new.lock.for_update_ts).fold(own.follows, Ord::max);
        let one_pc = self.try_one_pc && !own.exist;
        // Async commit continues only if all existing locks are async-commit locks.
        let is_async = self.async_commit.is_some() && !own.has_two_phase_lock;
        if (one_pc || is_async) && follows > concurrency.max_ts() {
            return Ok(Outcome::Repeat(Repeat::AfterTimestamp));
        }
        let mut outcome = if !one_pc {
            self.lock_keys(new_locks, is_async.then_some(own.min_commit_ts), concurrency)
        } else if self.checks.reads.is_empty() {
            self.commit_in_one_phase(reader, new_locks, concurrency)?
        } else {
            self.commit_with_reads(snapshot, new_locks, concurrency)?
        };
        if let Outcome::Done(Done { next: Next::Reply(Reply::Prewrite(Ok(reply))), .. }) =
            &mut outcome
        {
            reply.follows = follows;
        }
        Ok(outcome)
    }

    pub(super) fn is_guarded(&self) -> bool {
        self.mutations.first().is_some_and(|mutation| mutation.guard.is_some())
    }

    fn last_of_each_key(&self) -> impl Iterator<Item = &TxnWrite> {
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

    fn guarded_lock<'a>(
        &self,
        mutation: &'a TxnWrite,
        follows: TimeStamp,
        sum: Option<Bytes>,
        now: TimeStamp,
    ) -> NewLock<'a> {
        let mut new = self.new_lock(mutation, None, now);
        new.lock.for_update_ts = follows;
        if sum.is_some() {
            new.lock.short_value = sum;
        }
        if mutation.key.is_of(&self.primary) {
            new.lock.identity = self.checks.identity.map(|(identity, _)| identity);
        }
        new
    }

    fn new_lock<'a>(
        &self,
        mutation: &'a TxnWrite,
        pessimistic: Option<Lock>,
        now: TimeStamp,
    ) -> NewLock<'a> {
        let (kind, value) = match &mutation.op {
            MutationOp::Put(value) | MutationOp::Insert(value) => {
                (LockKind::Put, Some(value.clone()))
            }
            MutationOp::Add(_) => (LockKind::Put, None),
            MutationOp::Delete => (LockKind::Delete, None),
            MutationOp::Lock | MutationOp::CheckNotExists => (LockKind::Lock, None),
        };
        let ttl_ms = lock_ttl(self.start_ts, self.ttl_ms, now, LIFE_MIN_MS);
        let mut lock = Lock {
            for_update_ts: self.for_update_ts,
            min_commit_ts: self.min_commit_ts_of_locks(),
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
        self.write_commit(reader, &locks, commit_ts)
    }

    /// Writes commit records in place of `locks`, which exist only in memory.
    fn write_commit(
        &self,
        reader: &mut MvccReader<'_>,
        locks: &[NewLock<'_>],
        commit_ts: TimeStamp,
    ) -> Result<Outcome, Error> {
        let mut modifies = Modifies::new();
        let mut released = Vec::new();
        for NewLock { key, lock, long_value, replaces_pessimistic } in locks {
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
