//! Decides whether a transfer is too slow.
//!
//! It counts checks instead of time, so a stall of the server is not held against its callers.

use std::time::Duration;

use super::memory::LARGE_BYTES;

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks within which an eighth of the pending bytes must be transferred.
const CHECKS_MAX: u32 = 10;
/// The same for a large transfer while memory is short.
pub(super) const SHORT_CHECKS_MAX: u32 = 3;
/// This much is enough, however much is pending.
const STEP_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Progress {
    bytes: usize,
    checks: u32,
}

impl Progress {
    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// To be called once in each [`CHECK_INTERVAL`].
    pub(super) fn is_too_slow(&mut self, pending: usize, is_memory_short: bool) -> bool {
        if self.bytes >= pending.div_ceil(8).min(STEP_BYTES_MAX) {
            *self = Progress::default();
            return false;
        }
        self.checks += 1;
        let is_urgent = is_memory_short && pending >= LARGE_BYTES;
        self.checks >= if is_urgent { SHORT_CHECKS_MAX } else { CHECKS_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_bytes_do_not_keep_a_large_transfer_alive() {
        for (pending, per_check, is_memory_short, ends_at) in [
            (0, 0, true, None),
            (5, 0, true, Some(10)),
            (8 << 20, 100, false, Some(10)),
            (8 << 20, 128 << 10, false, None),
            (8 << 20, 128 << 10, true, Some(3)),
            (1 << 30, 2 << 20, true, None),
        ] {
            let mut progress = Progress::default();
            let end = (1..100).find(|_| {
                progress.add(per_check);
                progress.is_too_slow(pending, is_memory_short)
            });
            assert_eq!(end, ends_at, "{pending} bytes, {per_check} for each check");
        }
    }
}
