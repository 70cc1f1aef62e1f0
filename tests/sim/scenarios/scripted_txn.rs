//! A transaction on one key whose requests a script sends one by one. What it has read and was
//! told goes into the run's history, which the checkers judge as usual.

use super::script::{NOT_REACHED, RIGHT, Result};
use crate::checkers::Moment;
use crate::checkers::replay::{End, Read, Transaction};
use crate::failure::Failure;
use crate::request::ClientReply;
use crate::run::Run;
use crate::txn::wire::{RequestBody, TxnAnswer};
use bytes::Bytes;
use client::txn::{Answer, Command};
use proto::kvrpcpb::prewrite_request::PessimisticAction;
use proto::kvrpcpb::{
    CheckTxnStatusRequest, DeleteRangeRequest, Mutation, Op, PessimisticLockRequest,
    PrewriteRequest, PrewriteResponse,
};
use std::collections::BTreeMap;

const LOCK_TTL_MS: u64 = 60_000;

/// The key of the transaction, which sorts after all keys of the clients.
fn key() -> Bytes {
    Bytes::from_static(b"zz")
}

fn unexpected<T>(reply: impl std::fmt::Debug) -> Result<T> {
    Err(Failure::new(NOT_REACHED, format!("unexpected reply {reply:?}")))
}

impl Run {
    pub(super) fn await_reply(&mut self) -> Result<Option<ClientReply>> {
        self.until("a reply", |cluster| matches!(cluster.scripted_request, Some((_, Some(_)))))?;
        Ok(self.cluster.scripted_request.take().and_then(|(_, reply)| reply))
    }

    pub(super) fn timestamp(&mut self) -> Result<u64> {
        self.cluster.request_scripted_timestamp();
        match self.await_reply()? {
            Some(ClientReply::Timestamps(timestamp, _)) => Ok(timestamp),
            other => unexpected(other),
        }
    }

    fn request(&mut self, body: RequestBody) -> Result<TxnAnswer> {
        let region = self.region_of(RIGHT);
        let leader = self.cluster.leader_of(region.id).unwrap_or(0);
        self.cluster.send_scripted(leader, &region, body);
        match self.await_reply()? {
            Some(ClientReply::Transacted(answer)) => Ok(answer),
            other => unexpected(other),
        }
    }

    fn command(&mut self, command: Command) -> Result<Answer> {
        match self.request(RequestBody::Command(Box::new(command)))? {
            TxnAnswer::Answer(answer) => Ok(*answer),
            other => unexpected(other),
        }
    }

    /// Asks store 0 to destroy a range with the key, without waiting for the reply.
    pub(super) fn destroy_range(&mut self) {
        let range =
            DeleteRangeRequest { start_key: key(), end_key: "zzz".into(), ..Default::default() };
        let body = RequestBody::Command(Box::new(Command::DeleteRange(range)));
        self.cluster.send_scripted(0, &self.region_of(RIGHT), body);
    }

    /// Collects with the present as the safe point. The key must have no lock.
    pub(super) fn collect_garbage(&mut self) -> Result {
        let safe_point = self.timestamp()?;
        self.request(RequestBody::Collect(safe_point, Vec::new())).map(drop)
    }
}

pub(super) struct Txn {
    record: Transaction,
    mutation: Mutation,
}

impl Txn {
    /// Begins a transaction that is going to write `value`, or to delete the key.
    pub(super) fn begin(run: &mut Run, value: Option<&str>) -> Result<Txn> {
        let began = run.cluster.recorder.moment();
        let value = value.map(|value| Bytes::from(value.to_owned()));
        let record = Transaction {
            is_serializable: false,
            start_ts: run.timestamp()?,
            began,
            reads: Vec::new(),
            locked: BTreeMap::new(),
            writes: [(key(), value.clone())].into(),
            committing: Moment::NEVER,
            ended: Moment::NEVER,
            end: End::Unknown,
        };
        let op = if value.is_some() { Op::Put } else { Op::Del } as i32;
        let value = value.unwrap_or_default();
        Ok(Txn { record, mutation: Mutation { op, key: key(), value, ..Default::default() } })
    }

    /// Returns zero unless the transaction has locked the key.
    fn for_update_ts(&self) -> u64 {
        self.record.locked.get(&key()).copied().unwrap_or_default()
    }

    /// Reads the key, if the store allows it, and ends without a write.
    pub(super) fn finish_with_read(mut self, run: &mut Run) -> Result {
        let at = self.record.start_ts;
        let answer = run.command(Command::get(key(), at))?;
        let Answer::Get(response) = answer else { return unexpected(answer) };
        if response.error.is_none() {
            let value = (!response.not_found).then_some(response.value);
            self.record.reads.push(Read { key: key(), at, value, locked: false });
        }
        self.record.writes.clear();
        self.record(run, End::Committed(at));
        Ok(())
    }

    /// A new reader checks the status of this transaction. That rolls it back if it has no lock,
    /// and else raises its `min_commit_ts`. Returns the outcome that the reader is told.
    pub(super) fn check_status(&self, run: &mut Run) -> Result<End> {
        let now = run.timestamp()?;
        let answer = run.command(Command::CheckTxnStatus(CheckTxnStatusRequest {
            primary_key: key(),
            lock_ts: self.record.start_ts,
            caller_start_ts: now,
            current_ts: now,
            rollback_if_not_exist: true,
            ..Default::default()
        }))?;
        let Answer::CheckTxnStatus(response) = answer else { return unexpected(answer) };
        Ok(match (response.error, response.lock_ttl, response.commit_version) {
            (None, 0, 0) => End::Failed,
            (None, 0, commit_ts) => End::Committed(commit_ts),
            _ => End::Unknown,
        })
    }

    /// Locks and reads the key. Returns whether the lock was granted.
    pub(super) fn lock(&mut self, run: &mut Run) -> Result<bool> {
        let at = run.timestamp()?;
        let op = Op::PessimisticLock as i32;
        let answer = run.command(Command::PessimisticLock(PessimisticLockRequest {
            mutations: vec![Mutation { op, key: key(), ..Default::default() }],
            primary_lock: key(),
            start_version: self.record.start_ts,
            lock_ttl: LOCK_TTL_MS,
            for_update_ts: at,
            return_values: true,
            // The request does not wait for a lock.
            wait_timeout: -1,
            ..Default::default()
        }))?;
        let Answer::PessimisticLock(mut response) = answer else { return unexpected(answer) };
        if response.errors.is_empty() {
            let value = response.values.pop().filter(|value| !value.is_empty());
            self.record.reads.push(Read { key: key(), at, value, locked: true });
            self.record.locked.insert(key(), at);
        }
        Ok(response.errors.is_empty())
    }

    /// Removes the pessimistic lock, as another client does when it has expired.
    pub(super) fn unlock(&self, run: &mut Run) -> Result {
        let start_ts = self.record.start_ts;
        let at = self.for_update_ts();
        run.command(Command::pessimistic_rollback(vec![key()], start_ts, at)).map(drop)
    }

    /// Returns whether the prewrite was accepted.
    pub(super) fn prewrite(&mut self, run: &mut Run) -> Result<bool> {
        Ok(self.send_prewrite(run, false)?.errors.is_empty())
    }

    pub(super) fn send_prewrite(
        &mut self,
        run: &mut Run,
        try_one_pc: bool,
    ) -> Result<PrewriteResponse> {
        self.record.committing = self.record.committing.min(run.cluster.recorder.moment());
        let action = match self.for_update_ts() {
            0 => PessimisticAction::SkipPessimisticCheck,
            _ => PessimisticAction::DoPessimisticCheck,
        };
        let answer = run.command(Command::Prewrite(PrewriteRequest {
            mutations: vec![self.mutation.clone()],
            primary_lock: key(),
            start_version: self.record.start_ts,
            lock_ttl: LOCK_TTL_MS,
            for_update_ts: self.for_update_ts(),
            pessimistic_actions: vec![action as i32],
            min_commit_ts: self.record.start_ts + 1,
            txn_size: 1,
            try_one_pc,
            ..Default::default()
        }))?;
        let Answer::Prewrite(response) = answer else { return unexpected(answer) };
        Ok(response)
    }

    /// Returns what a client concludes from the reply: a retryable error denies the commit.
    pub(super) fn commit(&self, run: &mut Run, commit_ts: u64) -> Result<End> {
        let answer = run.command(Command::commit(vec![key()], self.record.start_ts, commit_ts))?;
        let Answer::Commit(response) = answer else { return unexpected(answer) };
        Ok(match response.error {
            None => End::Committed(commit_ts),
            Some(error) if error.retryable.is_empty() => End::Unknown,
            Some(_) => End::Failed,
        })
    }

    /// Commits in two phases, if the store allows it.
    pub(super) fn prewrite_and_commit(&mut self, run: &mut Run) -> Result<End> {
        match self.prewrite(run)? {
            true => run.timestamp().and_then(|commit_ts| self.commit(run, commit_ts)),
            false => Ok(End::Failed),
        }
    }

    /// Commits in two phases if the store allows it, and records the outcome.
    pub(super) fn finish(mut self, run: &mut Run) -> Result {
        let end = self.prewrite_and_commit(run)?;
        self.record(run, end);
        Ok(())
    }

    /// Commits at a timestamp that the store chooses, and records the outcome.
    pub(super) fn finish_in_one_phase(mut self, run: &mut Run) -> Result {
        let response = self.send_prewrite(run, true)?;
        let end = match response.one_pc_commit_ts {
            _ if !response.errors.is_empty() => End::Failed,
            0 => return unexpected(response),
            commit_ts => End::Committed(commit_ts),
        };
        self.record(run, end);
        Ok(())
    }

    /// Adds the transaction to the history.
    pub(super) fn record(self, run: &mut Run, end: End) {
        let ended = if end == End::Unknown { Moment::NEVER } else { run.cluster.recorder.moment() };
        run.cluster.txns.history.transactions.push(Transaction { end, ended, ..self.record });
    }
}
