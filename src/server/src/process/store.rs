//! Runs a replicated store (`flotilla store`).

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use admission::{Acceptor, OpenFiles, Readiness};
use engine::Engine;
use parking_lot::Mutex;
use proto::flotillapb::RecoveryPlan;
use proto::flotillapb::deadlock_server::DeadlockServer;
use proto::metapb;
use proto::pdpb::ErrorType;
use raftstore::StoreMsg;
use raftstore::snapshot::{ReceiveLimits, SnapshotFiles};
use raftstore::worker::{Clock, Router, StoreParts, Worker, WorkerOptions};
use relay::{LocalStore, MountApi, Relay};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use transport::{Identity, RateLimiter, Receiver, Slots, SnapshotReceiveOptions};

use super::checkpoints::{Checkpoints, Inventory};
use super::cluster_rules::RulesSource;
use super::connections::{Connections, fatal_error_channel};
use super::data_dir::{open_engine, open_files, open_store};
use super::disk_reserve::DiskReserve;
use super::grpc_server::NetworkListener;
use super::incarnations::{OwnAddress, StoreIncarnations};
use super::join::Identified;
use super::port::{NodePort, Place, ServedPort, StorePort};
use super::recovery::{self, AcceptedPlans};
use super::region_heartbeats::RegionHeartbeats;
use super::store_addresses::StoreAddresses;
use super::store_heartbeat::{StatsSource, heartbeats};
use super::ttl_checker::TtlChecker;
use super::{
    Health, Hooks, OnReady, Ready, RunError, advertised_address, block_on, cache_loan, gc, join,
    no_thread, reserve_inquiries, routes, scheduler_addresses, watchdog, with_http_routes,
};
use crate::backend::raft::RaftBackend;
use crate::config::Config;
use crate::counters::Counters;
use crate::diagnostics::{DiagnosticsService, ProcessInfo, Start};
use crate::disk_space::{DiskSpace, SpaceChecked};
use crate::kv::txn::deadlock_detection::{
    ClusterDeadlockDetection, DeadlockService, SharedDetector,
};
use crate::kv::txn::scheduler_timestamps::SchedulerOracle;
use crate::kv::{KvHandlers, RawHolds};
use crate::local_replicas::LocalReplicas;
use crate::readiness::empty_start;
use crate::scheduler_client::SchedulerClient;

/// Runs the store in `config.data_dir` until `shutdown` resolves or the store fails.
pub async fn run_store(
    config: Config,
    api: Option<MountApi>,
    shutdown: impl Future<Output = ()>,
    log: slog::Logger,
) -> Result<(), RunError> {
    config.validate()?;
    config.validate_schedulers()?;
    OpenFiles::raise_limit(&log);
    super::on_own_thread("network-0", shutdown, log, move |hooks| {
        let engine = block_on(open_engine_with_probes(&config, &hooks.log))?;
        run_store_on(&config, engine, open_files(&config)?, Hooks { api, ..hooks })
    })
    .await
}

/// What a node gives to its store.
pub struct NodeParts {
    pub port: NodePort,
    pub replicas: LocalReplicas,
    pub on_ready: OnReady,
    pub api: MountApi,
}

/// Like [`run_store`], on the port of a node. `config` must be valid.
pub async fn run_store_in_node(
    config: Config,
    NodeParts { port, replicas, on_ready, api }: NodeParts,
    shutdown: impl Future<Output = ()>,
    log: slog::Logger,
) -> Result<(), RunError> {
    super::on_own_thread("store-upkeep", shutdown, log, move |hooks| {
        let engine = open_engine(&config, &hooks.log)?;
        replicas.attach(&engine);
        let hooks = Hooks { on_ready, api: Some(api), ..hooks };
        run_at(Place::Node(port), &config, engine, open_files(&config)?, hooks, &|_, _| {})
    })
    .await
}

/// The replay of the write-ahead log takes time, in which the store must not seem dead.
async fn open_engine_with_probes(
    config: &Config,
    log: &slog::Logger,
) -> Result<Arc<dyn Engine>, RunError> {
    // The start that follows binds the port again, and reports what is wrong with it.
    let bound = NetworkListener::bind(config, &slog::Logger::root(slog::Discard, slog::o!()));
    let config = config.clone();
    let log = log.clone();
    let opening = tokio::task::spawn_blocking(move || open_engine(&config, &log));
    let opened = match bound {
        Ok(mut bound) => bound.listener.while_starting(opening).await,
        Err(_) => opening.await,
    };
    opened.map_err(|error| RunError::Stopped(error.to_string()))?
}

/// Runs the store over opened data. `config` must be valid.
pub fn run_store_on(
    config: &Config,
    engine: Arc<dyn Engine>,
    files: Arc<dyn SnapshotFiles>,
    hooks: Hooks,
) -> Result<(), RunError> {
    run_store_with_routes(config, engine, files, hooks, &|_, _| {})
}

/// Like [`run_store_on`]. `on_routes` gets the services whenever the store starts, to call them
/// without a connection.
pub fn run_store_with_routes(
    config: &Config,
    engine: Arc<dyn Engine>,
    files: Arc<dyn SnapshotFiles>,
    hooks: Hooks,
    on_routes: &dyn Fn(Routes, &Acceptor),
) -> Result<(), RunError> {
    run_at(Place::Own(config.addr.clone()), config, engine, files, hooks, on_routes)
}

fn run_at(
    mut place: Place,
    config: &Config,
    engine: Arc<dyn Engine>,
    files: Arc<dyn SnapshotFiles>,
    mut hooks: Hooks,
    on_routes: &dyn Fn(Routes, &Acceptor),
) -> Result<(), RunError> {
    while let Some(plan) =
        block_on(run(config, &mut place, engine.clone(), files.clone(), &mut hooks, on_routes))?
    {
        recovery::execute(&*engine, &plan, &hooks.log)?;
    }
    Ok(())
}

/// Returns a plan if the store has stopped only to execute it.
async fn run(
    config: &Config,
    place: &mut Place,
    engine: Arc<dyn Engine>,
    files: Arc<dyn SnapshotFiles>,
    hooks: &mut Hooks,
    on_routes: &dyn Fn(Routes, &Acceptor),
) -> Result<Option<RecoveryPlan>, RunError> {
    let on_ready = std::mem::replace(&mut hooks.on_ready, Box::new(|_| {}));
    let mut shutdown = hooks.shutdown.as_mut();
    let log = hooks.log.clone();
    let mut port = place.open(config, hooks.api, &log)?;
    let listening = port.address;
    let own = OwnAddress { listening, advertised: config.advertised(listening) };
    advertised_address::check(config, &own.advertised)?;

    let identifying = port.while_starting(Box::pin(join::identify(&engine, config, &own, &log)));
    let identified = tokio::select! {
        identified = identifying => identified?,
        () = &mut shutdown => return Ok(None),
    };

    let config = &Config { schedulers: identified.scheduler.members.addresses(), ..config.clone() };
    let config = &advertised_address::resolve(config, listening, &log).await;
    let log = log.new(slog::o!("store_id" => identified.identity.store_id.get()));
    let acceptor = port.acceptor.clone();
    let StartedNode { node, routes, failed } =
        Node::start(config, port, engine, files, identified, log.clone())?;
    on_routes(routes, &acceptor);

    let outcome = {
        let running = node.run(config, on_ready);
        tokio::select! {
            error = running => Err(error),
            () = shutdown => Ok(None),
            plan = node.plans.next() => Ok(plan),
            reason = failure_reason(failed) => Err(RunError::Stopped(reason)),
        }
    };

    match &outcome {
        Ok(None) => slog::info!(log, "stopping"),
        Ok(Some(_)) => slog::warn!(log, "restarting for a recovery"),
        Err(error) => slog::crit!(log, "stopping"; "reason" => %error),
    }
    node.stop(config, outcome.is_ok()).await;
    outcome
}

/// Waits for a failure of the store's threads; returns the reason.
async fn failure_reason(failed: oneshot::Receiver<String>) -> String {
    failed.await.unwrap_or_else(|_| "its threads have ended".to_owned())
}

struct StartedNode {
    node: Node,
    routes: Routes,
    /// Receives the reason if a thread of the store fails.
    failed: oneshot::Receiver<String>,
}

struct Node {
    identity: Identity,
    incarnations: Arc<StoreIncarnations>,
    scheduler: Arc<SchedulerClient>,
    checkpoints: Arc<Checkpoints>,
    worker: Worker,
    store_addresses: StoreAddresses,
    region_heartbeats: Arc<RegionHeartbeats>,
    stats: StatsSource,
    diagnostics: DiagnosticsService,
    gc: gc::GcWorker,
    raw_holds: Arc<RawHolds>,
    disk_space: Arc<DiskSpace>,
    health: Health,
    readiness: Readiness,
    server: ServedPort,
    watchdog: JoinHandle<()>,
    /// The host is unspecified until there is a route to a scheduler.
    advertised: Mutex<String>,
    labels: Vec<metapb::StoreLabel>,
    address: std::net::SocketAddr,
    has_regions: bool,
    plans: AcceptedPlans,
    log: slog::Logger,
}

fn snapshot_receive_options(
    config: &Config,
    files: Arc<dyn SnapshotFiles>,
    slots: Slots,
    disk_space: Arc<DiskSpace>,
) -> SnapshotReceiveOptions {
    let files = Arc::new(SpaceChecked { inner: files, disk_space });
    let rate_limiter = RateLimiter::new(config.snapshot_bytes_per_second);
    SnapshotReceiveOptions { files, limits: ReceiveLimits::default(), slots, rate_limiter }
}

/// The service that receives the Raft messages and snapshots of other stores.
fn raft_receiver(
    identity: Identity,
    connections: &Connections,
    router: Router,
    snapshots: SnapshotReceiveOptions,
    log: &slog::Logger,
) -> Receiver {
    let deliver = connections.with_disk_reports(router);
    Receiver::new(identity, deliver, snapshots, connections.counters.clone(), log.clone())
        .with_incarnation_check(connections.incarnations.clone())
}

impl Node {
    /// Opens the store and starts its threads and the listener. It is not reported ready yet.
    fn start(
        config: &Config,
        port: StorePort,
        engine: Arc<dyn Engine>,
        files: Arc<dyn SnapshotFiles>,
        Identified { identity, scheduler, incarnations }: Identified,
        log: slog::Logger,
    ) -> Result<StartedNode, RunError> {
        let scheduler = Arc::new(scheduler);
        let settings = config.raftstore_config(identity.cluster_id, identity.store_id);
        let tick = settings.tick();
        let clock = Clock::start();
        let store = open_store(config, settings, &engine, &*files)?;
        let has_regions = !store.status().regions.is_empty();

        // Start the store's threads, and connect them to the other stores.
        let incarnations = StoreIncarnations::new(incarnations, &engine);
        let connections = Connections::new(config, identity, incarnations, &scheduler, &port, &log);
        let (on_fatal, failed) = fatal_error_channel();
        let kv = Arc::new(Counters::default());
        let environment = connections.store_environment(on_fatal, &kv, &log).map_err(no_thread)?;
        let parts = StoreParts { store, engine: engine.clone(), files: files.clone(), clock, tick };
        let (worker, store_loop) =
            Worker::start(parts, environment, worker_options(config)).map_err(no_thread)?;
        connections.store_addresses.transport.spawn_store_loop(store_loop);
        connections.connect(worker.router(), worker.reader());

        // Create the parts that read the engine and report the state of the store.
        let address = port.address;
        let advertised = config.advertised(address);
        let health = Health::new();
        let info = process_info(identity, &advertised, &engine, &scheduler, &connections, &kv);
        let diagnostics = DiagnosticsService { info: Arc::new(info), store: Some(worker.router()) };
        let disk_space = connections.disk_space.clone();
        let checkpoints = Checkpoints::open(config, &engine, &advertised, &disk_space, &kv, &log)?;
        let (recovery, plans) = recovery::service(identity, &engine, worker.router());
        let slots = Slots::new(config.snapshot_receives_max);
        let rules = RulesSource::start(&checkpoints, &config.raftstore, worker.router());
        let stats = StatsSource::new(config, identity, &diagnostics, &connections, &slots, rules);
        let backend = RaftBackend::new(engine, &worker, clock, stats.expiry_clock.clone());
        DiskReserve::new(config).measure_now(&disk_space, &log);

        // Create the services: first that for Raft messages, then those for clients.
        let snapshots = snapshot_receive_options(config, files, slots, disk_space.clone());
        let receiver = raft_receiver(identity, &connections, worker.router(), snapshots, &log);
        let (handlers, deadlocks) = handlers(backend, &scheduler, identity, kv.clone(), &port)?;
        let handlers = handlers.with_memory(config.memory()).with_disk_space(disk_space.clone());
        let handlers = handlers.with_gateways(checkpoints.gateways.clone());
        let gc = gc::GcWorker::new(config, identity, &scheduler, &diagnostics, &handlers, &log);
        let routes = routes(handlers.clone().with_cluster(gc.client()), &diagnostics, &health)
            .add_service(receiver.into_service())
            .add_service(Inventory::service(&checkpoints, &scheduler))
            .add_service(recovery)
            .add_service(deadlocks);

        // Serve them, and watch the threads that do so.
        let (routes, readiness) = with_http_routes(routes, &diagnostics);
        let relayed = behind_relay(routes.clone(), identity, &advertised, &scheduler, &port);
        let server = port.serve(relayed, readiness.clone(), config, &log).map_err(no_thread)?;
        let interval = tick * config.raftstore.election_timeout_ticks;
        let watchdog = watchdog::start(server.runtimes(), &scheduler, kv, &worker, interval);

        let node = Node {
            identity,
            incarnations: connections.incarnations,
            scheduler,
            checkpoints,
            worker,
            store_addresses: connections.store_addresses,
            region_heartbeats: connections.region_heartbeats,
            stats,
            diagnostics,
            gc,
            raw_holds: handlers.raw_holds,
            disk_space,
            health,
            readiness,
            server,
            watchdog,
            advertised: Mutex::new(advertised),
            labels: config.store_labels(),
            address,
            has_regions,
            plans,
            log,
        };
        Ok(StartedNode { node, routes, failed })
    }

    /// Joins the cluster and runs the background workers. Returns only if one of them fails, or if
    /// the scheduler rejects the store.
    async fn run(&self, config: &Config, on_ready: OnReady) -> RunError {
        let router = self.worker.router();
        let mut on_ready = Some(on_ready);
        self.health.set(false).await;
        *self.diagnostics.info.start.lock() = empty_start::recall(&config.data_dir);
        if self.has_regions {
            self.report_ready(&mut on_ready).await;
        }
        let ttl_checker = TtlChecker {
            diagnostics: self.diagnostics.clone(),
            engine: self.diagnostics.info.engine.clone(),
            router: router.clone(),
            raw_holds: self.raw_holds.clone(),
            clock: self.stats.expiry_clock.clone(),
            round: Duration::from_millis(config.expiry_round_ms),
        };
        let period = Duration::from_millis(config.store_heartbeat_ms);
        let on_exchange = || {
            self.stats.rules.send();
            self.region_heartbeats.repeat_if_unknown(&router);
        };
        let disk_reserve = DiskReserve::new(config);
        let data_dir = &config.data_dir;
        let cluster_id = self.identity.cluster_id;
        let cluster = self.gc.client();
        let info = &self.diagnostics.info;
        tokio::select! {
            error = self.stay_registered(config, &router, &mut on_ready) => error,
            () = cache_loan::run(&*info.engine, &info.acceptor, config.memory()) => {
                RunError::Stopped("the watch on the memory has ended".to_owned())
            }
            () = info.memory_watch.run(&info.engine, config.memory().engine) => {
                RunError::Stopped("the watch on the engine's memory has ended".to_owned())
            }
            () = self.checkpoints.run(&self.scheduler, period, on_exchange) => {
                RunError::Stopped("the exchange of checkpoints has ended".to_owned())
            }
            () = scheduler_addresses::refresh(data_dir, cluster_id, &self.scheduler, &self.log) => {
                RunError::Stopped("the worker for scheduler addresses has ended".to_owned())
            }
            () = self.region_heartbeats.run(&self.scheduler, &router, &self.log) => {
                RunError::Stopped("the region heartbeats have ended".to_owned())
            }
            () = empty_start::forget_when_ready(data_dir, &self.readiness) => {
                RunError::Stopped("the wait for the first readiness has ended".to_owned())
            }
            () = ttl_checker.run() => RunError::Stopped("the TTL checker has ended".to_owned()),
            () = self.store_addresses.refresh(&self.scheduler) => {
                RunError::Stopped("the worker for store addresses has ended".to_owned())
            }
            () = disk_reserve.watch(&self.disk_space, &info.engine, &self.log) => {
                RunError::Stopped("the watch on the disk has ended".to_owned())
            }
            () = reserve_inquiries::run(&self.disk_space, &cluster) => {
                RunError::Stopped("the inquiries for the disk reserve have ended".to_owned())
            }
            () = self.gc.run(&self.scheduler) => {
                RunError::Stopped("its threads have ended".to_owned())
            }
        }
    }

    /// Joins the cluster and sends store heartbeats. Joins again whenever the scheduler has lost
    /// the registration, and returns any other rejection.
    async fn stay_registered(
        &self,
        config: &Config,
        router: &Router,
        on_ready: &mut Option<OnReady>,
    ) -> RunError {
        let period = Duration::from_millis(config.store_heartbeat_ms);
        loop {
            if let Err(error) = self.join(config, router).await {
                return error;
            }
            self.report_ready(on_ready).await;
            let refusal = heartbeats(&self.stats, &self.scheduler, period, &self.log).await;
            match refusal.refusal() {
                // Another store has this address, or a restored scheduler does not know this one.
                Some(ErrorType::DuplicatedEntry | ErrorType::EntryNotFound) => {
                    slog::warn!(self.log, "registering again"; "reason" => %refusal);
                }
                _ => return refusal.into(),
            }
        }
    }

    async fn join(&self, config: &Config, router: &Router) -> Result<(), RunError> {
        let address = advertised_address::wait(config, self.address, &self.log).await;
        advertised_address::check(config, &address)?;
        *self.advertised.lock() = address;
        self.incarnations.set_registered(false);
        let record = join::with_incarnations(self.record(), self.incarnations.known.clone());
        let regions =
            join::join(&self.scheduler, &self.checkpoints, record, router, &self.log).await?;
        self.stats.rules.send();
        if !self.has_regions {
            let start = match regions.is_empty() {
                true => empty_start::remember(&config.data_dir, &self.log),
                false => Start::Founding,
            };
            *self.diagnostics.info.start.lock() = start;
            join::start_first_elections(regions, self.identity.store_id, &self.scheduler, router);
        }
        self.incarnations.set_registered(true);
        // The scheduler does not rely on reports from before a registration.
        let _ = router.send(StoreMsg::ReportRegions);
        let engine = &*self.diagnostics.info.engine;
        let confirmed = raftstore::store::confirm_start(engine);
        confirmed.map_err(|error| RunError::Refused(error.to_string()))
    }

    async fn report_ready(&self, on_ready: &mut Option<OnReady>) {
        let Some(on_ready) = on_ready.take() else { return };
        self.diagnostics.set_ready(true);
        self.health.set(true).await;
        let Identity { cluster_id, store_id } = self.identity;
        slog::info!(self.log, "the store is ready";
            "cluster_id" => cluster_id, "address" => &*self.advertised.lock());
        on_ready(&Ready { address: self.address, cluster_id, store_id: store_id.get() });
    }

    /// The record that the scheduler keeps of this store.
    fn record(&self) -> metapb::Store {
        let address = self.advertised.lock().clone();
        metapb::Store {
            id: self.identity.store_id.get(),
            address: address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            status_address: address,
            labels: self.labels.clone(),
            boundary_format: proto::boundary::FORMAT_ANY_BYTES,
            ..metapb::Store::default()
        }
    }

    /// Stops the process; transfers leadership first unless the store has failed.
    async fn stop(self, config: &Config, is_healthy: bool) {
        let registered = (is_healthy && self.incarnations.is_registered()).then(|| self.record());
        let Node { worker, store_addresses, diagnostics, health, server, log, .. } = self;
        diagnostics.set_ready(false);
        health.set(false).await;
        let timeout = config.drain();
        let worker = if is_healthy {
            let draining = tokio::task::spawn_blocking(move || (worker.drain(timeout), worker));
            match draining.await {
                Ok((is_complete, worker)) => {
                    slog::info!(log, "transferred leadership"; "complete" => is_complete);
                    worker
                }
                // A panic in `drain`: the threads end with the process.
                Err(_) => return,
            }
        } else {
            worker
        };
        server.stop().await;
        self.watchdog.abort();
        store_addresses.transport.close();
        if let Some(record) = registered {
            join::register_stop(&*diagnostics.info.engine, &self.scheduler, record).await;
        }
        let _ = tokio::task::spawn_blocking(move || worker.stop()).await;
        slog::info!(log, "stopped");
    }
}

fn behind_relay(
    routes: Routes,
    identity: Identity,
    advertised: &str,
    scheduler: &Arc<SchedulerClient>,
    port: &StorePort,
) -> Relay {
    let local = LocalStore {
        id: identity.store_id.get(),
        address: advertised.to_owned(),
        is_in_node: port.is_of_node(),
    };
    let known = scheduler.clone();
    let schedulers = move || known.members.addresses();
    let shutdown = port.shutdown.clone();
    let stopping = move || Box::pin(shutdown.begun()) as _;
    Relay::new(routes, Some(local), schedulers, stopping, &scheduler.security, &port.acceptor)
        .with_api(port.api)
}

fn process_info(
    identity: Identity,
    advertised: &str,
    engine: &Arc<dyn Engine>,
    scheduler: &Arc<SchedulerClient>,
    connections: &Connections,
    kv: &Arc<Counters>,
) -> ProcessInfo {
    ProcessInfo {
        identity: Some(identity),
        address: advertised.to_owned(),
        started: tokio::time::Instant::now(),
        ready: AtomicBool::new(false),
        start: Mutex::default(),
        kv: kv.clone(),
        transport: connections.counters.clone(),
        acceptor: connections.acceptor.clone(),
        engine: engine.clone(),
        scheduler: Some(scheduler.clone()),
        gc_resolved: Default::default(),
        status_asked: Default::default(),
        gc_failures: Default::default(),
        memory_watch: Default::default(),
        disk_reserve: connections.disk_space.reserve.clone(),
    }
}

/// The request handlers, and the service through which other stores report lock waits.
fn handlers(
    backend: RaftBackend,
    scheduler: &Arc<SchedulerClient>,
    identity: Identity,
    counters: Arc<Counters>,
    port: &StorePort,
) -> Result<(KvHandlers, DeadlockServer<DeadlockService>), RunError> {
    let Identity { cluster_id, store_id } = identity;
    let detector = SharedDetector::new();
    let oracle = SchedulerOracle::new(scheduler.clone());
    let detection =
        ClusterDeadlockDetection::new(scheduler.clone(), store_id, cluster_id, detector.clone());
    let handlers =
        KvHandlers::start(Arc::new(backend), Arc::new(oracle), Arc::new(detection), counters)
            .map_err(no_thread)?
            .with_identity(identity)
            .with_shutdown(port.shutdown.clone());
    Ok((handlers, DeadlockServer::new(DeadlockService { detector, cluster_id })))
}

fn worker_options(config: &Config) -> WorkerOptions {
    let delay = Duration::from_millis(config.log_sync_delay_ms);
    WorkerOptions {
        log_sync_delay: (!delay.is_zero()).then_some(delay),
        raft_bytes_queued_max: config.memory().raft_messages,
        change_notes_bytes_max: config.memory().change_notes,
    }
}
