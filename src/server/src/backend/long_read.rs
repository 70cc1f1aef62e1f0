//! A read that goes on after its lease or permit was checked.

use std::sync::Arc;

use engine::Snapshot;
use proto::metapb;
use raftstore::raw_value::UnixMs;
use raftstore::{Grant, KeptGrant};

use super::run_queue::{IsAbandoned, RunPermit, RunQueue};
use super::{RegionReader, ResultMemory, Source};

/// What a long read has of its own: turns to run, and memory for its result.
pub(crate) struct ReadThread {
    pub(super) turn: Arc<RunPermit>,
    pub(super) memory: Arc<ResultMemory>,
    pub(super) batch_bytes_max: usize,
}

impl ReadThread {
    /// Waits for the first turn.
    pub(crate) fn new(
        run_queue: &Arc<RunQueue>,
        (memory, batch_bytes_max): (Arc<ResultMemory>, usize),
        is_abandoned: IsAbandoned,
    ) -> ReadThread {
        ReadThread {
            turn: Arc::new(run_queue.begin().until(is_abandoned)),
            memory,
            batch_bytes_max,
        }
    }
}

/// What an interrupted read needs to start again: a snapshot of the engine, and the region as it
/// was then.
pub(crate) struct LongRead {
    snapshot: Arc<dyn Snapshot>,
    region: metapb::Region,
    term: u64,
    /// `None` in standalone mode.
    grant: Option<KeptGrant>,
    now: UnixMs,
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
    pub(crate) fn run<T>(
        &self,
        thread: &ReadThread,
        read: impl FnOnce(&RegionReader<'_>) -> T,
    ) -> T {
        match &self.grant {
            Some(grant) => grant.read(|grant| read(&self.reader(Some(grant), thread))),
            None => read(&self.reader(None, thread)),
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
