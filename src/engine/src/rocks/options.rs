//! The RocksDB options, with the reason for each.
//!
//! **Recovery.** What a loss of power has torn is removed before RocksDB opens the WAL
//! ([`super::recovery`]). The recovery mode `TolerateCorruptedTailRecords` then refuses any other
//! damage. The default mode, point-in-time recovery, would silently drop everything after it. Each
//! WAL file names its predecessor, and the sizes of those that were closed and synced are also in
//! the manifest. WAL files are never recycled, because a recycled file contains old records after
//! its end. A sync overwrites zeros instead, which are written ahead of the log (`wal_zeros.cc`).
//!
//! **Memory.** One cache holds data blocks, indexes and filters. A write buffer manager charges all
//! memtables to the same cache; they may use half of the budget. When it is used up, memtables are
//! flushed early. If flushes fall behind, memtables displace the cached blocks until
//! [`memtables_max`] stops the writers. The manager stops none: it also counts flushed memtables
//! that an iterator holds, so writers would wait for readers. Indexes and filters are partitioned:
//! whole, those of a file of tiny rows take megabytes, which a read would load for each miss of the
//! cache.
//!
//! **Column families.** Every put writes to `raft`, and its entries are deleted soon: with a large
//! memtable most of them are gone before it is flushed. Its point reads nearly always find a key,
//! so it has no filters on the last level. The log entries of a region are written in order, so the
//! memtable keeps an insert hint per region ([`INSERT_HINTS`]). The other column families contain
//! data. The sizes of their levels follow their memtables. Twice as large ones save a sixth of the
//! compactions, but make each put 6 % more expensive.
//!
//! **Background work.** One thread flushes. The number of compactions follows the budget and the
//! cores ([`compactions_max`]). With more of them, files are a smaller part of the budget, so that
//! they need about the same free disk space together.
//!
//! **Options that stay off.** The row cache cannot be used together with range deletions. Universal
//! compaction loads data faster than leveled compaction, but may need twice the disk space. Direct
//! reads bypass the page cache, and make point reads slower. Blob files save most compactions of
//! large values, but compress each value alone, so similar documents take more than twice the
//! space. More files in level 0 save compactions too, but slow down scans and keep more garbage.

use std::num::NonZero;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel,
    LruCacheOptions, Options, SliceTransform, WriteBufferManager,
};

use super::RocksConfig;
use super::file_sizes::{FILE_FACTOR, FileSizes};
use crate::{Cf, Error, Result, VERSION_BYTES};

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

/// The cache has as many shards as leave each this size, 64 at most. A block that does not fit into
/// its shard is read again for each use: a large value, or the whole filter in a file of an earlier
/// release.
const CACHE_SHARD_BYTES_MIN: usize = 16 << 20;
const CACHE_SHARD_BITS_MAX: u32 = 6;

/// A memtable with this many range tombstones is flushed, because reads pay for each of them, and
/// for each pair that overlaps. Those of the Raft log do not overlap, and an early flush would
/// write entries that are about to be deleted.
const RANGE_TOMBSTONES_MAX: u32 = 128;
const RAFT_RANGE_TOMBSTONES_MAX: u32 = 10_000;

/// A file ends early at a gap between prefixes (`partitioner.cc`), but has at least this part of
/// the size in the first level.
const GAP_FILE_PARTS_MAX: u64 = 16;

/// Files do not grow beyond this size with their level.
const GROWN_FILE_BYTES_MAX: usize = 256 << 20;

/// A store replays this much of the write-ahead log in about 20 s.
const WAL_BYTES_MAX: usize = 1 << 30;

/// RocksDB rewrites a file that has none below it, in case it holds versions that only a snapshot
/// needed. Files of appended rows are such on every level. With this delay they are rewritten once,
/// where they stay. The cleaner lifts it while the engine is quiet.
pub(super) const BOTTOMMOST_DELAY: (&str, &str) = ("bottommost_file_compaction_delay", "600");

/// The column families that use [`BOTTOMMOST_DELAY`] and the partitioner.
pub(super) const DATA_FAMILIES: [Cf; 3] = [Cf::Raw, Cf::Default, Cf::Write];

/// Blocks are not compressed while those before them did not shrink (`compression.cc`).
const COMPRESSION_BACKOFF: &str = "compression_manager=FlotillaCompressionBackoff";

/// The buffers of a compaction are outside the cache, so there is one for this much of the budget.
const BUDGET_BYTES_PER_COMPACTION: usize = 128 << 20;

/// The manifest grows with each flush and compaction. It is rewritten at this size or, if that is
/// more, at six times the size of its live records. RocksDB's default is 1 GiB.
const MANIFEST_BYTES_MAX: usize = 4 << 20;

/// Each open data file has a memory mapping (`file_reads.cc`). By default, Linux allows a process
/// 65,530 of them, and the allocator needs some too.
const OPEN_FILES_MAX: usize = 30_000;

/// Size at which RocksDB's info log is rotated, and the number of files kept.
const INFO_LOG_BYTES_MAX: usize = 4 << 20;
const INFO_LOG_FILES_MAX: usize = 4;

/// The filters of `write` hold keys without their versions, because a reader does not know which
/// versions exist. Each file records the name of this function, and a seek ignores the filter of a
/// file that has another one, or none.
fn without_version() -> SliceTransform {
    SliceTransform::create(
        "FlotillaWithoutVersion",
        |key| &key[..key.len().saturating_sub(VERSION_BYTES)],
        None,
    )
}

/// Writers wait while a column family has this many full memtables. All data pass through `raft`
/// first, so its limit also bounds what waits in the others. The small memtables must not stop
/// writers while a large one is flushed before them.
fn memtables_max(cf: Cf) -> i32 {
    match cf {
        Cf::Raft => 2,
        Cf::Raw | Cf::Default => 3,
        Cf::Write | Cf::Lock => 4,
    }
}

/// The compactions that may run at once; RocksDB starts more than one only when it falls behind.
/// They leave half of the cores to requests. With fewer than two, level 0 fills up during a long
/// compaction of lower levels. With more than six, RocksDB would make one job a second flush.
fn compactions_max(budget_bytes: usize, cores: usize) -> u8 {
    let affordable = budget_bytes / BUDGET_BYTES_PER_COMPACTION;
    affordable.min(cores / 2).clamp(2, 6) as u8
}

/// Creates the options of the database and its column families, which share a cache and a write
/// buffer manager.
pub(super) struct OptionsFactory {
    pub(super) memory_budget_bytes: usize,
    compactions_max: u8,
    pub(super) open_files_max: usize,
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
        let open_files_max = open_files_max.min(OPEN_FILES_MAX);
        let shard_bits = (memory_budget_bytes / CACHE_SHARD_BYTES_MIN).max(1).ilog2();
        let mut cache_options = LruCacheOptions::default();
        cache_options.set_capacity(memory_budget_bytes);
        cache_options.set_num_shard_bits(shard_bits.min(CACHE_SHARD_BITS_MAX).cast_signed());
        let cache = Cache::new_lru_cache_opts(&cache_options);
        let allow_stall = false;
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            memory_budget_bytes / 2,
            allow_stall,
            cache.clone(),
        );
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let compactions_max = compactions_max(memory_budget_bytes, cores);
        Self { memory_budget_bytes, compactions_max, open_files_max, cache, write_buffers }
    }

    /// Memory in use. Includes the memtables, because they are charged to the cache.
    pub(super) fn memory_bytes(&self) -> usize {
        self.cache.get_usage()
    }

    /// Sets the cache `bytes` below the budget. It keeps the half that memtables may use.
    pub(super) fn lend_memory(&self, bytes: usize) {
        let lent_bytes = bytes.min(self.memory_budget_bytes / 2);
        // The clone is a handle of the same cache.
        self.cache.clone().set_capacity(self.memory_budget_bytes - lent_bytes);
    }

    /// Size of the files that a compaction reads, and so of the free disk space that it needs.
    /// RocksDB may read twice this size, and all of level 0.
    pub(super) fn compaction_bytes(&self) -> u64 {
        self.memory_budget_bytes as u64
    }

    /// Options of the database as a whole. With `chain_logs`, each WAL file names its predecessor,
    /// and RocksDB refuses a database without a WAL file.
    pub(super) fn database_options(&self, chain_logs: bool) -> Result<Options> {
        // The C API allows setting these options only by name. The call returns new options, so it
        // comes first. btrfs never frees the rest of a preallocated extent, so files get none.
        let by_name = format!(
            "track_and_verify_wals_in_manifest=true;track_and_verify_wals={chain_logs};\
             env=FlotillaWalZeros;allow_fallocate=false"
        );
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
        options.set_max_total_wal_size(self.memory_budget_bytes.min(WAL_BYTES_MAX) as u64);
        // There are two writers (log writer and apply worker). In measurements, serial memtable
        // writes were 50 % faster than concurrent ones.
        options.set_allow_concurrent_memtable_write(false);
        options.set_max_background_jobs(1 + i32::from(self.compactions_max));
        // Only one compaction at a time can empty level 0, so threads divide its keys among them.
        options.set_max_subcompactions(u32::from(self.compactions_max / 2));
        // Sync files gradually while they are written, so that a WAL sync does not have to wait for
        // the whole output of a compaction.
        options.set_bytes_per_sync(1 << 20);
        // The indexes and filters of open files are in the cache, so this limits file descriptors,
        // not memory.
        options.set_max_open_files(i32::try_from(self.open_files_max).unwrap_or(i32::MAX));
        // Otherwise the last reader of replaced files deletes them, even on a network thread.
        options.set_avoid_unnecessary_blocking_io(true);
        options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
        options.set_log_level(LogLevel::Warn);
        options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
        options.set_keep_log_file_num(INFO_LOG_FILES_MAX);
        options.set_stats_dump_period_sec(0);
        Ok(options)
    }

    fn memtable_bytes(&self, cf: Cf) -> usize {
        let budget_bytes = self.memory_budget_bytes;
        match cf {
            Cf::Raft => budget_bytes / 4,
            Cf::Raw | Cf::Default => budget_bytes / 8,
            Cf::Write => budget_bytes / 16,
            Cf::Lock => budget_bytes / 32,
        }
    }

    pub(super) fn file_sizes(&self, cf: Cf) -> FileSizes {
        let memtable_bytes = self.memtable_bytes(cf);
        let share_bytes = self.memory_budget_bytes / 4 / usize::from(self.compactions_max);
        let first_bytes = memtable_bytes.min(share_bytes).max(4 << 20);
        let grown_bytes = self.memory_budget_bytes.min(GROWN_FILE_BYTES_MAX);
        FileSizes {
            first_level_bytes: 4 * memtable_bytes as u64,
            first_bytes: first_bytes as u64,
            bytes_max: first_bytes.max(grown_bytes) as u64,
            // RocksDB counts each file twice there: as an input, and as what that overlaps.
            joined_bytes_max: self.compaction_bytes() / 2,
        }
    }

    /// Options of a column family, also used for the files that are ingested into it.
    pub(super) fn family_options(&self, cf: Cf) -> Options {
        let FileSizes { first_level_bytes, first_bytes, bytes_max, .. } = self.file_sizes(cf);
        // The C API allows setting these options only by name.
        let by_name = if DATA_FAMILIES.contains(&cf) {
            let (delay, seconds) = BOTTOMMOST_DELAY;
            let gap_bytes = first_bytes / GAP_FILE_PARTS_MAX;
            format!(
                "memtable_max_range_deletions={RANGE_TOMBSTONES_MAX};{delay}={seconds};\
                 target_file_size_multiplier={FILE_FACTOR};\
                 sst_partitioner_factory=FlotillaGaps:{gap_bytes}:{bytes_max}"
            )
        } else if cf == Cf::Raft {
            format!("memtable_max_range_deletions={RAFT_RANGE_TOMBSTONES_MAX};{INSERT_HINTS}")
        } else {
            format!("memtable_max_range_deletions={RANGE_TOMBSTONES_MAX}")
        };
        let by_name = format!("{by_name};{COMPRESSION_BACKOFF}");
        let options = Options::default().get_options_from_string(by_name);
        let mut options = options.expect("RocksDB knows its own options");
        options.set_block_based_table_factory(&self.table_options(cf));
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_write_buffer_size(self.memtable_bytes(cf));
        options.set_max_write_buffer_number(memtables_max(cf));
        options.set_target_file_size_base(first_bytes);
        options.set_max_bytes_for_level_base(first_level_bytes);
        options.set_max_compaction_bytes(self.compaction_bytes());
        // The files of `lock` hold little but tombstones, which a compaction drops at small cost.
        if cf == Cf::Lock {
            options.set_level_zero_file_num_compaction_trigger(1);
        }
        // A value in `default` is read only if a record in `write` names it.
        options.set_optimize_filters_for_hits(matches!(cf, Cf::Raft | Cf::Default));
        // Point reads skip the memtables that lack their key.
        if cf != Cf::Raft {
            options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO);
            options.set_memtable_whole_key_filtering(cf != Cf::Write);
        }
        if cf == Cf::Write {
            options.set_prefix_extractor(without_version());
        }
        options
    }

    fn table_options(&self, cf: Cf) -> BlockBasedOptions {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.cache);
        table.set_bloom_filter(BLOOM_BITS, false);
        table.set_whole_key_filtering(cf != Cf::Write);
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_cache_index_and_filter_blocks(true);
        table.set_pin_top_level_index_and_filter(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        table.set_block_size(BLOCK_BYTES);
        table.set_format_version(5);
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compactions_need_both_memory_and_cores() {
        assert_eq!(compactions_max(128 << 20, 64), 2);
        assert_eq!(compactions_max(3 << 30, 1), 2);
        assert_eq!(compactions_max(3 << 30, 8), 4);
        assert_eq!(compactions_max(400 << 20, 64), 3);
        assert_eq!(compactions_max(3 << 30, 64), 6);
    }
}
