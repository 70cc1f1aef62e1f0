//! Runs commands of one transaction until all are answered. Conflicting locks of other transactions
//! are resolved, or waited for.
//!
//! An execution goes in rounds. Each sends the commands to their regions, and then resolves the
//! locks that they have met. The next round repeats what was blocked: a whole command, or the
//! locked keys of a batched read.
//!
//! Invariants:
//! 1. The first definite failure ends the execution at once. After an `Undetermined` the running
//!    parts are awaited, because a definite failure of one of them decides the outcome.
//! 2. A commit that holds some locks does not wait long for others: their holder may be waiting
//!    for this transaction, and the deadlock detector only knows the waits of pessimistic locks.
//!    Only a commit that takes [`turns`] waits on, for as long as its lock changes hands.
//! 3. While locks are resolved, a command waits for them. So a failure to resolve them never ends
//!    an async commit whose prewrites have all succeeded.

mod answer;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::LockInfo;

use self::answer::{CommandResult, classify_answer};
use super::attempts::last_start_before;
use super::key_error::{is_pessimistic, still_locked};
use super::resolver::{Resolution, ResolveFor, resolve};
use crate::client::Client;
use crate::core::backoff::Backoff;
use crate::core::split::command_halves;
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Error, Result, of_client};
use crate::region::fan_out::FanOut;

/// How often locks are resolved before retries without a backoff.
const IMMEDIATE_ROUNDS: u32 = 2;

/// How long a prewrite that holds locks waits for a lock of a younger transaction. In key order it
/// waits this long for any one holder, which may be of another kind and wait for it in turn.
const WAIT_FOR_YOUNGER_MAX: Duration = Duration::from_secs(1);

/// How long such a prewrite waits for a lock of an older transaction. This is shorter, so that of
/// two prewrites that wait for each other the younger one fails and the older one gets through; but
/// long enough for a running commit to finish. A commit that may take turns waits this long if it
/// is out of key order, or for a pessimistic lock, whose holder keeps no order.
const WAIT_FOR_OLDER_MAX: Duration = Duration::from_millis(100);

/// Who runs the commands. That decides what becomes of the locks of live transactions.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    /// It waits for them.
    Writer,
    /// It reads at a timestamp, and makes them commit above that.
    Reader { at: u64 },
    /// It is a reader of whole ranges, for a transaction that holds locks itself.
    Validator { start_ts: u64, at: u64 },
}

/// Commands that are being carried out.
pub(super) struct Execution {
    client: Client,
    role: Role,
    deadline: Instant,
    pub(super) fan_out: FanOut,
    /// The execution fails with [`Error::TooLarge`] as soon as the values that it has read exceed
    /// this size, or a store finds its answer too large.
    pub(super) read_bytes_max: Option<usize>,
    read_bytes: usize,
    answered: Vec<(Command, Answer)>,
    /// The commands of this round that have met locks, and those locks by their keys.
    blocked: Vec<Command>,
    locks: BTreeMap<Bytes, LockInfo>,
    /// Transactions that will commit above the reader's timestamp, so that it may pass their locks.
    pushed: BTreeSet<u64>,
    /// The last lock of a live transaction that was met.
    live_lock: Option<LockInfo>,
    /// Since when every round has met a live lock.
    waiting_since: Option<Instant>,
    may_take_turns: bool,
    /// When the last round began.
    sent_at: Instant,
}

impl Execution {
    pub(super) fn new(client: &Client, role: Role, deadline: Instant) -> Execution {
        let mut fan_out = FanOut::new(client, deadline);
        let mut pushed = BTreeSet::new();
        if let Role::Validator { start_ts, .. } = role {
            fan_out.covers_ranges = true;
            pushed.insert(start_ts);
        }
        Execution {
            client: client.clone(),
            role,
            deadline,
            fan_out,
            read_bytes_max: None,
            read_bytes: 0,
            answered: Vec::new(),
            blocked: Vec::new(),
            locks: BTreeMap::new(),
            pushed,
            live_lock: None,
            waiting_since: None,
            may_take_turns: false,
            sent_at: Instant::default(),
        }
    }

    /// Returns the commands with their answers, split as they were sent.
    pub(super) async fn run(&mut self, commands: Vec<Command>) -> Result<Vec<(Command, Answer)>> {
        let settings = &self.client.settings;
        let mut backoff = Backoff::new(settings.backoff_min, settings.backoff_max);
        let mut rounds = 0;
        self.send(commands).await?;
        while !self.blocked.is_empty() {
            rounds += 1;
            let waiting = Box::pin(self.wait_for_locks(rounds, &mut backoff)).await;
            waiting.map_err(|error| self.uncertain_if_lost(error))?;
            let blocked = take(&mut self.blocked);
            self.send(blocked).await?;
        }
        Ok(take(&mut self.answered))
    }

    /// Sends commands, until each of their parts is answered or blocked. In key order, the round
    /// ends with the first that is blocked.
    async fn send(&mut self, commands: Vec<Command>) -> Result<()> {
        commands.into_iter().for_each(|command| self.fan_out.push(command));
        let is_in_key_order = self.fan_out.is_in_key_order();
        let finishing_time = self.deadline.since(self.last_start());
        // A wait shortens the life of the lock that follows it, which must outlast a heartbeat.
        let wait_max = self.client.settings.commit_lock_ttl / 3;
        self.sent_at = self.client.now();
        let mut undetermined = None;
        loop {
            if is_in_key_order && !self.blocked.is_empty() {
                return Ok(());
            }
            let prepare = |command: &mut Command, time_left: Duration| {
                command.ignore_locks_of(&self.pushed);
                command.limit_lock_wait(time_left);
                if is_in_key_order {
                    command.allow_wait(time_left.saturating_sub(finishing_time).min(wait_max));
                }
            };
            let Some(part) = self.fan_out.next_with(prepare).await else {
                return undetermined.map_or(Ok(()), Err);
            };
            let outcome = match part.into_command() {
                (command, Ok(answer)) => self.on_answer(command, answer),
                (_, Err(error)) => Err(self.uncertain_if_lost(error)),
            };
            match outcome {
                Ok(()) => {}
                Err(error @ Error::Undetermined(_)) => {
                    self.fan_out.stop();
                    undetermined.get_or_insert(error);
                }
                Err(definite) => return Err(definite),
            }
        }
    }

    fn on_answer(&mut self, command: Command, answer: Answer) -> Result<()> {
        self.count_values(&answer)?;
        match classify_answer(command, answer) {
            CommandResult::Success(command, answer) => {
                if command.locks_primary() {
                    self.fan_out.on_primary_locked();
                }
                if self.fan_out.is_in_key_order() {
                    self.note_turn(&command, &answer);
                    self.sent_at = self.client.now();
                    self.waiting_since = None;
                }
                self.answered.push((command, answer));
            }
            CommandResult::Locked(locks, again, answered) => {
                match self.fan_out.is_in_key_order() {
                    true => self.blocked = self.after_vain_wait(again, &locks),
                    false => self.blocked.push(again),
                }
                self.locks.extend(locks.into_iter().map(|lock| (lock.key.clone(), lock)));
                self.answered.extend(answered.map(|answered| *answered));
            }
            CommandResult::TooLarge(command, reason) => {
                // The owner asks for less itself. All parts together would exceed its limit.
                if let Some(limit) = self.read_bytes_max {
                    return Err(exceeds(limit));
                }
                let smaller = command_halves(&command);
                if smaller.is_empty() {
                    return Err(self.uncertain_if_lost(Error::Refused(reason)));
                }
                smaller.into_iter().for_each(|part| self.fan_out.push(part));
            }
            // The version that this transaction has committed may have been garbage-collected. And
            // a value may be a number again when a delayed copy of an add arrives.
            CommandResult::Failed(error @ (Error::TooOld(_) | Error::InvalidArgument { .. })) => {
                return Err(self.uncertain_if_lost(error));
            }
            CommandResult::Failed(error) => return Err(error),
        }
        Ok(())
    }

    fn count_values(&mut self, answer: &Answer) -> Result<()> {
        let Some(limit) = self.read_bytes_max else { return Ok(()) };
        self.read_bytes += match answer {
            Answer::Get(answer) => answer.value.len(),
            Answer::BatchGet(answer) => answer.pairs.iter().map(|pair| pair.value.len()).sum(),
            _ => 0,
        };
        match self.read_bytes {
            size if size > limit => Err(Error::TooLarge { unit: "bytes", size, limit }),
            _ => Ok(()),
        }
    }

    /// Resolves the locks of a round, and pauses if the next one would probably meet them again.
    async fn wait_for_locks(&mut self, rounds: u32, backoff: &mut Backoff) -> Result<()> {
        let locks = Vec::from_iter(take(&mut self.locks).into_values());
        let first_lock = locks[0].clone();
        let was_in_key_order = self.fan_out.is_in_key_order();
        let mut last_start = match self.fan_out.is_lost() {
            true => self.deadline,
            false => self.client.settings.end_of_trying(self.deadline),
        };
        if was_in_key_order && first_lock.duration_to_last_update_ms > 0 {
            // The lock has changed hands, so its queue is moving.
            self.waiting_since = None;
            self.live_lock = Some(first_lock.clone());
            last_start = self.last_start();
        } else if self.client.now() < last_start {
            let caller = match self.role {
                Role::Writer => ResolveFor::Writer,
                Role::Reader { at } | Role::Validator { at, .. } => ResolveFor::Reader { at },
            };
            let Resolution { live, pushed } =
                resolve(&self.client, locks, caller, self.deadline).await?;
            self.pushed.extend(pushed);
            let is_blocked = live.is_some();
            // Locks of quick commits are gone before their status is known, and new ones follow.
            if self.may_take_turns && (is_blocked || rounds > 1) {
                self.queue_behind(&first_lock.key);
            }
            self.note_live_lock(live)?;
            if is_blocked && self.blocked.iter().any(Command::may_decide) {
                last_start = self.last_start();
            }
            let begins_to_queue = self.fan_out.is_in_key_order() && !was_in_key_order;
            if !begins_to_queue && (is_blocked || rounds > IMMEDIATE_ROUNDS) {
                let end = self.client.now() + self.client.with_core(|core| core.delay(backoff));
                self.client.transport().sleep_until(end.min(last_start)).await;
            }
        }
        match self.client.now() < last_start {
            true => Ok(()),
            false => Err(still_locked(self.live_lock.as_ref().unwrap_or(&first_lock))),
        }
    }

    /// The last time at which a round may begin that can commit. One that the deadline cuts off
    /// would turn a known failure into an unknown one.
    fn last_start(&self) -> Instant {
        match self.fan_out.is_lost() {
            true => self.deadline,
            false => last_start_before(self.deadline, &self.client.settings),
        }
    }

    /// Fails instead of waiting longer for a live lock, if that could be a deadlock.
    fn note_live_lock(&mut self, live: Option<LockInfo>) -> Result<()> {
        let Some(lock) = live else {
            self.waiting_since = None;
            return Ok(());
        };
        let now = self.client.now();
        let began = if self.fan_out.is_in_key_order() { self.sent_at } else { now };
        let waited = now.since(*self.waiting_since.get_or_insert(began));
        if self.wait_max_for(&lock).is_some_and(|wait_max| waited >= wait_max) {
            return Err(aborted_to_avoid_deadlock(&lock));
        }
        self.live_lock = Some(lock);
        Ok(())
    }

    /// A transaction without locks waits until its deadline. So does one that an attempt without a
    /// response may have committed, because its outcome has to be determined.
    fn wait_max_for(&self, lock: &LockInfo) -> Option<Duration> {
        let (start_ts, wait_for_older) = match (self.role, self.answered.first()) {
            _ if self.fan_out.is_lost() => return None,
            // The older transaction would most likely commit first, which fails this validation.
            (Role::Validator { start_ts, .. }, _) => (start_ts, Duration::ZERO),
            (_, Some(_)) if self.fan_out.is_in_key_order() && !is_pessimistic(lock) => {
                return Some(WAIT_FOR_YOUNGER_MAX);
            }
            (_, Some(_)) if self.may_take_turns => return Some(WAIT_FOR_OLDER_MAX),
            (_, Some((Command::Prewrite(done), _))) => (done.start_version, WAIT_FOR_OLDER_MAX),
            _ => return None,
        };
        Some(if start_ts <= lock.lock_version { WAIT_FOR_YOUNGER_MAX } else { wait_for_older })
    }

    /// The keys of a prewrite that has failed which cannot have a lock.
    pub(super) fn unlocked_keys(&self) -> BTreeSet<&Bytes> {
        let mut keys = self.fan_out.withheld_keys();
        if self.fan_out.is_in_key_order() && !self.fan_out.is_lost() {
            keys.extend(self.blocked.iter().flat_map(Command::keys));
        }
        keys
    }

    /// The error to report for a failure that does not rule out a commit by an attempt whose
    /// response was lost.
    fn uncertain_if_lost(&self, error: Error) -> Error {
        let cause = match (error, &self.live_lock) {
            // The deadline has come while the execution was waiting for this lock.
            (Error::Timeout { .. } | Error::Unreachable(_), Some(lock)) => still_locked(lock),
            (error, _) => error,
        };
        match cause {
            Error::Undetermined(_) => cause,
            _ if self.fan_out.is_lost() => Error::Undetermined(cause.to_string()),
            _ => cause,
        }
    }
}

impl Client {
    /// Runs a command as a writer, and returns its parts with their answers.
    #[doc(hidden)]
    pub async fn execute(&self, command: Command) -> Result<Vec<(Command, Answer)>> {
        Execution::new(self, Role::Writer, self.deadline()).run(vec![command]).await
    }

    /// Runs a command over a range in the first region of that range.
    pub(super) async fn execute_page(&self, command: Command) -> Result<(Command, Answer)> {
        Ok(self.execute(command).await?.pop().expect("a command has a part"))
    }

    /// Commits or removes locks for a caller that need not wait.
    pub(super) fn execute_in_background(&self, command: Option<Command>) {
        let Some(command) = command else { return };
        let client = self.clone();
        // After an error, other clients resolve the remaining locks.
        self.shared.background.start(async move { client.execute(command).await });
    }
}

/// The error of a read whose values exceed a limit by an unknown amount.
pub(super) fn exceeds(limit: usize) -> Error {
    Error::TooLarge { unit: "bytes", size: limit + 1, limit }
}

/// The error of a commit that already holds locks and met a lock of another transaction.
fn aborted_to_avoid_deadlock(lock: &LockInfo) -> Error {
    let key = lock.key.escape_ascii();
    let holder = format!("{}{}", lock.lock_version, of_client(&lock.holder));
    Error::RolledBack(format!(
        "the key \"{key}\" is locked by the transaction {holder}, which may be waiting for this one"
    ))
}

#[cfg(test)]
mod tests;
