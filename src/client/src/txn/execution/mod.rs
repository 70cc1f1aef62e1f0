//! Runs commands of one transaction until all are answered. Conflicting locks of other transactions
//! are resolved, or waited for.
//!
//! Invariants:
//! 1. A command that met a lock is run again: the whole command, or a part with only the locked
//!    keys. Its first answer is discarded, except for the keys that were not locked.
//! 2. The first definite failure ends the execution at once. After an `Undetermined` the running
//!    tasks are awaited, because a definite failure of one of them decides the outcome.
//! 3. After `IMMEDIATE_ROUNDS` rounds of resolving locks there is a backoff before each retry.
//! 4. A commit that holds some locks does not wait long for others: their holder may be waiting
//!    for this transaction, and the deadlock detector only knows the waits of pessimistic locks.
//! 5. While locks are resolved, a command waits for them. So a failure to resolve them never ends
//!    an async commit whose prewrites have all succeeded.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{BatchGetRequest, KeyError, KvPair, LockInfo};

use super::key_error::{KeyErrorKind, classify_key_error, still_locked};
use super::machine::{Machine, Next, TaskId, TaskOutput, earlier};
use super::region_fanout::{FanoutEvent, RegionFanout, split_in_half, undetermined_as_timeout};
use super::resolver::{Resolution, Resolver};
use crate::core::backoff::Backoff;
use crate::core::state::{Core, Settings};
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Error, Result, of_client};

/// How often locks are resolved before retries without a backoff.
const IMMEDIATE_ROUNDS: u32 = 2;

/// How long a prewrite that holds locks waits for a lock of a younger transaction.
const WAIT_FOR_YOUNGER_MAX: Duration = Duration::from_secs(1);

/// How long such a prewrite waits for a lock of an older transaction. This is shorter, so that of
/// two prewrites that wait for each other the younger one fails and the older one gets through; but
/// long enough for a running commit to finish.
const WAIT_FOR_OLDER_MAX: Duration = Duration::from_millis(100);

/// The outcome of an execution.
#[derive(Debug)]
pub struct Outcome {
    /// All commands with their answers, split as they were sent; or the first failure.
    pub result: Result<Vec<(Command, Answer)>>,
    /// Number of requests that were started.
    pub started: usize,
    /// The keys that were not sent, because the primary was never locked.
    pub withheld: BTreeSet<Bytes>,
    /// If the commit of the primary was refused because its timestamp is too early: the lowest
    /// allowed commit timestamp.
    pub too_early: Option<u64>,
}

/// A classified answer.
#[derive(Debug)]
enum CommandResult {
    /// The command has succeeded.
    Success(Box<Answer>),
    /// The command met these locks. Contains the command to run again, and the part that was
    /// answered, if any.
    Locked(Vec<LockInfo>, Box<Command>, Option<Box<(Command, Answer)>>),
    /// The command has failed for good.
    Failed(Error),
    /// The commit timestamp is below this lowest allowed one.
    CommitTooEarly(u64),
    /// The response would be too large: the command has to be split.
    TooLarge(Box<Command>, String),
}

/// Commands that are being carried out.
#[derive(Debug)]
pub struct Execution {
    /// Start timestamp of a reader: live transactions are made to commit above it. 0 for writers.
    caller_start_ts: u64,
    /// The start timestamp of a reader that has prewritten its own locks.
    lock_holder: Option<u64>,
    budget: Duration,
    deadline: Instant,
    backoff: Backoff,
    fanout: RegionFanout,
    /// Commands that met locks and have to be run again.
    blocked: Vec<Command>,
    locks: BTreeMap<Bytes, LockInfo>,
    /// Transactions that will commit above `caller_start_ts`, so that a reader may ignore their
    /// locks.
    pushed: BTreeSet<u64>,
    resolver: Option<Resolver>,
    /// The last lock of a live transaction that was met.
    live_lock: Option<LockInfo>,
    /// Since when every round has met a live lock.
    waiting_since: Option<Instant>,
    /// End of the current backoff.
    wake: Option<Instant>,
    rounds: u32,
    done: Vec<(Command, Answer)>,
    failure: Option<Error>,
    undetermined: Option<Error>,
    too_early: Option<u64>,
    /// The size of the values that were read, and its limit.
    read_bytes: usize,
    read_bytes_max: usize,
}

impl Execution {
    /// Runs `commands`, until `deadline` at the latest.
    pub fn new(
        commands: impl IntoIterator<Item = Command>,
        caller_start_ts: u64,
        settings: &Settings,
        deadline: Instant,
    ) -> Execution {
        let mut fanout = RegionFanout::default();
        commands.into_iter().for_each(|command| fanout.push(command));
        Execution {
            caller_start_ts,
            lock_holder: None,
            budget: settings.budget,
            deadline,
            backoff: Backoff::new(settings.backoff_min, settings.backoff_max),
            fanout,
            blocked: Vec::new(),
            locks: BTreeMap::new(),
            pushed: BTreeSet::new(),
            resolver: None,
            live_lock: None,
            waiting_since: None,
            wake: None,
            rounds: 0,
            done: Vec::new(),
            failure: None,
            undetermined: None,
            too_early: None,
            read_bytes: 0,
            read_bytes_max: usize::MAX,
        }
    }

    /// Fails with [`Error::TooLarge`] as soon as the values of a batched read exceed this size, or
    /// a store finds its answer too large.
    pub(crate) fn reading_at_most(self, read_bytes_max: usize) -> Execution {
        Execution { read_bytes_max, ..self }
    }

    /// Runs reads at `read_ts` for the transaction `start_ts`, past the locks of its prewrite.
    pub(super) fn of_lock_holder(
        start_ts: u64,
        reads: impl Iterator<Item = Command>,
        read_ts: u64,
        settings: &Settings,
        deadline: Instant,
    ) -> Execution {
        let own = BTreeSet::from([start_ts]);
        let reads = reads.map(|mut read| {
            read.ignore_locks_of(&own);
            read
        });
        let execution = Execution::new(reads, read_ts, settings, deadline);
        Execution { lock_holder: Some(start_ts), pushed: own, ..execution }
    }

    fn on_answer(&mut self, command: Command, answer: Answer) {
        self.read_bytes += match &answer {
            Answer::Get(answer) => answer.value.len(),
            Answer::BatchGet(answer) => answer.pairs.iter().map(|pair| pair.value.len()).sum(),
            _ => 0,
        };
        if self.read_bytes > self.read_bytes_max {
            let limit = self.read_bytes_max;
            return self.fail(Error::TooLarge { unit: "bytes", size: self.read_bytes, limit });
        }
        match classify_answer(command.clone(), answer) {
            CommandResult::Success(answer) => {
                if command.locks_primary() {
                    self.fanout.on_primary_locked();
                }
                self.done.push((command, *answer));
            }
            // The version that this transaction committed may have been garbage-collected.
            CommandResult::Failed(error @ Error::TooOld(_)) => self.fail_externally(error),
            // The value may be a number again when a delayed copy of the add arrives.
            CommandResult::Failed(error @ Error::InvalidArgument { .. }) => {
                self.fail_externally(error)
            }
            CommandResult::Failed(error) => self.fail(error),
            CommandResult::CommitTooEarly(min_commit_ts) => {
                self.too_early = Some(min_commit_ts);
                self.fail(Error::RolledBack("the commit timestamp is too early".to_owned()));
            }
            // The owner asks for less itself. All parts together would exceed its limit.
            CommandResult::TooLarge(..) if self.read_bytes_max < usize::MAX => {
                let limit = self.read_bytes_max;
                self.fail(Error::TooLarge { unit: "bytes", size: limit + 1, limit });
            }
            CommandResult::TooLarge(command, reason) => match split_in_half(&command) {
                parts if parts.is_empty() => self.fail(Error::Refused(reason)),
                parts => parts.into_iter().for_each(|part| self.fanout.push(part)),
            },
            CommandResult::Locked(locks, again, answered) => {
                self.locks.extend(locks.into_iter().map(|lock| (lock.key.clone(), lock)));
                self.blocked.push(*again);
                self.done.extend(answered.map(|answered| *answered));
            }
        }
    }

    fn fail(&mut self, error: Error) {
        match error {
            Error::Undetermined(_) => self.undetermined.get_or_insert(error),
            definite => self.failure.get_or_insert(definite),
        };
    }

    /// Fails for a reason that is no answer to a command. If a command that can decide the
    /// transaction got no response before, the outcome is unknown.
    fn fail_externally(&mut self, error: Error) {
        let lost = self.fanout.is_lost();
        self.fail(if lost { Error::Undetermined(error.to_string()) } else { error });
    }

    /// Continues after the resolver has finished with the locks that it was given.
    fn on_resolved(&mut self, core: &mut Core, now: Instant, resolution: Resolution) {
        let Resolution { live, pushed } = resolution;
        self.pushed.extend(pushed);
        self.rounds += 1;
        let since = live.as_ref().map(|_| self.waiting_since.unwrap_or(now));
        self.waiting_since = since;
        if let (Some(lock), Some(since)) = (&live, since)
            && self.should_abort(lock, now.since(since))
        {
            return self.fail(aborted_to_avoid_deadlock(lock));
        }
        if live.is_some() || self.rounds > IMMEDIATE_ROUNDS {
            self.wake = Some(now + core.delay(&mut self.backoff));
        }
        self.live_lock = live.or(self.live_lock.take());
        if !self.locks.is_empty() {
            // Further locks were met meanwhile, and are resolved first.
            return;
        }
        let left = self.deadline.since(self.wake.unwrap_or(now));
        for mut command in take(&mut self.blocked) {
            command.ignore_locks_of(&self.pushed);
            command.limit_lock_wait(left);
            self.fanout.push(command);
        }
    }

    /// Whether to fail instead of waiting longer for `lock`, to avoid a deadlock. Never if an
    /// attempt without a response may have committed the transaction: then its outcome has to be
    /// determined.
    fn should_abort(&self, lock: &LockInfo, waited: Duration) -> bool {
        let prewritten = self.done.iter().find_map(|(command, _)| match command {
            Command::Prewrite(request) => Some(request.start_version),
            _ => None,
        });
        let Some(start_ts) = self.lock_holder.or(prewritten) else { return false };
        let wait_max = if start_ts <= lock.lock_version {
            WAIT_FOR_YOUNGER_MAX
        } else if self.lock_holder.is_some() {
            // The older transaction would most likely commit first, which fails this validation.
            Duration::ZERO
        } else {
            WAIT_FOR_OLDER_MAX
        };
        !self.fanout.is_lost() && waited >= wait_max
    }

    fn is_done(&self) -> bool {
        if self.undetermined.is_some() {
            return self.fanout.is_quiescent();
        }
        self.fanout.is_idle() && self.locks.is_empty() && self.resolver.is_none()
    }

    /// Fails because the commands are still blocked by locks at the deadline.
    fn on_deadline(&mut self) {
        let known = self.live_lock.take().or_else(|| self.locks.values().next().cloned());
        let error = match known {
            Some(lock) if !self.fanout.is_lost() => still_locked(&lock),
            Some(lock) => Error::Undetermined(still_locked(&lock).to_string()),
            None => Error::Timeout { budget: self.budget, last: "waiting for locks".to_owned() },
        };
        self.fail(error);
    }
}

impl Machine for Execution {
    type Output = Outcome;

    fn next(&mut self, core: &mut Core, now: Instant) -> Next {
        if self.failure.is_some() {
            return Next::Done;
        }
        if let Some(resolver) = &mut self.resolver {
            match resolver.next(core, now) {
                Next::Start(id, task) => return Next::Start(id, task),
                Next::Idle(_) => {}
                Next::Done => {
                    let resolver = self.resolver.take().expect("it has just been used");
                    match resolver.finish() {
                        Ok(resolution) => self.on_resolved(core, now, resolution),
                        Err(error) => self.fail_externally(match (error, &self.live_lock) {
                            // The deadline came during one more check of this lock.
                            (Error::Timeout { .. } | Error::Unreachable(_), Some(lock)) => {
                                still_locked(lock)
                            }
                            (error, _) => error,
                        }),
                    }
                    return self.next(core, now);
                }
            }
        }
        let is_blocked = !self.locks.is_empty() || self.wake.is_some();
        if is_blocked && now >= self.deadline && self.undetermined.is_none() {
            self.on_deadline();
            return self.next(core, now);
        }
        if self.wake.is_none_or(|wake| now >= wake) {
            self.wake = None;
            if self.undetermined.is_none()
                && let Some((id, task)) = self.fanout.next(core)
            {
                return Next::Start(id, task);
            }
        }
        if self.resolver.is_none() && !self.locks.is_empty() && self.undetermined.is_none() {
            let locks = take(&mut self.locks).into_values().collect();
            self.resolver = Some(Resolver::new(locks, self.caller_start_ts, self.budget));
            return self.next(core, now);
        }
        match self.is_done() {
            true => Next::Done,
            false => Next::Idle(earlier(self.wake, is_blocked.then_some(self.deadline))),
        }
    }

    fn on_task(&mut self, core: &mut Core, now: Instant, id: TaskId, result: Result<TaskOutput>) {
        if !self.fanout.owns(id) {
            // The task belongs to the current resolver, or to one that has ended.
            if let Some(resolver) = &mut self.resolver
                && resolver.owns(id)
            {
                resolver.on_task(core, now, id, result);
            }
            return;
        }
        match self.fanout.on_task(id, result) {
            FanoutEvent::Nothing => {}
            FanoutEvent::Answered { command, answer, .. } => self.on_answer(command, *answer),
            FanoutEvent::Failed { command, error } => {
                let decides = command.is_some_and(|command| command.may_decide());
                // An earlier attempt may have committed the transaction, even if this command
                // cannot.
                let lost = self.fanout.is_lost();
                self.fail(match (error, &self.live_lock) {
                    (Error::Undetermined(last) | Error::Unreachable(last), _) if lost => {
                        Error::Undetermined(last)
                    }
                    (Error::Timeout { last, .. } | Error::Refused(last), _) if lost => {
                        Error::Undetermined(last)
                    }
                    (error, _) if decides => error,
                    // The last attempt was waiting for this lock at the deadline.
                    (Error::Timeout { .. } | Error::Unreachable(_), Some(lock)) => {
                        still_locked(lock)
                    }
                    (error, _) => undetermined_as_timeout(error, self.budget),
                });
            }
        }
    }

    fn finish(self) -> Outcome {
        let started = self.fanout.started();
        let withheld = self.fanout.withheld_keys();
        let too_early = self.too_early;
        let result = match self.failure.or(self.undetermined) {
            Some(error) => Err(error),
            None => Ok(self.done),
        };
        Outcome { result, started, withheld, too_early }
    }
}

/// Takes the errors out of the answer to a command, and classifies it by them.
fn classify_answer(command: Command, mut answer: Answer) -> CommandResult {
    let listed = |error: &mut Option<KeyError>| Vec::from_iter(error.take());
    let errors = match (&command, &mut answer) {
        (Command::Get(_), Answer::Get(r)) => listed(&mut r.error),
        (Command::BatchGet(_), Answer::BatchGet(r)) => match locked_pairs(&mut r.pairs) {
            // A store reports a refusal both as the error of the response and in a pair.
            Err(Error::Refused(reason)) => {
                return CommandResult::TooLarge(Box::new(command), reason);
            }
            Err(error) => return CommandResult::Failed(error),
            Ok(locks) if locks.is_empty() => listed(&mut r.error),
            Ok(locks) if r.error.is_none() => return classify_batch_get(&command, locks, take(r)),
            // The store met the lock before it read anything, so no key was answered.
            Ok(locks) => return CommandResult::Locked(locks, Box::new(command), None),
        },
        (Command::Scan(_), Answer::Scan(r)) => match locked_pairs(&mut r.pairs) {
            Err(error) => return CommandResult::Failed(error),
            Ok(locks) if locks.is_empty() => listed(&mut r.error),
            Ok(locks) => return CommandResult::Locked(locks, Box::new(command), None),
        },
        (Command::Prewrite(_), Answer::Prewrite(r)) => take(&mut r.errors),
        (Command::PessimisticLock(_), Answer::PessimisticLock(r)) => take(&mut r.errors),
        (Command::PessimisticRollback(_), Answer::PessimisticRollback(r)) => take(&mut r.errors),
        (Command::Commit(_), Answer::Commit(r)) => listed(&mut r.error),
        (Command::BatchRollback(_), Answer::BatchRollback(r)) => listed(&mut r.error),
        (Command::TxnHeartBeat(_), Answer::TxnHeartBeat(r)) => listed(&mut r.error),
        (Command::ScanLock(_), Answer::ScanLock(r)) => listed(&mut r.error),
        (Command::Changes(_), Answer::Changes(r))
            if r.changes.is_empty() && !r.locks.is_empty() =>
        {
            return CommandResult::Locked(take(&mut r.locks), Box::new(command), None);
        }
        (Command::Changes(_), Answer::Changes(r)) => listed(&mut r.error),
        (Command::DeleteRange(_), Answer::DeleteRange(r)) if r.error.is_empty() => Vec::new(),
        (Command::DeleteRange(_), Answer::DeleteRange(r)) => {
            return CommandResult::Failed(Error::Refused(take(&mut r.error)));
        }
        (_, answer) => {
            let what = format!("{answer:?} is no answer to {command:?}");
            return CommandResult::Failed(Error::Malformed(what));
        }
    };
    classify_errors(command, errors, answer)
}

/// The error of a commit that already holds locks and met a lock of another transaction.
fn aborted_to_avoid_deadlock(lock: &LockInfo) -> Error {
    let key = lock.key.escape_ascii();
    let holder = format!("{}{}", lock.lock_version, of_client(&lock.holder));
    Error::RolledBack(format!(
        "the key \"{key}\" is locked by the transaction {holder}, which may be waiting for this one"
    ))
}

/// Classifies an answer by its errors. A fatal error takes precedence over locks, since waiting for
/// them would not help.
fn classify_errors(command: Command, errors: Vec<KeyError>, answer: Answer) -> CommandResult {
    let mut locks = Vec::new();
    for error in errors {
        match classify_key_error(error) {
            KeyErrorKind::Locked(lock) => locks.push(*lock),
            KeyErrorKind::Fatal(error) => return CommandResult::Failed(error),
            KeyErrorKind::CommitTooEarly { min_commit_ts } => {
                return CommandResult::CommitTooEarly(min_commit_ts);
            }
            KeyErrorKind::AnswerTooLarge(reason) => {
                return CommandResult::TooLarge(Box::new(command), reason);
            }
            KeyErrorKind::NotFound => {
                let what = "its locks do not exist any more".to_owned();
                return CommandResult::Failed(Error::RolledBack(what));
            }
            KeyErrorKind::PrimaryMismatch(_) => {
                let what = "a store has another key as the primary".to_owned();
                return CommandResult::Failed(Error::Malformed(what));
            }
        }
    }
    match locks.is_empty() {
        true => CommandResult::Success(Box::new(answer)),
        false => CommandResult::Locked(locks, Box::new(command), None),
    }
}

/// Removes the locked pairs and returns their locks.
fn locked_pairs(pairs: &mut Vec<KvPair>) -> Result<Vec<LockInfo>> {
    let mut locks = Vec::new();
    let mut failure = None;
    pairs.retain_mut(|pair| {
        let Some(error) = pair.error.take() else { return true };
        match classify_key_error(*error) {
            KeyErrorKind::Locked(lock) => locks.push(*lock),
            KeyErrorKind::Fatal(error) => failure = Some(error),
            KeyErrorKind::AnswerTooLarge(reason) => failure = Some(Error::Refused(reason)),
            other => {
                failure = Some(Error::Malformed(format!("{other:?} instead of a value")));
            }
        }
        false
    });
    failure.map_or(Ok(locks), Err)
}

/// Splits a batched read so that only the locked keys are read again. The others were read at the
/// same timestamp.
fn classify_batch_get(
    command: &Command,
    locks: Vec<LockInfo>,
    answer: proto::kvrpcpb::BatchGetResponse,
) -> CommandResult {
    let Command::BatchGet(request) = command else { panic!("{command:?} is no batched read") };
    let is_locked = |key: &&Bytes| locks.iter().any(|lock| lock.key == *key);
    let (locked, free): (Vec<&Bytes>, Vec<&Bytes>) = request.keys.iter().partition(is_locked);
    if locked.is_empty() {
        let what = "a batched read returned locks of other keys".to_owned();
        return CommandResult::Failed(Error::Malformed(what));
    }
    let part = |keys: Vec<&Bytes>| {
        let keys = keys.into_iter().cloned().collect();
        let BatchGetRequest { version, need_commit_ts, .. } = *request;
        Command::BatchGet(BatchGetRequest { context: None, keys, version, need_commit_ts })
    };
    let answered = (!free.is_empty()).then(|| Box::new((part(free), Answer::BatchGet(answer))));
    CommandResult::Locked(locks, Box::new(part(locked)), answered)
}

#[cfg(test)]
mod tests;
