//! Measures the cost of removing old versions: through the Raft log, as Flotilla does, and by a
//! RocksDB compaction filter.
//!
//! `cargo run --release -p flotilla-txn --features rocksdb --example gc_cost -- 50000 10` measures
//! 50000 keys with 10 versions each.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "a measurement for people"
)]

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine::rocks::{RocksConfig, RocksEngine};
use engine::{Cf, Engine, KeyRange, WriteBatch};
use rocksdb::{ColumnFamilyDescriptor, DB, Options, compaction_filter::Decision};
use txn::command::{Command, Gc, Next, Outcome};
use txn::concurrency::ConcurrencyManager;
use txn::gc::find_garbage;
use txn::record::{Write, WriteKind};
use txn::{Key, Modifies, RegionSnapshot, TimeStamp};

const VALUE_BYTES: usize = 100;

/// CPU time of this process, all threads.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = fields[11..13].iter().map(|ticks| ticks.parse::<u64>().unwrap()).sum();
    Duration::from_millis(ticks * 10)
}

fn version(number: u64) -> TimeStamp {
    TimeStamp::new(number * 10 + 5)
}

fn fill(path: &Path, keys: u64, versions: u64) -> RocksEngine {
    let engine = RocksEngine::open(path, &RocksConfig::default()).unwrap();
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    for number in 1..=versions {
        let write = Write::new(WriteKind::Put, version(number).prev(), Some(value.clone()));
        let mut modifies = Modifies::new();
        for key in 0..keys {
            modifies.put_write(
                &Key::from_user(format!("key{key:09}").as_bytes()),
                version(number),
                &write,
            );
            if modifies.len() == 1000 || key + 1 == keys {
                engine.write(&std::mem::take(&mut modifies).to_batch()).unwrap();
            }
        }
        engine.flush().unwrap();
    }
    engine
}

/// The work of one replica: finding garbage, the GC command, its log entry and its application.
fn by_command(engine: &RocksEngine, safe_point: TimeStamp) -> (usize, usize) {
    let mut from = Bytes::new();
    let mut index = 0_u64;
    let mut removed = 0;
    let mut log_bytes = 0;
    let concurrency = ConcurrencyManager::new();
    let snapshot = || RegionSnapshot::new(engine.snapshot(), KeyRange::all(), TimeStamp::ZERO);
    loop {
        let found = find_garbage(&snapshot(), &from, safe_point).unwrap();
        let mut todo = Some(Command::Gc(Gc::new(safe_point, found.keys)));
        while let Some(command) = todo.take() {
            let Outcome::Done(done) = command.process(&snapshot(), &concurrency).unwrap() else {
                panic!()
            };
            removed += done.modifies.len();
            log_bytes += done.modifies.payload_bytes();
            index += 1;
            let entry = Bytes::from(vec![0; done.modifies.payload_bytes()]);
            let mut log = WriteBatch::new();
            log.put(Cf::Raft, Bytes::copy_from_slice(&index.to_be_bytes()), entry);
            engine.write(&log).unwrap();
            engine.sync().unwrap();
            engine.write(&done.modifies.to_batch()).unwrap();
            if let Next::Continue(next) = done.next {
                todo = Some(next.into());
            }
        }
        match found.rest {
            Some(rest) => from = rest,
            None => return (removed, log_bytes),
        }
    }
}

/// Compacts all files, optionally with a filter that drops versions below `safe_point`.
fn compact(path: &Path, safe_point: Option<TimeStamp>) {
    let mut options = Options::default();
    if let Some(safe_point) = safe_point {
        let mut last: (Vec<u8>, bool) = (Vec::new(), false);
        options.set_compaction_filter("gc", move |_: u32, key: &[u8], record: &[u8]| {
            let (encoded, ts) = Key::split(key).unwrap();
            if last.0 != encoded.encoded()[..] {
                last = (encoded.encoded().to_vec(), false);
            }
            let is_hidden = last.1;
            last.1 |= ts <= safe_point && Write::decode(record).unwrap().kind == WriteKind::Put;
            if is_hidden { Decision::Remove } else { Decision::Keep }
        });
    }
    let family = |cf: Cf| {
        let of_this = if cf == Cf::Write { options.clone() } else { Options::default() };
        ColumnFamilyDescriptor::new(cf.name(), of_this)
    };
    let db = DB::open_cf_descriptors(&Options::default(), path, Cf::ALL.map(family)).unwrap();
    db.compact_range_cf(db.cf_handle(Cf::Write.name()).unwrap(), None::<&[u8]>, None::<&[u8]>);
}

fn measured<T>(what: &str, versions: u64, work: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let before = cpu();
    let done = work();
    let took = began.elapsed();
    let cpu = cpu() - before;
    let each = cpu.as_secs_f64() * 1e6 / versions as f64;
    println!("{what:<44} {took:>8.2?}  cpu {cpu:>8.2?}  {each:.2} µs per old version");
    done
}

fn main() {
    let mut args = std::env::args().skip(1).map(|arg| arg.parse::<u64>().unwrap());
    let keys = args.next().unwrap_or(50_000);
    let versions = args.next().unwrap_or(10);
    let old = keys * (versions - 1);
    let safe_point = version(versions);
    let dir = std::env::temp_dir().join(format!("gc-cost-{}", std::process::id()));
    let [ours, filtered, plain] = ["ours", "filtered", "plain"].map(|name| dir.join(name));
    let engine = fill(&ours, keys, versions);
    drop((fill(&filtered, keys, versions), fill(&plain, keys, versions)));
    println!("{keys} keys of {versions} versions, {old} of them old");
    let (removed, log_bytes) =
        measured("search, log and removal, one replica", old, || by_command(&engine, safe_point));
    assert_eq!(removed as u64, old);
    println!("  log: {} bytes per old version", log_bytes as u64 / old);
    engine.flush().unwrap();
    drop(engine);
    measured("compaction of all files after that", old, || compact(&ours, None));
    measured("compaction with a filter", old, || compact(&filtered, Some(safe_point)));
    measured("compaction that removes nothing", old, || compact(&plain, None));
    std::fs::remove_dir_all(&dir).unwrap();
}
