//! Lock waits: deadlines, leaderships, the deadlock detector; and the timestamps that stores fetch.

use super::{Awaited, FetchReason, Requester, TimestampFetch};
use crate::cluster::Cluster;
use crate::coverage::Change;
use crate::event::{Event, StoreEvent};
use crate::scheduler::{self, SchedulerCall, SchedulerRequest};
use crate::time::Nanos;
use crate::txn::node::TxnEvent;
use std::time::Duration;
use txn::TimeStamp;
use txn::concurrency::Leadership;
use txn::deadlock::WaitForEdge;
use txn::wire::SchedulerTime;

/// How often a store with waiting commands checks its leaderships.
const TICK_PERIOD: Nanos = Nanos::millis(100);
/// How often a store asks the scheduler before it gives up.
const TIMESTAMP_TRIES: u32 = 4;

impl Cluster {
    /// Schedules the next check of deadlines.
    pub(super) fn schedule_tick(&mut self, store: usize) {
        let local = self.local_time(store);
        let Some(running) = &mut self.processes[store].running else { return };
        let Some(deadline) = running.txn.executor.next_deadline() else { return };
        if running.txn.tick_scheduled {
            return;
        }
        running.txn.tick_scheduled = true;
        let left = deadline.saturating_sub(local).as_nanos();
        let pause = Nanos(u64::try_from(left).unwrap_or(u64::MAX)).min(TICK_PERIOD);
        let pause = self.processes[store].clock.real_span(pause) + Nanos::micros(1);
        self.schedule(store, pause, StoreEvent::Txn(Box::new(TxnEvent::Tick)));
    }

    fn local_time(&self, store: usize) -> Duration {
        Duration::from_nanos(self.processes[store].clock.read(self.now()).ns())
    }

    /// Ends waits that have timed out or whose leadership is lost.
    pub(super) fn tick_executor(&mut self, store: usize) {
        let local = self.local_time(store);
        let Some(running) = &mut self.processes[store].running else { return };
        running.txn.tick_scheduled = false;
        let leaderships = running.txn.executor.waited_leaderships();
        let still = |leadership: &Leadership| {
            running.reader.leads(leadership.region, raft::Term(leadership.term), leadership.version)
        };
        let lost: Vec<Leadership> =
            leaderships.into_iter().filter(|leadership| !still(leadership)).collect();
        self.update(store, |node| node.executor.tick(local));
        for leadership in lost {
            self.update(store, |node| node.executor.on_leadership_lost(leadership));
        }
        self.schedule_tick(store);
    }

    /// Reports a wait to the store that leads the region with the empty key. Dropped if there is
    /// none.
    pub(super) fn tell_detector(&mut self, store: usize, wait: WaitForEdge, begins: bool) {
        let first = self.region_at(0);
        let Some(detector) = self.leader_of(first) else { return };
        self.pass(store, detector, || TxnEvent::Wait(store, wait.clone(), begins));
    }

    pub(super) fn detect(&mut self, store: usize, from: usize, wait: &WaitForEdge, begins: bool) {
        let local = self.local_time(store);
        let Some(running) = &mut self.processes[store].running else { return };
        if !begins {
            return running.txn.detector.remove_edge(wait);
        }
        if let Some(deadlock) = running.txn.detector.detect(wait, local) {
            self.pass(store, from, || TxnEvent::Deadlock(deadlock.clone()));
        }
    }

    /// Sends a message between stores.
    fn pass(&mut self, from: usize, to: usize, message: impl Fn() -> TxnEvent) {
        if from == to {
            return self.run_on_worker(to, message());
        }
        for at in self.network.deliveries(self.now(), from, to) {
            let event = StoreEvent::Txn(Box::new(message()));
            self.queue.at(at, Event::Store { store: to, incarnation: None, event });
        }
    }

    /// The scheduler's time as far as the store knows it: that of the last timestamp it has
    /// fetched. Before the first one, it has to ask for every request.
    pub(super) fn estimated_time(&self, store: usize) -> SchedulerTime {
        let node = self.processes[store].running.as_ref().map(|running| &running.txn);
        SchedulerTime::EstimatedMs(match node.and_then(|node| node.scheduler_offset_ms) {
            Some(offset_ms) => offset_ms + self.local_ms(store) + 1,
            None => 0,
        })
    }

    fn local_ms(&self, store: usize) -> u64 {
        self.processes[store].clock.read(self.now()).ns() / 1_000_000
    }

    pub(super) fn fetch_timestamp_for(&mut self, store: usize, reason: FetchReason) {
        let incarnation = self.processes[store].incarnation;
        let tries = TIMESTAMP_TRIES;
        self.fetch_timestamp(TimestampFetch { store, incarnation, reason, sent_ms: 0, tries });
    }

    pub(super) fn fetch_timestamp(&mut self, mut fetch: TimestampFetch) {
        fetch.sent_ms = self.local_ms(fetch.store);
        let store = fetch.store;
        let known = self.invariants.unique.known();
        let timeout = client::scheduler::REQUEST_TIMEOUT.into();
        let attempt = self.await_event(Requester::Store(fetch), Awaited::Timestamp(known), timeout);
        let node = self.scheduler_leader();
        self.forward_to_scheduler(attempt);
        let from = scheduler::Requester::Client(attempt);
        let request = SchedulerRequest { from, call: SchedulerCall::Timestamps(1) };
        for at in self.network.deliveries(self.now(), store, node) {
            let event = StoreEvent::SchedulerRequest(Box::new(request.clone()));
            self.queue.at(at, Event::Store { store: node, incarnation: None, event });
        }
    }

    /// Records which scheduler node hands out timestamps.
    pub(in crate::cluster) fn timestamp_from(&mut self, node: usize) {
        let clock = Some((node, self.processes[node].scheduler_node.serving()));
        if self.txns.clock != clock {
            self.txns.clock = clock;
            self.record_change(Change::TimestampService);
        }
    }

    /// Handles the scheduler's reply to a store; `None` means that there was none.
    pub(super) fn on_timestamp(&mut self, fetch: TimestampFetch, timestamp: Option<u64>) {
        let TimestampFetch { store, incarnation, sent_ms, tries, .. } = fetch;
        if self.processes[store].incarnation != incarnation || !self.processes[store].is_up() {
            return;
        }
        let timestamp = timestamp.map(TimeStamp::new);
        if timestamp.is_none() && tries > 0 {
            let again = TimestampFetch { tries: tries - 1, ..fetch };
            return self.await_time(Requester::Store(again), self.config.tick);
        }
        if let (Some(newest), Some(running)) = (timestamp, &mut self.processes[store].running) {
            running.txn.scheduler_offset_ms = Some(newest.physical_ms().saturating_sub(sent_ms));
        }
        let event = match fetch.reason {
            FetchReason::SyncMaxTs(leadership) => TxnEvent::Timestamp(leadership, timestamp),
            FetchReason::Check(ask) => TxnEvent::Check(*ask, timestamp),
        };
        self.run_on_worker(store, event);
    }
}
