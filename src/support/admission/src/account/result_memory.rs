//! The memory of a result whose size is not known in advance.
//!
//! A handler *covers* its result: it reserves memory for the result while that grows. If there is
//! no room, the handler drops the result, waits for more memory than it has needed so far, and
//! starts again. So it holds nothing while it waits, and handlers cannot wait for each other in a
//! circle. Stores, gateways and the relay all work this way.

use parking_lot::Mutex;

use super::memory::{LARGE_BYTES, Reservation};

/// The memory of one result.
pub struct ResultMemory {
    state: Mutex<State>,
    /// A smaller result is always covered, and counts only once it is encoded.
    counted_bytes_min: usize,
    /// No larger result is covered.
    bytes_max: usize,
}

struct State {
    memory: Reservation,
    wanted_bytes: usize,
}

impl ResultMemory {
    /// Begins with `memory`, which may be empty. By default only a result of at least `LARGE_BYTES`
    /// needs a reservation, and there is no maximum size.
    pub fn new(memory: Reservation) -> ResultMemory {
        let state = Mutex::new(State { memory, wanted_bytes: 0 });
        ResultMemory { state, counted_bytes_min: LARGE_BYTES, bytes_max: usize::MAX }
    }

    /// Sets the size from which a result needs a reservation, and the size above which it is
    /// refused.
    pub fn with_bounds(self, counted_bytes_min: usize, bytes_max: usize) -> ResultMemory {
        ResultMemory { counted_bytes_min, bytes_max, ..self }
    }

    /// Grows to cover a result of `bytes`, unless that needs a wait. It never shrinks.
    pub fn try_cover(&self, bytes: usize) -> bool {
        let State { memory, wanted_bytes } = &mut *self.state.lock();
        *wanted_bytes = bytes.max(*wanted_bytes);
        if bytes > self.bytes_max {
            return false;
        }
        if bytes < self.counted_bytes_min {
            return true;
        }
        // The size is rounded up, so that most added rows need no update of the pool's counters.
        let step = if bytes < LARGE_BYTES { 1 } else { LARGE_BYTES };
        memory.try_grow_result(bytes.next_multiple_of(step))
    }

    /// The largest size that the result has asked for, whether or not it was covered.
    pub fn wanted_bytes(&self) -> usize {
        self.state.lock().wanted_bytes
    }

    /// Takes the reservation, unless it is empty. The next result begins anew.
    pub fn take(&self) -> Option<Reservation> {
        let State { memory, wanted_bytes } = &mut *self.state.lock();
        *wanted_bytes = 0;
        if memory.is_empty() {
            return None;
        }
        Some(std::mem::replace(memory, memory.another()))
    }

    /// Releases the memory of a dropped result, and only then waits for the new reservation.
    /// `granted` is the future that [`crate::Caller::reserve_result`] returns.
    pub async fn restart_with(&self, granted: impl Future<Output = Reservation>) {
        drop(self.take());
        let memory = granted.await;
        self.state.lock().memory = memory;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::account::traffic::tests::traffic;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn a_result_without_room_starts_again_when_another_is_sent() {
        let account = traffic().account.clone();
        let empty = || ResultMemory::new(account.memory.count(0));
        let first = empty();
        assert!(first.try_cover(99 * MIB), "one result may overdraw");

        let second = empty();
        assert!(second.try_cover(LARGE_BYTES - 1));
        assert!(second.take().is_none(), "a small result does not count");
        assert!(!second.try_cover(99 * MIB));
        assert_eq!(second.wanted_bytes(), 99 * MIB);
        assert!(second.restart_with(account.reserve_result(99 * MIB)).now_or_never().is_none());

        drop(first.take());
        second.restart_with(account.reserve_result(99 * MIB)).await;
        assert!(second.try_cover(99 * MIB));
        assert!(!empty().try_cover(99 * MIB));
    }

    #[tokio::test]
    async fn bounds_count_small_results_and_refuse_large_ones() {
        let memory = ResultMemory::new(traffic().account.memory.count(0)).with_bounds(1000, MIB);
        assert!(memory.try_cover(1000));
        assert!(!memory.try_cover(MIB + 1));
        assert_eq!(memory.wanted_bytes(), MIB + 1);
        // The reservation also covers the encoded copy.
        assert_eq!(memory.take().map(|reserved| reserved.bytes()), Some(2000));
    }
}
