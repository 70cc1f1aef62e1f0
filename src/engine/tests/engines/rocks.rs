//! Tests of RocksDB alone: locks, damaged files, disk failures, and restarts after the process was
//! killed.
//!
//! The kill of a process is simulated by copying its directory while it runs. Disk failures are
//! simulated with symbolic links: writing to `/dev/full` fails with "no space left", and syncing
//! `/dev/null` with "invalid argument".

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use engine::rocks::{MEMORY_BUDGET_BYTES_MIN, RocksConfig, RocksEngine};
use engine::{Cf, Engine, Error, KeyRange, WriteBatch};
use tempfile::TempDir;

use crate::open_directory::read_files;

fn open(path: &Path) -> engine::Result<RocksEngine> {
    let config =
        RocksConfig { memory_budget_bytes: MEMORY_BUDGET_BYTES_MIN, ..RocksConfig::default() };
    RocksEngine::open(path, &config)
}

fn put(engine: &RocksEngine, number: u32) -> engine::Result<()> {
    let mut batch = WriteBatch::new();
    let key = format!("key-{number:05}");
    batch.put(Cf::Raw, key.clone(), format!("value of {key}"));
    batch.put(Cf::Raft, key, number.to_be_bytes().to_vec());
    engine.write(&batch)
}

/// Number of the puts 0, 1, 2, … that exist. Checks that they are a prefix and that each is
/// complete and correct.
fn count_prefix(engine: &RocksEngine) -> engine::Result<u32> {
    let mut count = 0;
    for number in 0..1_000 {
        let key = format!("key-{number:05}");
        let data = engine.get(Cf::Raw, key.as_bytes())?;
        let log = engine.get(Cf::Raft, key.as_bytes())?;
        assert_eq!(data.is_some(), log.is_some(), "a batch is atomic");
        let Some(data) = data else { continue };
        assert_eq!(data, format!("value of {key}"));
        assert_eq!(count, number, "a prefix");
        count += 1;
    }
    Ok(count)
}

fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let entries =
        fs::read_dir(directory).expect("a directory").map(|e| e.expect("an entry").path());
    let mut files: Vec<_> =
        entries.filter(|path| path.extension().is_some_and(|e| e == extension)).collect();
    files.sort();
    files
}

/// Copies the directory as a kill of the process would leave it.
fn copy_while_open(from: &Path) -> TempDir {
    let to = tempfile::tempdir().expect("a temporary directory");
    for (name, content) in read_files(from) {
        fs::write(to.path().join(name), content).expect("a copy");
    }
    to
}

/// A directory as left by a kill after 100 unsynced puts, and its WAL file.
fn killed_after_100_puts() -> (TempDir, PathBuf) {
    killed_after_100_puts_and(|_| {})
}

fn killed_after_100_synced_puts() -> (TempDir, PathBuf) {
    killed_after_100_puts_and(|engine| engine.sync().expect("sync"))
}

fn killed_after_100_puts_and(finish: impl FnOnce(&RocksEngine)) -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(directory.path()).expect("opens");
    (0..100).for_each(|number| put(&engine, number).expect("write"));
    finish(&engine);
    let copy = copy_while_open(directory.path());
    let logs = files(copy.path(), "log");
    let log = logs.into_iter().find(|log| fs::metadata(log).expect("a file").len() > 0);
    (copy, log.expect("a log with records"))
}

fn flip_byte(file: &Path, position: usize) {
    let mut bytes = fs::read(file).expect("readable");
    bytes[position] ^= 0x40;
    fs::write(file, bytes).expect("writable");
}

#[test]
fn unsynced_writes_survive_the_kill_of_the_process() {
    let (directory, _) = killed_after_100_puts();
    let engine = open(directory.path()).expect("opens");
    assert_eq!(count_prefix(&engine), Ok(100));
}

#[test]
fn a_wal_truncated_anywhere_leaves_a_prefix_of_complete_batches() {
    let mut last = 0;
    for percent in [0, 1, 33, 50, 77, 99] {
        let (directory, log) = killed_after_100_puts();
        let file = fs::OpenOptions::new().write(true).open(&log).expect("writable");
        let full_bytes = file.metadata().expect("a file").len();
        file.set_len(full_bytes * percent / 100).expect("truncated");
        let engine = open(directory.path()).expect("an incomplete last record is no damage");
        let count = count_prefix(&engine).expect("readable");
        assert!((last..100).contains(&count), "{count} puts from {percent} % of the log");
        last = count;
    }
    assert!(last > 90);
}

#[test]
fn a_synced_wal_damaged_in_the_middle_is_refused() {
    let (directory, log) = killed_after_100_synced_puts();
    let middle = fs::metadata(&log).expect("a file").len() / 2;
    flip_byte(&log, middle as usize);
    let error = open(directory.path()).expect_err("refused");
    assert!(matches!(error, Error::Corruption { .. }), "{error}");
    assert_eq!(error.to_string().lines().count(), 1);
}

/// A process of an earlier version holds only RocksDB's lock.
#[cfg(target_os = "linux")]
#[test]
fn the_log_of_a_running_process_is_not_changed() {
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;
    let (directory, log) = killed_after_100_puts();
    let mut content = fs::read(&log).expect("readable");
    content.truncate(content.len() - 3);
    fs::write(&log, &content).expect("written");
    let lock_file = fs::OpenOptions::new().write(true).open(directory.path().join("LOCK"));
    let lock_file = lock_file.expect("RocksDB's lock file");
    let l_type = libc::F_WRLCK as _;
    let l_whence = libc::SEEK_SET as _;
    let lock = libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 };
    // Such a lock also excludes the process that holds it.
    fcntl(&lock_file, FcntlArg::F_OFD_SETLK(&lock)).expect("locked");
    let error = open(directory.path()).expect_err("refused");
    assert_eq!(error, Error::Locked { path: directory.path().to_owned() });
    assert_eq!(fs::read(&log).expect("readable"), content);
    drop(lock_file);
    assert_eq!(count_prefix(&open(directory.path()).expect("opens")), Ok(99));
}

#[test]
fn a_directory_in_use_is_refused() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let first = open(directory.path()).expect("opens");
    let error = open(directory.path()).expect_err("refused");
    assert_eq!(error, Error::Locked { path: directory.path().to_owned() });
    assert_eq!(
        error.to_string(),
        format!("data directory {} is in use by another process", directory.path().display())
    );
    put(&first, 0).expect("the first is undisturbed");
    drop(first);
    open(directory.path()).expect("free again");
}

#[test]
fn data_without_a_current_file_is_refused() {
    let (directory, _) = killed_after_100_puts();
    fs::remove_file(directory.path().join("CURRENT")).expect("removed");
    let error = open(directory.path()).expect_err("refused");
    assert!(error.to_string().contains("no CURRENT file"), "{error}");
    assert!(!files(directory.path(), "log").is_empty(), "nothing was touched");
}

#[test]
fn a_damaged_manifest_or_current_file_is_refused() {
    for damages_manifest in [false, true] {
        let (directory, _) = killed_after_100_puts();
        // An earlier manifest may not be deleted yet.
        let current = fs::read_to_string(directory.path().join("CURRENT")).expect("readable");
        let file = directory.path().join(if damages_manifest { current.trim() } else { "CURRENT" });
        let length = fs::metadata(&file).expect("a file").len() as usize;
        flip_byte(&file, length / 2);
        let error = open(directory.path()).expect_err("refused");
        assert_eq!(error.to_string().lines().count(), 1, "{error}");
    }
}

#[test]
fn an_unknown_column_family_is_refused() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    drop(rocksdb::DB::open_cf(&options, directory.path(), ["strange"]).expect("opens"));
    let error = open(directory.path()).expect_err("refused");
    assert!(matches!(error, Error::Incompatible { .. }), "{error}");
    assert!(error.to_string().contains("strange"), "{error}");
}

#[test]
fn corrupt_data_is_an_error_and_never_a_value() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(directory.path()).expect("opens");
    (0..1_000).for_each(|number| put(&engine, number).expect("write"));
    engine.flush().expect("flush");
    drop(engine);
    let mut refused = 0;
    let sizes = files(directory.path(), "sst").into_iter().map(|file| {
        let size = fs::metadata(&file).expect("a file").len() as usize;
        (file.file_name().expect("a name").to_owned(), size)
    });
    for (name, size) in sizes.collect::<Vec<_>>() {
        for part in 0..6 {
            let damaged = copy_while_open(directory.path());
            flip_byte(&damaged.path().join(&name), size * part / 6);
            // Either the data is correct or there is an error: `count_prefix` checks all values.
            let outcome = open(damaged.path()).and_then(|engine| count_prefix(&engine));
            match outcome {
                Ok(count) => assert_eq!(count, 1_000, "nothing is silently missing"),
                Err(Error::Corruption { .. } | Error::Io { .. }) => refused += 1,
                Err(other) => panic!("unexpected: {other}"),
            }
        }
    }
    assert!(refused >= 6, "only {refused} damages were noticed");
}

/// The next WAL file will be a link to `device`.
fn redirect_wal_to(engine: &RocksEngine, device: &str) {
    let last = files(engine.path(), "log").pop().expect("a log");
    let number: u64 = last.file_stem().expect("a stem").to_string_lossy().parse().expect("digits");
    for next in number + 1..number + 20 {
        let _ = symlink(device, engine.path().join(format!("{next:06}.log")));
    }
}

/// Replaces the links by empty files: nothing of them was written.
fn remove_links(directory: &Path) {
    for log in files(directory, "log") {
        if fs::symlink_metadata(&log).expect("a file").is_symlink() {
            fs::remove_file(&log).expect("removed");
            fs::write(log, "").expect("created");
        }
    }
}

#[test]
fn a_failed_write_poisons_the_engine_until_a_restart() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(directory.path()).expect("opens");
    put(&engine, 0).expect("write");
    engine.sync().expect("sync");
    redirect_wal_to(&engine, "/dev/full");
    // After 512 KiB in this column family, a new WAL file begins.
    let mut batch = WriteBatch::new();
    batch.put(Cf::Lock, "filler", vec![0; 16 << 10]);
    let first = (0..100).find_map(|_| engine.write(&batch).err()).expect("the disk is full");
    assert!(matches!(first, Error::Io { .. }), "{first}");
    remove_links(directory.path());
    for refused in [put(&engine, 2), engine.sync(), engine.flush()] {
        assert_eq!(refused, Err(Error::Poisoned(first.to_string())));
    }
    let ingest = engine.ingest(Cf::Raw, &mut std::iter::once(Ok(("a".into(), "b".into()))));
    assert!(matches!(ingest, Err(Error::Poisoned(_))));
    assert_eq!(
        engine.get(Cf::Raw, b"key-00000").expect("reads go on"),
        Some("value of key-00000".into())
    );
    drop(engine);
    let engine = open(directory.path()).expect("opens");
    assert!((1..=2).contains(&count_prefix(&engine).expect("readable")));
    put(&engine, 1).expect("accepts writes again");
}

#[test]
fn a_failed_sync_poisons_the_engine() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(directory.path()).expect("opens");
    put(&engine, 0).expect("write");
    engine.sync().expect("sync");
    redirect_wal_to(&engine, "/dev/null");
    engine.flush().expect("flush");
    put(&engine, 1).expect("the write itself succeeds");
    let first = engine.sync().expect_err("the sync does not");
    remove_links(directory.path());
    assert_eq!(engine.sync(), Err(Error::Poisoned(first.to_string())));
    assert_eq!(put(&engine, 2), Err(Error::Poisoned(first.to_string())));
    assert_eq!(engine.counters().syncs, 1);
    drop(engine);
    let engine = open(directory.path()).expect("opens");
    assert!(count_prefix(&engine).expect("readable") >= 1, "what was synced is there");
}

#[test]
fn snapshots_keep_the_database_open() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(directory.path()).expect("opens");
    put(&engine, 0).expect("write");
    let snapshot = engine.snapshot();
    drop(engine);
    assert!(snapshot.get(Cf::Raw, b"key-00000").expect("readable").is_some());
    assert!(matches!(open(directory.path()), Err(Error::Locked { .. })));
    drop(snapshot);
    open(directory.path()).expect("opens");
}

#[test]
fn unfinished_files_of_bulk_loads_are_removed_on_open() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let leftover = directory.path().join("ingest").join("7.sst");
    fs::create_dir(directory.path().join("ingest")).expect("created");
    fs::write(&leftover, "half a file").expect("written");
    let engine = open(directory.path()).expect("opens");
    assert!(!leftover.exists());
    engine.ingest(Cf::Raw, &mut std::iter::once(Ok(("a".into(), "b".into())))).expect("ingest");
    let refused = engine.ingest(
        Cf::Raw,
        &mut [("b", ""), ("a", "")].map(|(k, v)| Ok((k.into(), v.into()))).into_iter(),
    );
    assert_eq!(refused, Err(Error::Unsorted { position: 1 }));
    let left = fs::read_dir(directory.path().join("ingest")).expect("a directory").count();
    assert_eq!(left, 0);
    assert_eq!(engine.counters().ingests, 1);
}

#[test]
fn bulk_loads_are_durable_while_older_writes_may_be_lost() {
    let (directory, _) = killed_after_100_puts();
    let engine = open(directory.path()).expect("opens");
    let key = "key-00050";
    engine
        .ingest(Cf::Raw, &mut std::iter::once(Ok((key.into(), "loaded".into()))))
        .expect("ingest");
    let copy = copy_while_open(directory.path());
    for log in files(copy.path(), "log") {
        fs::OpenOptions::new()
            .write(true)
            .open(log)
            .expect("writable")
            .set_len(0)
            .expect("truncated");
    }
    let after = open(copy.path()).expect("opens");
    assert_eq!(after.get(Cf::Raw, key.as_bytes()).expect("readable"), Some("loaded".into()));
}

#[test]
fn memory_use_stays_near_the_budget() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(directory.path()).expect("opens");
    for number in 0..600_u64 {
        let mut batch = WriteBatch::new();
        // Incompressible data, 96 MiB in total, which is six times the budget.
        let mut state = number;
        let value: Vec<u8> = std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        })
        .take(160 << 10)
        .collect();
        batch.put(Cf::Raw, number.to_be_bytes().to_vec(), value);
        engine.write(&batch).expect("write");
        let used = engine.memory_bytes();
        assert!(used <= 3 * MEMORY_BUDGET_BYTES_MIN, "{used} bytes in use after {number} batches");
    }
    assert!(engine.approximate_size_bytes(Cf::Raw, b"", b"").expect("a size") > 32 << 20);
}

#[test]
fn the_cache_lends_half_of_its_memory_and_takes_it_back() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(directory.path()).expect("opens");
    let keys = || (0..256_u64).map(|number| number.to_be_bytes().to_vec());
    let mut pairs = keys().map(|key| Ok((key.into(), vec![7; 64 << 10].into())));
    engine.ingest(Cf::Raw, &mut pairs).expect("ingest");
    let used_after_reads = || {
        assert!(keys().all(|key| engine.get(Cf::Raw, &key).expect("readable").is_some()));
        engine.memory_bytes()
    };
    let half = MEMORY_BUDGET_BYTES_MIN / 2;
    assert!(used_after_reads() > half);
    engine.lend_memory(usize::MAX);
    assert!((half / 2..=half).contains(&used_after_reads()));
    engine.lend_memory(0);
    assert!(used_after_reads() > half);
}

#[test]
fn gets_beyond_the_cache_count_as_memory_pressure() {
    let directory = TempDir::new().unwrap();
    let engine = open(directory.path()).unwrap();
    let keys = || (0..512_u64).map(|number| number.to_be_bytes().to_vec());
    let mut pairs = keys().map(|key| Ok((key.into(), vec![7; 64 << 10].into())));
    engine.ingest(Cf::Raw, &mut pairs).unwrap();
    let read_twice = |count| {
        for key in keys().take(count) {
            engine.get(Cf::Raw, &key).unwrap();
        }
        for key in keys().take(count) {
            engine.snapshot().get(Cf::Raw, &key).unwrap();
        }
        engine.memory_pressure()
    };

    let few = read_twice(10);
    assert!(!few.is_cache_full && few.uncached_gets <= 10, "{few:?}");
    let all = read_twice(512);
    assert!(all.is_cache_full && all.uncached_gets > 700, "{all:?}");
}

/// A scan of deleted keys returns nothing and may take long, so its caller can limit it.
#[test]
fn an_iterator_is_interrupted_among_deleted_keys() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(directory.path()).expect("a new database");
    let mut deletions = WriteBatch::new();
    for number in 0..1_000 {
        put(&engine, number).expect("a put");
        deletions.delete(Cf::Raw, format!("key-{number:05}"));
    }
    engine.write(&deletions).expect("deletions");
    put(&engine, 1_000).expect("a put");
    let snapshot = engine.snapshot();
    let all = KeyRange::all();
    let mut limited = snapshot.iter_interruptible(Cf::Raw, all.clone(), 100);
    assert_eq!(limited.seek_to_first(), Err(Error::Interrupted));
    assert_eq!(limited.seek_to_last(), Ok(true), "the last key is not deleted");
    assert_eq!(limited.prev(), Err(Error::Interrupted));
    assert_eq!(snapshot.iter_interruptible(Cf::Raw, all, 5_000).seek_to_first(), Ok(true));
}

#[test]
fn a_snapshot_before_the_first_write_keeps_what_was_loaded() {
    let directory = TempDir::new().unwrap();
    let engine = open(directory.path()).unwrap();
    engine.ingest(Cf::Raw, &mut std::iter::once(Ok(("key".into(), "value".into())))).unwrap();
    let snapshot = engine.snapshot();
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Raw, "key");
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
    assert_eq!(engine.compact(Cf::Raw, &KeyRange::all()).unwrap(), None);
    assert_eq!(snapshot.get(Cf::Raw, b"key").unwrap(), Some("value".into()));
}

#[test]
fn flushed_bytes_are_counted_for_their_column_family() {
    let directory = TempDir::new().unwrap();
    let engine = open(directory.path()).unwrap();
    let words = (0..1_u64 << 20).map(|number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let incompressible: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, "key", incompressible);
    engine.write(&batch).unwrap();
    engine.flush().unwrap();

    let raw = engine.file_writes(Cf::Raw);
    assert!((7 << 20..9 << 20).contains(&raw.flushed_bytes), "{raw:?}");
    assert!((raw.flushed_bytes..14 << 20).contains(&raw.total_bytes), "{raw:?}");
    assert_eq!(engine.file_writes(Cf::Default).total_bytes, 0);
}
