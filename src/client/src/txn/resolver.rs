//! Resolves locks of other transactions, if their outcome is known or they have expired.
//!
//! Steps for each transaction:
//! 1. Get a timestamp. Locks that have expired by it have expired for every client.
//! 2. Get the status of the transaction from its primary (`CheckTxnStatus`), which also rolls it
//!    back if it has expired.
//! 3. For an expired async commit, check the secondary locks. If all exist, the transaction is
//!    committed at the largest of their `min_commit_ts`; if one is missing, it is rolled back and
//!    can never commit.
//! 4. Commit or remove the locks that were met.
//!
//! Invariants:
//! 1. No lock is resolved before the outcome is known from the primary, or from all locks of an
//!    async commit.
//! 2. A pessimistic lock does not tell the outcome of its transaction: it is released, and no
//!    outcome is cached.
//! 3. Live transactions are not touched. A reader may ignore those that will commit above its
//!    timestamp.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use proto::codec::encode;
use proto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, LockInfo, ResolveLockRequest,
};

use super::key_error::{KeyErrorKind, classify_key_error, is_pessimistic, still_locked};
use super::machine::{Machine, Next, Task, TaskId, TaskOutput};
use super::region_fanout::{FanoutEvent, RegionFanout, undetermined_as_timeout};
use crate::core::state::Core;
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::core::txn_status::TxnStatus;
use crate::error::{Error, Result};
use crate::timestamp::physical_ms;

/// A transaction with fewer locks in a region is resolved key by key; for a larger one the region
/// scans all its locks.
const SMALL_TXN_KEYS: u64 = 16;

/// The result of resolving locks.
#[derive(Debug, Default)]
pub struct Resolution {
    /// A lock of the oldest live transaction, if any. The caller has to back off before it retries.
    pub live: Option<LockInfo>,
    /// Live transactions that will commit above the reader's timestamp.
    pub pushed: Vec<u64>,
}

/// State machine that resolves locks.
#[derive(Debug)]
pub struct Resolver {
    /// Timestamp of a reader: live transactions are made to commit above it. 0 for writers.
    caller_start_ts: u64,
    budget: Duration,
    txns: BTreeMap<u64, TxnLocks>,
    current_ts: Option<u64>,
    timestamp_task: Option<TaskId>,
    live: Option<LockInfo>,
    pushed: Vec<u64>,
    failure: Option<Error>,
}

/// The conflicting locks of one transaction.
#[derive(Debug)]
struct TxnLocks {
    locks: Vec<LockInfo>,
    fanout: RegionFanout,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Not started.
    New,
    /// Getting the status from the primary.
    Status { rollback_if_not_exist: bool },
    /// Checking the secondary locks of an async commit.
    Secondaries { primary: LockInfo, missing: usize, committed: Option<u64>, min_commit_ts: u64 },
    /// The outcome is known; committing or removing the locks.
    Resolving,
}

impl Resolver {
    /// Resolves these locks for a reader at `caller_start_ts`, or for a writer (0).
    pub fn new(mut locks: Vec<LockInfo>, caller_start_ts: u64, budget: Duration) -> Resolver {
        // The primary of a transaction's first lock decides for all. A pessimistic lock may name
        // one that the transaction has given up.
        locks.sort_by_key(is_pessimistic);
        let mut txns: BTreeMap<u64, TxnLocks> = BTreeMap::new();
        for lock in locks {
            let txn = txns.entry(lock.lock_version).or_insert_with(|| TxnLocks {
                locks: Vec::new(),
                fanout: RegionFanout::default(),
                stage: Stage::New,
            });
            txn.locks.push(lock);
        }
        Resolver {
            caller_start_ts,
            budget,
            txns,
            current_ts: None,
            timestamp_task: None,
            live: None,
            pushed: Vec::new(),
            failure: None,
        }
    }

    /// Resolves these locks and rolls their transactions back even if they are live, unless they
    /// have committed already.
    pub fn rollback_all(locks: Vec<LockInfo>, budget: Duration) -> Resolver {
        Resolver { current_ts: Some(u64::MAX), ..Resolver::new(locks, 0, budget) }
    }

    /// Whether the task belongs to this resolver.
    pub fn owns(&self, id: TaskId) -> bool {
        self.timestamp_task == Some(id) || self.txns.values().any(|txn| txn.fanout.owns(id))
    }

    /// Starts with transactions whose outcome is cached, and with the others once there is a
    /// timestamp.
    fn start(&mut self, core: &mut Core) {
        let Resolver { caller_start_ts, current_ts, .. } = *self;
        for (start_ts, txn) in &mut self.txns {
            if !matches!(txn.stage, Stage::New) {
                continue;
            }
            if let Some(status) = core.txn_statuses.get(*start_ts) {
                txn.resolve(core, status);
            } else if let Some(current_ts) = current_ts {
                txn.check_status(caller_start_ts, current_ts, false, false);
            }
        }
    }

    fn on_answer(
        &mut self,
        core: &mut Core,
        start_ts: u64,
        command: &Command,
        answer: Answer,
    ) -> Result<()> {
        match answer {
            Answer::CheckTxnStatus(r) => self.on_status(core, start_ts, r),
            Answer::CheckSecondaryLocks(r) => self.on_secondaries(core, start_ts, command, r),
            Answer::ResolveLock(r) => r.error.map_or(Ok(()), fail_with),
            Answer::PessimisticRollback(r) => r.errors.into_iter().try_for_each(fail_with),
            other => Err(Error::Malformed(format!("{other:?} is no answer to {command:?}"))),
        }
    }

    fn on_status(
        &mut self,
        core: &mut Core,
        start_ts: u64,
        mut status: CheckTxnStatusResponse,
    ) -> Result<()> {
        let current_ts = self.current_ts.expect("there is a timestamp before any status check");
        let txn = self.txns.get_mut(&start_ts).expect("the transaction is known");
        let Stage::Status { rollback_if_not_exist } = txn.stage else {
            return Err(Error::Malformed("an unexpected transaction status".to_owned()));
        };
        let lock = txn.locks.first().expect("an entry has a lock");
        if let Some(error) = status.error.take() {
            match classify_key_error(error) {
                KeyErrorKind::NotFound if rollback_if_not_exist => {
                    let what = "a store did not roll back a missing transaction";
                    return Err(Error::Malformed(what.to_owned()));
                }
                // The prewrite of the primary may still arrive, unless the lock has expired.
                KeyErrorKind::NotFound if is_expired(lock, current_ts) => {
                    txn.check_status(self.caller_start_ts, current_ts, true, false);
                }
                KeyErrorKind::NotFound => {
                    let lock = lock.clone();
                    self.add_live_lock(lock);
                }
                // The transaction has chosen another primary since; this lock was left behind.
                KeyErrorKind::PrimaryMismatch(_) if is_pessimistic(lock) => txn.release(),
                KeyErrorKind::Locked(lock) => return Err(still_locked(&lock)),
                KeyErrorKind::Fatal(error) => return Err(error),
                KeyErrorKind::PrimaryMismatch(_)
                | KeyErrorKind::CommitTooEarly { .. }
                | KeyErrorKind::AnswerTooLarge(_) => {
                    let key = lock.key.escape_ascii().to_string();
                    return Err(Error::Malformed(format!(
                        "the lock of \"{key}\" names a key that is not its primary"
                    )));
                }
            }
            return Ok(());
        }
        if status.commit_version > 0 {
            txn.decide(core, start_ts, TxnStatus::Committed(status.commit_version));
            return Ok(());
        }
        let Some(primary) = status.lock_info else {
            // A missing pessimistic lock does not tell the outcome of the transaction.
            if txn.locks.iter().all(is_pessimistic) {
                txn.release();
            } else {
                txn.decide(core, start_ts, TxnStatus::RolledBack);
            }
            return Ok(());
        };
        if primary.use_async_commit && is_expired(&primary, current_ts) {
            txn.check_secondaries(core, start_ts, primary);
            return Ok(());
        }
        match status.action == Action::MinCommitTsPushed as i32 && self.caller_start_ts > 0 {
            true => self.pushed.push(start_ts),
            false => self.add_live_lock(primary),
        }
        Ok(())
    }

    fn add_live_lock(&mut self, lock: LockInfo) {
        let older = |known: &LockInfo| known.lock_version <= lock.lock_version;
        if !self.live.as_ref().is_some_and(older) {
            self.live = Some(lock);
        }
    }

    fn on_secondaries(
        &mut self,
        core: &mut Core,
        start_ts: u64,
        command: &Command,
        answer: CheckSecondaryLocksResponse,
    ) -> Result<()> {
        if let Some(error) = answer.error {
            return fail_with(error);
        }
        let current_ts = self.current_ts.expect("there is a timestamp before any status check");
        let txn = self.txns.get_mut(&start_ts).expect("the transaction is known");
        let Stage::Secondaries { primary, missing, committed, min_commit_ts } = &mut txn.stage
        else {
            return Ok(());
        };
        *missing += command.keys().len().saturating_sub(answer.locks.len());
        if answer.commit_ts > 0 {
            *committed = Some(answer.commit_ts);
        }
        for lock in &answer.locks {
            if lock.lock_version != start_ts {
                return Err(Error::Malformed("a lock of another transaction".to_owned()));
            }
            if !lock.use_async_commit {
                // The transaction fell back to two-phase commit: its primary decides.
                txn.fanout = RegionFanout::default();
                txn.check_status(self.caller_start_ts, current_ts, true, true);
                return Ok(());
            }
            *min_commit_ts = lock.min_commit_ts.max(*min_commit_ts);
        }
        if !txn.fanout.is_idle() {
            return Ok(());
        }
        let status = match (*committed, *missing) {
            (Some(commit_ts), _) => TxnStatus::Committed(commit_ts),
            (None, 0) if *min_commit_ts > 0 => TxnStatus::Committed(*min_commit_ts),
            (None, 0) => {
                let key = primary.key.escape_ascii().to_string();
                let what = format!("an async commit of \"{key}\" without a timestamp");
                return Err(Error::Malformed(what));
            }
            (None, _) => TxnStatus::RolledBack,
        };
        txn.decide(core, start_ts, status);
        Ok(())
    }
}

impl TxnLocks {
    fn check_status(&mut self, caller_start_ts: u64, current_ts: u64, rollback: bool, sync: bool) {
        let lock = self.locks.first().expect("an entry has a lock");
        // A lock without a time to live has expired already.
        let current_ts = if lock.lock_ttl == 0 { u64::MAX } else { current_ts };
        self.stage = Stage::Status { rollback_if_not_exist: rollback };
        self.fanout.push(Command::CheckTxnStatus(CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            caller_start_ts,
            current_ts,
            rollback_if_not_exist: rollback,
            force_sync_commit: sync,
            resolving_pessimistic_lock: self.locks.iter().all(is_pessimistic),
            verify_is_primary: true,
            ..CheckTxnStatusRequest::default()
        }));
    }

    fn check_secondaries(&mut self, core: &mut Core, start_ts: u64, primary: LockInfo) {
        let min_commit_ts = primary.min_commit_ts;
        let keys = primary.secondaries.clone();
        self.stage = Stage::Secondaries { primary, missing: 0, committed: None, min_commit_ts };
        if keys.is_empty() {
            return self.decide(core, start_ts, TxnStatus::Committed(min_commit_ts));
        }
        self.fanout.push(Command::CheckSecondaryLocks(CheckSecondaryLocksRequest {
            context: None,
            keys,
            start_version: start_ts,
        }));
    }

    fn decide(&mut self, core: &mut Core, start_ts: u64, status: TxnStatus) {
        core.txn_statuses.insert(start_ts, status);
        self.resolve(core, status);
    }

    /// Commits or removes the locks that were met; for an async commit all locks of the
    /// transaction.
    fn resolve(&mut self, core: &mut Core, status: TxnStatus) {
        let start_version = self.locks.first().expect("an entry has a lock").lock_version;
        let commit_version = match status {
            TxnStatus::Committed(commit_ts) => commit_ts,
            TxnStatus::RolledBack => 0,
        };
        let request =
            ResolveLockRequest { start_version, commit_version, ..ResolveLockRequest::default() };
        let mut keys_to_resolve: BTreeSet<Bytes> = BTreeSet::new();
        if let Stage::Secondaries { primary, .. } = &self.stage {
            keys_to_resolve.insert(primary.key.clone());
            keys_to_resolve.extend(primary.secondaries.iter().cloned());
        }
        let mut regions = BTreeSet::new();
        for lock in self.locks.iter().filter(|lock| !is_pessimistic(lock)) {
            if keys_to_resolve.contains(&lock.key) {
                continue;
            }
            if lock.txn_size < SMALL_TXN_KEYS {
                keys_to_resolve.insert(lock.key.clone());
                continue;
            }
            let region = core.regions.locate(&encode(&lock.key)).map(|route| route.id());
            if region.is_none_or(|region| regions.insert(region)) {
                let at = lock.key.clone();
                let request = request.clone();
                self.fanout.push(Command::ResolveLock { at, request });
            }
        }
        if let Some(at) = keys_to_resolve.first().cloned() {
            let keys = keys_to_resolve.into_iter().collect();
            let request = ResolveLockRequest { keys, ..request };
            self.fanout.push(Command::ResolveLock { at, request });
        }
        self.release();
    }

    /// Releases the pessimistic locks, whatever the outcome of the transaction is.
    fn release(&mut self) {
        self.stage = Stage::Resolving;
        for lock in self.locks.iter().filter(|lock| is_pessimistic(lock)) {
            let keys = vec![lock.key.clone()];
            let for_update_ts = lock.lock_for_update_ts.max(lock.lock_version);
            let release = Command::pessimistic_rollback(keys, lock.lock_version, for_update_ts);
            self.fanout.push(release);
        }
    }
}

fn fail_with(error: proto::kvrpcpb::KeyError) -> Result<()> {
    Err(match classify_key_error(error) {
        KeyErrorKind::Fatal(error) => error,
        KeyErrorKind::Locked(lock) => still_locked(&lock),
        other => Error::Malformed(format!("{other:?} while resolving locks")),
    })
}

/// Whether the lock has expired at `current_ts`. Compares timestamps of the scheduler, never a
/// local clock.
fn is_expired(lock: &LockInfo, current_ts: u64) -> bool {
    physical_ms(lock.lock_version).saturating_add(lock.lock_ttl) < physical_ms(current_ts)
}

impl Machine for Resolver {
    type Output = Result<Resolution>;

    fn next(&mut self, core: &mut Core, _now: Instant) -> Next {
        if self.failure.is_some() {
            return Next::Done;
        }
        self.start(core);
        let is_new = |txn: &TxnLocks| matches!(txn.stage, Stage::New);
        if self.timestamp_task.is_none() && self.txns.values().any(is_new) {
            let id = core.task_id();
            self.timestamp_task = Some(id);
            return Next::Start(id, Task::Timestamp);
        }
        for txn in self.txns.values_mut() {
            if let Some((id, task)) = txn.fanout.next(core) {
                return Next::Start(id, task);
            }
        }
        let idle = self.txns.values().all(|txn| txn.fanout.is_idle());
        if idle && self.timestamp_task.is_none() { Next::Done } else { Next::Idle(None) }
    }

    fn on_task(&mut self, core: &mut Core, _now: Instant, id: TaskId, result: Result<TaskOutput>) {
        if self.timestamp_task == Some(id) {
            self.timestamp_task = None;
            match result {
                Ok(TaskOutput::Timestamp(timestamp)) => self.current_ts = Some(timestamp),
                Ok(other) => panic!("{other:?} is no timestamp"),
                Err(error) => self.failure = Some(error),
            }
            return;
        }
        let owner = self.txns.iter_mut().find(|(_, txn)| txn.fanout.owns(id));
        let (start_ts, txn) = owner.expect("the task belongs to this resolver");
        let start_ts = *start_ts;
        let outcome = match txn.fanout.on_task(id, result) {
            FanoutEvent::Nothing => Ok(()),
            FanoutEvent::Failed { error, .. } => Err(undetermined_as_timeout(error, self.budget)),
            FanoutEvent::Answered { command, answer, .. } => {
                self.on_answer(core, start_ts, &command, *answer)
            }
        };
        if let Err(error) = outcome {
            self.failure = Some(error);
        }
    }

    fn finish(self) -> Result<Resolution> {
        match self.failure {
            Some(error) => Err(error),
            None => Ok(Resolution { live: self.live, pushed: self.pushed }),
        }
    }
}
