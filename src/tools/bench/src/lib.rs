//! Measures the raw puts and gets of a running cluster, for `flotilla bench`. The crate is
//! internal: its interface may change with any release.
//!
//! The load is a closed loop: each client sends its next request after the last response. It is a
//! crate of its own because the command line is optimized less.
//!
//! Tests: `tests/processes/benchmark.rs`. The comparisons with etcd are in `tests/bench`.

#![warn(missing_docs)]

use std::sync::Arc;
use std::time::Duration;

use client::database::{self, Database};
use futures::future::BoxFuture;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::Instant;

const VALUE_BYTES: usize = 256;
/// Values are cut from this many random bytes, so that the stores cannot compress them.
const POOL_BYTES: usize = 1 << 20;
/// The keys are first written in batches of this many.
const BATCH_KEYS: u64 = 512;
/// A prime above the number of keys. Multiplying by it scatters consecutive numbers over all keys.
const STRIDE: u64 = 2_654_435_761;

/// What is measured.
#[derive(Clone, Debug)]
pub struct Options {
    /// All keys begin with this. The caller deletes them afterwards.
    pub prefix: String,
    /// The number of different keys.
    pub keys: u64,
    /// The number of requests that are under way at any time.
    pub clients: u64,
    /// The time for which the load runs before each measurement.
    pub warmup: Duration,
    /// The time of each measurement.
    pub time: Duration,
}

/// The result for one operation.
#[derive(Clone, Copy, Debug)]
pub struct Figures {
    /// Requests per second.
    pub rate: f64,
    /// The median latency.
    pub p50: Duration,
    /// The 99th percentile of the latency.
    pub p99: Duration,
}

/// Why a measurement has ended early.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request has failed, in spite of the client's retries.
    #[error(transparent)]
    Request(#[from] database::Error),
    /// A get has not found a key that was written.
    #[error("the key {0} was written, and is missing")]
    MissingKey(String),
}

/// Writes all keys, and returns the figures of puts and of gets.
///
/// The box keeps the clients' code in this crate.
pub fn measure(
    database: Database,
    options: Options,
) -> BoxFuture<'static, Result<[Figures; 2], Error>> {
    Box::pin(async {
        let mut pool = vec![0; POOL_BYTES];
        getrandom::fill(&mut pool).expect("the operating system provides randomness");
        let load = Arc::new(Load { database, options, pool });
        load.write_all_keys().await?;
        Ok([load.measure(Operation::Put).await?, load.measure(Operation::Get).await?])
    })
}

#[derive(Clone, Copy)]
enum Operation {
    Put,
    Get,
}

struct Load {
    database: Database,
    options: Options,
    pool: Vec<u8>,
}

impl Load {
    fn key(&self, number: u64) -> String {
        format!("{}{number:010}", self.options.prefix)
    }

    fn value(&self, number: u64) -> &[u8] {
        let start = number as usize % (POOL_BYTES / VALUE_BYTES) * VALUE_BYTES;
        &self.pool[start..start + VALUE_BYTES]
    }

    async fn write_all_keys(&self) -> Result<(), Error> {
        for first in (0..self.options.keys).step_by(BATCH_KEYS as usize) {
            let numbers = first..self.options.keys.min(first + BATCH_KEYS);
            let pairs = Vec::from_iter(numbers.map(|it| (self.key(it), self.value(it))));
            self.database.raw().put_many(pairs).await?;
        }
        Ok(())
    }

    async fn measure(self: &Arc<Self>, operation: Operation) -> Result<Figures, Error> {
        let start = Instant::now() + self.options.warmup;
        let mut clients = JoinSet::new();
        for client in 0..self.options.clients {
            clients.spawn(self.clone().run_client(operation, client, start));
        }
        let mut latencies_us = histogram();
        while let Some(ended) = clients.join_next().await {
            latencies_us += ended.expect("no client panics")?;
        }
        let quantile = |share| Duration::from_micros(latencies_us.value_at_quantile(share));
        let rate = latencies_us.len() as f64 / start.elapsed().as_secs_f64();
        Ok(Figures { rate, p50: quantile(0.5), p99: quantile(0.99) })
    }

    /// Returns the latencies of the requests that have ended after `start`, in microseconds.
    async fn run_client(
        self: Arc<Self>,
        operation: Operation,
        mut number: u64,
        start: Instant,
    ) -> Result<Histogram<u64>, Error> {
        let Options { keys, clients, time, .. } = self.options;
        let mut latencies_us = histogram();
        let mut began = Instant::now();
        while began < start + time || latencies_us.is_empty() {
            let key = self.key(number % keys * STRIDE % keys);
            match operation {
                Operation::Put => self.database.raw().put(key, self.value(number)).await?,
                Operation::Get => {
                    self.database.raw().get(&key).await?.ok_or(Error::MissingKey(key))?;
                }
            }
            let ended = Instant::now();
            if ended >= start {
                latencies_us += (ended - began).as_micros() as u64;
            }
            began = ended;
            number += clients;
        }
        Ok(latencies_us)
    }
}

/// A histogram with two significant digits, which grows as needed.
fn histogram() -> Histogram<u64> {
    Histogram::new(2).expect("two digits are valid")
}
