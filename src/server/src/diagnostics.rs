//! Status of a process: `flotilla.Diagnostics` over gRPC; `/livez`, `/readyz`, `/metrics` over
//! HTTP/1.1 on the same port. No keys or values are shown.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use admission::Readiness;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;
use metrics::{Exposition, Histogram, Metric};
use parking_lot::Mutex;
use proto::flotillapb::diagnostics_server::Diagnostics;
use proto::flotillapb::{
    CheckConsistencyRequest, CheckConsistencyResponse, Counter, PeerProgress, PeerState, RaftRole,
    RegionStatus, StoreStatusRequest, StoreStatusResponse,
};
use proto::ids::RegionId;
use proto::metapb::Impairment;
use raft::Role;
use raftstore::msg::ConsistencyHash;
use raftstore::worker::Router;
use raftstore::{RegionError, RegionFilter, RequestHeader, StoreMsg, StoreStatus};
use tonic::{Request, Response, Status};
use transport::Identity;

use crate::backend::raft::ask_store;
use crate::counters::Counters;
use crate::disk_space::{Reserve, disk_problem};
use crate::gc_failures::GcFailures;
use crate::kv::service::METHODS;
use crate::memory_watch::MemoryWatch;
use crate::scheduler_client::SchedulerClient;

/// Serves the status; clones share it.
#[derive(Clone)]
pub(crate) struct DiagnosticsService {
    pub(crate) info: Arc<ProcessInfo>,
    /// `None` in standalone mode.
    pub(crate) store: Option<Router>,
}

/// What a store had when its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Start {
    #[default]
    WithData,
    /// It has not been ready since it had no regions, so it may replace any store that is silent.
    Empty,
    /// It has created the first regions of its cluster, so it replaces no store.
    Founding,
}

/// The parts of a process from which its status is read.
pub(crate) struct ProcessInfo {
    pub(crate) identity: Option<Identity>,
    pub(crate) address: String,
    pub(crate) started: tokio::time::Instant,
    pub(crate) ready: AtomicBool,
    pub(crate) start: Mutex<Start>,
    pub(crate) kv: Arc<Counters>,
    pub(crate) transport: Arc<transport::Counters>,
    pub(crate) acceptor: Arc<admission::Acceptor>,
    pub(crate) engine: Arc<dyn engine::Engine>,
    /// `None` in standalone mode.
    pub(crate) scheduler: Option<Arc<SchedulerClient>>,
    /// The safe point up to which garbage is collected, as this store has last heard.
    pub(crate) gc_resolved: AtomicU64,
    pub(crate) gc_failures: GcFailures,
    /// Tells garbage collection that a client has asked for the status.
    pub(crate) status_asked: tokio::sync::Notify,
    pub(crate) disk_reserve: Arc<Reserve>,
    pub(crate) memory_watch: MemoryWatch,
}

impl DiagnosticsService {
    pub(crate) fn set_ready(&self, ready: bool) {
        self.info.ready.store(ready, Ordering::Relaxed);
    }

    /// Asks the store loop for its status. `None` if the store has stopped.
    pub(crate) async fn store_status(&self, filter: RegionFilter) -> Option<StoreStatus> {
        store_status(self.store.as_ref()?, filter).await
    }

    pub(crate) fn impairment(&self) -> Impairment {
        self.store.as_ref().map_or(Impairment::None, Router::impairment)
    }

    /// Runs a consistency check: all peers of the region hash their data at one index.
    async fn check_region_consistency(
        &self,
        header: RequestHeader,
    ) -> Result<ConsistencyHash, RegionError> {
        let not_here = RegionError::RegionNotFound { region: header.region };
        let router = self.store.as_ref().ok_or(not_here)?;
        ask_store(router, |reply| StoreMsg::CheckConsistency { header, reply }).await
    }

    /// Returns the metrics that both the status and `/metrics` show.
    fn counters(&self, store: Option<&StoreStatus>) -> Vec<Metric> {
        let mut all = [self.info.kv.list(), self.info.transport.list()].concat();
        let engine = self.info.engine.counters();
        let mut add = |name, help, value| all.push(Metric::counter(name, help, value));
        add("engine_writes", "Write batches of the engine.", engine.writes);
        add("engine_written_bytes", "Bytes in the engine's write batches.", engine.written_bytes);
        add("engine_syncs", "Disk syncs of the engine.", engine.syncs);
        add("engine_ingests", "Ingestions into the engine.", engine.ingests);
        for cf in engine::Cf::ALL {
            let writes = self.info.engine.file_writes(cf);
            let name = format!("engine_{}_flushed_bytes", cf.name());
            let help = "Bytes that flushes of this column family have written.";
            all.push(Metric::counter(&name, help, writes.flushed_bytes));
            let name = format!("engine_{}_file_bytes", cf.name());
            let help = "Bytes that flushes and compactions of this column family have written.";
            all.push(Metric::counter(&name, help, writes.total_bytes));
        }

        if let Some(router) = &self.store {
            all.extend(router.counters().list());
        }
        if let Some(scheduler) = &self.info.scheduler {
            let help = "Calls of this store that the scheduler did not answer.";
            all.push(Metric::counter(
                "scheduler_unanswered",
                help,
                scheduler.members.failed_calls(),
            ));
        }
        if let Some(store) = store {
            all.extend(store_loop_counters(store));
        }
        all.extend(self.info.acceptor.metrics());
        all.extend(self.info.disk_reserve.gauges());
        all.extend(self.info.memory_watch.gauges());
        all
    }

    pub(crate) async fn status(&self) -> StoreStatusResponse {
        let store = self.store_status(RegionFilter::All).await;
        let counters = self.counters(store.as_ref());
        let (cluster_id, store_id) = match self.info.identity {
            Some(identity) => (identity.cluster_id, identity.store_id.get()),
            None => (0, 0),
        };
        let counter = |Metric { name, value, .. }| Counter { name, value };
        let gc_resolved = self.info.gc_resolved.load(Ordering::Relaxed);
        let region = |status: raftstore::RegionStatus| {
            let gc_clean = clean_up_to(&status).min(gc_resolved);
            RegionStatus { gc_clean, ..region_status(status) }
        };
        StoreStatusResponse {
            cluster_id,
            store_id,
            address: self.info.address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_seconds: self.info.started.elapsed().as_secs(),
            counters: counters.into_iter().map(counter).collect(),
            disk_problem: store.as_ref().and_then(|s| disk_problem(s.disk)).unwrap_or_default(),
            poisoned: store.as_ref().and_then(|s| s.poisoned.clone()).unwrap_or_default(),
            impairment: self.impairment().into(),
            stuck_work: self.info.gc_failures.list(),
            silent_stores: self.store.iter().flat_map(Router::silent_stores).collect(),
            regions: store.map_or(Vec::new(), |s| s.regions.into_iter().map(region).collect()),
        }
    }

    async fn metrics(&self) -> Exposition {
        let store = self.store_status(RegionFilter::All).await;
        let mut page = Exposition::new("flotilla_");
        let kv = &self.info.kv;
        page.extend(self.counters(store.as_ref()));
        kv.request_times.expose(METHODS, &mut page);
        if let Some(router) = &self.store {
            router.histograms().expose(&mut page);
        }
        page.queue_lengths("txn", &kv.txn_queue);
        if let Some(scheduler) = &self.info.scheduler {
            let help = "1 if the scheduler answers this store.";
            page.gauge("scheduler_reachable", help, scheduler.is_reachable().into());
        }
        if let Some(store) = store {
            expose_follower_lag(&store, &kv.follower_lag, &mut page);
            expose_store(&store, self.impairment(), &mut page);
        }
        page
    }

    /// Adds the HTTP/1.1 routes to `router`.
    pub(crate) fn http_routes(&self, router: axum::Router, ready: Readiness) -> axum::Router {
        let diagnostics = self.clone();
        router
            .route("/config", get(async || ([(CONTENT_TYPE, "application/json")], TIKV_CONFIG)))
            .route("/livez", get(async || "ok\n"))
            .route("/readyz", get(move || readiness_page(ready)))
            .route("/metrics", get(move || metrics_page(diagnostics)))
    }
}

async fn readiness_page(ready: Readiness) -> impl IntoResponse {
    match ready().await {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
    }
}

async fn metrics_page(diagnostics: DiagnosticsService) -> impl IntoResponse {
    admission::metrics_response(diagnostics.metrics().await)
}

/// The settings that TiKV's clients ask a store for, to choose how they encode keys.
const TIKV_CONFIG: &str = r#"{"storage":{"api-version":1,"enable-ttl":true}}"#;

/// Returns `None` if the store has stopped.
pub(crate) async fn store_status(router: &Router, filter: RegionFilter) -> Option<StoreStatus> {
    ask_store(router, |reply| StoreMsg::Status(filter, reply)).await.ok()
}

fn store_loop_counters(store: &StoreStatus) -> Vec<Metric> {
    let counters = &store.counters;
    let mut all = Vec::new();
    let sent = counters.messages_sent;
    let received = counters.messages_received;
    let dropped = counters.messages_dropped.values().sum();
    let mut add = |name: &str, help, value| all.push(Metric::counter(name, help, value));
    add("ticks", "Raft ticks.", counters.ticks);
    add("raft_messages_received", "Raft messages handled by the store loop.", received);
    add("raft_messages_sent", "Raft messages given to the transport.", sent);
    add("peer_ticks", "Ticks given to peers that wait.", counters.peer_ticks);
    add(
        "peer_messages_sent",
        "Messages sent by peers, counted singly and without the pings between stores.",
        counters.peer_messages_sent,
    );
    add("splits", "Splits applied.", counters.splits);
    add("merges", "Merges applied.", counters.merges);
    add("conf_changes", "Membership changes applied.", counters.conf_changes);
    add("peers_created", "Peers created by a message.", counters.peers_created);
    add("peers_destroyed", "Peers destroyed by a removal or a merge.", counters.peers_destroyed);
    add(
        "raft_messages_malformed",
        "Raft messages dropped by the store loop, for any reason.",
        dropped,
    );
    for (reason, count) in &counters.messages_dropped {
        let name = format!("raft_messages_dropped_{reason:?}").to_lowercase();
        add(&name, "Raft messages dropped by the store loop, for the reason in the name.", *count);
    }
    all
}

fn expose_store(store: &StoreStatus, impairment: Impairment, page: &mut Exposition) {
    let regions = || store.regions.iter();
    let led = regions().filter(|region| region.raft.role == Role::Leader).count();
    let idle = regions().filter(|region| region.idle).count();
    let ticked = regions().filter(|region| region.ticked).count();
    let damaged = regions().filter(|region| region.damage.is_some()).count();
    let mut gauge = |name, help, value: usize| page.gauge(name, help, value as u64);
    gauge(
        "regions",
        "Regions with a peer on this store; at a scheduler, all regions.",
        regions().len(),
    );
    gauge("regions_led", "Regions that this store leads.", led);
    gauge("regions_asleep", "Peers without activity for hibernate_ticks.", idle);
    gauge("regions_ticked", "Peers that wait for something, and therefore get ticks.", ticked);
    gauge("regions_damaged", "Peers whose data are known to be wrong.", damaged);
    gauge(
        "log_writes_in_flight",
        "Writes to the Raft log that have not completed.",
        store.log_writes_in_flight,
    );
    gauge(
        "log_stalled",
        "1 if no log write has completed for an election timeout.",
        store.log_stalled.into(),
    );
    gauge(
        "apply_stalled",
        "1 if the applier has made no progress for an election timeout.",
        store.apply_stalled.into(),
    );
    gauge(
        "impairment",
        "What keeps the store from serving; 0 if nothing does.",
        impairment as usize,
    );
    gauge(
        "disk_usage_level",
        "0: enough disk space; higher: writes are restricted.",
        store.disk as usize,
    );
    gauge(
        "unapplied_bytes",
        "Size of the entries that wait for the applier.",
        store.unapplied_bytes as usize,
    );
    gauge("snapshots_sending", "Snapshots being sent.", store.snapshots_sending);
    gauge("snapshots_installing", "Snapshots being installed.", store.snapshots_installing);
}

/// Adds how many committed entries the followers of the regions led here have not acknowledged.
fn expose_follower_lag(store: &StoreStatus, lags: &Histogram, page: &mut Exposition) {
    let mut by_store = BTreeMap::<u64, u64>::new();
    for led in store.regions.iter().filter(|region| region.raft.role == Role::Leader) {
        for peer in led.region.peers.iter().filter(|peer| peer.id != led.peer.id) {
            let progress = led.raft.progress.iter().find(|progress| progress.id.0 == peer.id);
            let lag = progress.map_or(0, |known| led.raft.commit.0.saturating_sub(known.matched.0));
            lags.record(lag);
            let most = by_store.entry(peer.store_id).or_default();
            *most = lag.max(*most);
        }
    }
    let help = "Committed entries that a follower lacks; each scrape records all.";
    page.histogram("follower_lag_entries", help, None, lags);
    let help = "Most committed entries that a follower on that store lacks.";
    for (store, lag) in by_store {
        let store = store.to_string();
        page.labelled_gauge("follower_lag_max_entries", help, Some(("store", &store)), lag);
    }
}

/// The greatest safe point at which a region is known to have no garbage.
fn clean_up_to(status: &raftstore::RegionStatus) -> u64 {
    let Some(summary) = status.summary else { return 0 };
    summary.versions.earliest().map_or(u64::MAX, |earliest| earliest.saturating_sub(1))
}

fn region_status(status: raftstore::RegionStatus) -> RegionStatus {
    let has_diverged = status.has_diverged();
    let raftstore::RegionStatus { region, peer, raft, applied_index, state_hash, .. } = status;
    let approximate_bytes = status.approximate_bytes;
    let approximate_keys = status.approximate_keys;
    let hibernating = status.idle;
    let state = match (status.installing, status.merging) {
        (true, _) => PeerState::Applying,
        (false, true) => PeerState::Merging,
        (false, false) => PeerState::Normal,
    };
    let role = match raft.role {
        Role::Follower => RaftRole::Follower,
        Role::PreCandidate => RaftRole::PreCandidate,
        Role::Candidate => RaftRole::Candidate,
        Role::Leader => RaftRole::Leader,
    };
    let progress = raft.progress.iter().map(|progress| PeerProgress {
        peer_id: progress.id.0,
        match_index: progress.matched.0,
        // Clients of all releases take an index before the log for a peer that catches up.
        next_index: if status.far_behind.contains(&progress.id) { 0 } else { progress.next.0 },
        recent_active: progress.recent_active,
    });
    RegionStatus {
        region: Some((*region).clone()),
        peer: Some(peer),
        role: role as i32,
        term: raft.term.0,
        leader_peer_id: raft.leader.map_or(0, |leader| leader.0),
        first_index: raft.first_index.0,
        last_index: raft.last_index.0,
        committed_index: raft.commit.0,
        applied_index: applied_index.0,
        progress: progress.collect(),
        state_hash,
        state: state as i32,
        approximate_bytes,
        approximate_keys,
        hibernating,
        gc_clean: 0,
        damage: status.damage.map(Into::into),
        lost_index: status.lost_entries.map_or(0, |index| index.0),
        has_diverged,
    }
}

#[tonic::async_trait]
impl Diagnostics for DiagnosticsService {
    async fn store_status(
        &self,
        _request: Request<StoreStatusRequest>,
    ) -> Result<Response<StoreStatusResponse>, Status> {
        self.info.status_asked.notify_one();
        Ok(Response::new(self.status().await))
    }

    async fn check_consistency(
        &self,
        request: Request<CheckConsistencyRequest>,
    ) -> Result<Response<CheckConsistencyResponse>, Status> {
        let request = crate::addressee::admit(request, self.info.identity)?;
        let context = request.context.unwrap_or_default();
        let header =
            RequestHeader::new(context.region_id.into(), context.region_epoch.unwrap_or_default());
        let response = match self.check_region_consistency(header).await {
            Ok(ConsistencyHash { index, hash, damaged, silent }) => CheckConsistencyResponse {
                region_error: None,
                index: index.0,
                hash,
                damaged_peers: damaged,
                silent_peers: silent,
            },
            Err(error) => CheckConsistencyResponse {
                region_error: Some(error.into()),
                ..CheckConsistencyResponse::default()
            },
        };
        Ok(Response::new(response))
    }
}

/// Returns the regions that this store leads, for background workers that scan them.
pub(crate) fn led_regions(status: StoreStatus) -> BTreeMap<RegionId, raftstore::RegionStatus> {
    let is_served_here = |status: &raftstore::RegionStatus| {
        status.raft.role == Role::Leader && !status.merging && !status.installing
    };
    let served = status.regions.into_iter().filter(is_served_here);
    served.map(|status| (status.region.id.into(), status)).collect()
}

/// A header that is valid only for the term and epoch of this status.
pub(crate) fn request_header(status: &raftstore::RegionStatus) -> RequestHeader {
    let epoch = status.region.region_epoch.unwrap_or_default();
    let header = RequestHeader::new(status.region.id.into(), epoch);
    RequestHeader { term: Some(status.raft.term), ..header }
}
