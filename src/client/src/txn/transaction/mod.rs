//! Transactions: the public API. The decisions are made in `core::txn`.
//!
//! Reads see the state at the start of the transaction, and take no locks. The commit validates
//! them, unless the [`Mode`] is snapshot isolation. A pessimistic transaction locks each key when
//! it writes it. If it has read the key before, it validates that read as soon as it has the lock.
//!
//! A commit with an unknown outcome ends as [`Error::Undetermined`]. A transaction that is dropped
//! before its end is rolled back in the background and reported; see [`Client::on_notice`].
//!
//! All futures may be dropped before their end. An interrupted request for locks releases them in
//! the background; an interrupted rollback, or a commit that has begun to write, is completed
//! there.

mod attempts;
mod full_disk;
mod guarded;
mod history;
mod locks;
mod options;
mod reserved;
mod rows;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use proto::kvrpcpb::{DiskFullOpt, Mutation, Op};

use self::history::HistoryCheck;
use self::locks::{LockAttempt, LockHeartbeat};
use super::acquire::LockRequest;
use super::buffer::Buffer;
use super::commit::{Commit, Plan};
use crate::client::Client;
use crate::core::arguments::{check_key, check_value};
use crate::core::{Instant, Pair, Settings};
use crate::error::{Error, Result};
use crate::key_value::{KeyValue, all_owned, named, owned};
use crate::readers::ReaderKind;
use crate::region::machine_run::MachineRun;
use crate::scanner::ScanOptions;
use crate::txn::{Answer, Command, Execution, Machine, ReadSet};

pub(crate) use attempts::{Attempts, note_waiting};
pub use full_disk::SpaceOutcome;
pub use options::{Mode, TxnOptions};
pub use rows::{Keys, PageOptions, RowPage};
pub use snapshot::Snapshot;
pub(crate) use snapshot::TransactionScanner;

/// A running transaction. It reads the state at its start together with its own writes, which
/// others see only after the commit.
#[derive(Debug)]
#[must_use = "a transaction that is dropped is rolled back"]
pub struct Transaction {
    snapshot: Snapshot,
    options: TxnOptions,
    disk_full_opt: DiskFullOpt,
    began: Instant,
    buffer: Buffer,
    /// What was read at the start timestamp. It stays empty if the commit checks nothing of it.
    reads: Mutex<ReadSet>,
    checks_breaks: bool,
    /// Keys with a pessimistic lock.
    locked: BTreeSet<Bytes>,
    /// Keys of `locked` that were read before, and were found unchanged when they were locked.
    validated: BTreeSet<Bytes>,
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
    #[doc(hidden)]
    pub async fn begin(&self, options: TxnOptions) -> Result<Transaction> {
        Ok(self.begin_at(self.timestamp().await?, options))
    }

    fn begin_at(&self, start_ts: u64, options: TxnOptions) -> Transaction {
        Transaction {
            snapshot: self.snapshot_for(ReaderKind::Transaction, start_ts),
            options,
            disk_full_opt: DiskFullOpt::NotAllowedOnFull,
            began: self.now(),
            buffer: Buffer::default(),
            reads: Mutex::default(),
            checks_breaks: true,
            locked: BTreeSet::new(),
            validated: BTreeSet::new(),
            first_locked_at: None,
            for_update_ts: 0,
            primary: None,
            heartbeat: None,
            conflicted: false,
            commit_bound: None,
            ended: false,
        }
    }

    /// Runs commands as a writer, which waits for the locks of live transactions.
    #[doc(hidden)]
    pub async fn execute(&self, commands: Vec<Command>) -> Result<Vec<(Command, Answer)>> {
        let driver: &Client = self;
        let settings = &driver.settings;
        let deadline = driver.deadline();
        let execution = Execution::new(commands, 0, settings, deadline);
        driver.drive(execution, settings, deadline).await.result
    }

    fn execute_in_background(&self, commands: Vec<Command>) {
        if commands.is_empty() {
            return;
        }
        let client = self.clone();
        self.shared.background.start(async move {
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

    /// The mode in which the transaction was begun.
    pub fn mode(&self) -> Mode {
        self.options.mode
    }

    fn is_serializable(&self) -> bool {
        self.options.mode != Mode::SnapshotIsolation
    }

    /// Sets the timeout of the following calls. Within [`transact`](crate::Database::transact),
    /// they also end with the timeout of that call.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.snapshot.set_timeout(timeout);
    }

    /// Number of keys that were written or locked.
    pub fn key_count(&self) -> usize {
        self.buffer.len()
    }

    /// The primary key of the pessimistic locks, and the latest timestamp at which one was taken.
    #[doc(hidden)]
    pub fn pessimistic_primary(&self) -> Option<(&Bytes, u64)> {
        Some((self.primary.as_ref()?, self.for_update_ts))
    }

    /// Lets the commit succeed although the transaction has read across a break in history. The
    /// caller must check [`Client::breaks`].
    pub fn ignore_breaks(&mut self) {
        self.checks_breaks = false;
    }

    /// The set of reads, if the commit checks it.
    fn checked_reads(&self) -> Option<&Mutex<ReadSet>> {
        (self.checks_breaks || self.is_serializable()).then_some(&self.reads)
    }

    fn note_reads(&self, keys: &[Bytes]) {
        if let Some(reads) = self.checked_reads() {
            let mut reads = reads.lock();
            keys.iter().for_each(|key| reads.add_key(key));
        }
    }

    fn note_range(&self, start: &[u8], end: &[u8]) {
        if let Some(reads) = self.checked_reads() {
            reads.lock().add_range(start, end);
        }
    }

    /// Reads a key: the transaction's own write, or the value that it has locked, or else the value
    /// at its start.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.get_owned(owned(key)).await
    }

    /// Like [`Transaction::get`], without copying the key.
    #[doc(hidden)]
    pub async fn get_owned(&self, key: Bytes) -> Result<Option<Bytes>> {
        if let Some(own) = self.buffer.get(&key) {
            return Ok(own);
        }
        if self.locked.contains(&key) {
            return Ok(self.read_locked(vec![key]).await?.pop().map(|(_, value)| value));
        }
        let value = self.snapshot.get_owned(key.clone()).await?;
        self.note_reads(&[key]);
        Ok(value)
    }

    /// Reads keys with a pessimistic lock. They cannot change, so they need no validation.
    fn read_locked(&self, keys: Vec<Bytes>) -> BoxFuture<'static, Result<Vec<Pair>>> {
        let snapshot = self.snapshot.as_of(self.for_update_ts);
        Box::pin(async move { snapshot.batch_get(keys).await })
    }

    /// Reads several keys, and returns those that exist, in the order of `keys`.
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<KeyValue>>> + Send {
        let keys = all_owned(keys);
        async { self.batch_get(keys).await.map(named) }
    }

    /// Like [`Transaction::get_many`], without copying the keys.
    #[doc(hidden)]
    pub async fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        let (own, others): (Vec<Bytes>, Vec<Bytes>) =
            keys.iter().cloned().partition(|key| self.buffer.get(key).is_some());
        let (locked, others): (Vec<Bytes>, Vec<Bytes>) =
            others.into_iter().partition(|key| self.locked.contains(key));
        let mut found = BTreeMap::from_iter(self.snapshot.batch_get(others.clone()).await?);
        self.note_reads(&others);
        if !locked.is_empty() {
            found.extend(self.read_locked(locked).await?);
        }
        for key in own {
            if let Some(Some(value)) = self.buffer.get(&key) {
                found.insert(key, value);
            }
        }
        Ok(keys.into_iter().filter_map(|key| found.get(&key).cloned().map(|v| (key, v))).collect())
    }

    pub(crate) fn scanner(&self, options: &ScanOptions) -> TransactionScanner<'_> {
        TransactionScanner::new(&self.snapshot, Some(self), options)
    }

    /// Reads a key and locks it. In a pessimistic transaction no other transaction can write the
    /// key until this one ends, and the result is the latest value, which may be newer than the
    /// snapshot. If the key was read before and has changed, the call fails with a conflict. In the
    /// other modes the commit fails if another transaction has written the key.
    pub async fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let pairs = self.batch_get_for_update(vec![owned(key)]).await?;
        Ok(pairs.into_iter().next().map(|(_, value)| value))
    }

    /// Like [`Transaction::get_for_update`], for several keys. Returns those that exist, in the
    /// order of `keys`.
    pub fn get_many_for_update(
        &mut self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<KeyValue>>> + Send {
        let keys = all_owned(keys);
        async { self.batch_get_for_update(keys).await.map(named) }
    }

    /// Like [`Transaction::get_many_for_update`], without copying the keys.
    #[doc(hidden)]
    pub async fn batch_get_for_update(&mut self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        keys.iter().try_for_each(|key| check_key(key))?;
        let mut values = match self.options.mode {
            Mode::Serializable | Mode::SnapshotIsolation => {
                self.note_reads(&keys);
                self.snapshot.batch_get(keys.clone()).await?.into_iter().collect()
            }
            Mode::Pessimistic => self.acquire(&keys, true).await?,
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
    pub async fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.write(owned(key), Some(owned(value))).await
    }

    /// Removes a key. It is no error if the key does not exist.
    pub async fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.write(owned(key), None).await
    }

    /// Sets a value without copying it, or with `None` removes the key.
    #[doc(hidden)]
    pub async fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        check_key(&key).and(value.as_deref().map_or(Ok(()), check_value))?;
        self.lock_if_pessimistic(std::slice::from_ref(&key)).await?;
        match value {
            Some(value) => self.buffer.put(key, value),
            None => self.buffer.delete(key),
        }
    }

    /// Sets the value of a key that must not exist. Otherwise the error is
    /// [`Error::AlreadyExists`]: returned here in a pessimistic transaction, and by the commit in
    /// an optimistic one.
    pub async fn insert(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.insert_owned(owned(key), owned(value)).await
    }

    /// Like [`Transaction::insert`], without copying the pair.
    #[doc(hidden)]
    pub async fn insert_owned(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        check_key(&key).and_then(|()| check_value(&value))?;
        if self.options.mode != Mode::Pessimistic {
            if self.is_serializable() {
                // The commit depends on the absence of the key, even if it is deleted again.
                self.note_reads(std::slice::from_ref(&key));
            }
            return self.buffer.insert(key, value);
        }
        // An existing key stays locked too, because the transaction may go on and depend on it.
        let existing = match self.buffer.get(&key) {
            Some(own) => own,
            None => self.get_for_update(&key).await?,
        };
        if existing.is_some() {
            return Err(Error::AlreadyExists { key });
        }
        self.buffer.put(key, value)
    }

    async fn lock_if_pessimistic(&mut self, keys: &[Bytes]) -> Result<()> {
        if self.options.mode != Mode::Pessimistic {
            return Ok(());
        }
        let unlocked = keys.iter().filter(|key| !self.locked.contains(*key)).cloned();
        let unlocked: Vec<Bytes> = unlocked.collect();
        self.acquire(&unlocked, false).await.map(drop)
    }

    /// Takes pessimistic locks. With `values` it returns the values of the keys.
    async fn acquire(&mut self, keys: &[Bytes], values: bool) -> Result<BTreeMap<Bytes, Bytes>> {
        let keys: BTreeSet<Bytes> = keys.iter().cloned().collect();
        let Some(first) = keys.first().cloned() else { return Ok(BTreeMap::new()) };
        let reads = self.reads.get_mut();
        let read = keys.difference(&self.validated).filter(|key| reads.contains(key));
        let read: Vec<Bytes> = read.cloned().collect();
        let lock_ttl = self.snapshot.client().settings.lock_ttl;
        let request = LockRequest {
            start_ts: self.start_ts(),
            primary: self.primary.clone().unwrap_or(first),
            keys: keys.iter().cloned().collect(),
            read: read.clone(),
            values,
            lock_ttl_ms: self.ttl_ms(lock_ttl),
            first: self.primary.is_none(),
        };
        let client = self.snapshot.client();
        let primary = request.primary.clone();
        let start_heartbeat = || LockHeartbeat::start(client, &primary, self.start_ts(), lock_ttl);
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
                self.validated.extend(read);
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
        let age = self.snapshot.client().now().since(self.began);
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
        let reads = std::mem::take(self.reads.get_mut());
        let history_check = self.history_check(&reads);
        let history = match &history_check {
            Some(check) => check.before_commit().await,
            None => Ok(()),
        };
        self.ended = true;
        let pessimistic = self.options.mode == Mode::Pessimistic;
        let mut unvalidated = if self.is_serializable() { reads } else { ReadSet::default() };
        self.validated.iter().for_each(|key| unvalidated.remove_lone_key(key));
        // A lock shows the newest value, which must fit what was read at the start.
        let only_releases = pessimistic && self.buffer.only_locks() && unvalidated.is_empty();
        if history.is_err() || self.buffer.is_empty() || only_releases {
            self.heartbeat = None;
            self.release_in_background();
            return history.map(|()| self.start_ts());
        }
        let primary = match self.primary.clone() {
            Some(primary) => primary,
            None => self.buffer.primary().expect("there are writes"),
        };
        let settings = self.snapshot.client().settings;
        let ttl = commit_ttl(&settings, self.buffer.size_bytes()).max(match pessimistic {
            true => settings.lock_ttl,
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
            Commit::with_options(plan, unvalidated, self.disk_full_opt, &client.settings, deadline);
        if let Some(bound) = self.commit_bound {
            machine.set_bound(bound);
        }
        let run = MachineRun::new(client, machine, &client.settings, deadline)
            .with_timestamp_check(history_check.map(|check| Arc::new(check) as _));
        let commit = commit(client.clone(), run, lock, self.heartbeat.take());
        client.shared.background.run_to_end(commit).await
    }

    /// Returns `None` if no break can concern the transaction.
    fn history_check(&self, reads: &ReadSet) -> Option<HistoryCheck> {
        if !self.checks_breaks || (reads.is_empty() && self.locked.is_empty()) {
            return None;
        }
        Some(HistoryCheck {
            client: self.snapshot.client_until_deadline(),
            start_ts: self.start_ts(),
            reads: reads.clone(),
            locks: self.first_locked_at.map(|locked_at| (self.locked.clone(), locked_at)),
        })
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
        let release = async move { client.execute(vec![command]).await.map(drop) };
        self.snapshot.client().shared.background.run_to_end(release).await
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
    mut run: MachineRun<Commit>,
    lock: PrimaryLock,
    heartbeat: Option<LockHeartbeat>,
) -> Result<u64> {
    let committing = run.until_done();
    match heartbeat {
        Some(_heartbeat) => committing.await,
        None => {
            LockHeartbeat::during(committing, &client, &lock.key, lock.start_ts, lock.ttl).await
        }
    }
    let ended = run.into_parts().0.finish();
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
        self.snapshot.client().shared.background.notice(&message);
        self.release_in_background();
    }
}

/// Time to live of the locks of a commit: long enough for the second phase of a large transaction.
fn commit_ttl(settings: &Settings, bytes: usize) -> Duration {
    const MS_PER_MIB: u64 = 1_000;
    let growth = Duration::from_millis((bytes as u64 >> 20) * MS_PER_MIB);
    (settings.commit_lock_ttl + growth).min(settings.lock_ttl)
}
