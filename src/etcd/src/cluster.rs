//! The core's [`Store`] on a cluster: optimistic transactions on the keys under a prefix.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, DiskFullOpt, Pair, ScanOptions, Settings, TxnOptions};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use proto::flotillapb::HistoryBreaks;
use tokio::sync::RwLock;
use tokio::time::Instant;

use crate::core::{Error, Gateway, LOG_END, Limits, Page, Result, Row, Space, Store, Transaction};

pub const DEFAULT_PREFIX: &str = "etcd/";
const PREFIX_BYTES_MAX: usize = 128;
/// A page ends once it has this size.
pub(crate) const PAGE_BYTES: usize = 4 << 20;
/// Within this time a leader without space hands its region over, if another store has space.
const LEADER_MOVE_WAIT: Duration = Duration::from_millis(700);
/// Stores limit the use of their reserve within three seconds.
const LAST_RESERVE_WAIT: Duration = Duration::from_secs(4);

/// A key of the last commit that found no space, until its region has space again.
type RefusedKey = Arc<Mutex<Option<Bytes>>>;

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

/// Opens a gateway; see [`Gateway::open`].
pub(crate) async fn open(
    client: &Client,
    prefix: &str,
    limits: Limits,
) -> Result<(Gateway, BoxFuture<'static, ()>)> {
    Gateway::open(store(client, prefix), limits, random()).await
}

pub(crate) fn store(client: &Client, prefix: &str) -> Arc<dyn Store> {
    Arc::new(Cluster {
        client: client.clone(),
        prefix: prefix.to_owned().into(),
        started: Instant::now(),
        refused: Arc::default(),
    })
}

struct Cluster {
    client: Client,
    prefix: Bytes,
    started: Instant,
    refused: RefusedKey,
}

impl Store for Cluster {
    fn begin(&self) -> BoxFuture<'_, Result<Arc<dyn Transaction>>> {
        Box::pin(async {
            // A reader can pass the locks of two phases, but has to wait for an async commit.
            let options = TxnOptions { async_commit: false, ..TxnOptions::optimistic() };
            let txn = self.client.begin(options).await?;
            let (timestamp, prefix) = (txn.start_ts(), self.prefix.clone());
            let refused = Arc::clone(&self.refused);
            Ok(Arc::new(Running { txn: RwLock::new(Some(txn)), timestamp, prefix, refused }) as _)
        })
    }

    fn has_space(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async {
            let log_end = [&self.prefix[..], &LOG_END[..]].concat();
            if !self.client.has_space_for(log_end, LEADER_MOVE_WAIT).await? {
                return Ok(false);
            }
            // The rows may lie on other stores than the log.
            let Some(key) = self.refused.lock().clone() else { return Ok(true) };
            let has_space = self.client.has_space_for(key.clone(), Duration::ZERO).await?;
            if has_space {
                self.refused.lock().take_if(|refused| *refused == key);
            }
            Ok(has_space)
        })
    }

    fn breaks(&self) -> BoxFuture<'_, Result<Arc<HistoryBreaks>>> {
        Box::pin(async { Ok(self.client.breaks().await?) })
    }

    fn prefix(&self) -> Bytes {
        self.prefix.clone()
    }

    fn cluster_id(&self) -> u64 {
        self.client.cluster_id()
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
    prefix: Bytes,
    refused: RefusedKey,
}

impl Running {
    fn absolute(&self, key: &[u8]) -> Bytes {
        [&self.prefix, key].concat().into()
    }

    fn relative(&self, (key, value): Pair) -> Pair {
        (key.slice(self.prefix.len()..), value)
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
                let value = txn.get(self.absolute(key)).await?;
                return Ok(value.map(|value| (key.clone(), value)).into_iter().collect());
            }
            let keys = keys.iter().map(|key| self.absolute(key)).collect();
            let found = Box::pin(txn.batch_get(keys)).await?;
            Ok(found.into_iter().map(|pair| self.relative(pair)).collect())
        })
    }

    fn scan(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        Box::pin(async move {
            let txn = self.txn.read().await;
            let (start, end) = (self.absolute(&options.start), self.absolute(&options.end));
            let limit = options.limit.unwrap_or(u64::MAX);
            let mut scanner =
                txn.as_ref().expect(NOT_COMMITTED).scan(ScanOptions { start, end, ..options });
            let (mut pairs, mut bytes) = (Vec::new(), 0);
            while bytes < PAGE_BYTES && (pairs.len() as u64) < limit {
                let Some(page) = scanner.next_page().await? else {
                    return Ok(Page { pairs, is_last: true });
                };
                bytes += page.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
                pairs.extend(page.into_iter().map(|pair| self.relative(pair)));
            }
            Ok(Page { pairs, is_last: false })
        })
    }

    fn commit(&self, rows: Vec<Row>, space: Space) -> BoxFuture<'_, Result> {
        Box::pin(async move {
            let mut txn = self.txn.write().await.take().expect(NOT_COMMITTED);
            // A large transaction that timed out would be repeated for ever.
            let bytes =
                rows.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
            let mib = (bytes.sum::<usize>() + 256 * rows.len()) >> 20;
            txn.set_budget(Settings::default().budget + Duration::from_secs(mib as u64));
            for (key, value) in rows {
                match value {
                    Some(value) => txn.put(self.absolute(&key), value).await?,
                    None => txn.delete(self.absolute(&key)).await?,
                }
            }
            let (option, wait) = match space {
                Space::Free => (DiskFullOpt::NotAllowedOnFull, LEADER_MOVE_WAIT),
                Space::Reserve => (DiskFullOpt::AllowedOnAlmostFull, Duration::ZERO),
                Space::LastReserve => (DiskFullOpt::AllowedOnAlreadyFull, LAST_RESERVE_WAIT),
            };
            txn.set_disk_full_opt(option);
            let outcome = Box::pin(txn.commit_if_space(wait)).await?;
            let Some(key) = outcome.refused_key() else { return Ok(()) };
            *self.refused.lock() = Some(key.clone());
            Err(Error::NoSpace)
        })
    }
}
