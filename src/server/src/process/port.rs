//! Where a store serves: on a port of its own, or on the one port of a node.
//!
//! A node's port has the same threads as a store's ([`super::grpc_server`]). It opens before all
//! roles of the node and closes after them, so it also stays open while the store restarts for a
//! recovery.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use admission::{Acceptor, Mount, NodeRole, OpenFiles, Readiness, Schema, SharedPort};
use futures::FutureExt;
use futures::future::BoxFuture;
use relay::{MountApi, Relay};
use security::OwnNode;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::grpc_server::{GRACE_PERIOD, NetworkListener, NetworkServer, Runtimes, close_streams};
use super::{Hooks, RunError, block_on, no_thread, on_own_thread};
use crate::config::Config;
use crate::kv::Shutdown;

/// The open port of a node.
#[derive(Clone)]
pub struct NodePort {
    pub shared: SharedPort,
    schema: &'static Schema,
    runtimes: Runtimes,
}

impl NodePort {
    /// Serves the address in the store's settings until `shutdown` resolves. `schema` has the
    /// services of all roles, and `opened` gets the port.
    pub fn run(
        config: Config,
        schema: &'static Schema,
        opened: oneshot::Sender<NodePort>,
        shutdown: BoxFuture<'static, ()>,
        log: slog::Logger,
    ) -> BoxFuture<'static, Result<(), RunError>> {
        OpenFiles::raise_limit(&log);
        let serve = async move |Hooks { shutdown, log, .. }| {
            let mut listener = NetworkListener::bind(&config, &log)?;
            listener.schema = schema;
            // A paused client of etcd's API answers no pings, and must keep its watches.
            listener.client_keepalive_interval = None;
            let shared = SharedPort::new(listener.address(), listener.acceptor.clone());
            let server = listener.serve(shared.clone(), shared.readiness(), &config, &log);
            let server = server.map_err(no_thread)?;
            // Sending fails only if the node stops already.
            let _ = opened.send(NodePort { shared, schema, runtimes: server.runtimes.clone() });
            shutdown.await;
            server.stop().await;
            Ok(())
        };
        on_own_thread("network-0", shutdown, log, move |hooks| block_on(serve(hooks))).boxed()
    }

    /// The node with this address, as the clients in its own process see it.
    pub fn own_node(&self, address: &str) -> OwnNode {
        let port = self.shared.in_process(address, self.schema, self.runtimes.clients.clone());
        OwnNode {
            address: address.to_owned(),
            connect: Box::new(move |principal| port.channel(principal)),
            store_support: Default::default(),
            scheduler_support: Default::default(),
        }
    }
}

/// Where a store is to serve.
pub(super) enum Place {
    /// The store binds this address.
    Own(String),
    Node(NodePort),
}

/// The port of a store that has not started yet.
pub(super) struct StorePort {
    pub(super) address: SocketAddr,
    pub(super) acceptor: Arc<Acceptor>,
    pub(super) link_runtime: Handle,
    pub(super) shutdown: Shutdown,
    pub(super) api: Option<MountApi>,
    listener: Listener,
}

enum Listener {
    Own(Box<NetworkListener>),
    Node(NodePort),
}

/// The port of a store that serves.
pub(super) enum ServedPort {
    Own(NetworkServer),
    Node { mount: Mount, shutdown: Shutdown, runtimes: Runtimes },
}

impl Place {
    /// Remembers the bound address, so that the next start keeps a port that the system has chosen.
    pub(super) fn open(
        &mut self,
        config: &Config,
        api: Option<MountApi>,
        log: &slog::Logger,
    ) -> Result<StorePort, RunError> {
        match self {
            Place::Own(addr) => {
                let own =
                    NetworkListener::bind(&Config { addr: addr.clone(), ..config.clone() }, log)?;
                *addr = own.address().to_string();
                Ok(StorePort {
                    address: own.address(),
                    acceptor: own.acceptor.clone(),
                    link_runtime: own.link_runtime(),
                    shutdown: own.shutdown.clone(),
                    api,
                    listener: Listener::Own(Box::new(own)),
                })
            }
            Place::Node(port) => Ok(StorePort {
                address: port.shared.address,
                acceptor: port.shared.acceptor.clone(),
                link_runtime: port.runtimes.links.clone(),
                shutdown: Shutdown::default(),
                api,
                listener: Listener::Node(port.clone()),
            }),
        }
    }
}

impl StorePort {
    pub(super) fn is_of_node(&self) -> bool {
        matches!(self.listener, Listener::Node(_))
    }

    /// Answers probes while `work` runs.
    pub(super) async fn while_starting<T>(&mut self, work: impl Future<Output = T>) -> T {
        match &mut self.listener {
            Listener::Own(own) => own.listener.while_starting(work).await,
            Listener::Node(_) => work.await,
        }
    }

    pub(super) fn serve(
        self,
        routes: Relay,
        readiness: Readiness,
        config: &Config,
        log: &slog::Logger,
    ) -> io::Result<ServedPort> {
        match self.listener {
            Listener::Own(own) => own.serve(routes, readiness, config, log).map(ServedPort::Own),
            Listener::Node(NodePort { shared, runtimes, .. }) => {
                let mount = shared.mount(NodeRole::Store, routes, readiness);
                Ok(ServedPort::Node { mount, shutdown: self.shutdown, runtimes })
            }
        }
    }
}

impl ServedPort {
    pub(super) fn runtimes(&self) -> &Runtimes {
        match self {
            ServedPort::Own(server) => &server.runtimes,
            ServedPort::Node { runtimes, .. } => runtimes,
        }
    }

    /// Takes no more calls, and ends the open ones as [`NetworkServer::stop`] describes.
    pub(super) async fn stop(self) {
        match self {
            ServedPort::Own(server) => server.stop().await,
            ServedPort::Node { mount, shutdown, .. } => {
                tokio::time::sleep(GRACE_PERIOD).await;
                drop(mount);
                close_streams(&shutdown).await;
            }
        }
    }
}
