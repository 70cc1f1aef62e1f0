//! The closed-loop load generator: each client sends its next request after the last response.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use client::core::backoff::Jitter as SeededRng;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::driver::{Driver, Drivers};
use crate::error::{Error, Result, failed};
use crate::scenario::{Figures, Metric};
use crate::workload::{Keys, Op};

/// Delay after a failed request.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A longer time without a success counts as an interruption of the service.
pub(crate) const INTERRUPTION: Duration = Duration::from_millis(200);

/// Counts from the start of a load to its end.
#[derive(Clone, Default)]
pub(crate) struct Totals {
    pub(crate) successes: u64,
    pub(crate) failures: u64,
    pub(crate) last_failure: String,
    /// Whole seconds between two successes.
    pub(crate) stalled_seconds: u64,
    /// Times longer than [`INTERRUPTION`] between two successes.
    pub(crate) interruptions: u32,
}

/// Collects the outcomes of requests, in consecutive windows of time.
pub(crate) struct Recorder {
    window_start: Instant,
    latencies_ns: Histogram<u64>,
    longest_gap: Duration,
    last_success: Instant,
    totals: Totals,
    wrong_data: Option<String>,
    is_stopped: bool,
}

impl Recorder {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            window_start: now,
            latencies_ns: Histogram::new(3).expect("three digits are valid"),
            longest_gap: Duration::ZERO,
            last_success: now,
            totals: Totals::default(),
            wrong_data: None,
            is_stopped: false,
        }
    }

    pub(crate) fn record(&mut self, outcome: &Result, began: Instant, now: Instant) {
        if let Err(error) = outcome {
            self.totals.failures += 1;
            self.totals.last_failure = error.to_string();
            if let Error::WrongData(what) = error {
                self.wrong_data = Some(what.clone());
            }
            return;
        }
        // The histogram grows as needed.
        let _ = self.latencies_ns.record((now - began).as_nanos() as u64);
        self.longest_gap = self.longest_gap(now);
        self.totals.successes += 1;
        self.totals.interruptions += u32::from(now - self.last_success > INTERRUPTION);
        self.totals.stalled_seconds += (now - self.last_success).as_secs();
        self.last_success = now;
    }

    fn longest_gap(&self, now: Instant) -> Duration {
        self.longest_gap.max(now - self.last_success.max(self.window_start))
    }

    pub(crate) fn end_window(&mut self, now: Instant) -> Figures {
        let figures = self.figures(now);
        self.latencies_ns.reset();
        self.window_start = now;
        self.longest_gap = Duration::ZERO;
        figures
    }

    fn figures(&self, now: Instant) -> Figures {
        let rate = self.latencies_ns.len() as f64 / (now - self.window_start).as_secs_f64();
        let gap_ms = self.longest_gap(now).as_secs_f64() * 1e3;
        let mut figures = Figures::from([(Metric::Rate, rate), (Metric::Gap, gap_ms)]);
        if !self.latencies_ns.is_empty() {
            for (metric, quantile) in
                [(Metric::P50, 0.5), (Metric::P99, 0.99), (Metric::P999, 0.999)]
            {
                figures.insert(metric, self.latencies_ns.value_at_quantile(quantile) as f64 / 1e3);
            }
        }
        figures
    }

    pub(crate) fn totals(&self, now: Instant) -> Totals {
        let stalled_seconds = self.totals.stalled_seconds + (now - self.last_success).as_secs();
        Totals { stalled_seconds, ..self.totals.clone() }
    }
}

/// Running clients. They end when it is dropped.
pub(crate) struct Load {
    recorder: Arc<Mutex<Recorder>>,
    clients: JoinSet<()>,
}

impl Load {
    pub(crate) fn start(drivers: &Drivers, op: Op, count: usize, keys: &Keys) -> Self {
        let recorder = Arc::new(Mutex::new(Recorder::new(Instant::now())));
        let mut clients = JoinSet::new();
        for driver in drivers.iter().cycle().take(count) {
            let client = run_client(Arc::clone(driver), op, keys.clone(), Arc::clone(&recorder));
            match driver.blocks() {
                true => clients.spawn_blocking(|| Handle::current().block_on(client)),
                false => clients.spawn(client),
            };
        }
        Self { recorder, clients }
    }

    /// The figures since the last window ended.
    pub(crate) fn end_window(&self) -> Figures {
        self.recorder.lock().end_window(Instant::now())
    }

    pub(crate) async fn end_window_after(&self, time: Duration) -> Figures {
        tokio::time::sleep(time).await;
        self.end_window()
    }

    pub(crate) fn totals(&self) -> Totals {
        self.recorder.lock().totals(Instant::now())
    }

    /// Fails until a request has succeeded.
    pub(crate) fn check_served(&self) -> Result {
        let totals = &self.recorder.lock().totals;
        match totals.successes {
            0 => Err(failed(format!("no request succeeded: {}", totals.last_failure))),
            _ => Ok(()),
        }
    }

    /// Waits for the last responses.
    pub(crate) async fn stop(mut self) -> Result<Totals> {
        self.recorder.lock().is_stopped = true;
        std::mem::take(&mut self.clients).join_all().await;
        if let Some(what) = self.recorder.lock().wrong_data.take() {
            return Err(Error::WrongData(what));
        }
        self.check_served()?;
        Ok(self.recorder.lock().totals(Instant::now()))
    }

    /// Stops, and ends the window. Requests that are pending count for all figures but the rate.
    pub(crate) async fn stop_with_figures(self) -> Result<(Figures, Totals)> {
        let recorder = Arc::clone(&self.recorder);
        let rate = recorder.lock().figures(Instant::now())[&Metric::Rate];
        let totals = self.stop().await?;
        let mut figures = recorder.lock().figures(Instant::now());
        figures.insert(Metric::Rate, rate);
        Ok((figures, totals))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.recorder.lock().is_stopped = true;
    }
}

async fn run_client(driver: Arc<dyn Driver>, op: Op, keys: Keys, recorder: Arc<Mutex<Recorder>>) {
    // No two clients of a run repeat the same keys, which would be in the caches.
    static NEXT_SEED: AtomicU64 = AtomicU64::new(1);
    let mut rng = SeededRng::new(NEXT_SEED.fetch_add(1, Ordering::Relaxed));
    loop {
        let began = Instant::now();
        let outcome = op.run(&*driver, &keys, &mut rng).await;
        {
            let mut recorder = recorder.lock();
            recorder.record(&outcome, began, Instant::now());
            if recorder.is_stopped {
                return;
            }
        }
        if outcome.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
