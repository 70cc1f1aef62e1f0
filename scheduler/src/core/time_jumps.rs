//! What the core tells the filter of the wall clock, and what it does when the time jumps.

use super::{Scheduler, StoreInfo};

/// The state of the caller's time.
#[derive(Debug, Default)]
pub(super) struct TimeJumps {
    /// The time may be far behind, and will jump soon.
    pub(super) is_expected: bool,
    /// The safe point does not advance by itself before this monotonic time.
    gc_resumes_ms: u64,
}

impl Scheduler {
    /// The wall time of each store that has not left, if it has sent a heartbeat to this leader.
    pub(crate) fn store_times_ms(&self) -> Vec<Option<u64>> {
        let time_ms = |store: &StoreInfo| {
            let sent_seconds = store.stats.as_ref()?.interval?.end_timestamp;
            let age_ms = store.heartbeat_age_ms(self.time.now_ms());
            Some(sent_seconds.saturating_mul(1000).saturating_add(age_ms))
        };
        let members = self.stores.iter().filter(|store| !store.is_tombstone() && !store.is_lost());
        members.map(time_ms).collect()
    }

    /// No timestamps are handed out while a jump is expected.
    pub(crate) fn expect_time_jump(&mut self, is_expected: bool) {
        self.time_jumps.is_expected = is_expected;
    }

    /// Notes that the time has jumped to `now_ms`. A jump ahead makes running transactions old and
    /// their barriers expire, so garbage collection waits for them to end or to renew these.
    pub(crate) fn note_time_jump(&mut self, jump_ms: i64, now_ms: u64) {
        self.time.skip_to(now_ms);
        if self.time_jumps.is_expected {
            self.history.shift_start(jump_ms);
        }
        let pause_ms = jump_ms.max(0).cast_unsigned().min(self.settings.gc_life_ms);
        let resumes_ms = self.time.now_ms() + pause_ms;
        self.time_jumps.gc_resumes_ms = self.time_jumps.gc_resumes_ms.max(resumes_ms);
    }

    /// Whether garbage collection waits after a jump.
    pub(super) fn is_gc_paused(&self, now_ms: u64) -> bool {
        self.time.at(now_ms) < self.time_jumps.gc_resumes_ms
    }
}
