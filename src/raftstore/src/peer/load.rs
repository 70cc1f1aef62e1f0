//! What clients do to a region: counted for the scheduler, and sampled to find where its work lies
//! ([`crate::work`]).
//!
//! Writes are counted when they are queued and, in keys and bytes, when they are applied; reads by
//! the readers themselves, in the delegate ([`crate::local_reader`]). Only a leader counts.
//!
//! Each report ends a *measurement* of the work, unless that has lasted less than [`MEASURE_MIN`].
//! A region whose work has risen steeply reports early. So the scheduler soon knows the parts of a
//! split, and regions with little work cause no further reports.
//!
//! The scheduler decides on splits for load. Only a region that stays above
//! `split_requests_per_second` for [`BUSY_PERIODS`] is split without it.

use std::time::Duration;

use proto::internalpb::Work;
use proto::internalpb::work::Focus;

use super::work_sample::WorkSample;
use super::{Context, Peer};
use crate::apply::Growth;
use crate::command::Request;
use crate::msg::Flow;
use crate::read_load::ReadLoad;
use crate::time::Instant;
use crate::work::{self, SAMPLE_STRIDE, WRITE_REQUEST_AT_LEADER, WRITE_REQUEST_AT_PEER};

/// Periods of `split_check_ticks` above the threshold before a busy region is split.
const BUSY_PERIODS: u32 = 10;
const MEASURE_MIN: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct RegionLoad {
    flow: Flow,
    flow_since: Instant,
    /// Requests since `period_since`.
    requests: u64,
    period_since: Instant,
    busy_periods: u32,
    measurement: Measurement,
    /// The leader's work in a second, by the last measurement of this leadership and range.
    reported_work: u64,
}

/// The work since a moment.
#[derive(Debug, Default)]
struct Measurement {
    since: Instant,
    of_each_peer: u64,
    of_leader: u64,
    /// The sample exists only once there is some work.
    sample: Option<Box<WorkSample>>,
}

impl Measurement {
    fn begin(now: Instant) -> Measurement {
        Measurement { since: now, ..Measurement::default() }
    }

    fn total(&self) -> u64 {
        self.of_each_peer + self.of_leader
    }

    fn per_second(&self, work: u64, now: Instant) -> u64 {
        let duration_ms = now.since(self.since).max(MEASURE_MIN).as_millis() as u64;
        work.saturating_mul(1000) / duration_ms
    }

    fn is_long_enough(&self, now: Instant) -> bool {
        now.since(self.since) >= MEASURE_MIN
    }

    fn is_busy(&self) -> bool {
        self.sample.as_ref().is_some_and(|sample| sample.is_informative())
    }

    fn sample(&mut self, key: &[u8], work: u64) {
        if self.total() >= SAMPLE_STRIDE {
            self.sample.get_or_insert_default().add(key, work);
        }
    }

    fn focus(&self) -> Option<Focus> {
        self.sample.as_ref()?.focus()
    }
}

impl RegionLoad {
    /// Starts counting anew: this peer has become leader.
    pub(super) fn restart(&mut self, now: Instant) {
        *self = RegionLoad { flow_since: now, period_since: now, ..RegionLoad::default() };
        self.restart_measurement(now);
    }

    /// Forgets the work so far, which was that of another range.
    pub(super) fn restart_measurement(&mut self, now: Instant) {
        self.measurement = Measurement::begin(now);
        self.reported_work = 0;
    }

    /// The region was idle until now, so a new period begins.
    pub(super) fn end_idle_time(&mut self, now: Instant) {
        self.period_since = now;
    }

    /// The region has become idle. The work of a busy time is forgotten, because the next report
    /// stands for a long time. That of rare requests still counts: many such regions add up.
    pub(super) fn begin_idle_time(&mut self, now: Instant) {
        if self.measurement.is_busy() {
            self.measurement = Measurement::begin(now);
        }
        self.measurement.sample = None;
    }

    pub(super) fn on_write(&mut self, request: &Request) {
        self.requests += 1;
        self.measurement.of_leader += WRITE_REQUEST_AT_LEADER;
        self.measurement.of_each_peer += WRITE_REQUEST_AT_PEER;
        let Request::Mutate { mutations, .. } = request else { return };
        let mut request_work = WRITE_REQUEST_AT_LEADER + WRITE_REQUEST_AT_PEER;
        for mutation in mutations {
            let Some(key) = mutation.position() else { continue };
            let key_work = work::of_written_keys(1, mutation.payload_bytes() as u64);
            self.measurement.sample(key, key_work + std::mem::take(&mut request_work));
        }
    }

    pub(super) fn on_applied(&mut self, growth: &Growth) {
        let keys = growth.written_keys + growth.deleted_keys;
        self.flow.bytes_written += growth.written_bytes;
        self.flow.keys_written += keys;
        self.measurement.of_each_peer += work::of_written_keys(keys, growth.written_bytes);
    }

    fn on_reads(&mut self, load: &ReadLoad) {
        self.requests += load.reads;
        self.flow.keys_read += load.keys;
        self.flow.bytes_read += load.bytes;
        self.measurement.of_leader += load.work;
        for key in &load.sample {
            self.measurement.sample(key, load.work / load.sample.len() as u64);
        }
    }

    /// What clients did since the last call.
    pub(super) fn take_flow(&mut self, now: Instant) -> Flow {
        let interval_ms = now.since(self.flow_since).as_millis() as u64;
        self.flow_since = now;
        Flow { interval_ms, ..std::mem::take(&mut self.flow) }
    }

    /// Ends the measurement, unless it is too short and the region will soon report again.
    pub(super) fn take_work(&mut self, now: Instant, is_idle: bool) -> Option<Work> {
        if !is_idle && !self.measurement.is_long_enough(now) {
            return None;
        }
        let ended = std::mem::replace(&mut self.measurement, Measurement::begin(now));
        self.reported_work = ended.per_second(ended.total(), now);
        Some(Work {
            of_each_peer: ended.per_second(ended.of_each_peer, now),
            of_leader: ended.per_second(ended.of_leader, now),
            focus: ended.focus(),
        })
    }

    /// Whether the region is busy, with more than twice the work of its last report.
    fn has_risen(&self, now: Instant) -> bool {
        let current = &self.measurement;
        current.is_busy()
            && current.is_long_enough(now)
            && current.per_second(current.total(), now) / 2 > self.reported_work
    }

    /// Ends a period. Returns whether the region has been too busy for too long.
    fn end_period(&mut self, now: Instant, limit_per_second: u64) -> bool {
        let ms = now.since(self.period_since).as_millis() as u64;
        let requests = std::mem::take(&mut self.requests);
        self.period_since = now;
        let is_busy = limit_per_second > 0
            && requests.saturating_mul(1000) > limit_per_second.saturating_mul(ms.max(1));
        self.busy_periods = if is_busy { self.busy_periods.saturating_add(1) } else { 0 };
        self.busy_periods >= BUSY_PERIODS
    }
}

impl Peer {
    /// Adds what the readers have counted to the region's load. Returns whether there were reads.
    pub(super) fn collect_reads(&mut self) -> bool {
        let delegate = self.leadership.delegate();
        let Some(load) = delegate.and_then(|delegate| delegate.take_load()) else { return false };
        self.load.on_reads(&load);
        true
    }

    /// The work for a report. It has no halving key if this store is not to split for load.
    pub(super) fn take_work(&mut self, context: &Context<'_>) -> Option<Work> {
        let mut work = self.load.take_work(context.now, self.is_idle())?;
        if context.config.split_requests_per_second == 0 {
            work.focus.take_if(|focus| matches!(focus, Focus::HalvingKey(_)));
        }
        Some(work)
    }

    /// Ends a period of `split_check_ticks` at the leader. Requests a split if the region has been
    /// busy for too long, and a report if its work has risen.
    pub(super) fn tick_load(&mut self, context: &Context<'_>) {
        if self.load.end_period(context.now, context.config.split_requests_per_second)
            && let Some(Focus::HalvingKey(key)) = self.load.measurement.focus()
        {
            self.load.busy_periods = 0;
            self.request_split(vec![key], context);
        }
        if self.load.has_risen(context.now) {
            self.outgoing.heartbeat_due = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::RegionWrite;

    fn write(load: &mut RegionLoad, requests: u64) {
        for number in 0..requests {
            let mutation = RegionWrite::Put {
                cf: crate::keys::RawCf::Default.into(),
                key: format!("{:02}-key", number % 100).into(),
                value: Bytes::from_static(b"v"),
            };
            load.on_write(&Request::Mutate { mutations: vec![mutation], session: None });
        }
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_ms(1000 * seconds)
    }

    #[test]
    fn only_a_region_that_stays_busy_is_too_busy() {
        let mut load = RegionLoad::default();
        let mut second = |number: u64, requests: u64| {
            write(&mut load, requests);
            load.end_period(at(number), 1000)
        };
        assert!(!(1..10).any(|number| second(number, 2000)));
        assert!(!second(10, 900), "a pause");
        assert!(!(11..20).any(|number| second(number, 2000)));
        assert!(second(20, 2000), "busy for ten seconds");
        assert!(matches!(load.measurement.focus(), Some(Focus::HalvingKey(_))));
    }

    #[test]
    fn the_flow_covers_the_time_since_the_last_report() {
        let mut load = RegionLoad::default();
        load.on_applied(&Growth { written_bytes: 10, written_keys: 1, ..Growth::default() });
        load.on_reads(&ReadLoad { reads: 1, keys: 3, bytes: 30, ..ReadLoad::default() });
        let flow = load.take_flow(Instant::from_ms(500));
        let expected = Flow {
            bytes_written: 10,
            keys_written: 1,
            bytes_read: 30,
            keys_read: 3,
            interval_ms: 500,
        };
        assert_eq!(flow, expected);
        assert_eq!(
            load.take_flow(Instant::from_ms(600)),
            Flow { interval_ms: 100, ..Flow::default() }
        );
    }

    #[test]
    fn a_short_measurement_goes_on_until_a_later_report() {
        let mut load = RegionLoad::default();
        write(&mut load, 2);
        assert_eq!(load.take_work(at(1), false), None);
        load.on_applied(&Growth { written_bytes: 200, written_keys: 2, ..Growth::default() });
        load.on_reads(&ReadLoad { reads: 1, work: 8000, ..ReadLoad::default() });
        let expected = Work { of_each_peer: 6200 / 4, of_leader: 12_000 / 4, focus: None };
        assert_eq!(load.take_work(at(4), false), Some(expected));
    }

    #[test]
    fn only_a_steep_rise_to_much_work_is_reported_early() {
        let mut load = RegionLoad::default();
        write(&mut load, 30);
        assert!(!load.has_risen(at(3)), "this is little work");
        write(&mut load, 3000);
        assert!(!load.has_risen(at(2)) && load.has_risen(at(3)));
        load.take_work(at(3), false);
        write(&mut load, 5000);
        assert!(!load.has_risen(at(6)));
    }

    #[test]
    fn an_idle_region_reports_rare_requests_but_no_busy_time() {
        for (requests, expected) in [(3, 2000), (3000, 0)] {
            let mut load = RegionLoad::default();
            write(&mut load, requests);
            load.begin_idle_time(at(2));
            assert_eq!(load.take_work(at(2), true).map(|work| work.of_leader), Some(expected));
        }
    }
}
