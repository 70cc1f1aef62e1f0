//! The end of a transaction: its commit or failure, and what the client is told.

use super::{Client, ClientContext, Current, Stage, ttl_ms};
use crate::checkers::Moment;
use crate::checkers::replay::End;
use crate::txn::operation::Change;
use crate::txn::probe::ProbedChange;
use crate::txn::work::Work;
use bytes::Bytes;
use client::Error;
use client::txn::Command;
use client::txn::buffer::Buffer;
use client::txn::commit::{self, Commit, Plan};
use std::collections::BTreeSet;

impl Client {
    /// Commits in one of the possible ways.
    pub(super) fn commit(&mut self, context: &mut ClientContext<'_>) -> Work {
        let current = self.current.as_mut().expect("a transaction is under way");
        current.record.committing = context.recorder.moment();
        let mut buffer = Buffer::default();
        for (key, change) in current.changes.iter().flatten() {
            let key = key.clone();
            let writes = &mut current.record.writes;
            let buffered = match change {
                Change::Put(value) => {
                    writes.insert(key.clone(), Some(value.clone()));
                    buffer.put(key, value.clone())
                }
                Change::Delete => {
                    writes.insert(key.clone(), None);
                    buffer.delete(key)
                }
                Change::Lock => buffer.lock(key),
            };
            buffered.expect("small");
        }
        for key in current.record.locked.keys() {
            buffer.lock(key.clone()).expect("small");
        }
        let reads = std::mem::take(&mut current.unvalidated);
        self.stage = Stage::Commit;
        let primary = current.primary.clone().or_else(|| buffer.primary());
        let primary = primary.expect("something is written or held");
        let plan = Plan {
            start_ts: current.record.start_ts,
            primary,
            mutations: buffer.mutations(),
            locked: current.record.locked.keys().cloned().collect::<BTreeSet<Bytes>>(),
            for_update_ts: current.for_update_ts,
            lock_ttl_ms: ttl_ms(context.now.since(current.began), context.config),
            async_commit: context.rng.chance(context.config.async_per_mille),
            one_pc: context.rng.chance(context.config.one_phase_per_mille),
        };
        let deadline = self.deadline(context.now);
        Work::Commit(Box::new(Commit::serializable(plan, reads, &self.settings, deadline)))
    }

    pub(super) fn committed(
        &mut self,
        ended: commit::CommitOutcome,
        context: &mut ClientContext<'_>,
        background: &mut Vec<Work>,
    ) -> Result<(), String> {
        for command in ended.background {
            background.push(self.execution(vec![command], 0, context.now));
        }
        match ended.result {
            Ok(commit_ts) => {
                let change = self.probed_change(context);
                self.committed = change.map(|change| ProbedChange { commit_ts, ..change });
                self.finish(End::Committed(commit_ts), context);
            }
            Err(Error::Undetermined(_)) => self.finish(End::Unknown, context),
            Err(error) => {
                self.count(&error, context)?;
                self.finish(End::Failed, context);
            }
        }
        Ok(())
    }

    /// Fails the transaction before its commit and releases its locks.
    pub(super) fn fail(
        &mut self,
        error: Error,
        context: &mut ClientContext<'_>,
        background: &mut Vec<Work>,
    ) -> Result<(), String> {
        self.count(&error, context)?;
        let current = self.current();
        let held: Vec<Bytes> = current.record.locked.keys().cloned().collect();
        if !held.is_empty() {
            let start_ts = current.record.start_ts;
            let at = current.for_update_ts;
            let release = Command::pessimistic_rollback(held, start_ts, at);
            background.push(self.execution(vec![release], 0, context.now));
        }
        self.finish(End::Failed, context);
        Ok(())
    }

    /// Counts an expected error. Any other error is a bug.
    fn count(&self, error: &Error, context: &mut ClientContext<'_>) -> Result<(), String> {
        match error {
            Error::TooOld(_) | Error::HistoryBreak(_) => context.history.counts.too_old += 1,
            error if error.is_conflict() => context.history.counts.conflicts += 1,
            error if error.is_retryable() => {}
            error => return Err(format!("a client was told: {error}")),
        }
        Ok(())
    }

    pub(super) fn finish(&mut self, end: End, context: &mut ClientContext<'_>) {
        let current = self.current.take().expect("a transaction is under way");
        self.served += u64::from(matches!(end, End::Committed(_)));
        self.close(current, end, context);
    }

    pub(super) fn close(&mut self, current: Current, end: End, context: &mut ClientContext<'_>) {
        let Current { op, mut record, .. } = current;
        let now = context.recorder.moment();
        record.end = end;
        record.ended = if end == End::Unknown { Moment::NEVER } else { now };
        context.history.close(self.process, &op, record, now, context.keys);
        if end == End::Unknown {
            self.process += 1000;
        }
    }
}
