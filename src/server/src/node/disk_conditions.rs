//! Decides from successive heartbeats whether the disk hangs, is slow or nearly full, and since
//! when.

use proto::pdpb::{DiskConditions, StoreStats};

/// A heartbeat is slow if the median of its syncs is at least this.
const SLOW_SYNC_US: u64 = 100_000;
/// Slow heartbeats in a row that make a slow disk. Those without syncs do not count.
const SLOW_HEARTBEATS_MIN: u64 = 5;
/// Without syncs for this long, the speed of the disk is unknown again.
const SLOW_VALID_MS: u64 = 60_000;
/// Space is low below this, but at most below a tenth of the disk and at least below a twentieth.
const LOW_SPACE_BYTES: u64 = 10 << 30;

/// Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct DiskHistory {
    stalled_since_ms: Option<u64>,
    low_since_ms: Option<u64>,
    slow: Option<SlowSyncs>,
}

#[derive(Clone, Copy, Debug, Default)]
struct SlowSyncs {
    first_ms: u64,
    last_ms: u64,
    heartbeats: u64,
    median_us: u64,
}

impl DiskHistory {
    pub(super) fn observe(&mut self, stats: &StoreStats, now_ms: u64) -> DiskConditions {
        self.slow.take_if(|slow| now_ms - slow.last_ms > SLOW_VALID_MS);
        let syncs = stats.activity.as_ref().and_then(|activity| activity.syncs);
        if let Some(syncs) = syncs.filter(|syncs| syncs.count > 0) {
            let before = self.slow.unwrap_or(SlowSyncs { first_ms: now_ms, ..Default::default() });
            self.slow = (syncs.p50_us >= SLOW_SYNC_US).then_some(SlowSyncs {
                last_ms: now_ms,
                heartbeats: before.heartbeats + 1,
                median_us: syncs.p50_us,
                ..before
            });
        }
        let slow = self.slow.filter(|slow| slow.heartbeats >= SLOW_HEARTBEATS_MIN);
        let age = |since_ms: &mut Option<u64>, holds: bool| {
            *since_ms = holds.then(|| since_ms.unwrap_or(now_ms));
            since_ms.map(|since_ms| now_ms - since_ms)
        };
        let is_low =
            stats.available < LOW_SPACE_BYTES.clamp(stats.capacity / 20, stats.capacity / 10);
        DiskConditions {
            stalled_ms: age(&mut self.stalled_since_ms, stats.is_busy),
            slow_ms: slow.map(|slow| now_ms - slow.first_ms),
            sync_us: slow.map_or(0, |slow| slow.median_us),
            low_space_ms: age(&mut self.low_since_ms, is_low),
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::pdpb::{StoreActivity, Timings};

    use super::*;

    /// The result after one heartbeat per second with these medians; 0 stands for no sync.
    fn slow_ms(medians_ms: &[u64]) -> Option<u64> {
        let (mut history, mut slow_ms) = (DiskHistory::default(), None);
        for (second, &ms) in (0..).zip(medians_ms) {
            let syncs = Some(Timings { count: ms.min(1), p50_us: ms * 1000, p99_us: 900_000 });
            let activity = Some(Box::new(StoreActivity { syncs, ..Default::default() }));
            let stats = StoreStats { activity, ..Default::default() };
            slow_ms = history.observe(&stats, second * 1000).slow_ms;
        }
        slow_ms
    }

    #[test]
    fn a_disk_is_slow_after_five_slow_heartbeats_until_a_fast_one_or_an_idle_minute() {
        assert_eq!(slow_ms(&[200; 4]), None);
        assert_eq!(slow_ms(&[1, 200, 0, 200, 200, 200, 200, 0]), Some(6000));
        assert_eq!(slow_ms(&[200, 200, 200, 200, 200, 99, 200]), None);
        assert_eq!(slow_ms(&[&[200; 5][..], &[0; 61]].concat()), None);
    }

    #[test]
    fn the_age_of_a_condition_begins_anew_after_it_has_ended() {
        let mut history = DiskHistory::default();
        let ages = [(1, 99), (3, 99), (4, 100), (5, 0)].map(|(now_ms, available)| {
            let stats = StoreStats { capacity: 1000, available, ..Default::default() };
            history.observe(&stats, now_ms).low_space_ms
        });
        assert_eq!(ages, [Some(0), Some(2), None, Some(0)]);
    }
}
