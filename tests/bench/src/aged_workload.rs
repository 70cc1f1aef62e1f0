//! The workloads of the case `aged`, which give data a history of overwrites and deletions.
//!
//! Each client has rows of its own, and a value follows from its row and version. So the result of
//! every read is known, and is checked here.

use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::Pair;
use client::core::backoff::Jitter as SeededRng;

use crate::args::Args;
use crate::driver::Driver;
use crate::error::{Error::WrongData, Result};

const PREFIX: &str = "flotilla-bench/aged/";
/// Time to live of the rows of [`Workload::Cache`].
pub(crate) const TTL: Duration = Duration::from_secs(2);
/// Batches that wait in a queue.
const BACKLOG: u64 = 4;
/// Earlier rows that a step of [`Workload::Tiny`] reads.
const TINY_READS: u64 = 4;
/// Most rows that [`AgedClient::check_end`] compares.
const END_ROWS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Workload {
    /// Appends a batch, reads the oldest one from the start of the queue, and deletes its keys.
    Queue,
    /// Works like [`Workload::Queue`], but deletes a range from the start of the queue.
    QueueByRange,
    /// In each tenth, fills a table in batches and empties it again.
    Table,
    /// Writes new rows that expire.
    Cache,
    /// Overwrites the same rows, and scans them.
    Hot,
    /// Appends tiny rows, and reads some earlier ones.
    Tiny,
}

impl Workload {
    /// The rows of a batch, and the bytes of a value.
    fn shape(self) -> (u64, usize) {
        match self {
            // A transactional scan passes all rows that were deleted but are not collected yet.
            Self::Queue => (500, 1024),
            // Small batches leave many overlapping range deletions in each memtable.
            Self::QueueByRange => (10, 1024),
            Self::Hot => (4, 4096),
            Self::Tiny => (1_000, 20),
            _ => (100, 1024),
        }
    }
}

/// One closed-loop client.
pub(crate) struct AgedClient<'a> {
    driver: &'a dyn Driver,
    workload: Workload,
    number: u64,
    /// The batches that the client writes in a tenth of the run.
    batches: u64,
    /// The rows of a batch: those of [`Workload::shape`], or all rows of a tenth if these are
    /// fewer.
    batch_rows: u64,
}

impl<'a> AgedClient<'a> {
    /// Clients that together write the memory budget, or a tenth of `--records`, in each tenth.
    pub(crate) fn all(
        driver: &'a dyn Driver,
        workload: Workload,
        count: u64,
        args: &Args,
    ) -> Vec<Self> {
        let first = Self { driver, workload, number: 0, batches: 0, batch_rows: 0 };
        let rows = match workload {
            Workload::Tiny => args.records as f64 / 10.0,
            _ => args.memory_bytes() as f64 / first.row_bytes() as f64,
        };
        let rows = (rows * args.aged_scale / count as f64).ceil() as u64;
        let batch_rows = rows.min(workload.shape().0);
        let batches = rows.div_ceil(batch_rows);
        (0..count).map(|number| Self { number, batches, batch_rows, ..first }).collect()
    }

    pub(crate) fn row_bytes(&self) -> u64 {
        (self.key(0).len() + self.workload.shape().1) as u64
    }

    pub(crate) fn rows_per_tenth(&self) -> u64 {
        self.batch(self.batches).start
    }

    /// The keys and values that reads return after the last tenth, once the cache has expired.
    pub(crate) fn live_bytes(&self) -> u64 {
        let (rows, _) = self.live_rows();
        (rows.end - rows.start) * self.row_bytes()
    }

    /// The rows that are left in the end, and their version.
    fn live_rows(&self) -> (Range<u64>, u64) {
        let written = 10 * self.rows_per_tenth();
        match self.workload {
            Workload::Queue | Workload::QueueByRange => {
                (written..written + self.batch(BACKLOG).start, 0)
            }
            Workload::Table | Workload::Cache => (0..0, 0),
            Workload::Hot => (self.batch(0), 10 * self.batches - 1),
            Workload::Tiny => (0..written, 0),
        }
    }

    /// Checks that there are no rows yet, and gives a queue its backlog.
    pub(crate) async fn prepare(&self) -> Result {
        self.check_scan(0, 1, Vec::new()).await?;
        if matches!(self.workload, Workload::Queue | Workload::QueueByRange) {
            self.driver.write(self.pairs(0..self.batch(BACKLOG).start, 0)).await?;
        }
        Ok(())
    }

    /// Runs one of the tenths 0 to 9. Returns the duration of each step.
    pub(crate) async fn run_tenth(&self, tenth: u64) -> Result<Vec<Duration>> {
        let steps = self.batches * if self.workload == Workload::Table { 2 } else { 1 };
        let mut durations = Vec::new();
        for step in 0..steps {
            let began = Instant::now();
            let batch = tenth * steps + step;
            match self.workload {
                Workload::Queue | Workload::QueueByRange => self.queue(batch).await?,
                Workload::Table if step < self.batches => self.fill(step, tenth).await?,
                Workload::Table => self.empty(step - self.batches, tenth).await?,
                Workload::Cache => self.cache(batch).await?,
                Workload::Hot => self.overwrite(batch).await?,
                Workload::Tiny => self.append(batch).await?,
            }
            durations.push(began.elapsed());
        }
        Ok(durations)
    }

    /// Compares the first rows that are left after the last tenth.
    pub(crate) async fn check_end(&self) -> Result {
        let (rows, version) = self.live_rows();
        let first = rows.start..rows.end.min(rows.start + END_ROWS);
        self.check_scan(0, END_ROWS, self.pairs(first, version)).await
    }

    async fn queue(&self, batch: u64) -> Result {
        self.driver.write(self.pairs(self.batch(batch + BACKLOG), 0)).await?;
        let oldest = self.batch(batch);
        self.check_scan(0, self.batch_rows, self.pairs(oldest.clone(), 0)).await?;
        match self.workload {
            Workload::Queue => self.driver.delete(oldest.map(|row| self.key(row)).collect()).await,
            _ => self.driver.delete_range(self.key(0), self.key(oldest.end)).await,
        }
    }

    async fn fill(&self, batch: u64, version: u64) -> Result {
        let rows = self.batch(batch);
        self.check_value(rows.start, self.driver.get(self.key(rows.start)).await?, None)?;
        self.driver.write(self.pairs(rows, version)).await
    }

    async fn empty(&self, batch: u64, version: u64) -> Result {
        let rows = self.batch(batch);
        let expected = self.pairs(rows.clone(), version);
        self.check_scan(rows.start, self.batch_rows, expected).await?;
        self.driver.delete(rows.map(|row| self.key(row)).collect()).await
    }

    async fn cache(&self, batch: u64) -> Result {
        let began = Instant::now();
        let rows = self.batch(batch);
        self.driver.write_expiring(self.pairs(rows.clone(), 0), TTL.as_secs()).await?;
        match self.driver.get(self.key(rows.start)).await? {
            None if began.elapsed() >= TTL => Ok(()),
            found => self.check_value(rows.start, found, Some(0)),
        }
    }

    async fn overwrite(&self, version: u64) -> Result {
        let pairs = self.pairs(self.batch(0), version);
        self.driver.write(pairs.clone()).await?;
        self.check_scan(0, self.batch_rows, pairs).await
    }

    async fn append(&self, batch: u64) -> Result {
        let rows = self.batch(batch);
        let mut rng = SeededRng::new(batch);
        self.driver.write(self.pairs(rows.clone(), 0)).await?;
        for _ in 0..TINY_READS {
            let row = rng.next_u64() % rows.end;
            self.check_value(row, self.driver.get(self.key(row)).await?, Some(0))?;
        }
        Ok(())
    }

    /// Scans from the row `from` to the end of this client's keys.
    async fn check_scan(&self, from: u64, limit: u64, expected: Vec<Pair>) -> Result {
        let end = format!("{PREFIX}{}0", self.number).into();
        let found = self.driver.first_rows(self.key(from), end, limit).await?;
        if found == expected {
            return Ok(());
        }
        let same = found.iter().zip(&expected).take_while(|(found, expected)| found == expected);
        let same = same.count();
        let found = found.len();
        let expected = expected.len();
        Err(WrongData(format!(
            "a scan from {:?} returned {found} rows for {expected}; the first {same} are right",
            self.key(from)
        )))
    }

    /// Without a version, the row must not exist.
    fn check_value(&self, row: u64, found: Option<Bytes>, version: Option<u64>) -> Result {
        let fault = match (found, version.map(|version| self.value(row, version))) {
            (found, expected) if found == expected => return Ok(()),
            (None, _) => "is missing",
            (_, None) => "exists although it was deleted",
            _ => "has a wrong value",
        };
        Err(WrongData(format!("the key {:?} {fault}", self.key(row))))
    }

    fn batch(&self, number: u64) -> Range<u64> {
        number * self.batch_rows..(number + 1) * self.batch_rows
    }

    fn pairs(&self, rows: Range<u64>, version: u64) -> Vec<Pair> {
        rows.map(|row| (self.key(row), self.value(row, version))).collect()
    }

    fn key(&self, row: u64) -> Bytes {
        format!("{PREFIX}{}/{row:010}", self.number).into()
    }

    /// A random part of a pool of random bytes, so that compression hides no garbage on disk.
    fn value(&self, row: u64, version: u64) -> Bytes {
        const POOL_BYTES: usize = 4 << 20;
        static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| {
            let mut rng = SeededRng::new(0);
            (0..POOL_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
        });
        let (_, bytes) = self.workload.shape();
        let random = SeededRng::new((self.number << 60) ^ (version << 34) ^ row).next_u64();
        Bytes::from_static(&POOL[random as usize % (POOL_BYTES - bytes)..][..bytes])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use parking_lot::Mutex;

    use super::Workload::*;
    use super::*;
    use crate::tests::args;

    /// A map that is emptied when a row with an expiry is read.
    #[derive(Default)]
    struct Model {
        rows: Mutex<BTreeMap<Bytes, (Bytes, bool)>>,
        written_bytes: Mutex<usize>,
        keeps_deleted_rows: bool,
        swaps_values: bool,
    }

    impl Model {
        fn insert(&self, pairs: &[Pair], expires: bool) {
            for (at, (key, _)) in pairs.iter().enumerate() {
                let value = pairs[(at + usize::from(self.swaps_values)) % pairs.len()].1.clone();
                *self.written_bytes.lock() += key.len() + value.len();
                self.rows.lock().insert(key.clone(), (value, expires));
            }
        }
    }

    #[tonic::async_trait]
    impl Driver for Model {
        async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
            let mut rows = self.rows.lock();
            let found = rows.get(&key).cloned();
            if found.as_ref().is_some_and(|(_, expires)| *expires) && !self.keeps_deleted_rows {
                rows.clear();
            }
            Ok(found.map(|(value, _)| value))
        }

        async fn scan(&self, _: Bytes, _: Bytes) -> Result<usize> {
            unreachable!("a count of rows cannot be checked")
        }

        async fn write(&self, pairs: Vec<Pair>) -> Result {
            self.insert(&pairs, false);
            Ok(())
        }

        async fn write_expiring(&self, pairs: Vec<Pair>, _: u64) -> Result {
            self.insert(&pairs, true);
            Ok(())
        }

        async fn first_rows(&self, start: Bytes, end: Bytes, limit: u64) -> Result<Vec<Pair>> {
            let rows = self.rows.lock();
            let first = rows.range(start..end).take(limit as usize);
            Ok(first.map(|(key, (value, _))| (key.clone(), value.clone())).collect())
        }

        async fn delete(&self, keys: Vec<Bytes>) -> Result {
            for key in keys.iter().filter(|_| !self.keeps_deleted_rows) {
                self.rows.lock().remove(key);
            }
            Ok(())
        }

        async fn delete_range(&self, start: Bytes, end: Bytes) -> Result {
            let keys = self.rows.lock().range(start..end).map(|row| row.0.clone()).collect();
            self.delete(keys).await
        }
    }

    /// Runs with a budget of 1 MiB or 40,000 tiny rows. Returns the live bytes.
    async fn run(model: &Model, workload: Workload) -> Result<u64> {
        let args = args("--memory-mib=16 --records=640000 --aged-scale=0.0625");
        let mut live_bytes = 0;
        for client in AgedClient::all(model, workload, 2, &args) {
            client.prepare().await?;
            for tenth in 0..10 {
                client.run_tenth(tenth).await?;
            }
            client.check_end().await?;
            live_bytes += client.live_bytes();
        }
        Ok(live_bytes)
    }

    #[tokio::test]
    async fn ten_budgets_are_written_and_the_live_data_are_what_is_left() {
        for workload in [Queue, QueueByRange, Table, Cache, Hot, Tiny] {
            let model = Model::default();
            let live_bytes = run(&model, workload).await.unwrap();
            let rows = model.rows.into_inner();
            let left: usize = rows.iter().map(|(key, (value, _))| key.len() + value.len()).sum();
            assert_eq!(live_bytes, left as u64, "{workload:?}");
            match workload {
                Tiny => assert_eq!(rows.len(), 40_000),
                _ => assert!((10..15).contains(&(model.written_bytes.into_inner() >> 20))),
            }
        }
    }

    #[tokio::test]
    async fn a_wrong_value_or_a_row_that_should_be_gone_is_an_error() {
        for workload in [Queue, QueueByRange, Table, Cache, Hot, Tiny] {
            let outcome = run(&Model { swaps_values: true, ..Model::default() }, workload).await;
            assert!(matches!(outcome, Err(WrongData(_))), "{workload:?}");
        }
        for workload in [Queue, QueueByRange, Table, Cache] {
            let model = Model { keeps_deleted_rows: true, ..Model::default() };
            assert!(matches!(run(&model, workload).await, Err(WrongData(_))), "{workload:?}");
        }
    }
}
