//! Caches the prefixes that gateways have registered.
//!
//! Reading them takes two round trips. While writes follow each other, the prefixes are read again
//! in the background before they expire, so that only the first write waits for them.

use std::time::Duration;

use bytes::Bytes;
use client::Result;
use futures::FutureExt;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Cached prefixes expire at this age, and must be read again before the next write.
const AGE_MAX: Duration = Duration::from_secs(1);
/// If the cached prefixes are at least this old when they are used, a refresh starts.
const REFRESH_AGE: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct PrefixCache {
    prefixes: Vec<Bytes>,
    read_at: Option<Instant>,
    refresh: Option<Refresh>,
}

#[derive(Debug)]
struct Refresh {
    started_at: Instant,
    task: JoinHandle<Result<Vec<Bytes>>>,
}

impl PrefixCache {
    /// Replaces the cached prefixes. The result of a refresh that is under way is ignored, because
    /// it may be older.
    pub(super) fn set(&mut self, prefixes: Vec<Bytes>, read_at: Instant) {
        *self = PrefixCache { prefixes, read_at: Some(read_at), refresh: None };
    }

    pub(super) fn clear(&mut self) {
        *self = PrefixCache::default();
    }

    /// Returns the prefixes unless they have expired. Spawns `read` if a refresh is due.
    pub(super) fn current(
        &mut self,
        now: Instant,
        read: impl Future<Output = Result<Vec<Bytes>>> + Send + 'static,
    ) -> Option<&[Bytes]> {
        self.collect_refresh();
        let age = now - self.read_at?;
        if age >= AGE_MAX {
            return None;
        }
        if age >= REFRESH_AGE && self.refresh.is_none() {
            self.refresh = Some(Refresh { started_at: now, task: tokio::spawn(read) });
        }
        Some(&self.prefixes)
    }

    /// If refreshes fail, the prefixes expire, and the caller's own read reports the cause.
    fn collect_refresh(&mut self) {
        if let Some(finished) = self.refresh.take_if(|refresh| refresh.task.is_finished())
            && let Some(Ok(Ok(prefixes))) = finished.task.now_or_never()
        {
            self.set(prefixes, finished.started_at);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use client::Error;

    use super::*;

    fn only(prefix: &'static str) -> Vec<Bytes> {
        vec![prefix.into()]
    }

    fn cache_of_old_prefix(read_at: Instant) -> PrefixCache {
        let mut cache = PrefixCache::default();
        cache.set(only("old/"), read_at);
        cache
    }

    async fn await_refresh(cache: &PrefixCache) {
        while cache.refresh.as_ref().is_some_and(|refresh| !refresh.task.is_finished()) {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn steady_writes_never_wait_for_the_prefixes_and_learn_of_new_ones() {
        let start = Instant::now();
        let mut cache = cache_of_old_prefix(start);
        for write in 1..20 {
            let now = start + Duration::from_millis(300) * write;
            let expected = only(if write == 1 { "old/" } else { "new/" });
            assert_eq!(cache.current(now, ready(Ok(only("new/")))), Some(&expected[..]));
            await_refresh(&cache).await;
        }
    }

    #[tokio::test]
    async fn prefixes_expire_if_their_refresh_fails_or_hangs() {
        let failure = Error::Unreachable("no scheduler answers".to_owned());
        for read in [ready(Err(failure)).boxed(), pending().boxed()] {
            let start = Instant::now();
            let mut cache = cache_of_old_prefix(start);
            assert!(cache.current(start + REFRESH_AGE, read).is_some());
            tokio::task::yield_now().await;
            assert_eq!(cache.current(start + AGE_MAX, pending()), None);
        }
    }

    #[tokio::test]
    async fn the_result_of_a_refresh_ages_while_nothing_is_written() {
        let start = Instant::now();
        let mut cache = cache_of_old_prefix(start);
        cache.current(start + REFRESH_AGE, ready(Ok(only("old/"))));
        await_refresh(&cache).await;
        assert_eq!(cache.current(start + REFRESH_AGE + AGE_MAX, pending()), None);
    }

    #[tokio::test]
    async fn a_refresh_does_not_replace_a_later_reading() {
        let start = Instant::now();
        let now = start + REFRESH_AGE;
        let mut cache = cache_of_old_prefix(start);
        cache.current(now, ready(Ok(only("old/"))));
        cache.set(only("new/"), now);
        await_refresh(&cache).await;
        assert_eq!(cache.current(now, pending()), Some(&only("new/")[..]));
    }
}
