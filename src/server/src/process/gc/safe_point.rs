//! Advances the safe point: resolves old locks in the whole cluster, through the client library.
//! The same client destroys ranges in all regions, and serves raw ranges over several.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, KeyRange, ResolveLocksOptions, ResolveLocksReport, Settings, StuckLock};
use futures::future::BoxFuture;
use proto::flotillapb::gc_request::Change;
use proto::flotillapb::{GcProgress, HistoryRequest, Registrations};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OnceCell};
use txn::TimeStamp;
use txn::gc::SafePointAdvancer;
use txn::gc::safe_point::{AdvanceStep, GcStatus, LockPage};

use super::GcWorker;
use crate::gc_failures::GcJob;
use crate::kv::handlers::{ClusterFuture, ClusterOperations};
use crate::scheduler_client::SchedulerClient;

/// Pause between two batches of locks, to limit the load.
const PAGE_PAUSE: Duration = Duration::from_millis(1);

/// The progress of one pass over the locks of the cluster.
#[derive(Default)]
pub(super) struct Round {
    /// The first key of the latest page. A failure is reported with it.
    page_start: Bytes,
    /// The start timestamp of the oldest transaction whose locks cannot be resolved.
    oldest_stuck: Option<u64>,
}

impl GcWorker {
    /// Resolves old locks in all keys of the cluster, until something fails, and reports the
    /// progress.
    pub(super) async fn resolve_old_locks(
        &self,
        scheduler: &SchedulerClient,
        advancer: &mut SafePointAdvancer,
        round: &mut Round,
        status: &GcStatus,
    ) {
        let mut next_step = advancer.start_round(status);
        while let Some(step) = next_step.take() {
            let outcome = match step {
                AdvanceStep::FindLocks { up_to } => {
                    *round = Round::default();
                    let ranges = self.cluster_client.ranges_with_locks(up_to).await;
                    ranges
                        .map(|ranges| advancer.on_ranges_found(ranges))
                        .map_err(|error| error.to_string())
                }
                AdvanceStep::Resolve(page) => self.resolve_page(page, advancer, round).await,
                AdvanceStep::Report { resolved, held_by } => {
                    // The report is the last step of a round.
                    self.report(scheduler, resolved, held_by, round.oldest_stuck)
                        .await
                        .map(|()| None)
                }
            };
            match outcome {
                Ok(following) => next_step = following,
                Err(reason) => return self.on_round_failed(round, &reason),
            }
        }
        self.collector.failures().forget(GcJob::ResolveLocks);
    }

    /// Resolves one page of locks, and returns the step that follows.
    async fn resolve_page(
        &self,
        page: LockPage,
        advancer: &mut SafePointAdvancer,
        round: &mut Round,
    ) -> Result<Option<AdvanceStep>, String> {
        round.page_start = page.from.clone();
        let (report, stuck_lock) =
            self.cluster_client.resolve(page).await.map_err(|error| error.to_string())?;
        self.collector.counters().gc_locks.add(report.locks as u64);
        if let Some(lock) = stuck_lock {
            slog::warn!(self.log, "a lock cannot be resolved and is left alone";
                "key" => lock.key.escape_ascii().to_string(),
                "transaction" => lock.start_ts, "reason" => lock.error.to_string());
            if round.oldest_stuck.is_none_or(|oldest| lock.start_ts < oldest) {
                round.oldest_stuck = Some(lock.start_ts);
            }
        }
        tokio::time::sleep(PAGE_PAUSE).await;
        Ok(advancer.on_page_resolved(report.rest, report.alive.map(TimeStamp::new)))
    }

    fn on_round_failed(&self, round: &Round, reason: &str) {
        slog::info!(self.log, "cannot advance the safe point, a later round retries";
            "reason" => reason);
        let reason = format!("old locks cannot be resolved, so the safe point stays: {reason}");
        self.collector.failures().on_failure(GcJob::ResolveLocks, round.page_start.clone(), reason);
    }

    async fn report(
        &self,
        scheduler: &SchedulerClient,
        resolved: TimeStamp,
        held_by: Option<TimeStamp>,
        stuck: Option<u64>,
    ) -> Result<(), String> {
        let held_by = held_by.map_or(0, TimeStamp::get);
        let resolved = resolved.get();
        let stuck = stuck.unwrap_or_default();
        let progress = GcProgress { resolved, held_by, at_ms: 0, stuck };
        let response = scheduler.gc(Change::Progress(progress)).await;
        let response = response.map_err(|error| error.to_string())?;
        slog::info!(self.log, "old locks are resolved, the safe point advances";
            "safe_point" => response.safe_point, "held_by" => held_by);
        Ok(())
    }
}

/// A client of the own cluster, connected at its first use.
pub(crate) struct ClusterClient {
    scheduler: Arc<SchedulerClient>,
    cluster_id: u64,
    client: OnceCell<Client>,
    runtime: Handle,
    /// Destroys one range at a time: clients that time out send the same range again.
    destroying: Mutex<()>,
}

impl ClusterClient {
    /// Must be called within a runtime.
    pub(super) fn new(scheduler: Arc<SchedulerClient>, cluster_id: u64) -> ClusterClient {
        ClusterClient {
            scheduler,
            cluster_id,
            client: OnceCell::new(),
            runtime: Handle::current(),
            destroying: Mutex::default(),
        }
    }

    async fn connect(&self) -> client::Result<Client> {
        let addresses = self.scheduler.members.addresses();
        let security = &self.scheduler.security;
        let client = Client::connect_with(&addresses, Settings::default(), security).await?;
        if client.cluster_id() != self.cluster_id {
            let reason = "the scheduler serves another cluster";
            return Err(client::Error::Unreachable(reason.to_owned()));
        }
        Ok(client)
    }

    pub(crate) async fn client(&self) -> client::Result<&Client> {
        self.client.get_or_try_init(|| self.connect()).await
    }

    async fn ranges_with_locks(&self, up_to: TimeStamp) -> client::Result<Vec<(Bytes, Bytes)>> {
        let mut changed = self.client().await?.changed_ranges(KeyRange::default());
        let ranges = changed.with_locks(up_to.get()).await?;
        Ok(ranges.into_iter().map(|range| (range.start, range.end)).collect())
    }

    async fn resolve(
        &self,
        page: LockPage,
    ) -> client::Result<(ResolveLocksReport, Option<StuckLock>)> {
        let LockPage { from, up_to, end_alive } = page;
        let wanted = ResolveLocksOptions { from, up_to: up_to.get(), end_alive: end_alive.get() };
        self.client().await?.resolve_lock_page(wanted).await
    }
}

impl ClusterOperations for Arc<ClusterClient> {
    fn resolve_locks(&self, from: Bytes, up_to: u64) -> ClusterFuture {
        let cluster = self.clone();
        Box::pin(async move {
            let page = LockPage { from, up_to: up_to.into(), end_alive: TimeStamp::new(0) };
            cluster.resolve(page).await.map(drop).map_err(|error| error.to_string())
        })
    }

    fn resolve_lock(
        &self,
        key: Bytes,
        start_ts: u64,
        reader_ts: Option<u64>,
    ) -> BoxFuture<'static, client::Result<client::LockStatus>> {
        let cluster = self.clone();
        Box::pin(
            async move { cluster.client().await?.resolve_lock(key, start_ts, reader_ts).await },
        )
    }

    fn report_break(&self, request: HistoryRequest) -> ClusterFuture {
        let scheduler = self.scheduler.clone();
        Box::pin(
            async move { scheduler.report_break(request).await.map_err(|error| error.to_string()) },
        )
    }

    fn registrations(&self) -> BoxFuture<'static, Option<Registrations>> {
        let scheduler = self.scheduler.clone();
        Box::pin(async move { scheduler.registrations().await.ok() })
    }

    fn raw_client(&self) -> BoxFuture<'static, client::Result<Client>> {
        let cluster = self.clone();
        Box::pin(async move { cluster.client().await.cloned() })
    }

    fn destroy(&self, start: Bytes, end: Bytes) -> ClusterFuture {
        let cluster = self.clone();
        // The task continues if the caller stops waiting.
        let work = self.runtime.spawn(async move {
            let _guard = cluster.destroying.lock().await;
            cluster.client().await?.destroy_range(start, end).await
        });
        Box::pin(async move {
            let outcome = work.await.map_err(|_| "the store is stopping".to_owned())?;
            outcome.map_err(|error| error.to_string())
        })
    }
}
