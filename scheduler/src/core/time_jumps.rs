//! What the core tells the filter of the wall clock, and what it does when the time jumps.

use super::{Scheduler, StoreInfo, TIME_MS_MAX};

/// Smaller jumps do not pause garbage collection: clocks are corrected and rounded all the time.
const PAUSING_JUMP_MS_MIN: u64 = 5000;

/// The state of the caller's time.
#[derive(Debug, Default)]
pub(super) struct TimeJumps {
    /// How far the time may be behind. No timestamps are handed out unless this is 0.
    pub(super) gap_ms: u64,
    /// The safe point does not advance by itself before this monotonic time.
    gc_resumes_ms: u64,
    /// The monotonic time of the last jump ahead.
    jumped_ms: u64,
}

impl Scheduler {
    /// The wall time of each store that has not left, if its heartbeats reach this leader. There
    /// are none before the first regions are planned: the first stores are no majority yet.
    ///
    /// A disconnected store without peers is left out. A lone node that a second one has just
    /// joined serves without it, and would otherwise get no time after a restart.
    pub(crate) fn store_times_ms(&self, unix_ms: u64) -> Vec<Option<u64>> {
        if !self.is_bootstrapped() {
            return Vec::new();
        }
        let now_ms = self.time.at(unix_ms);
        let time_ms = |store: &StoreInfo| {
            let sent_ms = Some(store.stats.as_ref()?.wall_ms).filter(|ms| *ms > 0)?;
            let is_usable =
                sent_ms <= TIME_MS_MAX && !store.is_disconnected(&self.settings, now_ms);
            is_usable.then(|| sent_ms + store.heartbeat_age_ms(now_ms))
        };
        let members = self.stores.iter().filter(|store| !store.is_tombstone() && !store.is_lost());
        let is_needed = |store: &&StoreInfo| {
            self.region_count() == 0
                || self.regions.peer_count(store.id()) > 0
                || !store.is_disconnected(&self.settings, now_ms)
        };
        members.filter(is_needed).map(time_ms).collect()
    }

    pub(crate) fn set_time_gap(&mut self, gap_ms: u64) {
        self.time_jumps.gap_ms = gap_ms;
    }

    /// The latest time that it may be. What is granted for a while counts from here. So does a
    /// break for a directory that was copied back: it must lie after all timestamps that the copy
    /// does not know.
    pub(super) fn latest_time_ms(&self, now_ms: u64) -> u64 {
        now_ms + self.time_jumps.gap_ms
    }

    /// Notes by how much the time has jumped.
    pub(crate) fn note_time_jump(&mut self, jump_ms: i64) {
        self.time.skip(jump_ms);
        if self.time_jumps.gap_ms > 0 {
            self.history.shift_start(jump_ms);
        }
        self.pause_gc_after_jump(jump_ms.max(0).cast_unsigned());
    }

    /// A jump ahead makes running transactions old and their barriers expire, so garbage collection
    /// waits for them to end or to renew these.
    pub(crate) fn pause_gc_after_jump(&mut self, jump_ms: u64) {
        if jump_ms < PAUSING_JUMP_MS_MIN {
            return;
        }
        let pause_ms = jump_ms.min(self.settings.gc_life_ms);
        let resumes_ms = self.time.now_ms() + pause_ms;
        self.time_jumps.gc_resumes_ms = self.time_jumps.gc_resumes_ms.max(resumes_ms);
        self.time_jumps.jumped_ms = self.time.now_ms();
    }

    /// Whether garbage collection waits after a jump. A shorter life time shortens the wait too.
    pub(super) fn is_gc_paused(&self, now_ms: u64) -> bool {
        let life_ends_ms = self.time_jumps.jumped_ms.saturating_add(self.settings.gc_life_ms);
        self.time.at(now_ms) < self.time_jumps.gc_resumes_ms.min(life_ends_ms)
    }
}
