//! The memory of a result while a long read or a command builds it.

use admission::{LARGE_BYTES, Reservation};
use parking_lot::Mutex;
use txn::ReplyMemory;

/// A smaller result needs no more memory than its request has had.
pub(crate) const COUNTED_RESULT_BYTES_MIN: usize = 4 << 10;

pub(crate) struct ResultMemory {
    /// The reservation, and the largest size for which it was asked.
    state: Mutex<(Reservation, usize)>,
    /// No larger result gets memory.
    bytes_max: usize,
}

impl ResultMemory {
    pub(crate) fn new(memory: Reservation, bytes_max: usize) -> ResultMemory {
        ResultMemory { state: Mutex::new((memory, 0)), bytes_max }
    }

    pub(crate) fn wanted_bytes(&self) -> usize {
        self.state.lock().1
    }

    /// Takes the reservation, unless it is empty. The next result begins anew.
    pub(crate) fn take(&self) -> Option<Reservation> {
        let (memory, wanted_bytes) = &mut *self.state.lock();
        *wanted_bytes = 0;
        (!memory.is_empty()).then(|| std::mem::replace(memory, memory.another()))
    }
}

impl ReplyMemory for ResultMemory {
    fn grow_to(&self, bytes: usize) -> bool {
        let (memory, wanted_bytes) = &mut *self.state.lock();
        *wanted_bytes = bytes.max(*wanted_bytes);
        match bytes {
            _ if bytes > self.bytes_max => false,
            ..COUNTED_RESULT_BYTES_MIN => true,
            COUNTED_RESULT_BYTES_MIN..LARGE_BYTES => memory.try_grow_result(bytes),
            // Not every row changes the counters of the pool.
            _ => memory.try_grow_result(bytes.next_multiple_of(LARGE_BYTES)),
        }
    }
}
