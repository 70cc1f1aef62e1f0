//! Rounds of the garbage collector. It knows the leader of a region without asking, because routing
//! is not what is tested here.

use super::{Awaited, Requester};
use crate::cluster::Cluster;
use crate::invariants::Failure;
use crate::library::{IoEvent, RequestId};
use crate::time::Nanos;
use crate::txn::collector::{Collector, Region, Step};
use crate::txn::wire::{RequestBody, TxnAnswer, TxnRequest};
use bytes::Bytes;
use client::core::Settings;
use engine::Cf;
use proto::coverage::{Coverage, Question};
use std::ops::Range;
use txn::gc::safe_point::GcStatus;
use txn::record::Lock;
use txn::{Key, TimeStamp};

impl Cluster {
    pub(super) fn await_collection(&mut self) {
        let Some(mean) = self.txns.config.collection else { return };
        let pause = self.txns.rng.around(mean);
        self.begin_round();
        self.await_time(Requester::Collector(self.txns.round), pause);
    }

    /// Resolves all locks and collects everything that can be collected.
    pub fn collect_all(&mut self) {
        self.begin_round();
        self.txns.collects_all = true;
        self.await_time(Requester::Collector(self.txns.round), Nanos::ZERO);
    }

    /// Makes the next rounds collect up to this safe point, which the scheduler has granted.
    pub fn grant_safe_point(&mut self, safe_point: u64) {
        self.txns.granted_safe_point = Some(safe_point);
    }

    /// Tells the clients' checks that the versions of these keys may vanish at any time.
    pub fn note_destroyed(&mut self, keys: Range<Bytes>) {
        self.txns.history.destroyed.push(keys);
    }

    /// Whether a round has left nothing to resolve or collect.
    pub fn has_collected_all(&self) -> bool {
        self.txns.collected_all
    }

    /// Starts a new round; responses for the last one are dropped.
    fn begin_round(&mut self) {
        self.txns.round += 1;
        self.txns.collector.rest();
    }

    /// A timer has fired (`None`) or a region has answered.
    pub(super) fn on_collector_event(
        &mut self,
        requester: &Requester,
        answer: Option<TxnAnswer>,
    ) -> Result<(), Failure> {
        let Requester::Collector(round) = requester else { return Ok(()) };
        if *round != self.txns.round {
            return Ok(());
        }
        let now = self.client_now();
        let regions = self.regions();
        let step = match answer {
            None => {
                if self.txns.collector.status == GcStatus::default() {
                    self.txns.collector.status = self.next_gc_status();
                    self.txns.stuck = self.unresolvable_locks().into_iter().min();
                }
                self.txns.collector.go_on(regions, now)
            }
            Some(_) => self.txns.collector.collected(),
        };
        self.take_step(step)
    }

    /// A region did not answer or returned an error.
    pub(super) fn repeat_round(&mut self, round: u64) -> Result<(), Failure> {
        if round == self.txns.round { self.take_step(Step::Again) } else { Ok(()) }
    }

    /// The task of the next round. Either a client has set the safe point, and then all older
    /// transactions are rolled back, or the safe point advances as far as live transactions allow.
    fn next_gc_status(&mut self) -> GcStatus {
        let granted = self.txns.granted_safe_point.filter(|_| !self.txns.collects_all);
        let limit = TimeStamp::new(granted.unwrap_or_else(|| self.choose_safe_point()));
        let is_set = self.txns.collects_all || self.txns.rng.chance(500);
        let safe_point = if is_set { limit } else { TimeStamp::ZERO };
        GcStatus { safe_point, limit, has_garbage: true, ..GcStatus::default() }
    }

    /// A safe point below all active readers, or sometimes the latest timestamp.
    fn choose_safe_point(&mut self) -> u64 {
        let latest = self.invariants.unique.known();
        let passes_readers = self.txns.rng.chance(self.txns.config.past_readers_per_mille);
        if self.txns.collects_all || passes_readers {
            return latest;
        }
        let readers = self.txns.clients.iter().filter_map(|client| client.start_ts());
        readers.min().map_or(latest, |oldest| oldest.min(latest).saturating_sub(1))
    }

    /// Start timestamps of the transactions whose locks name each other as the primary.
    pub(super) fn unresolvable_locks(&self) -> Vec<TimeStamp> {
        self.txns.keys.faulty.iter().filter_map(|pair| self.unresolvable_lock(pair)).collect()
    }

    pub(super) fn unresolvable_lock(&self, [first, second]: &[Bytes; 2]) -> Option<TimeStamp> {
        let lock = |key: &Bytes| {
            let key = Key::from_user(key);
            let region = self.model.region_of(key.encoded())?;
            let data = &self.model.region(region.id)?.data;
            let lock = Lock::decode(data.get(&(Cf::Lock, key.encoded().clone()))?).ok()?;
            (!key.is_of(&lock.primary)).then_some(lock.start_ts)
        };
        lock(first).filter(|_| lock(second).is_some())
    }

    /// Locks have been resolved: those that cannot be must have been reported, and hold back only a
    /// safe point that no client has set.
    fn check_progress(&self) -> Result<(), Failure> {
        let Collector { status, resolved, stuck, .. } = &self.txns.collector;
        let fail = |what| Err(Failure::new("I14 garbage collection passes faulty locks", what));
        if *resolved < status.safe_point.get() {
            return fail(format!("it stops at {resolved}, below {}", status.safe_point));
        }
        let expected = self.txns.stuck.filter(|start_ts| *start_ts <= status.limit);
        match expected.filter(|expected| stuck.is_none_or(|stuck| stuck > expected.get())) {
            Some(start_ts) => fail(format!("the locks of {start_ts} are not reported")),
            None => Ok(()),
        }
    }

    pub(super) fn on_resolver_event(
        &mut self,
        round: u64,
        request: Option<RequestId>,
        io_event: IoEvent,
    ) -> Result<(), Failure> {
        if round != self.txns.round {
            return Ok(());
        }
        let now = self.client_now();
        self.trace.line(self.queue.now(), |line| {
            line.push_str(&format!("collector {round} receives {io_event:?}"));
        });
        let step = self.txns.collector.on_event(request, io_event, now);
        self.take_step(step)
    }

    fn take_step(&mut self, step: Step) -> Result<(), Failure> {
        let round = self.txns.round;
        let resolved = self.txns.collector.resolved;
        self.trace.line(self.queue.now(), |line| {
            line.push_str(&format!("collector {round} up to {resolved}: {step:?}"));
        });
        match step {
            Step::FindLocks { up_to } => {
                let ranges = self.ask_stores(&mut Coverage::default(), Question::locks(up_to))?;
                let now = self.client_now();
                let step = self.txns.collector.on_ranges_found(ranges, now);
                return self.take_step(step);
            }
            Step::Collect(region) => {
                self.ask_region(&region, RequestBody::Collect(resolved, Vec::new()))
            }
            Step::IoRequests(io_requests) => {
                for (request, io_request) in io_requests {
                    self.send_io_request(Requester::Resolver(round, request), io_request);
                }
            }
            Step::Again => self.await_time(Requester::Collector(round), self.config.tick.times(2)),
            Step::Resolved => {
                self.check_progress()?;
                self.txns.safe_point = self.txns.safe_point.max(resolved);
                let regions = self.regions();
                let step = self.txns.collector.collect(regions);
                return self.take_step(step);
            }
            Step::Over if self.txns.collects_all => {
                self.txns.collected_all = self.garbage_left(resolved).is_none();
                if !self.txns.collected_all {
                    self.collect_all();
                }
            }
            Step::Over => {
                self.txns.history.counts.collections += 1;
                if self.txns.working {
                    self.await_collection();
                }
            }
        }
        Ok(())
    }

    fn ask_region(&mut self, region: &Region, body: RequestBody) {
        let timeout = Settings::default().attempt_timeout.into();
        let requester = Requester::Collector(self.txns.round);
        let attempt = self.await_event(requester, Awaited::Attempt, timeout);
        if let Some(leader) = self.leader_of(region.id) {
            let header = self.header(region);
            self.post(leader, TxnRequest { attempt, header, position: 0, body });
        }
    }
}
