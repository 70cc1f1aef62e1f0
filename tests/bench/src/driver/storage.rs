//! The driver for RocksDB alone, in this process.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use client::Pair;
use rocksdb::{BlockBasedOptions, Cache, DB, Options, ReadOptions, WriteBatch, WriteOptions};

use super::Driver;
use crate::error::{Result, failed};

pub(crate) struct Storage {
    data: Arc<DB>,
    log: Option<Log>,
}

/// The log of a replica. A thread applies synced entries to the data, without a write-ahead log.
struct Log {
    entries: DB,
    synced: SyncSender<WriteBatch>,
    applier: JoinHandle<Result>,
}

/// Half of the budget is for two memtables, half for the cache of blocks, indexes and filters.
fn open(path: &Path, budget_bytes: usize) -> Result<DB> {
    let mut table = BlockBasedOptions::default();
    table.set_bloom_filter(10.0, false);
    table.set_block_cache(&Cache::new_lru_cache(budget_bytes / 2));
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    options.set_compression_type(rocksdb::DBCompressionType::Lz4);
    options.set_write_buffer_size(budget_bytes / 4);
    Ok(DB::open(&options, path)?)
}

impl Storage {
    pub(crate) fn open(path: &Path, budget_bytes: usize) -> Result<Self> {
        Ok(Self { data: Arc::new(open(path, budget_bytes)?), log: None })
    }

    pub(crate) fn open_replica(path: &Path, budget_bytes: usize) -> Result<Self> {
        let data = Arc::new(open(path, budget_bytes)?);
        let entries = open(&path.with_extension("log"), budget_bytes)?;
        let (synced, batches) = sync_channel(2);
        let applied = Arc::clone(&data);
        let applier = std::thread::spawn(move || {
            Ok(batches.iter().try_for_each(|batch| applied.write_without_wal(batch))?)
        });
        Ok(Self { data, log: Some(Log { entries, synced, applier }) })
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        if let Some(Log { synced, applier, .. }) = self.log.take() {
            drop(synced);
            // If the applier has failed, so have the writes after it.
            let _ = applier.join();
        }
    }
}

#[tonic::async_trait]
impl Driver for Storage {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        Ok(self.data.get(key)?.map(Bytes::from))
    }

    async fn scan(&self, start: Bytes, end: Bytes) -> Result<usize> {
        let mut options = ReadOptions::default();
        options.set_iterate_range(start..end);
        let mut rows = self.data.iterator_opt(rocksdb::IteratorMode::Start, options);
        Ok(rows.try_fold(0, |count, row| row.map(|_| count + 1))?)
    }

    async fn write(&self, pairs: Vec<Pair>) -> Result {
        let mut options = WriteOptions::default();
        options.set_sync(true);
        let mut batch = WriteBatch::default();
        pairs.iter().for_each(|(key, value)| batch.put(key, value));
        let Some(log) = &self.log else { return Ok(self.data.write_opt(batch, &options)?) };
        let mut entries = WriteBatch::default();
        for (index, (_, value)) in (log.entries.latest_sequence_number()..).zip(&pairs) {
            entries.put(index.to_be_bytes(), value);
        }
        log.entries.write_opt(entries, &options)?;
        log.synced.send(batch).map_err(|_| failed("a replica cannot apply its log"))
    }

    fn blocks(&self) -> bool {
        true
    }
}
