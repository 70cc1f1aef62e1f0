//! The reads that other threads make for a parked region, only to fill the cache.

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange, reads};
use proto::ids::RegionId;

/// The search for a first key gives up after this many deleted ones.
const DELETED_KEYS_MAX: u64 = 16;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Read {
    Key(Cf, Bytes),
    FirstKey(Cf, KeyRange),
    Range(Cf, KeyRange),
}

impl Read {
    /// Drops the result, also an error: the applier meets that itself.
    pub(super) fn run(&self, engine: &dyn Engine) {
        match self {
            Read::Key(cf, key) => drop(engine.get(*cf, key)),
            Read::FirstKey(cf, range) => {
                let snapshot = engine.snapshot();
                let mut iter = snapshot.iter_interruptible(*cf, range.clone(), DELETED_KEYS_MAX);
                drop(iter.seek_to_first());
            }
            Read::Range(cf, range) => {
                let snapshot = engine.snapshot();
                let mut iter = snapshot.iter(*cf, range.clone());
                let mut found = iter.seek_to_first();
                while found == Ok(true) {
                    found = iter.next();
                }
            }
        }
    }
}

/// What a region waits for. When all of it has run, the store must get
/// [`StoreMsg::Prefetched`](crate::StoreMsg::Prefetched).
#[derive(Debug)]
pub struct Prefetch {
    pub region: RegionId,
    reads: Vec<Read>,
    /// Many large values at once would fit neither into memory nor into the cache.
    skips_large: bool,
}

impl Prefetch {
    pub(super) fn new(region: RegionId, mut reads: Vec<Read>, skips_large: bool) -> Prefetch {
        reads.dedup();
        Prefetch { region, reads, skips_large }
    }

    /// Divides the reads among at most `count` threads.
    pub fn parts(&self, count: usize) -> impl Iterator<Item = Prefetch> {
        let count = if self.skips_large { count } else { 1 };
        let chunks = self.reads.chunks(self.reads.len().div_ceil(count).max(1));
        chunks.map(|reads| Prefetch { reads: reads.to_vec(), ..*self })
    }

    pub fn run(&self, engine: &dyn Engine) {
        for read in &self.reads {
            match self.skips_large {
                true => _ = reads::without_large_blocks(|| read.run(engine)),
                false => read.run(engine),
            }
        }
    }
}
