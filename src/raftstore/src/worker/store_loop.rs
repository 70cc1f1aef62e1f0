//! The thread that runs the store: passes its inputs on and executes its output.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError};
use proto::metapb::Impairment;
use proto::raft_serverpb::RaftMessage;

use super::background::{InstallerTask, ScannerTask};
use super::clock::Clock;
use super::counters::Counters;
use super::fatal::Fatal;
use super::interfaces::{SchedulerSender, SnapshotDone, Transport};
use super::router::{Input, Router};
use crate::apply::ApplyTask;
use crate::log_read::LogRead;
use crate::msg::{LogWrite, StoreMsg, StoreReady};
use crate::store::Store;
use crate::time::Instant;

/// With this many log writes in flight the loop only collects inputs. A low number keeps batches
/// large if the processor is the limit; a high one hides the latency of the disk. With thousands
/// of active regions, a lower limit is not faster.
const LOG_WRITES_IN_FLIGHT_MAX: usize = 4;

/// Inputs that are handled at once. With thousands of active regions, neither a lower nor a higher
/// limit is faster.
const INPUTS_PER_TURN_MAX: usize = 4096;

/// The queues that the store loop feeds.
pub(super) struct Queues {
    pub(super) log: Sender<LogWrite>,
    pub(super) log_read: Sender<LogRead>,
    pub(super) apply: Sender<Vec<ApplyTask>>,
    pub(super) install: Sender<InstallerTask>,
    pub(super) scan: Sender<ScannerTask>,
}

pub(super) struct StoreLoop {
    pub(super) store: Store,
    pub(super) clock: Clock,
    pub(super) tick: Duration,
    pub(super) queues: Queues,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) placement: Arc<dyn SchedulerSender>,
    pub(super) router: Router,
    pub(super) counters: Arc<Counters>,
    pub(super) drained: Sender<()>,
    pub(super) fatal: Fatal,
}

/// Why there is no input.
enum NoInput {
    QueueEmpty,
    QueueClosed,
}

impl StoreLoop {
    pub(super) fn run(mut self, inputs: &Receiver<Input>) {
        let mut log_writes_in_flight = LogWritesInFlight::default();
        let mut tick_at = self.clock.now() + self.tick;
        // Opening the store may have left output.
        let mut more = true;
        let mut poisoned = false;
        loop {
            let first = self.wait(inputs, more, tick_at);
            if !self.gather(first, inputs, &mut log_writes_in_flight) {
                return;
            }
            let now = self.clock.now();
            if now >= tick_at {
                self.store.handle(StoreMsg::Tick, now);
                self.publish_impairment();
                tick_at = next_tick(tick_at, self.tick, now);
            } else if log_writes_in_flight.count() >= LOG_WRITES_IN_FLIGHT_MAX {
                // The next `Persisted` wakes the loop. Until then a larger batch can form.
                more = false;
                continue;
            }
            let ready = self.store.ready(now);
            more = !ready.is_empty();
            if let Some(reason) = &ready.poisoned {
                if !poisoned {
                    self.fatal.report("store", reason);
                }
                // From now on the store refuses all requests.
                (poisoned, more) = (true, false);
                continue;
            }
            log_writes_in_flight.begun(&ready);
            self.carry_out(ready);
        }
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

    /// Returns the next input. If there is `more` to do, it does not wait; otherwise it waits until
    /// the next tick at most.
    fn wait(
        &self,
        inputs: &Receiver<Input>,
        more: bool,
        tick_at: Instant,
    ) -> Result<Input, NoInput> {
        match poll(inputs) {
            Err(NoInput::QueueEmpty) if !more => {
                let timeout = tick_at.since(self.clock.now());
                inputs.recv_timeout(timeout).map_err(|error| match error {
                    RecvTimeoutError::Timeout => NoInput::QueueEmpty,
                    RecvTimeoutError::Disconnected => NoInput::QueueClosed,
                })
            }
            arrival => arrival,
        }
    }

    /// Passes all waiting inputs to the store. Returns whether the loop continues.
    fn gather(
        &mut self,
        first: Result<Input, NoInput>,
        inputs: &Receiver<Input>,
        in_flight: &mut LogWritesInFlight,
    ) -> bool {
        if first.is_ok() {
            self.counters.histograms.store_queue.record(1 + inputs.len() as u64);
        }
        let (mut arrival, mut taken) = (first, 0);
        loop {
            match arrival {
                Err(NoInput::QueueClosed) => return false,
                Err(NoInput::QueueEmpty) => break,
                Ok(Input::Stop) => return false,
                Ok(Input::Msg(msg)) => {
                    self.take(msg, in_flight);
                    taken += 1;
                }
                Ok(Input::Raft(messages, bytes)) => {
                    self.router.taken(messages.len(), bytes);
                    taken += messages.len();
                    self.take_raft(messages);
                }
            }
            if taken >= INPUTS_PER_TURN_MAX {
                break;
            }
            arrival = poll(inputs);
        }
        self.counters.inputs.add(taken as u64);
        true
    }

    fn take(&mut self, msg: StoreMsg, in_flight: &mut LogWritesInFlight) {
        if let StoreMsg::Persisted { number } = &msg {
            in_flight.finished(*number);
        }
        let now = self.clock.now();
        self.store.handle(msg, now);
    }

    fn take_raft(&mut self, messages: Vec<RaftMessage>) {
        let now = self.clock.now();
        for message in messages {
            self.store.handle(StoreMsg::Raft(message), now);
        }
    }

    /// Hands out the log write first, so that the disk is busy while the rest is distributed.
    fn carry_out(&self, ready: StoreReady) {
        if ready.is_empty() {
            return;
        }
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
            // This is sent only once, so the channel has room.
            let _ = self.drained.try_send(());
        }
    }
}

fn poll(inputs: &Receiver<Input>) -> Result<Input, NoInput> {
    inputs.try_recv().map_err(|error| match error {
        TryRecvError::Empty => NoInput::QueueEmpty,
        TryRecvError::Disconnected => NoInput::QueueClosed,
    })
}

/// The time of the tick after the one due at `due`. If that has passed, one interval from `now`.
fn next_tick(due: Instant, tick: Duration, now: Instant) -> Instant {
    let next = due + tick;
    if next > now { next } else { now + tick }
}

/// Counts log writes that have started and not finished.
#[derive(Debug, Default)]
struct LogWritesInFlight {
    begun: u64,
    finished: u64,
}

impl LogWritesInFlight {
    fn begun(&mut self, ready: &StoreReady) {
        if let Some(write) = &ready.log_write {
            self.begun = write.number;
        }
    }

    fn finished(&mut self, number: u64) {
        self.finished = number;
    }

    fn count(&self) -> usize {
        usize::try_from(self.begun.saturating_sub(self.finished)).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_keep_their_rhythm_and_missed_ones_are_skipped() {
        let (at, tick) = (Instant::from_ms, Duration::from_millis(50));
        assert_eq!(next_tick(at(100), tick, at(103)), at(150));
        assert_eq!(next_tick(at(100), tick, at(5000)), at(5050));
    }
}
