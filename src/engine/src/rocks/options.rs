//! The RocksDB options, with the reason for each.
//!
//! **Recovery.** What a loss of power has torn is removed before RocksDB opens the WAL
//! ([`super::recovery`]). The recovery mode `TolerateCorruptedTailRecords` then refuses any other
//! damage. The default mode, point-in-time recovery, would silently drop everything after it. Each
//! WAL file names its predecessor, and the sizes of those that were closed and synced are also in
//! the manifest. WAL files are never recycled, because a recycled file contains old records after
//! its end.
//!
//! **Memory.** One cache holds data blocks, indexes and filters. A write buffer manager charges all
//! memtables to the same cache; they may use half of the budget. When it is used up, memtables are
//! flushed early, but writers are never stalled.
//!
//! **Column families.** Every put writes to `raft`, and its entries are deleted soon: with a large
//! memtable most of them are gone before it is flushed. Its point reads nearly always find a key,
//! so it has no filters on the last level. The log entries of a region are written in order, so the
//! memtable keeps an insert hint per region ([`INSERT_HINTS`]). The other column families contain
//! data.

use rocksdb::{
    BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel, Options,
    WriteBufferManager,
};

use super::RocksConfig;
use crate::{Cf, Error, Result};

/// Bits per key of the bloom filters, for about 1 % false positives.
const BLOOM_BITS: f64 = 10.0;

/// The part of a memtable that is its bloom filter: 10 bits for an entry of 64 bytes.
const MEMTABLE_BLOOM_RATIO: f64 = 0.02;

/// Size of a data block, four times RocksDB's default. A scan of a hundred small rows then needs
/// two cache look-ups per file instead of eight, while a point read searches only slightly longer.
const BLOCK_BYTES: usize = 16 << 10;

/// The memtable keeps an insert hint (the position of the last insert) per prefix of nine bytes. In
/// column family `raft` these bytes are the record type and the region id, so a new log entry is
/// inserted right after the previous one. With other keys the hints would be useless, but not
/// wrong. A hint takes about 230 bytes of the memtable. The C API allows setting this option only
/// by name.
const INSERT_HINTS: &str = "memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.9";

/// Size at which RocksDB's info log is rotated, and the number of files kept.
const INFO_LOG_BYTES_MAX: usize = 4 << 20;
const INFO_LOG_FILES_MAX: usize = 4;

/// Creates the options of the database and its column families, which share a cache and a write
/// buffer manager.
pub(super) struct OptionsFactory {
    memory_budget_bytes: usize,
    open_files_max: usize,
    cache: Cache,
    write_buffers: WriteBufferManager,
}

impl std::fmt::Debug for OptionsFactory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OptionsFactory")
            .field("memory_budget_bytes", &self.memory_budget_bytes)
            .finish()
    }
}

impl OptionsFactory {
    pub(super) fn new(config: &RocksConfig) -> Self {
        let RocksConfig { memory_budget_bytes, open_files_max, .. } = *config;
        let cache = Cache::new_lru_cache(memory_budget_bytes);
        let allow_stall = false;
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            memory_budget_bytes / 2,
            allow_stall,
            cache.clone(),
        );
        Self { memory_budget_bytes, open_files_max, cache, write_buffers }
    }

    /// Memory in use. Includes the memtables, because they are charged to the cache.
    pub(super) fn memory_bytes(&self) -> usize {
        self.cache.get_usage()
    }

    /// Options of the database as a whole. With `chain_logs`, each WAL file names its predecessor,
    /// and RocksDB refuses a database without a WAL file.
    pub(super) fn database_options(&self, chain_logs: bool) -> Result<Options> {
        // The C API allows setting these options only by name. The call returns new options, so it
        // comes first.
        let by_name =
            format!("track_and_verify_wals_in_manifest=true;track_and_verify_wals={chain_logs}");
        let mut options = Options::default()
            .get_options_from_string(by_name)
            .map_err(|error| Error::Io { action: "set an option", detail: error.to_string() })?;
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_paranoid_checks(true);
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        options.set_recycle_log_file_num(0);
        options.set_write_buffer_manager(&self.write_buffers);
        // A column family that is rarely written prevents old WAL files from being deleted. This
        // limits their size, and so the replay time after a restart.
        options.set_max_total_wal_size(self.memory_budget_bytes as u64);
        // There are two writers (log writer and apply worker). In measurements, serial memtable
        // writes were 50 % faster than concurrent ones.
        options.set_allow_concurrent_memtable_write(false);
        // One flush and two compactions; RocksDB starts the second only when it falls behind. With
        // one, level 0 fills up during a long compaction of lower levels, and writes are delayed.
        options.set_max_background_jobs(3);
        // Sync files gradually while they are written, so that a WAL sync does not have to wait for
        // the whole output of a compaction.
        options.set_bytes_per_sync(1 << 20);
        // The indexes and filters of open files are in the cache, so this limits file descriptors,
        // not memory.
        options.set_max_open_files(i32::try_from(self.open_files_max).unwrap_or(i32::MAX));
        options.set_log_level(LogLevel::Warn);
        options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
        options.set_keep_log_file_num(INFO_LOG_FILES_MAX);
        options.set_stats_dump_period_sec(0);
        Ok(options)
    }

    /// Options of a column family, also used for the files that are ingested into it.
    pub(super) fn family_options(&self, cf: Cf) -> Options {
        let mut options = Options::default();
        if cf == Cf::Raft {
            let with_hints = options.get_options_from_string(INSERT_HINTS);
            options = with_hints.expect("RocksDB knows its own options");
        }
        options.set_block_based_table_factory(&self.table_options());
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_level_compaction_dynamic_level_bytes(true);
        let budget_bytes = self.memory_budget_bytes;
        let (memtable_bytes, memtables_max) = match cf {
            Cf::Raft => (budget_bytes / 4, 4),
            Cf::Raw | Cf::Default => (budget_bytes / 8, 4),
            Cf::Write => (budget_bytes / 16, 4),
            Cf::Lock => (budget_bytes / 32, 4),
        };
        options.set_write_buffer_size(memtable_bytes);
        options.set_max_write_buffer_number(memtables_max);
        options.set_target_file_size_base((memtable_bytes as u64).max(4 << 20));
        options.set_max_bytes_for_level_base(4 * memtable_bytes as u64);
        // A compaction needs as much free disk space as it reads. RocksDB may read twice this size,
        // and all of level 0.
        options.set_max_compaction_bytes(budget_bytes as u64);
        options.set_optimize_filters_for_hits(cf == Cf::Raft);
        // Point reads skip the memtables that lack their key. `write` is read with iterators only.
        if matches!(cf, Cf::Raw | Cf::Default | Cf::Lock) {
            options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO);
            options.set_memtable_whole_key_filtering(true);
        }
        options
    }

    fn table_options(&self) -> BlockBasedOptions {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.cache);
        table.set_bloom_filter(BLOOM_BITS, false);
        table.set_cache_index_and_filter_blocks(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        table.set_block_size(BLOCK_BYTES);
        table.set_format_version(5);
        table
    }
}
