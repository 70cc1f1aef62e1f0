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

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use proto::codec::encode;
use proto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckTxnStatusRequest, CheckTxnStatusResponse, KeyError,
    LockInfo, ResolveLockRequest,
};
use tokio::sync::OnceCell;

use super::key_error::{KeyErrorKind, classify_key_error, is_pessimistic, still_locked};
use crate::client::Client;
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::core::txn_status::TxnStatus;
use crate::error::{Error, Result};
use crate::region::fan_out::FanOut;
use crate::timestamp::physical_ms;

/// A transaction with fewer locks in a region is resolved key by key; for a larger one the region
/// scans all its locks.
const SMALL_TXN_KEYS: u64 = 16;
/// Most transactions that are resolved at the same time.
const TXNS_MAX: usize = 32;
/// Every lock has expired at this timestamp.
const END_OF_TIME: u64 = u64::MAX;

/// For whom locks are resolved. That decides what becomes of live transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResolveFor {
    /// They are left alone.
    Writer,
    /// They are made to commit above the reader's timestamp, if they can.
    Reader { at: u64 },
    /// They have held garbage collection back for too long, and are rolled back.
    Collector,
}

/// The transactions whose locks are still there.
#[derive(Debug, Default)]
pub(crate) struct Resolution {
    /// A lock of the oldest live transaction, if any. The caller has to back off before it retries.
    pub(crate) live: Option<LockInfo>,
    /// Live transactions that will commit above the reader's timestamp.
    pub(crate) pushed: Vec<u64>,
}

/// What has become of a transaction.
enum Fate {
    /// It has an outcome. If that came from the locks of an async commit, these are all its keys.
    Ended(TxnStatus, Vec<Bytes>),
    /// It has given up its pessimistic locks, which does not tell its outcome.
    Abandoned,
    /// The transaction with this start timestamp will commit above the reader's timestamp.
    Pushed(u64),
    /// The caller has to wait for this lock.
    Live(Box<LockInfo>),
}

/// Resolves locks of any transactions.
pub(crate) async fn resolve(
    client: &Client,
    mut locks: Vec<LockInfo>,
    caller: ResolveFor,
    deadline: Instant,
) -> Result<Resolution> {
    // The primary of a transaction's first lock decides for all. A pessimistic lock may name one
    // that the transaction has given up.
    locks.sort_by_key(is_pessimistic);
    let mut txns: BTreeMap<u64, Vec<LockInfo>> = BTreeMap::new();
    for lock in locks {
        txns.entry(lock.lock_version).or_default().push(lock);
    }
    let current_ts = OnceCell::new_with((caller == ResolveFor::Collector).then_some(END_OF_TIME));
    let resolver = Resolver { client, caller, deadline, current_ts };
    let resolving = Vec::from_iter(txns.values().map(|locks| resolver.resolve_txn(locks)));
    let mut fates = stream::iter(resolving).buffer_unordered(TXNS_MAX);

    let mut resolution = Resolution::default();
    while let Some(fate) = fates.next().await {
        match fate? {
            Fate::Ended(..) | Fate::Abandoned => {}
            Fate::Pushed(start_ts) => resolution.pushed.push(start_ts),
            Fate::Live(lock) => {
                let both = resolution.live.into_iter().chain([*lock]);
                resolution.live = both.min_by_key(|lock| lock.lock_version);
            }
        }
    }
    Ok(resolution)
}

struct Resolver<'a> {
    client: &'a Client,
    caller: ResolveFor,
    deadline: Instant,
    /// It is fetched for the first transaction whose outcome is not cached.
    current_ts: OnceCell<u64>,
}

impl Resolver<'_> {
    /// Resolves the locks of one transaction, of which there is at least one.
    async fn resolve_txn(&self, locks: &[LockInfo]) -> Result<Fate> {
        let start_ts = locks[0].lock_version;
        let fate = match self.client.with_core(|core| core.txn_statuses.get(start_ts)) {
            Some(status) => Fate::Ended(status, Vec::new()),
            None => self.ask_primary(locks).await?,
        };
        let mut commands = match &fate {
            Fate::Ended(status, all_keys) => {
                self.client.with_core(|core| core.txn_statuses.insert(start_ts, *status));
                self.resolving_commands(locks, *status, all_keys)
            }
            Fate::Abandoned => Vec::new(),
            Fate::Pushed(_) | Fate::Live(_) => return Ok(fate),
        };
        commands.extend(locks.iter().filter(|lock| is_pessimistic(lock)).map(release));

        let mut fan_out = FanOut::new(self.client, self.deadline);
        commands.into_iter().for_each(|command| fan_out.push(command));
        while let Some(part) = fan_out.next().await {
            match part.into_command().1? {
                Answer::ResolveLock(answer) => succeed_without(answer.error)?,
                Answer::PessimisticRollback(mut answer) => succeed_without(answer.errors.pop())?,
                other => return Err(other.unexpected()),
            }
        }
        Ok(fate)
    }

    async fn ask_primary(&self, locks: &[LockInfo]) -> Result<Fate> {
        let lock = &locks[0];
        let fetch = || self.client.timestamp_before(self.deadline);
        let current_ts = *self.current_ts.get_or_try_init(fetch).await?;
        let mut check = self.status_check(locks, current_ts);
        loop {
            let mut status = self.check_status(check.clone()).await?;
            if let Some(error) = status.error.take() {
                match classify_key_error(error) {
                    KeyErrorKind::NotFound if check.rollback_if_not_exist => {
                        let what = "a store did not roll back a missing transaction";
                        return Err(Error::Malformed(what.to_owned()));
                    }
                    KeyErrorKind::NotFound if is_expired(lock, current_ts) => {
                        check.rollback_if_not_exist = true;
                        continue;
                    }
                    other => return fate_without_status(lock, other),
                }
            }
            let primary = match status.lock_info.take() {
                _ if status.commit_version > 0 => {
                    return Ok(Fate::Ended(TxnStatus::Committed(status.commit_version), vec![]));
                }
                None if check.resolving_pessimistic_lock => return Ok(Fate::Abandoned),
                None => return Ok(Fate::Ended(TxnStatus::RolledBack, Vec::new())),
                Some(primary) => primary,
            };
            if !(primary.use_async_commit && is_expired(&primary, current_ts)) {
                return Ok(match (status.action(), self.caller) {
                    (Action::MinCommitTsPushed, ResolveFor::Reader { .. }) => {
                        Fate::Pushed(lock.lock_version)
                    }
                    _ => Fate::Live(Box::new(primary)),
                });
            }
            if let Some(status) = self.check_secondaries(&primary).await? {
                return Ok(Fate::Ended(status, [vec![primary.key], primary.secondaries].concat()));
            }
            // The transaction fell back to two phases, so its primary decides.
            check.rollback_if_not_exist = true;
            check.force_sync_commit = true;
        }
    }

    fn status_check(&self, locks: &[LockInfo], current_ts: u64) -> CheckTxnStatusRequest {
        let lock = &locks[0];
        let mut check = CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            // A lock without a time to live has expired already.
            current_ts: if lock.lock_ttl == 0 { END_OF_TIME } else { current_ts },
            resolving_pessimistic_lock: locks.iter().all(is_pessimistic),
            verify_is_primary: true,
            ..CheckTxnStatusRequest::default()
        };
        if let ResolveFor::Reader { at } = self.caller {
            check.caller_start_ts = at;
        }
        check
    }

    async fn check_status(&self, check: CheckTxnStatusRequest) -> Result<CheckTxnStatusResponse> {
        match self.client.command_for_key(Command::CheckTxnStatus(check), self.deadline).await? {
            Answer::CheckTxnStatus(status) => Ok(status),
            other => Err(other.unexpected()),
        }
    }

    /// The outcome of an expired async commit, or `None` if one of its locks has two phases.
    async fn check_secondaries(&self, primary: &LockInfo) -> Result<Option<TxnStatus>> {
        let mut fan_out = FanOut::new(self.client, self.deadline);
        fan_out.push(Command::CheckSecondaryLocks(CheckSecondaryLocksRequest {
            context: None,
            keys: primary.secondaries.clone(),
            start_version: primary.lock_version,
        }));
        let mut committed_at = None;
        let mut is_lock_missing = false;
        let mut min_commit_ts = primary.min_commit_ts;
        while let Some(part) = fan_out.next().await {
            let (command, answer) = part.into_command();
            let answer = match answer? {
                Answer::CheckSecondaryLocks(answer) => answer,
                other => return Err(other.unexpected()),
            };
            succeed_without(answer.error)?;
            is_lock_missing |= answer.locks.len() < command.keys().len();
            if answer.commit_ts > 0 {
                committed_at = Some(answer.commit_ts);
            }
            for lock in answer.locks {
                if lock.lock_version != primary.lock_version {
                    return Err(Error::Malformed("a lock of another transaction".to_owned()));
                }
                if !lock.use_async_commit {
                    return Ok(None);
                }
                min_commit_ts = min_commit_ts.max(lock.min_commit_ts);
            }
        }
        match committed_at {
            Some(commit_ts) => Ok(Some(TxnStatus::Committed(commit_ts))),
            None if is_lock_missing => Ok(Some(TxnStatus::RolledBack)),
            None if min_commit_ts > 0 => Ok(Some(TxnStatus::Committed(min_commit_ts))),
            None => Err(Error::Malformed(format!(
                "an async commit of \"{}\" without a timestamp",
                primary.key.escape_ascii()
            ))),
        }
    }

    /// The commands that commit or remove the prewritten ones of `locks`, and those of `all_keys`.
    fn resolving_commands(
        &self,
        locks: &[LockInfo],
        status: TxnStatus,
        all_keys: &[Bytes],
    ) -> Vec<Command> {
        let mut request =
            ResolveLockRequest { start_version: locks[0].lock_version, ..Default::default() };
        if let TxnStatus::Committed(commit_ts) = status {
            request.commit_version = commit_ts;
        }
        let mut commands = Vec::new();
        let mut keys = BTreeSet::from_iter(all_keys.iter().cloned());
        let mut regions = BTreeSet::new();
        for lock in locks.iter().filter(|lock| !is_pessimistic(lock)) {
            if lock.txn_size < SMALL_TXN_KEYS || keys.contains(&lock.key) {
                keys.insert(lock.key.clone());
                continue;
            }
            let key = encode(&lock.key);
            let region = self.client.with_core(|core| Some(core.regions.locate(&key)?.id()));
            if region.is_none_or(|region| regions.insert(region)) {
                let at = lock.key.clone();
                commands.push(Command::ResolveLock { at, request: request.clone() });
            }
        }
        if let Some(at) = keys.first().cloned() {
            request.keys = keys.into_iter().collect();
            commands.push(Command::ResolveLock { at, request });
        }
        commands
    }
}

/// What it means for a lock that its primary has answered with an error.
fn fate_without_status(lock: &LockInfo, error: KeyErrorKind) -> Result<Fate> {
    match error {
        // The prewrite of the primary may still arrive.
        KeyErrorKind::NotFound => Ok(Fate::Live(Box::new(lock.clone()))),
        // The transaction has chosen another primary since; this lock was left behind.
        KeyErrorKind::PrimaryMismatch if is_pessimistic(lock) => Ok(Fate::Abandoned),
        KeyErrorKind::PrimaryMismatch => Err(Error::Malformed(format!(
            "the lock of \"{}\" names a key that is not its primary",
            lock.key.escape_ascii()
        ))),
        other => Err(failure_of(other)),
    }
}

/// Releases a pessimistic lock, whatever the outcome of its transaction is.
fn release(lock: &LockInfo) -> Command {
    let for_update_ts = lock.lock_for_update_ts.max(lock.lock_version);
    Command::pessimistic_rollback(vec![lock.key.clone()], lock.lock_version, for_update_ts)
}

fn succeed_without(error: Option<KeyError>) -> Result<()> {
    error.map_or(Ok(()), |error| Err(failure_of(classify_key_error(error))))
}

fn failure_of(error: KeyErrorKind) -> Error {
    match error {
        KeyErrorKind::Fatal(error) => error,
        KeyErrorKind::Locked(lock) => still_locked(&lock),
        other => Error::Malformed(format!("{other:?} while resolving locks")),
    }
}

/// Whether the lock has expired at `current_ts`. Compares timestamps of the scheduler, never a
/// local clock.
fn is_expired(lock: &LockInfo, current_ts: u64) -> bool {
    physical_ms(lock.lock_version).saturating_add(lock.lock_ttl) < physical_ms(current_ts)
}
