//! What clients do to a region: counted for the scheduler, and sampled to find a split key under
//! too much load.
//!
//! Writes are counted when they are queued and, in bytes, when they are applied; reads by the
//! readers themselves, in the delegate ([`crate::local_reader`]). Counted only while leading. A
//! region that is busier than the threshold for [`BUSY_PERIODS`] in a row is split where the newest
//! sampled keys are halved, if there is such a place: the load on a single hot key cannot be
//! divided.

use bytes::Bytes;

use super::{Context, Peer};
use crate::apply::Growth;
use crate::command::{Mutation, Request};
use crate::msg::Flow;
use crate::read_load::{KeySample, ReadLoad};
use crate::scan::split_key_of_sample;
use crate::time::Instant;

/// Periods of `split_check_ticks` above the threshold before a busy region is split.
const BUSY_PERIODS: u32 = 10;

/// One write in this many is sampled.
const SAMPLE_EVERY: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct RegionLoad {
    flow: Flow,
    flow_since: Instant,
    /// Requests since `period_since`.
    requests: u64,
    period_since: Instant,
    busy_periods: u32,
    /// The sample exists only while the region is written or read.
    sample: Option<Box<KeySample>>,
}

impl RegionLoad {
    /// Starts counting anew: this peer has become leader.
    pub(super) fn restart(&mut self, now: Instant) {
        *self = RegionLoad { flow_since: now, period_since: now, ..RegionLoad::default() };
    }

    /// The region was idle until now, so a new period begins.
    pub(super) fn end_idle_time(&mut self, now: Instant) {
        self.period_since = now;
    }

    pub(super) fn drop_sample(&mut self) {
        self.sample = None;
    }

    pub(super) fn on_write(&mut self, request: &Request) {
        self.requests += 1;
        if self.requests.is_multiple_of(SAMPLE_EVERY)
            && let Some(key) = first_key(request)
        {
            self.sample.get_or_insert_default().add(Bytes::copy_from_slice(key));
        }
    }

    pub(super) fn on_applied(&mut self, growth: &Growth) {
        self.flow.bytes_written += growth.written_bytes;
        self.flow.keys_written += growth.written_keys + growth.deleted_keys;
    }

    fn on_reads(&mut self, load: ReadLoad) {
        self.requests += load.reads;
        self.flow.keys_read += load.keys;
        self.flow.bytes_read += load.bytes;
        if !load.sample.is_empty() {
            let sample = self.sample.get_or_insert_default();
            load.sample.into_iter().for_each(|key| sample.add(key));
        }
    }

    /// What clients did since the last call.
    pub(super) fn take_flow(&mut self, now: Instant) -> Flow {
        let interval_ms = now.since(self.flow_since).as_millis() as u64;
        self.flow_since = now;
        Flow { interval_ms, ..std::mem::take(&mut self.flow) }
    }

    /// Ends a period. Returns sampled keys if the region has been too busy for too long.
    fn end_period(&mut self, now: Instant, limit_per_second: u64) -> Option<Vec<Bytes>> {
        let ms = now.since(self.period_since).as_millis() as u64;
        let requests = std::mem::take(&mut self.requests);
        self.period_since = now;
        let busy = limit_per_second > 0
            && requests.saturating_mul(1000) > limit_per_second.saturating_mul(ms.max(1));
        if !busy {
            self.busy_periods = 0;
            // Frees the memory of idle regions.
            if requests == 0 {
                self.sample = None;
            }
            return None;
        }
        self.busy_periods += 1;
        if self.busy_periods < BUSY_PERIODS {
            return None;
        }
        self.busy_periods = 0;
        self.sample.take().map(|sample| sample.into_keys())
    }
}

fn first_key(request: &Request) -> Option<&[u8]> {
    let Request::Mutate { mutations, .. } = request else { return None };
    mutations.iter().find_map(Mutation::position)
}

impl Peer {
    /// Adds what the readers have counted to the region's load. Returns whether there were reads.
    pub(super) fn collect_reads(&mut self) -> bool {
        let delegate = self.leadership.delegate();
        let Some(load) = delegate.and_then(|delegate| delegate.take_load()) else { return false };
        self.load.on_reads(load);
        true
    }

    /// Ends a period of `split_check_ticks` at the leader, and requests a split if the region has
    /// been busy for too long.
    pub(super) fn tick_load(&mut self, context: &Context<'_>) {
        let limit = context.config.split_requests_per_second;
        if let Some(sample) = self.load.end_period(context.now, limit)
            && let Some(key) = split_key_of_sample(sample)
        {
            self.request_split(vec![key], context);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: String) -> Request {
        let mutation = Mutation::Put {
            cf: crate::keys::RawCf::Default.into(),
            key: key.into(),
            value: Bytes::from_static(b"v"),
        };
        Request::Mutate { mutations: vec![mutation], session: None }
    }

    #[test]
    fn only_a_region_that_stays_busy_yields_its_sample() {
        let mut load = RegionLoad::default();
        let second = |load: &mut RegionLoad, number: u64, requests: u64| {
            (0..requests).for_each(|i| load.on_write(&put(format!("{:02}-key", i % 100))));
            load.end_period(Instant::from_ms(1000 * number), 1000)
        };
        for number in 1..10 {
            assert_eq!(second(&mut load, number, 2000), None);
        }
        assert_eq!(second(&mut load, 10, 900), None, "a pause");
        for number in 11..20 {
            assert_eq!(second(&mut load, number, 2000), None);
        }
        let sample = second(&mut load, 20, 2000).expect("busy for ten seconds");
        assert!(sample.len() >= 64);
        assert!(split_key_of_sample(sample).is_some());
    }

    #[test]
    fn the_flow_covers_the_time_since_the_last_report() {
        let mut load = RegionLoad::default();
        load.on_applied(&Growth { written_bytes: 10, written_keys: 1, ..Growth::default() });
        load.on_reads(ReadLoad { reads: 1, keys: 3, bytes: 30, sample: Vec::new() });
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
}
