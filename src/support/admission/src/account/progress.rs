//! Decides whether a transfer is too slow.
//!
//! It counts checks instead of time, so a stall of the server is not held against its callers.

use std::time::Duration;

use super::memory::{LARGE_BYTES, SHORT_CHECKS_MAX};

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks within which an eighth of the pending bytes must be transferred. A large transfer has
/// [`SHORT_CHECKS_MAX`] while memory is short.
pub(crate) const CHECKS_MAX: u32 = 10;
/// A transfer is fast enough with this many bytes, even if they are less than an eighth.
const STEP_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct Progress {
    bytes: usize,
    checks: u32,
}

impl Progress {
    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Must be called once in each [`CHECK_INTERVAL`].
    pub(crate) fn is_too_slow(&mut self, pending: usize, is_memory_short: bool) -> bool {
        if self.bytes >= pending.div_ceil(8).min(STEP_BYTES_MAX) {
            *self = Progress::default();
            return false;
        }
        self.checks += 1;
        let is_urgent = is_memory_short && pending >= LARGE_BYTES;
        self.checks >= if is_urgent { SHORT_CHECKS_MAX } else { CHECKS_MAX }
    }
}

/// Clients send the requests of a connection in any order. So one is too slow only if the whole
/// connection is, by the measure of the largest transfers.
#[derive(Default)]
pub(crate) struct RequestProgress {
    own: Progress,
    connection: Progress,
    /// What the connection had read at the last check.
    read_bytes: Option<u64>,
}

impl RequestProgress {
    pub(crate) fn add(&mut self, bytes: usize) {
        self.own.add(bytes);
    }

    /// Must be called once in each [`CHECK_INTERVAL`].
    pub(crate) fn is_too_slow(&mut self, pending: usize, read_bytes: u64, is_short: bool) -> bool {
        let before = self.read_bytes.replace(read_bytes).unwrap_or(read_bytes);
        self.connection.add((read_bytes - before) as usize);
        let is_connection_slow = self.connection.is_too_slow(usize::MAX, is_short);
        self.own.is_too_slow(pending, is_short) && is_connection_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_may_wait_behind_others_of_its_connection() {
        for (per_check, ends_at) in [(2 << 20, None), (100 << 10, Some(3))] {
            let mut progress = RequestProgress::default();
            let end = (1..100).find(|check| progress.is_too_slow(5 << 20, check * per_check, true));
            assert_eq!(end, ends_at);
        }
    }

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
