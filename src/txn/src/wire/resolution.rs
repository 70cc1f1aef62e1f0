//! KvCheckTxnStatus, KvCleanup, KvCheckSecondaryLocks, KvResolveLock.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, CleanupRequest, CleanupResponse, ResolveLockRequest,
    ResolveLockResponse,
};

use super::validation::{InvalidRequest, KEYS_MAX, commit_ts, count, start_ts, unset, write_keys};
use super::{ParsedRequest, Rpc, key_error, lock_info, mismatched};
use crate::command::{
    CheckSecondaryLocks, CheckTxnStatus, Cleanup, Command, Reply, ResolveLock, ResolveStep,
    SecondaryLocks, TxnStatus,
};
use crate::key::Key;
use crate::key_error::KeyError;
use crate::record::TTL_MS_MAX;
use crate::time_stamp::TimeStamp;

impl Rpc for CheckTxnStatusRequest {
    type Response = CheckTxnStatusResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        unset("is_txn_file", self.is_txn_file)?;
        Ok(Command::CheckTxnStatus(CheckTxnStatus {
            // A lock may name a primary that no transaction can write. It must be resolvable.
            primary: Key::from_user(&self.primary_key),
            start_ts: start_ts("lock_ts", self.lock_ts)?,
            caller_start_ts: self.caller_start_ts.into(),
            current_ts: self.current_ts.into(),
            rollback_if_not_exist: self.rollback_if_not_exist,
            force_sync_commit: self.force_sync_commit,
            resolving_pessimistic_lock: self.resolving_pessimistic_lock,
            verify_is_primary: self.verify_is_primary,
        })
        .into())
    }

    /// Clients distinguish three responses: all zero except for the action (rolled back),
    /// `commit_version` set (committed), TTL and lock set (locked).
    fn respond(reply: Reply) -> CheckTxnStatusResponse {
        let status = match reply {
            Reply::CheckTxnStatus(Ok(status)) => status,
            Reply::CheckTxnStatus(Err(error)) => return Self::failed(error),
            other => mismatched("check_txn_status", &other),
        };
        let mut response = CheckTxnStatusResponse::default();
        let action = match status {
            TxnStatus::Committed(commit_ts) => {
                response.commit_version = commit_ts.get();
                Action::NoAction
            }
            TxnStatus::RolledBack => Action::NoAction,
            TxnStatus::TtlExpireRollback => Action::TtlExpireRollback,
            TxnStatus::TtlExpirePessimisticRollback => Action::TtlExpirePessimisticRollback,
            TxnStatus::LockNotExistRollback => Action::LockNotExistRollback,
            TxnStatus::LockNotExistDoNothing => Action::LockNotExistDoNothing,
            TxnStatus::Locked { key, lock, min_commit_ts_pushed } => {
                // With a TTL of zero, clients would take the transaction for rolled back.
                response.lock_ttl = lock.ttl_ms.clamp(1, TTL_MS_MAX);
                response.lock_info = Some(lock_info(key, *lock));
                if min_commit_ts_pushed { Action::MinCommitTsPushed } else { Action::NoAction }
            }
        };
        response.set_action(action);
        response
    }

    fn failed(error: KeyError) -> CheckTxnStatusResponse {
        CheckTxnStatusResponse {
            error: Some(key_error(error)),
            ..CheckTxnStatusResponse::default()
        }
    }
}

impl Rpc for CleanupRequest {
    type Response = CleanupResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        let start_ts = start_ts("start_version", self.start_version)?;
        let key = Key::from_user(&self.key);
        let current_ts = self.current_ts.into();
        Ok(Command::Cleanup(Cleanup { key, start_ts, current_ts }).into())
    }

    fn respond(reply: Reply) -> CleanupResponse {
        match reply {
            Reply::Cleanup(Ok(commit_ts)) => {
                CleanupResponse { commit_version: commit_ts.get(), ..CleanupResponse::default() }
            }
            Reply::Cleanup(Err(error)) => Self::failed(error),
            other => mismatched("cleanup", &other),
        }
    }

    fn failed(error: KeyError) -> CleanupResponse {
        CleanupResponse { error: Some(key_error(error)), ..CleanupResponse::default() }
    }
}

impl Rpc for CheckSecondaryLocksRequest {
    type Response = CheckSecondaryLocksResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        let start_ts = start_ts("start_version", self.start_version)?;
        let keys = write_keys("keys", &self.keys)?;
        Ok(Command::CheckSecondaryLocks(CheckSecondaryLocks { keys, start_ts }).into())
    }

    fn respond(reply: Reply) -> CheckSecondaryLocksResponse {
        let mut response = CheckSecondaryLocksResponse::default();
        match reply {
            Reply::CheckSecondaryLocks(SecondaryLocks::Locked(locks)) => {
                response.locks =
                    locks.into_iter().map(|(key, lock)| lock_info(key.to_user(), lock)).collect();
            }
            Reply::CheckSecondaryLocks(SecondaryLocks::Committed(ts)) => {
                response.commit_ts = ts.get()
            }
            Reply::CheckSecondaryLocks(SecondaryLocks::RolledBack) => {}
            other => mismatched("check_secondary_locks", &other),
        }
        response
    }

    fn failed(error: KeyError) -> CheckSecondaryLocksResponse {
        let error = Some(key_error(error));
        CheckSecondaryLocksResponse { error, ..CheckSecondaryLocksResponse::default() }
    }
}

impl Rpc for ResolveLockRequest {
    type Response = ResolveLockResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        unset("is_txn_file", self.is_txn_file)?;
        unset("txn_infos.is_txn_file", self.txn_infos.iter().any(|info| info.is_txn_file))?;
        count("txn_infos", self.txn_infos.len(), KEYS_MAX)?;
        let mut txn_status = BTreeMap::new();
        for info in &self.txn_infos {
            let (start, commit_ts) =
                outcome(("txn_infos.txn", info.txn), ("txn_infos.status", info.status))?;
            txn_status.insert(start, commit_ts);
        }
        // client-go's garbage collection sends an empty list if it found only pessimistic locks.
        let names_one = self.start_version > 0 || self.commit_version > 0 || !self.keys.is_empty();
        let step = if txn_status.is_empty() && names_one {
            let timestamps =
                (("start_version", self.start_version), ("commit_version", self.commit_version));
            let (start, commit_ts) = outcome(timestamps.0, timestamps.1)?;
            txn_status.insert(start, commit_ts);
            if self.keys.is_empty() {
                ResolveStep::Scan(Bytes::new())
            } else {
                ResolveStep::Keys(write_keys("keys", &self.keys)?)
            }
        } else {
            unset("keys together with txn_infos", !self.keys.is_empty())?;
            ResolveStep::Scan(Bytes::new())
        };
        Ok(Command::ResolveLock(ResolveLock { txn_status, step }).into())
    }

    fn respond(reply: Reply) -> ResolveLockResponse {
        match reply {
            Reply::ResolveLock(Ok(())) => ResolveLockResponse::default(),
            Reply::ResolveLock(Err(error)) => Self::failed(error),
            other => mismatched("resolve_lock", &other),
        }
    }

    fn failed(error: KeyError) -> ResolveLockResponse {
        ResolveLockResponse { error: Some(key_error(error)), ..ResolveLockResponse::default() }
    }
}

/// Validates a start timestamp and a commit timestamp, each given with the name of its field. A
/// commit timestamp of zero means a rollback.
fn outcome(
    start: (&str, u64),
    commit: (&str, u64),
) -> Result<(TimeStamp, TimeStamp), InvalidRequest> {
    let start = start_ts(start.0, start.1)?;
    match commit {
        (_, 0) => Ok((start, TimeStamp::ZERO)),
        (field, ts) => Ok((start, commit_ts(field, start, ts)?)),
    }
}
