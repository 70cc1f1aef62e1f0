//! Programs written against this crate keep compiling: its items are used here with the names and
//! types that they were released with. Add lines for new items, and never change one.
//!
//! The compiler is the test. Literals are complete, matches are exhaustive, and traits are
//! implemented with only the methods that were required.

#![allow(dead_code, clippy::type_complexity, reason = "signatures are spelled out, and not called")]

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use engine::mem::{MemEngine, ReadCost, SyncToken};
use engine::{Cf, Counters, Engine, Error, Iter, KeyRange, Op, Result, Snapshot, WriteBatch};

/// Stands for a value of the type `T`.
fn any<T>() -> T {
    unreachable!("this code is only compiled")
}

/// Compiles only if the value has the type `T`.
fn is<T>(_value: T) {}

/// A program's own implementation of the traits.
#[derive(Debug)]
struct Own;

impl Engine for Own {
    fn write(&self, _: &WriteBatch) -> Result<()> {
        any()
    }

    fn sync(&self) -> Result<()> {
        any()
    }

    fn get(&self, _: Cf, _: &[u8]) -> Result<Option<Bytes>> {
        any()
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        any()
    }

    fn ingest(&self, _: Cf, _: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        any()
    }

    fn approximate_size_bytes(&self, _: Cf, _: &[u8], _: &[u8]) -> Result<u64> {
        any()
    }

    fn counters(&self) -> Counters {
        any()
    }
}

impl Snapshot for Own {
    fn get(&self, _: Cf, _: &[u8]) -> Result<Option<Bytes>> {
        any()
    }

    fn iter(&self, _: Cf, _: KeyRange) -> Box<dyn Iter + '_> {
        any()
    }
}

impl Iter for Own {
    fn seek_to_first(&mut self) -> Result<bool> {
        any()
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        any()
    }

    fn seek(&mut self, _: &[u8]) -> Result<bool> {
        any()
    }

    fn seek_for_prev(&mut self, _: &[u8]) -> Result<bool> {
        any()
    }

    fn next(&mut self) -> Result<bool> {
        any()
    }

    fn prev(&mut self) -> Result<bool> {
        any()
    }

    fn valid(&self) -> bool {
        any()
    }

    fn key(&self) -> &[u8] {
        any()
    }

    fn value(&self) -> &[u8] {
        any()
    }
}

fn snapshot_literals() {
    let _ = ReadCost { steps: any::<u64>(), tombstones: any::<u64>() };
}

fn range_literals() {
    let _ = KeyRange { lower: any::<Bytes>(), upper: any::<Option<Bytes>>() };
}

fn traits_literals() {
    let _ = Counters {
        writes: any::<u64>(),
        written_bytes: any::<u64>(),
        syncs: any::<u64>(),
        ingests: any::<u64>(),
    };
}

fn op_variants(value: Op) {
    match value {
        Op::Put { cf, key, value } => is::<(Cf, Bytes, Bytes)>((cf, key, value)),
        Op::Delete { cf, key } => is::<(Cf, Bytes)>((cf, key)),
        Op::DeleteRange { cf, start, end } => is::<(Cf, Bytes, Bytes)>((cf, start, end)),
    }
}

fn cf_variants(value: Cf) {
    match value {
        Cf::Default | Cf::Lock | Cf::Write | Cf::Raw | Cf::Raft => {}
    }
}

fn error_variants(value: Error) {
    match value {
        Error::Io { action, detail } => is::<(&'static str, String)>((action, detail)),
        Error::Corruption { action, detail } => is::<(&'static str, String)>((action, detail)),
        Error::Locked { path } => is::<PathBuf>(path),
        Error::Incompatible { path, detail } => is::<(PathBuf, String)>((path, detail)),
        Error::Poisoned(inner) => is::<String>(inner),
        Error::Unsorted { position } => is::<u64>(position),
        Error::Interrupted => {}
    }
}

fn op_functions() {
    let _: fn(&Op) -> usize = Op::payload_bytes;
}

fn write_batch_functions() {
    let _: fn() -> WriteBatch = WriteBatch::new;
    let _: fn(&mut WriteBatch, Cf, Bytes, Bytes) = WriteBatch::put;
    let _: fn(&mut WriteBatch, Cf, Bytes) = WriteBatch::delete;
    let _: fn(&mut WriteBatch, Cf, Bytes, Bytes) = WriteBatch::delete_range;
    let _: fn(&mut WriteBatch, Op) = WriteBatch::push;
    let _: fn(&WriteBatch) -> &[Op] = WriteBatch::ops;
    let _: fn(&mut WriteBatch, &mut WriteBatch) = WriteBatch::append;
    let _: fn(&mut WriteBatch) = WriteBatch::clear;
    let _: fn(&WriteBatch) -> bool = WriteBatch::is_empty;
    let _: fn(&WriteBatch) -> usize = WriteBatch::len;
    let _: fn(&WriteBatch) -> usize = WriteBatch::size_bytes;
}

fn cf_functions() {
    let _: fn(Cf) -> usize = Cf::index;
    let _: fn(Cf) -> &'static str = Cf::name;
}

fn mem_engine_functions() {
    let _: fn() -> MemEngine = MemEngine::new;
    let _: fn(&MemEngine) -> Result<SyncToken> = MemEngine::begin_sync;
    let _: fn(&MemEngine, SyncToken) -> Result<()> = MemEngine::finish_sync;
    let _: fn(&MemEngine, usize) -> MemEngine = MemEngine::crash;
    let _: fn(&MemEngine) -> MemEngine = MemEngine::reopen;
    let _: fn(&MemEngine) -> MemEngine = MemEngine::clone_durable;
    let _: fn(&MemEngine) -> usize = MemEngine::unsynced_batches;
    let _: fn(&MemEngine, String) = MemEngine::fail_next_write;
    let _: fn(&MemEngine, String) = MemEngine::fail_next_sync;
    let _: fn(&MemEngine) -> Option<String> = MemEngine::poison;
    let _: fn(&MemEngine) -> ReadCost = MemEngine::read_cost;
    let _: fn(&MemEngine, Cf) -> usize = MemEngine::tombstones;
}

fn key_range_functions() {
    let _: fn(Bytes, Bytes) -> KeyRange = KeyRange::new;
    let _: fn() -> KeyRange = KeyRange::all;
    let _: fn(Bytes) -> KeyRange = KeyRange::starting_at;
    let _: fn(Bytes) -> KeyRange = KeyRange::prefix;
    let _: fn(&KeyRange, &[u8]) -> bool = KeyRange::contains;
    let _: fn(&KeyRange) -> bool = KeyRange::is_empty;
}

fn provided_methods(engine: &dyn Engine, snapshot: &dyn Snapshot) {
    let _: Result<()> = engine.reclaim_space();
    let _: Result<Option<Bytes>> = engine.compact(Cf::Raw, &KeyRange::all());
    let _: Result<u64> = engine.disk_bytes();
    let _: Box<dyn Iter> = snapshot.iter_interruptible(Cf::Raw, KeyRange::all(), any::<u64>());
    let _: Box<dyn Iter> = snapshot.iter_versions(KeyRange::all(), any::<u64>());
}

#[cfg(feature = "rocksdb")]
mod with_rocksdb {
    use std::path::Path;
    use std::time::Duration;

    use engine::Result;
    use engine::rocks::{self, RocksConfig, RocksEngine};

    use super::any;

    fn rocks_literals() {
        let _ = RocksConfig {
            memory_budget_bytes: any::<usize>(),
            open_files_max: any::<usize>(),
            sync_delay: any::<Duration>(),
        };
    }

    fn rocks_engine_functions() {
        let _: fn(&Path, &RocksConfig) -> Result<RocksEngine> = RocksEngine::open;
        let _: fn(&RocksEngine) -> Result<()> = RocksEngine::flush;
        let _: fn(&RocksEngine) -> usize = RocksEngine::memory_bytes;
        let _: fn(&RocksEngine) -> &Path = RocksEngine::path;
    }

    fn rocks_functions() {
        let _: fn(Duration) -> bool = rocks::wait_until_closed;
    }
}
