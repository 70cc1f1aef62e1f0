//! [`Snapshot::iter_versions`] on RocksDB, where bloom filters decide which files it reads.

use bytes::Bytes;
use engine::rocks::{RocksConfig, RocksEngine};
use engine::{Cf, Engine, Iter, KeyRange, Snapshot, WriteBatch};
use proptest::prelude::*;
use rocksdb::perf::{PerfContext, PerfMetric};
use tempfile::TempDir;

use crate::test_engine::forward;

const KEYS: u32 = 2_000;

fn key(number: u32) -> Bytes {
    format!("key-{number:05}").into()
}

fn version(number: u32, version: u64) -> Bytes {
    [&key(number)[..], &version.to_be_bytes()].concat().into()
}

fn open(directory: &TempDir) -> RocksEngine {
    RocksEngine::open(directory.path(), &RocksConfig::default()).expect("opens")
}

fn versions_from(iter: &mut dyn Iter, number: u32, first: u64) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    let mut is_valid = iter.seek(&version(number, first)).expect("seek");
    while is_valid && iter.key().starts_with(&key(number)) {
        found.push(iter.key().to_vec());
        is_valid = iter.next().expect("next");
    }
    found
}

fn check_against_scan(snapshot: &dyn Snapshot) {
    let all = forward(&mut *snapshot.iter(Cf::Write, KeyRange::all())).expect("scan");
    let mut shared = snapshot.iter_versions(KeyRange::all(), 0);
    for number in (0..KEYS).step_by(7) {
        let first = u64::from(number % 3);
        let [start, end] = [version(number, first), key(number + 1)]
            .map(|bound| all.partition_point(|(key, _)| *key < bound));
        let expected = Vec::from_iter(all[start..end].iter().map(|(key, _)| key.to_vec()));
        let mut own = snapshot.iter_versions(KeyRange::new(key(number), key(number + 1)), 0);
        assert_eq!(versions_from(&mut *own, number, first), expected);
        assert_eq!(versions_from(&mut *shared, number, first), expected);
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Put,
    Delete,
    DeleteRange,
    Ingest,
    Flush,
    Compact,
}

fn step() -> impl Strategy<Value = Step> {
    use Step::*;
    prop::sample::select(&[Put, Put, Put, Delete, DeleteRange, Ingest, Flush, Flush, Compact][..])
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_versions_are_those_of_a_scan(
        steps in prop::collection::vec((step(), 0..KEYS, 0..KEYS, 1..4_usize, 0..5_u64), 10..30),
    ) {
        let directory = TempDir::new().unwrap();
        let engine = open(&directory);
        for (step, a, b, stride, own) in steps {
            let first = a.min(b);
            let end = a.max(b) + 1;
            let versions = (first..end).step_by(stride).map(|number| version(number, own));
            let before = engine.snapshot();
            let mut batch = WriteBatch::new();
            match step {
                Step::Put => versions.for_each(|key| batch.put(Cf::Write, key, "put")),
                Step::Delete => versions.for_each(|key| batch.delete(Cf::Write, key)),
                Step::DeleteRange => batch.delete_range(Cf::Write, key(first), key(end)),
                Step::Ingest => {
                    engine.ingest(Cf::Write, &mut versions.map(|key| Ok((key, "loaded".into()))))?;
                }
                Step::Flush => engine.flush()?,
                Step::Compact => drop(engine.compact(Cf::Write, &KeyRange::all())?),
            }
            engine.write(&batch)?;
            check_against_scan(&*before);
            check_against_scan(&*engine.snapshot());
        }
    }
}

#[test]
fn a_file_that_lacks_the_key_is_not_read() {
    const VALUE_BYTES: usize = 16 << 10;
    let directory = TempDir::new().unwrap();
    let engine = open(&directory);
    // Each value fills a block.
    let pair = |half: u32| Ok((version(2 * half, 1), vec![0; VALUE_BYTES].into()));
    engine.ingest(Cf::Write, &mut (0..500).map(pair)).unwrap();
    let snapshot = engine.snapshot();
    let mut counters = PerfContext::default();
    let mut iter = snapshot.iter_versions(KeyRange::all(), 0);
    counters.reset();
    for half in 0..500 {
        assert!(versions_from(&mut *iter, 2 * half + 1, 0).is_empty());
    }
    let blocks = counters.metric(PerfMetric::BlockReadCount);
    assert!(blocks < 25, "{blocks} blocks were read");
}

/// The filters of those files hold whole keys.
#[test]
fn files_of_earlier_releases_hide_no_version() {
    let directory = TempDir::new().unwrap();
    let mut options = rocksdb::Options::default();
    let mut table = rocksdb::BlockBasedOptions::default();
    table.set_bloom_filter(10.0, false);
    options.set_block_based_table_factory(&table);
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    let families = Cf::ALL.map(|cf| (cf.name(), options.clone()));
    let db = rocksdb::DB::open_cf_with_opts(&options, directory.path(), families).unwrap();
    let family = db.cf_handle(Cf::Write.name()).unwrap();
    (0..KEYS).for_each(|number| db.put_cf(family, version(number, 3), "old").unwrap());
    db.flush_cf(family).unwrap();
    drop(db);
    let engine = open(&directory);
    assert_eq!(engine.get(Cf::Write, &version(7, 3)).unwrap().unwrap(), "old");
    check_against_scan(&*engine.snapshot());
}
