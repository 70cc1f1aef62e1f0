//! The core's [`Store`] on a cluster: optimistic transactions on the keys under a prefix.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::database::Scan;
use client::{Client, DiskFullOpt, Pair, ScanOptions, Settings, Snapshot, TxnOptions};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use proto::flotillapb::HistoryBreaks;
use tokio::sync::RwLock;
use tokio::time::Instant;

use crate::core::{
    Append, Error, Gateway, LOG_END, Limits, Page, Result, Row, Space, Store, Transaction,
};

const PREFIX_BYTES_MAX: usize = 128;
/// A store cuts its response at about this size. A page takes no further one once it has half.
pub(crate) const PAGE_BYTES: usize = 4 << 20;
/// Within this time a leader without space hands its region over, if another store has space.
const LEADER_MOVE_WAIT: Duration = Duration::from_millis(700);
/// Stores limit the use of their reserve within three seconds.
const LAST_RESERVE_WAIT: Duration = Duration::from_secs(4);

/// A block of timestamps lasts for 20,000 records a second.
const BLOCK_TIMESTAMPS: u16 = 4096;

/// Returns why a prefix cannot be used.
pub fn check_prefix(prefix: &str) -> std::result::Result<(), String> {
    if (1..=PREFIX_BYTES_MAX).contains(&prefix.len()) {
        return Ok(());
    }
    Err(format!("must have 1 to {PREFIX_BYTES_MAX} bytes"))
}

pub(crate) fn random() -> u64 {
    getrandom::u64().expect("the operating system has random numbers")
}

/// A new key with which tokens are signed.
pub(crate) fn secret() -> Bytes {
    (0..4).flat_map(|_| random().to_ne_bytes()).collect()
}

/// The record of breaks as the heartbeats of a gateway have returned it.
#[derive(Default)]
pub(crate) struct HeartbeatBreaks {
    record: Arc<HistoryBreaks>,
    /// The record has all breaks that were opened before this time.
    current_at: Option<Instant>,
}

impl HeartbeatBreaks {
    /// Takes the answer to a heartbeat. Answers may arrive in any order.
    pub(crate) fn update(&mut self, record: HistoryBreaks, sent_at: Instant) {
        if record.revision > self.record.revision {
            self.record = Arc::new(record);
        }
        self.current_at = self.current_at.max(Some(sent_at));
    }
}

/// Opens the gateway of a command, which has neither links nor heartbeats; see [`Gateway::open`].
pub(crate) async fn open(
    client: &Client,
    prefix: &str,
    limits: Limits,
) -> Result<(Gateway, BoxFuture<'static, ()>)> {
    Gateway::open(store(client, prefix, Arc::default()), None, limits, random()).await
}

pub(crate) fn store(
    client: &Client,
    prefix: &str,
    breaks: Arc<Mutex<HeartbeatBreaks>>,
) -> Arc<dyn Store> {
    Arc::new(Cluster {
        client: client.clone(),
        newest: client.newest_versions(),
        keys: Arc::new(Keys { prefix: prefix.to_owned().into(), refused: Mutex::default() }),
        breaks,
        started: Instant::now(),
    })
}

/// A reader can pass the locks of two phases, but has to wait for an async commit.
fn options() -> TxnOptions {
    TxnOptions { async_commit: false, ..TxnOptions::snapshot_isolation() }
}

struct Cluster {
    client: Client,
    newest: Snapshot,
    keys: Arc<Keys>,
    breaks: Arc<Mutex<HeartbeatBreaks>>,
    started: Instant,
}

impl Store for Cluster {
    fn begin(&self) -> BoxFuture<'_, Result<Arc<dyn Transaction>>> {
        Box::pin(async {
            let txn = self.client.begin(options()).await?;
            Ok(Running::share(txn, &self.client, &self.keys))
        })
    }

    fn reserve_timestamps(&self) -> BoxFuture<'_, Result<Range<u64>>> {
        Box::pin(async { Ok(self.client.reserve_timestamps(BLOCK_TIMESTAMPS).await?) })
    }

    fn append(&self, append: Append) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let mut txn = self.client.begin_reserved(append.start_ts, append.age, options());
            if let Some(commit_ts) = append.commit_ts_min {
                txn.commit_not_before(commit_ts);
            }
            let mut pairs = append.pairs.into_iter();
            let (primary, value) = pairs.next().expect("a record has a summary");
            txn.insert_owned(self.keys.absolute(&primary), value).await?;
            let rows = pairs.map(|(key, value)| (key, Some(value))).collect();
            self.keys.commit(txn, rows, append.space).await
        })
    }

    fn get_newest(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>> {
        Box::pin(async move {
            let keys = keys.iter().map(|key| self.keys.absolute(key)).collect();
            Ok(self.keys.relative(self.newest.batch_get(keys).await?))
        })
    }

    fn scan_newest(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        Box::pin(self.keys.scan(options, |options| self.newest.scan(options)))
    }

    fn has_space(&self, timestamp: u64) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let log_end = self.keys.absolute(&LOG_END);
            if !self.client.has_space_at(log_end, timestamp, LEADER_MOVE_WAIT).await? {
                return Ok(false);
            }
            // The rows may lie on other stores than the log.
            let Some(key) = self.keys.refused.lock().clone() else { return Ok(true) };
            let has_space =
                self.client.has_space_at(key.clone(), timestamp, Duration::ZERO).await?;
            if has_space {
                self.keys.refused.lock().take_if(|refused| *refused == key);
            }
            Ok(has_space)
        })
    }

    fn last_heartbeat(&self) -> Duration {
        let sent_at = self.breaks.lock().current_at.unwrap_or(self.started);
        sent_at.saturating_duration_since(self.started)
    }

    fn version_life(&self) -> BoxFuture<'_, Duration> {
        Box::pin(self.client.version_life())
    }

    fn breaks(&self) -> BoxFuture<'_, Result<Arc<HistoryBreaks>>> {
        Box::pin(async {
            let of_timestamps = self.client.breaks().await?;
            let of_heartbeats = Arc::clone(&self.breaks.lock().record);
            Ok(std::cmp::max_by_key(of_timestamps, of_heartbeats, |record| record.revision))
        })
    }

    fn prefix(&self) -> Bytes {
        self.keys.prefix.clone()
    }

    fn cluster_id(&self) -> u64 {
        self.client.cluster_id()
    }

    fn log_leader(&self) -> Option<String> {
        self.client.cached_leader_address(&self.keys.absolute(&LOG_END))
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(time))
    }
}

struct Running {
    /// The commit takes it.
    txn: RwLock<Option<client::Transaction>>,
    timestamp: u64,
    client: Client,
    keys: Arc<Keys>,
}

impl Running {
    fn share(
        mut txn: client::Transaction,
        client: &Client,
        keys: &Arc<Keys>,
    ) -> Arc<dyn Transaction> {
        // The core compares its data with the record of breaks.
        txn.ignore_breaks();
        let timestamp = txn.start_ts();
        let client = client.clone();
        let keys = Arc::clone(keys);
        Arc::new(Running { txn: RwLock::new(Some(txn)), timestamp, client, keys })
    }
}

const NOT_COMMITTED: &str = "a transaction is not used after its commit";

impl Transaction for Running {
    fn timestamp(&self) -> u64 {
        self.timestamp
    }

    fn get(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>> {
        Box::pin(async move {
            let txn = self.txn.read().await;
            let txn = txn.as_ref().expect(NOT_COMMITTED);
            if let [key] = &keys[..] {
                let value = txn.get_owned(self.keys.absolute(key)).await?;
                return Ok(value.map(|value| (key.clone(), value)).into_iter().collect());
            }
            let keys = keys.iter().map(|key| self.keys.absolute(key)).collect();
            let found = Box::pin(txn.batch_get(keys)).await?;
            Ok(self.keys.relative(found))
        })
    }

    fn scan(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        Box::pin(async move {
            let txn = self.txn.read().await;
            let txn = txn.as_ref().expect(NOT_COMMITTED);
            self.keys.scan(options, |options| txn.scan(options)).await
        })
    }

    fn scan_in_bulk(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        Box::pin(async move {
            let txn = self.txn.read().await;
            let txn = txn.as_ref().expect(NOT_COMMITTED);
            self.keys.scan(options, |options| txn.scan(options).in_bulk()).await
        })
    }

    fn at(&self, timestamp: u64) -> Option<Arc<dyn Transaction>> {
        let txn = self.client.begin_reserved(timestamp, Duration::ZERO, options());
        Some(Running::share(txn, &self.client, &self.keys))
    }

    fn commit(&self, rows: Vec<Row>, space: Space) -> BoxFuture<'_, Result> {
        Box::pin(async move {
            let txn = self.txn.write().await.take().expect(NOT_COMMITTED);
            self.keys.commit(txn, rows, space).await.map(drop)
        })
    }
}

/// The keys under a prefix.
struct Keys {
    prefix: Bytes,
    /// A key of the last commit that found no space, until its region has space again.
    refused: Mutex<Option<Bytes>>,
}

impl Keys {
    fn absolute(&self, key: &[u8]) -> Bytes {
        [&self.prefix, key].concat().into()
    }

    fn relative(&self, pairs: Vec<Pair>) -> Vec<Pair> {
        pairs.into_iter().map(|(key, value)| (key.slice(self.prefix.len()..), value)).collect()
    }

    async fn scan<'a>(
        &self,
        options: ScanOptions,
        open: impl FnOnce(ScanOptions) -> Scan<'a>,
    ) -> Result<Page> {
        let start = self.absolute(&options.start);
        let end = self.absolute(&options.end);
        let limit = options.limit.unwrap_or(u64::MAX);
        let mut scanner = open(ScanOptions { start, end, ..options });
        scanner.expect_pairs(u32::try_from(limit).unwrap_or(u32::MAX));
        let mut page = Page { pairs: Vec::new(), is_last: false };
        while !page.is_last && page.bytes() < PAGE_BYTES / 2 && (page.pairs.len() as u64) < limit {
            match scanner.next_page().await? {
                Some(pairs) => page.pairs.extend(self.relative(pairs)),
                None => page.is_last = true,
            }
        }
        Ok(page)
    }

    /// Returns the commit timestamp.
    async fn commit(
        &self,
        mut txn: client::Transaction,
        rows: Vec<Row>,
        space: Space,
    ) -> Result<u64> {
        // A large transaction that timed out would be repeated for ever.
        let bytes =
            rows.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
        let mib = (bytes.sum::<usize>() + 256 * rows.len()) >> 20;
        txn.set_timeout(Settings::default().budget + Duration::from_secs(mib as u64));
        for (key, value) in rows {
            txn.write(self.absolute(&key), value).await?;
        }
        let (option, wait) = match space {
            Space::Free => (DiskFullOpt::NotAllowedOnFull, LEADER_MOVE_WAIT),
            Space::Reserve => (DiskFullOpt::AllowedOnAlmostFull, Duration::ZERO),
            Space::LastReserve => (DiskFullOpt::AllowedOnAlreadyFull, LAST_RESERVE_WAIT),
        };
        txn.set_disk_full_opt(option);
        let outcome = Box::pin(txn.commit_if_space(wait)).await?;
        if let Some(key) = outcome.refused_key() {
            *self.refused.lock() = Some(key.clone());
        }
        outcome.commit_ts().ok_or(Error::NoSpace)
    }
}
