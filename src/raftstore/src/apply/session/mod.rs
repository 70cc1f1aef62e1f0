//! Client sessions: a retried request is applied once (Raft thesis §6.3).
//!
//! A session remembers the last request of a client and its result. The table is part of the
//! replicated state: it changes only at apply, in the same batch as the data, and travels in
//! snapshots.
//!
//! # Invariants
//! 1. A request with the session's current sequence number is answered from the record, not
//!    executed again.
//! 2. Evictions depend on the log alone: the session whose last use has the lowest log index goes
//!    first, ties by client id. No clock takes part.
//! 3. The table is what the engine holds, overlaid with the records in memory. Every change that is
//!    not written yet is in memory.
//!
//! A client whose session was evicted gets `SessionExpired`; it cannot know whether its last
//! request was applied. The same holds for a session that has expired: the leader measures the time
//! and names a log index (`store/session_expiry.rs`).
//!
//! # Merges
//! A client uses one session in many regions. If one region has evicted it, the other may still
//! have the record of an earlier request, and would take the retry of a later one for new. Only a
//! full table has evicted lately. So a merge *closes* the sessions that a full table lacks: their
//! records stay, which keeps the table full for further merges, but they answer `SessionExpired`.
//!
//! # Memory
//! Only the sessions with the highest log indexes stay in memory ([`CACHED_MAX`]); the others are
//! read from the engine when their clients return. A region that was split off or loaded starts
//! with none. What is in memory changes no result.
//!
//! # Splits
//! The log of a new region starts low, so its copy of the table gets indexes before that start.
//!
//! After a split by an earlier release, the copy may have the parent's log indexes.
//! Then the inherited sessions look newer than all others, and in a full table new sessions would
//! evict each other. The leader corrects this through the log ([`Sessions::open`]), with requests
//! that stores of all versions apply alike.

use std::collections::BTreeMap;

use engine::{Cf, Engine};
use prost::Message;
use proto::flotillapb;
use proto::ids::RegionId;
use raft::LogIndex;

use super::batch::ApplyBatch;
use super::error::{ApplyError, SessionDecodeError};
use crate::command::WriteResult;
use crate::keys::{self, Key};
use crate::records::INITIAL_INDEX;
use crate::session::{ClientId, Session};

/// The most sessions of a region.
pub const SESSIONS_MAX: usize = 4096;

/// When more records of a region are in memory, they are trimmed to half of this number. A record
/// takes about 100 bytes, and a few KiB if it holds the previous value of a compare-and-swap.
const CACHED_MAX: usize = 512;

/// Evictions for which the table is read once.
const EVICTIONS_PER_SCAN: usize = 128;

/// Log entries after which inherited sessions are reported again.
const REPORT_ENTRIES: u64 = 256;

type Result<T> = std::result::Result<T, ApplyError>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SessionRecord {
    /// Sequence number of the last request.
    sequence: u64,
    /// The result of the last request.
    result: WriteResult,
    /// Log index of the last use.
    last_used_index: LogIndex,
}

/// How to treat a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestCheck {
    New,
    /// The request was executed before: answer with its result.
    Repeated(WriteResult),
    /// Answer with this refusal; the request must not be executed.
    Refused(WriteResult),
}

#[derive(Debug)]
pub(super) struct Sessions {
    region: RegionId,
    records_max: usize,
    count: usize,
    /// Records that changed lately; `None` for an evicted session.
    cached: BTreeMap<ClientId, Option<SessionRecord>>,
    /// The next sessions to evict, the last one first. Those used since are skipped.
    oldest: Vec<(LogIndex, ClientId)>,
    /// Inherited sessions are not reported before this index.
    next_report: LogIndex,
}

/// The sessions that the new regions of a split inherit.
pub(super) struct SessionCopy {
    records: Vec<(ClientId, SessionRecord)>,
    records_max: usize,
}

impl SessionCopy {
    /// The table of `region`, which may use it once `batch` is written.
    pub(super) fn write_to(&self, region: RegionId, batch: &mut ApplyBatch) -> Sessions {
        for (client, record) in &self.records {
            batch.put_local(Key::Session(region, *client).encode(), record.encode());
        }
        Sessions { count: self.records.len(), ..Sessions::empty(region, self.records_max) }
    }
}

/// Whether a record from a snapshot is a session that [`Sessions::load`] can read.
pub(crate) fn is_session(key: &[u8], value: &[u8]) -> bool {
    matches!(Key::decode(Cf::Raft, key), Ok(Key::Session(..)))
        && SessionRecord::decode(value).is_some()
}

impl Sessions {
    /// Counts and checks the sessions of `region` in `engine`.
    pub(super) fn load(region: RegionId, engine: &dyn Engine) -> Result<Sessions> {
        let sessions = Sessions::empty(region, SESSIONS_MAX);
        Ok(Sessions { count: sessions.all(engine)?.len(), ..sessions })
    }

    fn empty(region: RegionId, records_max: usize) -> Sessions {
        let cached = BTreeMap::new();
        let oldest = Vec::new();
        Sessions { region, records_max, count: 0, cached, oldest, next_report: LogIndex(0) }
    }

    fn decode(&self, stored: &[u8]) -> Result<SessionRecord> {
        Ok(SessionRecord::decode(stored).ok_or(SessionDecodeError { region: self.region })?)
    }

    /// The whole table, in no particular order.
    fn all(&self, engine: &dyn Engine) -> Result<Vec<(ClientId, SessionRecord)>> {
        let cached = self.cached.iter();
        let mut all: Vec<_> =
            cached.filter_map(|(client, record)| Some((*client, record.clone()?))).collect();
        let snapshot = engine.snapshot();
        let mut iter = snapshot.iter(Cf::Raft, keys::session_range(self.region));
        let mut more = iter.seek_to_first()?;
        while more {
            let Ok(Key::Session(_, client)) = Key::decode(Cf::Raft, iter.key()) else {
                return Err(SessionDecodeError { region: self.region }.into());
            };
            if !self.cached.contains_key(&client) {
                all.push((client, self.decode(iter.value())?));
            }
            more = iter.next()?;
        }
        Ok(all)
    }

    fn get(&self, client: ClientId, engine: &dyn Engine) -> Result<Option<SessionRecord>> {
        if let Some(record) = self.cached.get(&client) {
            return Ok(record.clone());
        }
        let stored = engine.get(Cf::Raft, &Key::Session(self.region, client).encode())?;
        stored.map(|stored| self.decode(&stored)).transpose()
    }

    /// Whether the session of `client` is known without the engine.
    pub(super) fn is_in_memory(&self, client: ClientId) -> bool {
        self.cached.contains_key(&client)
    }

    /// Drops the least recently used records from memory. All changes must be written.
    pub(super) fn trim(&mut self) {
        if self.is_empty() {
            self.cached.clear();
        }
        if self.cached.len() <= CACHED_MAX {
            return;
        }
        let mut records: Vec<_> = std::mem::take(&mut self.cached).into_iter().collect();
        records.sort_by_key(|(_, record)| record.as_ref().map(|record| record.last_used_index));
        self.cached = records.into_iter().rev().take(CACHED_MAX / 2).collect();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn is_full(&self) -> bool {
        self.count >= self.records_max
    }

    /// Reads the table once for all new regions of a split. With `renumber` the last uses are
    /// spread, in their order, over the indexes before a new region's first entry.
    pub(super) fn for_split(&self, renumber: bool, engine: &dyn Engine) -> Result<SessionCopy> {
        let mut records = if self.is_empty() { Vec::new() } else { self.all(engine)? };
        if renumber {
            records.sort_unstable_by_key(|(client, record)| (record.last_used_index, *client));
            let count = records.len() as u64;
            for (rank, (_, record)) in (1..).zip(&mut records) {
                record.last_used_index = LogIndex(INITIAL_INDEX.0 * rank / count);
            }
        }
        Ok(SessionCopy { records, records_max: self.records_max })
    }

    /// Removes the sessions that were not used after `unused_since`. A last use after the current
    /// entry, `index`, is from before this region was split off.
    pub(super) fn expire(
        &mut self,
        unused_since: LogIndex,
        index: LogIndex,
        engine: &dyn Engine,
        batch: &mut ApplyBatch,
    ) -> Result<()> {
        for (used, client) in self.by_last_use(engine)? {
            if used <= unused_since || used > index {
                self.evict(client, batch);
            }
        }
        self.oldest = Vec::new();
        Ok(())
    }

    /// Adds the sessions of a merge source. If both regions know a client, the record of its later
    /// request stays: a client has only one request in flight over all regions. The added sessions
    /// count as used at `index`. If there are too many, the least recently used are evicted.
    /// With `closes`, the sessions that one of both regions may have evicted are closed.
    pub(super) fn absorb(
        &mut self,
        other: &Sessions,
        index: LogIndex,
        closes: bool,
        engine: &dyn Engine,
        batch: &mut ApplyBatch,
    ) -> Result<()> {
        if closes && other.is_full() {
            for (client, ours) in self.all(engine)? {
                if other.get(client, engine)?.is_none() {
                    self.store(client, ours.closed(client), batch);
                }
            }
        }
        let closes_theirs = closes && self.is_full();
        for (client, theirs) in other.all(engine)? {
            let kept = match self.get(client, engine)? {
                Some(ours) if ours.sequence >= theirs.sequence => continue,
                Some(_) => theirs,
                None => {
                    self.count += 1;
                    if closes_theirs { theirs.closed(client) } else { theirs }
                }
            };
            self.store(client, SessionRecord { last_used_index: index, ..kept }, batch);
        }
        let surplus = self.count.saturating_sub(self.records_max);
        for (_, client) in self.by_last_use(engine)?.into_iter().take(surplus) {
            self.evict(client, batch);
        }
        Ok(())
    }

    /// All sessions, in the order of their eviction.
    fn by_last_use(&self, engine: &dyn Engine) -> Result<Vec<(LogIndex, ClientId)>> {
        let all = self.all(engine)?.into_iter();
        let mut uses: Vec<_> = all.map(|(id, record)| (record.last_used_index, id)).collect();
        uses.sort_unstable();
        Ok(uses)
    }

    fn evict(&mut self, client: ClientId, batch: &mut ApplyBatch) {
        batch.delete_local(Key::Session(self.region, client).encode());
        self.cached.insert(client, None);
        self.count -= 1;
    }

    /// Evicts the least recently used session. Returns inherited sessions, as [`Sessions::open`]
    /// does.
    fn evict_oldest(
        &mut self,
        index: LogIndex,
        engine: &dyn Engine,
        batch: &mut ApplyBatch,
    ) -> Result<Vec<ClientId>> {
        while let Some((used, client)) = self.oldest.pop() {
            if self.get(client, engine)?.is_some_and(|record| record.last_used_index == used) {
                self.evict(client, batch);
                return Ok(Vec::new());
            }
        }
        let uses = self.by_last_use(engine)?;
        let ((_, oldest), others) = uses.split_first().expect("the table is full");
        self.evict(*oldest, batch);
        // A session that is used from now on is evicted after these.
        let earlier = others.iter().take(EVICTIONS_PER_SCAN).filter(|(used, _)| *used < index);
        self.oldest = earlier.rev().copied().collect();
        if index < self.next_report {
            return Ok(Vec::new());
        }
        self.next_report = index + REPORT_ENTRIES;
        Ok(others.iter().filter(|(used, _)| *used > index).map(|(_, client)| *client).collect())
    }

    /// Opens a session, evicting the least recently used one if there are too many. Returns
    /// inherited sessions whose last use seems to be after `index`, oldest first: the leader is to
    /// mark them as used.
    pub(super) fn open(
        &mut self,
        client: ClientId,
        index: LogIndex,
        engine: &dyn Engine,
        batch: &mut ApplyBatch,
    ) -> Result<Vec<ClientId>> {
        let mut inherited = Vec::new();
        if self.touch(client, index, engine, batch)? {
            return Ok(inherited);
        }
        while self.is_full() {
            inherited.extend(self.evict_oldest(index, engine, batch)?);
        }
        let result = WriteResult::Applied;
        self.store(client, SessionRecord { sequence: 0, result, last_used_index: index }, batch);
        self.count += 1;
        Ok(inherited)
    }

    /// Decides how to treat the request that `session` identifies.
    pub(super) fn check(&self, session: Session, engine: &dyn Engine) -> Result<RequestCheck> {
        let Session { client, sequence } = session;
        if sequence == 0 {
            // 0 is the sequence number of a session that was only opened.
            // The state hash depends on this text: never change it.
            let reason = "sequence numbers count from 1".to_owned();
            return Ok(RequestCheck::Refused(WriteResult::Refused { reason }));
        }
        Ok(match self.get(client, engine)? {
            None => RequestCheck::Refused(WriteResult::SessionExpired { client }),
            Some(SessionRecord { result: closed @ WriteResult::SessionExpired { .. }, .. }) => {
                RequestCheck::Refused(closed)
            }
            Some(record) if sequence > record.sequence => RequestCheck::New,
            Some(record) if sequence == record.sequence => RequestCheck::Repeated(record.result),
            Some(record) => {
                RequestCheck::Refused(WriteResult::StaleSequence { last: record.sequence })
            }
        })
    }

    /// Remembers the result of a request that [`Sessions::check`] has found to be new.
    pub(super) fn record(
        &mut self,
        session: Session,
        result: WriteResult,
        index: LogIndex,
        batch: &mut ApplyBatch,
    ) {
        let Session { client, sequence } = session;
        self.store(client, SessionRecord { sequence, result, last_used_index: index }, batch);
    }

    /// Marks a session as used. Returns whether it exists.
    pub(super) fn touch(
        &mut self,
        client: ClientId,
        index: LogIndex,
        engine: &dyn Engine,
        batch: &mut ApplyBatch,
    ) -> Result<bool> {
        let Some(record) = self.get(client, engine)? else { return Ok(false) };
        self.store(client, SessionRecord { last_used_index: index, ..record }, batch);
        Ok(true)
    }

    fn store(&mut self, client: ClientId, record: SessionRecord, batch: &mut ApplyBatch) {
        batch.put_local(Key::Session(self.region, client).encode(), record.encode());
        let sequence = record.sequence;
        let old = self.cached.insert(client, Some(record)).flatten();
        assert!(old.is_none_or(|old| sequence >= old.sequence), "a session never goes back");
    }
}

impl SessionRecord {
    /// With the highest sequence number, it outlasts any other record in a merge.
    fn closed(self, client: ClientId) -> SessionRecord {
        SessionRecord { sequence: u64::MAX, result: WriteResult::SessionExpired { client }, ..self }
    }

    fn encode(&self) -> Vec<u8> {
        let record = flotillapb::SessionRecord {
            sequence: self.sequence,
            reply: Some(self.result.clone().into()),
            last_used_index: self.last_used_index.0,
        };
        record.encode_to_vec()
    }

    fn decode(bytes: &[u8]) -> Option<SessionRecord> {
        let record = flotillapb::SessionRecord::decode(bytes).ok()?;
        Some(SessionRecord {
            sequence: record.sequence,
            result: record.reply?.try_into().ok()?,
            last_used_index: LogIndex(record.last_used_index),
        })
    }
}

#[cfg(test)]
mod tests;
