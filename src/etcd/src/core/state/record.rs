//! A record of the log: the effects of one batch of writes. It is stored in parts, because events
//! and blobs outlive the rest, and because the stores limit the size of a value.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use client::ScanOptions;
use client::timestamp::physical_ms;
use prost::Message;

use super::deletion::Deletion;
use super::pieces::{self, Pieces};
use super::stored::{BlobId, Blobs, StoredEvent, StoredKv};
use crate::core::error::{Error, Result};
use crate::core::keys::{
    self, BLOB, EVENTS, FREED, LOG_START, PRESENT, Position, ROWS, RequestedKeys, SUMMARY,
};
use crate::core::limits::STORED_NUMBER_MAX;
use crate::core::store::{Row, Scanner, Transaction, decode};

/// The data under a prefix begin in this format, which gateways of all versions share.
const FIRST_FORMAT: u32 = 1;
/// They get this one with their first user, role or large deletion. A gateway refuses a format that
/// it does not know, so none serves data whose passwords it would not ask for.
const SECOND_FORMAT: u32 = 2;
/// They get this one with their first blob.
const THIRD_FORMAT: u32 = 3;
/// They get this one with the first blob that has several pieces.
const FORMAT: u32 = 4;
/// What a row weighs beyond its bytes. An event counts once for each row that it may change.
pub(super) const ITEM_WEIGHT: u64 = 256;
const RECORD_WEIGHT: u64 = 1024;
/// The trim reads many lists of freed blobs at once, so each of their parts is small.
const FREED_PART_BYTES: usize = 2 << 10;
/// The first page of a scan of the log, whose values may be large.
const LOG_PAIRS_FIRST: u64 = 8;

/// The moment of the next record; see `clock`.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    /// A timestamp that is not before the moment.
    pub(crate) timestamp: u64,
    /// A contact time that is not before the moment.
    pub(crate) stamped_by: Duration,
    /// At least this much has passed since the moment of the previous record.
    pub(crate) passed_ms: u64,
}

/// The state after a record, apart from the rows. It gains no field within a format: a gateway that
/// does not know one would drop it from the row `applied`, and heads are compared whole.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Head {
    #[prost(uint32, tag = 1)]
    format: u32,
    #[prost(uint64, tag = 2)]
    pub sequence: u64,
    #[prost(int64, tag = 3)]
    first_revision: i64,
    #[prost(int64, tag = 4)]
    pub revision: i64,
    /// The oldest revision that may be read or watched.
    #[prost(int64, tag = 5)]
    pub compacted: i64,
    /// The [`Moment`] of the record.
    #[prost(uint64, tag = 6)]
    pub(crate) timestamp: u64,
    /// The gateway that wrote the record.
    #[prost(uint64, tag = 7)]
    pub(crate) writer: u64,
    /// A bit for each slot of the turns, which changes when its turn ends.
    #[prost(uint64, tag = 8)]
    pub(crate) turns: u64,
    /// The weight of all records so far.
    #[prost(uint64, tag = 9)]
    pub(crate) log_weight: u64,
    /// The lease clock, by which deadlines count.
    #[prost(uint64, tag = 10)]
    pub(crate) clock_ms: u64,
    #[prost(uint64, tag = 11)]
    pub leases: u64,
    #[prost(uint64, tag = 12)]
    pub keys: u64,
    /// The size of the newest keys and values.
    #[prost(uint64, tag = 13)]
    pub bytes: u64,
    /// The revision up to which the next compaction by age goes.
    #[prost(int64, tag = 14)]
    pub(crate) mark_revision: i64,
    /// The Unix time at which that was the newest revision.
    #[prost(uint64, tag = 15)]
    pub(crate) mark_ms: u64,
    /// The random number of an import that has not finished, or 0.
    #[prost(uint64, tag = 16)]
    pub(crate) import: u64,
    /// Whether the row with users and roles was ever written; since format 2.
    #[prost(bool, tag = 17)]
    pub(crate) has_accounts: bool,
    /// Whether a large deletion has begun and not ended; since format 2.
    #[prost(bool, tag = 18)]
    pub is_deleting: bool,
}

impl Head {
    /// The state before the first record, with the numbers of a new etcd.
    pub(crate) fn initial() -> Head {
        Head {
            format: FIRST_FORMAT,
            revision: 1,
            compacted: -1,
            mark_revision: -1,
            ..Head::default()
        }
    }

    pub(crate) fn read(key: &[u8], value: Bytes) -> Result<Head> {
        let head: Head = decode(key, value)?;
        if head.format > FORMAT {
            return Err(Error::LaterFormat(format!(
                "{} has the format {}, and this release knows {FORMAT}",
                key.escape_ascii(),
                head.format
            )));
        }
        if head.is_valid() { Ok(head) } else { Err(not_of_gateway(key)) }
    }

    pub(crate) fn is_valid(&self) -> bool {
        let counters = [self.sequence, self.log_weight, self.clock_ms, self.leases];
        (FIRST_FORMAT..=FORMAT).contains(&self.format)
            && (1..=STORED_NUMBER_MAX).contains(&self.revision)
            && (0..=self.revision + 1).contains(&self.first_revision)
            && self.compacted.max(self.mark_revision) <= self.revision
            && counters.iter().all(|counter| *counter <= STORED_NUMBER_MAX.cast_unsigned())
    }

    /// The head with which a repair begins a new log after this one, without its totals.
    pub(crate) fn after_repair(&self, revision: i64, timestamp: u64) -> Head {
        Head {
            // The next sequence belongs to the summary that has ended the old log.
            sequence: self.sequence + 2,
            first_revision: revision,
            revision,
            compacted: revision,
            timestamp,
            mark_revision: revision,
            mark_ms: physical_ms(timestamp),
            // An import may have lost keys. With another number, it has to begin again.
            import: if self.is_importing() { timestamp } else { 0 },
            format: self.format,
            has_accounts: self.has_accounts,
            is_deleting: self.is_deleting,
            ..Head::initial()
        }
    }

    pub(crate) fn mark_accounts(&mut self) {
        self.format = self.format.max(SECOND_FORMAT);
        self.has_accounts = true;
    }

    pub(crate) fn mark_blobs(&mut self) {
        self.format = self.format.max(THIRD_FORMAT);
    }

    pub(crate) fn mark_pieces(&mut self) {
        self.format = FORMAT;
    }

    pub(crate) fn may_have_blobs(&self) -> bool {
        self.format >= THIRD_FORMAT
    }

    pub(crate) fn begin_deletion(&mut self) {
        self.format = self.format.max(SECOND_FORMAT);
        self.is_deleting = true;
    }

    /// Whether there are neither keys nor history. A repair raises the revision of such data too.
    pub(crate) fn is_unused(&self) -> bool {
        self.keys == 0 && self.revision <= self.compacted.max(1)
    }

    pub fn is_importing(&self) -> bool {
        self.import != 0
    }

    pub(crate) fn position(&self) -> Position {
        Position { first_revision: self.first_revision, sequence: self.sequence }
    }

    pub(crate) fn next_position(&self) -> Position {
        Position { first_revision: self.revision + 1, sequence: self.sequence + 1 }
    }

    /// The head of the next record, before its first request.
    pub(crate) fn next(&self, moment: Moment, writer: u64, turns: u64) -> Head {
        let Position { first_revision, sequence } = self.next_position();
        Head {
            first_revision,
            sequence,
            timestamp: moment.timestamp,
            writer,
            turns,
            clock_ms: self.clock_ms + if self.is_importing() { 0 } else { moment.passed_ms },
            log_weight: self.log_weight + RECORD_WEIGHT,
            mark_ms: if self.sequence == 0 { physical_ms(moment.timestamp) } else { self.mark_ms },
            ..*self
        }
    }
}

/// The field of a summary that follows those of its head.
#[derive(Message)]
struct Signature {
    #[prost(bytes = "bytes", tag = 100)]
    writer_address: Bytes,
}

/// The address in a summary; empty if it has none.
pub(crate) fn writer_address(summary: &[u8]) -> Bytes {
    Signature::decode(summary).unwrap_or_default().writer_address
}

pub(crate) fn not_of_gateway(key: &[u8]) -> Error {
    Error::Damaged(format!("{} was not written by a gateway", key.escape_ascii()))
}

/// The value of a part other than the summary.
#[derive(Message)]
struct Part {
    #[prost(message, repeated, tag = 1)]
    events: Vec<StoredEvent>,
    #[prost(message, repeated, tag = 2)]
    rows: Vec<StoredRow>,
    /// Later records have further events of the same revision.
    #[prost(bool, tag = 3)]
    is_continued: bool,
    #[prost(message, optional, tag = 4)]
    blob: Option<StoredKv>,
    #[prost(message, repeated, tag = 5)]
    freed: Vec<BlobId>,
}

// The tags of the lists of a `Part`.
const EVENTS_TAG: u32 = 1;
const ROWS_TAG: u32 = 2;
const FREED_TAG: u32 = 5;

/// Decodes a part of the kind [`FREED`].
pub(crate) fn freed_blobs(key: &[u8], value: Bytes) -> Result<Vec<BlobId>> {
    Ok(decode::<Part>(key, value)?.freed)
}

#[derive(Message)]
struct StoredRow {
    #[prost(bytes = "bytes", tag = 1)]
    key: Bytes,
    #[prost(bytes = "bytes", optional, tag = 2)]
    value: Option<Bytes>,
}

/// An event weighs as much with blobs as without, because a watch may load them.
pub(crate) fn event_weight(event: &StoredEvent) -> u64 {
    let leases = event.versions().filter(|kv| kv.lease != 0);
    event.encoded_len() as u64 + event.blob_bytes() + ITEM_WEIGHT * (1 + leases.count() as u64)
}

pub(crate) fn row_weight((key, value): &Row) -> u64 {
    (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64 + ITEM_WEIGHT
}

/// The row of a key. The key is not repeated in the value.
pub(crate) fn value_row(key: &[u8], kv: Option<&StoredKv>) -> Row {
    let encode =
        |kv: &StoredKv| StoredKv { key: Bytes::new(), ..kv.clone() }.encode_to_vec().into();
    (keys::value(key), kv.map(encode))
}

/// Decodes the row of a key.
pub(crate) fn key_value(key: Bytes, row: Bytes) -> Result<StoredKv> {
    let kv: StoredKv = decode(&key, row)?;
    if kv.is_valid() { Ok(StoredKv { key, ..kv }) } else { Err(not_of_gateway(&key)) }
}

/// The rows that an event changes.
pub(crate) fn rows_of(event: &StoredEvent) -> impl Iterator<Item = Row> {
    attachments_of(event).chain([value_row(event.key(), event.written())])
}

/// The changes with which an event moves its key from one lease to another.
pub(crate) fn attachments_of(event: &StoredEvent) -> impl Iterator<Item = Row> {
    let key = event.key();
    let old_lease = event.prev_kv.as_ref().map_or(0, |previous| previous.lease);
    let new_lease = event.written().map_or(0, |kv| kv.lease);
    let mut detached = None;
    let mut attached = None;
    if old_lease != new_lease {
        if old_lease != 0 {
            detached = Some((keys::attachment(old_lease, key), None));
        }
        if new_lease != 0 {
            attached = Some((keys::attachment(new_lease, key), Some(PRESENT)));
        }
    }
    [detached, attached].into_iter().flatten()
}

/// Returns the keys and values that store a record.
pub(crate) fn encode<'a>(
    head: &Head,
    writer_address: &Bytes,
    events: &[StoredEvent],
    blobs: impl IntoIterator<Item = (&'a BlobId, &'a StoredKv)>,
    rows: &[Row],
    part_bytes: usize,
) -> Vec<(Bytes, Bytes)> {
    let mut event_parts = encode_list(EVENTS_TAG, events, part_bytes);
    // Only the last record of a large deletion raises the head to the revision of its events.
    if events.last().is_some_and(|last| last.revision() > head.revision) {
        event_parts[0].extend(Part { is_continued: true, ..Part::default() }.encode_to_vec());
    }
    let rows: Vec<_> = rows.iter().cloned().map(|(key, value)| StoredRow { key, value }).collect();
    let row_parts = encode_list(ROWS_TAG, &rows, part_bytes);
    let freed: Vec<BlobId> = events.iter().filter_map(StoredEvent::freed_blob).collect();
    let freed_parts = encode_list(FREED_TAG, &freed, part_bytes.min(FREED_PART_BYTES));

    let mut pairs = Vec::new();
    for (key, piece) in blobs.into_iter().flat_map(|(id, blob)| pieces::cut(*id, blob)) {
        let part = Part { blob: Some(piece), ..Part::default() };
        pairs.push((key, part.encode_to_vec().into()));
    }
    for (kind, parts) in [(EVENTS, event_parts), (FREED, freed_parts), (ROWS, row_parts)] {
        pairs.reserve(parts.len());
        for (number, part) in parts.into_iter().enumerate() {
            pairs.push((head.position().part(kind, number), part.into()));
        }
    }
    let signature = Signature { writer_address: writer_address.clone() };
    let summary = [head.encode_to_vec(), signature.encode_to_vec()].concat();
    pairs.push((head.position().summary(), summary.into()));
    pairs
}

/// Encodes the field of [`Part`] that has this tag.
fn encode_list(tag: u32, items: &[impl Message], part_bytes: usize) -> Vec<Vec<u8>> {
    let mut parts: Vec<Vec<u8>> = Vec::new();
    for item in items {
        if parts.last().is_none_or(|part| part.len() + item.encoded_len() > part_bytes) {
            parts.push(Vec::new());
        }
        prost::encoding::message::encode(tag, item, parts.last_mut().expect("there is a part"));
    }
    parts
}

#[derive(Debug, Default)]
pub(crate) struct Record {
    /// It has the default value if the trim has deleted the summary, and left only the events.
    pub(crate) head: Head,
    pub(crate) writer_address: Bytes,
    pub(crate) events: Vec<StoredEvent>,
    /// The large values that its events have put.
    pub(crate) blobs: Blobs,
    /// It is empty once all parts were added.
    pub(crate) pieces: Pieces,
    /// The changes of rows that do not follow from the events.
    pub(crate) other_rows: Vec<Row>,
    /// The weight of the events.
    pub(crate) events_weight: u64,
    /// Whether later records have further events of its revision.
    pub(crate) is_continued: bool,
    /// The indexes of the events, sorted by key.
    by_key: OnceLock<Vec<usize>>,
}

impl Record {
    pub(crate) fn add_part(&mut self, key: &[u8], value: &[u8]) -> Result {
        // A record stays in memory, and must not keep a much larger buffer alive.
        let value = Bytes::copy_from_slice(value);
        let (position, kind) = Position::of(key)?;
        if kind == SUMMARY {
            self.writer_address = writer_address(&value);
            self.head = Head::read(key, value)?;
            return Ok(());
        }
        let bytes = value.len() as u64;
        let Part { events, rows, is_continued, blob, .. } = decode(key, value)?;
        match blob {
            Some(blob) => return self.add_blob(key, position, blob),
            // No repair and no trim would ever delete such a part.
            None if kind == BLOB => return Err(not_of_gateway(key)),
            None => {}
        }
        self.is_continued |= is_continued;
        let has_valid_events = events.iter().all(|event| event.is_valid(position));
        if !has_valid_events || !rows.iter().all(|row| keys::is_row(&row.key)) {
            return Err(not_of_gateway(key));
        }
        if !events.is_empty() {
            let blob_bytes: u64 = events.iter().map(StoredEvent::blob_bytes).sum();
            self.events_weight += bytes + blob_bytes + ITEM_WEIGHT * events.len() as u64;
        }
        self.events.extend(events);
        // A row may outlive its record in the cache.
        let copy = |bytes: Bytes| Bytes::copy_from_slice(&bytes);
        self.other_rows.extend(rows.into_iter().map(|row| (copy(row.key), row.value.map(copy))));
        Ok(())
    }

    fn add_blob(&mut self, key: &[u8], position: Position, blob: StoredKv) -> Result {
        if let Some(id) = blob.blob {
            let whole = self.pieces.add(id, key, blob).map_err(|_| not_of_gateway(key))?;
            self.blobs.0.extend(whole.map(|whole| (id, whole)));
            return Ok(());
        }
        let number = keys::part_number(key).ok_or_else(|| not_of_gateway(key))?;
        let id = BlobId::new(position, number, &blob.value);
        let is_valid = blob.fits(position) && blob.is_valid() && !blob.value.is_empty();
        if !is_valid || !id.keys().eq([key]) {
            return Err(not_of_gateway(key));
        }
        self.blobs.0.insert(id, blob);
        Ok(())
    }

    /// Whether this is the record after a head.
    pub(crate) fn follows(&self, previous: &Head) -> bool {
        let revision_max = self.head.revision + i64::from(self.head.is_deleting);
        self.head.position() == previous.next_position()
            && self.head.log_weight >= previous.log_weight
            && self.events.iter().all(|event| event.revision() <= revision_max)
    }

    /// The value that the record gives to a row that does not follow from events.
    pub(crate) fn other_row(&self, key: &[u8]) -> Option<Bytes> {
        self.other_rows.iter().rfind(|row| row.0 == key)?.1.clone()
    }

    /// The keys of the large deletion that ends with this record.
    pub(crate) fn ended_deletion(&self) -> Option<RequestedKeys> {
        if self.head.is_deleting {
            return None;
        }
        let row = self.other_row(&keys::DELETION)?;
        Some(Deletion::decode(row).ok()?.keys())
    }

    /// Whether earlier records may have events of its first revision.
    pub(crate) fn may_continue_earlier(&self) -> bool {
        self.head.is_deleting || self.ended_deletion().is_some()
    }

    /// A copy of the events of a deletion that does not keep the deleted values in memory.
    pub(crate) fn without_values(&self) -> Record {
        let bare = |event: &StoredEvent| {
            let key = Bytes::copy_from_slice(event.key());
            let kv = StoredKv { key, mod_revision: event.revision(), ..StoredKv::default() };
            StoredEvent { is_delete: true, kv, prev_kv: None }
        };
        let events: Vec<StoredEvent> = self.events.iter().map(bare).collect();
        Record { events_weight: events.iter().map(event_weight).sum(), events, ..Record::default() }
    }

    /// Whether the record raises the revision without events, as the end of an import does.
    pub(crate) fn skips_revisions(&self) -> bool {
        self.events.is_empty() && self.head.revision >= self.head.first_revision
    }

    /// All rows that the record changes. Of two with one key, the later one counts.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        self.events.iter().flat_map(rows_of).chain(self.other_rows.iter().cloned())
    }

    /// What the key of an event had at the previous revision. A transaction may put a key and then
    /// delete it.
    pub(crate) fn value_before(&self, event: &StoredEvent) -> Option<StoredKv> {
        let previous = event.prev_kv.as_ref()?;
        let revision = event.revision();
        if previous.mod_revision < revision {
            return Some(previous.clone());
        }
        let key = RequestedKeys::new(&previous.key, &Bytes::new());
        self.events_in(&key).find(|own| own.revision() == revision)?.prev_kv.clone()
    }

    /// The events of some keys, in their order in the record.
    pub(crate) fn events_in(&self, range: &RequestedKeys) -> impl Iterator<Item = &StoredEvent> {
        let mut found: Vec<usize> = self.indexes_in(range).collect();
        found.sort_unstable();
        found.into_iter().map(|index| &self.events[index])
    }

    pub(crate) fn has_events_in(&self, range: &RequestedKeys) -> bool {
        self.indexes_in(range).next().is_some()
    }

    fn indexes_in(&self, range: &RequestedKeys) -> impl Iterator<Item = usize> {
        let by_key = self.by_key.get_or_init(|| {
            let mut indexes: Vec<usize> = (0..self.events.len()).collect();
            indexes.sort_unstable_by_key(|index| self.events[*index].key());
            indexes
        });
        let first = by_key.partition_point(|index| range.start > self.events[*index].key());
        let is_inside = |index: &usize| range.contains(self.events[*index].key());
        by_key[first..].iter().copied().take_while(is_inside)
    }
}

/// Reads the stored records of a range of the log.
pub(crate) struct LogReader(Scanner);

impl LogReader {
    pub(crate) fn new(txn: &Arc<dyn Transaction>, from: Position, end: Bytes) -> LogReader {
        LogReader(Scanner::new(txn, (from.start(), end), LOG_PAIRS_FIRST))
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Arc<Record>>> {
        let mut record = Record::default();
        let mut record_position = None;
        while let Some((key, value)) = self.0.peek().await? {
            let (position, kind) = Position::of(key)?;
            // A trimmed record has no summary, and ends where the next one begins.
            if record_position.is_some_and(|current| current != position) {
                break;
            }
            record_position = Some(position);
            record.add_part(key, value)?;
            self.0.next().await?;
            if kind == SUMMARY {
                break;
            }
        }
        if record_position.is_some() { Ok(Some(Arc::new(record))) } else { Ok(None) }
    }
}

/// The position from which on the stored log has the events of `revision` and all later ones.
pub(crate) async fn position_of(txn: &dyn Transaction, revision: i64) -> Result<Position> {
    let below = ScanOptions::range(LOG_START, Position::before(revision + 1).start());
    let last = ScanOptions { reverse: true, keys_only: true, limit: Some(1), ..below };
    let first_revision = match txn.scan(last).await?.pairs.pop() {
        Some((key, _)) => keys::number(&key, 0)?,
        None => revision,
    };
    Ok(Position::before(first_revision))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blob_without_its_value_is_damage() {
        let key = Position { first_revision: 1, sequence: 1 }.part(BLOB, 0);
        let error = Record::default().add_part(&key, b"").unwrap_err();
        assert_eq!(error.to_string(), not_of_gateway(&key).to_string());
    }
}
