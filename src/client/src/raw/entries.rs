//! Raw values with their expiry: scans and writes of any column family, for copying data, and the
//! forms of compare-and-swap that delete a key or keep the time at which its value expires.

use bytes::Bytes;
use proto::flotillapb::{HistoryRequest, RawCf};
use proto::keys::successor;

use super::scan::RawPages;
use crate::client::Client;
use crate::core::arguments::{check_bound, check_key, check_value};
use crate::core::raw_extension::{RawExtension, SwapTimes};
use crate::core::{Pair, RawWrite, Reply, Request, WriteMode};
use crate::error::{Error, Result};
use crate::region::scan::Scanner;
use crate::scan_options::ScanOptions;

/// A key with its value and expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key as it is stored: that of a client of API version 2 is encoded.
    pub key: Bytes,
    /// The value, which may be empty.
    pub value: Bytes,
    /// The time of expiry in milliseconds since 1970; 0 if the value does not expire.
    pub expires_at_ms: u64,
}

impl Entry {
    /// The put that writes this entry at `now_ms`; `None` if it has expired.
    fn put(&self, now_ms: u64) -> Option<RawWrite> {
        let ttl_seconds = self.expires_at_ms.saturating_sub(now_ms).div_ceil(1000);
        let key = self.key.clone();
        let value = self.value.clone();
        let is_alive = self.expires_at_ms == 0 || ttl_seconds > 0;
        is_alive.then_some(RawWrite::PutFor { key, value, ttl_seconds })
    }
}

/// A running scan over one raw column family. The time budget of the client applies to each page.
#[derive(Debug)]
pub struct EntryScanner(Scanner<RawPages>);

impl Client {
    /// Scans any raw column family, with the expiry of each value.
    pub fn scan_entries(&self, cf: RawCf, options: ScanOptions) -> EntryScanner {
        let pages = RawPages { client: self.clone(), extension: Some(RawExtension::new(cf)) };
        EntryScanner(Scanner::new(pages, options))
    }

    /// Writes the entries that have not expired by the cluster's time, and returns their number.
    /// The time that each has left is rounded up to seconds. Atomic per region and message. A key
    /// may be empty, because TiKV's clients can write an empty key.
    pub async fn put_entries(&self, cf: RawCf, entries: &[Entry]) -> Result<usize> {
        entries
            .iter()
            .try_for_each(|entry| check_bound(&entry.key).and(check_value(&entry.value)))?;
        let now_ms = match entries.iter().any(|entry| entry.expires_at_ms > 0) {
            true => self.history(HistoryRequest::default()).await?.wall_ms,
            false => 0,
        };
        let puts: Vec<RawWrite> = entries.iter().filter_map(|entry| entry.put(now_ms)).collect();
        let count = puts.len();
        if count > 0 {
            self.write_to(cf, puts).await?;
        }
        Ok(count)
    }

    /// Removes keys of any raw column family. A key may be empty.
    pub async fn delete_keys(&self, cf: RawCf, keys: &[Bytes]) -> Result<()> {
        keys.iter().try_for_each(|key| check_bound(key))?;
        if keys.is_empty() {
            return Ok(());
        }
        self.write_to(cf, keys.iter().cloned().map(|key| RawWrite::Delete { key }).collect()).await
    }

    /// Removes the keys in [start, end) of any raw column family; an empty `end` is +inf.
    pub async fn delete_entries(&self, cf: RawCf, start: Bytes, end: Bytes) -> Result<()> {
        check_bound(&start).and(check_bound(&end))?;
        if !end.is_empty() && start >= end {
            return Ok(());
        }
        self.write_to(cf, vec![RawWrite::DeleteRange { start, end }]).await
    }

    async fn write_to(&self, cf: RawCf, mutations: Vec<RawWrite>) -> Result<()> {
        let client = self.with_write_mode(WriteMode::ExactlyOnce);
        client.run_batch(Request::Write(mutations), Some(RawExtension::new(cf))).await.map(drop)
    }

    /// Removes a key if its value is `expected`. Returns whether it was removed, and the previous
    /// value. Applied exactly once in any write mode.
    #[doc(hidden)]
    pub async fn compare_and_delete(
        &self,
        key: impl Into<Bytes>,
        expected: Bytes,
    ) -> Result<(bool, Option<Bytes>)> {
        // A value that has expired is invisible at once, and the store removes it.
        let times = SwapTimes { compared_at_ms: 0, expires_at_ms: Some(0) };
        self.swap(key.into(), expected, Bytes::new(), times).await
    }

    /// Reads the value of a key together with its expiry.
    #[doc(hidden)]
    pub async fn get_entry(&self, key: impl Into<Bytes>) -> Result<Option<Entry>> {
        let key = key.into();
        check_key(&key)?;
        let range = ScanOptions::range(key.clone(), successor(&key));
        let mut scanner =
            self.scan_entries(self.shared.raw_cf, ScanOptions { limit: Some(1), ..range });
        Ok(scanner.next_page().await?.and_then(|mut page| page.pop()))
    }

    /// Sets a value with the expiry of `entry`, if the key still has the value and the expiry of
    /// `entry`. Returns whether it was set. Applied exactly once in any write mode.
    #[doc(hidden)]
    pub async fn replace_entry(&self, entry: Entry, value: impl Into<Bytes>) -> Result<bool> {
        let expires_at_ms = (entry.expires_at_ms > 0).then_some(entry.expires_at_ms);
        let compared_at_ms = expires_at_ms.map_or(u64::MAX, |at_ms| at_ms - 1);
        let times = SwapTimes { compared_at_ms, expires_at_ms };
        Ok(self.swap(entry.key, entry.value, value.into(), times).await?.0)
    }

    async fn swap(
        &self,
        key: Bytes,
        expected: Bytes,
        value: Bytes,
        times: SwapTimes,
    ) -> Result<(bool, Option<Bytes>)> {
        check_key(&key).and(check_value(&expected)).and(check_value(&value))?;
        let swap =
            RawWrite::CompareAndSwap { key, expected: Some(expected), value, ttl_seconds: 0 };
        let extension = Some(RawExtension::for_swap(self.shared.raw_cf, times));
        match self.call_for_key(Request::Write(vec![swap]), extension, self.deadline()).await? {
            Reply::Swapped { swapped, previous } => Ok((swapped, previous)),
            other => Err(other.unexpected()),
        }
    }
}

impl EntryScanner {
    /// Reads the next entries in scan order; `None` at the end. The list is never empty.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Entry>>> {
        let page = self.0.next_page().await?;
        page.map(|page| with_expiries(page.pairs, page.stamps)).transpose()
    }
}

/// Joins the pairs of a scan with their expiries.
pub(crate) fn with_expiries(pairs: Vec<Pair>, expiries: Vec<u64>) -> Result<Vec<Entry>> {
    if expiries.len() != pairs.len() {
        let counts = format!("{} pairs with {} expiries", pairs.len(), expiries.len());
        return Err(Error::Malformed(counts));
    }
    let entry = |((key, value), expires_at_ms)| Entry { key, value, expires_at_ms };
    Ok(pairs.into_iter().zip(expiries).map(entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_without_its_expiries_is_malformed() {
        let joined = with_expiries(vec![("k".into(), "v".into())], Vec::new());
        assert_eq!(joined, Err(Error::Malformed("1 pairs with 0 expiries".to_owned())));
    }

    #[test]
    fn a_value_that_expires_is_never_written_without_a_limit() {
        let ttl =
            |expires_at_ms| match (Entry { key: "k".into(), value: "v".into(), expires_at_ms })
                .put(5_000)?
            {
                RawWrite::PutFor { ttl_seconds, .. } => Some(ttl_seconds),
                other => panic!("{other:?}"),
            };
        let ttls = [0, 4_999, 5_000, 5_001, 6_001].map(ttl);
        assert_eq!(ttls, [Some(0), None, None, Some(1), Some(2)]);
    }
}
