//! Memory for results that is often short, so that reads and writes have to start again.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use etcd::api::{Answer, KeyValue};
use etcd::core::ResultMemory;
use futures::future::BoxFuture;
use prost::Message;

pub(super) struct ScarceMemory {
    /// A larger result has to wait.
    free_bytes: AtomicUsize,
    covered_bytes: AtomicUsize,
}

impl ScarceMemory {
    pub(super) fn new(free_bytes: usize) -> Arc<ScarceMemory> {
        Arc::new(ScarceMemory { free_bytes: free_bytes.into(), covered_bytes: 0.into() })
    }

    pub(super) fn covers(&self, answer: &Answer) -> bool {
        listed_bytes(answer) <= self.covered_bytes.load(Relaxed)
    }
}

/// The size of all lists of keys in an answer.
fn listed_bytes(answer: &Answer) -> usize {
    match answer {
        Answer::Range(range) => range.kvs.iter().map(KeyValue::encoded_len).sum(),
        Answer::Delete(delete) => delete.prev_kvs.iter().map(KeyValue::encoded_len).sum(),
        Answer::Txn(txn) => {
            txn.responses.iter().flat_map(|own| &own.answer).map(listed_bytes).sum()
        }
        Answer::Put(_) => 0,
    }
}

impl ResultMemory for ScarceMemory {
    fn try_cover(&self, bytes: usize) -> bool {
        let fits = bytes <= self.free_bytes.load(Relaxed);
        if fits {
            self.covered_bytes.fetch_max(bytes, Relaxed);
        }
        fits
    }

    fn wait_for(&self, bytes: usize) -> BoxFuture<'_, ()> {
        self.free_bytes.store(bytes, Relaxed);
        self.covered_bytes.store(bytes, Relaxed);
        Box::pin(async {})
    }
}
