//! Keys, values and operations, the same for all systems. Every response is checked here.

use std::ops::Range;
use std::sync::LazyLock;

use bytes::Bytes;
use client::core::backoff::Jitter as SeededRng;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::driver::{Driver, SCAN_ROWS};
use crate::error::{Error::WrongData, Result};

pub(crate) const VALUE_BYTES: usize = 256;
/// About the size of a pod in Kubernetes.
pub(crate) const LARGE_VALUE_BYTES: usize = 4096;
/// The number of pairs that [`Op::Batch`] writes.
pub(crate) const BATCH_PAIRS: u32 = 64;

/// One of 64 values. Half of the bytes of each are random.
pub(crate) fn value(number: u64) -> Bytes {
    static VALUES: LazyLock<[Vec<u8>; 64]> = LazyLock::new(|| {
        let mut rng = SeededRng::new(0);
        let mut byte = |at| if at < VALUE_BYTES / 2 { rng.next_u64() as u8 } else { b'.' };
        std::array::from_fn(|_| (0..VALUE_BYTES).map(&mut byte).collect())
    });
    Bytes::from_static(&VALUES[number as usize % VALUES.len()])
}

/// A large value, cut from 16 MiB so that neighbours hardly ever share bytes. Half of its bytes are
/// random.
fn large_value(number: u64) -> Bytes {
    static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut rng = SeededRng::new(0);
        let byte =
            |at| if at % VALUE_BYTES < VALUE_BYTES / 2 { rng.next_u64() as u8 } else { b'.' };
        (0..16 << 20).map(byte).collect()
    });
    let start = number as usize % (POOL.len() / LARGE_VALUE_BYTES) * LARGE_VALUE_BYTES;
    Bytes::from_static(&POOL[start..start + LARGE_VALUE_BYTES])
}

/// Numbered keys, which sort by their number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Keys {
    /// Without a prefix, the first bytes of the keys are evenly distributed.
    pub(crate) prefix: Option<String>,
    pub(crate) count: u64,
    /// An [`Op`] needs [`VALUE_BYTES`] or [`LARGE_VALUE_BYTES`].
    pub(crate) value_bytes: usize,
}

impl Keys {
    pub(crate) fn spread(count: u64) -> Self {
        Self { prefix: None, count, value_bytes: VALUE_BYTES }
    }

    fn value(&self, number: u64) -> Bytes {
        if self.value_bytes == VALUE_BYTES { value(number) } else { large_value(number) }
    }

    pub(crate) fn key(&self, number: u64) -> Bytes {
        Bytes::from(match &self.prefix {
            Some(prefix) => format!("{prefix}{number:010}"),
            None => {
                format!("{:08x}{number:08}", (u128::from(number) << 32) / u128::from(self.count))
            }
        })
    }

    /// The numbers below `count` give each key once, and spread keys in scattered order.
    pub(crate) fn scattered_key(&self, number: u64) -> Bytes {
        // A prime above the number of spread keys, so that multiplying by it permutes them.
        let stride = if self.prefix.is_some() { 1 } else { 2_654_435_761 };
        self.key(number * stride % self.count)
    }

    /// The key in the middle of each of `parts` equal ranges.
    pub(crate) fn one_per_part(&self, parts: u64) -> Vec<Bytes> {
        (0..parts).map(|part| self.key((2 * part + 1) * self.count / (2 * parts))).collect()
    }

    /// Writes a part of the keys. `0..count` writes each once, spread keys in scattered order.
    pub(crate) async fn fill(
        &self,
        driver: &dyn Driver,
        part: Range<u64>,
        writers: usize,
    ) -> Result {
        const RETRIES: u32 = 5;
        // etcd keeps up to 15,000 requests in memory, so large ones would exceed its limit.
        let pairs: u64 = if self.value_bytes == VALUE_BYTES { 512 } else { 4 };
        let write = async |first: u64| {
            // RocksDB alone never yields, and a signal must still be seen.
            tokio::task::yield_now().await;
            let numbers = first..part.end.min(first + pairs);
            let pair = |number| (self.scattered_key(number), self.value(number));
            let attempt = || driver.write(numbers.clone().map(pair).collect());
            // The client does not repeat a write without a session if its outcome is unknown.
            for _ in 0..RETRIES {
                if attempt().await.is_ok() {
                    return Ok(());
                }
            }
            attempt().await
        };
        let batches = stream::iter(part.clone().step_by(pairs as usize));
        batches.map(&write).buffer_unordered(writers).try_collect().await
    }
}

/// The operation that a client repeats, on random keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Op {
    Put,
    Get,
    Scan,
    Batch,
    /// A transaction that writes one existing key.
    Overwrite,
    /// Writes four keys that are far apart.
    PutInRegions,
    Increment,
    /// Reads two keys; in three of ten cases also writes them.
    ReadOrWritePair,
    /// Scans keys that have this number of versions.
    ScanVersions(u32),
}

impl Op {
    pub(crate) async fn run(self, driver: &dyn Driver, keys: &Keys, rng: &mut SeededRng) -> Result {
        let number = rng.next_u64() % keys.count;
        let random = rng.next_u64();
        let key = |offset: u64| keys.key((number + offset) % keys.count);
        match self {
            Self::Put => driver.put(key(0), keys.value(random)).await,
            Self::Overwrite => driver.overwrite(key(0), value(random)).await,
            Self::Get => check_value(driver.get(key(0)).await?.as_ref(), keys.value_bytes),
            Self::Scan | Self::ScanVersions(_) => {
                let first = random % (keys.count - SCAN_ROWS);
                let rows = driver.scan(keys.key(first), keys.key(first + SCAN_ROWS)).await?;
                check("rows", rows, SCAN_ROWS as usize)
            }
            Self::Batch => {
                let pair = |_| (key(rng.next_u64() % keys.count), value(rng.next_u64()));
                driver.write((0..BATCH_PAIRS).map(pair).collect()).await
            }
            Self::PutInRegions => {
                let pair = |part| (key(part * keys.count / 4), value(random));
                driver.write((0..4).map(pair).collect()).await
            }
            Self::Increment => {
                driver.update(vec![key(0)], |old| Ok((count(old)? + 1).to_string().into())).await
            }
            Self::ReadOrWritePair => {
                let mut pair = vec![key(0), key(1 + random % (keys.count - 1))];
                // Locks that are taken in order cause no deadlock.
                pair.sort();
                if rng.next_u64() % 10 < 3 {
                    return driver
                        .update(pair, |old| check_value(old, VALUE_BYTES).map(|()| value(0)))
                        .await;
                }
                check("keys", driver.read(pair).await?.len(), 2)
            }
        }
    }
}

/// The value of a counter; zero if it does not exist.
pub(crate) fn count(value: Option<&Bytes>) -> Result<u64> {
    let number = value.map_or(Ok(0), |value| String::from_utf8_lossy(value).parse());
    number.map_err(|_| WrongData("the value of a counter is not a number".to_owned()))
}

fn check_value(value: Option<&Bytes>, bytes: usize) -> Result {
    check("bytes", value.ok_or_else(|| WrongData("a key is missing".to_owned()))?.len(), bytes)
}

fn check(unit: &str, found: usize, expected: usize) -> Result {
    if found == expected {
        return Ok(());
    }
    Err(WrongData(format!("a read returned {found} {unit}, not {expected}")))
}
