//! The executor: takes commands through latches, processing, replication and lock waits, and
//! replies to each exactly once.
//!
//! It has no threads, no clock and no store: inputs are method calls, outputs are [`Effect`]s,
//! which the caller executes in order and reports back. `now` counts from an origin that the caller
//! chooses.
//!
//! # Life of a command
//! ```text
//! submit ─▶ latches ─▶ Run ──on_processed──▶ Write ──on_written──▶ Reply; free latches, wake waits
//!              ▲        │ ├─on_max_ts_unsynced─▶ FetchTimestamp ──on_timestamp──▶ Run again
//!              │        │ └─on_failed──▶ Reply
//!   woken ─────┴─ wait queue ◀── on_processed: blocked by a lock; release latches
//! ```
//! A command without changes skips the write. A command that continues with another batch
//! ([`Next::Continue`]) releases its latches and acquires those of the next batch. The `callback`
//! of [`Executor::submit`] is returned with the result. After [`Outcome::Repeat`], a command keeps
//! its latches and runs again.
//!
//! # Invariants
//! 1. Every command gets exactly one reply. The reply to a change follows its application.
//! 2. Latches are held from before `Run` until the changes are applied or have failed. So the
//!    records of the keys cannot change in between, provided that the write is accepted only under
//!    the [`Leadership`] of the snapshot.
//! 3. The memory locks of a command exist until the same moment. Only the holder of a key's latch
//!    inserts a memory lock there, so all of the command's keys are cleared, whatever happened to
//!    it.
//! 4. No wake-up is lost: a command enters the wait queue while it still holds its latches, and the
//!    end of a woken command wakes the next one at that key ([`waiting`]).
//! 5. The number and size of pending commands are bounded ([`Limits`]). Beyond that, commands are
//!    refused with an error that makes clients back off and retry; a command that would have to
//!    wait gets its `locked` reply at once. Waiting commands have a limit of their own: otherwise
//!    they could keep out the commit that they wait for.
//! 6. Applied changes reach [`crate::recent_commits`] before their command replies, and before its
//!    latches and memory locks are released.
//!
//! # Leadership
//! A snapshot belongs to one [`Leadership`]; the write carries it, and the store refuses the write
//! under any other. So a snapshot needs no proof that there is no later leader: a write that
//! succeeds is one. A command that writes nothing is a read, and its reply waits for that proof
//! ([`Effect::ReplyIfLeader`]), without its latches.
//!
//! When a leadership ends, its waiting commands get a reply ([`Executor::on_leadership_lost`]),
//! because the lock may now be released on another store.
//!
//! Tests: `executor/tests/` step by step, `executor/tests/random.rs` many commands over few keys
//! and an unreliable store.

mod task;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::task::{LockChanges, Stage, Task};
use crate::command::{Command, Done, Next, Outcome, Repeat, Reply};
use crate::concurrency::{Concurrency, ConcurrencyManager, Leadership};
use crate::deadlock;
use crate::key::Key;
use crate::key_error::KeyError;
pub use crate::latch::CommandId;
use crate::latch::Latches;
use crate::modify::Modifies;
use crate::time_stamp::TimeStamp;
use crate::wait::WaitQueue;

/// How often one command may wait for a timestamp above the records that it follows. Twice is
/// enough, unless a client has written a record at a timestamp that it has made up.
const TIMESTAMP_WAITS_MAX: u8 = 8;

/// Limits of pending commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of commands that do not wait for a lock.
    pub commands_max: usize,
    /// Maximum request size of all commands that do not wait. A single larger one is accepted.
    pub bytes_max: usize,
    /// Commands that wait for a lock.
    pub waiters_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { commands_max: 16 * 1024, bytes_max: 128 << 20, waiters_max: 16 * 1024 }
    }
}

/// What the caller must do. `T` is the callback type, `E` the store's error type, `H` its request
/// header, which the executor only passes on.
#[derive(Debug, PartialEq)]
pub enum Effect<T, E, H> {
    /// Take a snapshot of the region and process the command. Ends with [`Executor::on_processed`],
    /// [`Executor::on_max_ts_unsynced`], [`Executor::on_corrupt`] or [`Executor::on_failed`].
    Run { id: CommandId, target: Arc<H>, command: Arc<Command> },
    /// Replicate and apply the changes, under this leadership only. Ends with
    /// [`Executor::on_written`].
    Write {
        id: CommandId,
        target: Arc<H>,
        /// The leadership under which the snapshot was taken.
        leadership: Leadership,
        modifies: Modifies,
        /// If this is not zero, the write also raises the region's safe point to it.
        safe_point: TimeStamp,
    },
    /// Pass the result to the callback.
    Reply { callback: T, result: CommandResult<E> },
    /// Confirm that the leadership still holds, and then pass the result to the callback. If that
    /// fails, pass [`CommandResult::StoreError`].
    ReplyIfLeader { leadership: Leadership, callback: T, result: CommandResult<E> },
    /// Report a new wait to the deadlock detector. May end with [`Executor::on_deadlock`].
    WaitStarted(deadlock::WaitForEdge),
    /// Report the end of the wait.
    WaitEnded(deadlock::WaitForEdge),
    /// A wait has begun that is not reported. Call [`Executor::tick`] at the next deadline, as
    /// after [`Effect::WaitStarted`].
    TickDue,
    /// Fetch a timestamp from the scheduler, not an earlier one. Ends with
    /// [`Executor::on_timestamp`].
    FetchTimestamp(Leadership),
}

#[derive(Debug, PartialEq)]
pub enum CommandResult<E> {
    /// The command was processed.
    Reply(Reply),
    /// Stored data that the command needs are corrupt. Nothing was changed.
    Corrupt(KeyError),
    /// The store failed to process it. Nothing was changed, unless by an earlier batch.
    StoreError(E),
    /// The store failed to apply its changes; the error tells whether they may still take effect.
    WriteFailed(E),
    /// The command was not processed. The client should retry.
    Unavailable(Unavailable),
}

/// Why a valid command was not processed. The client backs off and retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    #[error("too many pending requests")]
    Overloaded,
    #[error("leadership was lost before the command ended")]
    LeadershipLost,
    #[error("could not get a timestamp from the scheduler")]
    NoTimestamp,
    #[error("the store has not got the cluster's time from a scheduler since its start")]
    NoClusterTime,
}

#[derive(Debug)]
pub struct Executor<T, E, H> {
    concurrency: Arc<ConcurrencyManager>,
    limits: Limits,
    latches: Latches,
    queue: WaitQueue,
    tasks: BTreeMap<CommandId, Task<T, H>>,
    /// Commands that wait until `max_ts` is synced for their leadership.
    syncing: BTreeMap<Leadership, Vec<CommandId>>,
    /// Request size of all commands that do not wait for a lock.
    bytes: usize,
    last: CommandId,
    /// When a command was last processed.
    processed_at: Duration,
    effects: Vec<Effect<T, E, H>>,
}

impl<T, E, H> Executor<T, E, H> {
    /// `concurrency` is shared with the readers.
    pub fn new(concurrency: Arc<ConcurrencyManager>, limits: Limits) -> Executor<T, E, H> {
        Executor {
            concurrency,
            limits,
            latches: Latches::default(),
            queue: WaitQueue::default(),
            tasks: BTreeMap::new(),
            syncing: BTreeMap::new(),
            bytes: 0,
            last: CommandId(0),
            processed_at: Duration::ZERO,
            effects: Vec::new(),
        }
    }

    /// Accepts a command. `bytes` is the size of its request.
    pub fn submit(
        &mut self,
        target: H,
        command: Command,
        bytes: usize,
        callback: T,
    ) -> Vec<Effect<T, E, H>> {
        let active = self.tasks.len() - self.queue.len();
        let too_many = active >= self.limits.commands_max;
        let too_large = self.bytes > 0 && self.bytes.saturating_add(bytes) > self.limits.bytes_max;
        if too_many || too_large {
            let result = CommandResult::Unavailable(Unavailable::Overloaded);
            return vec![Effect::Reply { callback, result }];
        }
        if command.is_guarded() {
            // This new timestamp spares the commands that wait for the same keys a fetch of one.
            self.concurrency.update_max_ts(command.start_ts());
        }
        self.last = CommandId(self.last.0 + 1);
        let id = self.last;
        self.bytes += bytes;
        self.tasks.insert(id, Task::new(target, command, bytes, callback));
        self.acquire_latches(id);
        self.take_effects()
    }

    /// The command was processed on a snapshot taken under `leadership`.
    pub fn on_processed(
        &mut self,
        id: CommandId,
        leadership: Leadership,
        outcome: Outcome,
        now: Duration,
    ) -> Vec<Effect<T, E, H>> {
        self.processed_at = now;
        let unconfirmed = self.running(id).unconfirmed;
        match outcome {
            // Nothing can confirm the leadership of an earlier batch any more.
            _ if unconfirmed.is_some_and(|earlier| earlier != leadership) => {
                let result = CommandResult::Unavailable(Unavailable::LeadershipLost);
                self.finish(id, result, LockChanges::default());
            }
            Outcome::Wait(wait) => self.wait(id, leadership, wait, now),
            Outcome::Repeat(repeat) => self.repeat(id, leadership, repeat),
            Outcome::Done(Done { modifies, next, released, safe_point, memory_locks: _ }) => {
                let woken_at = self.running(id).woken_at.clone();
                let watched =
                    |key: &Key| woken_at.as_ref() == Some(key) || self.queue.has_waiters(key);
                let changed = LockChanges::new(&modifies, released, watched);
                if modifies.is_empty() && safe_point.is_zero() {
                    self.running(id).unconfirmed = Some(leadership);
                    self.applied(id, next, changed);
                } else {
                    let task = self.running(id);
                    task.unconfirmed = None;
                    task.stage = Stage::Writing(next, changed, (leadership, modifies.clone()));
                    let target = task.target.clone();
                    self.effects.push(Effect::Write {
                        id,
                        target,
                        leadership,
                        modifies,
                        safe_point,
                    });
                }
            }
        }
        self.take_effects()
    }

    /// The command needs a synced `max_ts`, and none was fetched under `leadership` yet.
    pub fn on_max_ts_unsynced(
        &mut self,
        id: CommandId,
        leadership: Leadership,
    ) -> Vec<Effect<T, E, H>> {
        self.await_timestamp(id, leadership);
        self.take_effects()
    }

    fn repeat(&mut self, id: CommandId, leadership: Leadership, repeat: Repeat) {
        let task = self.running(id);
        match repeat {
            Repeat::AfterTimestamp if task.timestamp_waits == TIMESTAMP_WAITS_MAX => {
                let result = CommandResult::Unavailable(Unavailable::NoTimestamp);
                self.finish(id, result, LockChanges::default());
            }
            Repeat::AfterTimestamp => {
                task.timestamp_waits += 1;
                self.await_timestamp(id, leadership);
            }
            Repeat::Validating { commit_ts } => {
                // The commit timestamp holds only under the leadership that has chosen it.
                task.unconfirmed = Some(leadership);
                task.command = Arc::new(task.command.validating_at(commit_ts));
                self.run(id);
            }
        }
    }

    fn await_timestamp(&mut self, id: CommandId, leadership: Leadership) {
        self.running(id).stage = Stage::Syncing;
        let waiting = self.syncing.entry(leadership).or_default();
        let is_first = waiting.is_empty();
        waiting.push(id);
        if is_first {
            self.effects.push(Effect::FetchTimestamp(leadership));
        }
    }

    /// The command could not be processed.
    pub fn on_failed(&mut self, id: CommandId, error: E) -> Vec<Effect<T, E, H>> {
        self.running(id);
        self.finish(id, CommandResult::StoreError(error), LockChanges::default());
        self.take_effects()
    }

    /// The command needs stored data that are corrupt.
    pub fn on_corrupt(&mut self, id: CommandId, error: KeyError) -> Vec<Effect<T, E, H>> {
        self.running(id);
        self.finish(id, CommandResult::Corrupt(error), LockChanges::default());
        self.take_effects()
    }

    /// The changes were applied, or failed, or their outcome is unknown.
    pub fn on_written(&mut self, id: CommandId, result: Result<(), E>) -> Vec<Effect<T, E, H>> {
        let task = self.task(id);
        let Stage::Writing(next, changed, (leadership, modifies)) =
            std::mem::replace(&mut task.stage, Stage::Running)
        else {
            unreachable!("{id:?} was not being written");
        };
        match result {
            Ok(()) => {
                self.concurrency.recent_commits().record(leadership, &modifies);
                self.applied(id, next, changed);
            }
            Err(error) => {
                self.finish(id, CommandResult::WriteFailed(error), LockChanges::default())
            }
        }
        self.take_effects()
    }

    /// Takes the fetched timestamp, or `None` if the scheduler could not be reached.
    pub fn on_timestamp(
        &mut self,
        leadership: Leadership,
        ts: Option<TimeStamp>,
    ) -> Vec<Effect<T, E, H>> {
        if let Some(ts) = ts {
            self.concurrency.set_max_ts_synced(leadership, ts);
        }
        for id in self.syncing.remove(&leadership).unwrap_or_default() {
            let task = self.task(id);
            assert!(matches!(task.stage, Stage::Syncing), "{id:?} did not wait for a timestamp");
            task.stage = Stage::Running;
            if ts.is_some() {
                let effect = task.run(id);
                self.effects.push(effect);
            } else {
                self.finish(
                    id,
                    CommandResult::Unavailable(Unavailable::NoTimestamp),
                    LockChanges::default(),
                );
            }
        }
        self.take_effects()
    }

    /// The target of the last accepted command and a key, if it waits for the latch of that key.
    pub fn last_blocked(&self) -> Option<(&H, &Key)> {
        let task = self.tasks.get(&self.last)?;
        let key = task.keys.iter().find(|key| self.latches.is_behind(self.last, key))?;
        Some((&task.target, key))
    }

    /// Number of pending commands, including those that wait for a lock.
    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Number of commands that wait for a lock.
    pub fn waiting_len(&self) -> usize {
        self.queue.len()
    }

    /// Whether no command is pending and all bookkeeping is empty.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
            && self.latches.is_empty()
            && self.queue.is_empty()
            && self.syncing.is_empty()
            && self.bytes == 0
    }

    /// The changes, if any, are applied: starts the next batch or replies.
    fn applied(&mut self, id: CommandId, next: Next, changed: LockChanges) {
        match next {
            Next::Reply(reply) => self.finish(id, CommandResult::Reply(reply), changed),
            Next::Continue(command) => {
                let keys = self.remove_memory_locks(id);
                let task = self.task(id);
                task.continue_with(command.into());
                let woken_at = task.woken_at.take();
                self.release(id, &keys);
                self.acquire_latches(id);
                self.update_wait_queue(changed, woken_at);
            }
        }
    }

    /// Replies to a command that holds its latches, and releases them.
    fn finish(&mut self, id: CommandId, result: CommandResult<E>, changed: LockChanges) {
        let keys = self.remove_memory_locks(id);
        let Some(task) = self.tasks.remove(&id) else { unreachable!("{id:?} is not pending") };
        self.bytes -= task.bytes;
        let callback = task.callback;
        self.effects.push(match (task.unconfirmed, &result) {
            (Some(leadership), CommandResult::Reply(_)) => {
                Effect::ReplyIfLeader { leadership, callback, result }
            }
            _ => Effect::Reply { callback, result },
        });
        // Woken prewrites go ahead of the commands that wait for these latches.
        self.update_wait_queue(changed, task.woken_at);
        self.release(id, &keys);
    }

    /// Removes the command's memory locks and returns its keys.
    fn remove_memory_locks(&mut self, id: CommandId) -> Vec<Key> {
        let task = self.task(id);
        let keys = task.keys.clone();
        let has_memory_locks = task.command.needs_synced_max_ts();
        if has_memory_locks {
            keys.iter().for_each(|key| self.concurrency.remove_memory_lock(key));
        }
        keys
    }

    /// Requests the latches of a command, and runs it if they are free.
    fn acquire_latches(&mut self, id: CommandId) {
        let Some(task) = self.tasks.get_mut(&id) else { unreachable!("{id:?} is not pending") };
        task.stage = Stage::Latching;
        let is_free = match task.command.latch_range() {
            Some(range) => self.latches.acquire_range(id, range.clone()),
            None if task.woken_at.is_some() && task.command.is_guarded() => {
                self.latches.acquire_ahead(id, &task.keys)
            }
            None => self.latches.acquire(id, &task.keys),
        };
        if is_free {
            self.run(id);
        }
    }

    fn release(&mut self, id: CommandId, keys: &[Key]) {
        for free in self.latches.release(id, keys) {
            self.run(free);
        }
    }

    fn run(&mut self, id: CommandId) {
        let task = self.task(id);
        task.stage = Stage::Running;
        let effect = task.run(id);
        self.effects.push(effect);
    }

    fn task(&mut self, id: CommandId) -> &mut Task<T, H> {
        match self.tasks.get_mut(&id) {
            Some(task) => task,
            None => unreachable!("{id:?} is not pending"),
        }
    }

    fn running(&mut self, id: CommandId) -> &mut Task<T, H> {
        let task = self.task(id);
        assert!(matches!(task.stage, Stage::Running), "{id:?} was not to be processed");
        task
    }

    fn take_effects(&mut self) -> Vec<Effect<T, E, H>> {
        std::mem::take(&mut self.effects)
    }
}
