//! Reads old log entries for a follower that lags, outside the store loop.

use engine::{Cf, Engine};
use proto::ids::RegionId;
use raft::{Entry, LogIndex, Term};

use crate::keys::Key;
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
    /// The term of the entry before the first one, if the log has it.
    pub previous_term: Option<Term>,
    /// The entries, or why they cannot be read. The log may have been compacted meanwhile.
    pub entries: Result<Vec<Entry>, String>,
}

impl LogRead {
    pub fn run(self, engine: &dyn Engine) -> LogReadResult {
        let previous = read_entry(engine, self.region, self.from.prev());
        let previous_term = previous.ok().map(|entry| entry.term);
        LogReadResult { read: self, previous_term, entries: self.entries(engine) }
    }

    fn entries(&self, engine: &dyn Engine) -> Result<Vec<Entry>, String> {
        let mut found = Vec::new();
        let mut size_bytes = 0;
        for index in self.from.0..self.to.0 {
            let entry = read_entry(engine, self.region, LogIndex(index))?;
            size_bytes += entry.size_bytes();
            if size_bytes > self.bytes_max && !found.is_empty() {
                break;
            }
            found.push(entry);
        }
        Ok(found)
    }
}

pub(crate) fn read_entry(
    engine: &dyn Engine,
    region: RegionId,
    index: LogIndex,
) -> Result<Entry, String> {
    let key = Key::LogEntry(region, index).encode();
    let stored = engine.get(Cf::Raft, &key).map_err(|error| error.to_string())?;
    let entry = records::decode_entry(stored.ok_or_else(|| format!("entry {index} is missing"))?)?;
    if entry.index != index {
        return Err(format!("entry {index} claims to be {}", entry.index));
    }
    Ok(entry)
}
