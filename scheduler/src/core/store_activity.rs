//! A store's load and punctuality, for display. Placement waits for `store_disconnect_ms` instead.

use proto::pdpb::{StoreActivity, Timings};

use super::settings::Settings;
use super::stores::StoreInfo;
use crate::overview::{Rate, Sample};

/// A heartbeat that is this late is overdue.
pub(super) const HEARTBEAT_GRACE_MS: u64 = 500;

impl StoreInfo {
    pub(super) fn activity(&self) -> Option<&StoreActivity> {
        self.stats.as_ref()?.activity.as_deref()
    }

    /// Time until the next heartbeat is overdue; 0 if it is. `paused_ms` of the time since the last
    /// one do not count.
    pub(super) fn overdue_in_ms(&self, settings: &Settings, now_ms: u64, paused_ms: u64) -> u64 {
        if self.is_disconnected(settings, now_ms) {
            return 0;
        }
        let period_ms = self.activity().map_or(u64::MAX, |activity| activity.heartbeat_ms);
        let age_ms = self.heartbeat_age_ms(now_ms).saturating_sub(paused_ms);
        period_ms.saturating_add(HEARTBEAT_GRACE_MS).saturating_sub(age_ms)
    }

    /// Reads, writes and log syncs.
    pub(super) fn rates(&self) -> [Rate; 3] {
        let Some(activity) = self.activity() else { return Default::default() };
        [activity.reads, activity.writes, activity.syncs].map(|timings| {
            let Timings { count, p50_us, p99_us } = timings.unwrap_or_default();
            // The first interval after a start is too short for a rate.
            let seconds = activity.interval_ms.max(activity.heartbeat_ms).max(1) as f64 / 1000.0;
            Rate { per_second: (count as f64 / seconds).ceil() as u64, p50_us, p99_us }
        })
    }

    pub(super) fn add_to(&self, sample: &mut Sample) {
        let [reads, writes, _] = self.rates();
        sample.reads = sample.reads.saturating_add(reads.per_second);
        sample.writes = sample.writes.saturating_add(writes.per_second);
        sample.read_p99_us = sample.read_p99_us.max(reads.p99_us);
        sample.write_p99_us = sample.write_p99_us.max(writes.p99_us);
    }
}
