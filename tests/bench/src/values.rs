//! The cases `values` and `etcd-values`: a fixed amount of work with values of a chosen size, on a
//! new cluster. Besides the rate, they count how often each byte is [written](crate::written).

use std::time::Instant;

use bytes::Bytes;
use client::core::backoff::Jitter as SeededRng;
use futures::{StreamExt, TryStreamExt, stream};

use crate::args::Args;
use crate::driver::{Driver, Drivers, Listing};
use crate::error::{Error, Result};
use crate::scenario::{Measurement, Metric, ValueTask};
use crate::server::Server;
use crate::workload::Keys;
use crate::written::Written;

/// There are fewer clients if their values together would be larger than this.
const BYTES_IN_FLIGHT_MAX: usize = 800 << 10;
/// Values are cut from a pool that is much larger than the window of any compression.
const POOL_BYTES: usize = 32 << 20;
const LISTINGS: u32 = 5;

struct Workload<'a> {
    drivers: &'a Drivers,
    clients: usize,
    keys: Keys,
    pool: Bytes,
}

pub(crate) async fn measure(
    task: ValueTask,
    clients_max: usize,
    drivers: &Drivers,
    server: &Server,
    args: &Args,
) -> Result<Measurement> {
    let value_bytes = args.value_bytes as usize;
    let count = (u64::from(args.values_mb) * 1_000_000).div_ceil(value_bytes as u64);
    let workload = Workload {
        drivers,
        clients: (BYTES_IN_FLIGHT_MAX / value_bytes).clamp(1, clients_max),
        keys: Keys { value_bytes, ..Keys::spread(count) },
        pool: pool(args.compressible),
    };
    if task != ValueTask::Insert {
        workload.rate(ValueTask::Insert).await?;
    }
    let before = Written::when_quiet(server).await?;
    let mut measured = Measurement::of([(Metric::Rate, workload.rate(task).await?)]);
    if matches!(task, ValueTask::Insert | ValueTask::Update) {
        let after = Written::when_quiet(server).await?;
        let written = after.per_byte_since(&before, count as f64 * value_bytes as f64);
        measured.figures.insert(Metric::Written, written.device);
        measured.write_causes = written.causes();
    }
    Ok(measured)
}

/// Of each hundred bytes, the first `compressible` are the same, and the others are random.
fn pool(compressible: u8) -> Bytes {
    let mut rng = SeededRng::new(0);
    let is_constant = |at| at % 100 < usize::from(compressible);
    (0..POOL_BYTES).map(|at| if is_constant(at) { b'.' } else { rng.next_u64() as u8 }).collect()
}

impl Workload<'_> {
    /// Does a task for all keys, and returns the keys per second.
    async fn rate(&self, task: ValueTask) -> Result<f64> {
        match task {
            ValueTask::Insert => self.each_key(Self::insert).await,
            ValueTask::Update => self.each_key(Self::update).await,
            ValueTask::Get => self.each_key(Self::get).await,
            ValueTask::List(listing) => self.list(listing).await,
        }
    }

    async fn each_key(&self, request: impl AsyncFn(&Self, u64) -> Result) -> Result<f64> {
        let began = Instant::now();
        let requests = stream::iter(0..self.keys.count).map(|number| request(self, number));
        requests.buffer_unordered(self.clients).try_collect::<()>().await?;
        Ok(self.keys.count as f64 / began.elapsed().as_secs_f64())
    }

    fn driver(&self, number: u64) -> &dyn Driver {
        &*self.drivers[number as usize % self.drivers.len()]
    }

    fn value(&self, number: u64) -> Bytes {
        let bytes = self.keys.value_bytes;
        let start = number as usize % (POOL_BYTES / bytes) * bytes;
        self.pool.slice(start..start + bytes)
    }

    async fn insert(&self, number: u64) -> Result {
        self.driver(number).create(self.keys.scattered_key(number), self.value(number)).await
    }

    async fn update(&self, number: u64) -> Result {
        self.driver(number).update(vec![self.keys.scattered_key(number)], inverted).await
    }

    async fn get(&self, number: u64) -> Result {
        let found = self.driver(number).get(self.keys.scattered_key(number)).await?;
        if found != Some(self.value(number)) {
            return Err(Error::WrongData("a key does not have its value".to_owned()));
        }
        Ok(())
    }

    /// A write precedes each listing, so that none can repeat the answer of the one before.
    async fn list(&self, listing: Listing) -> Result<f64> {
        let expected = self.keys.count;
        let mut seconds = 0.0;
        for _ in 0..LISTINGS {
            self.update(0).await?;
            let began = Instant::now();
            let found = self.driver(0).list_all(listing).await?;
            seconds += began.elapsed().as_secs_f64();
            if found != expected {
                return Err(Error::WrongData(format!("a list has {found} keys, not {expected}")));
            }
        }
        Ok(expected as f64 * f64::from(LISTINGS) / seconds)
    }
}

/// A value that is as compressible as the old one, and shares nothing with it.
fn inverted(old: Option<&Bytes>) -> Result<Bytes> {
    let old = old.ok_or_else(|| Error::WrongData("a key is missing".to_owned()))?;
    Ok(old.iter().map(|byte| !byte).collect())
}
