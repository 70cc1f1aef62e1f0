//! Gauges that show whether the engine's memory has limited the store in the last minute.
//! `flotilla doctor` reads the metrics only once, so it cannot derive rates from counters.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use engine::{Engine, MemoryPressure};
use metrics::Metric;
use parking_lot::Mutex;

const INTERVAL_SECONDS: u64 = 5;
const WINDOW_SECONDS: u64 = 60;
const READINGS_MAX: usize = (WINDOW_SECONDS / INTERVAL_SECONDS) as usize + 1;

#[derive(Default)]
pub(crate) struct MemoryWatch {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The readings of the last minute, the oldest first.
    readings: VecDeque<MemoryPressure>,
    /// The engine's share of the store's budget. On a small disk, the engine gets less.
    share_bytes: usize,
}

impl MemoryWatch {
    /// Takes readings as long as the future is polled.
    pub(crate) async fn run(&self, engine: &Arc<dyn Engine>, share_bytes: usize) {
        self.state.lock().share_bytes = share_bytes;
        loop {
            // A store that has stopped must not keep its engine open through a queued task.
            let engine = Arc::downgrade(engine);
            let read = move || Some(engine.upgrade()?.memory_pressure());
            if let Ok(Some(reading)) = tokio::task::spawn_blocking(read).await {
                self.record(reading);
            }
            tokio::time::sleep(Duration::from_secs(INTERVAL_SECONDS)).await;
        }
    }

    fn record(&self, reading: MemoryPressure) {
        let readings = &mut self.state.lock().readings;
        if readings.len() == READINGS_MAX {
            readings.pop_front();
        }
        readings.push_back(reading);
    }

    pub(crate) fn gauges(&self) -> [Metric; 4] {
        let state = self.state.lock();
        let first = state.readings.front().copied().unwrap_or_default();
        let last = state.readings.back().copied().unwrap_or_default();
        let stalls = last.write_stalls.saturating_sub(first.write_stalls);
        let stalled_percent = (100 * stalls).as_secs() / WINDOW_SECONDS;
        // While the cache fills, a larger one would miss just as often.
        let first_full = state.readings.iter().find(|reading| reading.is_cache_full);
        let misses = first_full.map_or(0, |full| last.uncached_gets - full.uncached_gets);
        let is_capped = (1..state.share_bytes).contains(&last.budget_bytes);
        [
            Metric::gauge(
                "engine_budget_bytes",
                "Memory for the engine's cache and memtables.",
                last.budget_bytes as u64,
            ),
            Metric::gauge(
                "engine_budget_capped",
                "1 if a small disk keeps the engine below its share of the memory budget.",
                is_capped.into(),
            ),
            Metric::gauge(
                "engine_stalled_percent",
                "Part of the last minute in which writes waited for flushes and compactions.",
                stalled_percent.min(100),
            ),
            Metric::gauge(
                "engine_cache_misses_per_second",
                "Point reads that missed the full cache, averaged over the last minute.",
                misses / WINDOW_SECONDS,
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gauges_cover_the_last_minute_and_ignore_a_cold_cache() {
        let watch = MemoryWatch::default();
        let mut reading = MemoryPressure::default();
        let mut after_a_minute = |stalled_seconds, misses, is_cache_full| {
            for _ in 0..READINGS_MAX {
                reading.write_stalls += Duration::from_secs(stalled_seconds);
                reading.uncached_gets += misses;
                reading.is_cache_full = is_cache_full;
                watch.record(reading);
            }
            let [.., stalled, missed] = watch.gauges();
            (stalled.value, missed.value)
        };
        assert_eq!(after_a_minute(1, 500, false), (20, 0));
        assert_eq!(after_a_minute(0, 500, true), (0, 100));
        assert_eq!(after_a_minute(0, 0, true), (0, 0));
    }
}
