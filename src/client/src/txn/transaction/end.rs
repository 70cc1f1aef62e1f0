//! Ends a transaction: by its commit, by its rollback, or because it is dropped.

use std::collections::BTreeSet;

use proto::kvrpcpb::{Mutation, Op};
use proto::limits::VALIDATED_KEYS_MAX;

use super::locks::HeldLocks;
use super::{Mode, Transaction};
use crate::error::{Conflict, Error, Result};
use crate::txn::commit::{CommitOutcome, Plan, commit};
use crate::txn::history::HistoryCheck;
use crate::txn::read_set::ReadSet;

impl Transaction {
    /// Commits all writes atomically. Returns the commit timestamp, or the start timestamp if there
    /// are no writes. It fails if the transaction has read or locked keys whose history has been
    /// [broken](Error::is_history_break) since, even if it writes nothing.
    ///
    /// If the future is dropped, the outcome is unknown: the commit may go on in the background.
    pub async fn commit(mut self) -> Result<u64> {
        self.finish().await
    }

    pub(super) async fn finish(&mut self) -> Result<u64> {
        let reads = std::mem::take(self.reads.get_mut());
        let history = self.history_check(&reads);
        let history_outcome = match &history {
            Some(check) => check.before_commit().await,
            None => Ok(()),
        };
        self.ended = true;
        let mut unvalidated = if self.is_serializable() { reads } else { ReadSet::default() };
        for key in self.held.iter().flat_map(|held| &held.validated) {
            unvalidated.remove_lone_key(key);
        }
        if history_outcome.is_err() || self.has_nothing_to_commit(&unvalidated) {
            self.release_in_background();
            return history_outcome.map(|()| self.start_ts());
        }

        let plan = Plan { history, ..self.plan(unvalidated) };
        let heartbeats = self.held.take().map(|held| held.heartbeats);
        let client = self.snapshot.client().clone();
        let deadline = self.snapshot.deadline();
        let committing = async move {
            let CommitOutcome { result, cleanup } = commit(&client, plan, deadline).await;
            drop(heartbeats);
            client.execute_in_background(cleanup);
            result
        };
        let result = self.snapshot.client().shared.background.run_to_end(committing).await;
        result.map_err(|error| name_failed_insert(error, self.start_ts()))
    }

    /// Returns `None` if no break can concern the transaction.
    fn history_check(&self, reads: &ReadSet) -> Option<HistoryCheck> {
        if !self.checks_breaks || (reads.is_empty() && self.held.is_none()) {
            return None;
        }
        Some(HistoryCheck {
            client: self.snapshot.client_until_deadline(),
            start_ts: self.start_ts(),
            reads: reads.clone(),
            locks: self.held.as_ref().map(|held| (held.locks.keys.clone(), held.first_locked_at)),
        })
    }

    /// Whether the transaction changes nothing, and all that it has seen is of one moment.
    fn has_nothing_to_commit(&self, unvalidated: &ReadSet) -> bool {
        match &self.held {
            // A lock shows the newest value, which must fit what was read at the start. It fits the
            // values of earlier locks only if those have not expired, which a commit finds out.
            Some(held) => {
                let has_locked_once = held.first_locked_at == held.locks.for_update_ts;
                self.buffer.only_locks() && unvalidated.is_empty() && has_locked_once
            }
            None => self.buffer.is_empty(),
        }
    }

    fn plan(&self, mut unvalidated: ReadSet) -> Plan {
        let mut mutations = match self.options.mode {
            Mode::Serializable => self.buffer.guarded_mutations(self.start_ts()),
            Mode::Pessimistic | Mode::SnapshotIsolation => self.buffer.mutations(),
        };
        let primary = match &self.held {
            Some(held) => {
                add_unbuffered_locks(&mut mutations, held);
                held.primary.clone()
            }
            None => {
                // An optimistic prewrite checks its own keys, from the start on.
                mutations.iter().for_each(|mutation| unvalidated.remove_lone_key(&mutation.key));
                self.buffer.primary().expect("there are writes")
            }
        };
        Plan {
            reads: unvalidated.since(self.start_ts()),
            pessimistic: self.held.as_ref().map(|held| held.locks.clone()),
            lower_bound: self.lower_bound,
            async_commit: self.options.async_commit,
            one_pc: self.options.one_pc && unvalidated.scanned_pairs <= VALIDATED_KEYS_MAX,
            disk_full_opt: self.disk_full_opt,
            ..Plan::new(self.start_ts(), self.began, primary, mutations)
        }
    }

    /// Rolls the transaction back. After an error its locks remain until they expire.
    pub async fn rollback(mut self) -> Result<()> {
        self.roll_back().await
    }

    pub(super) async fn roll_back(&mut self) -> Result<()> {
        self.ended = true;
        let Some(held) = self.held.take() else { return Ok(()) };
        let release = held.release(self.start_ts());
        let client = self.snapshot.client().clone();
        let releasing = async move { client.execute(release).await.map(drop) };
        self.snapshot.client().shared.background.run_to_end(releasing).await
    }

    fn release_in_background(&mut self) {
        let release = self.held.take().map(|held| held.release(self.start_ts()));
        self.snapshot.client().execute_in_background(release);
    }
}

/// The only condition of a transaction is that an inserted key is absent. If another transaction
/// has written the key since the start, a new attempt may decide differently.
fn name_failed_insert(error: Error, start_ts: u64) -> Error {
    match error {
        Error::ConditionFailed { key, version, written_by: Some(other_start_ts) }
            if version > start_ts =>
        {
            let other_commit_ts = version;
            Error::Conflict(Box::new(Conflict { key, start_ts, other_start_ts, other_commit_ts }))
        }
        Error::ConditionFailed { key, .. } => Error::AlreadyExists { key },
        other => other,
    }
}

/// Adds a mutation for each locked key that is not in the buffer, because that was full.
fn add_unbuffered_locks(mutations: &mut Vec<Mutation>, held: &HeldLocks) {
    let buffered = BTreeSet::from_iter(mutations.iter().map(|mutation| mutation.key.clone()));
    for key in held.locks.keys.difference(&buffered).cloned() {
        mutations.push(Mutation { op: Op::Lock as i32, key, ..Mutation::default() });
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        let keys =
            self.buffer.len().max(self.held.as_ref().map_or(0, |held| held.locks.keys.len()));
        if self.ended || keys == 0 {
            return;
        }
        let start_ts = self.start_ts();
        self.snapshot.client().shared.background.notice(&format!(
            "the transaction {start_ts} was dropped with {keys} keys written or locked; it is \
             rolled back"
        ));
        self.release_in_background();
    }
}
