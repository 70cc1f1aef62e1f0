//! The state of a store that its peers read: settings, time, and which other stores are alive.

use std::sync::Arc;
use std::time::Duration;

use proto::metapb::Impairment;

use crate::config::{Config, TICK_SLACK_DIVISOR};
use crate::local_reader::ReadRegistry;
use crate::peer::Context;
use crate::store_leases::HeldSupport;
use crate::store_liveness::StoreLiveness;
use crate::store_reports::{DiskUsage, StoreReport, StoreReports};
use crate::summary::ChangeIndex;
use crate::time::Instant;

#[derive(Debug)]
pub(super) struct Environment {
    pub(super) config: Config,
    pub(super) registry: Arc<ReadRegistry>,
    pub(super) liveness: StoreLiveness,
    pub(super) support: HeldSupport,
    pub(super) reports: StoreReports,
    pub(super) disk: DiskUsage,
    pub(super) clock: TickClock,
    pub(super) now: Instant,
    /// Ticks between the heartbeats of a leader that waits.
    pub(super) heartbeat_ticks: u32,
    /// Ticks for which a follower defers committed entries.
    pub(super) deferral_ticks: u32,
    /// The newest log write that is durable.
    pub(super) persisted_write: u64,
    /// Whether log writes are under way and none has completed for an election timeout.
    pub(super) log_stalled: bool,
    /// Whether the applier has entries and has reported nothing for an election timeout.
    pub(super) apply_stalled: bool,
    /// The last tick at which the log writer or the applier was stalled.
    pub(super) last_stalled_tick: Option<u64>,
    /// Whether a thread that serves clients makes no progress.
    pub(super) has_blocked_thread: bool,
    /// Whether regions here need other stores, and none of them is heard.
    pub(super) is_unreached: bool,
    /// The tick since which no scheduler answers.
    pub(super) without_scheduler_since: Option<u64>,
    /// Whether the store shuts down.
    pub(super) is_stopping: bool,
    /// Whether the applier is so far behind that followers defer acknowledgements.
    pub(super) apply_full: bool,
    /// Bytes of applied entries that each region may keep in memory.
    pub(super) entry_cache_bytes: u64,
    /// Bytes of all logs that were kept for peers that lag at the last tick.
    pub(super) kept_log_bytes: u64,
}

impl Environment {
    pub(super) fn new(config: Config) -> Environment {
        Environment {
            entry_cache_bytes: config.entry_cache_bytes_max as u64,
            heartbeat_ticks: config.heartbeat_ticks,
            deferral_ticks: 1,
            support: HeldSupport::new(&config),
            registry: Arc::new(ReadRegistry::new(ChangeIndex::new(config.process_id()))),
            config,
            liveness: StoreLiveness::default(),
            reports: StoreReports::default(),
            disk: DiskUsage::Normal,
            clock: TickClock::default(),
            now: Instant::ZERO,
            persisted_write: 0,
            log_stalled: false,
            apply_stalled: false,
            last_stalled_tick: None,
            has_blocked_thread: false,
            is_unreached: false,
            without_scheduler_since: None,
            is_stopping: false,
            apply_full: false,
            kept_log_bytes: 0,
        }
    }

    pub(super) fn impairment(&self) -> Impairment {
        if self.is_stopping {
            Impairment::Stopping
        } else if self.log_stalled || self.apply_stalled {
            Impairment::Stalled
        } else if self.has_blocked_thread {
            Impairment::BlockedThread
        } else if self.is_unreached {
            Impairment::Unreached
        } else if self.without_scheduler_since.is_some() {
            Impairment::NoScheduler
        } else {
            Impairment::None
        }
    }

    /// What this store tells the others.
    pub(super) fn report(&self) -> StoreReport {
        let lease_ms = self.config.announced_lease_ms();
        let impairment = self.impairment();
        StoreReport { disk: self.disk, impairment, lease_ms }
    }

    /// What a peer needs for one step.
    pub(super) fn context(&self) -> Context<'_> {
        Context {
            config: &self.config,
            registry: &self.registry,
            stores: &self.liveness,
            support: &self.support,
            reports: &self.reports,
            disk: self.disk,
            now: self.now,
            tick: self.clock.count(),
            heartbeat_ticks: self.heartbeat_ticks,
            deferral_ticks: self.deferral_ticks,
            persisted_write: self.persisted_write,
            impairment: self.impairment(),
            apply_full: self.apply_full,
            entry_cache_bytes: self.entry_cache_bytes,
            kept_log_bytes: self.kept_log_bytes,
        }
    }
}

/// Counts ticks, and refuses those that come too early.
///
/// A follower's election timeout is counted in ticks and a leader's lease in time, so ticks must
/// not run ahead of time. After a pause a timer may deliver all missed ticks at once; such a burst
/// would expire the election timeout while the lease is still valid. From one accepted tick to the
/// `n`-th after it, at least `n * interval - 2 * slack` pass.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TickClock {
    count: u64,
    /// When the next tick is due; `None` before the first.
    due: Option<Instant>,
}

impl TickClock {
    /// The number of accepted ticks.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Handles a tick of the timer at `now`. Returns whether it is accepted.
    pub(super) fn accept(&mut self, now: Instant, interval: Duration) -> bool {
        let slack = interval / TICK_SLACK_DIVISOR;
        let due = self.due.unwrap_or(now);
        if now + slack < due {
            return false;
        }
        self.count += 1;
        self.due = Some((due + interval).max(now + interval - slack));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(40);

    fn accepted(times_ms: &[u64]) -> Vec<bool> {
        let mut clock = TickClock::default();
        times_ms.iter().map(|ms| clock.accept(Instant::from_ms(*ms), TICK)).collect()
    }

    #[test]
    fn jitter_loses_no_tick() {
        assert_eq!(accepted(&[0, 38, 85, 119, 160, 199]), [true; 6]);
    }

    #[test]
    fn a_burst_after_a_pause_counts_once() {
        assert_eq!(
            accepted(&[0, 40, 1000, 1000, 1001, 1019, 1020]),
            [true, true, true, false, false, false, true]
        );
    }

    #[test]
    fn a_fast_timer_cannot_run_ahead_of_time() {
        let mut clock = TickClock::default();
        for ms in 0..4000 {
            clock.accept(Instant::from_ms(ms), TICK);
        }
        assert!(clock.count() <= 4000 / 40 + 2, "{} ticks in 4 s", clock.count());
    }
}
