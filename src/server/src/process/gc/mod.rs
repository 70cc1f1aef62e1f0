//! Garbage collection of old versions (MVCC): the threads and calls. [`txn::gc`] decides what to
//! do.
//!
//! Every store asks the scheduler for the state of garbage collection every few seconds, and
//! sooner after an operator's request ([`rounds`]). Then two tasks run independently:
//! - The store that leads the region with the empty key advances the safe point ([`safe_point`]):
//!   it resolves old locks in the whole cluster and reports how far they are resolved.
//! - Every store removes old versions below the safe point from the regions it leads
//!   ([`collector`]).
//!
//! The leader of the region with the empty key is used because there is at most one such region,
//! its leader is alive and connected, and every store can look it up; it runs the deadlock detector
//! too. Leader changes need no handover. For a moment two stores may advance the safe point, which
//! is harmless: every step may be repeated.
//!
//! If the scheduler fails, or a region changes its leader, splits or merges, the running work ends
//! and a later round takes it up again. Only the safe points and the summaries are persisted.

mod collector;
mod rounds;
mod safe_point;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use proto::flotillapb::GcResponse;
use proto::ids::StoreId;
use raftstore::raw_changes::ChangeNotes;
use tokio::sync::watch;
use transport::Identity;
use txn::TimeStamp;
use txn::gc::SafePointAdvancer;
use txn::gc::safe_point::GcStatus;

use self::collector::Collector;
use self::rounds::Rounds;
pub(super) use self::safe_point::ClusterClient;
use self::safe_point::Round;
use crate::config::Config;
use crate::diagnostics::DiagnosticsService;
use crate::gc_failures::GcJob;
use crate::kv::KvHandlers;
use crate::scheduler_client::SchedulerClient;

/// Requests for the store's status cause at most one query to the scheduler in this time.
const EARLY_QUERY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct GcWorker {
    store: StoreId,
    cluster_client: Arc<ClusterClient>,
    collector: Collector,
    /// The scheduler's response also names the raw keys whose changes are noted.
    change_notes: ChangeNotes,
    /// Interval of the queries to the scheduler.
    round: Duration,
    log: slog::Logger,
}

/// The scheduler's last response.
#[derive(Clone, Copy, Debug, Default)]
struct GcState {
    status: GcStatus,
    advancing_store: StoreId,
    /// The last safe point that an operator has asked for.
    requested: TimeStamp,
}

impl GcWorker {
    /// Must be called within a runtime.
    pub(super) fn new(
        config: &Config,
        Identity { cluster_id, store_id: store }: Identity,
        scheduler: &Arc<SchedulerClient>,
        diagnostics: &DiagnosticsService,
        handlers: &KvHandlers,
        log: &slog::Logger,
    ) -> GcWorker {
        let collector =
            Collector { diagnostics: diagnostics.clone(), txn_runner: handlers.txn_runner() };
        let cluster_client = Arc::new(ClusterClient::new(Arc::clone(scheduler), cluster_id));
        let round = Duration::from_millis(config.gc_round_ms);
        let change_notes = handlers.change_notes();
        GcWorker { store, cluster_client, collector, change_notes, round, log: log.clone() }
    }

    /// The client that destroys ranges in the whole cluster.
    pub(super) fn client(&self) -> Arc<ClusterClient> {
        self.cluster_client.clone()
    }

    /// Returns only if the store has stopped.
    pub(super) async fn run(&self, scheduler: &SchedulerClient) {
        let (sender, state) = watch::channel(GcState::default());
        tokio::select! {
            () = self.poll_state(scheduler, &sender) => {}
            () = self.advance_safe_point(scheduler, state.clone()) => {}
            () = self.collector.run(state, &self.log) => {}
        }
    }

    async fn poll_state(&self, scheduler: &SchedulerClient, sender: &watch::Sender<GcState>) {
        let info = &self.collector.diagnostics.info;
        let mut rounds = Rounds::new(self.round);
        let mut reported = 0;
        let started = tokio::time::Instant::now();
        let mut next_early_query = started;
        loop {
            // `gc run` asks for the status of the stores as soon as it has made its request.
            let status_asked = async {
                tokio::time::sleep_until(next_early_query).await;
                info.status_asked.notified().await;
            };
            if tokio::time::timeout(rounds.pause(started.elapsed()), status_asked).await.is_ok() {
                next_early_query = tokio::time::Instant::now() + EARLY_QUERY_INTERVAL;
            }
            let answer = scheduler.gc_state().await.ok();
            let answer = answer.map(|(all, requested)| (parse_state(&all, requested.into()), all));
            let points = answer.as_ref().map(|(state, _)| [state.requested, state.status.resolved]);
            if !rounds.on_answer(started.elapsed(), points) {
                continue;
            }
            self.log_corruption(&mut reported);
            // Keep the old state if the call fails.
            if let Some((state, response)) = answer {
                self.change_notes.follow(&response.followed_prefixes, started.elapsed());
                info.gc_resolved.store(state.status.resolved.get(), Ordering::Relaxed);
                sender.send_replace(state);
            }
        }
    }

    /// Logs the requests that have met corrupt data since the last call.
    fn log_corruption(&self, reported: &mut u64) {
        let counters = self.collector.counters();
        let count = counters.corrupt_keys.get();
        if count > *reported {
            slog::error!(self.log, "stored transactional data are corrupt: requests that need them \
                fail, all others are served";
                "requests" => count - *reported, "last" => counters.last_corruption());
            *reported = count;
        }
    }

    async fn advance_safe_point(
        &self,
        scheduler: &SchedulerClient,
        mut state: watch::Receiver<GcState>,
    ) {
        let mut advancer = SafePointAdvancer::default();
        let mut round = Round::default();
        while state.changed().await.is_ok() {
            let GcState { status, advancing_store, .. } = *state.borrow_and_update();
            if advancing_store == self.store {
                if advancer.needs_timestamp(&status) {
                    // After a failure the next round asks again.
                    let _ = scheduler.timestamp().await;
                }
                self.resolve_old_locks(scheduler, &mut advancer, &mut round, &status).await;
            } else {
                advancer.abandon_round();
                self.collector.failures().forget(GcJob::ResolveLocks);
            }
        }
    }
}

fn parse_state(response: &GcResponse, requested: TimeStamp) -> GcState {
    let status = GcStatus {
        safe_point: TimeStamp::new(response.safe_point),
        resolved: TimeStamp::new(response.progress.unwrap_or_default().resolved),
        limit: TimeStamp::new(response.limit),
        life_ms: response.life_ms,
        has_garbage: response.wanted,
        has_later_timestamp: response.has_later_timestamp,
    };
    GcState { status, advancing_store: response.store_in_charge.into(), requested }
}
