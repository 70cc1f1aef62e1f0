//! Runs transactional commands. The crate `txn` decides what a command does and when it runs
//! ([`txn::executor`]); this module gives it snapshots, log writes and threads.
//!
//! # Threads
//! A command whose latches are free runs on the network thread that received it: it takes its
//! snapshot, is processed and proposed; the apply thread sends the response. If it writes nothing,
//! the store loop does, once the leadership is confirmed. Other steps run on one *transaction
//! worker* thread and are counted in `txn_hops`:
//! - commands that had to wait for latches, a lock or a timestamp: the apply thread wakes them, and
//!   it must not read;
//! - commands that need a read permit because their leader does not serve yet;
//! - long commands: those that a network thread has not finished within [`COMMAND_SLICE`], which
//!   start again, and large ones ([`LARGE_COMMAND_BYTES`]), which do not try.
//!
//! Neither thread waits for the disk. A command that needs it goes to a disk thread ([`process`]).
//!
//! The worker also ends lock waits at their deadlines. The executor's mutex is never held during
//! reads, writes or callbacks.
//!
//! # Leadership
//! The write is proposed for the term and region version of the snapshot. In between nobody else
//! can have changed the keys: on this store the latches prevent it, and on another one the term
//! would differ.
//!
//! Tests: `kv/tests/txn`.

pub(crate) mod deadlock_detection;
mod gc;
mod process;
pub(crate) mod scheduler_timestamps;
mod worker;

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, Op};
use parking_lot::Mutex;
use raftstore::command::{Request, WriteResult};
use raftstore::worker::Clock;
use raftstore::worker::{WorkQueue, WorkSender};
use raftstore::{ReadMiss, RegionError, Reply, RequestHeader};
use txn::command::Command;
use txn::concurrency::{Concurrency, ConcurrencyManager, Leadership};
use txn::executor::{CommandId, CommandResult, Effect, Executor, Limits};
use txn::{Modifies, TimeStamp};

use self::deadlock_detection::{DeadlockDetection, WaitEvent};
use self::scheduler_timestamps::{SchedulerClock, TimestampOracle};
use self::worker::Job;
use super::long_reads::LongReads;
use super::origin::Allowance;
use super::watched_ranges::{WatchedRanges, Written};
use crate::backend::ReadError;
use crate::backend::{Backend, CommandSnapshot, RegionReader, writes_of};
use crate::counters::Counters;

/// Size of a request with about a thousand keys, which takes milliseconds to process. Clients of
/// TiKV send a quarter of it at once.
const LARGE_COMMAND_BYTES: usize = 64 << 10;

/// How long a command may read on a network thread. A command just below [`LARGE_COMMAND_BYTES`]
/// fits, unless its keys have long histories.
const COMMAND_SLICE: Duration = Duration::from_millis(5);

/// Receives the result of a command.
pub(super) type CommandCallback = Box<dyn FnOnce(CommandResult<RegionError>) + Send>;
type Effects = Vec<Effect<CommandCallback, RegionError, Target>>;

/// The region of a command, and what it may use if it runs for a client.
pub(super) struct Target {
    pub(super) header: RequestHeader,
    pub(super) allowance: Option<Arc<Allowance>>,
}

impl Target {
    /// The target of a command that is not charged to any client.
    pub(super) fn internal(header: RequestHeader) -> Target {
        Target { header, allowance: None }
    }

    fn awaits_outcome(&self) -> bool {
        self.allowance.as_ref().is_some_and(|allowance| allowance.awaits_outcome)
    }
}

/// A command that has its latches and its snapshot.
struct Running {
    id: CommandId,
    target: Arc<Target>,
    command: Arc<Command>,
    snapshot: CommandSnapshot,
}

/// Runs the commands of one store; clones share it.
#[derive(Clone)]
pub(crate) struct TxnRunner(Arc<Inner>);

struct Inner {
    executor: Mutex<Executor<CommandCallback, RegionError, Target>>,
    concurrency: Arc<ConcurrencyManager>,
    backend: Arc<dyn Backend>,
    scheduler_clock: Arc<SchedulerClock>,
    detection: Arc<dyn DeadlockDetection>,
    wait_clock: WaitClock,
    counters: Arc<Counters>,
    jobs: WorkSender<Job>,
    /// The reference is weak, because the threads end with the handlers.
    long_reads: Weak<LongReads>,
    watched_ranges: Arc<WatchedRanges>,
}

/// The monotonic time by which lock waits end; tests replace it.
pub(crate) type WaitClock = Box<dyn Fn() -> Duration + Send + Sync>;

/// A [`WaitClock`] that starts now.
pub(super) fn wait_clock() -> WaitClock {
    let clock = Clock::start();
    Box::new(move || Duration::from_nanos(clock.now().ns()))
}

/// Where the commands that become ready run.
#[derive(Clone, Copy)]
enum RunOn {
    /// The calling thread, which may read for this long.
    CurrentThread(Duration),
    /// The transaction worker.
    Worker,
    /// The transaction worker, after its other jobs.
    WorkerLast,
}

impl TxnRunner {
    /// Starts the worker thread, which ends with the last clone.
    pub(crate) fn start(
        backend: Arc<dyn Backend>,
        oracle: Arc<dyn TimestampOracle>,
        detection: Arc<dyn DeadlockDetection>,
        counters: Arc<Counters>,
        wait_clock: WaitClock,
        long_reads: &Arc<LongReads>,
    ) -> io::Result<TxnRunner> {
        let concurrency = Arc::new(ConcurrencyManager::new());
        let (jobs, queue) = WorkQueue::unbounded();
        let inner = Arc::new(Inner {
            executor: Mutex::new(Executor::new(concurrency.clone(), Limits::default())),
            concurrency,
            backend,
            scheduler_clock: SchedulerClock::start(oracle),
            detection,
            wait_clock,
            counters,
            jobs,
            long_reads: Arc::downgrade(long_reads),
            watched_ranges: Arc::default(),
        });
        let jobs = inner.jobs.clone();
        inner.detection.start(Box::new(move |deadlock| {
            // Fails if the worker has ended; then no command waits.
            let _ = jobs.send(Job::Deadlock(deadlock));
        }));
        worker::start(&inner, queue)?;
        Ok(TxnRunner(inner))
    }

    pub(crate) fn concurrency(&self) -> &ConcurrencyManager {
        &self.0.concurrency
    }

    pub(super) fn watched_ranges(&self) -> &Arc<WatchedRanges> {
        &self.0.watched_ranges
    }

    pub(super) fn scheduler_clock(&self) -> &Arc<SchedulerClock> {
        &self.0.scheduler_clock
    }

    /// Number of commands that wait for a lock.
    #[cfg(test)]
    pub(super) fn waiting_len(&self) -> usize {
        self.0.executor.lock().waiting_len()
    }

    /// Runs a command and passes the result to `on_result`.
    pub(super) fn submit(
        &self,
        target: Target,
        command: Command,
        bytes: usize,
        on_result: CommandCallback,
    ) {
        let run_on = match bytes {
            ..LARGE_COMMAND_BYTES => RunOn::CurrentThread(COMMAND_SLICE),
            _ => RunOn::WorkerLast,
        };
        self.submit_on(run_on, target, command, bytes, on_result);
    }

    fn submit_on(
        &self,
        run_on: RunOn,
        target: Target,
        command: Command,
        bytes: usize,
        on_result: CommandCallback,
    ) {
        self.0.counters.txn_commands.increment();
        let mut executor = self.0.executor.lock();
        let effects = executor.submit(target, command, bytes, on_result);
        // A command that neither runs nor is refused waits for a latch.
        if effects.is_empty()
            && let Some((Target { allowance: Some(allowance), .. }, key)) = executor.last_blocked()
        {
            allowance.note_wait(key, None);
        }
        drop(executor);
        self.0.run_effects(effects, run_on);
    }
}

/// The keys that `modifies` puts into one column family.
fn put_keys(modifies: &Modifies, wanted: Cf) -> impl Iterator<Item = Bytes> {
    modifies.as_slice().iter().filter_map(move |op| match op {
        Op::Put { cf, key, .. } if *cf == wanted => Some(key.clone()),
        _ => None,
    })
}

impl Inner {
    fn now(&self) -> Duration {
        (self.wait_clock)()
    }

    fn run_effects(self: &Arc<Self>, effects: Effects, run_on: RunOn) {
        for effect in effects {
            match effect {
                Effect::Run { id, target, command } => match run_on {
                    RunOn::CurrentThread(slice) => self.run(id, target, command, slice),
                    RunOn::Worker => self.run_on_worker(Job::Run { id, target, command }),
                    RunOn::WorkerLast => self.run_on_worker(Job::RunLarge { id, target, command }),
                },
                Effect::Write { id, target, leadership, modifies, safe_point } => {
                    self.write(id, &target, leadership, modifies, safe_point);
                }
                Effect::Reply { callback, result } => callback(result),
                Effect::ReplyIfLeader { leadership, callback, result } => {
                    let reply = Reply::new(move |confirmed: Result<(), RegionError>| {
                        callback(confirmed.map_or_else(CommandResult::StoreError, |()| result));
                    });
                    self.backend.confirm_leadership(leadership, reply);
                }
                Effect::TickDue => self.send_to_worker(Job::CheckDeadlines),
                Effect::WaitStarted(wait) => {
                    self.detection.report(WaitEvent::Started(wait));
                    // The worker must end the wait at its deadline.
                    self.send_to_worker(Job::CheckDeadlines);
                }
                Effect::WaitEnded(wait) => self.detection.report(WaitEvent::Ended(wait)),
                Effect::FetchTimestamp(leadership) => self.fetch_timestamp(leadership),
            }
        }
    }

    /// Takes a snapshot of the command's region and processes the command, for at most `slice`.
    fn run(
        self: &Arc<Self>,
        id: CommandId,
        target: Arc<Target>,
        command: Arc<Command>,
        slice: Duration,
    ) {
        let mut snapshot = None;
        let mut read = |reader: &RegionReader<'_>| {
            snapshot = Some(reader.command_snapshot());
        };
        match (self.backend.read_unconfirmed(&target.header, &mut read), snapshot) {
            (Ok(()), Some(snapshot)) => {
                self.process(Running { id, target, command, snapshot }, slice);
            }
            (Err(ReadMiss::Refused(error)), _) => self.failed(id, error),
            // The backend has succeeded without running the closure.
            (Ok(()), None) => self.failed(id, RegionError::StaleCommand),
            (Err(ReadMiss::NoLease), _) => {
                let inner = self.clone();
                let header = target.header.clone();
                let reply = Reply::new(move |permit| match permit {
                    Ok(permit) => {
                        inner.run_on_worker(Job::Permitted { id, target, permit, command })
                    }
                    // The callback may wake other commands, which must not run on the store loop.
                    Err(error) => inner.run_on_worker(Job::Failed { id, error }),
                });
                self.backend.request_permit(header, reply);
            }
        }
    }

    fn failed(self: &Arc<Self>, id: CommandId, error: RegionError) {
        let effects = self.executor.lock().on_failed(id, error);
        self.run_effects(effects, RunOn::Worker);
    }

    /// Proposes the changes of a command, for the term and region version of its snapshot.
    fn write(
        self: &Arc<Self>,
        id: CommandId,
        target: &Target,
        leadership: Leadership,
        modifies: Modifies,
        safe_point: TimeStamp,
    ) {
        let Leadership { region, term, version } = leadership;
        let header = RequestHeader::in_term(region, version, raft::Term(term));
        let mut written_keys: Vec<_> = put_keys(&modifies, Cf::Write).collect();
        if !written_keys.is_empty() {
            self.counters.future_garbage.add(written_keys.len() as u64);
        }
        // Locks wake watches too: a transaction may be committed although its client never
        // replaces them by commit records.
        written_keys.extend(put_keys(&modifies, Cf::Lock));

        if self.watched_ranges.has_attested_to_any(&written_keys) {
            self.concurrency.recent_commits().cover_by_summary(leadership, || {
                let writes = writes_of(self.backend.change_index(), leadership)?;
                (!writes.may_hold_locks).then_some(writes.newest_commit.into())
            });
        }
        let deleted = modifies.deleted_range().cloned();
        let request = Request::transactional(deleted, modifies.into_vec(), safe_point.get());
        let inner = self.clone();
        let reply = Reply::new(move |result: Result<_, RegionError>| {
            let effects = inner
                .executor
                .lock()
                .on_written(id, result.and_then(WriteResult::into_transactional));
            inner.watched_ranges.wake(&Written::Records(written_keys));
            inner.run_effects(effects, RunOn::Worker);
        });
        let reply = reply.awaiting_outcome(target.awaits_outcome());
        self.backend.write(header, request, reply);
    }

    fn fetch_timestamp(self: &Arc<Self>, leadership: Leadership) {
        let inner = self.clone();
        self.scheduler_clock.fetch(Box::new(move |ts: Option<TimeStamp>| {
            let effects = inner.executor.lock().on_timestamp(leadership, ts);
            inner.run_effects(effects, RunOn::Worker);
        }));
    }

    fn region_error(&self, error: txn::Error, snapshot: &CommandSnapshot) -> RegionError {
        let not_in_region = |key| RegionError::KeyNotInRegion {
            key,
            region: snapshot.leadership.region,
            start_key: snapshot.range.lower.clone(),
            end_key: snapshot.range.upper.clone().unwrap_or_default(),
        };
        match ReadError::from_txn(error, not_in_region) {
            ReadError::Region(error) => error,
            ReadError::Invalid(refusal) => RegionError::Refused { reason: refusal.to_string() },
            ReadError::Engine(error) => {
                self.backend.engine_failed(&error);
                RegionError::StoreStopped { reason: error.to_string() }
            }
            ReadError::Overloaded | ReadError::NoClusterTime => RegionError::ServerIsBusy,
            // A command that runs in turns ends early only when the store stops.
            ReadError::Interrupted => RegionError::StaleCommand,
        }
    }

    /// Runs a step of a command on the worker.
    fn run_on_worker(&self, job: Job) {
        self.counters.txn_hops.increment();
        self.send_to_worker(job);
    }

    fn send_to_worker(&self, job: Job) {
        // Fails only if the worker thread has panicked; dropping the job answers the command.
        let _ = self.jobs.send(job);
    }
}
