//! Opens the contents of the data directory: the engine, its regions and the received snapshots.

use std::sync::Arc;

use engine::Engine;
use raftstore::Store;
use raftstore::snapshot::SnapshotFiles;

use super::RunError;
use crate::config::Config;

pub(super) fn open_store(
    config: &Config,
    settings: raftstore::Config,
    engine: &Arc<dyn Engine>,
    files: &dyn SnapshotFiles,
) -> Result<Store, RunError> {
    let mut store = Store::open(settings, engine.clone(), files)?;
    if let Some(node) = config.security.own_node() {
        store.publish_support_in(node.store_support.clone());
    }
    Ok(store)
}

#[cfg(feature = "rocksdb")]
pub(super) fn open_engine(
    config: &Config,
    log: &slog::Logger,
) -> Result<Arc<dyn Engine>, RunError> {
    super::disk_reserve::release_reserve_if_needed(config, log);
    let disk = super::disk_reserve::FileSystem::of(&config.data_dir).unwrap_or_default();
    let bytes_max = engine_bytes_max(disk.capacity_bytes / config.stores_on_disk);
    let options = engine::rocks::RocksConfig {
        memory_budget_bytes: config.memory().engine.min(bytes_max),
        open_files_max: admission::OpenFiles::current().engine_max,
        ..engine::rocks::RocksConfig::default()
    };
    let path = config.data_dir.join("db");
    let log = log.clone();
    let on_replay = move |done_bytes: u64, total_bytes: u64| {
        slog::info!(log, "replaying the write-ahead log";
            "done_bytes" => done_bytes, "total_bytes" => total_bytes);
    };
    Ok(Arc::new(engine::rocks::RocksEngine::open_with_progress(&path, &options, on_replay)?))
}

/// Memtables and compactions grow with the engine's memory, and must fit into the disk reserve.
/// So a store's share of the disk limits that memory, unless the share is unknown.
#[cfg(feature = "rocksdb")]
fn engine_bytes_max(disk_share_bytes: u64) -> usize {
    match usize::try_from(disk_share_bytes / 50) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(bytes) => bytes.max(engine::rocks::MEMORY_BUDGET_BYTES_MIN),
    }
}

/// Without RocksDB, the data live in memory and end with the process.
#[cfg(not(feature = "rocksdb"))]
pub(super) fn open_engine(
    config: &Config,
    log: &slog::Logger,
) -> Result<Arc<dyn Engine>, RunError> {
    slog::warn!(log, "built without RocksDB: the data are kept in memory and end with the process";
        "data_dir" => config.data_dir.display());
    Ok(Arc::new(engine::mem::MemEngine::new()))
}

/// Opens the directory for received snapshots that are not yet installed.
#[cfg(feature = "rocksdb")]
pub(super) fn open_files(config: &Config) -> Result<Arc<dyn SnapshotFiles>, RunError> {
    let dir = config.data_dir.join("snapshots");
    let files = raftstore::snapshot::DirFiles::open(&dir)
        .map_err(|error| RunError::System { action: "open the snapshot directory", error })?;
    Ok(Arc::new(files))
}

#[cfg(not(feature = "rocksdb"))]
pub(super) fn open_files(_: &Config) -> Result<Arc<dyn SnapshotFiles>, RunError> {
    Ok(Arc::new(raftstore::snapshot::MemFiles::new()))
}
