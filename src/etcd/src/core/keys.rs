//! The keys under a gateway's prefix. Numbers in keys have 16 hex digits, so they sort by value.
//!
//! | key | value |
//! |---|---|
//! | `accounts` | a row with all users and roles |
//! | `applied` | the head of the last record that the rows contain, or the claim of a repair |
//! | `checked` | the timestamp up to which no break in history needs a repair |
//! | `d/DEADLINE/LEASE` | a row that finds the leases that are due, or that have one keeper |
//! | `deletion` | a row with the progress of the last deletion that has needed several records |
//! | `k/KEY` | a row with the revisions of a key, and its value or the id of its blob |
//! | `l/REVISION/SEQUENCE/bN` | a blob: a large value that a record has put |
//! | `l/REVISION/SEQUENCE/bN+M` | a further piece of a blob that exceeds one value of a store |
//! | `l/REVISION/SEQUENCE/eN` | a part of the events of a record |
//! | `l/REVISION/SEQUENCE/fN` | a part of the ids of the blobs that its compaction frees |
//! | `l/REVISION/SEQUENCE/rN` | a part of the other rows that it changes |
//! | `l/REVISION/SEQUENCE/s` | its summary: its head, and the address of its gateway |
//! | `l/turn/SLOT` | a request of a gateway for its turn to write |
//! | `m/MEMBER` | the announcement of a gateway of an earlier release; none is written any more |
//! | `s/LEASE` | a row with the time to live of a lease, and its deadline or keeper |
//! | `t/LEASE/KEY` | a row that attaches a key to a lease |
//! | `trimmed` | how far the log is deleted |
//! | `x/KEY` | the value of one of these keys that a repair could not read |
//!
//! A new kind of key must be added to [`proto::gateway_rows`], or programs can read it.

use bytes::{Buf, Bytes};
pub(crate) use proto::keys::successor;

use super::error::{Error, Result};
use super::limits::{KEY_BYTES_MAX, STORED_NUMBER_MAX};

pub(crate) const ACCOUNTS: Bytes = Bytes::from_static(b"accounts");
pub(crate) const DELETION: Bytes = Bytes::from_static(b"deletion");
pub(crate) const APPLIED: Bytes = Bytes::from_static(b"applied");
pub(crate) const CHECKED: Bytes = Bytes::from_static(b"checked");
pub(crate) const TRIMMED: Bytes = Bytes::from_static(b"trimmed");
pub(crate) const LOG_START: Bytes = Bytes::from_static(b"l/");
/// It follows all records, so it lies in the region of the next one.
pub(crate) const LOG_END: Bytes = Bytes::from_static(b"l/g");

/// The kinds of the rows that keys and leases have.
pub(crate) const ROW_KINDS: [char; 4] = ['d', 'k', 's', 't'];

/// The claim of a repair begins with this, as no protobuf message does.
pub(crate) const CLAIM_TAG: &[u8] = b"\0repair";

/// The value of a row whose key says everything.
pub(crate) const PRESENT: Bytes = Bytes::from_static(b"+");

/// The length of the letter with which a key begins, and of the slash after it.
const KIND_BYTES: usize = 2;
const NUMBER_DIGITS: usize = 16;
/// The length of a number and the slash after it.
const NUMBER_BYTES: usize = NUMBER_DIGITS + 1;
const FIRST_NUMBER_END: usize = KIND_BYTES + NUMBER_BYTES;
const SECOND_NUMBER_END: usize = FIRST_NUMBER_END + NUMBER_BYTES;

/// The range of all keys of a kind.
pub(crate) fn all(kind: char) -> (Bytes, Bytes) {
    (format!("{kind}/").into(), format!("{kind}0").into())
}

/// The key of the row with a client's key. An overlong key is cut: no stored key exceeds the limit,
/// so further bytes change no comparison.
pub(crate) fn value(key: &[u8]) -> Bytes {
    [b"k/", &key[..key.len().min(KEY_BYTES_MAX + 1)]].concat().into()
}

pub(crate) fn key_of_value(row: &Bytes) -> Bytes {
    row.slice(KIND_BYTES..)
}

pub(crate) fn into_key_of_value(mut row: Bytes) -> Bytes {
    row.advance(KIND_BYTES);
    row
}

/// Whether this is the row of a client's key.
pub(crate) fn is_value(row: &[u8]) -> bool {
    row.starts_with(b"k/")
}

/// Whether only events change this row, apart from an import.
pub(crate) fn follows_from_events(row: &[u8]) -> bool {
    is_value(row) || row.starts_with(b"t/")
}

pub(crate) fn lease(id: i64) -> Bytes {
    format!("s/{id:016x}").into()
}

/// The id in the key of a lease's row.
pub(crate) fn lease_id(key: &[u8]) -> Option<i64> {
    if !key.starts_with(b"s/") {
        return None;
    }
    let id = number(key, 0).ok()?;
    if lease(id) == key { Some(id) } else { None }
}

pub(crate) fn attachment(id: i64, key: &[u8]) -> Bytes {
    [format!("t/{id:016x}/").as_bytes(), key].concat().into()
}

pub(crate) fn attachments(id: i64) -> (Bytes, Bytes) {
    (attachment(id, b""), format!("t/{id:016x}0").into())
}

pub(crate) fn key_of_attachment(row: &Bytes) -> Bytes {
    row.slice(FIRST_NUMBER_END.min(row.len())..)
}

pub(crate) fn deadline(deadline_ms: u64, id: i64) -> Bytes {
    format!("d/{deadline_ms:016x}/{id:016x}").into()
}

/// It follows the newest record, so that one request to one region reads both.
pub(crate) fn turn(slot: usize) -> Bytes {
    format!("l/turn/{slot}").into()
}

pub(crate) fn unreadable(key: &[u8]) -> Bytes {
    [b"x/", &key[..key.len().min(KEY_BYTES_MAX)]].concat().into()
}

/// Whether a record may change this key.
pub(crate) fn is_row(key: &[u8]) -> bool {
    let has_kind = matches!(key, [kind, b'/', ..] if ROW_KINDS.contains(&char::from(*kind)));
    (has_kind && key.len() <= FIRST_NUMBER_END + KEY_BYTES_MAX)
        || key == ACCOUNTS
        || key == DELETION
}

/// Whether this key tells that gateways have data under the prefix.
pub(crate) fn shows_data(key: &[u8]) -> bool {
    key == APPLIED || (key.starts_with(&LOG_START) && Position::of(key).is_ok())
}

/// Whether gateways without any data may have written this key.
pub(crate) fn is_bookkeeping(key: &[u8]) -> bool {
    let is_announcement = key.starts_with(b"m/") && number(key, 0).is_ok();
    key == CHECKED || key == TRIMMED || key.starts_with(b"l/turn/") || is_announcement
}

fn foreign(key: &[u8]) -> Error {
    Error::Damaged(format!("{} is no key of a gateway", key.escape_ascii()))
}

/// The first number of a key has the index 0.
pub(crate) fn number(key: &[u8], index: usize) -> Result<i64> {
    let start = KIND_BYTES + NUMBER_BYTES * index;
    let digits = key.get(start..start + NUMBER_DIGITS).ok_or_else(|| foreign(key))?;
    let digits = str::from_utf8(digits).map_err(|_| foreign(key))?;
    let number = u64::from_str_radix(digits, 16).map_err(|_| foreign(key))?;
    Ok(number.cast_signed())
}

/// The place of a record in the log. The place of the next one follows from a head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// The revision after that of the previous record. The events have it and the following ones.
    pub(crate) first_revision: i64,
    /// Counts records from 1, also those without events.
    pub(crate) sequence: u64,
}

// The kinds of the parts of a record.
pub(crate) const BLOB: u8 = b'b';
pub(crate) const EVENTS: u8 = b'e';
pub(crate) const FREED: u8 = b'f';
pub(crate) const ROWS: u8 = b'r';
pub(crate) const SUMMARY: u8 = b's';

impl Position {
    /// The position before all records with this first revision.
    pub(crate) fn before(first_revision: i64) -> Position {
        Position { first_revision, sequence: 0 }
    }

    /// Returns the position and the kind of a part.
    pub(crate) fn of(key: &[u8]) -> Result<(Position, u8)> {
        let first_revision = number(key, 0)?;
        let sequence = number(key, 1)?.cast_unsigned();
        let kind = key.get(SECOND_NUMBER_END).copied().unwrap_or_default();
        let position = Position { first_revision, sequence };
        let is_valid =
            (1..=STORED_NUMBER_MAX).contains(&first_revision) && key.starts_with(&position.start());
        if is_valid { Ok((position, kind)) } else { Err(foreign(key)) }
    }

    /// The key before all parts of the record.
    pub(crate) fn start(self) -> Bytes {
        format!("l/{:016x}/{:016x}/", self.first_revision, self.sequence).into()
    }

    pub(crate) fn part(self, kind: u8, number: usize) -> Bytes {
        [&self.start()[..], &[kind], format!("{number:04x}").as_bytes()].concat().into()
    }

    pub(crate) fn summary(self) -> Bytes {
        [&self.start()[..], &[SUMMARY]].concat().into()
    }
}

/// The number in the key of a part.
pub(crate) fn part_number(key: &[u8]) -> Option<usize> {
    let digits = str::from_utf8(key.get(SECOND_NUMBER_END + 1..)?).ok()?;
    usize::from_str_radix(digits, 16).ok()
}

/// If a key of the cluster is the summary of a record, returns the gateways' prefix and the range
/// of their log.
pub fn log_around(key: &[u8]) -> Option<(&[u8], (Bytes, Bytes))> {
    let summary_bytes = SECOND_NUMBER_END + 1;
    let (prefix, relative) = key.split_at_checked(key.len().checked_sub(summary_bytes)?)?;
    if !relative.ends_with(&[b'/', SUMMARY]) {
        return None;
    }
    let (position, _) = Position::of(relative).ok()?;
    if position.summary() == relative { Some((prefix, log_of(prefix))) } else { None }
}

/// The range of the cluster's keys that has the log of a prefix.
pub fn log_of(prefix: &[u8]) -> (Bytes, Bytes) {
    let bound = |own: Bytes| Bytes::from([prefix, &own].concat());
    (bound(LOG_START), bound(LOG_END))
}

/// The key of the cluster that has the row of a client's key.
pub fn row_of(prefix: &[u8], key: &[u8]) -> Bytes {
    [prefix, &value(key)].concat().into()
}

/// The keys that a request names.
#[derive(Clone, Debug)]
pub(crate) struct RequestedKeys {
    pub(crate) start: Bytes,
    /// As in a request: empty for one key, and a zero byte for no end.
    range_end: Bytes,
}

impl RequestedKeys {
    pub(crate) fn new(key: &Bytes, range_end: &Bytes) -> RequestedKeys {
        RequestedKeys { start: key.clone(), range_end: range_end.clone() }
    }

    pub(crate) fn of_key(key: &Bytes) -> RequestedKeys {
        RequestedKeys::new(key, &Bytes::new())
    }

    pub(crate) fn overlaps(&self, other: &RequestedKeys) -> bool {
        self.contains(&other.start) || other.contains(&self.start)
    }

    pub(crate) fn is_one_key(&self) -> bool {
        self.range_end.is_empty()
    }

    /// The first key after a range of several keys; empty if there is none.
    pub(crate) fn end(&self) -> &[u8] {
        if self.range_end == b"\0"[..] { b"" } else { &self.range_end }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match self.is_one_key() {
            true => self.start == key,
            false => self.start <= key && (self.end().is_empty() || key < self.end()),
        }
    }

    /// The row of the first key.
    pub(crate) fn row(&self) -> Bytes {
        value(&self.start)
    }

    /// The range of the rows with the values.
    pub(crate) fn rows(&self) -> (Bytes, Bytes) {
        let start = self.row();
        let end = match self.end() {
            _ if self.is_one_key() => successor(&start),
            b"" => all('k').1,
            end => value(end),
        };
        (start, end)
    }
}
