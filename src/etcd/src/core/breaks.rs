//! Checks a gateway's position in history against the scheduler's record of breaks.
//!
//! Every transaction of a gateway begins here, and is checked again after each read and around its
//! commit. The record comes with the timestamps, and with the gateway's heartbeats, so a check
//! usually needs no request.
//!
//! A gateway's clock tells whether the record is recent, and may have stood still. That must not
//! let it acknowledge a write to a log that a repair has replaced, so two rules exclude this by
//! timestamps alone:
//!
//! 1. A repair reads the log more than [`UNCHECKED_SPAN`] after its break has begun. So a commit
//!    that it misses has a later timestamp than that.
//! 2. After a commit that is more than that span above its start timestamp, the gateway fetches the
//!    record. A break that began before the start timestamp is known already.
//!
//! The position of a running gateway is the timestamp of its base. A gateway that starts takes it
//! from the row `checked`. If that row is lost or goes back, more breaks count, which is safe.
//!
//! Every break over the prefix causes a repair, except an import, which passes the log, and a
//! restore whose range has the whole prefix. No restore writes into a prefix that has a log. So if
//! gateways have handed out revisions there, the log was deleted or lost before the restore. That
//! is a break too, and its repair raises the revision.
//!
//! While a backup without a `--prefix` is restored, a gateway serves only if its prefix has data,
//! and had a running gateway when the restore began.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Pair, ScanOptions};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::{HistoryBreak, HistoryBreaks};

use super::error::{Error, Result};
use super::keys::CHECKED;
use super::store::{Append, Page, Row, Space, Store, Transaction, advance};

/// The name of the break of `etcd import`.
pub(crate) const IMPORT_BREAK: &str = "import/etcd";

/// A slower request may have waited for a recovery, so its check fetches a new timestamp.
const REQUEST_TIME_MAX: Duration = Duration::from_millis(250);
/// A check also fetches a new timestamp if the record is older than this.
const RECORD_AGE_MAX: Duration = Duration::from_secs(1);
/// A distance between timestamps. It covers the usual age of those that the writer fetches ahead.
const UNCHECKED_SPAN: Duration = Duration::from_millis(500);

/// A moment at which the data under the prefix were of one history.
#[derive(Clone, Copy)]
pub(crate) struct HistoryPosition {
    pub(crate) timestamp: u64,
    /// Whether the prefix is known to have had a log. No restore writes into such a prefix.
    pub(crate) has_log: bool,
}

/// The value of the row `checked`.
#[derive(Message)]
struct StoredPosition {
    /// A restore may bring the row of another cluster, whose timestamps mean nothing here.
    #[prost(uint64, tag = 1)]
    cluster_id: u64,
    #[prost(uint64, tag = 2)]
    timestamp: u64,
}

/// What the stored position says about the data, at a moment without an open break.
pub(crate) struct Inspection {
    /// The moment of the inspection.
    pub(crate) position: HistoryPosition,
    /// Whether a break may have changed the data since their last repair.
    pub(crate) needs_repair: bool,
    /// Whether the repair has to wait, because such a break has only just begun.
    pub(crate) is_too_early: bool,
}

/// A [`Store`] whose transactions fail with [`Error::Break`] during a break, and with
/// [`Error::Repairing`] after it.
pub(crate) struct CheckedStore {
    store: Arc<dyn Store>,
    /// The keys of the prefix.
    range: ScanOptions,
    /// The record has all breaks that were opened before this time.
    current_at: Mutex<Duration>,
    /// The last timestamp, and the time at which it has arrived.
    last_timestamp: Mutex<(u64, Duration)>,
}

impl CheckedStore {
    pub(crate) fn new(store: Arc<dyn Store>) -> Arc<CheckedStore> {
        let range = ScanOptions::prefix(store.prefix());
        Arc::new(CheckedStore {
            store,
            range,
            current_at: Mutex::default(),
            last_timestamp: Mutex::default(),
        })
    }

    pub(crate) fn prefix(&self) -> Bytes {
        self.store.prefix()
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.store.cluster_id()
    }

    pub(crate) fn log_leader(&self) -> Option<String> {
        self.store.log_leader()
    }

    pub(crate) async fn has_space(&self, timestamp: u64) -> Result<bool> {
        self.store.has_space(timestamp).await
    }

    pub(crate) async fn version_life(&self) -> Duration {
        self.store.version_life().await
    }

    pub(crate) fn now(&self) -> Duration {
        self.store.now()
    }

    pub(crate) fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.store.sleep(time)
    }

    /// Begins a transaction whose snapshot continues the history of `position`.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        position: HistoryPosition,
    ) -> Result<Arc<dyn Transaction>> {
        let txn = self.begin_unchecked().await?;
        self.check(position).await?;
        let position = HistoryPosition { timestamp: txn.timestamp(), ..position };
        Ok(Arc::new(CheckedTransaction { store: Arc::clone(self), txn, position }))
    }

    pub(crate) async fn reserve_timestamps(&self) -> Result<Range<u64>> {
        self.with_record(self.store.reserve_timestamps()).await
    }

    /// About the timestamp that a transaction would get now.
    pub(crate) fn expected_timestamp(&self) -> u64 {
        let (timestamp, arrived_at) = *self.last_timestamp.lock();
        advance(timestamp, self.now() - arrived_at)
    }

    pub(crate) async fn append(&self, position: HistoryPosition, append: Append) -> Result<u64> {
        let unchecked_until = advance(append.start_ts, UNCHECKED_SPAN);
        self.commit(position, self.store.append(append), |commit_ts| *commit_ts > unchecked_until)
            .await
    }

    pub(crate) async fn get_newest(
        &self,
        position: HistoryPosition,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Pair>> {
        self.read(position, self.store.get_newest(keys)).await
    }

    pub(crate) async fn scan_newest(
        &self,
        position: HistoryPosition,
        options: ScanOptions,
    ) -> Result<Page> {
        // During a recovery the stores may not answer.
        self.check(position).await?;
        self.read(position, self.store.scan_newest(options)).await
    }

    /// Compares the stored position with the record.
    pub(crate) async fn inspect(&self) -> Result<Inspection> {
        let txn = self.begin_unchecked().await?;
        let now = txn.timestamp();
        let record = self.store.breaks().await?;
        // The row may be unreadable until a recovery ends.
        let present = HistoryPosition { timestamp: now, has_log: true };
        if let Some(open) = self.after(&record, present).next() {
            return Err(refusal(open));
        }
        let row = txn.get(vec![CHECKED]).await?.pop();
        let stored = row.and_then(|(_, value)| StoredPosition::decode(value).ok());
        let timestamp = stored
            .filter(|own| own.cluster_id == self.store.cluster_id() && own.timestamp < now)
            .map_or(0, |own| own.timestamp);
        let mut needs_repair = false;
        let mut is_too_early = false;
        for found in self.after(&record, HistoryPosition { timestamp, has_log: false }) {
            if found.is_open() || now < found.end {
                return Err(refusal(found));
            }
            needs_repair |= !self.is_whole_restore(found);
            is_too_early |= needs_repair && now <= advance(found.begin, UNCHECKED_SPAN);
        }
        let position = HistoryPosition { timestamp: now, has_log: false };
        Ok(Inspection { position, needs_repair, is_too_early })
    }

    /// The row that stores a position.
    pub(crate) fn position_row(&self, timestamp: u64) -> Row {
        let stored = StoredPosition { cluster_id: self.store.cluster_id(), timestamp };
        (CHECKED, Some(stored.encode_to_vec().into()))
    }

    /// The timestamp of the last change of the record; 0 before the first break.
    pub(crate) async fn record_revision(&self) -> Result<u64> {
        Ok(self.store.breaks().await?.revision)
    }

    async fn begin_unchecked(&self) -> Result<Arc<dyn Transaction>> {
        let txn = self.with_record(self.store.begin()).await?;
        *self.last_timestamp.lock() = (txn.timestamp(), self.now());
        Ok(txn)
    }

    /// Makes a request with which the record becomes current.
    async fn with_record<T>(&self, request: BoxFuture<'_, Result<T>>) -> Result<T> {
        let requested_at = self.now();
        let answer = request.await?;
        let mut current_at = self.current_at.lock();
        *current_at = requested_at.max(*current_at);
        Ok(answer)
    }

    async fn read<T>(
        &self,
        position: HistoryPosition,
        read: BoxFuture<'_, Result<T>>,
    ) -> Result<T> {
        let sent_at = self.now();
        let found = read.await?;
        self.check_answer(position, self.may_lack_breaks(sent_at)).await?;
        Ok(found)
    }

    /// `is_late` tells whether the outcome shows that the record of breaks may be old.
    async fn commit<T>(
        &self,
        position: HistoryPosition,
        commit: impl Future<Output = Result<T>>,
        is_late: impl FnOnce(&T) -> bool,
    ) -> Result<T> {
        self.check(position).await?;
        let sent_at = self.now();
        let committed = commit.await?;
        let needs_record = is_late(&committed) || self.may_lack_breaks(sent_at);
        // A repair may or may not find what was committed across a break.
        let checked = self.check_answer(position, needs_record).await;
        checked.map_err(|error| client::Error::Undetermined(error.to_string()))?;
        Ok(committed)
    }

    async fn check(&self, position: HistoryPosition) -> Result {
        let record = self.store.breaks().await?;
        let found = self.after(&record, position).max_by_key(|found| found.is_open());
        found.map_or(Ok(()), |found| Err(refusal(found)))
    }

    /// Whether the record is too old for the answer to a request that was sent at `sent_at`.
    fn may_lack_breaks(&self, sent_at: Duration) -> bool {
        let current_at = self.store.last_heartbeat().max(*self.current_at.lock());
        let now = self.now();
        now - sent_at > REQUEST_TIME_MAX || now - current_at > RECORD_AGE_MAX
    }

    /// Checks a position after an answer. With `needs_record` it fetches the record first.
    async fn check_answer(&self, position: HistoryPosition, needs_record: bool) -> Result {
        if needs_record {
            self.begin_unchecked().await?;
        }
        self.check(position).await
    }

    /// The breaks that may have changed the data since a position.
    fn after<'a>(
        &'a self,
        record: &'a HistoryBreaks,
        position: HistoryPosition,
    ) -> impl Iterator<Item = &'a HistoryBreak> {
        let later = record.after(position.timestamp, &self.range.start, &self.range.end);
        later.filter(move |found| {
            // An import passes the log, and the head says whether it has finished.
            let is_import = found.cause() == Cause::Import && found.name == IMPORT_BREAK;
            // Only a gateway that had a log can have reached a position within a restore.
            let had_log = position.has_log || position.timestamp > found.begin;
            let restores_other_keys = had_log && self.is_whole_restore(found);
            !is_import && !restores_other_keys
        })
    }

    /// Whether a break is a restore whose range covers the prefix. Such a restore writes nothing
    /// under the prefix, or one snapshot of all its data. If earlier data had to make room for
    /// those, their deletion is a break of its own.
    fn is_whole_restore(&self, found: &HistoryBreak) -> bool {
        let covers_end = found.end_key.is_empty() || self.range.end <= found.end_key;
        found.cause() == Cause::Restore && found.start_key <= self.range.start && covers_end
    }
}

fn refusal(found: &HistoryBreak) -> Error {
    if !found.is_open() {
        Error::Repairing
    } else {
        Error::Break(format!("the gateway waits for the end of {found}"))
    }
}

struct CheckedTransaction {
    store: Arc<CheckedStore>,
    txn: Arc<dyn Transaction>,
    position: HistoryPosition,
}

impl CheckedTransaction {
    fn read<'a, T: Send + 'a>(
        &'a self,
        read: BoxFuture<'a, Result<T>>,
    ) -> BoxFuture<'a, Result<T>> {
        // A restore that begins later adds nothing to the snapshot.
        let position = HistoryPosition { has_log: true, ..self.position };
        Box::pin(self.store.read(position, read))
    }
}

impl Transaction for CheckedTransaction {
    fn timestamp(&self) -> u64 {
        self.txn.timestamp()
    }

    fn get(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>> {
        self.read(self.txn.get(keys))
    }

    fn scan(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        self.read(self.txn.scan(options))
    }

    fn scan_in_bulk(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        self.read(self.txn.scan_in_bulk(options))
    }

    fn at(&self, timestamp: u64) -> Option<Arc<dyn Transaction>> {
        let store = Arc::clone(&self.store);
        let txn = self.txn.at(timestamp)?;
        Some(Arc::new(CheckedTransaction { store, txn, position: self.position }))
    }

    fn commit(&self, rows: Vec<Row>, space: Space) -> BoxFuture<'_, Result> {
        // This commit fetches a timestamp, which brings the record.
        Box::pin(self.store.commit(self.position, self.txn.commit(rows, space), |()| false))
    }
}
