//! Counters of this member, shown at `/metrics`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::{Exposition, Histogram};
use parking_lot::Mutex;

/// Counts since the start of the process.
#[derive(Debug, Default)]
pub(super) struct Metrics {
    pub(super) timestamp_requests: AtomicU64,
    pub(super) timestamps: AtomicU64,
    pub(super) changes: AtomicU64,
    pub(super) changes_lost: AtomicU64,
    pub(super) leads_begun: AtomicU64,
    pub(super) region_heartbeats: AtomicU64,
    pub(super) instructions: AtomicU64,
    pub(super) forwarded: AtomicU64,
    pub(super) timestamp_times: Histogram,
    /// Durations of unary calls, by the path of their response type.
    call_times: Mutex<BTreeMap<&'static str, Histogram>>,
}

pub(super) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

impl Metrics {
    pub(super) fn record_call(&self, response: &'static str, duration: Duration) {
        self.call_times.lock().entry(response).or_default().record_duration(duration);
    }

    pub(super) fn expose_times(&self, page: &mut Exposition) {
        let calls = self.call_times.lock();
        for (path, times) in calls.iter().chain([(&"Tso", &self.timestamp_times)]) {
            let name = path.rsplit([':', ' ']).next().unwrap_or(path).trim_end_matches("Response");
            page.histogram("request_duration_seconds", Some(("request", name)), times);
        }
    }

    /// Names and values.
    pub(super) fn list(&self) -> [(&'static str, u64); 8] {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        [
            ("timestamp_requests", get(&self.timestamp_requests)),
            ("timestamps", get(&self.timestamps)),
            ("changes", get(&self.changes)),
            ("changes_lost", get(&self.changes_lost)),
            ("leads_begun", get(&self.leads_begun)),
            ("region_heartbeats", get(&self.region_heartbeats)),
            ("instructions", get(&self.instructions)),
            ("forwarded", get(&self.forwarded)),
        ]
    }
}
