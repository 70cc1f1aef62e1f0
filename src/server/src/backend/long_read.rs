//! A read that goes on after its lease or permit was checked.

use std::ops::Deref;
use std::sync::Arc;

use admission::Reservation;
use engine::Snapshot;
use proto::metapb;
use raftstore::raw_value::UnixMs;
use raftstore::{Grant, KeptGrant};
use txn::ReplyMemory;

use super::run_queue::{IsAbandoned, RunPermit, RunQueue};
use super::{RegionReader, Source};

/// The resources of one long read: its turns to run, and the memory for its result.
pub(crate) struct ReadThread {
    /// `None` on a disk thread, where the read does too little work to need turns.
    pub(super) turn: Option<Arc<RunPermit>>,
    pub(super) memory: Arc<ResultMemory>,
    pub(super) batch_bytes_max: usize,
}

impl ReadThread {
    pub(crate) fn without_turns(memory: Arc<ResultMemory>, batch_bytes_max: usize) -> ReadThread {
        ReadThread { turn: None, memory, batch_bytes_max }
    }

    /// Waits for the first turn.
    pub(crate) fn new(
        run_queue: &Arc<RunQueue>,
        memory: Arc<ResultMemory>,
        batch_bytes_max: usize,
        is_abandoned: IsAbandoned,
    ) -> ReadThread {
        ReadThread {
            turn: Some(Arc::new(run_queue.begin().until(is_abandoned))),
            memory,
            batch_bytes_max,
        }
    }
}

/// What an interrupted read needs to start again: a snapshot of the engine, and the region as it
/// was then.
pub(crate) struct LongRead {
    pub(crate) snapshot: Arc<dyn Snapshot>,
    region: metapb::Region,
    term: u64,
    /// `None` in standalone mode.
    grant: Option<KeptGrant>,
    now: Option<UnixMs>,
    reply_bytes_max: usize,
}

impl RegionReader<'_> {
    /// Takes the snapshot for a long read. It may be used if this read succeeds, which tells that
    /// the lease or permit covered it.
    pub(crate) fn start_long_read(&self) -> LongRead {
        LongRead {
            snapshot: self.engine_snapshot(),
            region: self.region.clone(),
            term: self.term,
            grant: self.grant.map(|grant| grant.keep()),
            now: self.now,
            reply_bytes_max: self.reply_bytes_max,
        }
    }
}

impl LongRead {
    /// A read with so much work that it needs turns is a bulk read.
    pub(crate) fn run<T>(
        &self,
        thread: &ReadThread,
        read: impl FnOnce(&RegionReader<'_>) -> T,
    ) -> T {
        let granted = || match &self.grant {
            Some(grant) => grant.read(|grant| read(&self.reader(Some(grant), thread))),
            None => read(&self.reader(None, thread)),
        };
        match &thread.turn {
            Some(turn) => turn.run(|| engine::reads::in_bulk(granted)),
            None => granted(),
        }
    }

    fn reader<'a>(&'a self, grant: Option<Grant<'a>>, thread: &'a ReadThread) -> RegionReader<'a> {
        RegionReader {
            source: Source::Snapshot { snapshot: &self.snapshot, thread },
            region: &self.region,
            term: self.term,
            grant,
            now: self.now,
            reply_bytes_max: self.reply_bytes_max,
        }
    }
}

/// A smaller result needs no more memory than its request has had.
pub(crate) const COUNTED_RESULT_BYTES_MIN: usize = 4 << 10;

/// The memory of a result while a long read or a command builds it, in the form that `txn` takes.
pub(crate) struct ResultMemory(admission::ResultMemory);

impl ResultMemory {
    pub(crate) fn new(memory: Reservation, bytes_max: usize) -> ResultMemory {
        let memory = admission::ResultMemory::new(memory);
        ResultMemory(memory.with_bounds(COUNTED_RESULT_BYTES_MIN, bytes_max))
    }
}

impl Deref for ResultMemory {
    type Target = admission::ResultMemory;

    fn deref(&self) -> &admission::ResultMemory {
        &self.0
    }
}

impl ReplyMemory for ResultMemory {
    fn grow_to(&self, bytes: usize) -> bool {
        self.try_cover(bytes)
    }
}
