//! Bounds the memory of the large responses of a store: those that are being read, and those that
//! wait to be sent.
//!
//! A long read starts once the memory for a usual response is free, and goes on while the store
//! stays within its limit. One response at a time may be *oversized*: it does not count, whatever
//! its size. Another one that outgrows the limit gives its memory back, waits for that place and
//! starts again, so reads never wait for each other in a circle.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Smaller responses are not counted.
pub(crate) const LARGE_RESPONSE_BYTES: usize = 64 << 10;

/// Reserved for a long read when it starts. Usual pages of the client library fit.
const FIRST_BYTES: usize = 2 << 20;

/// A response that grows reserves this much at once.
const STEP_BYTES: usize = 1 << 20;

/// Limit without a configuration.
const DEFAULT_BYTES_MAX: usize = 128 << 20;

pub(crate) struct ResponseMemory {
    bytes_max: usize,
    used: Mutex<Used>,
    released: Condvar,
}

#[derive(Default)]
struct Used {
    bytes: usize,
    has_oversized: bool,
}

/// What a long read expects of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseSize {
    Usual,
    Oversized,
}

impl Default for ResponseMemory {
    fn default() -> ResponseMemory {
        ResponseMemory::new(DEFAULT_BYTES_MAX)
    }
}

impl ResponseMemory {
    pub(crate) fn new(bytes_max: usize) -> ResponseMemory {
        ResponseMemory { bytes_max, used: Mutex::default(), released: Condvar::new() }
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.used.lock().bytes >= self.bytes_max
    }

    /// Counts a complete response, whatever is free.
    pub(crate) fn count(self: &Arc<Self>, bytes: usize) -> ReservedMemory {
        self.used.lock().bytes += bytes;
        ReservedMemory { memory: self.clone(), bytes: Some(bytes) }
    }

    /// Counts a complete response if that leaves room for a long read, which may be waiting.
    pub(crate) fn try_count(self: &Arc<Self>, bytes: usize) -> Option<ReservedMemory> {
        let fits = self.used.lock().bytes + bytes + FIRST_BYTES <= self.bytes_max;
        fits.then(|| self.count(bytes))
    }

    /// Waits until a long read may start. `None` if that takes longer than `timeout`.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        size: ResponseSize,
        timeout: Duration,
    ) -> Option<ReservedMemory> {
        let mut used = self.used.lock();
        let must_wait = |used: &mut Used| match size {
            ResponseSize::Usual => used.bytes + FIRST_BYTES > self.bytes_max,
            ResponseSize::Oversized => used.has_oversized,
        };
        if self.released.wait_while_for(&mut used, must_wait, timeout).timed_out() {
            return None;
        }
        let bytes = (size == ResponseSize::Usual).then_some(FIRST_BYTES);
        used.bytes += bytes.unwrap_or(0);
        used.has_oversized |= bytes.is_none();
        Some(ReservedMemory { memory: self.clone(), bytes })
    }
}

/// The memory of one response, until it is dropped.
pub(crate) struct ReservedMemory {
    memory: Arc<ResponseMemory>,
    /// `None` for the oversized response.
    bytes: Option<usize>,
}

impl ReservedMemory {
    /// The response has grown to `bytes`. Returns false if that is too much beside the others.
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        let Some(reserved) = self.bytes.filter(|reserved| bytes > *reserved) else { return true };
        let bytes = bytes.next_multiple_of(STEP_BYTES);
        let mut used = self.memory.used.lock();
        let others = used.bytes - reserved;
        if others + bytes <= self.memory.bytes_max {
            (used.bytes, self.bytes) = (others + bytes, Some(bytes));
        } else if used.has_oversized {
            return false;
        } else {
            (*used, self.bytes) = (Used { bytes: others, has_oversized: true }, None);
            self.memory.released.notify_all();
        }
        true
    }

    /// The response is complete and takes `bytes`.
    pub(crate) fn complete(&mut self, bytes: usize) {
        if let Some(reserved) = &mut self.bytes {
            let mut used = self.memory.used.lock();
            used.bytes = used.bytes - std::mem::replace(reserved, bytes) + bytes;
            self.memory.released.notify_all();
        }
    }
}

impl Drop for ReservedMemory {
    fn drop(&mut self) {
        match self.bytes {
            Some(bytes) => self.memory.used.lock().bytes -= bytes,
            None => self.memory.used.lock().has_oversized = false,
        }
        self.memory.released.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::ResponseSize::{Oversized, Usual};
    use super::*;

    #[test]
    fn one_response_at_a_time_may_exceed_the_limit() {
        let memory = Arc::new(ResponseMemory::new(3 * FIRST_BYTES));
        let mut first = memory.reserve(Usual, Duration::ZERO).unwrap();
        assert!(first.grow(10 * FIRST_BYTES));
        assert!(memory.reserve(Oversized, Duration::ZERO).is_none());
        let mut second = memory.reserve(Usual, Duration::ZERO).unwrap();
        assert!(second.grow(3 * FIRST_BYTES));
        assert!(!second.grow(3 * FIRST_BYTES + 1));
        assert!(memory.is_used_up() && memory.try_count(1).is_none());
        assert!(memory.reserve(Usual, Duration::ZERO).is_none());
        drop((first, second));
        assert!(memory.reserve(Oversized, Duration::ZERO).unwrap().grow(9 * FIRST_BYTES));
        assert!(memory.try_count(2 * FIRST_BYTES).is_some());
    }

    #[test]
    fn a_long_read_waits_for_memory() {
        let memory = Arc::new(ResponseMemory::new(FIRST_BYTES));
        let sent = memory.count(1);
        let waiting = {
            let memory = memory.clone();
            std::thread::Builder::new()
                .spawn(move || memory.reserve(Usual, Duration::from_secs(60)).is_some())
        };
        drop(sent);
        assert!(waiting.unwrap().join().unwrap());
    }
}
