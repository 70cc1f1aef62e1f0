//! Commits a transaction (Percolator). `Commit::steps` has the steps below.
//!
//! # Two-phase commit
//! The transaction has a start timestamp and its buffered writes ([`Plan`]). One of its keys is the
//! *primary*. The state of that key alone says whether the transaction has committed.
//!
//! 1. **Prewrite** (`prewrite`). The keys are sent to their regions, usually to all in parallel.
//!    For each key the store checks that no other transaction has locked it, or has committed it
//!    since the start timestamp. Then it writes a lock with the new value, the name of the primary
//!    and a time to live. If a region refuses, the transaction has failed, and its locks are rolled
//!    back in the background.
//! 2. **Get the commit timestamp** from the scheduler (`timestamp_above`). It is requested only
//!    when all locks exist, so a reader with a later timestamp finds the lock or the committed
//!    value. A serializable transaction then validates its reads there ([`Validation`]).
//! 3. **Commit the primary** (`commit_primary`). The store replaces its lock by a commit record.
//!    This one write commits the transaction. It is refused if the lock has expired and another
//!    client has rolled it back. If a reader has raised the lock's `min_commit_ts` above the commit
//!    timestamp, step 2 is repeated. Without a response the outcome is `Undetermined`.
//! 4. **Return to the caller**, and commit the other keys, the *secondaries*, in the
//!    background ([`CommitOutcome::cleanup`]).
//!
//! If the client dies on the way, the next client that meets one of the locks asks the primary. It
//! commits the lock if the primary is committed, and rolls both back if the primary's lock has
//! expired ([`super::resolver`]).
//!
//! # Shortcuts
//! - *One-phase commit* (1PC), if all keys lie in one region and fit into one message: the store
//!   chooses the commit timestamp and writes commit records instead of locks.
//! - *Async commit*, if there are few keys: the primary's lock lists the secondaries, and the
//!   transaction is committed once all locks exist. The commit timestamp is the largest
//!   `min_commit_ts` that the stores returned, and all keys are committed in the background.
//!
//! Both end after step 1, and go on with step 2 if a store declines. Both get a timestamp *before*
//! the prewrite, as a lower bound of the commit timestamp. So commits are ordered as they were
//! acknowledged, and a transaction that begins after this one was acknowledged sees it. If
//! nothing has happened since the start timestamp was received, that is the bound. An async commit
//! is not possible with reads to validate, because the stores would choose the commit timestamp. A
//! commit in one phase leaves the validation to its store if its mutations are guarded, as those of
//! a request and of an optimistic serializable transaction are.
//!
//! # The layers below
//! The prewrite is one command for an [`Execution`], which resolves the locks of other
//! transactions and then repeats the command. Its [fan-out](crate::region::fan_out) splits the
//! command by region, and a [`crate::core::Call`] retries each part until the region's leader has
//! answered. Guarded commits of the same keys take turns there.
//!
//! # Invariants
//! 1. The primary is committed only after all prewrites have succeeded.
//! 2. Nothing is rolled back while the outcome is unknown.
//! 3. The background commands are idempotent, and other clients can determine the outcome without
//!    them.
//! 4. The primary is committed only at a timestamp at which the reads were validated.

mod plan;

use std::sync::Arc;

use proto::kvrpcpb::{PrewriteRequest, PrewriteResponse};

use self::plan::writes_lock;
pub(crate) use self::plan::{PessimisticLocks, Plan};
use super::execution::{Execution, Role};
use super::heart_beat::{PrimaryLock, ttl_ms};
use super::key_error::{KeyErrorKind, classify_key_error};
use super::validation::Validation;
use crate::client::Client;
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Class, Error, Result};

/// The outcome of a commit.
#[derive(Debug)]
pub(super) struct CommitOutcome {
    /// The commit timestamp, or why the transaction has failed.
    pub(super) result: Result<u64>,
    /// Commits or rolls back the keys that may still be locked. The caller need not wait for it.
    pub(super) cleanup: Option<Command>,
}

/// Commits a plan, and keeps its locks alive meanwhile.
pub(super) async fn commit(client: &Client, mut plan: Plan, deadline: Instant) -> CommitOutcome {
    plan.limit_shortcuts(client);
    let ttl = plan.lock_ttl(&client.settings);
    let lock = PrimaryLock { key: plan.primary.clone(), start_ts: plan.start_ts, ttl };
    let lock_ttl_ms = ttl_ms(client.now().since(plan.began), ttl);
    let cleanup = plan.pessimistic.is_some().then(|| plan.rollback());
    let mut commit = Commit { client, plan, lock_ttl_ms, deadline, cleanup };

    let result = lock.keep_alive_during(client, std::pin::pin!(commit.steps())).await;
    let is_known = !matches!(result, Err(Error::Undetermined(_)));
    CommitOutcome { result, cleanup: commit.cleanup.filter(|_| is_known) }
}

struct Commit<'a> {
    client: &'a Client,
    plan: Plan,
    lock_ttl_ms: u64,
    deadline: Instant,
    /// What is left to do if the steps end now, with a known outcome.
    cleanup: Option<Command>,
}

/// How far the prewrite has brought a transaction.
enum Prewritten {
    /// It is committed at this timestamp, by a shortcut or by an earlier copy.
    Committed(u64),
    /// All keys are locked. It must commit above the newest record that a guarded mutation follows.
    Locked { follows: u64 },
}

impl Commit<'_> {
    async fn steps(&mut self) -> Result<u64> {
        let lower_bound = match self.plan.lower_bound {
            None if self.plan.has_shortcut() => self.timestamp().await?,
            known => known.unwrap_or(self.plan.start_ts),
        };
        let follows = match self.prewrite(lower_bound).await? {
            Prewritten::Committed(commit_ts) => return Ok(commit_ts),
            Prewritten::Locked { follows } => follows,
        };
        self.cleanup = Some(self.plan.rollback());
        let commit_ts = Box::pin(self.second_phase(follows)).await?;
        self.cleanup = self.plan.commit_of_secondaries(commit_ts);
        Ok(commit_ts)
    }

    async fn prewrite(&mut self, lower_bound: u64) -> Result<Prewritten> {
        let request = self.plan.prewrite(lower_bound, self.lock_ttl_ms);
        let mut execution = Execution::new(self.client, Role::Writer, self.deadline);
        if self.plan.may_take_turns() {
            execution.allow_turns(&self.plan.mutations);
        }
        let error = match execution.run(vec![Command::Prewrite(request)]).await {
            Ok(answers) => return self.on_prewritten(answers),
            Err(error) => error,
        };
        // A region that refuses a prewrite has written no lock.
        let is_refused = matches!(error.class(), Class::Conflict | Class::Refused);
        if !(is_refused && execution.fan_out.has_started_only_primary()) {
            self.plan.forget_unsent(&execution.unlocked_keys());
            self.cleanup = (!self.plan.mutations.is_empty()).then(|| self.plan.rollback());
        }
        Err(error)
    }

    fn on_prewritten(&mut self, answers: Vec<(Command, Answer)>) -> Result<Prewritten> {
        let part = |part| match part {
            (Command::Prewrite(request), Answer::Prewrite(answer)) => Ok((request, answer)),
            (_, other) => Err(other.unexpected()),
        };
        let parts: Vec<_> = answers.into_iter().map(part).collect::<Result<_>>()?;
        let highest = |of: fn(&PrewriteResponse) -> u64| {
            parts.iter().map(|(_, answer)| of(answer)).max().filter(|timestamp| *timestamp > 0)
        };
        let plan = &self.plan;
        self.cleanup = None;

        if let Some(commit_ts) = highest(|answer| answer.committed_before) {
            // Another copy of the request has committed. The other parts of this one have locks.
            let secondaries = Vec::from_iter(plan.secondaries());
            self.cleanup = (parts.len() > 1).then(|| Command::rollback(secondaries, plan.start_ts));
            return Ok(Prewritten::Committed(commit_ts));
        }
        if let Some(commit_ts) = parts.iter().find_map(one_phase_commit_ts) {
            return Ok(Prewritten::Committed(commit_ts));
        }
        if !plan.mutations.iter().any(writes_lock) {
            return Ok(Prewritten::Committed(plan.start_ts));
        }
        let is_async = plan.async_commit && parts.iter().all(|(_, part)| part.min_commit_ts > 0);
        if is_async && let Some(commit_ts) = highest(|answer| answer.min_commit_ts) {
            self.cleanup = Some(Command::commit(plan.keys(), plan.start_ts, commit_ts));
            return Ok(Prewritten::Committed(commit_ts));
        }
        let follows = highest(|answer| answer.follows).unwrap_or(plan.start_ts);
        Ok(Prewritten::Locked { follows })
    }

    /// Steps 2 and 3. They are repeated if a reader has pushed the transaction meanwhile.
    async fn second_phase(&mut self, follows: u64) -> Result<u64> {
        loop {
            let commit_ts = self.timestamp_above(follows).await?;
            let Plan { reads, mutations, start_ts, .. } = &self.plan;
            let validation = Validation { reads, changes: mutations, start_ts: *start_ts };
            validation.run(self.client, commit_ts, self.deadline).await?;
            if let Some(commit_ts) = self.commit_primary(commit_ts).await? {
                return Ok(commit_ts);
            }
        }
    }

    /// A commit in one phase may have taken the timestamp that the scheduler gives out next.
    async fn timestamp_above(&self, follows: u64) -> Result<u64> {
        loop {
            let commit_ts = self.timestamp().await?;
            if commit_ts > follows {
                return Ok(commit_ts);
            }
        }
    }

    /// Each timestamp also tells whether history has had a break.
    async fn timestamp(&self) -> Result<u64> {
        if self.client.now() >= self.deadline {
            let last = "no commit timestamp".to_owned();
            return Err(Error::Timeout { budget: self.client.settings.budget, last });
        }
        let timestamp = self.client.timestamp_before(self.deadline).await?;
        if let Some(history) = &self.plan.history {
            history.after_timestamp().await?;
        }
        Ok(timestamp)
    }

    /// Returns the timestamp at which the transaction is committed, or `None` if it is too early.
    async fn commit_primary(&self, commit_ts: u64) -> Result<Option<u64>> {
        let Plan { primary, start_ts, .. } = &self.plan;
        let command = Command::commit(vec![primary.clone()], *start_ts, commit_ts);
        let outcome = self.client.call(Arc::new(command.into()), None, self.deadline).await;
        let answer = match outcome.reply?.expect("one key has one region").into_answer()? {
            Answer::Commit(answer) => answer,
            other => return Err(other.unexpected()),
        };
        let expired = |reason: &str| {
            Error::RolledBack(format!(
                "the lock of its primary key \"{}\" expired before the commit, and another client \
                 removed it ({reason})",
                primary.escape_ascii()
            ))
        };
        match answer.error.map(classify_key_error) {
            // An earlier attempt, whose response was lost, may have committed at another timestamp.
            None if answer.commit_version > 0 => Ok(Some(answer.commit_version)),
            None => Ok(Some(commit_ts)),
            Some(KeyErrorKind::CommitTooEarly) => Ok(None),
            Some(KeyErrorKind::NotFound) => Err(expired("its locks do not exist any more")),
            Some(KeyErrorKind::Fatal(Error::RolledBack(reason))) => Err(expired(&reason)),
            // The record of such an attempt may have been garbage-collected.
            Some(KeyErrorKind::Fatal(error)) if outcome.is_lost => {
                Err(Error::Undetermined(error.to_string()))
            }
            Some(KeyErrorKind::Fatal(error)) => Err(error),
            Some(other) => Err(Error::Malformed(format!("{other:?} in answer to a commit"))),
        }
    }
}

/// The timestamp of a commit in one phase. A part of such a prewrite, which was split after its
/// response was lost, finds it too.
fn one_phase_commit_ts((request, answer): &(PrewriteRequest, PrewriteResponse)) -> Option<u64> {
    let is_plain = !request.use_async_commit && !request.try_one_pc;
    let commit_ts = if is_plain { answer.min_commit_ts } else { answer.one_pc_commit_ts };
    (commit_ts > 0).then_some(commit_ts)
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod turn_tests;
