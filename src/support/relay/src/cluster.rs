//! What a relay knows of its cluster: a client for each caller, and the addresses of the servers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admission::{Caller, CallerId, TunnelTargets};
use client::shared_task::{STOPPING, SharedTask, spawn_shared};
use client::{Client, RawCf, Settings, Stores};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use proto::flotillapb::{GatewayRegistration, HistoryRequest};
use security::{Address, Principal, Security, connect_tcp, host_port};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use crate::upstream::{Failure, Upstream, is_flotilla};

/// A client that has not been used for this long is dropped when the next one is made.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a call waits for its client, which goes on connecting for later calls.
const CONNECT_WAIT: Duration = Duration::from_secs(3);
/// The addresses of the stores and gateways are read again after this time.
const ADDRESSES_AGE_MAX: Duration = Duration::from_secs(2);

/// Returns the addresses of the schedulers, the most promising first.
pub(crate) type Schedulers = Box<dyn Fn() -> Vec<String> + Send + Sync>;

/// Returns a future that ends when the relay's server stops.
pub(crate) type Stopping = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// Whose calls a client makes, and in which column family.
type ClientKey = (Principal, RawCf);

type Connecting = SharedTask<client::Result<Client>>;

/// What the calls that one server relays or executes have in common.
pub struct Cluster {
    pub(crate) security: Security,
    pub(crate) schedulers: Schedulers,
    pub server_stopping: Stopping,
    /// Each client has the time of its last use.
    clients: Arc<Mutex<BTreeMap<ClientKey, (Client, Instant)>>>,
    /// The clients that are connecting. A burst of first calls waits for the same one.
    connecting: Mutex<BTreeMap<ClientKey, Connecting>>,
    /// When the last check of the cluster's id began. A running check holds the lock.
    id_checked_at: tokio::sync::Mutex<Instant>,
    /// The registrations, and when they were read.
    gateways: Mutex<Option<(Vec<GatewayRegistration>, Instant)>>,
    /// The address of the gateway that was reached last, which is tried first.
    pub(crate) last_gateway: Mutex<String>,
}

impl Cluster {
    pub(crate) fn new(security: Security, schedulers: Schedulers, stopping: Stopping) -> Cluster {
        Cluster {
            security,
            schedulers,
            server_stopping: stopping,
            clients: Arc::default(),
            connecting: Mutex::default(),
            id_checked_at: Instant::now().into(),
            gateways: Mutex::default(),
            last_gateway: Mutex::default(),
        }
    }

    /// A client whose calls count as those of `caller`. All callers without a name share their
    /// connections, so each of their requests carries the address.
    pub async fn client_for(&self, caller: &Caller, cf: RawCf) -> client::Result<Client> {
        let client = self.client(caller.principal(), cf).await?;
        Ok(match *caller.client_id() {
            CallerId::Address(address) => {
                client.with_settings(Settings { relayed_for: Some(address), ..client.settings() })
            }
            _ => client,
        })
    }

    async fn client(&self, principal: Principal, cf: RawCf) -> client::Result<Client> {
        let key = (principal, cf);
        match self.connected_client(&key) {
            Some(client) => Ok(client),
            None => Box::pin(self.connect_client(key)).await,
        }
    }

    fn connected_client(&self, key: &ClientKey) -> Option<Client> {
        let mut clients = self.clients.lock();
        let (client, used_at) = clients.get_mut(key)?;
        *used_at = Instant::now();
        Some(client.clone())
    }

    async fn connect_client(&self, key: ClientKey) -> client::Result<Client> {
        let connecting = {
            let mut all = self.connecting.lock();
            all.retain(|_, connecting| connecting.peek().is_none());
            if let Some(client) = self.connected_client(&key) {
                return Ok(client);
            }
            all.entry(key).or_insert_with_key(|key| self.begin_connecting(key.clone())).clone()
        };
        timeout(CONNECT_WAIT, connecting).await.unwrap_or_else(|_| {
            let reason = format!("no scheduler has answered within {CONNECT_WAIT:?}");
            Err(client::Error::Unreachable(reason))
        })
    }

    fn begin_connecting(&self, (principal, cf): ClientKey) -> Connecting {
        let security = self.security.on_behalf_of(principal.clone());
        let schedulers = (self.schedulers)();
        let clients = Arc::clone(&self.clients);
        let connect = async move {
            let client = Client::connect_with(&schedulers, Settings::default(), &security);
            let client = client.await?.in_column_family(cf);
            let mut clients = clients.lock();
            // The relay's own client knows the stores, also while no scheduler answers.
            clients.retain(|(principal, _), (_, used_at)| {
                *principal == Principal::OwnClient || used_at.elapsed() < UNUSED_TIMEOUT
            });
            clients.insert((principal, cf), (client.clone(), Instant::now()));
            Ok(client)
        };
        spawn_shared(connect, Err(client::Error::Unreachable(STOPPING.to_owned())))
    }

    /// Drops the clients of another cluster. The id of a scheduler's cluster changes when it is
    /// recovered. All others stay, because they go on serving while no scheduler answers.
    ///
    /// Calls tend to fail together, so one check serves all that were waiting when it began.
    pub async fn drop_outdated_clients(&self) {
        let failed_at = Instant::now();
        let mut checked_at = self.id_checked_at.lock().await;
        if *checked_at > failed_at {
            return;
        }
        *checked_at = Instant::now();
        let Ok(own) = self.own_client().await else { return };
        if let Some(id) = own.scheduler().cluster_served_at(&(self.schedulers)()).await {
            self.clients.lock().retain(|_, (client, _)| client.cluster_id() == id);
        }
    }

    async fn own_client(&self) -> client::Result<Client> {
        self.client(Principal::OwnClient, RawCf::Default).await
    }

    /// The store that leads a region, as far as the scheduler knows.
    pub(crate) async fn leader_store(&self, region: Option<u64>) -> Option<u64> {
        let (_, leader) = self.own_client().await.ok()?.region(region?.into()).await.ok()??;
        Some(leader?.store_id)
    }

    /// Passes a call on to a store, or to any that runs.
    pub(crate) async fn send_to_store(
        self: &Arc<Cluster>,
        store: Option<u64>,
        caller: &Caller,
        request: Request<Body>,
    ) -> Result<Response<Body>, Failure> {
        let address = match self.store_address(store).await {
            Ok(Some(address)) => address,
            Ok(None) => return Err(Failure::NotSent("the cluster has no such store".to_owned())),
            Err(error) => return Err(Failure::NotSent(error.to_string())),
        };
        Upstream::to(&address, caller, &self.security).await?.send(request).await
    }

    /// The address of a store, or of any that runs. `None` if the cluster has no such store.
    pub(crate) async fn store_address(
        self: &Arc<Cluster>,
        store: Option<u64>,
    ) -> client::Result<Option<String>> {
        self.find_store(|stores| match store {
            Some(store) => stores.address(store.into()),
            None => stores.address_of_any(),
        })
        .await
    }

    pub(crate) async fn is_address_of_store(
        self: &Arc<Cluster>,
        address: &str,
    ) -> client::Result<bool> {
        Ok(self.find_store(|stores| stores.has_address(address).then_some(())).await?.is_some())
    }

    /// Waits for the scheduler only if the store is unknown. Old addresses are read again in the
    /// background.
    async fn find_store<T>(
        self: &Arc<Cluster>,
        find: impl Fn(&Stores) -> Option<T>,
    ) -> client::Result<Option<T>> {
        let client = self.own_client().await?;
        let stores = client.store_table();
        let Some(found) = find(stores) else {
            Box::pin(self.await_addresses(stores.refresh())).await?;
            return Ok(find(stores));
        };
        if stores.is_older_than(ADDRESSES_AGE_MAX) {
            let cluster = Arc::clone(self);
            let refresh = stores.refresh();
            tokio::spawn(async move { cluster.await_addresses(refresh).await });
        }
        Ok(Some(found))
    }

    async fn await_addresses(
        &self,
        refresh: impl Future<Output = Result<(), String>>,
    ) -> client::Result<()> {
        let refreshed = refresh.await;
        if refreshed.is_err() {
            self.drop_outdated_clients().await;
        }
        refreshed.map_err(client::Error::Unreachable)
    }

    pub(crate) async fn gateways(&self) -> client::Result<Vec<GatewayRegistration>> {
        let known = self.gateways.lock().clone();
        match known {
            Some((gateways, read_at)) if read_at.elapsed() < ADDRESSES_AGE_MAX => Ok(gateways),
            _ => Box::pin(self.read_gateways()).await,
        }
    }

    pub(crate) fn forget_gateways(&self) {
        *self.gateways.lock() = None;
    }

    /// Asks the scheduler for the registrations of the gateways.
    pub async fn read_gateways(&self) -> client::Result<Vec<GatewayRegistration>> {
        let history = self.own_client().await?.history(HistoryRequest::default()).await;
        if history.is_err() {
            self.drop_outdated_clients().await;
        }
        let gateways = history?.registrations.unwrap_or_default().gateways;
        // The first gateway that starts must be found at once.
        let any_runs = gateways.iter().any(|of_prefix| !of_prefix.running.is_empty());
        *self.gateways.lock() = any_runs.then(|| (gateways.clone(), Instant::now()));
        Ok(gateways)
    }

    async fn has_server_at(&self, address: &str) -> client::Result<bool> {
        let client = self.own_client().await?;
        let stores = client.store_table();
        let mut schedulers = (self.schedulers)();
        schedulers.extend(client.scheduler().addresses());
        if stores.has_address(address) || schedulers.iter().any(|url| host_port(url) == address) {
            return Ok(true);
        }
        self.await_addresses(stores.refresh()).await?;
        if stores.has_address(address) {
            return Ok(true);
        }
        let gateways = self.read_gateways().await?;
        Ok(gateways.iter().flat_map(gateway_addresses).any(|known| known == address))
    }
}

/// The addresses of the gateways that run.
pub(crate) fn gateway_addresses(of_prefix: &GatewayRegistration) -> Vec<String> {
    // A gateway that listens on all interfaces registers with a number after its address.
    let addresses = of_prefix.running.iter().filter_map(|name| name.split(' ').next());
    addresses.map(host_port).collect()
}

impl TunnelTargets for Cluster {
    fn connect<'a>(&'a self, target: &'a Address) -> BoxFuture<'a, Result<TcpStream, String>> {
        Box::pin(async move {
            let target = target.to_string();
            let foreign = || format!("{target} is no server of this cluster");
            if !self.has_server_at(&target).await.map_err(|error| error.to_string())? {
                return Err(foreign());
            }
            // Without TLS anybody can register a store, which must not lead to other programs.
            if !is_flotilla(&target, &self.security).await? {
                return Err(foreign());
            }
            connect_tcp(&target).await.map_err(|error| error.to_string())
        })
    }
}
