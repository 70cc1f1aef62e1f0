//! The state after one record: a snapshot of the rows, and the later records in memory.
//!
//! A view never changes for those who hold it, and a clone shares its maps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use rpds::RedBlackTreeMapSync as Map;

use super::accounts::Accounts;
use super::cache::Cache;
use super::deletion::Deletion;
use super::earlier_bases::{EarlierBase, EarlierBases};
use super::index::Index;
use super::kept::KeptLeases;
use super::limited_reader::{LimitedReader, ReadLimit, ReadTimeout};
use super::meter::{CallMemory, Meter};
use super::record::{Head, LogReader, Record, key_value, position_of, writer_address};
use super::stored::{BlobId, StoredKv};
use crate::core::breaks::{CheckedStore, HistoryPosition};
use crate::core::error::{Error, Result};
use crate::core::keys::{self, ACCOUNTS, APPLIED, CLAIM_TAG, DELETION, LOG_END, Position};
use crate::core::limits::Limits;
use crate::core::store::{Row, Transaction};

const READ_TIMEOUT: Duration = Duration::from_millis(300);

/// Rows with their new values; `None` deletes one.
pub(crate) type Rows = Map<Bytes, Option<Bytes>>;

/// A row that a request is known to read.
#[derive(Clone)]
pub(crate) struct WantedRow {
    pub(crate) row: Bytes,
    /// Otherwise the revisions of a key suffice, which the index may have.
    pub(crate) needs_value: bool,
}

impl WantedRow {
    pub(crate) fn with_value(row: Bytes) -> WantedRow {
        WantedRow { row, needs_value: true }
    }
}

/// A snapshot of the rows.
pub(crate) struct Base {
    pub(crate) txn: Arc<dyn Transaction>,
    /// The last record that the rows contain.
    pub(crate) applied: Head,
}

impl Base {
    pub(crate) async fn read(txn: Arc<dyn Transaction>) -> Result<Arc<Base>> {
        let applied = match txn.get(vec![APPLIED]).await?.pop() {
            Some((_, value)) if value.starts_with(CLAIM_TAG) => return Err(Error::Repairing),
            Some((key, value)) => Head::read(&key, value)?,
            None => Head::initial(),
        };
        Ok(Arc::new(Base { txn, applied }))
    }

    fn as_earlier(&self) -> EarlierBase {
        EarlierBase { revision: self.applied.revision, timestamp: self.txn.timestamp() }
    }
}

/// The rows that some consecutive records change. A layer is dropped whole when all are applied.
#[derive(Clone, Default)]
struct Layer {
    last_sequence: u64,
    rows: Rows,
}

/// Rows that were read from a base in advance.
pub(crate) struct Prefetched {
    /// The timestamp of the base.
    timestamp: u64,
    rows: BTreeMap<Bytes, Option<Bytes>>,
}

#[derive(Clone)]
pub(crate) struct View {
    pub(crate) head: Head,
    /// The address of the gateway that has written the head; empty if it has none.
    pub(crate) writer_address: Bytes,
    /// The last record of another gateway since the view was loaded.
    pub(crate) foreign_sequence: u64,
    /// The moment of the head was not after this contact time.
    pub(crate) stamped_by: Duration,
    /// The timestamp of the first base. Views that share it are of one history, and are one keeper
    /// of leases.
    pub(crate) loaded: u64,
    /// The head is at least as new as the snapshot of the base.
    pub(crate) base: Arc<Base>,
    /// The rows of all records that the base lacks. The last layer is the newest.
    layers: Vec<Layer>,
    /// Whether the last layer has the changes of a draft, which are in no record.
    is_draft: bool,
    /// Consecutive records up to the head: all that the base lacks, and some older ones.
    records: Map<Position, Arc<Record>>,
    pub(crate) prefetched: Option<Arc<Prefetched>>,
    pub(crate) cache: Arc<Mutex<Cache>>,
    pub(crate) index: Arc<RwLock<Index>>,
    pub(super) earlier_bases: Arc<Mutex<EarlierBases>>,
    /// The blobs of the record that is being drafted on this view.
    pub(crate) drafted_blobs: Map<BlobId, StoredKv>,
    pub(crate) kept: Arc<Mutex<KeptLeases>>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) meter: Meter,
}

impl View {
    /// The state of a base.
    pub(crate) fn new(base: Arc<Base>, limits: &Limits) -> View {
        let mut earlier_bases = EarlierBases::default();
        earlier_bases.add(base.as_earlier());
        View {
            head: base.applied,
            writer_address: Bytes::new(),
            foreign_sequence: 0,
            stamped_by: Duration::ZERO,
            kept: Arc::default(),
            accounts: Arc::default(),
            loaded: base.txn.timestamp(),
            cache: Arc::new(Mutex::new(Cache::new(base.applied.sequence, limits))),
            index: Arc::new(RwLock::new(Index::new(&base.applied, limits))),
            earlier_bases: Arc::new(Mutex::new(earlier_bases)),
            drafted_blobs: Map::default(),
            base,
            layers: vec![Layer::default()],
            is_draft: false,
            records: Map::default(),
            prefetched: None,
            meter: Meter::new(limits.result_bytes_max),
        }
    }

    /// The present state. Its base has a transaction of its own, which nobody commits.
    pub(crate) async fn load(
        store: &Arc<CheckedStore>,
        position: HistoryPosition,
        limits: &Limits,
    ) -> Result<View> {
        View::read(&store.begin(position).await?, limits).await
    }

    /// The state in a snapshot.
    pub(crate) async fn read(txn: &Arc<dyn Transaction>, limits: &Limits) -> Result<View> {
        let mut view = View::new(Base::read(Arc::clone(txn)).await?, limits);
        let head = view.head;
        // The trim keeps this summary, and a restore writes it after the rows of all keys.
        if head.sequence > 0 {
            let found = txn.get(vec![head.position().summary()]).await?.pop();
            let (_, summary) = found.ok_or_else(|| missing_record(head.sequence))?;
            view.writer_address = writer_address(&summary);
        }
        if head.has_accounts {
            view.accounts = Arc::new(Accounts::of_row(view.get(ACCOUNTS).await?));
        }
        let mut log = LogReader::new(txn, head.next_position(), LOG_END);
        while let Some(record) = log.next().await? {
            if !record.follows(&view.head) {
                return Err(missing_record(view.head.sequence + 1));
            }
            view.append(record);
        }
        Ok(view)
    }

    /// Makes the reads of the base pass a further limit.
    pub(crate) fn limited(mut self, limit: Arc<dyn ReadLimit>) -> View {
        let txn = Arc::new(LimitedReader { txn: Arc::clone(&self.base.txn), limit });
        self.base = Arc::new(Base { txn, applied: self.base.applied });
        self
    }

    /// Makes each read of the base end with [`Error::Stalled`] unless the stores answer soon after
    /// the time that it is `expected` to take.
    pub(crate) fn with_read_timeout(self, store: &Arc<CheckedStore>, expected: Duration) -> View {
        let store = Arc::clone(store);
        let timer = Box::new(move || store.sleep(expected + READ_TIMEOUT));
        self.limited(Arc::new(ReadTimeout(timer)))
    }

    /// Counts the results of this view, and the pages of its scans, in the memory of a read.
    pub(crate) fn metered(mut self, memory: &CallMemory) -> View {
        self.meter.start(memory);
        match self.meter.limit_of_pages() {
            Some(limit) => self.limited(limit),
            None => self,
        }
    }

    pub(crate) fn history_position(&self) -> HistoryPosition {
        HistoryPosition { timestamp: self.base.txn.timestamp(), has_log: self.head.sequence > 0 }
    }

    /// The record [follows](Record::follows) the head. Of all clones of a view, only one may take
    /// it, because they share the index.
    pub(crate) fn append(&mut self, record: Arc<Record>) {
        assert_eq!(record.head.position(), self.head.next_position(), "the log has no gaps");
        self.head = record.head;
        self.writer_address = record.writer_address.clone();
        if let Some(row) = record.other_row(&ACCOUNTS) {
            self.accounts = Arc::new(Accounts::of_row(Some(row)));
        }
        record.rows().for_each(|row| self.set(row));
        self.index.write().follow(&record);
        self.records.insert_mut(record.head.position(), record);
    }

    /// Changes a row of this view alone.
    pub(crate) fn set(&mut self, (key, value): Row) {
        let layer = self.layers.last_mut().expect("there is a layer");
        layer.last_sequence = self.head.sequence;
        layer.rows.insert_mut(key, value);
    }

    /// Later changes go to a new layer, so that they copy no part of a large one.
    pub(crate) fn add_layer(&mut self) {
        self.layers.push(Layer::default());
    }

    /// Makes this the view of a draft.
    pub(super) fn begin_draft(&mut self) {
        self.add_layer();
        self.is_draft = true;
    }

    /// The view on which a draft has begun. Any other view stays as it is.
    pub(crate) fn without_draft(&self) -> View {
        let mut view = self.clone();
        if std::mem::take(&mut view.is_draft) {
            view.layers.pop();
            view.head = *self.logged_head();
        }
        view
    }

    /// The head of the last record. That of a draft is ahead of it.
    pub(crate) fn logged_head(&self) -> &Head {
        if !self.is_draft {
            return &self.head;
        }
        self.records.last().map_or(&self.base.applied, |(_, record)| &record.head)
    }

    /// The first row of a range that a draft has changed.
    pub(crate) fn first_drafted(
        &self,
        start: &Bytes,
        end: &Bytes,
    ) -> Option<(&Bytes, &Option<Bytes>)> {
        let drafted = self.layers.last().filter(|_| self.is_draft)?;
        drafted.rows.range::<Bytes, _>(start..).next().filter(|(row, _)| *row < end)
    }

    /// Whether a head is that of the base or of a record in memory.
    pub(crate) fn knows(&self, head: &Head) -> bool {
        let record = self.records.get(&head.position());
        *head == self.base.applied || record.is_some_and(|record| record.head == *head)
    }

    /// Moves to a newer base, and forgets what it contains but for `history_weight` of the log.
    /// Of all clones of a view, only one may do this, because they share the cache.
    pub(crate) fn rebase(&mut self, base: Arc<Base>, history_weight: u64) {
        let applied = base.applied.sequence;
        let is_older = base.txn.timestamp() < self.base.txn.timestamp();
        if is_older || applied < self.base.applied.sequence || !self.knows(&base.applied) {
            return;
        }
        if applied > self.base.applied.sequence {
            let records = self.records_after(&self.base.applied);
            let newly_applied = records.take_while(|record| record.head.sequence <= applied);
            self.cache.lock().advance(applied, newly_applied.flat_map(|record| record.rows()));
            self.layers.retain(|layer| layer.last_sequence > applied);
            self.add_layer();
        }
        while let Some((&position, oldest)) = self.records.first()
            && position.sequence <= applied
            && self.head.log_weight - oldest.head.log_weight >= history_weight
        {
            self.cache.lock().inherit_blobs(oldest);
            self.records.remove_mut(&position);
        }
        // Readers of the previous base may still add their scans to the index.
        self.index.write().forget_records(self.base.applied.sequence);
        self.earlier_bases.lock().add(base.as_earlier());
        self.base = base;
    }

    /// Keeps only the records that the base lacks, in a view that may be held for long.
    pub(crate) fn forget_history(&mut self) {
        let first = self.base.applied.next_position();
        if self.oldest_remembered() < first {
            let unapplied = self.records.range(first..);
            self.records = unapplied.map(|(at, record)| (*at, Arc::clone(record))).collect();
        }
    }

    pub(super) fn record_at(&self, position: Position) -> Option<&Arc<Record>> {
        self.records.get(&position)
    }

    /// The records after one that the view [knows](View::knows).
    pub(crate) fn records_after(&self, head: &Head) -> impl Iterator<Item = &Arc<Record>> {
        self.records.range(head.next_position()..).map(|(_, record)| record)
    }

    pub(crate) fn layers_from_newest(&self) -> impl Iterator<Item = &Rows> {
        self.layers.iter().rev().map(|layer| &layer.rows)
    }

    fn changed(&self, key: &Bytes) -> Option<&Option<Bytes>> {
        self.layers_from_newest().find_map(|rows| rows.get(key))
    }

    fn fetched(&self, key: &Bytes) -> Option<&Option<Bytes>> {
        let prefetched = self.prefetched.as_ref()?;
        if prefetched.timestamp != self.base.txn.timestamp() {
            return None;
        }
        prefetched.rows.get(key)
    }

    /// Returns a row that is changed, prefetched or cached. `Some(None)` is one that does not
    /// exist.
    pub(crate) fn in_memory(&self, key: &Bytes) -> Option<Option<Bytes>> {
        let cached = || self.cache.lock().get(self.base.applied.sequence, key);
        self.changed(key).or_else(|| self.fetched(key)).cloned().or_else(cached)
    }

    /// Whether a row that no draft has changed exists; `None` if the index cannot tell.
    fn is_indexed(&self, key: &Bytes) -> Option<bool> {
        Some(self.index.read().version(key, self.logged_head().revision)?.is_some())
    }

    /// Returns a row, unless that needs a request.
    fn known(&self, key: &Bytes) -> Option<Option<Bytes>> {
        self.in_memory(key).or_else(|| (self.is_indexed(key) == Some(false)).then_some(None))
    }

    /// Reads rows with one request, in place of those that were prefetched before.
    pub(crate) async fn prefetch(&mut self, wanted: &[WantedRow]) -> Result {
        let is_missing = |own: &&WantedRow| {
            self.in_memory(&own.row).is_none()
                && self.is_indexed(&own.row).is_none_or(|exists| exists && own.needs_value)
        };
        let missing: Vec<Bytes> =
            wanted.iter().filter(is_missing).map(|own| own.row.clone()).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let mut rows: BTreeMap<_, _> = missing.iter().map(|key| (key.clone(), None)).collect();
        let found = self.base.txn.get(missing).await?;
        rows.extend(found.into_iter().map(|(key, value)| (key, Some(value))));
        for (key, value) in &rows {
            self.cache.lock().add(self.base.applied.sequence, key, value.as_ref());
        }
        // The earlier prefetch is replaced, so the wanted rows that it has are carried over.
        for WantedRow { row: key, .. } in wanted {
            if let Some(value) = self.fetched(key) {
                rows.insert(key.clone(), value.clone());
            }
        }
        self.prefetched = Some(Arc::new(Prefetched { timestamp: self.base.txn.timestamp(), rows }));
        Ok(())
    }

    pub(crate) async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        match self.known(&key) {
            Some(value) => Ok(value),
            None => Ok(self.base.txn.get(vec![key]).await?.pop().map(|(_, value)| value)),
        }
    }

    pub(crate) async fn key_value(&self, key: &Bytes) -> Result<Option<StoredKv>> {
        let value = self.get(keys::value(key)).await?;
        value.map(|value| key_value(key.clone(), value)).transpose()
    }

    /// The large deletion that is under way, or that has ended last.
    pub(crate) async fn last_deletion(&self) -> Result<Option<Deletion>> {
        Ok(self.get(DELETION).await?.and_then(|row| Deletion::decode(row).ok()))
    }

    /// Whether the events of this revision and of all later ones are in memory.
    pub(crate) fn remembers(&self, revision: i64) -> bool {
        revision >= self.first_remembered()
    }

    /// The oldest revision that the view [remembers](View::remembers).
    pub(super) fn first_remembered(&self) -> i64 {
        // The events of a large deletion may begin in records that are no longer in memory.
        let is_first_incomplete = match self.records.first() {
            Some((_, oldest)) => oldest.may_continue_earlier(),
            None => self.head.is_deleting,
        };
        self.oldest_remembered().first_revision + i64::from(is_first_incomplete)
    }

    fn oldest_remembered(&self) -> Position {
        self.records.first().map_or(self.head.next_position(), |(position, _)| *position)
    }

    /// The records from one at or before `revision` on. The revision is remembered or not
    /// compacted.
    pub(crate) async fn history(&self, revision: i64) -> Result<History> {
        let mut history =
            History { stored: None, records: self.records.clone(), next: self.oldest_remembered() };
        if self.remembers(revision) {
            let mut earlier = self.records.range(..Position::before(revision + 1));
            let first = earlier.rfind(|(position, record)| {
                position.first_revision < revision || !record.may_continue_earlier()
            });
            if let Some((position, _)) = first {
                history.next = *position;
            }
        } else {
            let from = position_of(&*self.base.txn, revision).await?;
            history.stored = Some(LogReader::new(&self.base.txn, from, history.next.start()));
        }
        Ok(history)
    }
}

fn missing_record(sequence: u64) -> Error {
    Error::Damaged(format!("the log lacks its record {sequence}"))
}

/// Reads the log up to the head of a view.
pub(crate) struct History {
    stored: Option<LogReader>,
    records: Map<Position, Arc<Record>>,
    next: Position,
}

impl History {
    pub(crate) async fn next(&mut self) -> Result<Option<Arc<Record>>> {
        if let Some(stored) = &mut self.stored
            && let Some(record) = stored.next().await?
        {
            return Ok(Some(record));
        }
        let Some(record) = self.records.get(&self.next) else { return Ok(None) };
        self.next = record.head.next_position();
        Ok(Some(Arc::clone(record)))
    }
}
