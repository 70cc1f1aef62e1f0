//! A pool of memory that callers share.
//!
//! A caller may hold a fraction of what the others leave. So one alone can use most of the pool,
//! and there is always a rest for the next one. Its large messages never stop its small ones, even
//! if other callers have reduced its share since they began.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// What a caller gets even of a full pool: enough for a few small calls.
const GUARANTEED_BYTES: usize = 128 << 10;
/// A message of this size is large.
pub(super) const LARGE_BYTES: usize = 64 << 10;
/// What the largest message leaves of a share, for the other calls of its caller.
const HEADROOM_BYTES: usize = 8 << 20;

/// The memory that a server has for calls.
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimits {
    pub(super) pool_bytes: usize,
    /// Of a message that is held whole.
    pub(super) message_bytes_max: usize,
    /// Of one that is passed on field by field.
    pub(super) split_bytes_max: usize,
}

impl MemoryLimits {
    /// The limit of a message that is held whole is lowered to what one caller can hold.
    pub fn new(pool_bytes: usize, message_bytes_max: usize) -> MemoryLimits {
        let fitting = Fraction::Large.of(pool_bytes).saturating_sub(HEADROOM_BYTES);
        MemoryLimits {
            pool_bytes,
            message_bytes_max: message_bytes_max.min(fitting),
            split_bytes_max: message_bytes_max,
        }
    }

    /// Memory of one message, with its copies and its decoded form.
    pub(super) fn decoded_bytes_max(self) -> usize {
        Fraction::Large.of(self.pool_bytes)
    }
}

impl Default for MemoryLimits {
    /// Those of a scheduler.
    fn default() -> MemoryLimits {
        MemoryLimits::new(192 << 20, 4 << 20)
    }
}

/// How much a caller may hold of what the others leave, in eighths.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fraction {
    /// To begin a large message.
    Large = 6,
    /// For all else, so that a bulk load does not stop the small requests of its caller.
    Small = 7,
}

impl Fraction {
    fn of(self, bytes: usize) -> usize {
        bytes / 8 * self as usize
    }
}

pub(super) struct Pool {
    bytes_max: usize,
    used: AtomicUsize,
}

impl Pool {
    pub(super) fn new(bytes_max: usize) -> Arc<Pool> {
        Arc::new(Pool { bytes_max, used: 0.into() })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(super) fn share(self: &Arc<Pool>) -> Arc<Share> {
        Arc::new(Share { pool: self.clone(), used: 0.into(), large: 0.into() })
    }
}

/// What one caller holds of a pool.
pub(super) struct Share {
    pool: Arc<Pool>,
    used: AtomicUsize,
    /// The part of `used` that was reserved with [`Fraction::Large`].
    large: AtomicUsize,
}

impl Share {
    /// The most that a caller can reserve.
    pub(super) fn bytes_max(&self) -> usize {
        Fraction::Small.of(self.pool.bytes_max)
    }

    /// Counts memory that is allocated already, whatever is free.
    pub(super) fn count(self: &Arc<Share>, bytes: usize) -> Reservation {
        let mut reservation = Reservation { share: self.clone(), bytes: 0, large: 0 };
        reservation.resize(bytes);
        reservation
    }

    pub(super) fn is_used_up(&self) -> bool {
        !self.fits(0, self.pool.used(), Fraction::Large)
    }

    fn fits(&self, more: usize, total: usize, fraction: Fraction) -> bool {
        let own = self.used.load(Relaxed);
        let left = self.pool.bytes_max.saturating_sub(total.saturating_sub(own));
        if own + more <= fraction.of(left).max(GUARANTEED_BYTES) {
            return true;
        }
        let large = self.large.load(Relaxed).min(own);
        fraction == Fraction::Small
            && own - large + more <= (left.saturating_sub(large) / 2).max(GUARANTEED_BYTES)
    }
}

/// Memory that counts for a caller until this is dropped.
pub struct Reservation {
    share: Arc<Share>,
    bytes: usize,
    large: usize,
}

impl Reservation {
    pub(super) fn share(&self) -> &Arc<Share> {
        &self.share
    }

    /// Takes over another reservation of the same share.
    pub(super) fn merge(&mut self, mut other: Reservation) {
        self.bytes += std::mem::take(&mut other.bytes);
        self.large += std::mem::take(&mut other.large);
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts `bytes` from now on, whatever is free.
    pub fn resize(&mut self, bytes: usize) {
        if bytes < self.large {
            self.share.large.fetch_sub(std::mem::replace(&mut self.large, bytes) - bytes, Relaxed);
        }
        if bytes != self.bytes {
            // Atomic additions wrap too.
            let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
            self.share.used.fetch_add(change, Relaxed);
            self.share.pool.used.fetch_add(change, Relaxed);
        }
    }

    /// A new reservation to replace this one, whatever is free.
    pub(super) fn enlarged(&self, more: usize) -> Reservation {
        self.share.count(self.bytes + more)
    }

    pub(super) fn try_add(&mut self, more: usize, fraction: Fraction) -> bool {
        let Share { pool, used, large } = &*self.share;
        loop {
            let total = pool.used();
            if !self.share.fits(more, total, fraction) {
                return false;
            }
            if pool.used.compare_exchange_weak(total, total + more, Relaxed, Relaxed).is_ok() {
                used.fetch_add(more, Relaxed);
                self.bytes += more;
                if fraction == Fraction::Large {
                    large.fetch_add(more, Relaxed);
                    self.large += more;
                }
                return true;
            }
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_leaves_a_rest_for_the_next() {
        let pool = Pool::new(64 << 20);
        let take_all = |fraction| {
            let mut held = pool.share().count(0);
            while held.try_add(1 << 20, fraction) {}
            held
        };
        assert_eq!(take_all(Fraction::Small).bytes() >> 20, 56);
        let held = [Fraction::Large; 3].map(take_all);
        assert_eq!(held.map(|held| held.bytes() >> 20), [48, 12, 3]);
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn bulk_loads_of_two_callers_do_not_stop_the_small_calls_of_the_first() {
        let pool = Pool::new(64 << 20);
        let (mut first, mut second) = (pool.share().count(0), pool.share().count(0));
        assert!(first.try_add(48 << 20, Fraction::Large));
        assert!(second.try_add(12 << 20, Fraction::Large));
        assert!(first.try_add(2 << 20, Fraction::Small) && !first.try_add(1, Fraction::Small));
        first.resize(0);
        assert_eq!(first.share.large.load(Relaxed), 0);
    }

    #[test]
    fn a_full_pool_admits_small_calls_of_another_caller() {
        let pool = Pool::new(1 << 20);
        let (mut first, mut second) = (pool.share().count(2 << 20), pool.share().count(0));
        assert!(!first.try_add(1, Fraction::Small));
        assert!(second.try_add(GUARANTEED_BYTES, Fraction::Small));
        assert!(!second.try_add(1, Fraction::Small));
    }
}
