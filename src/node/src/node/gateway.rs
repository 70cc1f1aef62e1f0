//! When the gateway of a node runs.
//!
//! The gateway writes keys of its own into the cluster, and a restore of etcd's data needs it
//! stopped. So it starts only when the cluster serves everybody, and has a client of etcd's API or
//! the gateway has ports of its own.

use std::sync::Arc;
use std::time::Duration;

use admin::{Admin, CALL_TIMEOUT};
use admission::{NodeRole, Port};
use etcd::server::{OfNode, OpenReplicas, ScanReplicas, serve_in_node};
use futures::FutureExt;
use futures::future::BoxFuture;
use proto::flotillapb::HistoryRequest;
use server::LocalReplicas;
use slog::{Logger, error};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::adoption;
use super::options::Options;
use super::shared::Node;
use crate::error::Error;

/// The interval at which a node asks whether the cluster has a gateway.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster, as the node reaches it through its own port.
struct Poller<'a> {
    options: &'a Options,
    admin: Option<Admin>,
}

impl Poller<'_> {
    fn new(options: &Options) -> Poller<'_> {
        Poller { options, admin: None }
    }

    /// Pauses, and then waits for a connection. The store logs why the cluster does not answer.
    async fn next(&mut self) -> Admin {
        let own = [self.options.address().to_owned()];
        loop {
            sleep(POLL_INTERVAL).await;
            if self.admin.is_none() {
                let security = &self.options.store.security;
                self.admin = Admin::connect(&own, CALL_TIMEOUT, security).await.ok();
            }
            if let Some(admin) = &self.admin {
                return admin.clone();
            }
        }
    }

    /// After an error it connects anew, because a recovery changes the id of the cluster.
    fn check<T>(&mut self, outcome: Result<T, admin::Error>) -> Option<T> {
        outcome.inspect_err(|_| self.admin = None).ok()
    }
}

pub(super) async fn run(
    node: Arc<Node>,
    log: Logger,
    stop: BoxFuture<'static, ()>,
) -> Result<(), Error> {
    let Node { options, port, .. } = &*node;
    let stop = stop.shared();
    if options.node.serve_etcd {
        let is_on_demand = !options.gateway.has_further_ports();
        // The ports of etcd answer its probes from the start.
        if is_on_demand || !options.stands_in_for_etcd() {
            tokio::select! {
                () = port.await_open_gate() => {}
                () = stop.clone() => return Ok(()),
            }
        }
        if is_on_demand {
            tokio::select! {
                () = port.await_first_call(NodeRole::Gateway) => {}
                () = await_other_gateway(options) => {}
                () = stop.clone() => return Ok(()),
            }
        }
        let shared = Port::Shared(port.clone());
        let of_node = OfNode {
            preparation: prepare(node.clone(), log.clone()).boxed(),
            replicas: open_replicas(options.replicas.clone()),
            login: node.login.clone(),
        };
        let config = options.gateway.clone();
        let serving = serve_in_node(of_node, config, shared, log.clone(), stop.clone().boxed());
        let on_own_threads = move || crate::gateway::on_own_threads(serving);
        let ended = tokio::task::spawn_blocking(on_own_threads).await.map_err(Error::failed)??;
        if !is_on_demand {
            return ended.map_err(Error::Failed);
        }
        // Any client can start this gateway, so its failure must not end the store.
        if let Err(reason) = ended {
            error!(log, "the gateway has failed, and the node goes on without it"; "reason" => reason);
        }
    }
    port.go_without(NodeRole::Gateway);
    stop.await;
    Ok(())
}

pub(crate) fn open_replicas(replicas: LocalReplicas) -> OpenReplicas {
    Arc::new(move |range| {
        let snapshot = replicas.snapshot(&range.start, &range.end)?;
        let scan: ScanReplicas = Arc::new(move |options| snapshot.scan(options));
        Ok(scan)
    })
}

/// Runs the adoption on a thread of its own, until it ends or this is dropped.
async fn prepare(node: Arc<Node>, log: Logger) -> Result<(), String> {
    if !node.options.stands_in_for_etcd() {
        return Ok(());
    }
    let (_keep_running, dropped) = oneshot::channel::<()>();
    let preparing = move || {
        // The gateway's runtime may end while this thread reads files, and timers would then panic.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(Error::io("cannot start threads"))?;
        runtime.block_on(async {
            tokio::select! {
                prepared = Box::pin(adoption::prepare(&node, &log)) => prepared,
                _ = dropped => Ok(()),
            }
        })
    };
    let ended = tokio::task::spawn_blocking(preparing).await.map_err(|error| error.to_string())?;
    ended.map_err(|error| error.to_string())
}

/// Waits until the cluster knows a gateway with the same prefix, so that all nodes are members.
async fn await_other_gateway(options: &Options) {
    let mut poller = Poller::new(options);
    loop {
        let asked = poller.next().await.history(HistoryRequest::default()).await;
        let registrations = poller.check(asked).and_then(|history| history.registrations);
        let mut prefixes = registrations.unwrap_or_default().gateways.into_iter();
        let own = prefixes.find(|known| known.prefix == options.gateway.prefix);
        if own.is_some_and(|own| !own.running.is_empty() || !own.silent.is_empty()) {
            return;
        }
    }
}
