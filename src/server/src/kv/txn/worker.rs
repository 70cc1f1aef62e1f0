//! The transaction worker: one thread for the steps of commands that must not run on the store's
//! threads, and for lock wait deadlines.
//!
//! A large command takes milliseconds or more, and clients that load much data send hundreds of
//! them at once. So they run one at a time, after the other jobs and a check of the deadlines.
//!
//! It holds a weak reference to [`super::TxnRunner`] and ends with it.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;
use raftstore::worker::WorkQueue;
use raftstore::{ReadPermit, RegionError};
use txn::command::Command;
use txn::deadlock::Deadlock;
use txn::executor::CommandId;

use super::{Inner, RunOn, Running, Target};
use crate::backend::RegionReader;

/// Interval of the checks whether this store still leads the regions in which commands wait for
/// locks.
const CHECK_PERIOD: Duration = Duration::from_millis(100);
/// The worker's sleep while no command waits.
const IDLE_PERIOD: Duration = Duration::from_secs(1);

/// Jobs run between two checks of the deadlines, not counting a large command.
const JOBS_PER_CHECK: usize = 256;

pub(super) enum Job {
    Run {
        id: CommandId,
        target: Arc<Target>,
        command: Arc<Command>,
    },
    /// The command runs after the other jobs.
    RunLarge {
        id: CommandId,
        target: Arc<Target>,
        command: Arc<Command>,
    },
    /// Process a command with its read permit.
    Permitted {
        id: CommandId,
        target: Arc<Target>,
        permit: ReadPermit,
        command: Arc<Command>,
    },
    /// The read permit was denied.
    Failed {
        id: CommandId,
        error: RegionError,
    },
    /// Commands wait for each other.
    Deadlock(Deadlock),
    /// A command waits for a lock: recompute the next deadline.
    CheckDeadlines,
}

pub(super) fn start(inner: &Arc<Inner>, jobs: WorkQueue<Job>) -> io::Result<()> {
    let inner = Arc::downgrade(inner);
    thread::Builder::new().name("txn".to_owned()).spawn(move || run(&inner, &jobs)).map(drop)
}

fn run(inner: &Weak<Inner>, jobs: &WorkQueue<Job>) {
    let mut sleep = IDLE_PERIOD;
    let mut large = VecDeque::new();
    loop {
        let job = jobs.recv_timeout(if large.is_empty() { sleep } else { Duration::ZERO });
        if matches!(job, Err(RecvTimeoutError::Disconnected)) {
            return;
        }
        let Some(inner) = inner.upgrade() else { return };
        let arrived = Vec::from_iter(job.into_iter().chain(jobs.try_iter().take(JOBS_PER_CHECK)));
        let queued = arrived.len() + large.len();
        if queued > 0 {
            inner.counters.txn_queue.record(queued as u64);
        }
        for job in next_jobs(arrived.into_iter(), &mut large) {
            inner.run_job(job);
        }
        sleep = inner.end_expired_waits();
    }
}

/// The jobs to run before the next check of the deadlines: those that have arrived and one large
/// command. The others wait in `large`.
fn next_jobs(arrived: impl Iterator<Item = Job>, large: &mut VecDeque<Job>) -> Vec<Job> {
    let (delayed, mut next): (Vec<_>, Vec<_>) =
        arrived.partition(|job| matches!(job, Job::RunLarge { .. }));
    large.extend(delayed);
    if let Some(command) = large.pop_front() {
        next.push(command);
    }
    next
}

impl Inner {
    fn run_job(self: &Arc<Self>, job: Job) {
        match job {
            Job::Run { id, target, command } | Job::RunLarge { id, target, command } => {
                self.run(id, target, command, Duration::MAX);
            }
            Job::Permitted { id, target, permit, command } => {
                let mut snapshot = None;
                let mut read =
                    |reader: &RegionReader<'_>| snapshot = Some(reader.command_snapshot());
                match (self.backend.read_with_permit(&permit, &mut read), snapshot) {
                    (Ok(()), Some(snapshot)) => {
                        self.process(Running { id, target, command, snapshot }, Duration::MAX)
                    }
                    (Ok(()), None) => self.failed(id, RegionError::StaleCommand),
                    (Err(error), _) => self.failed(id, error),
                }
            }
            Job::Failed { id, error } => self.failed(id, error),
            Job::Deadlock(deadlock) => {
                let effects = self.executor.lock().on_deadlock(&deadlock);
                self.run_effects(effects, RunOn::Worker);
            }
            Job::CheckDeadlines => {}
        }
    }

    /// Ends lock waits whose deadline has passed or whose region this store no longer leads.
    /// Returns how long to sleep.
    fn end_expired_waits(self: &Arc<Self>) -> Duration {
        let now = self.now();
        let mut executor = self.executor.lock();
        if executor.waiting_len() == 0 {
            return IDLE_PERIOD;
        }
        let mut effects = executor.tick(now);
        let leaderships = executor.waited_leaderships();
        drop(executor);
        for leadership in leaderships {
            if !self.backend.is_still_leader(leadership) {
                effects.extend(self.executor.lock().on_leadership_lost(leadership));
            }
        }
        self.run_effects(effects, RunOn::Worker);
        let next = self.executor.lock().next_deadline();
        next.map_or(IDLE_PERIOD, |next| next.saturating_sub(now).min(CHECK_PERIOD))
    }
}

#[cfg(test)]
mod tests {
    use raftstore::RequestHeader;
    use txn::Key;
    use txn::command::TxnHeartBeat;

    use super::*;

    fn job(id: u64, is_large: bool) -> Job {
        let primary = Key::from_user(b"k");
        let command = TxnHeartBeat { primary, start_ts: 1.into(), advise_ttl_ms: 1 };
        let header = RequestHeader::new(1.into(), Default::default());
        let id = CommandId(id);
        let target = Arc::new(Target::internal(header));
        let command = Arc::new(Command::TxnHeartBeat(command));
        match is_large {
            true => Job::RunLarge { id, target, command },
            false => Job::Run { id, target, command },
        }
    }

    #[test]
    fn large_commands_run_one_at_a_time_after_the_other_jobs() {
        let mut large = VecDeque::new();
        let mut next = |arrived: Vec<Job>| -> Vec<u64> {
            let jobs = next_jobs(arrived.into_iter(), &mut large).into_iter();
            jobs.map(|job| match job {
                Job::Run { id, .. } | Job::RunLarge { id, .. } => id.0,
                _ => unreachable!("not a command"),
            })
            .collect()
        };
        assert_eq!(next(vec![job(1, true), job(2, true), job(3, false)]), [3, 1]);
        assert_eq!(next(vec![job(4, false)]), [4, 2]);
        assert!(next(Vec::new()).is_empty());
    }
}
