//! The engine as a store loop sees it: counts the values that it reads, so that reading can take
//! time.

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Counters, Engine, Result, Snapshot, WriteBatch};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug)]
pub struct CountingEngine {
    inner: Arc<MemEngine>,
    reads: Arc<AtomicU64>,
}

impl CountingEngine {
    /// Adds every value read from `inner` to `reads`.
    pub fn new(inner: Arc<MemEngine>, reads: Arc<AtomicU64>) -> CountingEngine {
        CountingEngine { inner, reads }
    }
}

impl Engine for CountingEngine {
    fn write(&self, batch: &WriteBatch) -> Result<()> {
        self.inner.write(batch)
    }

    fn sync(&self) -> Result<()> {
        self.inner.sync()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.inner.get(cf, key)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.inner.snapshot()
    }

    fn ingest(
        &self,
        cf: Cf,
        sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>,
    ) -> Result<()> {
        self.inner.ingest(cf, sorted)
    }

    fn approximate_size_bytes(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        self.inner.approximate_size_bytes(cf, start, end)
    }

    fn counters(&self) -> Counters {
        self.inner.counters()
    }
}
