//! The store loop: passes the store its inputs, and executes its output.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use proto::metapb::Impairment;
use proto::raft_serverpb::RaftMessage;

use super::background::{InstallerTask, ScannerTask};
use super::clock::Clock;
use super::counters::Counters;
use super::cpu_pressure::CpuPressure;
use super::fatal::Fatal;
use super::group_commit::GroupCommit;
use super::inbox::Input;
use super::interfaces::{SchedulerSender, SnapshotDone, Transport};
use super::router::Router;
use super::work_queue::WorkSender;
use crate::apply::ApplyTask;
use crate::log_read::LogRead;
use crate::msg::{LogWrite, StoreMsg, StoreReady, WriteRequest};
use crate::peer::entry_bytes;
use crate::store::Store;
use crate::time::Instant;

/// With this many log writes in flight the loop only collects inputs. A low number keeps batches
/// large if the processor is the limit; a high one hides the latency of the disk. With thousands
/// of active regions, a lower limit is not faster.
const LOG_WRITES_IN_FLIGHT_MAX: u64 = 4;

/// Inputs that are handled at once. With thousands of active regions, neither a lower nor a higher
/// limit is faster.
const INPUTS_PER_TURN_MAX: usize = 4096;

/// The queues that the store loop feeds.
pub(super) struct Queues {
    pub(super) log: WorkSender<LogWrite>,
    pub(super) log_read: WorkSender<LogRead>,
    pub(super) apply: WorkSender<Vec<ApplyTask>>,
    pub(super) install: WorkSender<InstallerTask>,
    pub(super) scan: WorkSender<ScannerTask>,
}

/// Whoever runs the loop calls [`StoreLoop::turn`], waits for [`StoreLoop::poll_inputs`] or the
/// time that the turn has named, and begins again. Dropping the loop ends the store's threads.
pub struct StoreLoop {
    pub(super) store: Store,
    pub(super) clock: Clock,
    pub(super) tick: Duration,
    pub(super) queues: Queues,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) placement: Arc<dyn SchedulerSender>,
    pub(super) router: Router,
    pub(super) counters: Arc<Counters>,
    pub(super) drained: WorkSender<()>,
    pub(super) fatal: Fatal,
    pub(super) progress: Progress,
}

/// What the loop remembers between its turns.
pub(super) struct Progress {
    tick_at: Instant,
    /// The numbers of the last log write that has begun, and of the last that is durable.
    begun_write: u64,
    durable_write: u64,
    /// Whether the store may have more output.
    has_more: bool,
    is_poisoned: bool,
    group_commit: GroupCommit,
    cpu: CpuPressure,
    /// The next turn is due once this many writes wait.
    writes_awaited: usize,
    /// This is empty between turns; its memory is reused.
    writes: Vec<WriteRequest>,
}

impl Progress {
    pub(super) fn new(tick_at: Instant) -> Progress {
        Progress {
            tick_at,
            begun_write: 0,
            durable_write: 0,
            has_more: false,
            is_poisoned: false,
            group_commit: GroupCommit::default(),
            cpu: CpuPressure::default(),
            writes_awaited: 1,
            writes: Vec::new(),
        }
    }
}

impl StoreLoop {
    /// Handles the inputs that wait, and a tick that is due. Returns the latest time for the next
    /// turn, or `None` if the loop has ended.
    pub fn turn(&mut self) -> Option<Instant> {
        self.fatal.clone().watch("store", || Ok(self.step()))?
    }

    /// Waits until there is work for a turn.
    pub fn poll_inputs(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.progress.has_more {
            return Poll::Ready(());
        }
        self.router.inbox.poll(cx, self.progress.writes_awaited)
    }

    pub fn time_until(&self, time: Instant) -> Duration {
        time.since(self.clock.now())
    }

    /// Runs the loop on a thread of its own.
    pub fn spawn(mut self) -> io::Result<()> {
        let run = move || {
            let waker = Waker::from(Arc::new(Unpark(thread::current())));
            while let Some(due) = self.turn() {
                if self.poll_inputs(&Context::from_waker(&waker)).is_pending() {
                    thread::park_timeout(self.time_until(due));
                }
            }
        };
        thread::Builder::new().name("store".to_owned()).spawn(run).map(drop)
    }

    fn step(&mut self) -> Option<Instant> {
        self.take_inputs()?;
        self.take_writes();
        let now = self.clock.now();
        let is_tick = now >= self.progress.tick_at;
        if is_tick {
            self.store.handle(StoreMsg::Tick, now);
            self.publish_impairment();
            self.router.set_silent_stores(self.store.silent_stores());
            self.progress.tick_at = next_tick(self.progress.tick_at, self.tick, now);
        }
        // The output of one call often leads to no more, which only a second call shows. If the
        // log is busy, the next `Persisted` wakes the loop; until then a larger batch can form.
        self.progress.has_more = (is_tick || self.has_room_in_log())
            && self.handle_ready(now)
            && self.has_room_in_log()
            && self.handle_ready(now);
        if !self.has_room_in_log() {
            self.send_pings(now);
        }
        // Without a waiting write no timer is set: the first one wakes the loop, which sets it.
        let (waiting, _) = self.router.inbox.lengths();
        let goal = self.progress.group_commit.missed_goal(waiting, now).filter(|_| waiting > 0);
        self.progress.writes_awaited = goal.map_or(1, |goal| goal.writes);
        let tick_at = self.progress.tick_at;
        Some(goal.map_or(tick_at, |goal| goal.deadline.min(tick_at)))
    }

    fn has_room_in_log(&self) -> bool {
        self.progress.begun_write - self.progress.durable_write < LOG_WRITES_IN_FLIGHT_MAX
    }

    /// Reads wait for pings and their responses, and must not wait for a disk.
    fn send_pings(&mut self, now: Instant) {
        let pings = self.store.ready_pings(now);
        if !pings.is_empty() {
            self.transport.send(pings);
        }
    }

    /// Executes the store's output. Returns whether there was any.
    fn handle_ready(&mut self, now: Instant) -> bool {
        let ready = self.store.ready(now);
        if let Some(reason) = &ready.poisoned {
            // From now on the store refuses all requests.
            if !std::mem::replace(&mut self.progress.is_poisoned, true) {
                self.fatal.report("store", reason);
            }
            return false;
        }
        if ready.is_empty() {
            return false;
        }
        if let Some(write) = &ready.log_write {
            self.progress.begun_write = write.number;
        }
        if ready.apply.iter().any(answers_clients) {
            self.progress.group_commit.on_committed(self.router.inbox.lengths().0);
        }
        self.carry_out(ready);
        true
    }

    /// Lets other threads know what keeps the store from serving, and logs changes. The store's
    /// heartbeats log those of the scheduler, with the reason.
    fn publish_impairment(&self) {
        let impairment = self.store.impairment();
        let before = self.router.set_impairment(impairment);
        let log = self.fatal.log();
        if impairment == before || impairment == Impairment::Stopping {
            return;
        }
        if !impairment.can_lead() {
            slog::warn!(
                log,
                "this server {}: others take over its leaderships if they can",
                impairment.describe()
            );
        } else if !before.can_lead() {
            slog::info!(log, "this server serves again");
        }
    }

    /// Passes the store all waiting inputs but writes. Returns `None` if the loop ends.
    fn take_inputs(&mut self) -> Option<()> {
        let (writes, others) = self.router.inbox.lengths();
        if writes + others > 0 {
            self.counters.histograms.store_queue.record((writes + others) as u64);
        }
        let mut taken = 0;
        while taken < INPUTS_PER_TURN_MAX
            && let Some(input) = self.router.inbox.pop()
        {
            let now = self.clock.now();
            match input {
                Input::Stop => return None,
                Input::Msg(msg) => {
                    if let StoreMsg::Persisted { number } = &msg {
                        self.progress.durable_write = *number;
                    }
                    self.store.handle(msg, now);
                    taken += 1;
                }
                Input::Pings(pings) => taken += self.take_messages(pings, 0, now),
                Input::Raft(messages, bytes) => taken += self.take_messages(messages, bytes, now),
            }
        }
        self.counters.inputs.add(taken as u64);
        Some(())
    }

    /// Passes the store messages whose entries have `bytes`. Returns their number.
    fn take_messages(&mut self, messages: Vec<RaftMessage>, bytes: usize, now: Instant) -> usize {
        let count = messages.len();
        self.router.taken(count, bytes);
        for message in messages {
            self.store.handle(StoreMsg::Raft(message), now);
        }
        count
    }

    /// Passes the store the waiting writes, unless they wait for more.
    fn take_writes(&mut self) {
        let Progress { group_commit, cpu, writes, .. } = &mut self.progress;
        let (waiting, _) = self.router.inbox.lengths();
        let now = self.clock.now();
        if waiting == 0 || group_commit.missed_goal(waiting, now).is_some() {
            return;
        }
        self.router.inbox.take_writes(INPUTS_PER_TURN_MAX, writes);
        let sizes = writes.iter().map(|write| (write.header.region, entry_bytes(&write.request)));
        group_commit.on_proposed(sizes, now, || cpu.is_scarce(now));
        self.counters.inputs.add(writes.len() as u64);
        for write in writes.drain(..) {
            self.store.handle(StoreMsg::Write(write), now);
        }
    }

    /// Hands out the log write first, so that the disk is busy while the rest is distributed.
    fn carry_out(&self, ready: StoreReady) {
        self.counters.turns.increment();
        let Queues { log, log_read, apply, install, scan } = &self.queues;
        // Sending fails only if the other thread has ended. It has reported the reason.
        if let Some(write) = ready.log_write {
            let _ = log.send(write);
        }
        if !ready.messages.is_empty() {
            self.transport.send(ready.messages);
        }
        if !ready.apply.is_empty() {
            let _ = apply.send(ready.apply);
        }
        for read in ready.log_reads {
            let _ = log_read.send(read);
        }
        for snapshot in ready.snapshots {
            let done = SnapshotDone::new(self.router.clone(), &snapshot);
            self.transport.send_snapshot(snapshot, done);
        }
        for what in ready.installs {
            let _ = install.send(InstallerTask::Install(Box::new(what)));
        }
        for file in ready.discarded_snapshots {
            let _ = install.send(InstallerTask::Discard(file));
        }
        for check in ready.split_checks {
            let _ = scan.send(ScannerTask::Measure(check));
        }
        if !ready.heartbeats.is_empty() {
            self.placement.region_heartbeats(ready.heartbeats);
        }
        if !ready.split_requests.is_empty() {
            self.placement.request_split_ids(ready.split_requests);
        }
        if !ready.split_reports.is_empty() {
            self.placement.report_splits(ready.split_reports);
        }
        if !ready.region_queries.is_empty() {
            self.placement.query_regions(ready.region_queries);
        }
        for alarm in ready.alarms {
            self.counters.alarms.increment();
            self.fatal.alarm(&alarm);
        }
        if ready.drained {
            let _ = self.drained.send(());
        }
    }
}

impl Drop for StoreLoop {
    fn drop(&mut self) {
        self.router.inbox.close();
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn answers_clients(task: &ApplyTask) -> bool {
    matches!(task, ApplyTask::Committed { proposals, .. } if !proposals.is_empty())
}

/// The time of the tick after the one due at `due`. If that has passed, one interval from `now`.
fn next_tick(due: Instant, tick: Duration, now: Instant) -> Instant {
    let next = due + tick;
    if next > now { next } else { now + tick }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_keep_their_rhythm_and_missed_ones_are_skipped() {
        let at = Instant::from_ms;
        let tick = Duration::from_millis(50);
        assert_eq!(next_tick(at(100), tick, at(103)), at(150));
        assert_eq!(next_tick(at(100), tick, at(5000)), at(5050));
    }
}
