//! Reads old log entries for a follower that lags, outside the store loop.

use std::ops::Range;

use bytes::Bytes;
use engine::{Cf, Engine, reads};
use proto::ids::RegionId;
use raft::{Entry, LogIndex, Term};

use crate::config::OLD_ENTRIES_BYTES_MIN;
use crate::keys::{self, Key};
use crate::records;

/// The entries of `[from, to)` up to `bytes_max`, at least one. All of them are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRead {
    pub region: RegionId,
    /// The term of the leader that asks. Within it no entry is replaced.
    pub term: Term,
    pub from: LogIndex,
    pub to: LogIndex,
    pub bytes_max: u64,
}

#[derive(Debug)]
pub struct LogReadResult {
    pub read: LogRead,
    /// The entries, or why they cannot be read. The log may have been compacted meanwhile.
    pub entries: Result<Vec<Entry>, String>,
}

impl LogRead {
    /// The memory that the store sets aside for this read.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.bytes_max.max(OLD_ENTRIES_BYTES_MIN)
    }

    pub fn run(self, engine: &dyn Engine) -> LogReadResult {
        let entries = read_entries(engine, self.region, self.from..self.to, self.bytes_max);
        LogReadResult { read: self, entries }
    }
}

/// Reads entries up to `bytes_max`, at least one. Few are read twice, so they are not cached.
pub(crate) fn read_entries(
    engine: &dyn Engine,
    region: RegionId,
    range: Range<LogIndex>,
    bytes_max: u64,
) -> Result<Vec<Entry>, String> {
    let snapshot = engine.snapshot();
    let stored_keys = keys::log_range(region, range.start, range.end);
    let mut iter = reads::in_bulk(|| snapshot.iter(Cf::Raft, stored_keys));
    let mut found = Vec::new();
    let mut size_bytes = 0;
    for index in (range.start.0..range.end.0).map(LogIndex) {
        let moved = if found.is_empty() { iter.seek_to_first() } else { iter.next() };
        let is_stored = moved.map_err(|error| error.to_string())?
            && iter.key() == Key::LogEntry(region, index).encode();
        let entry = decode(index, is_stored.then(|| Bytes::copy_from_slice(iter.value())))?;
        size_bytes += entry.size_bytes();
        if size_bytes > bytes_max && !found.is_empty() {
            break;
        }
        found.push(entry);
    }
    Ok(found)
}

pub(crate) fn read_entry(
    engine: &dyn Engine,
    region: RegionId,
    index: LogIndex,
) -> Result<Entry, String> {
    let key = Key::LogEntry(region, index).encode();
    decode(index, engine.get(Cf::Raft, &key).map_err(|error| error.to_string())?)
}

fn decode(index: LogIndex, stored: Option<Bytes>) -> Result<Entry, String> {
    let entry = records::decode_entry(stored.ok_or_else(|| format!("entry {index} is missing"))?)?;
    if entry.index != index {
        return Err(format!("entry {index} claims to be {}", entry.index));
    }
    Ok(entry)
}
