//! Lock waits.
//!
//! When a lock is released, the first command in the queue of its key is woken. If it ends without
//! having taken the lock, the next one is woken. If the lock is taken, by it or by another
//! transaction, the queue waits for that holder from then on.
//!
//! A woken prewrite that meets the lock of another key replies at once. All its keys may never be
//! free at the same time, so its client goes on with fewer.

use std::time::Duration;

use super::task::{LockChanges, Stage};
use super::{CommandId, CommandResult, Effect, Executor, Unavailable};
use crate::command::{Command, LockWait, Reply, WaitTimeout};
use crate::concurrency::Leadership;
use crate::deadlock::{self, Deadlock};
use crate::key::Key;
use crate::key_error::KeyError;
use crate::time_stamp::TimeStamp;
use crate::wait::Waiter;

/// Wait time of requests that do not name one.
pub(super) const WAIT_DEFAULT: Duration = Duration::from_millis(1_000);
/// Maximum wait time: clients give up after two seconds and must get a reply before.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(1_500);
/// Maximum size of all waiting prewrites. A stream starts no request while 6 MiB of its writes are
/// unanswered, and must still pass the commit for which these wait.
const PREWRITE_BYTES_MAX: usize = 4 << 20;

impl<T, E, H> Executor<T, E, H> {
    /// Ends waits whose deadline has passed.
    pub fn tick(&mut self, now: Duration) -> Vec<Effect<T, E, H>> {
        for waiter in self.queue.expired(now) {
            let since = self.task(waiter.id).holder_changed_at.map(|at| now.saturating_sub(at));
            self.reply_to_waiter(waiter, |locked| CommandResult::Reply(timed_out(locked, since)));
        }
        self.take_effects()
    }

    /// When [`Executor::tick`] must be called next.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.queue.next_deadline()
    }

    /// Leaderships under which commands wait. The caller must check from time to time whether they
    /// still hold.
    pub fn waited_leaderships(&self) -> Vec<Leadership> {
        self.queue.leaderships().into_iter().collect()
    }

    /// Ends the waits under a leadership that is over: the lock may now be released on another
    /// store.
    pub fn on_leadership_lost(&mut self, leadership: Leadership) -> Vec<Effect<T, E, H>> {
        self.concurrency.clear_max_ts_synced(leadership);
        for waiter in self.queue.take_of_leadership(leadership) {
            self.reply_to_waiter(waiter, |locked| match locked {
                // After the error, its client could not rule out that the prewrite has committed.
                Reply::Prewrite(_) => CommandResult::Reply(locked),
                _ => CommandResult::Unavailable(Unavailable::LeadershipLost),
            });
        }
        self.take_effects()
    }

    /// The detector has found a deadlock. Ignored if the wait is already over.
    pub fn on_deadlock(&mut self, found: &Deadlock) -> Vec<Effect<T, E, H>> {
        let deadlock::WaitForEdge { waiter, holder, key, .. } = &found.closed_by;
        for waiter in self.queue.take_waiting_for(*waiter, *holder, &Key::from_user(key)) {
            let error = KeyError::Deadlock {
                lock_ts: *holder,
                lock_key: key.clone(),
                wait_chain: found.chain.clone(),
            };
            self.reply_to_waiter(waiter, |locked_reply| {
                CommandResult::Reply(with_error(locked_reply, error))
            });
        }
        self.take_effects()
    }

    /// A lock blocks the command, which still holds its latches.
    pub(super) fn wait(
        &mut self,
        id: CommandId,
        leadership: Leadership,
        wait: LockWait,
        now: Duration,
    ) {
        let LockWait { key, lock, start_ts, tag, timeout, locked_reply } = wait;
        let holder = lock.start_ts;
        let is_full = self.queue.len() >= self.limits.waiters_max;
        let room_bytes = PREWRITE_BYTES_MAX - self.queue.prewrite_bytes();
        let task = self.running(id);
        let deadline = *task.wait_until.get_or_insert_with(|| now + wait_time(timeout));
        let woken_at = task.woken_at.take();
        task.holder_changed_at = (woken_at.as_ref() == Some(&key)).then_some(now);
        let prewrite_bytes = matches!(*task.command, Command::Prewrite(_)).then_some(task.bytes);
        let has_moved = woken_at.as_ref().is_some_and(|previous| *previous != key);
        let must_reply = prewrite_bytes.is_some_and(|bytes| has_moved || bytes > room_bytes);
        if is_full || deadline <= now || must_reply {
            self.finish(id, CommandResult::Reply(locked_reply), LockChanges::default());
        } else {
            task.stage = Stage::Waiting(locked_reply);
            let keys = task.keys.clone();
            let bytes = task.bytes;
            self.bytes -= bytes;
            let key = key.clone();
            let waiter =
                Waiter { id, start_ts, key, holder, tag, leadership, deadline, prewrite_bytes };
            self.effects.push(edge_of(&waiter).map_or(Effect::TickDue, Effect::WaitStarted));
            self.queue.push(waiter);
            self.release(id, &keys);
        }
        if let Some(previous) = woken_at.filter(|previous| *previous != key) {
            self.wake(&previous);
        }
    }

    /// Updates the wait queue after a command has ended.
    pub(super) fn update_wait_queue(&mut self, changed: LockChanges, woken_at: Option<Key>) {
        let LockChanges { mut released, locked } = changed;
        for (key, lock) in &locked {
            if lock.is_pessimistic() {
                self.queue.take_prewrites(key).into_iter().for_each(|waiter| self.resume(waiter));
            }
            self.set_holder(key, lock.start_ts);
        }
        released.extend(woken_at.filter(|key| !locked.contains_key(key)));
        for key in &released {
            self.wake(key);
        }
    }

    /// Wakes the first command that waits at `key`.
    fn wake(&mut self, key: &Key) {
        if let Some(waiter) = self.queue.pop_oldest(key) {
            self.resume(waiter);
        }
    }

    /// `holder` has locked `key`: the commands in its queue wait for that transaction now. Commands
    /// of `holder` itself run.
    fn set_holder(&mut self, key: &Key, holder: TimeStamp) {
        if !self.queue.has_waiters(key) {
            return;
        }
        for before in self.queue.set_holder(key, holder) {
            self.task(before.id).holder_changed_at = Some(self.processed_at);
            self.effects.extend(edge_of(&before).map(Effect::WaitEnded));
            self.effects.extend(edge_of(&Waiter { holder, ..before }).map(Effect::WaitStarted));
        }
        for own in self.queue.take_own(key, holder) {
            self.resume(own);
        }
    }

    /// Runs a command that was just removed from the queue.
    fn resume(&mut self, waiter: Waiter) {
        self.effects.extend(edge_of(&waiter).map(Effect::WaitEnded));
        let task = self.task(waiter.id);
        task.woken_at = Some(waiter.key);
        let bytes = task.bytes;
        self.bytes += bytes;
        self.acquire_latches(waiter.id);
    }

    /// Replies to a command that was just removed from the queue. It holds no latches.
    fn reply_to_waiter(
        &mut self,
        waiter: Waiter,
        to_result: impl FnOnce(Reply) -> CommandResult<E>,
    ) {
        self.effects.extend(edge_of(&waiter).map(Effect::WaitEnded));
        let Some(task) = self.tasks.remove(&waiter.id) else {
            unreachable!("{:?} is not pending", waiter.id);
        };
        let Stage::Waiting(locked_reply) = task.stage else {
            unreachable!("{:?} did not wait", waiter.id);
        };
        self.effects
            .push(Effect::Reply { callback: task.callback, result: to_result(locked_reply) });
    }
}

fn wait_time(timeout: WaitTimeout) -> Duration {
    match timeout {
        WaitTimeout::Default => WAIT_DEFAULT,
        WaitTimeout::Millis(ms) => Duration::from_millis(ms).min(WAIT_MAX),
    }
}

/// Returns `None` for a prewrite, of which the deadlock detector is not told.
fn edge_of(waiter: &Waiter) -> Option<deadlock::WaitForEdge> {
    let Waiter { start_ts, holder, key, tag, .. } = waiter;
    waiter.prewrite_bytes.is_none().then(|| deadlock::WaitForEdge {
        waiter: *start_ts,
        holder: *holder,
        key: key.to_user(),
        tag: tag.clone(),
    })
}

/// The reply to a wait that has timed out, `since` the lock has changed hands.
fn timed_out(locked_reply: Reply, since: Option<Duration>) -> Reply {
    if let Reply::PessimisticLock(Err(errors)) | Reply::Prewrite(Err(errors)) = &locked_reply
        && let Some(since) = since
        && let Some(KeyError::Locked { key, lock }) = errors.first().cloned()
    {
        // Clients read 0 as a lock that has not changed hands.
        let since_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX).max(1);
        return with_error(locked_reply, KeyError::LockedAnew { key, lock, since_ms });
    }
    locked_reply
}

/// Replaces the `locked` errors of a command that has waited by another one.
fn with_error(locked_reply: Reply, error: KeyError) -> Reply {
    match locked_reply {
        Reply::PessimisticLock(_) => Reply::PessimisticLock(Err(vec![error])),
        Reply::Prewrite(_) => Reply::Prewrite(Err(vec![error])),
        other => other,
    }
}
