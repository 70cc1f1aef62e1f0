//! How reads of RocksDB use the disk and the cache.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use engine::reads::{self, NeedsDisk};
use engine::rocks::{RocksConfig, RocksEngine};
use engine::{Cf, Engine, Error, KeyRange, WriteBatch};

const ROWS: usize = 4000;

fn key(number: usize) -> Bytes {
    format!("key-{number:05}").into()
}

/// An engine with 4 MB in files, and none of them in its cache.
fn with_rows(path: &Path, files: usize) -> RocksEngine {
    let config = RocksConfig { open_files_max: 20, ..RocksConfig::default() };
    let engine = RocksEngine::open(path, &config).expect("opens");
    for numbers in Vec::from_iter(0..ROWS).chunks(ROWS / files) {
        let mut rows = numbers.iter().map(|n| Ok((key(*n), key(*n).repeat(111).into())));
        engine.ingest(Cf::Raw, &mut rows).expect("ingests");
    }
    drop(engine);
    RocksEngine::open(path, &config).expect("opens again")
}

fn count_rows(engine: &RocksEngine) -> engine::Result<usize> {
    let snapshot = engine.snapshot();
    let mut iter = snapshot.iter(Cf::Raw, KeyRange::prefix("key-"));
    let mut count = 0;
    iter.seek_to_first()?;
    while iter.valid() {
        assert_eq!(iter.key(), key(count));
        count += 1;
        iter.next()?;
    }
    Ok(count)
}

#[cfg(target_os = "linux")]
fn data_file(directory: &Path) -> std::path::PathBuf {
    let entries = std::fs::read_dir(directory).expect("lists");
    let mut files = entries.map(|entry| entry.expect("lists").path());
    files.find(|file| file.extension().is_some_and(|end| end == "sst")).expect("has a data file")
}

#[test]
fn an_attempt_opens_no_file_and_harms_no_later_read() {
    let directory = tempfile::tempdir().unwrap();
    let engine = with_rows(directory.path(), 8);
    let refused = || assert_eq!(count_rows(&engine), Err(Error::Interrupted));
    assert_eq!(reads::without_waiting(refused), Err(NeedsDisk));
    assert_eq!(count_rows(&engine), Ok(ROWS));
}

/// The file is emptied, because Linux does not promise to drop pages from its cache. A short read
/// is what an attempt sees in both cases.
#[cfg(target_os = "linux")]
#[test]
fn an_attempt_gets_only_what_is_in_memory() {
    let directory = tempfile::tempdir().unwrap();
    let engine = with_rows(directory.path(), 1);
    let get = |number| engine.get(Cf::Raw, &key(number));
    let cached = get(0);
    let file = data_file(directory.path());
    let content = std::fs::read(&file).unwrap();
    std::fs::write(&file, b"").unwrap();

    assert_eq!(reads::without_waiting(|| get(0)), Ok(cached));
    let refused = || assert_eq!(get(3000), Err(Error::Interrupted));
    assert_eq!(reads::without_waiting(refused), Err(NeedsDisk));
    assert_eq!(reads::without_waiting(|| count_rows(&engine)), Err(NeedsDisk));
    assert!(matches!(get(3000), Err(Error::Corruption { .. })), "other reads report the damage");

    let put_back = move |_| std::fs::write(&file, &content).unwrap();
    let found = reads::observing_waits(put_back, || get(3000));
    assert_eq!(found, Ok(Some(key(3000).repeat(111).into())));
}

/// The file becomes one hole, of which no page is cached. A file system that is asked for such a
/// page fills it with zeros at once, so the attempt would find a damaged block.
#[cfg(target_os = "linux")]
#[test]
fn an_attempt_does_not_ask_the_file_system_for_missing_pages() {
    let directory = tempfile::tempdir().unwrap();
    let engine = with_rows(directory.path(), 1);
    let get = |number| engine.get(Cf::Raw, &key(number));
    assert!(get(0).is_ok());
    let file = std::fs::File::options().write(true).open(data_file(directory.path())).unwrap();
    let bytes = file.metadata().unwrap().len();
    file.set_len(0).unwrap();
    file.set_len(bytes).unwrap();
    assert_eq!(reads::without_waiting(|| get(3000)), Err(NeedsDisk));
}

#[cfg(target_os = "linux")]
#[test]
fn a_large_block_can_be_left_to_another_thread() {
    let directory = tempfile::tempdir().unwrap();
    let engine = with_rows(directory.path(), 1);
    let noise = (0..1_u64 << 17).flat_map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    let large = Bytes::from_iter(noise);
    engine.ingest(Cf::Raw, &mut std::iter::once(Ok((key(ROWS), large.clone())))).unwrap();
    drop(engine);
    let engine = RocksEngine::open(directory.path(), &RocksConfig::default()).unwrap();
    let get = |number| engine.get(Cf::Raw, &key(number));
    // This opens the file, and caches nothing.
    assert_eq!(reads::in_bulk(|| count_rows(&engine)), Ok(ROWS + 1));
    assert_eq!(reads::without_large_blocks(|| get(7)), Ok(get(7)));
    assert_eq!(reads::without_large_blocks(|| get(ROWS)), Err(NeedsDisk));
    assert_eq!(get(ROWS), Ok(Some(large)));
}

#[test]
fn a_bulk_read_adds_nothing_to_the_cache() {
    let directory = tempfile::tempdir().unwrap();
    let engine = with_rows(directory.path(), 1);
    let before = engine.memory_bytes();
    assert_eq!(reads::in_bulk(|| count_rows(&engine)), Ok(ROWS));
    assert!(engine.memory_bytes() < before + 100_000);
    assert_eq!(count_rows(&engine), Ok(ROWS));
    assert!(engine.memory_bytes() > before + 3_000_000);
}

#[test]
fn a_long_replay_reports_its_progress() {
    let directory = tempfile::tempdir().unwrap();
    let config = RocksConfig { memory_budget_bytes: 8 << 30, ..RocksConfig::default() };
    let engine = RocksEngine::open(directory.path(), &config).unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, "key", vec![1; 70 << 20]);
    engine.write(&batch).unwrap();
    drop(engine);

    let reports = Rc::new(RefCell::new(Vec::new()));
    let seen = reports.clone();
    let report = move |done: u64, all: u64| seen.borrow_mut().push((done >> 20, all >> 20));
    RocksEngine::open_with_progress(directory.path(), &config, report).unwrap();
    assert_eq!(*reports.borrow(), [(32, 70), (64, 70)]);
}
