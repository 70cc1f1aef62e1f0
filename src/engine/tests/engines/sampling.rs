//! Compares the samples of a range with its rows.

use std::ops::Range;

use bytes::Bytes;
use engine::rocks::{RocksConfig, RocksEngine};
use engine::{Cf, Engine, KeyRange, Sample, WriteBatch};
use rocksdb::perf::{PerfContext, PerfMetric};
use tempfile::TempDir;

use crate::compression::{noise, scramble};

const STEP_BYTES: u64 = 4 << 20;
const STEP_ROWS: u64 = 40_000;

struct Fixture {
    engine: RocksEngine,
    cf: Cf,
    directory: TempDir,
}

fn ordered(number: u64) -> String {
    format!("/registry/a long prefix that all keys share/{number:020}")
}

fn scattered(number: u64) -> String {
    format!("user{}", scramble(number))
}

impl Fixture {
    fn new(cf: Cf) -> Fixture {
        Fixture::open(cf, TempDir::new().expect("a temporary directory"))
    }

    fn open(cf: Cf, directory: TempDir) -> Fixture {
        let engine = RocksEngine::open(directory.path(), &RocksConfig::default()).expect("opens");
        Fixture { engine, cf, directory }
    }

    /// Leaves all data in files, and no compaction under way.
    fn compact(&self) {
        assert_eq!(self.engine.compact(self.cf, &KeyRange::all()), Ok(None));
    }

    fn put(&self, numbers: Range<u64>, row: impl Fn(u64) -> (String, Bytes)) {
        let mut batch = WriteBatch::new();
        for (key, value) in numbers.map(row) {
            batch.put(self.cf, key, value);
        }
        self.engine.write(&batch).expect("write");
    }

    /// Writes rows that cannot be compressed to a file of their own.
    fn put_file(&self, numbers: Range<u64>, key: fn(u64) -> String, value_bytes: usize) {
        self.put(numbers, |number| (key(number), noise(number, value_bytes)));
        self.engine.flush().expect("flush");
    }

    fn sample(&self) -> Option<Vec<Sample>> {
        let range = KeyRange::new("/", "z");
        self.engine.snapshot().sample(self.cf, &range, STEP_BYTES, STEP_ROWS).expect("readable")
    }

    /// Checks the totals, and the bytes before each sample. Returns the percentage of the bytes
    /// that sampling has read from files.
    fn check(&self) -> u64 {
        let mut context = PerfContext::default();
        context.reset();
        let samples = self.sample().expect("the range is large");
        let read_bytes = context.metric(PerfMetric::BlockReadByte);

        let snapshot = self.engine.snapshot();
        let mut iter = snapshot.iter(self.cf, KeyRange::all());
        let mut ahead = samples.iter().peekable();
        let mut actual = Sample::default();
        let mut estimate = Sample::default();
        iter.seek_to_first().expect("readable");
        while iter.valid() {
            if let Some(sample) = ahead.next_if(|sample| sample.key == iter.key()) {
                assert!(estimate.bytes.abs_diff(actual.bytes) <= STEP_BYTES + actual.bytes / 10);
                estimate.bytes += sample.bytes;
                estimate.rows += sample.rows;
            }
            actual.bytes += (iter.key().len() + iter.value().len()) as u64;
            actual.rows += 1;
            iter.next().expect("readable");
        }
        assert_eq!(ahead.next(), None, "the keys of samples exist and ascend");
        let figures = format!("estimated {estimate:?}, found {actual:?}");
        assert!(estimate.bytes.abs_diff(actual.bytes) <= actual.bytes / 10, "{figures}");
        assert!(estimate.rows.abs_diff(actual.rows) <= actual.rows / 10, "{figures}");
        100 * read_bytes / actual.bytes.max(1)
    }
}

#[test]
fn a_small_range_is_not_sampled() {
    let fixture = Fixture::new(Cf::Raw);
    fixture.put_file(0..500, ordered, 4096);
    assert_eq!(fixture.sample(), None);
}

#[test]
fn a_small_part_is_read_also_after_a_restart() {
    for (cf, value_bytes, percent_max) in
        [(Cf::Write, 256, 15), (Cf::Raw, 4096, 15), (Cf::Default, 100 << 10, 50)]
    {
        let fixture = Fixture::new(cf);
        let rows = (12 << 20) / value_bytes as u64;
        for file in 0..3 {
            fixture.put_file(file * rows..(file + 1) * rows, scattered, value_bytes);
        }
        drop(fixture.engine);
        assert!(Fixture::open(cf, fixture.directory).check() <= percent_max);
    }
}

#[test]
fn overwritten_and_deleted_rows_do_not_count() {
    let fixture = Fixture::new(Cf::Raw);
    fixture.put_file(0..8000, ordered, 4096);
    fixture.put_file(0..4000, ordered, 4096);
    assert!(fixture.check() <= 50);

    let mut batch = WriteBatch::new();
    for number in (0..8000).step_by(2) {
        batch.delete(Cf::Raw, ordered(number));
    }
    fixture.engine.write(&batch).unwrap();
    fixture.check();

    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Raw, ordered(1000), ordered(7000));
    fixture.engine.write(&batch).unwrap();
    fixture.check();
}

#[test]
fn tables_of_different_rows_are_estimated_apart() {
    let fixture = Fixture::new(Cf::Raw);
    fixture.put_file(0..3000, ordered, 4096);
    fixture.put_file(3000..90_000, ordered, 60);
    fixture.put(90_000..95_000, |number| (ordered(number), vec![0; 4096].into()));
    fixture.put_file(0..100, scattered, 100 << 10);
    fixture.compact();
    fixture.check();
}

#[test]
fn rows_in_the_memtable_count_wherever_they_are() {
    let fixture = Fixture::new(Cf::Raw);
    fixture.put_file(0..5000, ordered, 4096);
    for place in [500, 5000] {
        let prefix = ordered(place);
        fixture.put(0..1500, |number| (format!("{prefix}/{number}"), noise(number, 4096)));
        fixture.check();
    }
}
