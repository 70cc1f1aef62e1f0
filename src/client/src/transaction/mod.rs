//! Transactions: the public API. The decisions are made in [`crate::core::txn`].
//!
//! Transactions have snapshot isolation: all reads see the state at the start of the transaction,
//! and of two concurrent transactions that write the same key at most one commits. Optimistic
//! transactions detect conflicts at the commit; pessimistic ones lock each key when they write it.
//! Reads take no locks in either mode. A transaction that depends on a value which others may
//! change has to lock it: see [`Transaction::get_for_update`] and [`Transaction::lock_keys`]. A
//! serializable transaction is an optimistic one whose commit validates all that it has read.
//!
//! A commit with an unknown outcome ends as [`Error::Undetermined`]. A transaction that is dropped
//! before its end is rolled back in the background and reported; see [`Client::on_notice`].
//!
//! All futures may be dropped before their end. An interrupted request for locks releases them in
//! the background; an interrupted rollback, or a commit that has begun to write, is completed
//! there.

mod attempts;
mod chained;
mod full_disk;
mod locks;
mod reserved;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::kvrpcpb::{DiskFullOpt, Mutation, Op};

use self::locks::{LockAttempt, LockHeartbeat};
use crate::client::{Client, check_key, check_value};
use crate::core::breaks::check_snapshot;
use crate::core::route_key::successor;
use crate::core::txn::acquire::{LOCK_TTL, LockRequest};
use crate::core::txn::buffer::Buffer;
use crate::core::txn::commit::{Commit, Plan};
use crate::core::txn::{Command, Execution, ReadSet};
use crate::core::{Instant, Pair};
use crate::error::{Error, Result};
use crate::readers::ReaderKind;
use crate::scanner::ScanOptions;

pub use self::chained::{ChainedCommit, ChainedOutcome};
pub use attempts::TxnFuture;
pub(crate) use attempts::{Attempts, note_waiting};
pub use full_disk::SpaceOutcome;
pub use snapshot::{Snapshot, TransactionScanner};

/// When a transaction locks the keys it writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Keys are locked by the commit, which fails if another transaction has written one of them
    /// since the start. This suits workloads with few conflicts.
    #[default]
    Optimistic,
    /// Each key is locked when it is written, which waits for other transactions. This suits
    /// workloads with many conflicts.
    Pessimistic,
}

/// How a transaction locks and commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnOptions {
    /// When keys are locked.
    pub mode: Mode,
    /// Return from a commit with few keys when all are prewritten, which saves a round trip.
    pub async_commit: bool,
    /// Commit in one phase if all keys lie in one region, which saves two round trips.
    pub one_pc: bool,
}

impl Default for TxnOptions {
    fn default() -> TxnOptions {
        TxnOptions { mode: Mode::Optimistic, async_commit: true, one_pc: true }
    }
}

impl TxnOptions {
    /// Options for an optimistic transaction.
    pub fn optimistic() -> TxnOptions {
        TxnOptions::default()
    }

    /// Options for a pessimistic transaction.
    pub fn pessimistic() -> TxnOptions {
        TxnOptions { mode: Mode::Pessimistic, ..TxnOptions::default() }
    }

    /// Turns async commit and one-phase commit off, so that every commit has two phases.
    pub fn two_phase(self) -> TxnOptions {
        TxnOptions { async_commit: false, one_pc: false, ..self }
    }
}

/// A running transaction. End it with [`Transaction::commit`] or [`Transaction::rollback`].
#[derive(Debug)]
#[must_use = "a transaction that is dropped is rolled back"]
pub struct Transaction {
    snapshot: Snapshot,
    options: TxnOptions,
    disk_full_opt: DiskFullOpt,
    began: Instant,
    buffer: Buffer,
    /// What was read; `None` if the commit checks nothing of it.
    reads: Option<Mutex<ReadSet>>,
    is_serializable: bool,
    /// Keys with a pessimistic lock.
    locked: BTreeSet<Bytes>,
    /// Earliest timestamp at which a key of `locked` was locked.
    first_locked_at: Option<u64>,
    /// Latest timestamp at which a key of `locked` was locked.
    for_update_ts: u64,
    /// The primary key, once there is a pessimistic lock.
    primary: Option<Bytes>,
    heartbeat: Option<LockHeartbeat>,
    /// The last request for locks has failed with a conflict, so a new transaction may succeed.
    conflicted: bool,
    /// The commit timestamp need only be above this one, so the commit asks for no other bound.
    commit_bound: Option<u64>,
    ended: bool,
}

impl Client {
    /// Begins a transaction. It sees everything that was committed before this call.
    pub async fn begin(&self, options: TxnOptions) -> Result<Transaction> {
        Ok(self.begin_at(self.timestamp().await?, options))
    }

    /// Begins a transaction whose commit fails if anything that it has read has changed.
    pub(crate) async fn begin_serializable(&self) -> Result<Transaction> {
        let mut txn = self.begin(TxnOptions::optimistic()).await?;
        txn.is_serializable = true;
        Ok(txn)
    }

    fn begin_at(&self, start_ts: u64, options: TxnOptions) -> Transaction {
        Transaction {
            snapshot: self.snapshot_for(ReaderKind::Transaction, start_ts),
            options,
            disk_full_opt: DiskFullOpt::NotAllowedOnFull,
            began: self.driver.now(),
            buffer: Buffer::default(),
            reads: Some(Mutex::default()),
            is_serializable: false,
            locked: BTreeSet::new(),
            first_locked_at: None,
            for_update_ts: 0,
            primary: None,
            heartbeat: None,
            conflicted: false,
            commit_bound: None,
            ended: false,
        }
    }

    /// Runs commands of a transaction.
    async fn execute(&self, commands: Vec<Command>) -> Result<()> {
        let Client { driver, settings } = self;
        let deadline = driver.deadline(settings);
        let execution = Execution::new(commands, 0, settings, deadline);
        driver.drive(execution, settings, deadline).await.result.map(drop)
    }

    fn execute_in_background(&self, commands: Vec<Command>) {
        if commands.is_empty() {
            return;
        }
        let client = self.clone();
        self.driver.transport.background.start(async move {
            // On an error other clients resolve the remaining locks.
            let _ = client.execute(commands).await;
        });
    }
}

impl Transaction {
    /// The start timestamp: all reads are at this timestamp. It also identifies the transaction in
    /// error messages.
    pub fn start_ts(&self) -> u64 {
        self.snapshot.timestamp()
    }

    /// Whether the transaction is optimistic or pessimistic.
    pub fn mode(&self) -> Mode {
        self.options.mode
    }

    /// Sets the time budget of the following calls, which is that of the client at first.
    pub fn set_budget(&mut self, budget: Duration) {
        self.snapshot.set_budget(budget);
    }

    /// Number of keys that were written or locked.
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Whether no key was written or locked.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Lets the commit succeed although the transaction has read across a break in history. The
    /// caller must check [`Client::breaks`].
    pub fn ignore_breaks(&mut self) {
        self.reads = None;
    }

    fn note_reads(&self, keys: &[Bytes]) {
        if let Some(reads) = &self.reads {
            let mut reads = reads.lock();
            keys.iter().for_each(|key| reads.add_key(key));
        }
    }

    fn note_range(&self, start: &[u8], end: &[u8]) {
        if let Some(reads) = &self.reads {
            // The copies do not keep a whole response in memory.
            reads.lock().add_range(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        }
    }

    /// Reads a key: the transaction's own write, or else the value at its start.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>> {
        let key = key.into();
        if let Some(own) = self.buffer.get(&key) {
            return Ok(own);
        }
        let value = self.snapshot.get(key.clone()).await?;
        self.note_reads(&[key]);
        Ok(value)
    }

    /// Whether a key exists.
    pub async fn key_exists(&self, key: impl Into<Bytes>) -> Result<bool> {
        self.get(key).await.map(|value| value.is_some())
    }

    /// Reads several keys. Returns those that exist, in the order of `keys`.
    pub async fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        let (own, others): (Vec<Bytes>, Vec<Bytes>) =
            keys.iter().cloned().partition(|key| self.buffer.get(key).is_some());
        let mut found = BTreeMap::from_iter(self.snapshot.batch_get(others.clone()).await?);
        self.note_reads(&others);
        for key in own {
            if let Some(Some(value)) = self.buffer.get(&key) {
                found.insert(key, value);
            }
        }
        Ok(keys.into_iter().filter_map(|key| found.get(&key).cloned().map(|v| (key, v))).collect())
    }

    /// Scans a range. The transaction's own writes are included.
    pub fn scan(&self, options: ScanOptions) -> TransactionScanner<'_> {
        TransactionScanner::new(&self.snapshot, Some(self), options)
    }

    /// Reads a key and locks it. In a pessimistic transaction no other transaction can write the
    /// key until this one ends, and the result is the latest value, which may be newer than the
    /// snapshot. In an optimistic one the commit fails if another transaction has written the key.
    pub async fn get_for_update(&mut self, key: impl Into<Bytes>) -> Result<Option<Bytes>> {
        let pairs = self.batch_get_for_update(vec![key.into()]).await?;
        Ok(pairs.into_iter().next().map(|(_, value)| value))
    }

    /// Like [`Transaction::get_for_update`], for several keys. Returns those that exist, in the
    /// order of `keys`.
    pub async fn batch_get_for_update(&mut self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        keys.iter().try_for_each(|key| check_key(key))?;
        let mut values = match self.options.mode {
            Mode::Optimistic => {
                self.note_reads(&keys);
                self.snapshot.batch_get(keys.clone()).await?.into_iter().collect()
            }
            Mode::Pessimistic => self.acquire(&keys, false, true).await?,
        };
        for key in &keys {
            match self.buffer.get(key) {
                Some(Some(own)) => drop(values.insert(key.clone(), own)),
                Some(None) => drop(values.remove(key)),
                None => {}
            }
            self.buffer.lock(key.clone())?;
        }
        let found = |key: Bytes| values.get(&key).cloned().map(|value| (key, value));
        Ok(keys.into_iter().filter_map(found).collect())
    }

    /// Locks keys like [`Transaction::get_for_update`], without reading them.
    pub async fn lock_keys(&mut self, keys: Vec<Bytes>) -> Result<()> {
        keys.iter().try_for_each(|key| check_key(key))?;
        self.lock_if_pessimistic(&keys).await?;
        keys.into_iter().try_for_each(|key| self.buffer.lock(key))
    }

    /// Sets the value of a key.
    pub async fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<()> {
        let key = key.into();
        let value = value.into();
        check_key(&key).and_then(|()| check_value(&value))?;
        self.lock_if_pessimistic(std::slice::from_ref(&key)).await?;
        self.buffer.put(key, value)
    }

    /// Sets the value of a key that must not exist. Otherwise the error is
    /// [`Error::AlreadyExists`]: returned here in a pessimistic transaction, and by the commit in
    /// an optimistic one.
    pub async fn insert(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<()> {
        let key = key.into();
        let value = value.into();
        check_key(&key).and_then(|()| check_value(&value))?;
        if self.options.mode == Mode::Optimistic {
            if self.is_serializable {
                // The commit depends on the absence of the key, even if it is deleted again.
                self.note_reads(std::slice::from_ref(&key));
            }
            return self.buffer.insert(key, value);
        }
        match self.buffer.get(&key) {
            Some(Some(_)) => return Err(Error::AlreadyExists { key }),
            Some(None) => {}
            None => {
                // If an earlier request has locked the key, a store does not check again that it is
                // absent, but returns its value.
                let found = self.acquire(std::slice::from_ref(&key), true, true).await?;
                if !found.is_empty() {
                    return Err(Error::AlreadyExists { key });
                }
            }
        }
        self.buffer.put(key, value)
    }

    /// Removes a key. It is no error if the key does not exist.
    pub async fn delete(&mut self, key: impl Into<Bytes>) -> Result<()> {
        let key = key.into();
        check_key(&key)?;
        self.lock_if_pessimistic(std::slice::from_ref(&key)).await?;
        self.buffer.delete(key)
    }

    async fn lock_if_pessimistic(&mut self, keys: &[Bytes]) -> Result<()> {
        if self.options.mode == Mode::Optimistic {
            return Ok(());
        }
        let unlocked = keys.iter().filter(|key| !self.locked.contains(*key)).cloned();
        let unlocked: Vec<Bytes> = unlocked.collect();
        self.acquire(&unlocked, false, false).await.map(drop)
    }

    /// Takes pessimistic locks. With `absent` it fails if a key exists; with `values` it returns
    /// the values of the keys.
    async fn acquire(
        &mut self,
        keys: &[Bytes],
        absent: bool,
        values: bool,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        let keys: BTreeSet<Bytes> = keys.iter().cloned().collect();
        let Some(first) = keys.first().cloned() else { return Ok(BTreeMap::new()) };
        let request = LockRequest {
            start_ts: self.start_ts(),
            primary: self.primary.clone().unwrap_or(first),
            keys: keys.iter().cloned().collect(),
            absent,
            values,
            lock_ttl_ms: self.ttl_ms(LOCK_TTL),
            first: self.primary.is_none(),
        };
        let client = self.snapshot.client();
        let primary = request.primary.clone();
        let start_heartbeat = || LockHeartbeat::start(client, &primary, self.start_ts(), LOCK_TTL);
        let heartbeat = self.primary.is_none().then(start_heartbeat);
        match LockAttempt::new(client, request, &self.locked, self.snapshot.deadline())
            .acquire()
            .await
        {
            Ok(acquired) => {
                self.first_locked_at.get_or_insert(acquired.for_update_ts);
                self.for_update_ts = self.for_update_ts.max(acquired.for_update_ts);
                self.conflicted = false;
                self.locked.extend(keys);
                if self.primary.is_none() {
                    self.heartbeat = heartbeat;
                    self.primary = Some(primary);
                    // Its locks hold the safe point back now. Unlike a barrier, they let an
                    // administrator end the transaction.
                    self.snapshot.reader.leave();
                }
                Ok(acquired.values)
            }
            Err(error) => {
                self.conflicted = error.is_conflict();
                Err(error)
            }
        }
    }

    /// Time to live, counted from the start of the transaction, of a lock that should live for
    /// `ttl` from now on.
    fn ttl_ms(&self, ttl: Duration) -> u64 {
        let age = self.snapshot.client().driver.now().since(self.began);
        u64::try_from((age + ttl).as_millis()).unwrap_or(u64::MAX)
    }

    /// Commits all writes atomically. Returns the commit timestamp, or the start timestamp if there
    /// are no writes. It fails if the transaction has read or locked keys whose history has been
    /// [broken](Error::is_history_break) since, even if it writes nothing.
    ///
    /// If the future is dropped, the outcome is unknown: the commit may go on in the background.
    pub async fn commit(mut self) -> Result<u64> {
        self.finish().await
    }

    async fn finish(&mut self) -> Result<u64> {
        let reads = self.reads.take().map(Mutex::into_inner);
        let history = match &reads {
            Some(reads) => self.check_history(reads).await,
            None => Ok(()),
        };
        self.ended = true;
        let pessimistic = self.options.mode == Mode::Pessimistic;
        if history.is_err() || self.buffer.is_empty() || (pessimistic && self.buffer.only_locks()) {
            self.heartbeat = None;
            self.release_in_background();
            return history.map(|()| self.start_ts());
        }
        let validated = reads.filter(|_| self.is_serializable).unwrap_or_default();
        let primary = match self.primary.clone() {
            Some(primary) => primary,
            None => self.buffer.primary().expect("there are writes"),
        };
        let ttl = commit_ttl(self.buffer.size_bytes()).max(match pessimistic {
            true => LOCK_TTL,
            false => Duration::ZERO,
        });
        let plan = Plan {
            start_ts: self.start_ts(),
            primary,
            mutations: self.mutations(),
            locked: self.locked.clone(),
            for_update_ts: self.for_update_ts,
            lock_ttl_ms: self.ttl_ms(ttl),
            async_commit: self.options.async_commit,
            one_pc: self.options.one_pc,
        };
        let client = self.snapshot.client();
        let deadline = self.snapshot.deadline();
        let lock = PrimaryLock { key: plan.primary.clone(), start_ts: plan.start_ts, ttl };
        let mut machine =
            Commit::with_options(plan, validated, self.disk_full_opt, &client.settings, deadline);
        if let Some(bound) = self.commit_bound {
            machine.set_bound(bound);
        }
        let commit = commit(client.clone(), machine, deadline, lock, self.heartbeat.take());
        client.driver.transport.background.run_to_end(commit).await
    }

    /// Reads do not look for breaks, so that they need no scheduler. The commit does that for them.
    async fn check_history(&self, reads: &ReadSet) -> Result<()> {
        if reads.is_empty() && self.locked.is_empty() {
            return Ok(());
        }
        let client = self.snapshot.client_until_deadline();
        let Some(breaks) = client.breaks_since(self.start_ts()).await? else { return Ok(()) };
        reads.check_history(&breaks, self.start_ts())?;

        // A lock reads the newest value, so only a later break concerns it. That removes the lock.
        let Some(locked_at) = self.first_locked_at else { return Ok(()) };
        let check = |key: &Bytes| check_snapshot(&breaks, locked_at, key, &successor(key));
        self.locked.iter().try_for_each(check)
    }

    /// The buffered writes, and a lock mutation for each locked key that is not in the buffer
    /// (because the buffer was full).
    fn mutations(&self) -> Vec<Mutation> {
        let mut mutations = self.buffer.mutations();
        let written: BTreeSet<Bytes> = mutations.iter().map(|m| m.key.clone()).collect();
        for key in self.locked.difference(&written) {
            let op = Op::Lock as i32;
            let key = key.clone();
            mutations.push(Mutation { op, key, ..Mutation::default() });
        }
        mutations
    }

    /// Rolls the transaction back. After an error its locks remain until they expire.
    pub async fn rollback(mut self) -> Result<()> {
        self.roll_back().await
    }

    async fn roll_back(&mut self) -> Result<()> {
        self.ended = true;
        self.heartbeat = None;
        let Some(command) = self.release_command() else { return Ok(()) };
        let client = self.snapshot.client().clone();
        let background = Arc::clone(&client.driver.transport.background);
        background.run_to_end(async move { client.execute(vec![command]).await }).await
    }

    /// Releases all pessimistic locks. They may be newer than `for_update_ts`: a failed request may
    /// have renewed them.
    fn release_command(&self) -> Option<Command> {
        let keys: Vec<Bytes> = self.locked.iter().cloned().collect();
        let release = || Command::pessimistic_rollback(keys.clone(), self.start_ts(), u64::MAX);
        (!keys.is_empty()).then(release)
    }

    fn release_in_background(&self) {
        self.snapshot.client().execute_in_background(self.release_command().into_iter().collect());
    }
}

/// The lock that the heartbeats of a commit extend.
struct PrimaryLock {
    key: Bytes,
    start_ts: u64,
    /// How long it lives without a heartbeat.
    ttl: Duration,
}

/// Commits a transaction, and starts the commands for which the caller need not wait. A pessimistic
/// transaction has its `heartbeat` already.
async fn commit(
    client: Client,
    machine: Commit,
    deadline: Instant,
    lock: PrimaryLock,
    heartbeat: Option<LockHeartbeat>,
) -> Result<u64> {
    let committing = client.driver.drive(machine, &client.settings, deadline);
    let ended = match heartbeat {
        Some(_heartbeat) => committing.await,
        None => {
            LockHeartbeat::during(committing, &client, &lock.key, lock.start_ts, lock.ttl).await
        }
    };
    client.execute_in_background(ended.background);
    ended.result
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if self.ended || (self.buffer.is_empty() && self.locked.is_empty()) {
            return;
        }
        let start_ts = self.start_ts();
        let keys = self.buffer.len().max(self.locked.len());
        let message = format!(
            "the transaction {start_ts} was dropped with {keys} keys written or locked; it is rolled back"
        );
        self.snapshot.client().driver.transport.background.notice(&message);
        self.release_in_background();
    }
}

/// Time to live of the locks of a commit: long enough for the second phase of a large transaction.
fn commit_ttl(bytes: usize) -> Duration {
    const TTL_MIN: Duration = Duration::from_secs(3);
    const MS_PER_MIB: u64 = 1_000;
    let growth = Duration::from_millis((bytes as u64 >> 20) * MS_PER_MIB);
    (TTL_MIN + growth).min(LOCK_TTL)
}
