//! An in-memory engine that models a disk: crashes lose unsynced writes, and writes and syncs can
//! be made to fail.
//!
//! **Vocabulary.** An *image* is the content of all column families at one point in time. `current`
//! is the image that readers see, `durable` the one that survives any crash. `unsynced` has one
//! image per batch that is not synced yet.
//!
//! **Invariants**
//! 1. `durable`, followed by `unsynced`, is the history of the data. The last image is `current`,
//!    or, after a failed write, includes the failed batch.
//! 2. A crash leaves one image of that history, that is, a prefix of the batches
//!    ([`MemEngine::crash`]). A real disk may also keep later batches than the first lost one, but
//!    the recovery of RocksDB's log drops them (`rocks/recovery`). So every outcome of a loss of
//!    power is one of these prefixes.
//! 3. A sync makes durable what was written before it *began*. [`MemEngine::begin_sync`] and
//!    [`MemEngine::finish_sync`] are separate, so that a simulator can write or crash in between.
//! 4. After an injected failure the engine accepts no more writes. A failed write may or may not be
//!    on the disk, and so may any prefix of a failed sync; the argument of the next crash decides.
//! 5. Ingested pairs are durable at once and newer than all earlier batches, so they are added to
//!    every image.
//!
//! **Cost of reads.** As in RocksDB, a deleted key leaves a *tombstone*, and an iterator steps over
//! each one in its way ([`MemEngine::read_cost`]). The model is the worst case: tombstones stay
//! until [`Engine::reclaim_space`] is called. A range deletion leaves none.
//!
//! Images share their unchanged parts ([`map`]), so a snapshot, a crash or an unsynced batch is
//! cheap. The engine is deterministic: the same calls lead to the same state.
//!
//! **Left out.** Partly written batches, because recovery drops them like lost ones. Corrupt data,
//! because the other crates do not defend against an engine that returns wrong data.
//!
//! **Tests.** `mem/tests.rs`; `tests/engines` compares it with RocksDB.

mod map;
mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{Cf, Counters, Engine, Error, Op, Result, Snapshot, WriteBatch};
use map::CowMap;
pub use snapshot::ReadCost;
use snapshot::{MemSnapshot, ReadMeter};

/// The in-memory engine.
#[derive(Debug, Default)]
pub struct MemEngine {
    state: Mutex<State>,
    meter: Arc<ReadMeter>,
}

/// A sync that has begun. Valid only for the engine that created it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[must_use = "a sync that is not finished makes nothing durable"]
pub struct SyncToken {
    end: u64,
}

/// The content of all column families, by [`Cf::index`].
#[derive(Clone, Debug, Default)]
struct Image {
    maps: [CowMap; Cf::COUNT],
    /// The deleted keys, with empty values. No key is in both maps of a column family.
    tombstones: [CowMap; Cf::COUNT],
}

#[derive(Debug, Default)]
struct State {
    current: Image,
    durable: Image,
    /// The image after each unsynced batch, oldest first. The first belongs to batch number
    /// `synced_end`.
    unsynced: VecDeque<Image>,
    /// Number of batches that are durable.
    synced_end: u64,
    required_version: Option<[u16; 3]>,
    counters: Counters,
    poison: Option<String>,
    write_fault: Option<String>,
    sync_fault: Option<String>,
}

impl MemEngine {
    /// An empty engine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Begins a sync of everything written so far. It is durable once [`MemEngine::finish_sync`]
    /// succeeds.
    pub fn begin_sync(&self) -> Result<SyncToken> {
        let state = self.state.lock();
        state.check_poisoned()?;
        Ok(SyncToken { end: state.end() })
    }

    /// Finishes a sync. Syncs may overlap and finish in any order.
    pub fn finish_sync(&self, token: SyncToken) -> Result<()> {
        let mut state = self.state.lock();
        state.check_poisoned()?;
        if let Some(reason) = state.sync_fault.take() {
            return Err(state.fail("sync the write-ahead log", reason));
        }
        assert!(token.end <= state.end(), "a sync cannot reach beyond what was written");
        while state.synced_end < token.end {
            let image = state.unsynced.pop_front();
            state.durable = image.expect("an image for every unsynced batch");
            state.synced_end += 1;
        }
        state.counters.syncs += 1;
        Ok(())
    }

    /// Simulates a loss of power. Returns the engine after the restart, with the first `keep`
    /// unsynced batches (at most all of them) on its disk. The old engine accepts no more writes;
    /// its snapshots remain readable.
    pub fn crash(&self, keep: usize) -> Self {
        let mut state = self.state.lock();
        let surviving = match keep.min(state.unsynced.len()) {
            0 => state.durable.clone(),
            kept => state.unsynced[kept - 1].clone(),
        };
        state.poison.get_or_insert_with(|| "the machine lost power".to_owned());
        Self::with_image(surviving, state.required_version)
    }

    /// Simulates a restart of the process on a running machine: no write is lost.
    pub fn reopen(&self) -> Self {
        self.crash(usize::MAX)
    }

    /// Returns a copy that contains only the durable data. This engine remains usable.
    pub fn clone_durable(&self) -> Self {
        let state = self.state.lock();
        Self::with_image(state.durable.clone(), state.required_version)
    }

    /// Number of batches that a loss of power could lose.
    pub fn unsynced_batches(&self) -> usize {
        self.state.lock().unsynced.len()
    }

    /// Makes the next write fail, which poisons the engine.
    pub fn fail_next_write(&self, reason: impl Into<String>) {
        self.state.lock().write_fault = Some(reason.into());
    }

    /// Makes the next sync or bulk load fail, which poisons the engine.
    pub fn fail_next_sync(&self, reason: impl Into<String>) {
        self.state.lock().sync_fault = Some(reason.into());
    }

    /// Makes one in `period` gets and movements of [attempts](crate::reads) need the disk. With 1,
    /// all other reads need it too. With 0, which is the default, none does.
    pub fn miss_cache_every(&self, period: u64) {
        self.meter.miss_period.store(period, Ordering::Relaxed);
    }

    /// The failure that poisoned the engine, if any.
    pub fn poison(&self) -> Option<String> {
        self.state.lock().poison.clone()
    }

    /// The work of all reads so far, including those of snapshots.
    pub fn read_cost(&self) -> ReadCost {
        self.meter.total()
    }

    /// Number of deleted keys that iterators have to step over.
    pub fn tombstones(&self, cf: Cf) -> usize {
        self.state.lock().current.tombstones[cf.index()].range(&[], None).count()
    }

    fn with_image(image: Image, required_version: Option<[u16; 3]>) -> Self {
        let state =
            State { current: image.clone(), durable: image, required_version, ..State::default() };
        Self { state: Mutex::new(state), meter: Arc::default() }
    }
}

impl Engine for MemEngine {
    fn write(&self, batch: &WriteBatch) -> Result<()> {
        let mut state = self.state.lock();
        state.check_poisoned()?;
        if let Some(reason) = state.write_fault.take() {
            let mut failed = state.current.clone();
            failed.apply(batch);
            state.unsynced.push_back(failed);
            return Err(state.fail("write a batch", reason));
        }
        if batch.is_empty() {
            return Ok(());
        }
        state.current.apply(batch);
        let image = state.current.clone();
        state.unsynced.push_back(image);
        state.counters.writes += 1;
        state.counters.written_bytes += batch.size_bytes() as u64;
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        self.finish_sync(self.begin_sync()?)
    }

    fn required_version(&self) -> Option<[u16; 3]> {
        self.state.lock().required_version
    }

    fn require_version(&self, version: [u16; 3]) -> Result<()> {
        let mut state = self.state.lock();
        state.check_poisoned()?;
        state.required_version = state.required_version.max(Some(version));
        Ok(())
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.meter.count_step(0)?;
        Ok(self.state.lock().current.map(cf).get(key).cloned())
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(MemSnapshot::new(self.state.lock().current.clone(), Arc::clone(&self.meter)))
    }

    fn ingest(
        &self,
        cf: Cf,
        sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>,
    ) -> Result<()> {
        let pairs = read_ascending(sorted)?;
        let mut state = self.state.lock();
        state.check_poisoned()?;
        if pairs.is_empty() {
            return Ok(());
        }
        if let Some(reason) = state.sync_fault.take() {
            return Err(state.fail("ingest a file", reason));
        }
        state.for_each_image(|image| {
            for (key, value) in &pairs {
                image.put(cf, key, value);
            }
        });
        state.counters.ingests += 1;
        Ok(())
    }

    fn approximate_size_bytes(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        let state = self.state.lock();
        let end = (!end.is_empty()).then_some(end);
        let pairs = state.current.map(cf).range(start, end);
        Ok(pairs.map(|(key, value)| (key.len() + value.len()) as u64).sum())
    }

    fn reclaim_space(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.check_poisoned()?;
        state.for_each_image(|image| image.tombstones = Default::default());
        Ok(())
    }

    fn counters(&self) -> Counters {
        self.state.lock().counters
    }
}

/// Collects the pairs of `sorted` and checks that the keys are strictly ascending.
fn read_ascending(
    sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>,
) -> Result<Vec<(Bytes, Bytes)>> {
    let mut pairs: Vec<(Bytes, Bytes)> = Vec::new();
    for pair in sorted {
        let (key, value) = pair?;
        if pairs.last().is_some_and(|(last, _)| *last >= key) {
            return Err(Error::Unsorted { position: pairs.len() as u64 });
        }
        pairs.push((key, value));
    }
    Ok(pairs)
}

impl Image {
    fn map(&self, cf: Cf) -> &CowMap {
        &self.maps[cf.index()]
    }

    fn put(&mut self, cf: Cf, key: &Bytes, value: &Bytes) {
        self.maps[cf.index()].insert(key.clone(), value.clone());
        self.tombstones[cf.index()].remove(key);
    }

    fn apply(&mut self, batch: &WriteBatch) {
        for op in batch.ops() {
            match op {
                Op::Put { cf, key, value } => self.put(*cf, key, value),
                Op::Delete { cf, key } => {
                    self.maps[cf.index()].remove(key);
                    self.tombstones[cf.index()].insert(key.clone(), Bytes::new());
                }
                Op::DeleteRange { cf, start, end } => {
                    self.maps[cf.index()].remove_range(start, end);
                    self.tombstones[cf.index()].remove_range(start, end);
                }
            }
        }
    }
}

impl State {
    /// Number of batches written.
    fn end(&self) -> u64 {
        self.synced_end + self.unsynced.len() as u64
    }

    fn check_poisoned(&self) -> Result<()> {
        self.poison.clone().map_or(Ok(()), |reason| Err(Error::Poisoned(reason)))
    }

    fn fail(&mut self, action: &'static str, detail: String) -> Error {
        let error = Error::Io { action, detail };
        self.poison = Some(error.to_string());
        error
    }

    fn for_each_image(&mut self, mut change: impl FnMut(&mut Image)) {
        change(&mut self.durable);
        self.unsynced.iter_mut().for_each(&mut change);
        change(&mut self.current);
    }
}
