//! KvPessimisticLock, KVPessimisticRollback, KvTxnHeartBeat.

use bytes::Bytes;
use proto::kvrpcpb::{
    self, Op, PessimisticLockRequest, PessimisticLockResponse, PessimisticLockWakeUpMode,
    PessimisticRollbackRequest, PessimisticRollbackResponse, TxnHeartBeatRequest,
    TxnHeartBeatResponse,
};

use super::validation::{
    InvalidRequest, KEYS_MAX, assertion, count, key, optional_ts, start_ts, unknown_op, unset,
    user_key_bytes, write_keys,
};
use super::{ParsedRequest, Rpc, key_error, mismatched};
use crate::command::{
    Command, PessimisticLock, PessimisticLockReply, PessimisticRollback, Reply, Report,
    TxnHeartBeat, WaitTimeout,
};
use crate::deadlock::TAG_BYTES_MAX;
use crate::key::Key;
use crate::key_error::{Assertion, KeyError};

impl Rpc for PessimisticLockRequest {
    type Response = PessimisticLockResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        match PessimisticLockWakeUpMode::try_from(self.wake_up_mode) {
            Ok(PessimisticLockWakeUpMode::WakeUpModeNormal) => {}
            Ok(mode) => {
                return Err(InvalidRequest::not_served(&format!(
                    "wake_up_mode {}",
                    mode.as_str_name()
                )));
            }
            Err(_) => return Err(InvalidRequest::unknown("wake_up_mode", self.wake_up_mode)),
        }
        count("mutations", self.mutations.len(), KEYS_MAX)?;
        user_key_bytes("primary_lock", &self.primary_lock)?;
        let start_ts = start_ts("start_version", self.start_version)?;
        let for_update_ts = optional_ts("for_update_ts", self.for_update_ts)?;
        if for_update_ts.is_zero() {
            return Err(InvalidRequest::new("for_update_ts", "zero"));
        }
        let report = match (self.return_values, self.check_existence) {
            (true, _) => Report::Values,
            (false, true) => Report::Existence,
            (false, false) => Report::Nothing,
        };
        if self.lock_only_if_exists && report == Report::Nothing {
            let why = "needs return_values or check_existence";
            return Err(InvalidRequest::new("lock_only_if_exists", why));
        }
        let wait = match self.wait_timeout {
            0 => Some(WaitTimeout::Default),
            ms if ms < 0 => None,
            ms => Some(WaitTimeout::Millis(ms.unsigned_abs())),
        };
        let tag = self.context.as_ref().map(|context| &context.resource_group_tag[..]);
        let tag = tag.filter(|tag| tag.len() <= TAG_BYTES_MAX).unwrap_or_default();
        Ok(Command::PessimisticLock(PessimisticLock {
            keys: self.mutations.iter().map(key_to_lock).collect::<Result<_, _>>()?,
            primary: self.primary_lock,
            start_ts,
            ttl_ms: self.lock_ttl,
            for_update_ts,
            min_commit_ts: optional_ts("min_commit_ts", self.min_commit_ts)?,
            wait,
            report,
            lock_only_if_exists: self.lock_only_if_exists,
            // A slice would keep the whole message alive in the deadlock detector.
            tag: Bytes::copy_from_slice(tag),
        })
        .into())
    }

    fn respond(reply: Reply) -> PessimisticLockResponse {
        let mut response = PessimisticLockResponse::default();
        match reply {
            Reply::PessimisticLock(Ok(PessimisticLockReply::Nothing)) => {}
            Reply::PessimisticLock(Ok(PessimisticLockReply::Existence(exist))) => {
                response.not_founds = exist.into_iter().map(|exists| !exists).collect();
            }
            Reply::PessimisticLock(Ok(PessimisticLockReply::Values(values))) => {
                response.not_founds = values.iter().map(Option::is_none).collect();
                response.values = values.into_iter().map(Option::unwrap_or_default).collect();
            }
            Reply::PessimisticLock(Err(errors)) => {
                response.errors = errors.into_iter().map(key_error).collect();
            }
            other => mismatched("pessimistic_lock", &other),
        }
        response
    }

    fn failed(error: KeyError) -> PessimisticLockResponse {
        PessimisticLockResponse {
            errors: vec![key_error(error)],
            ..PessimisticLockResponse::default()
        }
    }
}

/// The key, and whether it must not have a value.
fn key_to_lock(request: &kvrpcpb::Mutation) -> Result<(Key, bool), InvalidRequest> {
    match Op::try_from(request.op) {
        Ok(Op::PessimisticLock) => {}
        Ok(op) => {
            let why = format_args!("{} in a pessimistic lock", op.as_str_name());
            return Err(InvalidRequest::new("mutations.op", why));
        }
        Err(_) => return Err(unknown_op(request.op)),
    }
    let should_not_exist = assertion(request.assertion)? == Assertion::NotExist;
    Ok((key("mutations.key", &request.key)?, should_not_exist))
}

impl Rpc for PessimisticRollbackRequest {
    type Response = PessimisticRollbackResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        let start_ts = start_ts("start_version", self.start_version)?;
        if self.keys.is_empty() {
            // Some clients send no keys to release all locks of the region. An empty success would
            // leave those locks.
            return Err(InvalidRequest::new(
                "keys",
                "none; giving back a whole region's locks is not served",
            ));
        }
        Ok(Command::PessimisticRollback(PessimisticRollback {
            keys: write_keys("keys", &self.keys)?,
            start_ts,
            for_update_ts: self.for_update_ts.into(),
        })
        .into())
    }

    fn respond(reply: Reply) -> PessimisticRollbackResponse {
        match reply {
            Reply::PessimisticRollback => PessimisticRollbackResponse::default(),
            other => mismatched("pessimistic_rollback", &other),
        }
    }

    fn failed(error: KeyError) -> PessimisticRollbackResponse {
        let errors = vec![key_error(error)];
        PessimisticRollbackResponse { errors, ..PessimisticRollbackResponse::default() }
    }
}

impl Rpc for TxnHeartBeatRequest {
    type Response = TxnHeartBeatResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        unset("is_txn_file", self.is_txn_file)?;
        Ok(Command::TxnHeartBeat(TxnHeartBeat {
            primary: key("primary_lock", &self.primary_lock)?,
            start_ts: start_ts("start_version", self.start_version)?,
            advise_ttl_ms: self.advise_lock_ttl,
        })
        .into())
    }

    fn respond(reply: Reply) -> TxnHeartBeatResponse {
        match reply {
            Reply::TxnHeartBeat(Ok(lock_ttl)) => {
                TxnHeartBeatResponse { lock_ttl, ..TxnHeartBeatResponse::default() }
            }
            Reply::TxnHeartBeat(Err(error)) => Self::failed(error),
            other => mismatched("txn_heart_beat", &other),
        }
    }

    fn failed(error: KeyError) -> TxnHeartBeatResponse {
        TxnHeartBeatResponse { error: Some(key_error(error)), ..TxnHeartBeatResponse::default() }
    }
}
