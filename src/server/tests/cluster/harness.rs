//! A cluster in one process: every store runs on its own thread, as in production, but with an
//! in-memory engine.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use engine::mem::MemEngine;
use proto::flotillapb::balance_request::Action;
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{BalanceRequest, StoreStatusRequest, StoreStatusResponse};
use proto::kvrpcpb::{Context, RawGetRequest, RawGetResponse, RawPutRequest};
use proto::metapb::{Peer, Region};
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    GetMembersRequest, GetRegionRequest, GetStoreRequest, RequestHeader, StoreHeartbeatRequest,
    StoreStats,
};
use proto::tikvpb::tikv_client::TikvClient;
use raftstore::snapshot::MemFiles;
use server::{Config, Hooks, Ready, RunError, run_store_on};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tonic::transport::Channel;

/// Timeout for every step, generous for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A store, and its engine, which survives a restart.
struct Store {
    engine: Arc<MemEngine>,
    address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    ended: Option<oneshot::Receiver<Result<(), RunError>>>,
}

pub(crate) struct Cluster {
    settings: Config,
    scheduler: SocketAddr,
    cluster_id: u64,
    stores: BTreeMap<u64, Store>,
    stop_scheduler: Option<oneshot::Sender<()>>,
    clock_ahead_ms: Arc<AtomicU64>,
}

impl Cluster {
    /// Starts a scheduler and `stores` stores, and waits until they are ready. Automatic balancing
    /// is paused.
    pub(crate) async fn start(stores: u32) -> Cluster {
        Cluster::start_with(stores, Config::default()).await
    }

    /// Like `start`, with settings; the harness sets the addresses.
    pub(crate) async fn start_with(stores: u32, settings: Config) -> Cluster {
        Cluster::start_at(stores, settings, scheduler::server::Config::default()).await
    }

    /// Like `start_with`, with settings of the scheduler; the harness sets the number of stores.
    pub(crate) async fn start_at(
        stores: u32,
        settings: Config,
        scheduler_settings: scheduler::server::Config,
    ) -> Cluster {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheduler = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let config = scheduler::server::Config {
            initial_stores: stores,
            replicas: stores,
            ..scheduler_settings
        };
        let mut environment = scheduler::server::Environment::in_memory(listener, log());
        let clock_ahead_ms = Arc::new(AtomicU64::new(0));
        let clock = environment.clock.clone();
        let ahead_ms = clock_ahead_ms.clone();
        environment.clock = Arc::new(move || clock() + ahead_ms.load(Ordering::Relaxed));
        environment.clock_delays.step_ms = 0;
        tokio::spawn(async move {
            let stopped = async {
                let _ = stopped.await;
            };
            scheduler::server::serve(config, environment, stopped).await.unwrap();
        });
        let cluster_id = eventually("the scheduler answers", async || {
            let mut pd = PdClient::connect(format!("http://{scheduler}")).await.ok()?;
            let members = pd.get_members(GetMembersRequest::default()).await.ok()?;
            Some(members.into_inner().header?.cluster_id)
        })
        .await;
        let mut cluster = Cluster {
            settings,
            scheduler,
            cluster_id,
            stores: BTreeMap::new(),
            stop_scheduler: Some(stop),
            clock_ahead_ms,
        };
        cluster.pause_balancing().await;
        let starting =
            (0..stores).map(|_| launch(Arc::new(MemEngine::new()), scheduler, &cluster.settings));
        for (ready, store) in
            futures::future::join_all(starting).await.into_iter().map(|r| r.unwrap())
        {
            cluster.stores.insert(ready.store_id, store);
        }
        cluster
    }

    async fn pause_balancing(&self) {
        let url = format!("http://{}", self.scheduler);
        let mut operations = OperationsClient::connect(url).await.unwrap();
        let header = self.header();
        let action = Action::Pause as i32;
        let pause = BalanceRequest { header, action, ..Default::default() };
        let answer = operations.balance(pause).await.unwrap().into_inner();
        assert_eq!(answer.header.unwrap().error, None);
    }

    /// Sets the scheduler's wall clock ahead of that of the stores. If most stores agree with a
    /// step, the scheduler follows it at once.
    pub(crate) fn set_clock_ahead(&self, ms: u64) {
        self.clock_ahead_ms.store(ms, Ordering::Relaxed);
    }

    /// Repeats the last heartbeat of each store, with a wall clock that is ahead.
    pub(crate) async fn report_clocks_ahead(&self, ms: u64) {
        let mut pd = PdClient::connect(format!("http://{}", self.scheduler)).await.unwrap();
        let header = self.header();
        for store_id in self.ids() {
            let store = pd.get_store(GetStoreRequest { header, store_id }).await.unwrap();
            let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
            let stats = store.into_inner().stats;
            let stats = stats.map(|stats| StoreStats { wall_ms: now_ms + ms, ..stats });
            pd.store_heartbeat(StoreHeartbeatRequest { header, stats, ..Default::default() })
                .await
                .unwrap();
        }
    }

    /// Stops the scheduler.
    pub(crate) fn stop_scheduler(&mut self) {
        drop(self.stop_scheduler.take());
    }

    pub(crate) fn scheduler(&self) -> SocketAddr {
        self.scheduler
    }

    /// The header for requests to the scheduler.
    pub(crate) fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster_id, sender_id: 0 })
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.stores.keys().copied().collect()
    }

    pub(crate) fn address(&self, store: u64) -> SocketAddr {
        self.stores[&store].address
    }

    pub(crate) fn engine(&self, store: u64) -> &MemEngine {
        &self.stores[&store].engine
    }

    /// Shuts a store down and waits until it has ended.
    pub(crate) async fn stop(&mut self, store: u64) {
        let stop = self.stores.get_mut(&store).unwrap().stop.take().unwrap();
        stop.send(()).unwrap();
        self.ended(store).await.unwrap();
    }

    pub(crate) async fn ended(&mut self, store: u64) -> Result<(), RunError> {
        let ended = self.stores.get_mut(&store).unwrap().ended.take().unwrap();
        tokio::time::timeout(TIMEOUT, ended).await.expect("it ends").unwrap()
    }

    /// Restarts a store on its data, at another address.
    pub(crate) async fn restart(&mut self, store: u64) {
        let engine = self.stores[&store].engine.clone();
        let (ready, restarted) = launch(engine, self.scheduler, &self.settings).await.unwrap();
        assert_eq!(ready.store_id, store, "it kept its id");
        self.stores.insert(store, restarted);
    }

    /// Starts a store on a copy of its data.
    pub(crate) async fn start_copy(&mut self, engine: MemEngine) -> Result<u64, RunError> {
        let started = launch(Arc::new(engine), self.scheduler, &self.settings).await;
        let (Ready { store_id, .. }, store) = started?;
        self.stores.insert(store_id, store);
        Ok(store_id)
    }

    /// Starts a store on its old data in another cluster.
    pub(crate) async fn restart_at(
        &mut self,
        store: u64,
        other: &Cluster,
    ) -> Result<Ready, RunError> {
        let engine = self.stores[&store].engine.clone();
        launch(engine, other.scheduler, &self.settings).await.map(|(ready, _)| ready)
    }

    /// The region that contains a key, and its leader, from the scheduler.
    pub(crate) async fn region(&self, key: &[u8]) -> (Region, Peer) {
        eventually("the scheduler knows a leader", async || {
            let mut pd = PdClient::connect(format!("http://{}", self.scheduler)).await.ok()?;
            let header = self.header();
            let region_key = Bytes::copy_from_slice(key);
            let request = GetRegionRequest { header, region_key, need_buckets: false };
            let found = pd.get_region(request).await.ok()?.into_inner();
            Some((found.region?, found.leader.filter(|leader| leader.id != 0)?))
        })
        .await
    }

    /// The store that leads the region that contains a key.
    pub(crate) async fn leader(&self, key: &[u8]) -> u64 {
        self.region(key).await.1.store_id
    }

    pub(crate) async fn context(&self, key: &[u8]) -> Option<Context> {
        let (region, leader) = self.region(key).await;
        let region_id = region.id;
        let region_epoch = region.region_epoch;
        Some(Context { region_id, region_epoch, peer: Some(leader), ..Context::default() })
    }

    pub(crate) async fn client(&self, store: u64) -> TikvClient<Channel> {
        self.connect(store).await.unwrap()
    }

    /// Returns `None` if the store is not reachable.
    async fn connect(&self, store: u64) -> Option<TikvClient<Channel>> {
        let address = self.stores[&store].address;
        TikvClient::connect(format!("http://{address}")).await.ok()
    }

    /// Calls `ask` with a client of the key's leader until it returns `Some`. Leadership may change
    /// at any time on a busy machine.
    pub(crate) async fn at_leader<T>(
        &self,
        key: &[u8],
        ask: impl AsyncFn(TikvClient<Channel>, Option<Context>) -> Option<T>,
    ) -> T {
        eventually("the leader answers", async || {
            let context = self.context(key).await;
            let leader = context.as_ref()?.peer.as_ref()?.store_id;
            ask(self.connect(leader).await?, context).await
        })
        .await
    }

    pub(crate) async fn put(&self, request: RawPutRequest) {
        self.at_leader(&request.key, async |mut client, context| {
            let request = RawPutRequest { context, ..request.clone() };
            let response = client.raw_put(request).await.ok()?.into_inner();
            assert_eq!(response.error, "");
            response.region_error.is_none().then_some(())
        })
        .await;
    }

    pub(crate) async fn get(&self, key: &[u8]) -> RawGetResponse {
        self.at_leader(key, async |mut client, context| {
            let key = Bytes::copy_from_slice(key);
            let request = RawGetRequest { context, key, ..Default::default() };
            let response = client.raw_get(request).await.ok()?.into_inner();
            assert_eq!(response.error, "");
            response.region_error.is_none().then_some(response)
        })
        .await
    }

    pub(crate) async fn status(&self, store: u64) -> StoreStatusResponse {
        let address = self.stores[&store].address;
        let mut client = DiagnosticsClient::connect(format!("http://{address}")).await.unwrap();
        client.store_status(StoreStatusRequest {}).await.unwrap().into_inner()
    }

    /// One of a store's counters.
    pub(crate) async fn counter(&self, store: u64, name: &str) -> u64 {
        let status = self.status(store).await;
        let found = status.counters.iter().find(|counter| counter.name == name);
        found.unwrap_or_else(|| panic!("no counter {name}")).value
    }

    /// A counter summed over all stores, as leadership may have changed.
    pub(crate) async fn counter_sum(&self, name: &str) -> u64 {
        let mut sum = 0;
        for store in self.ids() {
            sum += self.counter(store, name).await;
        }
        sum
    }

    /// The response to a plain HTTP/1.1 request.
    pub(crate) async fn http(&self, store: u64, path: &str) -> String {
        let mut stream = TcpStream::connect(self.stores[&store].address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: store\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }
}

fn log() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

/// Starts a store on its own thread and waits until it is ready or has failed.
async fn launch(
    engine: Arc<MemEngine>,
    scheduler: SocketAddr,
    settings: &Config,
) -> Result<(Ready, Store), RunError> {
    let config = Config {
        addr: "127.0.0.1:0".to_owned(),
        schedulers: vec![scheduler.to_string()],
        ..settings.clone()
    };
    config.validate().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let (tell_ready, ready) = oneshot::channel();
    let (tell_ended, mut ended) = oneshot::channel();
    let hooks = Hooks {
        api: None,
        shutdown: Box::pin(async move {
            // Dropping the sender, at the end of a test, stops the store as well.
            let _ = stopped.await;
        }),
        on_ready: Box::new(move |ready| {
            let _ = tell_ready.send(ready.clone());
        }),
        log: log(),
    };
    let on = engine.clone();
    std::thread::spawn(move || {
        let outcome = run_store_on(&config, on, Arc::new(MemFiles::default()), hooks);
        let _ = tell_ended.send(outcome);
    });
    tokio::select! {
        // The channel closes if the store fails; the other branch has the error.
        Ok(ready) = ready => {
            let address = ready.address;
            let ended = Some(ended);
            let stop = Some(stop);
            Ok((ready, Store { engine, address, stop, ended }))
        }
        outcome = &mut ended => Err(outcome.unwrap().expect_err("it failed to start")),
        () = tokio::time::sleep(TIMEOUT) => panic!("the store does not start"),
    }
}

/// Repeats `check` until it returns `Some`.
pub(crate) async fn eventually<T>(what: &str, check: impl AsyncFn() -> Option<T>) -> T {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(tokio::time::Instant::now() < deadline, "did not happen: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
