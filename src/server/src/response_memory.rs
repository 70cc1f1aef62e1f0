//! Bounds the memory of the large responses of a store: those that are being read, and those that
//! wait to be sent.
//!
//! A long read starts once the memory for a usual response is free, and goes on while the store
//! stays within its limit. One response at a time may be *oversized*: it does not count, whatever
//! its size. Another one that outgrows the limit gives its memory back, waits for that place and
//! starts again, so reads never wait for each other in a circle.
//!
//! A client that does not read must not stop the reads of others. So when no memory was reserved or
//! released for some time while a read waits, what is held does not count any more. This happens
//! again only after all of that was released, so at most twice the limit is in use.
//! Clients that do not read are then disconnected ([`ResponseMemory::on_stall`]).

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;

use crate::memory_shares::{BATCH_RESULT_BYTES_MIN, MemoryShares};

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
    batch_bytes_max: usize,
    used: Mutex<Used>,
    released: Condvar,
    on_stall: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct Used {
    usual: Pool,
    /// Counts responses instead of bytes.
    oversized: Pool,
}

#[derive(Default)]
struct Pool {
    amount: usize,
    /// Reservations of earlier generations do not count.
    generation: u64,
    /// Their sum.
    ignored: usize,
    changed: Option<Instant>,
}

/// A part of a [`Pool`].
#[derive(Clone, Copy)]
struct Share {
    size: ResponseSize,
    amount: usize,
    generation: u64,
}

impl Used {
    fn pool(&mut self, size: ResponseSize) -> &mut Pool {
        match size {
            ResponseSize::Usual => &mut self.usual,
            ResponseSize::Oversized => &mut self.oversized,
        }
    }

    fn take(&mut self, size: ResponseSize, amount: usize) -> Share {
        let pool = self.pool(size);
        pool.amount += amount;
        pool.changed = Some(Instant::now());
        Share { size, amount, generation: pool.generation }
    }

    fn release(&mut self, share: Share) {
        let pool = self.pool(share.size);
        if share.generation == pool.generation {
            pool.amount -= share.amount;
            pool.changed = Some(Instant::now());
        } else {
            pool.ignored -= share.amount;
        }
    }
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
        ResponseMemory {
            bytes_max,
            used: Mutex::default(),
            released: Condvar::new(),
            on_stall: OnceLock::new(),
            batch_bytes_max: BATCH_RESULT_BYTES_MIN,
        }
    }

    pub(crate) fn of(shares: MemoryShares) -> ResponseMemory {
        ResponseMemory {
            batch_bytes_max: shares.batch_result,
            ..ResponseMemory::new(shares.responses)
        }
    }

    /// Sets what is called while a read waits for responses that are not being read.
    pub(crate) fn on_stall(&self, report: impl Fn() + Send + Sync + 'static) {
        self.on_stall.get_or_init(|| Box::new(report));
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.used.lock().usual.amount >= self.bytes_max
    }

    /// Counts a complete response, whatever is free.
    pub(crate) fn count(self: &Arc<Self>, bytes: usize) -> ReservedMemory {
        let share = self.used.lock().take(ResponseSize::Usual, bytes);
        ReservedMemory { memory: self.clone(), share }
    }

    /// Counts a complete response if that leaves room for a long read, which may be waiting.
    pub(crate) fn try_count(self: &Arc<Self>, bytes: usize) -> Option<ReservedMemory> {
        let fits = self.used.lock().usual.amount + bytes + FIRST_BYTES <= self.bytes_max;
        fits.then(|| self.count(bytes))
    }

    /// Waits until a long read may start. `None` if that takes longer than `timeout`.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        size: ResponseSize,
        timeout: Duration,
    ) -> Option<ReservedMemory> {
        let (amount, max) = match size {
            ResponseSize::Usual => (FIRST_BYTES, self.bytes_max),
            ResponseSize::Oversized => (1, 1),
        };
        let mut used = self.used.lock();
        let must_wait = |used: &mut Used| used.pool(size).amount + amount > max;
        let waited = self.released.wait_while_for(&mut used, must_wait, timeout);
        (!waited.timed_out())
            .then(|| ReservedMemory { memory: self.clone(), share: used.take(size, amount) })
    }

    /// Stops counting the responses of this size if nothing has happened to them for `stall`.
    pub(crate) fn ignore_stalled(&self, size: ResponseSize, stall: Duration) {
        let mut used = self.used.lock();
        let pool = used.pool(size);
        if pool.changed.is_none_or(|changed| changed.elapsed() < stall) {
            return;
        }
        if let Some(report) = self.on_stall.get() {
            report();
        }
        if pool.ignored == 0 {
            *pool =
                Pool { generation: pool.generation + 1, ignored: pool.amount, ..Pool::default() };
            self.released.notify_all();
        }
    }
}

/// The memory of one response, until it is dropped.
pub(crate) struct ReservedMemory {
    memory: Arc<ResponseMemory>,
    share: Share,
}

impl ReservedMemory {
    pub(crate) fn batch_bytes_max(&self) -> usize {
        self.memory.batch_bytes_max
    }

    /// The response has grown to `bytes`. Returns false if that is too much beside the others.
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        if self.share.size == ResponseSize::Oversized || bytes <= self.share.amount {
            return true;
        }
        let bytes = bytes.next_multiple_of(STEP_BYTES);
        let mut used = self.memory.used.lock();
        let share = if used.usual.amount + bytes - self.share.amount <= self.memory.bytes_max {
            used.take(ResponseSize::Usual, bytes)
        } else if used.oversized.amount == 0 {
            self.memory.released.notify_all();
            used.take(ResponseSize::Oversized, 1)
        } else {
            return false;
        };
        used.release(std::mem::replace(&mut self.share, share));
        true
    }

    /// The response is complete and takes `bytes`.
    pub(crate) fn complete(&mut self, bytes: usize) {
        if self.share.size == ResponseSize::Usual {
            *self = self.memory.count(bytes);
        }
    }
}

impl Drop for ReservedMemory {
    fn drop(&mut self) {
        self.memory.used.lock().release(self.share);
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
    fn a_response_that_nobody_reads_stops_counting() {
        let memory = Arc::new(ResponseMemory::new(FIRST_BYTES));
        for size in [Usual, Oversized] {
            let unread = memory.reserve(size, Duration::ZERO).unwrap();
            memory.ignore_stalled(size, Duration::MAX);
            assert!(memory.reserve(size, Duration::ZERO).is_none());
            memory.ignore_stalled(size, Duration::ZERO);
            let _next = memory.reserve(size, Duration::ZERO).unwrap();
            memory.ignore_stalled(size, Duration::ZERO);
            drop(unread);
            assert!(memory.reserve(size, Duration::ZERO).is_none(), "the next one counts");
        }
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
