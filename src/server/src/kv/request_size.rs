//! Sizes of the commands of a stream, to limit what its unanswered requests hold in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use prost::Message;
use proto::tikvpb::batch_commands_request::request::Cmd;

/// Smaller requests are limited by their number alone.
const LARGE_BYTES: usize = 64 << 10;

/// The size of the large requests of all streams that are not answered yet.
pub(crate) struct RequestMemory {
    bytes: AtomicUsize,
    bytes_max: usize,
}

impl RequestMemory {
    pub(crate) fn new(bytes_max: usize) -> RequestMemory {
        RequestMemory { bytes: AtomicUsize::new(0), bytes_max }
    }
}

/// The large requests of one stream that are not answered yet.
pub(crate) struct LargeRequests {
    store: Arc<RequestMemory>,
    by_id: BTreeMap<u64, usize>,
}

impl LargeRequests {
    pub(crate) fn new(store: Arc<RequestMemory>) -> LargeRequests {
        LargeRequests { store, by_id: BTreeMap::new() }
    }

    /// Whether the stream must wait for a response. It never waits for other streams.
    pub(crate) fn is_full(&self) -> bool {
        !self.by_id.is_empty() && self.store.bytes.load(Ordering::Relaxed) >= self.store.bytes_max
    }

    pub(crate) fn bytes(&self) -> usize {
        self.by_id.values().sum()
    }

    pub(crate) fn add(&mut self, id: u64, cmd: &Cmd) {
        let bytes = write_bytes(cmd);
        if bytes >= LARGE_BYTES {
            self.store.bytes.fetch_add(bytes, Ordering::Relaxed);
            // A client that uses an id twice gets two responses under it.
            *self.by_id.entry(id).or_default() += bytes;
        }
    }

    pub(crate) fn answered(&mut self, ids: &[u64]) {
        if self.by_id.is_empty() {
            return;
        }
        for id in ids {
            self.store.bytes.fetch_sub(self.by_id.remove(id).unwrap_or(0), Ordering::Relaxed);
        }
    }
}

impl Drop for LargeRequests {
    fn drop(&mut self) {
        self.store.bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}

/// Bytes of a write, without its short fields. Reads are small.
fn write_bytes(cmd: &Cmd) -> usize {
    match cmd {
        Cmd::RawPut(put) => put.value.len(),
        Cmd::RawBatchPut(put) => put.encoded_len(),
        Cmd::Prewrite(prewrite) => prewrite.encoded_len(),
        Cmd::Write(write) => write.encoded_len(),
        Cmd::Append(append) => append.value.len(),
        Cmd::CompareAndSwap(swap) => swap.value.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use proto::kvrpcpb::RawPutRequest;

    use super::*;

    #[test]
    fn only_large_requests_are_counted_until_they_are_answered() {
        let store = Arc::new(RequestMemory::new(2 * LARGE_BYTES));
        let [mut requests, mut others] = [(); 2].map(|()| LargeRequests::new(store.clone()));
        let bytes = || store.bytes.load(Ordering::Relaxed);
        let put = |bytes: usize| {
            Cmd::RawPut(RawPutRequest { value: vec![0; bytes].into(), ..Default::default() })
        };
        for (id, bytes) in [(1, LARGE_BYTES), (2, 10), (3, 2 * LARGE_BYTES), (3, LARGE_BYTES)] {
            requests.add(id, &put(bytes));
        }
        assert_eq!(bytes(), 4 * LARGE_BYTES);
        assert!(requests.is_full() && !others.is_full());
        others.add(1, &put(LARGE_BYTES));
        assert!(others.is_full());
        drop(others);
        requests.answered(&[2, 3]);
        assert_eq!(bytes(), LARGE_BYTES);
        requests.answered(&[3, 1]);
        assert_eq!(bytes(), 0);
    }
}
