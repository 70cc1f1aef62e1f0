//! Requests, log syncs and memory of this store, for its heartbeats.

use std::time::Duration;

use metrics::Distribution;
use proto::pdpb::{StoreActivity, Timings};
use tokio::time::Instant;

use crate::diagnostics::DiagnosticsService;
use crate::request_times::Class;

/// The histograms at one time.
pub(super) struct Reading {
    at: Instant,
    reads: Distribution,
    writes: Distribution,
    syncs: Distribution,
}

impl Reading {
    pub(super) fn take(process: &DiagnosticsService) -> Box<Reading> {
        let requests = &process.info.kv.request_times;
        let syncs = process.store.as_ref().map(|store| store.histograms().log_sync.distribution());
        Box::new(Reading {
            at: Instant::now(),
            reads: requests.of_class(Class::Read),
            writes: requests.of_class(Class::Write),
            syncs: syncs.unwrap_or_default(),
        })
    }

    pub(super) fn since(&self, earlier: &Reading, period: Duration) -> StoreActivity {
        StoreActivity {
            heartbeat_ms: period.as_millis() as u64,
            interval_ms: (self.at - earlier.at).as_millis() as u64,
            memory_bytes: metrics::process::resident_bytes(std::process::id()),
            reads: Some(timings(&self.reads.since(&earlier.reads))),
            writes: Some(timings(&self.writes.since(&earlier.writes))),
            syncs: Some(timings(&self.syncs.since(&earlier.syncs))),
        }
    }
}

fn timings(times: &Distribution) -> Timings {
    Timings { count: times.count(), p50_us: times.quantile(0.5), p99_us: times.quantile(0.99) }
}
