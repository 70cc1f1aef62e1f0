//! The procedures of the case `watch`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{KeyRange, ScanOptions};
use futures::{StreamExt, TryStreamExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::CALL_TIMEOUT;
use crate::driver::Changes;
use crate::error::{Error, Result, failed};
use crate::load::Recorder;
use crate::procedure::Run;
use crate::scenario::{Measurement, Metric};
use crate::workload::value;

/// The pause between a delivery and the next commit.
const COMMIT_PAUSE: Duration = Duration::from_millis(2);
/// In this time an idle watch reads twice, and renews its requests to the stores once.
const IDLE_TIME: Duration = Duration::from_secs(20);

impl Run<'_> {
    /// The time from the start of a write until a watch on another connection has delivered it.
    pub(crate) async fn delivery(&self) -> Result<Measurement> {
        let writer = &self.drivers[0];
        let key = self.keys.key(0);
        let range = KeyRange::prefix(key.slice(..key.len() - 1));
        let mut changes = self.drivers[self.drivers.len() - 1].watch(range).await?;
        let started = Instant::now();
        let mut recorder = Recorder::new(Instant::now());
        while started.elapsed() < self.args.warmup + self.args.seconds {
            if started.elapsed() < self.args.warmup {
                recorder.end_window(Instant::now());
            }
            let began = Instant::now();
            let delivered = async {
                let count = timeout(CALL_TIMEOUT, changes.try_next()).await.map_err(failed)??;
                check_count(count.unwrap_or(0), 1).map(|()| Instant::now())
            };
            let ((), at) = tokio::try_join!(writer.put(key.clone(), value(0)), delivered)?;
            recorder.record(&Ok(()), began, at);
            sleep(COMMIT_PAUSE).await;
        }
        Ok(Measurement::of(recorder.end_window(Instant::now())))
    }

    /// The processor time that watches of different keys add to that of an idle cluster.
    pub(crate) async fn idle_watches(&self) -> Result<Measurement> {
        let cores = async || {
            // The regions become idle meanwhile.
            sleep(IDLE_TIME / 4).await;
            let [servers, clients, _] = self.cores_during(IDLE_TIME).await;
            servers + clients
        };
        let before = cores().await;
        let keys = self.keys.one_per_part(self.scenario.clients as u64);
        let mut watches = self.start_watches(keys.into_iter().map(KeyRange::key)).await?;
        let with = cores().await;
        watches.shutdown().await;
        // The work that follows the loading of the keys must not hide that of the watches.
        let without = before.min(cores().await);
        Ok(Measurement::of([(Metric::Cores, (with - without).max(0.0))]))
    }

    /// Steady load while `count` watches get all of its writes.
    pub(crate) async fn watched(&self, count: usize) -> Result<Measurement> {
        let mut watches = self.start_watches(vec![KeyRange::default(); count]).await?;
        let measured = self.steady().await?;
        match watches.try_join_next() {
            Some(ended) => ended.map_err(failed)?.and(Err(failed("a watch has ended"))),
            None => Ok(measured),
        }
    }

    async fn start_watches(
        &self,
        ranges: impl IntoIterator<Item = KeyRange>,
    ) -> Result<JoinSet<Result>> {
        let mut watches = JoinSet::new();
        for range in ranges {
            let changes: Changes = self.drivers[0].watch(range).await?;
            watches.spawn(changes.map(|count| count.map(drop)).try_collect());
        }
        Ok(watches)
    }

    /// Changes per second of a watch from the beginning of the cluster.
    pub(crate) async fn catch_up(&self) -> Result<Measurement> {
        let client = &self.server.cluster()?.client;
        let now = client.timestamp().await?;
        let started = Instant::now();
        let mut count = 0;
        let mut watch = client.watch(KeyRange::default(), 0);
        while watch.cursor() < now {
            count += watch.next().await?.len();
        }
        self.rate_of_all_keys(count, started)
    }

    /// Rows per second of a scan of all keys.
    pub(crate) async fn full_scan(&self) -> Result<Measurement> {
        let client = &self.server.cluster()?.client;
        let snapshot = client.snapshot(client.timestamp().await?);
        let started = Instant::now();
        let mut scanner = snapshot.scan(ScanOptions::range(Bytes::new(), Bytes::new()));
        let mut count = 0;
        while let Some(page) = scanner.next_page().await? {
            count += page.len();
        }
        self.rate_of_all_keys(count, started)
    }

    fn rate_of_all_keys(&self, count: usize, started: Instant) -> Result<Measurement> {
        check_count(count, self.keys.count as usize)?;
        Ok(Measurement::of([(Metric::Rate, count as f64 / started.elapsed().as_secs_f64())]))
    }
}

fn check_count(found: usize, expected: usize) -> Result {
    match found == expected {
        true => Ok(()),
        false => Err(Error::WrongData(format!("{found} changes or rows came, not {expected}"))),
    }
}
