//! Commits a transaction (Percolator). [`Commit`] goes through the steps below, one `Stage` each.
//!
//! # Two-phase commit
//! The transaction has a start timestamp and its buffered writes ([`Plan`]). One of its keys is the
//! *primary*. The state of that key alone says whether the transaction has committed.
//!
//! 1. **Prewrite** (`prewrite`). The keys are sent to their regions, usually to all in parallel.
//!    For each key the store checks that no other transaction has locked it, or has committed it
//!    since the start timestamp. Then it writes a lock with the new value, the name of the primary
//!    and a time to live. If a region refuses, the transaction has failed, and its locks are rolled
//!    back in the background (`fail`).
//! 2. **Get the commit timestamp** from the scheduler (`on_prewritten`). It is requested only when
//!    all locks exist, so a reader with a later timestamp finds the lock or the committed value.
//!    A serializable transaction then validates its reads at this timestamp (`validate`).
//! 3. **Commit the primary** (`commit_primary`). The store replaces its lock by a commit record.
//!    This one write commits the transaction. It is refused if the lock has expired and another
//!    client has rolled it back. If a reader has raised the lock's `min_commit_ts` above the commit
//!    timestamp, step 2 is repeated. Without a response the outcome is `Undetermined`.
//! 4. **Return to the caller** (`on_primary`), and commit the other keys, the *secondaries*, in the
//!    background ([`CommitOutcome::background`]).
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
//! nothing has happened since the start timestamp was received, that is the bound. Neither is
//! possible with reads to validate, because the store would choose the commit timestamp. Only a
//! [guarded](super::guarded) commit in one phase can leave the validation to its store.
//!
//! # The layers below
//! Steps 1 and 3 each hand one command to an [`Execution`], which resolves the locks of other
//! transactions and then repeats the command. Its [`super::RegionFanout`] splits the command by
//! region, and a [`crate::core::Call`] retries each part until the region's leader has answered.
//!
//! # Invariants
//! 1. The primary is committed only after all prewrites have succeeded.
//! 2. Nothing is rolled back while the outcome is unknown.
//! 3. The background commands are idempotent, and other clients can determine the outcome without
//!    them.
//! 4. The primary is committed only at a timestamp at which the reads were validated.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::kvrpcpb::prewrite_request::PessimisticAction;
use proto::kvrpcpb::{
    Assertion, AssertionLevel, Context, DiskFullOpt, Identity, Mutation, Op, PrewriteRequest,
    ReadRange,
};

use super::execution::{Execution, Outcome};
use super::machine::{Machine, Next, Task, TaskId, TaskOutput};
use super::read_set::ReadSet;
use super::validation::Validation;
use crate::core::state::{Core, Settings};
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Class, Error, Result};

/// Limits for async commit: the primary lock contains all other keys.
const ASYNC_KEYS_MAX: usize = 256;
const ASYNC_KEY_BYTES_MAX: usize = 4 << 10;
/// Limits for the reads that a store validates while it holds latches.
const ONE_PC_READS_MAX: usize = 1_000;
const ONE_PC_READ_BYTES_MAX: usize = 256 << 10;

/// The input of a commit.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Start timestamp of the transaction.
    pub start_ts: u64,
    /// Primary key; one of the keys that get a lock.
    pub primary: Bytes,
    /// The changes of the transaction, at most one per key.
    pub mutations: Vec<Mutation>,
    /// Keys with a pessimistic lock.
    pub locked: BTreeSet<Bytes>,
    /// Latest timestamp at which a key of `locked` was locked; 0 if there are none.
    pub for_update_ts: u64,
    /// Time to live of the locks in milliseconds, counted from `start_ts`.
    pub lock_ttl_ms: u64,
    /// Use async commit if possible.
    pub async_commit: bool,
    /// Use one-phase commit if possible.
    pub one_pc: bool,
}

/// The outcome of a commit.
#[derive(Debug)]
pub struct CommitOutcome {
    /// The commit timestamp, or why the transaction has failed.
    pub result: Result<u64>,
    /// Commands that commit or roll back the remaining keys. The caller need not wait for them.
    pub background: Vec<Command>,
}

/// State machine of a commit.
#[derive(Debug)]
pub struct Commit {
    plan: Plan,
    settings: Settings,
    deadline: Instant,
    disk_full_opt: DiskFullOpt,
    /// The keys that must be unchanged at the commit timestamp, although they are not locked.
    reads: Vec<ReadRange>,
    identity: Option<Identity>,
    /// The newest record that a guarded mutation follows. The commit must be above it.
    follows: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Getting a lower bound of the commit timestamp.
    Bound(Option<TaskId>),
    /// Prewriting all keys.
    Prewrite(Box<Execution>),
    /// Getting the commit timestamp.
    Timestamp(Option<TaskId>),
    /// Validating the reads.
    Validate(Box<Execution>, Validation),
    /// Committing the primary at this timestamp.
    Primary(Box<Execution>, u64),
    Done(Box<CommitOutcome>),
}

impl Commit {
    /// Starts a commit, which fails at `deadline`.
    pub fn new(plan: Plan, settings: &Settings, deadline: Instant) -> Commit {
        Commit::serializable(plan, ReadSet::default(), settings, deadline)
    }

    /// Like [`Commit::new`], but the commit also fails if another transaction has changed one of
    /// `reads` between the start timestamp and the commit timestamp.
    pub fn serializable(
        plan: Plan,
        reads: ReadSet,
        settings: &Settings,
        deadline: Instant,
    ) -> Commit {
        Commit::with_options(plan, reads, DiskFullOpt::NotAllowedOnFull, settings, deadline)
    }

    /// Like [`Commit::serializable`], with an option for the prewrites.
    pub(crate) fn with_options(
        mut plan: Plan,
        mut reads: ReadSet,
        disk_full_opt: DiskFullOpt,
        settings: &Settings,
        deadline: Instant,
    ) -> Commit {
        let writes_nothing = !plan.mutations.iter().any(writes_lock);
        plan.async_commit &= has_few_keys(&plan);
        // An async commit counts as committed when all its locks exist. An existence check writes
        // no lock, so other clients could not see that it has failed.
        plan.async_commit &= plan.mutations.iter().all(writes_lock);
        // An optimistic prewrite checks the keys that it locks, from the start timestamp on.
        if plan.for_update_ts == 0 {
            for locked in plan.mutations.iter().filter(|mutation| writes_lock(mutation)) {
                reads.remove_lone_key(&locked.key);
            }
        }
        if writes_nothing || !reads.is_empty() {
            plan.async_commit = false;
            plan.one_pc = false;
        }
        let mut commit = Commit {
            reads: reads.since(plan.start_ts),
            plan,
            settings: *settings,
            deadline,
            disk_full_opt,
            identity: None,
            follows: 0,
            stage: Stage::Bound(None),
        };
        if !commit.plan.async_commit && !commit.plan.one_pc {
            commit.prewrite(0);
        }
        commit
    }

    /// Commits guarded mutations. Their start timestamp is new, so it also is the lower bound.
    pub(super) fn guarded(
        mut plan: Plan,
        reads: Vec<ReadRange>,
        identity: Option<Identity>,
        settings: &Settings,
        deadline: Instant,
    ) -> Commit {
        let read_bytes: usize = reads.iter().map(|r| r.start_key.len() + r.end_key.len()).sum();
        plan.async_commit &= reads.is_empty() && has_few_keys(&plan);
        plan.one_pc &= reads.len() <= ONE_PC_READS_MAX && read_bytes <= ONE_PC_READ_BYTES_MAX;
        let mut commit = Commit {
            plan,
            settings: *settings,
            deadline,
            disk_full_opt: DiskFullOpt::NotAllowedOnFull,
            reads,
            identity,
            follows: 0,
            stage: Stage::Bound(None),
        };
        commit.prewrite(0);
        commit
    }

    /// Commits above `bound` and the start timestamp, without asking for a timestamp. The commit is
    /// then ordered only after those up to these two.
    pub(crate) fn set_bound(&mut self, bound: u64) {
        if matches!(self.stage, Stage::Bound(None)) {
            self.prewrite(bound);
        }
    }

    fn prewrite(&mut self, bound: u64) {
        let plan = &self.plan;
        let snapshot_ts = plan.start_ts.max(plan.for_update_ts);
        let action = |mutation: &Mutation| match plan.locked.contains(&mutation.key) {
            true => PessimisticAction::DoPessimisticCheck as i32,
            false => PessimisticAction::SkipPessimisticCheck as i32,
        };
        let actions = match plan.for_update_ts {
            0 => Vec::new(),
            _ => plan.mutations.iter().map(action).collect(),
        };
        let secondaries = match plan.async_commit {
            true => self.secondaries(),
            false => Vec::new(),
        };
        let is_asserted = |mutation: &Mutation| mutation.assertion != Assertion::None as i32;
        let assertion_level = match plan.mutations.iter().any(is_asserted) {
            true => AssertionLevel::Strict,
            false => AssertionLevel::Off,
        };
        let context = match self.disk_full_opt {
            DiskFullOpt::NotAllowedOnFull => None,
            option => Some(Context { disk_full_opt: option as i32, ..Context::default() }),
        };
        // Readers cannot push a lock without `min_commit_ts`, and wait for it. Each push would
        // repeat the validation, so that a few readers could keep the commit from ever ending.
        let min_commit_ts = match self.reads.is_empty() {
            true => snapshot_ts.max(bound).saturating_add(1),
            false => 0,
        };
        let request = PrewriteRequest {
            context,
            mutations: plan.mutations.clone(),
            primary_lock: plan.primary.clone(),
            start_version: plan.start_ts,
            lock_ttl: plan.lock_ttl_ms,
            pessimistic_actions: actions,
            for_update_ts: plan.for_update_ts,
            min_commit_ts,
            use_async_commit: plan.async_commit,
            secondaries,
            try_one_pc: plan.one_pc,
            assertion_level: assertion_level as i32,
            identity: self.identity.clone(),
            reads: if plan.one_pc { self.reads.clone() } else { Vec::new() },
            ..PrewriteRequest::default()
        };
        let commands = [Command::Prewrite(request)];
        let execution = Execution::new(commands, 0, &self.settings, self.deadline);
        self.stage = Stage::Prewrite(Box::new(execution));
    }

    /// All keys that get a lock, the primary first.
    fn keys(&self) -> Vec<Bytes> {
        std::iter::once(self.plan.primary.clone()).chain(self.secondaries()).collect()
    }

    fn secondaries(&self) -> Vec<Bytes> {
        let locked = self.plan.mutations.iter().filter(|m| writes_lock(m));
        locked.map(|m| m.key.clone()).filter(|key| *key != self.plan.primary).collect()
    }

    fn on_executed(&mut self) {
        match std::mem::replace(&mut self.stage, Stage::Bound(None)) {
            Stage::Prewrite(execution) => self.on_prewritten(execution.finish()),
            Stage::Validate(execution, mut validation) => {
                match execution.finish().result.and_then(|pages| validation.on_pages(pages)) {
                    Ok(()) => self.validate(validation),
                    Err(error) => self.fail(error, true),
                }
            }
            Stage::Primary(execution, commit_ts) => self.on_primary(execution.finish(), commit_ts),
            other => panic!("{other:?} has no execution"),
        }
    }

    fn on_prewritten(&mut self, outcome: Outcome) {
        let Outcome { result, started, withheld, .. } = outcome;
        let answers = match result {
            Ok(answers) => answers,
            Err(error) => {
                // A key that was never sent needs no rollback, unless it has a pessimistic lock.
                let Plan { mutations, locked, .. } = &mut self.plan;
                mutations.retain(|it| !withheld.contains(&it.key) || locked.contains(&it.key));
                // A region that refuses a prewrite has written no lock.
                let refused = matches!(error.class(), Class::Conflict | Class::Refused);
                let nothing_locked = started == 1 && refused && self.plan.for_update_ts == 0;
                return self.fail(error, !nothing_locked);
            }
        };
        let mut one_pc_ts = 0;
        let mut min_commit_ts = 0;
        let mut async_refused = false;
        let mut committed_ts = 0;
        for (command, answer) in &answers {
            let (Command::Prewrite(request), Answer::Prewrite(answer)) = (command, answer) else {
                panic!("{command:?} is no prewrite");
            };
            if answer.committed_before > 0 {
                let rollback = Command::rollback(self.secondaries(), self.plan.start_ts);
                let background = Vec::from_iter((answers.len() > 1).then_some(rollback));
                return self.end(Ok(answer.committed_before), background);
            }
            self.follows = self.follows.max(answer.follows);
            one_pc_ts = one_pc_ts.max(answer.one_pc_commit_ts);
            min_commit_ts = min_commit_ts.max(answer.min_commit_ts);
            // A plain prewrite returns a timestamp only if the transaction is committed already: by
            // an earlier one-phase attempt whose response was lost.
            if !request.use_async_commit && !request.try_one_pc {
                committed_ts = committed_ts.max(answer.min_commit_ts);
            }
            async_refused |= answer.min_commit_ts == 0 && request.mutations.iter().any(writes_lock);
        }
        if one_pc_ts.max(committed_ts) > 0 {
            return self.end(Ok(one_pc_ts.max(committed_ts)), Vec::new());
        }
        if !self.plan.mutations.iter().any(writes_lock) {
            return self.end(Ok(self.plan.start_ts), Vec::new());
        }
        if !self.plan.async_commit || async_refused {
            self.stage = Stage::Timestamp(None);
            return;
        }
        let commit = Command::commit(self.keys(), self.plan.start_ts, min_commit_ts);
        self.end(Ok(min_commit_ts), vec![commit]);
    }

    fn on_commit_ts(&mut self, commit_ts: u64) {
        // A commit in one phase may have taken the timestamp that the scheduler gives out next.
        if commit_ts <= self.follows {
            self.stage = Stage::Timestamp(None);
            return;
        }
        self.validate(Validation::new(self.reads.clone(), self.plan.start_ts, commit_ts));
    }

    fn validate(&mut self, validation: Validation) {
        match validation.next_pages(&self.settings, self.deadline) {
            Some(execution) => self.stage = Stage::Validate(Box::new(execution), validation),
            None => self.commit_primary(validation.commit_ts),
        }
    }

    fn commit_primary(&mut self, commit_ts: u64) {
        let keys = vec![self.plan.primary.clone()];
        let commands = [Command::commit(keys, self.plan.start_ts, commit_ts)];
        let execution = Execution::new(commands, 0, &self.settings, self.deadline);
        self.stage = Stage::Primary(Box::new(execution), commit_ts);
    }

    fn on_primary(&mut self, outcome: Outcome, commit_ts: u64) {
        let Outcome { result, too_early, .. } = outcome;
        match result {
            Ok(answers) => {
                // An earlier attempt, whose response was lost, may have committed at another
                // timestamp.
                let earlier = answers.iter().find_map(|(_, answer)| match answer {
                    Answer::Commit(answer) => Some(answer.commit_version).filter(|ts| *ts > 0),
                    _ => None,
                });
                let commit_ts = earlier.unwrap_or(commit_ts);
                let rest = self.secondaries();
                let commit = Command::commit(rest.clone(), self.plan.start_ts, commit_ts);
                let background = if rest.is_empty() { Vec::new() } else { vec![commit] };
                self.end(Ok(commit_ts), background);
            }
            Err(_) if too_early.is_some() => self.stage = Stage::Timestamp(None),
            Err(Error::RolledBack(reason)) => {
                let primary = self.plan.primary.escape_ascii();
                let reason = format!(
                    "the lock of its primary key \"{primary}\" expired before the commit, and \
                     another client removed it ({reason})"
                );
                self.fail(Error::RolledBack(reason), true);
            }
            Err(error) => self.fail(error, true),
        }
    }

    /// Ends with an error. If locks may have been written (`locked`) they are rolled back, unless
    /// the transaction may have been committed.
    fn fail(&mut self, error: Error, locked: bool) {
        let background = match error.class() {
            Class::Undetermined => Vec::new(),
            _ if locked => vec![Command::rollback(self.keys(), self.plan.start_ts)],
            _ => Vec::new(),
        };
        self.end(Err(error), background);
    }

    fn end(&mut self, result: Result<u64>, background: Vec<Command>) {
        self.stage = Stage::Done(Box::new(CommitOutcome { result, background }));
    }
}

/// Whether the lock of the primary can list all other keys.
fn has_few_keys(plan: &Plan) -> bool {
    let key_bytes: usize = plan.mutations.iter().map(|m| m.key.len()).sum();
    plan.mutations.len() <= ASYNC_KEYS_MAX && key_bytes <= ASYNC_KEY_BYTES_MAX
}

/// Whether the prewrite of the mutation writes a lock; an existence check does not.
pub(super) fn writes_lock(mutation: &Mutation) -> bool {
    mutation.op != Op::CheckNotExists as i32
}

impl Machine for Commit {
    type Output = CommitOutcome;

    fn next(&mut self, core: &mut Core, now: Instant) -> Next {
        loop {
            match &mut self.stage {
                Stage::Bound(asked) | Stage::Timestamp(asked) => {
                    if asked.is_some() {
                        return Next::Idle(None);
                    }
                    if now < self.deadline {
                        let id = core.task_id();
                        *asked = Some(id);
                        return Next::Start(id, Task::Timestamp);
                    }
                    let last = "no commit timestamp".to_owned();
                    let error = Error::Timeout { budget: self.settings.budget, last };
                    self.fail(error, true);
                }
                Stage::Prewrite(execution)
                | Stage::Validate(execution, _)
                | Stage::Primary(execution, _) => match execution.next(core, now) {
                    Next::Done => self.on_executed(),
                    other => return other,
                },
                Stage::Done(_) => return Next::Done,
            }
        }
    }

    fn on_task(&mut self, core: &mut Core, now: Instant, id: TaskId, result: Result<TaskOutput>) {
        let is_bound = matches!(self.stage, Stage::Bound(_));
        match &mut self.stage {
            Stage::Bound(asked) | Stage::Timestamp(asked) if *asked == Some(id) => match result {
                Ok(TaskOutput::Timestamp(bound)) if is_bound => self.prewrite(bound),
                Ok(TaskOutput::Timestamp(commit_ts)) => self.on_commit_ts(commit_ts),
                Ok(other) => panic!("{other:?} is no timestamp"),
                Err(error) => self.fail(error, !is_bound || self.plan.for_update_ts > 0),
            },
            Stage::Prewrite(execution)
            | Stage::Validate(execution, _)
            | Stage::Primary(execution, _) => {
                execution.on_task(core, now, id, result);
            }
            // The result of the task is not needed any more.
            Stage::Bound(_) | Stage::Timestamp(_) | Stage::Done(_) => {}
        }
    }

    fn finish(self) -> CommitOutcome {
        match self.stage {
            Stage::Done(ended) => *ended,
            other => panic!("finish was called before Done: {other:?}"),
        }
    }
}

#[cfg(test)]
mod tests;
