//! Limits the pages and blobs that the reads of clients await from the stores at one time.
//!
//! Those pages share their connections with the gateway's own requests. Behind hundreds of them the
//! writer would wait for seconds, and leases would expire. So large scans wait in the gateway.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::Pair;
use futures::future::{BoxFuture, Either, select};
use tokio::sync::SemaphorePermit;

use super::tail::Tail;
use crate::core::state::limited_reader::{Read, ReadLimit};
use crate::core::state::view::View;
use crate::core::store::Page;

/// The window has room for this many of the largest pages.
const LARGEST_PAGES: u32 = 8;
/// A page is small, and never waits, if the window has room for more than this many.
const SMALL_PAGES: u32 = 512;
/// A page is often smaller than expected, but blobs never are. They count this many times, so that
/// the gateway's own requests wait no longer behind them than behind pages.
const BLOB_FACTOR: u64 = 2;
/// A scan leaves the window after this time, so that a region without a majority cannot fill it.
const STAY_MAX: Duration = Duration::from_secs(1);

impl Tail {
    /// Holds a permit during a read, but not for longer than [`STAY_MAX`].
    pub(crate) async fn hold_briefly<T>(
        &self,
        permit: Option<SemaphorePermit<'_>>,
        read: BoxFuture<'_, T>,
    ) -> T {
        let first = select(read, self.store.sleep(STAY_MAX)).await;
        drop(permit);
        match first {
            Either::Left((found, _)) => found,
            Either::Right(((), reading)) => reading.await,
        }
    }
}

impl View {
    /// Makes the scans of this view wait for room in the gateway's window.
    pub(crate) fn windowed(self, tail: &Arc<Tail>) -> View {
        let pair_bytes = AtomicU64::new(self.head.bytes / self.head.keys.max(1));
        self.limited(Arc::new(WindowLimit { tail: Arc::clone(tail), pair_bytes }))
    }
}

struct WindowLimit {
    tail: Arc<Tail>,
    /// The mean size of a pair in the last page, or before the first page that of all keys.
    pair_bytes: AtomicU64,
}

impl WindowLimit {
    fn expected_bytes(&self, values_max: u64) -> u64 {
        let largest_page_bytes = self.tail.limits.scan_window_bytes / LARGEST_PAGES;
        values_max.saturating_mul(self.pair_bytes.load(Relaxed)).min(largest_page_bytes.into())
    }

    /// Starts a read once the window has room for its response. A small one starts at once.
    async fn in_window<T>(&self, expected_bytes: u64, read: BoxFuture<'_, T>) -> T {
        let window_bytes = self.tail.limits.scan_window_bytes;
        let expected_bytes = u32::try_from(expected_bytes).unwrap_or(u32::MAX);
        let bytes = expected_bytes.min(window_bytes);
        if bytes < window_bytes / SMALL_PAGES {
            return read.await;
        }
        let room = self.tail.scan_window.acquire_many(bytes).await;
        self.tail.hold_briefly(room.ok(), read).await
    }
}

impl ReadLimit for WindowLimit {
    fn get<'a>(&'a self, read: Read<'a, Vec<Pair>>, known_bytes: usize) -> Read<'a, Vec<Pair>> {
        match known_bytes {
            0 => read,
            bytes => Box::pin(self.in_window(BLOB_FACTOR * bytes as u64, read)),
        }
    }

    fn scan<'a>(&'a self, read: Read<'a, Page>, values_max: u64) -> Read<'a, Page> {
        Box::pin(async move {
            let page = self.in_window(self.expected_bytes(values_max), read).await?;
            if let Some(mean) = page.bytes().checked_div(page.pairs.len()) {
                self.pair_bytes.store(mean as u64, Relaxed);
            }
            Ok(page)
        })
    }
}
