//! KvPrewrite, KvCommit, KvBatchRollback.

use bytes::Bytes;
use proto::kvrpcpb::prewrite_request::PessimisticAction as WireAction;
use proto::kvrpcpb::{
    self, AssertionLevel, BatchRollbackRequest, BatchRollbackResponse, CommitRequest,
    CommitResponse, Op, PrewriteRequest, PrewriteResponse,
};
use proto::limits::VALUE_BYTES_MAX;

use super::validation::{
    InvalidRequest, KEYS_MAX, assertion, commit_ts, count, key, optional_ts, start_ts, unknown_op,
    unset, user_key_bytes, write_bytes, write_keys,
};
use super::{ParsedRequest, Rpc, guards, key_error, mismatched};
use crate::command::{
    BatchRollback, Command, Commit, MutationOp, PessimisticAction, Prewrite, Reply, TxnWrite,
};
use crate::key_error::KeyError;

/// The primary's lock holds all secondaries, and must not exceed the largest value.
const SECONDARY_BYTES_MAX: usize = 5 << 20;

impl Rpc for PrewriteRequest {
    type Response = PrewriteResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        unset("skip_constraint_check", self.skip_constraint_check)?;
        unset("for_update_ts_constraints", !self.for_update_ts_constraints.is_empty())?;
        unset("txn_file_chunks", !self.txn_file_chunks.is_empty())?;
        count("mutations", self.mutations.len(), KEYS_MAX)?;
        user_key_bytes("primary_lock", &self.primary_lock)?;
        let start_ts = start_ts("start_version", self.start_version)?;
        let for_update_ts = optional_ts("for_update_ts", self.for_update_ts)?;
        let level = AssertionLevel::try_from(self.assertion_level)
            .map_err(|_| InvalidRequest::unknown("assertion_level", self.assertion_level))?;
        let secondary_bytes =
            if self.use_async_commit { secondaries(&self.secondaries)? } else { 0 };
        let bytes: usize = self.mutations.iter().map(|m| m.key.len() + m.value.len()).sum();
        write_bytes("mutations", bytes + secondary_bytes)?;
        if secondary_bytes > SECONDARY_BYTES_MAX {
            let why = format!("{secondary_bytes} bytes; the limit is {SECONDARY_BYTES_MAX}");
            return Err(InvalidRequest::new("secondaries", why));
        }
        let checks = guards::checks(&self)?;
        // Clients may send the actions of the whole transaction; those without a mutation in this
        // request are ignored.
        let actions =
            self.pessimistic_actions.iter().copied().map(Some).chain(std::iter::repeat(None));
        let is_pessimistic = !for_update_ts.is_zero();
        let mutations = self
            .mutations
            .into_iter()
            .zip(actions)
            .map(|(request, action)| mutation(request, action, is_pessimistic))
            .collect::<Result<_, _>>()?;
        Ok(Command::Prewrite(Prewrite {
            mutations,
            primary: self.primary_lock,
            start_ts,
            ttl_ms: self.lock_ttl,
            txn_size: self.txn_size,
            for_update_ts,
            min_commit_ts: optional_ts("min_commit_ts", self.min_commit_ts)?,
            max_commit_ts: self.max_commit_ts.into(),
            async_commit: self.use_async_commit.then_some(self.secondaries),
            try_one_pc: self.try_one_pc,
            check_assertions: level != AssertionLevel::Off,
            checks,
        })
        .into())
    }

    fn respond(reply: Reply) -> PrewriteResponse {
        match reply {
            Reply::Prewrite(Ok(reply)) => PrewriteResponse {
                min_commit_ts: reply.min_commit_ts.get(),
                one_pc_commit_ts: reply.one_pc_commit_ts.get(),
                follows: reply.follows.get(),
                committed_before: reply.committed_before.get(),
                ..PrewriteResponse::default()
            },
            Reply::Prewrite(Err(errors)) => PrewriteResponse {
                errors: errors.into_iter().map(key_error).collect(),
                ..PrewriteResponse::default()
            },
            other => mismatched("prewrite", &other),
        }
    }

    fn failed(error: KeyError) -> PrewriteResponse {
        PrewriteResponse { errors: vec![key_error(error)], ..PrewriteResponse::default() }
    }
}

/// Validates the secondaries of an async commit. Returns their total size.
fn secondaries(keys: &[Bytes]) -> Result<usize, InvalidRequest> {
    count("secondaries", keys.len(), KEYS_MAX)?;
    for key in keys {
        user_key_bytes("secondaries", key)?;
    }
    Ok(keys.iter().map(Bytes::len).sum())
}

fn mutation(
    request: kvrpcpb::Mutation,
    action: Option<i32>,
    is_pessimistic: bool,
) -> Result<TxnWrite, InvalidRequest> {
    let key = key("mutations.key", &request.key)?;
    let len = request.value.len();
    if len > VALUE_BYTES_MAX {
        let why = format_args!("{len} bytes; the limit is {VALUE_BYTES_MAX}").to_string();
        return Err(InvalidRequest::new("mutations.value", why));
    }
    let unserved = |op: Op| {
        InvalidRequest::new("mutations.op", format_args!("{} in a prewrite", op.as_str_name()))
    };
    let op = match Op::try_from(request.op) {
        Ok(Op::Put) => MutationOp::Put(request.value),
        Ok(Op::Insert) => MutationOp::Insert(request.value),
        Ok(Op::Del) => MutationOp::Delete,
        Ok(Op::Add) => MutationOp::Add(guards::amount(&request)?),
        Ok(Op::Lock) => MutationOp::Lock,
        Ok(op @ Op::CheckNotExists) if is_pessimistic => {
            let why =
                format_args!("{} in a prewrite of a pessimistic transaction", op.as_str_name());
            return Err(InvalidRequest::new("mutations.op", why));
        }
        Ok(Op::CheckNotExists) => MutationOp::CheckNotExists,
        Ok(op @ (Op::Rollback | Op::PessimisticLock)) => return Err(unserved(op)),
        Err(_) => return Err(unknown_op(request.op)),
    };
    let pessimistic_action = match action.map(|action| (action, WireAction::try_from(action))) {
        None | Some((_, Ok(WireAction::SkipPessimisticCheck))) => {
            PessimisticAction::SkipPessimisticCheck
        }
        Some((_, Ok(WireAction::DoPessimisticCheck))) => PessimisticAction::DoPessimisticCheck,
        Some((_, Ok(WireAction::DoConstraintCheck))) => PessimisticAction::DoConstraintCheck,
        Some((action, Err(_))) => {
            return Err(InvalidRequest::unknown("pessimistic_actions", action));
        }
    };
    if pessimistic_action != PessimisticAction::SkipPessimisticCheck && !is_pessimistic {
        return Err(InvalidRequest::new(
            "for_update_ts",
            "zero, and pessimistic_actions asks for a check",
        ));
    }
    let assertion = assertion(request.assertion)?;
    Ok(TxnWrite { key, op, assertion, pessimistic_action, guard: request.guard.map(guards::guard) })
}

impl Rpc for CommitRequest {
    type Response = CommitResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        unset("is_txn_file", self.is_txn_file)?;
        let start_ts = start_ts("start_version", self.start_version)?;
        let commit_ts = commit_ts("commit_version", start_ts, self.commit_version)?;
        Ok(Command::Commit(Commit { keys: write_keys("keys", &self.keys)?, start_ts, commit_ts })
            .into())
    }

    fn respond(reply: Reply) -> CommitResponse {
        match reply {
            Reply::Commit(Ok(reply)) => CommitResponse {
                commit_version: reply.commit_ts.get(),
                ..CommitResponse::default()
            },
            Reply::Commit(Err(error)) => Self::failed(error),
            other => mismatched("commit", &other),
        }
    }

    fn failed(error: KeyError) -> CommitResponse {
        CommitResponse { error: Some(key_error(error)), ..CommitResponse::default() }
    }
}

impl Rpc for BatchRollbackRequest {
    type Response = BatchRollbackResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        unset("is_txn_file", self.is_txn_file)?;
        let start_ts = start_ts("start_version", self.start_version)?;
        Ok(Command::BatchRollback(BatchRollback {
            keys: write_keys("keys", &self.keys)?,
            start_ts,
        })
        .into())
    }

    fn respond(reply: Reply) -> BatchRollbackResponse {
        match reply {
            Reply::BatchRollback(Ok(())) => BatchRollbackResponse::default(),
            Reply::BatchRollback(Err(error)) => Self::failed(error),
            other => mismatched("batch_rollback", &other),
        }
    }

    fn failed(error: KeyError) -> BatchRollbackResponse {
        BatchRollbackResponse { error: Some(key_error(error)), ..BatchRollbackResponse::default() }
    }
}
