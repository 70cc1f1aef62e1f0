//! Commits a list of mutations with conditions, for which no transaction was open.
//!
//! A [`Request`] names its reads by a snapshot. It is checked once ([`Prepared`]), and then tried
//! in [`Attempt`]s. Each is a [`Commit`] of guarded mutations, which the stores check against the
//! newest version of their keys.
//!
//! # Exactly once
//! Callers and proxies send a request again, also to another node while the first one still works.
//! If the copies shared a start timestamp, one could roll back keys while the other commits the
//! primary. So **each attempt has a new start timestamp**, and the records of the primary key carry
//! the request's identity, by which the copies find each other.
//!
//! A copy may fail at another key because the first one has changed it. So before it reports a
//! conflict or a false condition, it asks the primary. That answer is final, because the failed
//! check would also stop every later copy.

mod prepared;

use std::sync::Arc;

use bytes::Bytes;

use super::commit::{Commit, CommitOutcome};
use super::execution::Execution;
use super::machine::{Machine, Next, TaskId, TaskOutput};
pub use super::request::prepared::{KEYS_MAX, Prepared, Request, Write};
use crate::core::state::{Core, Settings};
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Class, Error, Result};

/// State machine of one attempt. After an error for which [`Prepared::may_retry`] holds, another
/// one may succeed.
#[derive(Debug)]
pub struct Attempt {
    prepared: Arc<Prepared>,
    start_ts: u64,
    settings: Settings,
    deadline: Instant,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Commit(Box<Commit>),
    /// Removing the locks after this error, so that no later attempt or copy waits for them.
    RollBack(Box<Execution>, Error),
    /// Asking the primary whether another copy has caused this error.
    Search(Box<Execution>, Error),
    Done(Box<CommitOutcome>),
}

impl Attempt {
    /// `start_ts` must have been fetched for this attempt. `listed` has the keys that the ranges of
    /// [`Prepared::cleared`] have at that timestamp.
    pub fn new(
        prepared: Arc<Prepared>,
        (start_ts, lock_ttl_ms): (u64, u64),
        listed: Vec<Bytes>,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<Attempt> {
        let (plan, reads) = prepared.plan(start_ts, lock_ttl_ms, listed)?;
        let commit = Commit::guarded(plan, reads, prepared.identity(), settings, deadline);
        let stage = Stage::Commit(Box::new(commit));
        Ok(Attempt { prepared, start_ts, settings: *settings, deadline, stage })
    }

    fn execution(&self, commands: Vec<Command>) -> Box<Execution> {
        Box::new(Execution::new(commands, 0, &self.settings, self.deadline))
    }

    /// The stage after one that has ended.
    fn after(&self, ended: Stage) -> Stage {
        let done = |result| Stage::Done(Box::new(CommitOutcome { result, background: Vec::new() }));
        match ended {
            Stage::Commit(commit) => match commit.finish() {
                // Without locks there was only one request, which has asked the primary itself.
                CommitOutcome { result: Err(error), background }
                    if error.class() == Class::Conflict && !background.is_empty() =>
                {
                    Stage::RollBack(self.execution(background), error)
                }
                outcome => Stage::Done(Box::new(outcome)),
            },
            // If the rollback has failed, the locks expire.
            Stage::RollBack(_, error) => match self.prepared.search(self.start_ts) {
                Some(search) if !self.prepared.may_retry(&error) => {
                    Stage::Search(self.execution(vec![search]), error)
                }
                _ => done(Err(error)),
            },
            Stage::Search(search, error) => done(match search.finish().result.as_deref() {
                Ok([(_, Answer::Prewrite(found))]) if found.committed_before > 0 => {
                    Ok(found.committed_before)
                }
                // The store has looked for a copy before it refused the search's own mutation.
                Err(Error::ConditionFailed { .. }) => Err(error),
                Err(failure) => Err(failure.clone()),
                Ok(_) => Err(Error::Malformed("a guard that cannot hold has held".to_owned())),
            }),
            Stage::Done(outcome) => Stage::Done(outcome),
        }
    }
}

impl Machine for Attempt {
    type Output = CommitOutcome;

    fn next(&mut self, core: &mut Core, now: Instant) -> Next {
        loop {
            let next = match &mut self.stage {
                Stage::Commit(commit) => commit.next(core, now),
                Stage::RollBack(execution, _) | Stage::Search(execution, _) => {
                    execution.next(core, now)
                }
                Stage::Done(_) => return Next::Done,
            };
            if !matches!(next, Next::Done) {
                return next;
            }
            let placeholder = CommitOutcome { result: Ok(0), background: Vec::new() };
            let ended = std::mem::replace(&mut self.stage, Stage::Done(Box::new(placeholder)));
            self.stage = self.after(ended);
        }
    }

    fn on_task(&mut self, core: &mut Core, now: Instant, id: TaskId, result: Result<TaskOutput>) {
        match &mut self.stage {
            Stage::Commit(commit) => commit.on_task(core, now, id, result),
            Stage::RollBack(execution, _) | Stage::Search(execution, _) => {
                execution.on_task(core, now, id, result);
            }
            Stage::Done(_) => {}
        }
    }

    fn finish(self) -> CommitOutcome {
        match self.stage {
            Stage::Done(outcome) => *outcome,
            other => panic!("finish was called before Done: {other:?}"),
        }
    }
}
