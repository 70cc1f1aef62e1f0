//! Reads keys and ranges with their versions, one bounded page at a time.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{BatchGetRequest, GetRequest};

use super::Snapshot;
use crate::client::Client;
use crate::core::arguments::{check_bound, check_key};
use crate::error::{Error, Result};
use crate::key_range::KeyRange;
use crate::key_value::{Row, owned};
use crate::readers::ReaderKind;
use crate::region::scan::Scanner;
use crate::scan_options::ScanOptions;
use crate::timestamp::physical_ms;

/// A page ends with the row that exceeds this size.
const PAGE_BYTES: usize = 1 << 20;
/// A page also ends after this many reads, so that many empty ranges are answered in time.
const READS_MAX: usize = 256;
/// Keys are read in batches of this many, unless their values turn out to be large.
const BATCH_KEYS_MAX: usize = 1_024;
/// A batch is given up, and halved, once its answers exceed this size.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// What to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// One key.
    One(Bytes),
    /// The keys of a range.
    Range(KeyRange),
}

/// How to read a page.
#[derive(Clone, Copy, Debug)]
pub struct PageOptions {
    /// Most rows of the page.
    pub limit: usize,
    /// Read each range from its end.
    pub reverse: bool,
    /// Return empty values.
    pub keys_only: bool,
    /// A read of single keys fails with [`Error::TooLarge`] beyond this size.
    pub value_bytes_max: Option<u32>,
}

/// The first rows of what was to be read.
#[derive(Debug)]
pub struct RowPage {
    /// The rows in the order of the request.
    pub rows: Vec<Row>,
    /// What is left for the next page.
    pub rest: VecDeque<Keys>,
    options: PageOptions,
    bytes: usize,
}

impl RowPage {
    fn is_full(&self) -> bool {
        self.rows.len() >= self.options.limit || self.bytes >= PAGE_BYTES
    }

    fn push(&mut self, mut row: Row) {
        // The value of a single key has been read even if it is not wanted, so it counts.
        self.bytes += row.key.len() + row.value.len();
        if self.options.keys_only {
            row.value = Bytes::new();
        }
        self.rows.push(row);
    }

    /// The size of the keys and values that were read for it.
    pub fn size_bytes(&self) -> usize {
        self.bytes
    }
}

impl Client {
    /// Reads one page at a timestamp from [`Client::timestamp_or_now`]. Garbage collection waits
    /// for a minute for the next page.
    #[doc(hidden)]
    pub async fn read_page(
        &self,
        at: u64,
        keys: Vec<Keys>,
        options: PageOptions,
    ) -> Result<RowPage> {
        let mut snapshot = self.snapshot_for(ReaderKind::Transaction, at);
        snapshot.checks_breaks = true;
        snapshot.value_bytes_max = options.value_bytes_max;
        snapshot.last_deadline = Some(self.deadline());
        let page = snapshot.read_page(keys, options).await?;
        let now = self.latest_timestamp().map_or(at, |latest| latest.value);
        let age_ms = physical_ms(now).saturating_sub(physical_ms(at));
        self.shared.readers.linger(at, Duration::from_millis(age_ms));
        Ok(page)
    }
}

impl Snapshot {
    /// Reads a key with its version, for a [condition](crate::database::Writes::if_version).
    pub async fn get_row(&self, key: impl AsRef<[u8]>) -> Result<Option<Row>> {
        let key = owned(key);
        check_key(&key)?;
        self.row(key).await
    }

    async fn row(&self, key: Bytes) -> Result<Option<Row>> {
        let version = self.timestamp();
        let get = GetRequest { context: None, key: key.clone(), version, need_commit_ts: true };
        let answer = self.read_key(get).await?;
        Ok((!answer.not_found).then(|| Row { key, value: answer.value, version: answer.commit_ts }))
    }

    async fn read_page(&self, keys: Vec<Keys>, options: PageOptions) -> Result<RowPage> {
        for keys in &keys {
            match keys {
                Keys::One(key) => check_key(key)?,
                Keys::Range(range) => check_bound(&range.start).and(check_bound(&range.end))?,
            }
        }
        let mut page = RowPage { rows: Vec::new(), rest: keys.into(), options, bytes: 0 };
        let mut batch_keys = BATCH_KEYS_MAX;
        for _ in 0..READS_MAX {
            let single = |keys: &Keys| match keys {
                Keys::One(key) => Some(key.clone()),
                Keys::Range(_) => None,
            };
            let wanted = batch_keys.min(options.limit - page.rows.len());
            let batch = Vec::from_iter(page.rest.iter().map_while(single).take(wanted));
            match (page.rest.front().cloned(), &batch[..]) {
                (None, _) => break,
                (Some(Keys::Range(range)), _) => Box::pin(self.add_range(&mut page, range)).await?,
                (Some(Keys::One(key)), [_]) => {
                    self.row(key).await?.into_iter().for_each(|row| page.push(row));
                    page.rest.pop_front();
                }
                (Some(Keys::One(_)), _) => {
                    if !Box::pin(self.add_batch(&mut page, &batch)).await? {
                        batch_keys = batch.len().div_ceil(8);
                    }
                }
            }
            if page.is_full() {
                break;
            }
        }
        Ok(page)
    }

    /// Reads the first keys of the page's rest. Returns false if their values are too large.
    async fn add_batch(&self, page: &mut RowPage, keys: &[Bytes]) -> Result<bool> {
        let batch =
            BatchGetRequest { keys: keys.to_vec(), need_commit_ts: true, ..Default::default() };
        let found = match self.read_keys(batch, Some(BATCH_BYTES_MAX)).await {
            Err(Error::TooLarge { .. }) if self.value_bytes_max.is_none() => return Ok(false),
            found => found?,
        };
        for key in keys {
            if page.is_full() {
                break;
            }
            if let Some((value, version)) = found.get(key).cloned() {
                page.push(Row { key: key.clone(), value, version });
            }
            page.rest.pop_front();
        }
        Ok(true)
    }

    /// Reads the range that begins the page's rest, until the page is full.
    async fn add_range(&self, page: &mut RowPage, mut range: KeyRange) -> Result<()> {
        let PageOptions { limit, reverse, keys_only, .. } = page.options;
        // One more row tells whether the range has a rest, which mostly saves the caller a call.
        let wanted = u32::try_from(limit - page.rows.len() + 1).unwrap_or(u32::MAX);
        let limit = Some(wanted.into());
        let options = ScanOptions { limit, reverse, keys_only, ..range.clone().into() };
        let mut pages = self.pages(&options);
        pages.needs_versions = true;
        let mut scanner = Scanner::new(pages, options);
        scanner.expect_pairs(wanted);
        while let Some(scanned) = scanner.next_page().await? {
            for ((key, value), version) in scanned.pairs.into_iter().zip(scanned.stamps) {
                let row = Row { key, value, version };
                if page.is_full() {
                    match (reverse, page.rows.last()) {
                        (true, Some(last)) => range.end = last.key.clone(),
                        _ => range.start = row.key,
                    }
                    page.rest[0] = Keys::Range(range);
                    return Ok(());
                }
                page.push(row);
            }
        }
        page.rest.pop_front();
        Ok(())
    }
}
