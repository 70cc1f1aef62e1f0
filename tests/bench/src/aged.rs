//! The procedure of the case `aged`: one workload on a new server, in ten parts of equal work.
//!
//! The server is one store, or one member of etcd that compacts its history as soon as the store
//! collects old versions, and is not defragmented. A *bystander* reads an unrelated key meanwhile.
//! A read that was due during a slow one counts with the time that it would have waited.
//!
//! The *rate* is that of the last tenth of the run, relative to the first tenth. The bystander's
//! 99th percentile in the rest of the run is compared with that in the first tenth.

use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use tokio::time::{MissedTickBehavior, sleep, timeout};

use crate::aged_workload::{AgedClient, TTL, Workload};
use crate::args::Args;
use crate::cluster::{CALL_TIMEOUT, retry};
use crate::error::{Error, Result, failed, note};
use crate::report::short;
use crate::scenario::{Measurement, Metric, Scenario, System, VERSION_LIFE};
use crate::server::{Access, Server};

/// Longest wait for disk space to be given back.
const DISK_WAIT: Duration = Duration::from_secs(120);
const READ_INTERVAL: Duration = Duration::from_millis(2);
const MIB: f64 = (1 << 20) as f64;

/// The figures of a tenth of the run.
struct Tenth {
    end: Instant,
    rows_per_second: f64,
    steps: Latencies,
}

/// A failed request or a timeout ends only this measurement, which then has no figures.
pub(crate) async fn measure(
    scenario: Scenario,
    workload: Workload,
    server: &Server,
    args: &Args,
) -> Result<Measurement> {
    match run(scenario, workload, server, args).await {
        Err(error) if !matches!(error, Error::WrongData(_)) => {
            note(&format!("{:?} {workload:?} has no result: {error}", scenario.system));
            Ok(Measurement { failures: 1, last_failure: error.to_string(), ..Default::default() })
        }
        outcome => outcome,
    }
}

async fn run(
    Scenario { system, clients, .. }: Scenario,
    workload: Workload,
    server: &Server,
    args: &Args,
) -> Result<Measurement> {
    if let Ok(cluster) = server.cluster() {
        cluster.configure("gc_life_ms", VERSION_LIFE.as_millis() as u64).await?;
    }
    let driver = server.access.connect(system).await?;
    let clients = AgedClient::all(&*driver, workload, clients as u64, args);
    try_join_all(clients.iter().map(AgedClient::prepare)).await?;
    let bystander = Bystander::start(server.access.clone(), system).await;
    let name = format!("{system:?} {workload:?}");
    let started = Instant::now();
    let too_slow = |_| failed(format!("the load took longer than {:?}", args.aged_timeout));
    let tenths =
        timeout(args.aged_timeout, run_tenths(&name, &clients)).await.map_err(too_slow)??;
    let first = &tenths[0];
    let last = &tenths[9];
    let [fresh, aged] = split_reads(&bystander.stop().await?, first.end);

    // Nothing is read during the wait, because a read may cause a compaction.
    let live = clients.iter().map(AgedClient::live_bytes).sum::<u64>() as f64;
    let allowed = 1.5 * live + 64.0 * MIB;
    let wait = DISK_WAIT.mul_f64(args.aged_scale.min(1.0));
    let mut disk = server.disk_bytes()? as f64;
    while disk > allowed && last.end.elapsed() < wait {
        sleep(Duration::from_millis(250)).await;
        disk = server.disk_bytes()? as f64;
    }
    let waited = last.end.elapsed();
    let peak = server.peak_memory_bytes();
    // etcd returns expired keys until it has deleted them.
    let patience = if workload == Workload::Cache { TTL + CALL_TIMEOUT } else { Duration::ZERO };
    for client in &clients {
        retry(patience, async || client.check_end().await).await?;
    }

    let written = 10 * clients.iter().map(|c| c.rows_per_tenth() * c.row_bytes()).sum::<u64>();
    let slowest = tenths.iter().map(|tenth| tenth.rows_per_second).fold(f64::NAN, f64::min);
    let longest_step = tenths.iter().map(|tenth| tenth.steps.ms(1.0)).fold(f64::NAN, f64::max);
    let cells: [&[f64]; 8] = [
        &[written as f64 / MIB, (last.end - started).as_secs_f64()],
        &[first.rows_per_second, last.rows_per_second, slowest],
        &[first.steps.ms(0.99), last.steps.ms(0.99)],
        &[longest_step],
        &[fresh.ms(0.99), aged.ms(0.99), fresh.ms(1.0).max(aged.ms(1.0))],
        &[peak / MIB],
        &[disk / MIB, live / MIB],
        &[waited.as_secs_f64()],
    ];
    let join = |cell: &[f64]| cell.iter().copied().map(short).collect::<Vec<_>>().join(" / ");
    let figures = [
        (Metric::Linearity, last.rows_per_second / first.rows_per_second),
        (Metric::Bystander, aged.ms(0.99) / fresh.ms(0.99)),
        (Metric::BudgetUse, peak / args.memory_bytes() as f64),
        (Metric::DiskUse, disk / allowed),
    ];
    Ok(Measurement { aged_cells: cells.map(join).into(), ..Measurement::of(figures) })
}

async fn run_tenths(name: &str, clients: &[AgedClient<'_>]) -> Result<Vec<Tenth>> {
    let rows = clients.iter().map(AgedClient::rows_per_tenth).sum::<u64>() as f64;
    let mut tenths = Vec::new();
    for tenth in 0..10 {
        let began = Instant::now();
        let mut steps = Latencies::new();
        let durations = try_join_all(clients.iter().map(|client| client.run_tenth(tenth))).await?;
        let end = Instant::now();
        let rows_per_second = rows / began.elapsed().as_secs_f64();
        durations.iter().flatten().for_each(|step| steps.record(*step, Duration::ZERO));
        let rate = short(rows_per_second);
        let p99 = short(steps.ms(0.99));
        note(&format!("{name}: tenth {}: {rate} rows/s, p99 {p99} ms", tenth + 1));
        tenths.push(Tenth { end, rows_per_second, steps });
    }
    Ok(tenths)
}

struct Latencies(Histogram<u64>);

impl Latencies {
    fn new() -> Self {
        Self(Histogram::new(3).expect("three digits are valid"))
    }

    /// Unless `interval` is zero, also records the requests that were due during this one.
    fn record(&mut self, latency: Duration, interval: Duration) {
        // The histogram grows as needed.
        let _ = self.0.record_correct(latency.as_micros() as u64, interval.as_micros() as u64);
    }

    fn ms(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e3
    }
}

/// The start and the duration of each read of the bystander.
type Reads = Vec<(Instant, Duration)>;

/// The reads that ended before `time`, and the others.
fn split_reads(reads: &Reads, time: Instant) -> [Latencies; 2] {
    let mut parts = [Latencies::new(), Latencies::new()];
    for &(began, latency) in reads {
        parts[usize::from(began + latency > time)].record(latency, READ_INTERVAL);
    }
    parts
}

/// Reads an unrelated key at short intervals until it is dropped. It has a thread and a connection
/// of its own, so that it waits only for the server.
struct Bystander {
    running: mpsc::Sender<()>,
    reads: oneshot::Receiver<Result<Reads>>,
}

impl Bystander {
    /// Returns once it has written its key.
    async fn start(access: Access, system: System) -> Self {
        let (running, is_running) = mpsc::channel();
        let (ready, is_ready) = oneshot::channel();
        let (done, reads) = oneshot::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let read = Box::pin(Self::read(access, system, ready, is_running));
            done.send(runtime.map_err(Error::from).and_then(|runtime| runtime.block_on(read)))
        });
        // If the thread has failed before it was ready, `stop` returns its error.
        let _ = is_ready.await;
        Self { running, reads }
    }

    async fn read(
        access: Access,
        system: System,
        ready: oneshot::Sender<()>,
        is_running: mpsc::Receiver<()>,
    ) -> Result<Reads> {
        let key = Bytes::from("unrelated");
        let value = Bytes::from("value");
        let driver = access.connect(system).await?;
        driver.put(key.clone(), value.clone()).await?;
        let _ = ready.send(());
        let mut reads = Reads::new();
        let mut ticks = tokio::time::interval(READ_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while is_running.try_recv() == Err(TryRecvError::Empty) {
            ticks.tick().await;
            let began = Instant::now();
            if driver.get(key.clone()).await?.as_ref() != Some(&value) {
                return Err(Error::WrongData(format!("the key {key:?} has changed")));
            }
            reads.push((began, began.elapsed()));
        }
        Ok(reads)
    }

    /// Waits for the last response.
    async fn stop(self) -> Result<Reads> {
        drop(self.running);
        self.reads.await.map_err(failed)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_stall_among_many_fast_reads_raises_the_p99() {
        let zero = Instant::now();
        let fast = Duration::from_micros(100);
        let mut reads: Reads = (0..5_000).map(|n| (zero + n * READ_INTERVAL, fast)).collect();
        // The stall begins in the first tenth, but must not raise the p99 of that tenth.
        reads.push((zero + Duration::from_millis(999), Duration::from_secs(1)));
        let [fresh, aged] = split_reads(&reads, zero + Duration::from_secs(1));
        assert_eq!(fresh.ms(1.0), 0.1);
        assert!(aged.ms(0.99) > 800.0, "{}", aged.ms(0.99));
    }
}
