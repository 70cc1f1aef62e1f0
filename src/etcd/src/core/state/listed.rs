//! A row that a read has found, and how its value is read afterwards.
//!
//! The index has no values, so a request first selects its keys, and then reads only their values.
//! A version that the view has comes from the view's rows. One that was replaced comes from the row
//! in an `earlier_bases`, or else from the event that has replaced it.

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use client::Pair;

use super::blobs::REQUEST_BYTES;
use super::index::IndexedRow;
use super::index::version::{NEVER, Version};
use super::record::{ITEM_WEIGHT, Record, key_value};
use super::stored::StoredKv;
use super::view::View;
use crate::api::KeyValue;
use crate::core::error::{Error, Result};
use crate::core::keys::{self, RequestedKeys, successor};
use crate::core::store::{Scanner, Transaction};

/// The encoding of a key takes at most this much besides the key and its value.
const FIELDS_BYTES_MAX: usize = 52;
/// From this number of rows on, a scan is cheaper than a get of each.
const SCANNED_ROWS_MIN: usize = 64;
/// The rows of one read enter the cache only if they fill less than this part of it.
const CACHE_PARTS: u64 = 128;
/// A reader of the log passes up to this many records of the last one's size, rather than seek.
const PASSED_RECORDS_MAX: i64 = 16;

pub(crate) struct Listed {
    pub(crate) row: Bytes,
    pub(crate) version: Version,
    /// The revision of the row's next change, or [`NEVER`].
    replaced_at: i64,
    /// The content of the row, once it is read.
    stored: Option<Box<StoredKv>>,
}

impl From<IndexedRow> for Listed {
    fn from(IndexedRow { row, version, replaced_at }: IndexedRow) -> Listed {
        Listed { row, version, replaced_at, stored: None }
    }
}

impl Listed {
    /// A row that was read with its value.
    pub(crate) fn of_row((row, value): Pair) -> Result<Listed> {
        if !keys::is_value(&row) {
            let version = Version::of_row(&row, &value)?;
            return Ok(Listed { row, version, replaced_at: NEVER, stored: None });
        }
        let kv = key_value(keys::key_of_value(&row), value)?;
        Ok(Listed { row, version: Version::of(&kv), replaced_at: NEVER, stored: Some(kv.into()) })
    }

    /// Leaves only the key and its revisions, which do not keep a page of a scan in memory.
    pub(crate) fn drop_value(&mut self) {
        if self.stored.take().is_some() {
            self.row = Bytes::copy_from_slice(&self.row);
        }
        self.version = Version { lease: 0, value_bytes: 0, is_blob: false, ..self.version };
    }

    /// The value, once it is [loaded](View::load_listed).
    pub(crate) fn value(&self) -> &[u8] {
        self.stored.as_ref().map_or(&[], |kv| &kv.value)
    }

    /// An upper bound of the size of the key's encoding, with its value.
    pub(crate) fn loaded_len(&self) -> usize {
        self.row.len() + self.version.value_bytes as usize + FIELDS_BYTES_MAX
    }

    /// The same for its row, which does not have the value of a blob.
    pub(crate) fn row_len(&self) -> usize {
        if self.version.is_blob { self.row.len() + FIELDS_BYTES_MAX } else { self.loaded_len() }
    }

    /// The memory that the key takes in a result.
    pub(crate) fn result_bytes(&self) -> usize {
        size_of::<KeyValue>() + self.loaded_len()
    }

    /// The row must have been [read](View::read_listed).
    pub(crate) fn into_stored(self) -> StoredKv {
        *self.stored.expect("the row is read")
    }

    /// The form for clients. It has a value if that was [loaded](View::load_listed).
    pub(crate) fn into_key_value(self) -> KeyValue {
        if let Some(kv) = self.stored {
            return kv.into_loaded();
        }
        let Version { create_revision, mod_revision, number: version, lease, .. } = self.version;
        let key = keys::into_key_of_value(self.row);
        KeyValue { key, create_revision, mod_revision, version, value: Bytes::new(), lease }
    }

    /// Takes the content of a row, if it is this version.
    fn offer(&mut self, value: Bytes) -> Result {
        let kv = key_value(keys::key_of_value(&self.row), value)?;
        if kv.mod_revision == self.version.mod_revision {
            self.stored = Some(kv.into());
        }
        Ok(())
    }

    fn missing(&self) -> Error {
        let key = keys::key_of_value(&self.row);
        let revision = self.version.mod_revision;
        Error::Damaged(format!("{} lacks its version of revision {revision}", key.escape_ascii()))
    }
}

impl View {
    /// Reads the rows of keys that were listed at a revision, and their blobs.
    pub(crate) async fn load_listed(&self, listed: &mut [Listed], revision: i64) -> Result {
        self.read_listed(listed, revision).await?;
        let ids = listed.iter().filter_map(|own| own.stored.as_ref()?.blob).collect();
        let blobs = self.blobs(ids).await?;
        listed.iter_mut().flat_map(|own| &mut own.stored).try_for_each(|kv| blobs.load(kv))
    }

    /// Reads the rows of keys that were listed at a revision.
    pub(crate) async fn read_listed(&self, listed: &mut [Listed], revision: i64) -> Result {
        if listed.iter().all(|own| own.stored.is_some()) {
            return Ok(());
        }
        let logged = self.logged_head().revision;
        let mut current = Vec::new();
        let mut replaced = Vec::new();
        for own in listed.iter_mut().filter(|own| own.stored.is_none()) {
            if own.replaced_at <= logged {
                replaced.push(own);
            } else if let Some(Some(value)) = self.in_memory(&own.row) {
                own.offer(value)?;
            } else {
                current.push(own);
            }
        }
        if !current.is_empty() {
            Box::pin(self.read_current(current)).await?;
        }
        if !replaced.is_empty() {
            Box::pin(self.read_replaced(replaced, revision)).await?;
        }
        listed.iter().find(|own| own.stored.is_none()).map_or(Ok(()), |own| Err(own.missing()))
    }

    /// Reads rows from the base. Few of them enter the cache, but a long list does not displace it.
    async fn read_current(&self, mut wanted: Vec<&mut Listed>) -> Result {
        let weight: u64 = wanted.iter().map(|own| own.row_len() as u64 + ITEM_WEIGHT).sum();
        let is_cached =
            weight <= self.cache.lock().share_of_rows() / CACHE_PARTS || wanted.len() == 1;
        let found = self.fetch(&self.base.txn, self.logged_head().revision, &mut wanted).await?;
        if is_cached {
            let mut cache = self.cache.lock();
            let applied = self.base.applied.sequence;
            found.iter().for_each(|(row, value)| cache.add(applied, row, Some(value)));
        }
        offer_all(&mut wanted, found)
    }

    /// Reads versions that were replaced after `revision`.
    async fn read_replaced(&self, mut wanted: Vec<&mut Listed>, revision: i64) -> Result {
        let bases = self.earlier_bases.lock().around(revision);
        let remembered = self.first_remembered();
        for base in bases {
            let mut of_base = Vec::new();
            for own in wanted.iter_mut().filter(|own| own.stored.is_none()) {
                let life = own.version.mod_revision..own.replaced_at;
                if life.contains(&base.revision) && own.replaced_at < remembered {
                    of_base.push(&mut **own);
                }
            }
            if of_base.is_empty() {
                continue;
            }
            let Some(txn) = self.base.txn.at(base.timestamp) else { break };
            match self.fetch(&txn, revision, &mut of_base).await {
                Ok(found) => offer_all(&mut of_base, found)?,
                Err(error) if error.is_too_old() => {
                    self.earlier_bases.lock().forget_up_to(base.timestamp);
                }
                Err(error) => return Err(error),
            }
        }
        wanted.retain(|own| own.stored.is_none());
        self.read_from_events(wanted).await
    }

    /// Sorts the keys, and returns those of their rows that a snapshot has, in the same order. It
    /// scans them if they are many, and most of their range at `revision`.
    async fn fetch(
        &self,
        txn: &Arc<dyn Transaction>,
        revision: i64,
        wanted: &mut [&mut Listed],
    ) -> Result<Vec<Pair>> {
        wanted.sort_by(|a, b| a.row.cmp(&b.row));
        if wanted.len() >= SCANNED_ROWS_MIN {
            let start = wanted[0].row.clone();
            let end = successor(&wanted[wanted.len() - 1].row);
            let between = self.index.read().count((&start, &end), revision);
            if between.unknown.is_none() && between.rows <= 2 * wanted.len() as u64 {
                return scan_rows(Scanner::new(txn, (start, end), between.rows + 1), wanted).await;
            }
        }
        get_rows(&**txn, wanted).await
    }

    /// Takes each version from the event that has replaced it.
    async fn read_from_events(&self, mut wanted: Vec<&mut Listed>) -> Result {
        wanted.sort_by_key(|own| own.replaced_at);
        let mut rest = &mut wanted[..];
        while let Some(first) = rest.first() {
            let sought = first.replaced_at;
            let mut history = self.history(sought).await?;
            let mut near_until = sought;
            while rest.first().is_some_and(|next| next.replaced_at <= near_until) {
                let record = history.next().await?.ok_or_else(|| rest[0].missing())?;
                let settled = offer_events(rest, &record);
                rest = &mut rest[settled..];
                near_until = near_until.max(reach_after(&record));
            }
        }
        Ok(())
    }
}

/// Returns the pairs of a scan that some sorted keys name.
async fn scan_rows(mut scanner: Scanner, wanted: &[&mut Listed]) -> Result<Vec<Pair>> {
    let mut found = Vec::with_capacity(wanted.len());
    let mut rest = wanted.iter().peekable();
    while let Some(pair) = scanner.next().await? {
        while rest.next_if(|own| own.row < pair.0).is_some() {}
        if rest.next_if(|own| own.row == pair.0).is_some() {
            found.push(pair);
        }
    }
    Ok(found)
}

/// Returns the rows of some keys, sorted.
async fn get_rows(txn: &dyn Transaction, wanted: &[&mut Listed]) -> Result<Vec<Pair>> {
    let mut found = Vec::with_capacity(wanted.len());
    let mut rows = Vec::new();
    let mut bytes = 0;
    for (number, own) in wanted.iter().enumerate() {
        rows.push(own.row.clone());
        bytes += own.row_len();
        if bytes >= REQUEST_BYTES || number + 1 == wanted.len() {
            found.extend(txn.get_large(take(&mut rows), take(&mut bytes)).await?);
        }
    }
    found.sort();
    Ok(found)
}

/// Gives keys the versions that a record has replaced. The keys are sorted by `replaced_at`.
/// Returns how many of the first ones need no later record.
fn offer_events(wanted: &mut [&mut Listed], record: &Record) -> usize {
    let Some(last) = record.events.last() else { return 0 };
    let reached = wanted.partition_point(|own| own.replaced_at <= last.revision());
    for own in wanted[..reached].iter_mut().filter(|own| own.stored.is_none()) {
        let key = RequestedKeys::of_key(&keys::key_of_value(&own.row));
        let mut replaced = record.events_in(&key).flat_map(|event| &event.prev_kv);
        let found = replaced.find(|kv| kv.mod_revision == own.version.mod_revision);
        own.stored = found.map(|kv| kv.detached().into());
    }
    // The further events of a large deletion's revision are in the next records.
    wanted[..reached].iter().take_while(|own| own.stored.is_some() || !record.is_continued).count()
}

/// The revision up to which reading on after a record is cheaper than a seek.
fn reach_after(record: &Record) -> i64 {
    let Some(first) = record.events.first() else { return 0 };
    let Some(last) = record.events.last() else { return 0 };
    let revisions = 1 + last.revision() - first.revision();
    last.revision().saturating_add(revisions.saturating_mul(PASSED_RECORDS_MAX))
}

/// Both lists are sorted by their rows.
fn offer_all(wanted: &mut [&mut Listed], found: Vec<Pair>) -> Result {
    let mut found = found.into_iter().peekable();
    for own in wanted {
        if let Some((_, value)) = found.next_if(|(row, _)| *row == own.row) {
            own.offer(value)?;
        }
    }
    Ok(())
}
