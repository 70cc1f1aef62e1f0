//! Transactional reads and scans at one timestamp.

mod rows;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::errorpb::Cause;
use proto::flotillapb::HistoryBreaks;
use proto::gateway_rows::shared_prefix_bytes;
use proto::keys::successor;
use proto::kvrpcpb::{BatchGetRequest, Context, GetRequest, GetResponse, ScanRequest};

pub use self::rows::{Keys, PageOptions, RowPage};
use crate::client::Client;
use crate::core::arguments::check_key;
use crate::core::breaks::check_snapshot;
use crate::core::{Instant, Page, Pair};
use crate::error::Result;
use crate::key_range::KeyRange;
use crate::key_value::{KeyValue, all_owned, named, owned};
use crate::readers::{Barrier, Reader, ReaderKind};
use crate::region::scan::{PageSource, ScannedPage};
use crate::scan_options::ScanOptions;
use crate::txn::execution::{Execution, Role, exceeds};
use crate::txn::{Answer, Command};

/// Reads transactional data at one timestamp. Reads see all transactions that committed up to it,
/// and wait for those that may still do so. Until the last clone is dropped, garbage collection
/// does not pass it, for up to a day.
#[derive(Clone, Debug)]
pub struct Snapshot {
    client: Client,
    timestamp: u64,
    checks_breaks: bool,
    ignores_locks: bool,
    includes_gateway_rows: bool,
    /// A read of single keys fails with [`crate::Error::TooLarge`] beyond this size.
    value_bytes_max: Option<u32>,
    /// No call lasts beyond this time, whatever its budget is.
    pub(super) last_deadline: Option<Instant>,
    pub(super) reader: Arc<Reader>,
}

impl Client {
    /// A snapshot at a timestamp. Reads fail with [`crate::Error::TooOld`] if it is below the
    /// cluster's safe point, and with [`crate::Error::HistoryBreak`] after a recovery or
    /// destruction of their keys.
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
            value_bytes_max: None,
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
    /// [`crate::Error::Refused`] if the safe point has passed the snapshot, or the client is
    /// restricted.
    pub async fn hold(&self, name: impl Into<String>) -> Result<Barrier> {
        let Client { shared, settings } = &self.client;
        let barrier = Barrier::set(&shared.transport, name.into(), self.timestamp, settings.budget);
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
        let deadline = self.client.deadline();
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

    async fn read_key(&self, get: GetRequest) -> Result<GetResponse> {
        let deadline = self.deadline();
        // Most reads meet no lock and need no `Execution`.
        let command = self.isolated(Command::Get(get.clone()));
        if let Answer::Get(answer) = self.client.command_for_key(command, deadline).await? {
            let Some(error) = answer.error else {
                if let Some(breaks) = self.later_breaks().await? {
                    self.check_key_history(&breaks, &get.key)?;
                }
                return Ok(answer);
            };
            if let (Some(limit), Cause::ReplyTooLarge) = (self.value_bytes_max, error.abort_cause())
            {
                return Err(exceeds(limit as usize));
            }
        }
        match Box::pin(self.read_part(Command::Get(get), deadline)).await? {
            (_, Answer::Get(answer)) => Ok(answer),
            (_, other) => Err(other.unexpected()),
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
        let batch = BatchGetRequest { keys: keys.clone(), ..BatchGetRequest::default() };
        let found = self.read_keys(batch, None).await?;
        let pair = |key: Bytes| found.get(&key).map(|(value, _)| (key.clone(), value.clone()));
        Ok(keys.into_iter().filter_map(pair).collect())
    }

    /// The values that exist, each with its version if the request asks for that. `bytes_max` is
    /// that of [`Execution::read_bytes_max`].
    async fn read_keys(
        &self,
        batch: BatchGetRequest,
        bytes_max: Option<usize>,
    ) -> Result<BTreeMap<Bytes, (Bytes, u64)>> {
        let command = Command::BatchGet(BatchGetRequest { version: self.timestamp, ..batch });
        let mut found = BTreeMap::new();
        for part in self.read(command, bytes_max, self.deadline()).await? {
            match part {
                (_, Answer::BatchGet(answer)) => found.extend(
                    answer.pairs.into_iter().map(|pair| (pair.key, (pair.value, pair.commit_ts))),
                ),
                (_, Answer::Get(answer)) if answer.not_found => {}
                // A value that was too large for a batched response was read on its own.
                (Command::Get(asked), Answer::Get(answer)) => {
                    found.insert(asked.key, (answer.value, answer.commit_ts));
                }
                (_, other) => return Err(other.unexpected()),
            }
        }
        Ok(found)
    }

    pub(crate) fn pages(&self, ScanOptions { start, end, .. }: &ScanOptions) -> SnapshotPages<'_> {
        let shared_prefix_bytes =
            (!self.includes_gateway_rows).then(|| shared_prefix_bytes(start, end));
        SnapshotPages { snapshot: self, shared_prefix_bytes, needs_versions: false }
    }

    fn isolated(&self, mut read: Command) -> Command {
        if self.ignores_locks {
            read.ignore_all_locks();
        }
        if let Some(bytes_max) = self.value_bytes_max {
            read.limit_values(bytes_max);
        }
        read
    }

    /// Runs a read that has one part: that of a key, or the first page of a range.
    async fn read_part(&self, command: Command, deadline: Instant) -> Result<(Command, Answer)> {
        Ok(self.read(command, None, deadline).await?.pop().expect("a command has a part"))
    }

    async fn read(
        &self,
        command: Command,
        bytes_max: Option<usize>,
        deadline: Instant,
    ) -> Result<Vec<(Command, Answer)>> {
        let role = Role::Reader { at: self.timestamp };
        let mut execution = Execution::new(&self.client, role, deadline);
        execution.read_bytes_max = bytes_max;
        if let Some(limit) = self.value_bytes_max {
            execution.read_bytes_max = Some(limit as usize);
        }
        let answers = execution.run(vec![self.isolated(command)]).await?;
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
            Command::Scan(page) => {
                let KeyRange { start, end } = range_of(page);
                check_snapshot(breaks, self.timestamp, &start, &end)
            }
            other => unreachable!("{other:?} is no read of a snapshot"),
        }
    }

    fn check_key_history(&self, breaks: &HistoryBreaks, key: &Bytes) -> Result<()> {
        check_snapshot(breaks, self.timestamp, key, &successor(key))
    }
}

/// The pages of a scan. All are read at one timestamp, so the scan is a snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotPages<'a> {
    snapshot: &'a Snapshot,
    /// See [`ScanRequest::shared_prefix_bytes`].
    shared_prefix_bytes: Option<u32>,
    /// Whether the pages have the version of each pair as its stamp.
    needs_versions: bool,
}

impl PageSource for SnapshotPages<'_> {
    async fn read(&self, page: Page, is_bulk: bool) -> Result<ScannedPage> {
        let Page { start, end, limit, reverse, keys_only } = page;
        let (start_key, end_key) = if reverse { (end, start) } else { (start, end) };
        let scan = Command::Scan(ScanRequest {
            context: is_bulk.then(|| Context { not_fill_cache: true, ..Context::default() }),
            start_key,
            end_key,
            limit,
            version: self.snapshot.timestamp,
            key_only: keys_only,
            reverse,
            need_commit_ts: self.needs_versions,
            shared_prefix_bytes: self.shared_prefix_bytes,
            ..ScanRequest::default()
        });
        let (sent, answer) = match self.snapshot.read_part(scan, self.snapshot.deadline()).await? {
            (Command::Scan(sent), Answer::Scan(answer)) => (sent, answer),
            (_, other) => return Err(other.unexpected()),
        };
        let versioned = answer.pairs.iter().filter(|_| self.needs_versions);
        let stamps = versioned.map(|pair| pair.commit_ts).collect();
        let pairs = answer.pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
        let page = ScannedPage::new(range_of(&sent), reverse, pairs, answer.is_complete);
        Ok(ScannedPage { stamps, ..page })
    }
}

/// In a reverse scan, the protocol has the upper bound as the start.
fn range_of(ScanRequest { start_key, end_key, reverse, .. }: &ScanRequest) -> KeyRange {
    let (start, end) = if *reverse { (end_key, start_key) } else { (start_key, end_key) };
    KeyRange { start: start.clone(), end: end.clone() }
}
