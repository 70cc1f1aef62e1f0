//! A watch of raw data, which have no history: it scans its range again, and compares.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;

use super::feed::until_multiple;
use super::wakeups::Wakeups;
use crate::client::Client;
use crate::core::Instant;
use crate::error::{Error, Result};
use crate::key_range::KeyRange;
use crate::{RawCf, ScanOptions};

const KEYS_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;
/// The pause after a scan is at most this for the request, for each key, and for each KiB.
const PAUSE_PER_SCAN: Duration = Duration::from_millis(10);
const PAUSE_PER_KEY_OR_KIB: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The interval of the scans without a write.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest wait for an expiry. The clock of the store decides, which may be behind.
const EXPIRY_WAIT_MIN: Duration = Duration::from_millis(500);

impl Client {
    /// Watches the newest state of up to 10,000 raw keys with up to 64 MiB.
    pub(crate) fn watch_raw(&self, range: KeyRange) -> RawWatch {
        let wakeups = Wakeups::new(self, &range, true);
        let now = self.now();
        RawWatch { client: self.clone(), range, wakeups, state: None, next_scan: Some((now, now)) }
    }
}

/// Delivers the newest values of raw keys. It may skip values in between, but never the last one.
pub(crate) struct RawWatch {
    client: Client,
    range: KeyRange,
    wakeups: Wakeups,
    /// The pairs as they were delivered; `None` before the first delivery.
    state: Option<BTreeMap<Bytes, Bytes>>,
    /// The earliest and the latest time of the next scan; `None` while a scan is due.
    next_scan: Option<(Instant, Instant)>,
}

impl RawWatch {
    /// The first call returns all pairs of the range. Later calls wait for a difference, and return
    /// the keys that have changed, with `None` for those that were deleted or have expired. Keys
    /// are in ascending order. Dropping the future loses nothing.
    ///
    /// # Errors
    /// After a [retryable](Error::is_retryable) error the next call goes on. A range that has grown
    /// too large is [`Error::Refused`].
    pub(crate) async fn next(&mut self) -> Result<Vec<(Bytes, Option<Bytes>)>> {
        loop {
            if let Some((earliest, latest)) = self.next_scan {
                self.wakeups.wait(earliest, latest).await;
                self.next_scan = None;
            }
            let new = Box::pin(self.scan()).await?;
            let old = self.state.take();
            let gone = old.iter().flat_map(BTreeMap::keys).filter(|key| !new.contains_key(*key));
            let mut changes: Vec<_> = gone.map(|key| (key.clone(), None)).collect();
            let differs = |key, value| old.as_ref().and_then(|old| old.get(key)) != Some(value);
            let changed = new.iter().filter(|(key, value)| differs(*key, *value));
            changes.extend(changed.map(|(key, value)| (key.clone(), Some(value.clone()))));
            changes.sort_unstable();
            self.state = Some(new);
            if old.is_none() || !changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    /// Reads the range, and plans the next scan.
    async fn scan(&mut self) -> Result<BTreeMap<Bytes, Bytes>> {
        let began = self.client.now();
        let KeyRange { start, end } = self.range.clone();
        let mut pages = self.client.scan_entries(RawCf::Default, ScanOptions::range(start, end));
        let mut pairs = BTreeMap::new();
        let mut bytes = 0;
        let mut first_expiry_ms = u64::MAX;
        while let Some(page) = pages.next_page().await? {
            for entry in page {
                bytes += entry.key.len() + entry.value.len();
                if entry.expires_at_ms > 0 {
                    first_expiry_ms = first_expiry_ms.min(entry.expires_at_ms);
                }
                pairs.insert(entry.key, entry.value);
            }
            if pairs.len() > KEYS_MAX || bytes > BYTES_MAX {
                return Err(Error::Refused(format!(
                    "a watch of raw data is limited to {KEYS_MAX} keys and {} MiB: watch fewer \
                     keys, or use transactional data",
                    BYTES_MAX >> 20
                )));
            }
        }
        let now = self.client.now();
        let clock_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let expiry = Duration::from_millis(first_expiry_ms.saturating_sub(clock_ms) + 1);
        let idle = until_multiple(clock_ms, IDLE_INTERVAL).min(expiry.max(EXPIRY_WAIT_MIN));
        // A range that is written all the time is scanned for about a fifth of the time. The
        // round trip to a distant store is no work, so the size of the range limits the pause too.
        let size = (pairs.len() + (bytes >> 10)) as u32;
        let pause_by_size = PAUSE_PER_SCAN + PAUSE_PER_KEY_OR_KIB * size;
        let pause = (now.since(began) * 4).min(pause_by_size).min(PAUSE_MAX);
        self.next_scan = Some((now + pause, now + idle));
        Ok(pairs)
    }
}
