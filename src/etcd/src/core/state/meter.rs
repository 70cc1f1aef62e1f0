//! Reserves the memory of a result while it is built.
//!
//! The size of a result is not known in advance. So a request reserves each key before it keeps it,
//! and each page of a scan as it arrives. If there is no room, the attempt ends with
//! [`Error::NoMemory`] and without an effect. The request then waits, holding nothing, until it
//! gets more than it has needed so far, and starts again.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use futures::future::BoxFuture;

use super::limited_reader::{Read, ReadLimit};
use crate::core::error::{Error, Result, require};
use crate::core::store::Page;

/// The memory that one request has for its result.
pub trait ResultMemory: Send + Sync {
    /// Grows the reservation to `bytes`; it never shrinks. Returns false if that would need a wait.
    fn try_cover(&self, bytes: usize) -> bool;

    /// Releases the memory, and waits until it covers a result of `bytes`.
    fn wait_for(&self, bytes: usize) -> BoxFuture<'_, ()>;
}

/// `None` for the gateway's own requests, whose results are small and not counted.
pub(crate) type CallMemory = Option<Arc<dyn ResultMemory>>;

/// Waits before the next attempt of a request that has found no room for `needed` bytes. The
/// doubling limits the work of all failed attempts to about twice that of the last one. Returns the
/// bytes that are covered now.
pub(crate) async fn wait_for_more(memory: &CallMemory, needed: usize) -> usize {
    memory.as_ref().expect("it has refused").wait_for(2 * needed).await;
    2 * needed
}

/// What one attempt of a request holds.
struct Usage {
    memory: Arc<dyn ResultMemory>,
    kept_bytes: AtomicUsize,
    /// The part of the last page that was not kept, which shares its memory with the kept keys.
    page_bytes: AtomicUsize,
}

impl Usage {
    fn cover(&self) -> Result {
        let needed = self.kept_bytes.load(Relaxed) + self.page_bytes.load(Relaxed);
        require(self.memory.try_cover(needed), Error::NoMemory { needed })
    }
}

/// Limits and counts the results that are read from a view. Clones share their count.
#[derive(Clone)]
pub(crate) struct Meter {
    pub(crate) result_bytes_max: usize,
    usage: Option<Arc<Usage>>,
}

impl Meter {
    pub(crate) fn new(result_bytes_max: usize) -> Meter {
        Meter { result_bytes_max, usage: None }
    }

    /// Begins to count an attempt of a request.
    pub(crate) fn start(&mut self, memory: &CallMemory) {
        let unused = |memory| Usage { memory, kept_bytes: 0.into(), page_bytes: 0.into() };
        self.usage = memory.clone().map(unused).map(Arc::new);
    }

    /// Counts the pages of scans too. Returns `None` if this meter counts nothing.
    pub(super) fn limit_of_pages(&self) -> Option<Arc<dyn ReadLimit>> {
        Some(self.usage.clone()?)
    }

    /// Counts `bytes` more.
    pub(crate) fn keep(&self, bytes: usize) -> Result {
        let Some(usage) = &self.usage else { return Ok(()) };
        usage.kept_bytes.fetch_add(bytes, Relaxed);
        usage.page_bytes.store(usage.page_bytes.load(Relaxed).saturating_sub(bytes), Relaxed);
        usage.cover()
    }

    /// Stops counting `bytes` that were kept.
    pub(crate) fn discard(&self, bytes: usize) {
        if let Some(usage) = &self.usage {
            usage.kept_bytes.fetch_sub(bytes, Relaxed);
        }
    }

    /// Fails if `bytes` exceeds the limit for one result.
    pub(crate) fn check_size(&self, bytes: usize) -> Result {
        if bytes <= self.result_bytes_max {
            return Ok(());
        }
        let mib = self.result_bytes_max >> 20;
        Err(Error::Limit(format!(
            "the result exceeds {mib} MiB: read it with a limit, or as a stream"
        )))
    }
}

impl ReadLimit for Usage {
    fn scan<'a>(&'a self, read: Read<'a, Page>, _: u64) -> Read<'a, Page> {
        Box::pin(async move {
            let page = read.await?;
            self.page_bytes.store(page.bytes(), Relaxed);
            self.cover()?;
            Ok(page)
        })
    }
}
