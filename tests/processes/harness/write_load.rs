//! Concurrent writers that record which writes were acknowledged, and the verification that the
//! cluster has kept them.
//!
//! The keys are distributed over the whole key space, so that every region has some. Every second
//! writer puts without a session; appends always use one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::{Class, Client, WriteMode};

use super::random::SeededRng;
use super::{Cluster, DEADLINE, wait_for_async};

/// Adds a pseudo-random prefix, so that the keys spread over all regions.
fn spread(name: &str) -> String {
    let seed = name.bytes().fold(0, |sum: u64, byte| sum.wrapping_mul(131) + u64::from(byte));
    format!("{:08x}/{name}", SeededRng::new(seed).next_u64() >> 32)
}

/// The outcome of the writes of one writer.
#[derive(Default)]
struct WriterLog {
    /// Acknowledged keys and values. Each key is written once.
    written: BTreeMap<String, String>,
    /// One key is overwritten with increasing numbers: the last number acknowledged, and the last
    /// one tried.
    counter: (u64, u64),
    /// Appends to another key: those acknowledged, and those with unknown outcome.
    appended: (u64, u64),
    /// The errors of all failed writes.
    errors: Vec<String>,
}

impl std::fmt::Debug for WriterLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let WriterLog { written, counter, appended, errors } = self;
        let written = written.len();
        let errors = errors.len();
        write!(f, "{written} written, counter {counter:?}, appended {appended:?}, {errors} errors")
    }
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    acknowledged: AtomicU64,
}

/// Running writers.
pub(crate) struct WriteLoad {
    shared: Arc<Shared>,
    writers: Vec<tokio::task::JoinHandle<WriterLog>>,
}

/// The acknowledged writes of all writers.
pub(crate) struct AcknowledgedWrites(Vec<WriterLog>);

impl WriteLoad {
    /// Starts writers whose values have at least `value_bytes` bytes.
    pub(crate) fn start(client: &Client, writers: u64, value_bytes: usize) -> WriteLoad {
        let shared = Arc::new(Shared::default());
        let writer = |number| {
            let client = client.clone();
            let shared = Arc::clone(&shared);
            tokio::spawn(write(number, value_bytes, client, shared))
        };
        let writers = (0..writers).map(writer).collect();
        WriteLoad { shared, writers }
    }

    /// The number of acknowledged writes so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until `count` further writes are acknowledged. Panics after a timeout.
    pub(crate) async fn wait_for_writes(&self, count: u64, cluster: &Cluster, what: &str) {
        let goal = self.acknowledged() + count;
        let reached = async || (self.acknowledged() >= goal).then_some(());
        let waiting = wait_for_async(what, reached);
        if tokio::time::timeout(DEADLINE - Duration::from_secs(5), waiting).await.is_err() {
            panic!("{what}: no progress\n{}", cluster.logs());
        }
    }

    pub(crate) async fn stop(self) -> AcknowledgedWrites {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut logs = Vec::new();
        for writer in self.writers {
            logs.push(writer.await.expect("the writer ends"));
        }
        AcknowledgedWrites(logs)
    }
}

async fn write(writer: u64, value_bytes: usize, client: Client, shared: Arc<Shared>) -> WriterLog {
    let mut log = WriterLog::default();
    let client = if is_plain(writer) { client.with_write_mode(WriteMode::Plain) } else { client };
    let counter = spread(&format!("c{writer}"));
    let appended = spread(&format!("a{writer}"));
    let acknowledge = || shared.acknowledged.fetch_add(1, Ordering::Relaxed);
    for round in 1.. {
        if shared.stop.load(Ordering::Relaxed) {
            break;
        }
        let key = spread(&format!("w{writer}/{round}"));
        let mut value = format!("value {round} of {writer} ");
        value.extend(std::iter::repeat_n('.', value_bytes.saturating_sub(value.len())));
        match client.put(key.clone(), value.clone()).await {
            Ok(()) => {
                log.written.insert(key, value);
                acknowledge();
            }
            Err(error) => log.errors.push(error.to_string()),
        }
        log.counter.1 = round;
        match client.put(counter.clone(), round.to_string()).await {
            Ok(()) => {
                log.counter.0 = round;
                acknowledge();
            }
            Err(error) => log.errors.push(error.to_string()),
        }
        match client.append(appended.clone(), "x").await {
            Ok(_) => {
                log.appended.0 += 1;
                acknowledge();
            }
            Err(error) => {
                log.appended.1 += u64::from(error.class() == Class::Undetermined);
                log.errors.push(error.to_string());
            }
        }
    }
    log
}

/// Whether the writer puts without a session. A failed put may then be applied after a later one,
/// so the value of its counter key cannot be checked.
fn is_plain(writer: u64) -> bool {
    writer % 2 == 1
}

impl AcknowledgedWrites {
    /// The number of different keys.
    pub(crate) fn keys(&self) -> u64 {
        self.0.iter().map(|log| log.written.len() as u64).sum()
    }

    /// The errors of all failed writes.
    pub(crate) fn errors(&self) -> Vec<&str> {
        self.0.iter().flat_map(|log| &log.errors).map(String::as_str).collect()
    }

    /// Reads everything. Panics if an acknowledged write is missing, or was applied twice.
    pub(crate) async fn verify(&self, client: &Client, cluster: &Cluster) {
        for (writer, log) in (0..).zip(&self.0) {
            verify(client, writer, log, cluster).await;
        }
    }
}

async fn verify(client: &Client, writer: u64, log: &WriterLog, cluster: &Cluster) {
    let keys: Vec<Bytes> = log.written.keys().map(|key| Bytes::from(key.clone())).collect();
    for chunk in keys.chunks(500) {
        let found: BTreeMap<Bytes, Bytes> =
            client.batch_get(chunk.to_vec()).await.expect("reads work").into_iter().collect();
        for key in chunk {
            let text = std::str::from_utf8(key).expect("UTF-8");
            let expected = log.written[text].as_bytes();
            let value = found.get(key).map(|value| &value[..]);
            assert!(value == Some(expected), "{text} was acknowledged\n{}", cluster.logs());
        }
    }
    let (acknowledged, tried) = log.counter;
    let counter = client.get(spread(&format!("c{writer}"))).await.expect("reads work");
    let counter: u64 = counter
        .map_or(0, |text| std::str::from_utf8(&text).expect("UTF-8").parse().expect("a number"));
    assert!(
        is_plain(writer) || (acknowledged..=tried).contains(&counter),
        "writer {writer}: counter {counter} of {log:?}\n{}",
        cluster.logs()
    );
    let (acknowledged, unknown) = log.appended;
    let length = client.get(spread(&format!("a{writer}"))).await.expect("reads work");
    let length = length.map_or(0, |value| value.len() as u64);
    assert!(
        (acknowledged..=acknowledged + unknown).contains(&length),
        "writer {writer}: {acknowledged} appends acknowledged, {unknown} unknown, {length} \
         applied\n{}",
        cluster.logs()
    );
}
