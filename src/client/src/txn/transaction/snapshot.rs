//! Transactional reads and scans at one timestamp.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::flotillapb::HistoryBreaks;
use proto::keys::successor;
use proto::kvrpcpb::{GetRequest, GetResponse, ScanRequest};

use super::Transaction;
use crate::client::Client;
use crate::core::arguments::check_key;
use crate::core::breaks::check_snapshot;
use crate::core::{Instant, Pair, Reply, Request};
use crate::error::{Error, Result};
use crate::key_value::{KeyValue, Row, all_owned, named, owned};
use crate::readers::{Barrier, Reader, ReaderKind};
use crate::scanner::ScanOptions;
use crate::txn::cursor::Cursor;
use crate::txn::{Answer, Command, Execution};

/// Reads transactional data at one timestamp. Reads see all transactions that committed up to it,
/// and wait for those that may still do so. Until the last clone is dropped, garbage collection
/// does not pass it, for up to a day.
#[derive(Clone, Debug)]
pub struct Snapshot {
    client: Client,
    timestamp: u64,
    pub(super) checks_breaks: bool,
    ignores_locks: bool,
    includes_gateway_rows: bool,
    /// No call lasts beyond this time, whatever its budget is.
    pub(super) last_deadline: Option<Instant>,
    pub(super) reader: Arc<Reader>,
}

impl Client {
    /// A snapshot at a timestamp. Reads fail with [`Error::TooOld`] if it is below the cluster's
    /// safe point, and with [`Error::HistoryBreak`] after a recovery or destruction of their keys.
    #[doc(hidden)]
    pub fn snapshot(&self, timestamp: u64) -> Snapshot {
        self.snapshot_for(ReaderKind::Snapshot, timestamp)
    }

    pub(super) fn snapshot_for(&self, kind: ReaderKind, timestamp: u64) -> Snapshot {
        let reader = Arc::new(self.shared.readers.add(kind, timestamp));
        // The reads of a transaction must not depend on the scheduler.
        let checks_breaks = kind == ReaderKind::Snapshot;
        Snapshot {
            client: self.clone(),
            timestamp,
            checks_breaks,
            ignores_locks: false,
            includes_gateway_rows: false,
            last_deadline: None,
            reader,
        }
    }

    /// Reads the newest committed version of each key, without a timestamp and past all locks.
    /// That is no snapshot: of a transaction with two phases, it may see only the primary key.
    #[doc(hidden)]
    pub fn newest_versions(&self) -> Snapshot {
        let snapshot = self.snapshot_for(ReaderKind::Transaction, u64::MAX);
        snapshot.reader.leave();
        Snapshot { ignores_locks: true, ..snapshot }
    }
}

impl Snapshot {
    /// The timestamp of all reads.
    pub fn timestamp(&self) -> u64 {
        self.timestamp
    }

    /// Sets a barrier of this name now, instead of the one that the client would set by itself for
    /// a long reader. It holds without a time limit, and replaces another one of its name.
    ///
    /// # Errors
    /// [`Error::Refused`] if the safe point has passed the snapshot, or the client is restricted.
    pub async fn hold(&self, name: impl Into<String>) -> Result<Barrier> {
        let driver: &Client = &self.client;
        let settings = &driver.settings;
        let barrier =
            Barrier::set(&driver.shared.transport, name.into(), self.timestamp, settings.budget);
        barrier.await.inspect(|_| self.reader.leave())
    }

    /// Lets reads go on past breaks in history. The caller must check [`Client::breaks`].
    pub fn ignore_breaks(&mut self) {
        self.checks_breaks = false;
    }

    /// Makes scans return the data of etcd's API in their ranges too, or fail if they may not.
    #[doc(hidden)]
    pub fn include_gateway_rows(&mut self) {
        self.includes_gateway_rows = true;
    }

    /// Sets the timeout of the following reads.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.client.settings.budget = timeout;
    }

    /// Returns a clone that reads at a later timestamp.
    pub(super) fn as_of(&self, timestamp: u64) -> Snapshot {
        Snapshot { timestamp, ..self.clone() }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// The deadline of a call that begins now.
    pub(super) fn deadline(&self) -> Instant {
        let driver: &Client = &self.client;
        let deadline = driver.deadline();
        self.last_deadline.map_or(deadline, |last| last.min(deadline))
    }

    /// A client whose budget ends at that deadline.
    pub(super) fn client_until_deadline(&self) -> Client {
        let mut client = self.client.clone();
        client.settings.budget = self.deadline().since(client.now());
        client
    }

    /// Reads the value of a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.get_owned(owned(key)).await
    }

    pub(super) async fn get_owned(&self, key: Bytes) -> Result<Option<Bytes>> {
        check_key(&key)?;
        let get = GetRequest { key, version: self.timestamp, ..GetRequest::default() };
        let answer = self.read_key(get).await?;
        Ok((!answer.not_found).then_some(answer.value))
    }

    pub(super) async fn read_key(&self, get: GetRequest) -> Result<GetResponse> {
        let driver: &Client = &self.client;
        let settings = &driver.settings;
        let deadline = self.deadline();
        // Most reads meet no lock and need no `Execution`.
        let request = Request::Txn(Box::new(self.isolated(Command::Get(get.clone()))));
        if let Some(Reply::Txn(answer)) = driver.run_page(request, settings, deadline).await?
            && let Answer::Get(answer) = *answer
            && answer.error.is_none()
        {
            if let Some(breaks) = self.later_breaks().await? {
                self.check_key_history(&breaks, &get.key)?;
            }
            return Ok(answer);
        }
        let answers = Box::pin(self.read_until(Command::Get(get), usize::MAX, deadline)).await?;
        match answers.into_iter().next() {
            Some((_, Answer::Get(answer))) => Ok(answer),
            other => Err(Error::Malformed(format!("{other:?} is no answer to a read"))),
        }
    }

    /// Reads several keys, and returns those that exist, in the order of `keys`.
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<KeyValue>>> + Send {
        let keys = all_owned(keys);
        async { self.batch_get(keys).await.map(named) }
    }

    /// Like [`Snapshot::get_many`], without copying the keys.
    #[doc(hidden)]
    pub async fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        keys.iter().try_for_each(|key| check_key(key))?;
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let mut found = BTreeMap::new();
        for (asked, answer) in self.read(Command::batch_get(keys.clone(), self.timestamp)).await? {
            match (asked, answer) {
                (_, Answer::BatchGet(answer)) => {
                    found.extend(answer.pairs.into_iter().map(|pair| (pair.key, pair.value)));
                }
                // A value that was too large for a batched response was read on its own.
                (Command::Get(asked), Answer::Get(answer)) if !answer.not_found => {
                    found.insert(asked.key, answer.value);
                }
                (Command::Get(_), Answer::Get(_)) => {}
                (_, other) => {
                    return Err(Error::Malformed(format!("{other:?} is no answer to a read")));
                }
            }
        }
        Ok(keys.into_iter().filter_map(|key| found.get(&key).cloned().map(|v| (key, v))).collect())
    }

    pub(crate) fn scanner(&self, options: &ScanOptions) -> TransactionScanner<'_> {
        TransactionScanner::new(self, None, options)
    }

    fn isolated(&self, mut read: Command) -> Command {
        if self.ignores_locks {
            read.ignore_all_locks();
        }
        read
    }

    async fn read(&self, command: Command) -> Result<Vec<(Command, Answer)>> {
        self.read_at_most(command, usize::MAX).await
    }

    pub(super) async fn read_at_most(
        &self,
        command: Command,
        bytes_max: usize,
    ) -> Result<Vec<(Command, Answer)>> {
        self.read_until(command, bytes_max, self.deadline()).await
    }

    async fn read_until(
        &self,
        command: Command,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<Vec<(Command, Answer)>> {
        let driver: &Client = &self.client;
        let settings = &driver.settings;
        let execution =
            Execution::new([self.isolated(command)], self.timestamp, settings, deadline)
                .reading_at_most(bytes_max);
        let answers = driver.drive(execution, settings, deadline).await.result?;
        if let Some(breaks) = self.later_breaks().await? {
            answers.iter().try_for_each(|(read, _)| self.check_history(&breaks, read))?;
        }
        Ok(answers)
    }

    /// The record of breaks after a read, if it has changed since the snapshot's timestamp.
    async fn later_breaks(&self) -> Result<Option<Arc<HistoryBreaks>>> {
        if !self.checks_breaks {
            return Ok(None);
        }
        self.client.breaks_since(self.timestamp).await
    }

    fn check_history(&self, breaks: &HistoryBreaks, read: &Command) -> Result<()> {
        match read {
            Command::Get(get) => self.check_key_history(breaks, &get.key),
            Command::BatchGet(get) => {
                get.keys.iter().try_for_each(|key| self.check_key_history(breaks, key))
            }
            Command::Scan(page) if page.reverse => {
                check_snapshot(breaks, self.timestamp, &page.end_key, &page.start_key)
            }
            Command::Scan(page) => {
                check_snapshot(breaks, self.timestamp, &page.start_key, &page.end_key)
            }
            other => unreachable!("{other:?} is no read of a snapshot"),
        }
    }

    fn check_key_history(&self, breaks: &HistoryBreaks, key: &Bytes) -> Result<()> {
        check_snapshot(breaks, self.timestamp, key, &successor(key))
    }
}

/// A running scan of a transaction or snapshot. The time budget of the client applies to each page,
/// not to the whole scan.
#[derive(Debug)]
pub(crate) struct TransactionScanner<'a> {
    snapshot: &'a Snapshot,
    /// The transaction whose writes are merged in, and which notes the range as read.
    transaction: Option<&'a Transaction>,
    options: ScanOptions,
    pub(crate) cursor: Cursor,
    remaining: u64,
    /// The commit timestamps of the last page from a store.
    versions: Vec<u64>,
}

impl<'a> TransactionScanner<'a> {
    pub(super) fn new(
        snapshot: &'a Snapshot,
        transaction: Option<&'a Transaction>,
        options: &ScanOptions,
    ) -> TransactionScanner<'a> {
        let ScanOptions { start, end, limit, reverse, keys_only } = options.clone();
        let cursor = Cursor::new(start, end, snapshot.timestamp());
        let mut cursor = cursor.reverse(reverse).keys_only(keys_only);
        if snapshot.includes_gateway_rows {
            cursor.shared_prefix_bytes = None;
        }
        let remaining = limit.unwrap_or(u64::MAX);
        let options = options.clone();
        TransactionScanner { snapshot, transaction, options, cursor, remaining, versions: vec![] }
    }

    /// Prepares the scan of a snapshot for [`TransactionScanner::next_rows`]. It asks for all rows
    /// at once, so it must have a limit.
    pub(super) fn with_versions(mut self) -> TransactionScanner<'a> {
        self.cursor.needs_versions = true;
        self.cursor.set_page_pairs(u32::try_from(self.remaining).unwrap_or(u32::MAX));
        self
    }

    pub(super) async fn next_rows(&mut self) -> Result<Option<Vec<Row>>> {
        let Some(pairs) = self.next_page().await? else { return Ok(None) };
        let row = |((key, value), version): (Pair, &u64)| Row { key, value, version: *version };
        Ok(Some(pairs.into_iter().zip(&self.versions).map(row).collect()))
    }

    pub(crate) fn restart(&mut self, options: &ScanOptions) {
        *self = TransactionScanner::new(self.snapshot, self.transaction, options);
    }

    /// Reads the next pairs in scan order; `None` at the end. The list is never empty.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<Pair>>> {
        while self.remaining > 0
            && let Some(command) = self.cursor.page(self.remaining)
        {
            let Command::Scan(asked) = &command else { panic!("a page is a scan") };
            let asked = asked.clone();
            let Page { request, pairs, versions, is_complete } =
                match self.snapshot.read(command).await {
                    Ok(answers) => page_of(answers)?,
                    // The response would be too large.
                    Err(Error::Refused(_)) if self.cursor.shrink(&asked) => continue,
                    Err(Error::Refused(reason)) if !asked.key_only => {
                        self.large_pair(asked, reason).await?
                    }
                    Err(error) => return Err(error),
                };
            self.versions = versions;
            let (lower, upper) = self.cursor.advance(&request, &pairs, is_complete);
            let mut pairs = match self.transaction {
                Some(txn) => {
                    txn.note_range(&lower, &upper);
                    txn.buffer.merge(pairs, (&lower, &upper), self.options.reverse)
                }
                None => pairs,
            };
            if self.options.keys_only {
                pairs.iter_mut().for_each(|(_, value)| *value = Bytes::new());
            }
            pairs.truncate(usize::try_from(self.remaining).unwrap_or(usize::MAX));
            self.remaining -= pairs.len() as u64;
            if !pairs.is_empty() {
                return Ok(Some(pairs));
            }
        }
        Ok(None)
    }

    /// Reads a single pair that is too large for the response of a scan: the key with a scan, then
    /// the value with a get.
    async fn large_pair(&self, page: ScanRequest, reason: String) -> Result<Page> {
        let keys = Command::Scan(ScanRequest { key_only: true, limit: 1, ..page });
        let page = page_of(self.snapshot.read(keys).await?)?;
        let Some((key, _)) = page.pairs.first().cloned() else {
            return Err(Error::Refused(reason));
        };
        // All reads are at the same timestamp, so the key must exist.
        match self.snapshot.get_owned(key.clone()).await? {
            Some(value) => Ok(Page { pairs: vec![(key, value)], ..page }),
            None => Err(Error::Malformed("a key that a scan returned does not exist".to_owned())),
        }
    }
}

struct Page {
    /// The request as it was clipped to its region.
    request: ScanRequest,
    pairs: Vec<Pair>,
    /// The commit timestamp of each pair, if the request needs them.
    versions: Vec<u64>,
    /// Whether the range of the request is known to have no further pair.
    is_complete: bool,
}

fn page_of(answers: Vec<(Command, Answer)>) -> Result<Page> {
    match answers.into_iter().next() {
        Some((Command::Scan(request), Answer::Scan(answer))) => {
            let versioned = answer.pairs.iter().filter(|_| request.need_commit_ts);
            let versions = versioned.map(|pair| pair.commit_ts).collect();
            let pairs = answer.pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
            Ok(Page { request, pairs, versions, is_complete: answer.is_complete })
        }
        other => Err(Error::Malformed(format!("{other:?} is no answer to a scan"))),
    }
}
