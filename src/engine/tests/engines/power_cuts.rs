//! Losses of power, simulated on the files of a running RocksDB: of what was not synced, pages,
//! ends of files and whole log files are missing, in any combination that a file system may leave.
//!
//! Log files that are seldom synced only grow, so the final files contain the state of every
//! earlier moment. Those that are often synced have zeros ahead, which later writes replace.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use engine::rocks::{MEMORY_BUDGET_BYTES_MIN, RocksConfig, RocksEngine};
use engine::{Cf, Engine, Error, WriteBatch};
use tempfile::TempDir;

use crate::open_directory::{Files, read_files};

const PAGE: usize = 4096;
/// This many writes fill two log files: column family `lock` begins a new one after 512 KiB.
const WRITES: u32 = 220;
const CUTS: u64 = 250;

/// A seeded random number generator (SplitMix64).
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut x = self.0;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((x ^ (x >> 31)) % limit as u64) as usize
    }
}

/// The log files and their sizes.
type Sizes = BTreeMap<String, usize>;

#[derive(Clone)]
struct Moment {
    sizes: Sizes,
    synced_sizes: Sizes,
    synced_writes: u32,
    /// Content of the file `LAST_SYNC` after each sync so far.
    last_syncs: Vec<Vec<u8>>,
}

/// What a running database has written.
struct Recording {
    /// The other files, as they were before the first write.
    base: Files,
    logs: Files,
    moments: Vec<Moment>,
}

fn directory() -> TempDir {
    let in_memory = Path::new("/dev/shm");
    let directory =
        if in_memory.is_dir() { tempfile::tempdir_in(in_memory) } else { tempfile::tempdir() };
    directory.expect("a temporary directory")
}

fn open(path: &Path) -> engine::Result<RocksEngine> {
    let config =
        RocksConfig { memory_budget_bytes: MEMORY_BUDGET_BYTES_MIN, ..RocksConfig::default() };
    RocksEngine::open(path, &config)
}

fn write(engine: &RocksEngine, number: u32) {
    let mut batch = WriteBatch::new();
    let key = number.to_be_bytes().to_vec();
    batch.put(Cf::Raw, key.clone(), vec![7; number as usize % 700]);
    // A record that ends with a page leaves a hole that looks like an unused end of the log.
    let bytes = if number.is_multiple_of(3) { number as usize % 90 } else { 6000 };
    batch.put(Cf::Lock, "filler", vec![number as u8; bytes]);
    batch.put(Cf::Raft, key, "");
    engine.write(&batch).expect("write");
}

/// Number of the writes 0, 1, 2, … that exist; they must be a prefix.
fn count(engine: &RocksEngine) -> u32 {
    let exists = |number: u32| {
        let [data, log] = [Cf::Raw, Cf::Raft]
            .map(|cf| engine.get(cf, &number.to_be_bytes()).expect("readable").is_some());
        assert_eq!(data, log, "a batch is atomic");
        data
    };
    let count = (0..).find(|number| !exists(*number)).expect("a last write");
    assert_eq!((count..WRITES + 8).find(|number| exists(*number)), None, "after {count} writes");
    count
}

/// No log file is deleted in these tests, because column family `raw` is never flushed.
fn log_sizes(directory: &Path) -> Sizes {
    let entries = fs::read_dir(directory).expect("a directory").map(|e| e.expect("an entry"));
    let size = |entry: fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.ends_with(".log").then(|| (name, entry.metadata().expect("a file").len() as usize))
    };
    entries.filter_map(size).collect()
}

fn record() -> Recording {
    let directory = directory();
    let engine = open(directory.path()).expect("opens");
    let mut base = read_files(directory.path());
    base.retain(|name, _| !name.ends_with(".log"));
    let last_sync = |base: &Files| base["LAST_SYNC"].clone();
    let mut now = Moment {
        sizes: Sizes::new(),
        // Opening a database syncs its log.
        synced_sizes: log_sizes(directory.path()),
        synced_writes: 0,
        last_syncs: vec![last_sync(&base)],
    };
    let mut moments = Vec::new();
    let mut rng = Rng(1);
    for number in 0..WRITES {
        write(&engine, number);
        if rng.below(20) == 0 {
            engine.sync().expect("sync");
            now.synced_sizes = log_sizes(directory.path());
            now.synced_writes = number + 1;
            now.last_syncs.push(last_sync(&read_files(directory.path())));
        }
        now.sizes = log_sizes(directory.path());
        moments.push(now.clone());
    }
    let mut logs = read_files(directory.path());
    logs.retain(|name, _| name.ends_with(".log"));
    assert!(logs.len() > 1, "a second log file was begun");
    Recording { base, logs, moments }
}

impl Recording {
    /// The files as a loss of power at `moment` leaves them.
    fn cut(&self, moment: &Moment, rng: &mut Rng) -> TempDir {
        let directory = directory();
        for (name, content) in &self.base {
            fs::write(directory.path().join(name), content).expect("written");
        }
        let last_sync = &moment.last_syncs[rng.below(moment.last_syncs.len())];
        fs::write(directory.path().join("LAST_SYNC"), last_sync).expect("written");
        // The share of lost pages ranges from all to hardly any.
        let one_in = 1 << rng.below(8);
        for (name, bytes) in &moment.sizes {
            let synced = moment.synced_sizes.get(name).copied();
            let is_last = moment.sizes.keys().next_back() == Some(name);
            if synced.is_none() && is_last && rng.below(8) == 0 {
                continue;
            }
            let synced = synced.unwrap_or(0);
            let mut content = self.logs[name][..*bytes].to_vec();
            for page in (synced / PAGE * PAGE..*bytes).step_by(PAGE) {
                if rng.below(one_in) == 0 {
                    content[page.max(synced)..(page + PAGE).min(*bytes)].fill(0);
                }
            }
            if rng.below(3) == 0 {
                content.truncate(synced + rng.below(bytes - synced + 1));
            }
            fs::write(directory.path().join(name), content).expect("written");
        }
        directory
    }
}

#[test]
fn a_loss_of_power_leaves_a_prefix_with_everything_synced() {
    let recording = record();
    let mut lost = 0;
    let mut kept = 0;
    for seed in 0..CUTS {
        let mut rng = Rng(seed);
        let at = rng.below(recording.moments.len());
        let moment = &recording.moments[at];
        let directory = recording.cut(moment, &mut rng);
        let engine = open(directory.path()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let count = count(&engine);
        assert!(count >= moment.synced_writes, "seed {seed}: {count} of {}", moment.synced_writes);
        lost += at as u32 + 1 - count;
        kept += count - moment.synced_writes;
        if seed % 10 == 0 {
            write(&engine, count);
            engine.sync().expect("sync");
            drop(engine);
            let engine = open(directory.path()).expect("opens again");
            assert_eq!(self::count(&engine), count + 1, "seed {seed}");
        }
    }
    assert!(lost > 0 && kept > 0, "{lost} writes lost, {kept} kept that were not synced");
}

/// The manifest holds the synced size of a closed log file. If the file was synced while a record
/// of more than 1 MiB was written to it, this size ends within the record.
#[test]
fn the_last_record_of_a_closed_log_file_may_be_synced_in_part() {
    let directory = directory();
    let engine = open(directory.path()).expect("opens");
    let last_sync = fs::read(directory.path().join("LAST_SYNC")).expect("readable");
    let log = log_sizes(directory.path()).into_keys().next().expect("a log file");
    let mut writes = 0;
    while log_sizes(directory.path()).len() < 2 {
        write(&engine, writes);
        writes += 1;
    }
    engine.sync().expect("sync");
    drop(engine);
    fs::write(directory.path().join("LAST_SYNC"), last_sync).expect("written");
    let path = directory.path().join(log);
    let mut content = fs::read(&path).expect("readable");
    *content.last_mut().expect("records") ^= 1;
    fs::write(&path, content).expect("written");
    let engine = open(directory.path()).expect("an incomplete last record is no damage");
    assert_eq!(count(&engine), writes - 2, "the last write was in the next log file");
}

/// A bulk load takes a sequence number, which must not count as that of a lost write.
#[test]
fn a_write_that_follows_a_synced_bulk_load_may_be_torn() {
    let copy = directory();
    let directory = directory();
    let engine = open(directory.path()).expect("opens");
    write(&engine, 0);
    // Without a snapshot, the file would not need a sequence number.
    let _snapshot = engine.snapshot();
    let pair = Ok(("key".into(), "loaded".into()));
    engine.ingest(Cf::Default, &mut std::iter::once(pair)).expect("ingest");
    engine.sync().expect("sync");
    write(&engine, 1);
    for (name, mut content) in read_files(directory.path()) {
        if name.ends_with(".log") {
            *content.last_mut().expect("records") ^= 1;
        }
        fs::write(copy.path().join(name), content).expect("written");
    }
    let engine = open(copy.path()).expect("only what was not synced is torn");
    assert_eq!(count(&engine), 1);
    assert_eq!(engine.get(Cf::Default, b"key").expect("readable").expect("loaded"), "loaded");
}

#[test]
fn damage_to_what_was_synced_is_refused() {
    let recording = record();
    let moment = recording.moments.last().expect("a moment");
    for seed in 0..30 {
        let mut rng = Rng(seed);
        let directory = recording.cut(moment, &mut rng);
        let last_sync = moment.last_syncs.last().expect("a sync");
        fs::write(directory.path().join("LAST_SYNC"), last_sync).expect("written");
        let logs: Vec<_> = moment.synced_sizes.iter().filter(|(_, bytes)| **bytes > 0).collect();
        let (name, bytes) = logs[rng.below(logs.len())];
        let path = directory.path().join(name);
        let mut content = fs::read(&path).expect("readable");
        content[rng.below(*bytes)] ^= 0x10;
        fs::write(&path, &content).expect("written");
        for _ in 0..2 {
            let error = open(directory.path()).expect_err("refused");
            assert!(matches!(error, Error::Corruption { .. }), "seed {seed}: {error}");
            assert_eq!(fs::read(&path).expect("readable"), content, "nothing was changed");
        }
    }
}

/// A closed database with `writes` synced writes, and the size of its log before the last one.
fn synced_database(writes: u32) -> (TempDir, Sizes) {
    let directory = directory();
    let mut sizes = Sizes::new();
    let engine = open(directory.path()).expect("opens");
    for number in 0..writes {
        sizes = log_sizes(directory.path());
        write(&engine, number);
        engine.sync().expect("sync");
    }
    (directory, sizes)
}

#[test]
fn a_log_without_its_synced_end_is_refused() {
    let damages: [fn(&mut Vec<u8>, usize); 3] =
        [|log, bytes| log.truncate(bytes), |log, _| log.clear(), |log, _| log[..PAGE].fill(0)];
    for damage in damages {
        let (directory, mut sizes) = synced_database(3);
        let (name, bytes) = sizes.pop_last().expect("a log file");
        let path = directory.path().join(name);
        let mut log = fs::read(&path).expect("readable");
        damage(&mut log, bytes);
        fs::write(path, log).expect("written");
        for _ in 0..2 {
            let error = open(directory.path()).expect_err("refused");
            assert!(matches!(error, Error::Corruption { .. }), "{error}");
        }
    }
}

#[test]
fn the_last_record_of_the_manifest_may_be_torn() {
    let (directory, _) = synced_database(3);
    let current = fs::read_to_string(directory.path().join("CURRENT")).expect("readable");
    let path = directory.path().join(current.trim());
    let mut manifest = fs::read(&path).expect("readable");
    // The header of a record is a checksum, the length 2048 and a type.
    manifest.extend([1, 2, 3, 4, 0, 8, 1]);
    manifest.extend([0; 2048]);
    fs::write(path, manifest).expect("written");
    assert_eq!(count(&open(directory.path()).expect("opens")), 3);
}

fn read_logs(directory: &Path) -> Files {
    let read = |name: String| (name.clone(), fs::read(directory.join(name)).expect("readable"));
    log_sizes(directory).into_keys().map(read).collect()
}

#[test]
fn only_a_log_that_is_often_synced_is_written_over_zeros() {
    let growths = |writes_per_sync: u32| {
        let directory = directory();
        let engine = open(directory.path()).expect("opens");
        let mut sizes = Vec::new();
        for number in 0..100 {
            write(&engine, number);
            if number % writes_per_sync == 0 {
                engine.sync().expect("sync");
            }
            sizes.push(log_sizes(directory.path()));
        }
        sizes[49..].windows(2).filter(|two| two[0] != two[1]).count()
    };
    assert!(growths(1) <= 2);
    assert_eq!(growths(10), 50);
}

/// After a loss of power each page is as the last sync has left it, or as the last write has.
#[test]
fn zeros_ahead_of_the_log_hide_no_write() {
    let running = directory();
    let engine = open(running.path()).expect("opens");
    let base = read_files(running.path());
    let mut synced = read_logs(running.path());
    let mut rng = Rng(1);
    let mut with_zeros = BTreeSet::new();
    for number in 0..WRITES {
        write(&engine, number);
        let logs = read_logs(running.path());
        let padded = logs.iter().filter(|(_, log)| log.ends_with(&[0; 2 * PAGE]));
        with_zeros.extend(padded.map(|(name, _)| name.clone()));
        let is_tried = number % 8 == 0 || logs.len() > synced.len();
        for loses_power in [false, true].into_iter().filter(|_| is_tried) {
            let mut files = base.clone();
            files.extend(logs.clone());
            for (name, old) in synced.iter().filter(|_| loses_power) {
                let pages = files.get_mut(name).expect("no log is deleted").chunks_mut(PAGE);
                for (page, old) in pages.zip(old.chunks(PAGE)).filter(|_| rng.below(2) == 0) {
                    page.fill(0);
                    page.iter_mut().zip(old).for_each(|(byte, old)| *byte = *old);
                }
            }
            let copy = directory();
            for (name, content) in files {
                fs::write(copy.path().join(name), content).expect("written");
            }
            fs::copy(running.path().join("LAST_SYNC"), copy.path().join("LAST_SYNC"))
                .expect("copied");
            let found = count(&open(copy.path()).expect("opens"));
            assert!(found + u32::from(loses_power) > number, "{found} after write {number}");
        }
        engine.sync().expect("sync");
        synced = logs;
    }
    assert!(with_zeros.len() > 1, "a log file with zeros had a successor");
}

/// On a full disk, RocksDB may create a log file, fail to write to it, and later create another.
#[test]
fn an_abandoned_log_file_is_no_damage() {
    for content in [&[][..], &[0; PAGE]] {
        let directory = directory();
        let engine = open(directory.path()).expect("opens");
        let mut writes = 0;
        while log_sizes(directory.path()).len() < 2 {
            write(&engine, writes);
            writes += 1;
        }
        engine.sync().expect("sync");
        drop(engine);
        let last = log_sizes(directory.path()).into_keys().next_back().expect("a log file");
        let number: u64 = last.trim_end_matches(".log").parse().expect("a number");
        let abandoned = directory.path().join(format!("{:06}.log", number - 1));
        assert!(!abandoned.exists());
        fs::write(abandoned, content).expect("written");
        assert_eq!(count(&open(directory.path()).expect("nothing is missing")), writes);
    }
}
