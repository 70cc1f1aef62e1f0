//! All that the core needs from outside: transactions with snapshot isolation, the record of
//! breaks in history, and time.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::timestamp::LOGICAL_BITS;
use client::{Pair, ScanOptions};
use futures::future::BoxFuture;
use proto::flotillapb::HistoryBreaks;

use super::error::{Error, Result};
use super::keys::successor;

/// A key with its new value; `None` deletes it.
pub type Row = (Bytes, Option<Bytes>);

/// A scan asks for twice as many pairs with each page, up to this number.
const PAGE_PAIRS_MAX: u64 = 8192;
/// The first page of a scan whose length is unknown.
pub(crate) const PAGE_PAIRS_FIRST: u64 = 256;

/// The disk space that a commit may use. Each kind includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// The space for new data.
    Free,
    /// The reserve that stores keep for deletions.
    Reserve,
    /// The part of the reserve that is left when deletions are refused.
    LastReserve,
}

/// The commit of a record.
#[derive(Debug)]
pub struct Append {
    /// The first pair is the primary key, and must not exist.
    pub pairs: Vec<Pair>,
    /// No other record has this start timestamp.
    pub start_ts: u64,
    /// The time since that timestamp was asked for.
    pub age: Duration,
    /// The commit may have any timestamp from this one on. With `None` it gets a new one.
    pub commit_ts_min: Option<u64>,
    pub space: Space,
}

pub trait Store: Send + Sync {
    /// The transaction sees every commit that was acknowledged or seen before this call.
    fn begin(&self) -> BoxFuture<'_, Result<Arc<dyn Transaction>>>;

    /// Allocates consecutive timestamps.
    fn reserve_timestamps(&self) -> BoxFuture<'_, Result<Range<u64>>>;

    /// Fails like [`Transaction::commit`], or because the first key exists. Returns the commit
    /// timestamp.
    fn append(&self, append: Append) -> BoxFuture<'_, Result<u64>>;

    /// Reads the newest committed versions, without a timestamp and past all locks. Of a commit
    /// with two phases it may see only the primary key.
    fn get_newest(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>>;

    /// Like [`Store::get_newest`], for the first pairs of a range.
    fn scan_newest(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>>;

    /// The record of breaks, with all that were opened before the last timestamp or heartbeat.
    fn breaks(&self) -> BoxFuture<'_, Result<Arc<HistoryBreaks>>>;

    /// When the last heartbeat that the scheduler has answered was sent; zero if there is none.
    fn last_heartbeat(&self) -> Duration;

    /// The time for which the cluster keeps old versions; zero if it is unknown.
    fn version_life(&self) -> BoxFuture<'_, Duration>;

    /// The prefix of the gateway's keys in the cluster.
    fn prefix(&self) -> Bytes;

    fn cluster_id(&self) -> u64;

    /// The address of the store that has led the end of the log at the last request, if known.
    fn log_leader(&self) -> Option<String>;

    /// Whether the stores accept new data. It writes nothing, and takes any timestamp at which
    /// nothing is committed.
    fn has_space(&self, timestamp: u64) -> BoxFuture<'_, Result<bool>>;

    /// The time by a monotonic clock of this process.
    fn now(&self) -> Duration;

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()>;
}

/// Keys are relative to the gateway's prefix.
pub trait Transaction: Send + Sync {
    fn timestamp(&self) -> u64;

    /// Returns the keys that exist, with their values.
    fn get(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>>;

    /// Like [`Transaction::get`], for values whose total size is known.
    fn get_large(&self, keys: Vec<Bytes>, _bytes: usize) -> BoxFuture<'_, Result<Vec<Pair>>> {
        self.get(keys)
    }

    /// Returns the first pairs of a range, perhaps fewer than the limit.
    fn scan(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>>;

    /// Like [`Transaction::scan`], for a page of many that are read once.
    fn scan_in_bulk(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        self.scan(options)
    }

    /// A transaction that reads at the timestamp of an earlier one, unless there are no old
    /// versions. Garbage collection may have passed that timestamp.
    fn at(&self, _timestamp: u64) -> Option<Arc<dyn Transaction>> {
        None
    }

    /// Fails with a conflict if one of the keys was written after the snapshot, and with
    /// [`Error::NoSpace`] if `space` is used up. This is the last call of a transaction.
    fn commit(&self, rows: Vec<Row>, space: Space) -> BoxFuture<'_, Result>;
}

#[derive(Debug)]
pub struct Page {
    /// Only the last page may be empty.
    pub pairs: Vec<Pair>,
    pub is_last: bool,
}

impl Page {
    /// The size of all keys and values.
    pub fn bytes(&self) -> usize {
        self.pairs.iter().map(|(key, value)| key.len() + value.len()).sum()
    }

    /// The key at which the next page begins; `None` after the last page.
    pub(crate) fn next_start(&self) -> Option<Bytes> {
        if self.is_last {
            return None;
        }
        self.pairs.last().map(|(key, _)| successor(key))
    }
}

/// The timestamp that is expected some time after another.
pub(crate) fn advance(timestamp: u64, time: Duration) -> u64 {
    timestamp.saturating_add((time.as_millis() as u64) << LOGICAL_BITS)
}

pub(crate) fn decode<M: prost::Message + Default>(key: &[u8], value: Bytes) -> Result<M> {
    M::decode(value).map_err(|error| Error::Damaged(format!("{}: {error}", key.escape_ascii())))
}

/// Reads a message. A key that does not exist has the default.
pub(crate) async fn read<M: prost::Message + Default>(
    txn: &dyn Transaction,
    key: Bytes,
) -> Result<M> {
    let found = txn.get(vec![key]).await?.pop();
    found.map_or_else(|| Ok(M::default()), |(key, value)| decode(&key, value))
}

/// Reads a range pair by pair.
pub(crate) struct Scanner {
    txn: Arc<dyn Transaction>,
    /// The part of the range that was not requested yet.
    rest: Option<ScanOptions>,
    page: VecDeque<Pair>,
}

impl Scanner {
    pub(crate) fn new(
        txn: &Arc<dyn Transaction>,
        (start, end): (Bytes, Bytes),
        first_page_pairs: u64,
    ) -> Scanner {
        let limit = Some(first_page_pairs.min(PAGE_PAIRS_MAX));
        let rest = (start < end).then(|| ScanOptions { limit, ..ScanOptions::range(start, end) });
        Scanner { txn: Arc::clone(txn), rest, page: VecDeque::new() }
    }

    /// From now on the values may be empty.
    pub(crate) fn omit_values(&mut self) {
        if let Some(rest) = &mut self.rest {
            rest.keys_only = true;
            rest.limit = Some(PAGE_PAIRS_MAX);
        }
    }

    /// Whether all pairs were returned, as far as that is known without a request.
    pub(crate) fn is_at_end(&self) -> bool {
        self.page.is_empty() && self.rest.is_none()
    }

    pub(crate) async fn peek(&mut self) -> Result<Option<&Pair>> {
        if self.page.is_empty()
            && let Some(rest) = &self.rest
        {
            let page = self.txn.scan(rest.clone()).await?;
            let limit = rest.limit.map(|limit| PAGE_PAIRS_MAX.min(2 * limit));
            self.rest = page.next_start().map(|start| ScanOptions { start, limit, ..rest.clone() });
            self.page = page.pairs.into();
        }
        Ok(self.page.front())
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Pair>> {
        self.peek().await?;
        Ok(self.page.pop_front())
    }
}
