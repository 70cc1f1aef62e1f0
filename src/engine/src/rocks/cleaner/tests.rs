//! Aged data on RocksDB. The tests run the cleaner on a clock of their own, and count comparisons
//! of keys and bytes.

use std::cell::Cell;

use rocksdb::WaitForCompactOptions;
use rocksdb::perf::{PerfContext, PerfMetric};
use tempfile::TempDir;

use super::*;
use crate::rocks::reports::comparisons;
use crate::rocks::{MEMORY_BUDGET_BYTES_MIN, RocksConfig, RocksEngine, native_batch};
use crate::{Engine, WriteBatch};

const MIB: u64 = 1 << 20;

struct Fixture {
    cleaner: Cleaner,
    engine: RocksEngine,
    now: Duration,
    _directory: TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::with_budget(RocksConfig::default().memory_budget_bytes)
    }

    fn with_budget(memory_budget_bytes: usize) -> Fixture {
        Fixture::with(&RocksConfig { memory_budget_bytes, ..RocksConfig::default() })
    }

    fn with(config: &RocksConfig) -> Fixture {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let engine =
            RocksEngine::open_without_cleaner(directory.path(), config, |_, _| {}).expect("opens");
        let cleaner = Cleaner::new(Arc::clone(&engine.db), &engine.options);
        Fixture { cleaner, engine, now: Duration::ZERO, _directory: directory }
    }

    fn write(&self, fill: impl FnOnce(&mut WriteBatch)) {
        let mut batch = WriteBatch::new();
        fill(&mut batch);
        self.engine.write(&batch).expect("write");
    }

    /// Puts 16 KiB that cannot be compressed under each key.
    fn put_large(&self, cf: Cf, numbers: impl Iterator<Item = u32>) {
        let mut state = 1_u64;
        let value = std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        });
        let value: Bytes = value.take(16 << 10).collect();
        numbers.for_each(|number| self.write(|batch| batch.put(cf, key(number), value.clone())));
    }

    fn compact_all(&self, cf: Cf) -> usize {
        let next = |lower: &Bytes| {
            self.engine.compact(cf, &KeyRange::starting_at(lower.clone())).expect("compact")
        };
        std::iter::successors(Some(Bytes::new()), next).count()
    }

    /// Lets the cleaner do all that is due.
    fn clean(&mut self) {
        let now = self.now;
        while self.cleaner.step(&|| now).is_zero() {}
    }

    fn pass_checks(&mut self, count: usize) {
        for _ in 0..count {
            self.engine.db.wait_for_compact(&WaitForCompactOptions::default()).expect("wait");
            self.now += CHECK_INTERVAL;
            self.clean();
        }
    }

    fn first_key(&self, cf: Cf) -> Option<Bytes> {
        let snapshot = self.engine.snapshot();
        let mut iter = snapshot.iter(cf, KeyRange::prefix("key/"));
        iter.seek_to_first().expect("seek").then(|| Bytes::copy_from_slice(iter.key()))
    }

    fn disk_bytes(&self) -> u64 {
        self.engine.disk_bytes().expect("a size")
    }

    fn file_names(&self) -> Vec<String> {
        self.engine.db.live_files().expect("files").into_iter().map(|file| file.name).collect()
    }
}

fn key(number: u32) -> Bytes {
    format!("key/{number:08}").into()
}

fn cost(work: impl FnOnce()) -> u64 {
    let before = comparisons();
    work();
    comparisons() - before
}

/// Runs `turn` for 4000 items, and checks that the last half costs no more than the first.
fn assert_steady(turn: impl Fn(&Fixture, u32)) {
    let mut fixture = Fixture::new();
    let mut halves = [0, 0];
    for number in 0..4000 {
        halves[number as usize / 2000] += cost(|| turn(&fixture, number));
        fixture.clean();
    }
    assert!(halves[1] < halves[0] * 3 / 2, "comparisons: {halves:?}");
}

#[test]
fn a_queue_that_is_emptied_by_key_keeps_its_cost() {
    assert_steady(|fixture, number| {
        fixture.write(|batch| batch.put(Cf::Raw, key(number), "job"));
        assert_eq!(fixture.first_key(Cf::Raw), Some(key(number)));
        fixture.write(|batch| batch.delete(Cf::Raw, key(number)));
    });
}

#[test]
fn a_queue_that_is_trimmed_from_one_start_keeps_its_cost() {
    assert_steady(|fixture, number| {
        fixture.write(|batch| batch.put(Cf::Raw, key(number), "job"));
        fixture.write(|batch| batch.delete_range(Cf::Raw, "key/", key(number + 1)));
        let get = cost(|| assert_eq!(fixture.engine.get(Cf::Raw, &key(number)), Ok(None)));
        assert!(get < 200, "a get after {number} trims: {get} comparisons");
    });
}

#[test]
fn large_trims_from_one_start_do_not_overlap() {
    let fixture = Fixture::new();
    fixture.write(|batch| (0..900).for_each(|number| batch.put(Cf::Raw, key(number), "job")));
    for first in [0, 300, 600] {
        let mut trim = WriteBatch::new();
        trim.delete_range(Cf::Raw, "key/", key(first + 300));
        let (_, tombstones) = native_batch::convert(&fixture.engine.db, &trim);
        assert_eq!(tombstones, [(Cf::Raw, key(first), key(first + 300))]);
        fixture.engine.write(&trim).expect("write");
    }
}

#[test]
fn the_trims_of_one_batch_are_one_tombstone() {
    let fixture = Fixture::new();
    fixture.write(|batch| (0..2000).for_each(|number| batch.put(Cf::Raw, key(number), "job")));
    let before = fixture.engine.db.latest_sequence_number();
    fixture.write(|batch| {
        batch.put(Cf::Raw, key(3), "undone");
        (1..2000).for_each(|end| batch.delete_range(Cf::Raw, "key/", key(end)));
        batch.put(Cf::Raw, key(7), "kept");
    });
    assert_eq!(fixture.engine.db.latest_sequence_number() - before, 2);
    assert_eq!(fixture.first_key(Cf::Raw), Some(key(7)));
}

#[test]
fn a_memtable_holds_few_range_tombstones() {
    let fixture = Fixture::new();
    let value = Bytes::from(vec![0; 300 << 10]);
    let mut pairs = (0..200).map(|number| Ok((key(number), value.clone())));
    fixture.engine.ingest(Cf::Raw, &mut pairs).expect("ingest");
    (1..200).for_each(|end| fixture.write(|batch| batch.delete_range(Cf::Raw, "key/", key(end))));
    let entries =
        int_property(&fixture.engine.db, Cf::Raw, properties::NUM_ENTRIES_ACTIVE_MEM_TABLE);
    assert_eq!(entries, Ok(199 - 128));
}

#[test]
fn keys_under_a_range_tombstone_of_the_memtable_interrupt_an_iterator() {
    let fixture = Fixture::new();
    fixture.write(|batch| (0..20_000).for_each(|number| batch.put(Cf::Write, key(number), "row")));
    fixture.write(|batch| batch.delete_range(Cf::Write, key(0), key(20_000)));
    let snapshot = fixture.engine.snapshot();
    let mut iter = snapshot.iter_interruptible(Cf::Write, KeyRange::all(), 16);
    assert_eq!(iter.seek(&key(1)), Err(crate::Error::Interrupted));
    assert_eq!(snapshot.iter(Cf::Write, KeyRange::all()).seek(&key(1)), Ok(false));
}

fn with_released_locks() -> Fixture {
    let fixture = Fixture::new();
    fixture.write(|batch| (0..20_000).for_each(|number| batch.put(Cf::Lock, key(number), "lock")));
    fixture.write(|batch| (0..20_000).for_each(|number| batch.delete(Cf::Lock, key(number))));
    fixture
}

fn cost_of_last_lock(engine: &RocksEngine) -> u64 {
    cost(|| assert_eq!(engine.snapshot().iter(Cf::Lock, KeyRange::all()).seek_to_last(), Ok(false)))
}

#[test]
fn reverse_scans_remove_the_tombstones_in_their_way_without_a_write() {
    let mut fixture = with_released_locks();
    let mut costs = Vec::new();
    for _ in 0..20 {
        costs.push(cost_of_last_lock(&fixture.engine));
        fixture.clean();
    }
    assert!(costs[0] > 20_000 && costs[19] < 100, "{costs:?}");
}

#[test]
fn a_round_removes_released_locks_that_nobody_has_read() {
    let mut fixture = with_released_locks();
    fixture.pass_checks(4);
    assert!(cost_of_last_lock(&fixture.engine) < 100);
}

#[test]
fn after_a_slow_compaction_readers_wait_longer_for_the_next() {
    let mut fixture = with_released_locks();
    let slow_read = |fixture: &Fixture, comparisons| {
        fixture.engine.db.reports.slow_movement(Cf::Lock, KeyRange::all(), comparisons);
        fixture.engine.db.reports.due(Cf::Lock).is_some()
    };
    assert!(slow_read(&fixture, 1_000_000));
    let clock = Cell::new(Duration::ZERO);
    fixture.cleaner.step(&|| clock.replace(clock.get() + Duration::from_millis(200)));
    assert_eq!([9_000_000, 1_000_000].map(|cost| slow_read(&fixture, cost)), [false, true]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "it waits for a thread, with a deadline")]
fn the_thread_serves_slow_readers() {
    let mut fixture = with_released_locks();
    fixture.engine.cleaner =
        Some(CleanerThread::start(&fixture.engine.db, &fixture.engine.options).expect("starts"));
    let deadline = Instant::now() + Duration::from_secs(60);
    while cost_of_last_lock(&fixture.engine) >= 100 {
        assert!(Instant::now() < deadline, "the tombstones are still there");
    }
}

#[test]
fn garbage_gives_its_space_back_without_further_writes() {
    type Change = fn(&Fixture, Cf);
    let by_key: Change = |f, cf| f.write(|batch| (0..800).for_each(|n| batch.delete(cf, key(n))));
    let by_range: Change = |f, cf| f.write(|batch| batch.delete_range(cf, key(0), key(800)));
    let by_small_ranges: Change = |f, cf| {
        f.write(|batch| {
            (0..8).for_each(|n| batch.delete_range(cf, key(100 * n), key(100 * n + 99)))
        });
    };
    let overwrite: Change = |f, cf| f.put_large(cf, 0..800);
    let shrink: Change = |f, cf| f.write(|batch| (0..800).for_each(|n| batch.put(cf, key(n), "v")));
    let cases = [
        (Cf::Raw, shrink, 0),
        (Cf::Raw, by_key, 0),
        (Cf::Default, by_range, 0),
        (Cf::Raft, by_small_ranges, 0),
        (Cf::Raw, overwrite, 13 * MIB),
    ];
    for (number, (cf, change, live_bytes)) in cases.into_iter().enumerate() {
        let mut fixture = Fixture::new();
        fixture.put_large(cf, 0..800);
        fixture.pass_checks(4);
        assert!((12 * MIB..13 * MIB).contains(&fixture.disk_bytes()), "case {number}");
        change(&fixture, cf);
        fixture.pass_checks(4);
        let bytes = fixture.disk_bytes();
        assert!(bytes < live_bytes + MIB, "case {number}: {bytes} bytes are left");
    }
}

#[test]
fn garbage_that_a_snapshot_has_kept_gives_its_space_back() {
    let mut fixture = Fixture::new();
    fixture.put_large(Cf::Raw, 0..800);
    fixture.pass_checks(4);
    let snapshot = fixture.engine.snapshot();
    fixture.write(|batch| batch.delete_range(Cf::Raw, key(0), key(800)));
    fixture.pass_checks(4);
    assert!(fixture.disk_bytes() > 12 * MIB);
    fixture.write(|batch| batch.put(Cf::Raft, "later", "v"));
    fixture.pass_checks(4);
    drop(snapshot);
    fixture.pass_checks(4);
    assert!(fixture.disk_bytes() < MIB, "{} bytes are left", fixture.disk_bytes());
}

#[test]
fn deleted_keys_give_their_space_back_beside_other_writes() {
    let mut fixture = Fixture::new();
    fixture.put_large(Cf::Raw, 0..800);
    fixture.compact_all(Cf::Raw);
    fixture.write(|batch| (0..800).for_each(|number| batch.delete(Cf::Raw, key(number))));
    for _ in 0..12 {
        fixture.put_large(Cf::Default, 0..40);
        fixture.pass_checks(1);
    }
    assert_eq!(fixture.engine.approximate_size_bytes(Cf::Raw, b"", b""), Ok(0));
}

#[test]
fn fresh_data_of_a_busy_engine_and_an_idle_engine_cause_no_work() {
    let mut fixture = Fixture::new();
    for turn in 0..15 {
        fixture.put_large(Cf::Raw, 40 * turn..40 * (turn + 1));
        fixture.pass_checks(1);
    }
    assert_eq!(fixture.file_names(), [""; 0]);
    fixture.pass_checks(4);
    let files = fixture.file_names();
    let last_round = fixture.cleaner.last_round;
    fixture.pass_checks(100);
    assert_eq!((fixture.file_names(), fixture.cleaner.last_round), (files, last_round));
}

#[test]
fn a_quiet_engine_changes_its_options_only_once_it_has_data_files() {
    let mut fixture = Fixture::new();
    for has_files in [false, true] {
        fixture.put_large(Cf::Raw, 0..1);
        if has_files {
            fixture.compact_all(Cf::Raw);
        }
        fixture.pass_checks(4);
        assert_eq!(fixture.cleaner.is_delaying, !has_files);
    }
}

/// The first and last tenant of each file, after RocksDB has compacted `rows` of each tenant.
fn tenants_of_files(tenants: &str, rows: u32) -> Vec<(u8, u8)> {
    let fixture = Fixture::with_budget(64 << 20);
    fixture.put_large(Cf::Raw, 0..1);
    let value = fixture.engine.snapshot().get(Cf::Raw, &key(0)).unwrap().unwrap();
    fixture.write(|batch| batch.delete(Cf::Raw, key(0)));
    // Four files in level 0 cause a compaction.
    for first_row in 0..4 {
        for tenant in tenants.chars() {
            for row in (first_row..rows).step_by(4) {
                let key = format!("tenant-{tenant}/{row:04}");
                fixture.write(|batch| batch.put(Cf::Raw, key, value.clone()));
            }
        }
        fixture.engine.flush().unwrap();
    }
    fixture.engine.db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    let files = fixture.engine.db.live_files().unwrap().into_iter();
    let tenant = |key: Option<Vec<u8>>| key.unwrap()["tenant-".len()];
    let mut found: Vec<_> = files.map(|f| (tenant(f.start_key), tenant(f.end_key))).collect();
    found.sort_unstable();
    found
}

#[test]
fn files_end_between_prefixes_that_have_much_data() {
    assert_eq!(tenants_of_files("abc", 10), [(b'a', b'c')]);
    assert_eq!(tenants_of_files("abc", 100), [(b'a', b'a'), (b'b', b'b'), (b'c', b'c')]);
}

#[test]
fn many_prefixes_make_few_files() {
    assert_eq!(tenants_of_files("abcdefgh", 50), [(b'a', b'a'), (b'b', b'b'), (b'c', b'h')]);
}

#[test]
fn small_files_are_joined_only_when_there_are_too_many() {
    let mut fixture = Fixture::with(&RocksConfig { open_files_max: 20, ..RocksConfig::default() });
    let mut files_after = |numbers: Range<u32>| {
        for number in numbers {
            let mut pairs = std::iter::once(Ok((key(number), Bytes::from("value"))));
            fixture.engine.ingest(Cf::Raw, &mut pairs).unwrap();
        }
        fixture.write(|batch| batch.put(Cf::Raft, "applied", "1"));
        fixture.pass_checks(3);
        fixture.file_names().len()
    };
    assert_eq!(files_after(0..10), 10);
    assert_eq!(files_after(10..12), 1);
    assert!((0..12).all(|number| fixture.engine.get(Cf::Raw, &key(number)).unwrap().is_some()));
}

#[test]
fn joins_come_to_an_end_when_files_may_be_as_large_as_a_compaction() {
    let mut fixture = Fixture::with_budget(MEMORY_BUDGET_BYTES_MIN);
    fixture.put_large(Cf::Lock, 0..1);
    let value = fixture.engine.get(Cf::Lock, &key(0)).unwrap().unwrap();
    for file in 0..14 {
        let mut pairs = (0..140).map(|row| Ok((key(file * 140 + row), value.clone())));
        fixture.engine.ingest(Cf::Raw, &mut pairs).unwrap();
    }
    let db = fixture.engine.db.clone();
    db.set_options_cf(cf_handle(&db, Cf::Raw), &[("max_bytes_for_level_base", "1000")]).unwrap();
    fixture.cleaner.file_sizes[Cf::Raw.index()].first_level_bytes = 1000;
    fixture.cleaner.files_max = 1;
    fixture.pass_checks(3);
    let files = &Files::list(&db).unwrap()[Cf::Raw.index()];
    assert_eq!(files.count(), 5);
    assert!(files.small_neighbours(fixture.cleaner.file_sizes[Cf::Raw.index()]).is_empty());
}

#[test]
fn files_grow_with_the_data_as_the_cleaner_expects() {
    // With these sizes, 24 MiB fill as many levels as some gigabytes otherwise do.
    for (first_level_bytes, expected_bytes) in [(MIB, 8 * MIB), (MIB / 100, 16 * MIB)] {
        let fixture = Fixture::with_budget(MEMORY_BUDGET_BYTES_MIN);
        fixture.put_large(Cf::Raw, 0..1536);
        fixture.compact_all(Cf::Raw);
        let db = &fixture.engine.db;
        let option = ("max_bytes_for_level_base", &first_level_bytes.to_string()[..]);
        db.set_options_cf(cf_handle(db, Cf::Raw), &[option, ("max_compaction_bytes", "1G")])
            .unwrap();
        compact_part(db, Cf::Raw, &KeyRange::prefix("key/"), 100 * MIB).unwrap();
        let largest = db.live_files().unwrap().iter().map(|file| file.size as u64).max().unwrap();
        assert!(largest.abs_diff(expected_bytes) < MIB / 4, "{largest} bytes");
        let sizes = FileSizes { first_level_bytes, ..fixture.engine.options.file_sizes(Cf::Raw) };
        assert_eq!(sizes.in_last_level(24 * MIB), expected_bytes);
    }
}

#[test]
fn the_end_of_a_snapshot_rewrites_no_new_file() {
    let mut fixture = Fixture::new();
    fixture.put_large(Cf::Raw, 0..10);
    fixture.engine.db.flush_cf(cf_handle(&fixture.engine.db, Cf::Raw)).unwrap();
    let files = fixture.file_names();
    fixture.put_large(Cf::Raw, 10..11);
    drop(fixture.engine.snapshot());
    fixture.pass_checks(1);
    assert_eq!(fixture.file_names(), files);
}

#[test]
fn a_compaction_goes_through_a_large_range_in_parts() {
    let fixture = Fixture::with_budget(MEMORY_BUDGET_BYTES_MIN);
    fixture.put_large(Cf::Raw, 0..2560);
    fixture.engine.flush().expect("flush");
    assert!(fixture.compact_all(Cf::Raw) > 1);
    fixture
        .write(|batch| (0..2560).step_by(8).for_each(|number| batch.delete(Cf::Raw, key(number))));
    fixture.compact_all(Cf::Raw);
    assert!((35 * MIB..36 * MIB).contains(&fixture.disk_bytes()), "{}", fixture.disk_bytes());
    assert_eq!(fixture.first_key(Cf::Raw), Some(key(1)));
}

#[test]
fn a_get_among_tiny_rows_reads_a_small_part_of_the_filter() {
    let Fixture { engine, cleaner, _directory: directory, .. } = Fixture::new();
    let tiny = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
    let mut pairs = (0..300_000).map(|number| Ok((tiny(number), Bytes::new())));
    engine.ingest(Cf::Raw, &mut pairs).expect("ingest");
    drop((engine, cleaner));
    // The cache is empty after a restart. The filter of this file has 375 kB.
    let engine = RocksEngine::open(directory.path(), &RocksConfig::default()).expect("opens");
    let read_bytes = || PerfContext::default().metric(PerfMetric::BlockReadByte);
    let before = read_bytes();
    assert_eq!(engine.get(Cf::Raw, &tiny(123_456)), Ok(Some(Bytes::new())));
    let bytes = read_bytes() - before;
    assert!(bytes < 64 << 10, "{bytes} bytes were read");
    // Empty memtables take memory too, for their own filters.
    let used = engine.memory_bytes();
    let empty = Fixture::new().engine.memory_bytes();
    assert!(used < empty + (128 << 10), "{used} bytes of memory, and {empty} without rows");
}
