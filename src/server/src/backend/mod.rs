//! The storage behind the services: a replicated store or a local engine, behind one trait.
//!
//! - *Read permit*: granted by the store loop once a majority has confirmed the leadership. It is
//!   used on the thread that sends the response, so the store loop never reads for a client. That
//!   thread grants it itself if a node has forwarded enough support with the request.
//! - *Lease read* ([`Backend::read_now`]): needs no permit, because the leader is the only voter or
//!   trusts its clock. It runs on the network thread, between two checks of the lease.
//! - *Long read* ([`LongRead`]): what a network thread has not finished within its slice
//!   ([`time_limit`]) or without the disk is read again on another thread, from a snapshot that was
//!   taken under the lease or permit.
//!
//! [`raft::RaftBackend`] is the replicated store, [`standalone::StandaloneBackend`] the local
//! engine.

mod command_snapshot;
mod long_read;
pub(crate) mod raft;
mod run_queue;
pub(crate) mod standalone;
mod time_limit;

pub(crate) use self::command_snapshot::CommandSnapshot;
pub(crate) use self::long_read::{COUNTED_RESULT_BYTES_MIN, LongRead, ReadThread, ResultMemory};
pub(crate) use self::run_queue::{IsAbandoned, RunQueue};
#[cfg(test)]
pub(crate) use self::time_limit::DELETED_MAX;
pub(crate) use self::time_limit::{InterruptibleIter, TimeLimit};

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, Engine, Snapshot};
use proto::ids::RegionId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use proto::metapb;
use raftstore::cluster_clock::TimeBounds;
use raftstore::command::{Request, WriteResult};
use raftstore::keys::{self, RawCf};
use raftstore::raw_changes::ChangeNotes;
use raftstore::raw_value::{self, RawValue, UnixMs};
use raftstore::summary::ChangeIndex;
use raftstore::{
    Grant, PingNumber, ReadMeter, ReadMiss, ReadPermit, RegionError, Reply, RequestHeader,
};
use txn::concurrency::Leadership;
use txn::{RegionSnapshot, ReplyMemory, TimeStamp};

use self::time_limit::InterruptibleSnapshot;
use crate::limits::InvalidRequest;

/// A read of a region. May run more than once: if the lease or permit expires meanwhile, the result
/// is discarded.
pub(crate) type ReadFn<'a> = &'a mut dyn FnMut(&RegionReader<'_>);

/// The storage of a store. Network threads call it, so no method waits for replication.
pub(crate) trait Backend: Send + Sync + 'static {
    /// Reads at once if the leader's lease allows it.
    fn read_now(&self, header: &RequestHeader, read: ReadFn<'_>) -> Result<(), ReadMiss>;

    /// Reads at once if this store believes to lead.
    /// See [`raftstore::LocalReader::read_unconfirmed`].
    fn read_unconfirmed(&self, header: &RequestHeader, read: ReadFn<'_>) -> Result<(), ReadMiss>;

    /// Replies once it is certain that there was no later leader at the time of this call.
    fn confirm_leadership(&self, leadership: Leadership, reply: Reply<()>);

    /// Whether [`Backend::changed_ranges`] attests to more after [`Backend::confirm_leases`].
    fn awaits_pings(&self) -> bool;

    /// See [`raftstore::StoreMsg::ConfirmLeases`].
    fn confirm_leases(&self, reply: Reply<PingNumber>);

    /// Permits a read at once if this forwarded support confirms the leadership.
    fn permit_by_support(&self, _header: &RequestHeader, _id: u64) -> Option<ReadPermit> {
        None
    }

    fn request_permit(&self, header: RequestHeader, reply: Reply<ReadPermit>);

    fn read_with_permit(&self, permit: &ReadPermit, read: ReadFn<'_>) -> Result<(), RegionError>;

    /// Proposes a request. The reply is sent once the write is durable and applied.
    fn write(&self, header: RequestHeader, request: Request, reply: Reply<WriteResult>);

    /// Starts to split a region at these boundaries. The reply tells that the store has accepted
    /// them, not that the new regions exist.
    fn split(&self, header: RequestHeader, keys: Vec<Bytes>, reply: Reply<()>);

    /// Whether this store still leads the region in the given term and region version.
    fn is_still_leader(&self, leadership: Leadership) -> bool;

    /// The region, if this store leads it.
    fn led_region(&self, region: RegionId) -> Option<Arc<metapb::Region>>;

    /// The time by which raw values expire; `None` until the scheduler has told it.
    fn expiry_time(&self) -> Option<TimeBounds>;

    /// The notes of changed raw keys.
    fn change_notes(&self) -> ChangeNotes;

    /// Keeps a snapshot for a reader of raw changes, and returns its id; 0 if it keeps none.
    fn keep_snapshot(&self, _reader: u64) -> u64 {
        0
    }

    /// The summaries of the regions.
    fn change_index(&self) -> &ChangeIndex;

    /// Answers `ChangedRanges`, once the memory locks of its range were collected.
    fn changed_ranges(
        &self,
        request: &ChangedRangesRequest,
        memory_locks: &[Bytes],
        last_ping: Option<PingNumber>,
    ) -> ChangedRangesResponse;

    /// Finds out which regions no longer hold locks. It may wait for the disk.
    fn check_locks(&self);

    /// Reports an engine error: the store must stop and give the reason.
    fn engine_failed(&self, error: &engine::Error);
}

#[derive(Clone, Copy)]
pub(crate) struct RegionReader<'a> {
    source: Source<'a>,
    region: &'a metapb::Region,
    term: u64,
    grant: Option<Grant<'a>>,
    now: Option<UnixMs>,
    reply_bytes_max: usize,
}

/// What a region's transactions may have left, if that is known under this leadership.
pub(crate) fn writes_of(
    index: &ChangeIndex,
    leadership: Leadership,
) -> Option<raftstore::summary::Writes> {
    index.writes(leadership.region, ::raft::Term(leadership.term), leadership.version)
}

/// Where a read finds the data, and how long it may take.
#[derive(Clone, Copy)]
enum Source<'a> {
    /// The read runs on a network thread.
    Engine { engine: &'a dyn Engine, slice: Duration },
    /// The read runs on a read thread.
    Snapshot { snapshot: &'a Arc<dyn Snapshot>, thread: &'a ReadThread },
}

impl<'a> RegionReader<'a> {
    pub(crate) fn new(engine: &'a dyn Engine, region: &'a metapb::Region) -> RegionReader<'a> {
        let now = None;
        let reply_bytes_max = usize::MAX;
        let source = Source::Engine { engine, slice: Duration::MAX };
        RegionReader { source, region, term: 0, grant: None, now, reply_bytes_max }
    }

    /// Reads under a lease or a permit, and counts what is read.
    pub(crate) fn granted(engine: &'a dyn Engine, grant: Grant<'a>) -> RegionReader<'a> {
        let mut reader = RegionReader::new(engine, grant.region);
        reader.term = grant.term.0;
        reader.grant = Some(grant);
        reader
    }

    /// Sets the time by which values expire. Without one, a read fails if it meets such a value.
    pub(crate) fn at_time(self, now: Option<UnixMs>) -> RegionReader<'a> {
        RegionReader { now, ..self }
    }

    /// Interrupts the read after this time ([`ReadError::Interrupted`]).
    pub(crate) fn with_slice(mut self, length: Duration) -> RegionReader<'a> {
        if let Source::Engine { slice, .. } = &mut self.source {
            *slice = length;
        }
        self
    }

    /// Reserves memory for the response, which has grown to `bytes`. A read on a network thread
    /// ends before it needs much.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), ReadError> {
        match self.source {
            Source::Snapshot { thread, .. } if !thread.memory.grow_to(bytes) => {
                Err(ReadError::Overloaded)
            }
            Source::Snapshot { .. } | Source::Engine { .. } => Ok(()),
        }
    }

    /// Like [`RegionReader::reserve`], with a limit for a read of many keys or ranges. They may
    /// repeat, so the size of the region does not bound the result.
    pub(crate) fn reserve_batch(&self, rpc: &'static str, bytes: usize) -> Result<(), ReadError> {
        if let Source::Snapshot { thread, .. } = self.source
            && bytes > thread.batch_bytes_max
        {
            return Err(InvalidRequest::batch_too_large(rpc, thread.batch_bytes_max).into());
        }
        self.reserve(bytes)
    }

    /// The time by which values expire. While it is unknown, this is 0, at which none has expired.
    pub(crate) fn now(&self) -> UnixMs {
        self.now.unwrap_or_default()
    }

    /// Limits the keys and values that the read returns.
    pub(crate) fn with_reply_bytes_max(self, reply_bytes_max: usize) -> RegionReader<'a> {
        RegionReader { reply_bytes_max, ..self }
    }

    pub(crate) fn reply_bytes_max(&self) -> usize {
        self.reply_bytes_max
    }

    /// The leader's term and the region's version under which the read runs.
    pub(crate) fn leadership(&self) -> Leadership {
        let version = self.region.region_epoch.unwrap_or_default().version;
        Leadership { region: self.region.id.into(), term: self.term, version }
    }

    /// A snapshot of the region's transactional data, for a read of one key. Its first few
    /// look-ups are interrupted only by tombstones, not by time.
    pub(crate) fn txn_view(&self) -> RegionSnapshot {
        match self.source {
            Source::Engine { engine, slice } => {
                let limit = TimeLimit::late_slice(slice);
                self.txn_view_of(Arc::new(InterruptibleSnapshot::new(engine.snapshot(), limit)))
            }
            Source::Snapshot { .. } => self.paced_txn_view(),
        }
    }

    /// A snapshot of the region's transactional data, for a read of any length.
    pub(crate) fn paced_txn_view(&self) -> RegionSnapshot {
        self.txn_view_of(Arc::new(self.paced_snapshot()))
    }

    fn engine_snapshot(&self) -> Arc<dyn Snapshot> {
        match self.source {
            Source::Engine { engine, .. } => engine.snapshot(),
            Source::Snapshot { snapshot, .. } => snapshot.clone(),
        }
    }

    fn paced_snapshot(&self) -> InterruptibleSnapshot {
        InterruptibleSnapshot::new(self.engine_snapshot(), self.time_limit())
    }

    /// Gives an earlier snapshot the time limit of this read.
    pub(crate) fn paced(&self, snapshot: Arc<dyn Snapshot>) -> Box<dyn Snapshot> {
        Box::new(InterruptibleSnapshot::new(snapshot, self.time_limit()))
    }

    fn time_limit(&self) -> TimeLimit {
        match self.source {
            Source::Engine { slice, .. } => TimeLimit::slice(slice),
            Source::Snapshot { thread, .. } => {
                thread.turn.clone().map_or_else(TimeLimit::little_work, TimeLimit::RoundRobin)
            }
        }
    }

    /// This must be called after the snapshot is taken (see `gc_safe_point`). A local engine keeps
    /// all versions.
    fn safe_point(&self) -> TimeStamp {
        TimeStamp::new(self.grant.map_or(0, |grant| grant.gc_safe_point()))
    }

    fn txn_view_of(&self, snapshot: Arc<dyn Snapshot>) -> RegionSnapshot {
        let range = keys::txn_range(self.region);
        let view = RegionSnapshot::new(snapshot, range, self.safe_point());
        match self.source {
            Source::Engine { .. } => view,
            Source::Snapshot { thread, .. } => view.with_reply_memory(thread.memory.clone()),
        }
    }

    /// Counts a read of transactional data.
    pub(crate) fn count(&self, key: &[u8], value_bytes: usize) {
        count(self.meter(), key, value_bytes);
    }

    fn meter(&self) -> Option<&'a ReadMeter> {
        self.grant.map(|grant| grant.meter)
    }

    pub(crate) fn not_in_region(&self, key: Bytes) -> RegionError {
        RegionError::key_not_in_region(key, self.region)
    }

    pub(crate) fn get(&self, cf: RawCf, key: &[u8]) -> Result<Option<RawValue<Bytes>>, ReadError> {
        debug_assert!(
            self.region.contains(key),
            "key outside of the region: call `check_key` first"
        );
        let stored = match self.source {
            Source::Engine { engine, .. } => engine.get(Cf::Raw, &keys::raw(cf, key))?,
            Source::Snapshot { snapshot, .. } => snapshot.get(Cf::Raw, &keys::raw(cf, key))?,
        };
        count(self.meter(), key, stored.as_ref().map_or(0, Bytes::len));
        decode_alive(stored, self.now)
    }

    /// A snapshot, for consistent reads of several raw keys.
    pub(crate) fn snapshot(&self) -> RawSnapshot<'a> {
        RawSnapshot {
            snapshot: self.paced_snapshot(),
            region: self.region,
            meter: self.meter(),
            now: self.now,
        }
    }

    /// Returns an error if the key is outside of the region.
    pub(crate) fn check_key(&self, key: &Bytes) -> Result<(), RegionError> {
        if self.region.contains(key) {
            return Ok(());
        }
        Err(self.not_in_region(key.clone()))
    }
}

/// A snapshot of a region's raw keys.
pub(crate) struct RawSnapshot<'a> {
    snapshot: InterruptibleSnapshot,
    region: &'a metapb::Region,
    meter: Option<&'a ReadMeter>,
    now: Option<UnixMs>,
}

impl RawSnapshot<'_> {
    /// The snapshot of the whole engine, and the region to which the caller must keep.
    pub(crate) fn parts(&self) -> (&dyn Snapshot, &metapb::Region) {
        (&self.snapshot, self.region)
    }

    pub(crate) fn get(&self, cf: RawCf, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        debug_assert!(
            self.region.contains(key),
            "key outside of the region: call `check_key` first"
        );
        let stored = self.snapshot.get(Cf::Raw, &keys::raw(cf, key))?;
        count(self.meter, key, stored.as_ref().map_or(0, Bytes::len));
        Ok(decode_alive(stored, self.now)?.map(|found| found.value))
    }

    /// Decodes a stored value; `None` if it has expired.
    pub(crate) fn alive<'v>(
        &self,
        stored: &'v [u8],
    ) -> Result<Option<RawValue<&'v [u8]>>, ReadError> {
        alive(raw_value::decode_slice(stored).map_err(engine::Error::from)?, self.now)
    }

    /// Counts a row that a scan returns.
    pub(crate) fn count(&self, key: &[u8], value_bytes: usize) {
        count(self.meter, key, value_bytes);
    }

    /// Iterates over the part of `[start, end)` within the region; an empty `end` is unbounded.
    pub(crate) fn iter(&self, cf: RawCf, start: &[u8], end: &[u8]) -> InterruptibleIter<'_> {
        let region_end = &self.region.end_key[..];
        let start = start.max(&self.region.start_key[..]);
        let end = match (end.is_empty(), region_end.is_empty()) {
            (true, _) => region_end,
            (false, true) => end,
            (false, false) => end.min(region_end),
        };
        self.snapshot.interruptible_iter(Cf::Raw, keys::raw_range(cf, start, end))
    }
}

fn decode_alive(
    stored: Option<Bytes>,
    now: Option<UnixMs>,
) -> Result<Option<RawValue<Bytes>>, ReadError> {
    let Some(stored) = stored else { return Ok(None) };
    alive(raw_value::decode(stored).map_err(engine::Error::from)?, now)
}

fn alive<V>(found: RawValue<V>, now: Option<UnixMs>) -> Result<Option<RawValue<V>>, ReadError> {
    match now {
        Some(now) => Ok(found.alive(now)),
        None if found.expires_at.is_none() => Ok(Some(found)),
        None => Err(ReadError::NoClusterTime),
    }
}

fn count(meter: Option<&ReadMeter>, key: &[u8], value_bytes: usize) {
    if let Some(meter) = meter {
        meter.count(key, value_bytes);
    }
}

/// Why a read of a region failed.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// Clients retry, perhaps at another store.
    Region(RegionError),
    /// The error is final: the same request fails at every store.
    Invalid(InvalidRequest),
    /// The engine failed; the store must stop.
    Engine(engine::Error),
    /// The read takes too long for a network thread.
    Interrupted,
    /// The calls under way leave no memory for the result.
    Overloaded,
    /// The read has met a value with an expiry, and the store does not know the time yet.
    NoClusterTime,
}

impl ReadError {
    /// Converts an error of the transaction layer. `not_in_region` adds the region's range to the
    /// error about a key outside of it.
    pub(crate) fn from_txn(
        error: txn::Error,
        not_in_region: impl FnOnce(Bytes) -> RegionError,
    ) -> ReadError {
        match error {
            txn::Error::Engine(error) => error.into(),
            // The replicas are identical, so stopping this store would only stop the next one.
            txn::Error::Corrupt { .. } => {
                ReadError::Region(RegionError::Refused { reason: error.to_string() })
            }
            txn::Error::KeyNotInRegion { key } => ReadError::Region(not_in_region(key)),
            txn::Error::NoMemory => ReadError::Overloaded,
        }
    }
}

impl From<RegionError> for ReadError {
    fn from(error: RegionError) -> ReadError {
        ReadError::Region(error)
    }
}

impl From<InvalidRequest> for ReadError {
    fn from(invalid: InvalidRequest) -> ReadError {
        ReadError::Invalid(invalid)
    }
}

impl From<engine::Error> for ReadError {
    fn from(error: engine::Error) -> ReadError {
        match error {
            engine::Error::Interrupted => ReadError::Interrupted,
            failure => ReadError::Engine(failure),
        }
    }
}
