//! Counters of this member, shown at `/metrics`.

use std::collections::BTreeMap;
use std::time::Duration;

use metrics::{Exposition, Histogram};
use parking_lot::Mutex;

metrics::counters! {
    /// Counts since the start of the process.
    pub(super) struct Metrics {
        /// Requests for timestamps.
        timestamp_requests,
        /// The part of them that needed no ping, because another node forwarded it.
        timestamp_requests_with_support,
        /// Timestamps allocated.
        timestamps,
        /// Changes of the scheduler's records that were committed.
        changes,
        /// Changes of the records that may not have been committed.
        changes_lost,
        /// Times that this member became leader.
        leads_begun,
        /// Region heartbeats received.
        region_heartbeats,
        /// Instructions for stores from periodic scheduling.
        instructions,
        /// Requests forwarded to the leader.
        forwarded,
    }
    unlisted {
        pub(super) timestamp_times: Histogram,
        /// Durations of unary calls, by the path of their response type.
        call_times: Mutex<BTreeMap<&'static str, Histogram>>,
    }
}

impl Metrics {
    pub(super) fn record_call(&self, response: &'static str, duration: Duration) {
        self.call_times.lock().entry(response).or_default().record_duration(duration);
    }

    pub(super) fn expose_times(&self, page: &mut Exposition) {
        let calls = self.call_times.lock();
        for (path, times) in calls.iter().chain([(&"Tso", &self.timestamp_times)]) {
            let name = path.rsplit([':', ' ']).next().unwrap_or(path).trim_end_matches("Response");
            page.request_durations(name, times);
        }
    }
}
