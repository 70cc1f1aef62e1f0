//! Runs a node: a scheduler, a store and a gateway in one process, with one directory, one port and
//! one memory budget.
//!
//! It only composes the roles. Each keeps its threads and the format of its directory, and calls
//! the others by gRPC, through the [shared port](admission::SharedPort). The relay and the gateway
//! reach that port [without a socket](admission::InProcessPort). Only without a majority does the
//! gateway read the store's replicas directly.
//!
//! - `options` derives the settings of the roles from the node's `own_settings`.
//! - `identity` finds the node's address and its name, and `state` is what else it remembers.
//! - `arrival` finds or founds the cluster of an empty node. No role serves before that.
//! - `membership` reports to the leading scheduler, and follows its orders with `own_scheduler`.
//! - `control` answers `flotilla init`, `flotilla recover`, and the questions of empty nodes.
//! - `gateway` decides when the gateway runs.
//! - `adoption` takes over the data that etcd has left in `member_dir`, before the gateway serves.
//!   `stuck_move` gives advice if that cannot begin.
//! - `peer_port` keeps all but members from the port while etcd's API asks for passwords.
//! - `readiness` tells systemd when the node is ready.
//!
//! Tests: `tests/processes/nodes.rs` and `tests/processes/machines.rs`.

mod adoption;
mod arrival;
mod control;
mod gateway;
mod identity;
pub(crate) mod member_dir;
mod membership;
mod options;
mod own_scheduler;
mod own_settings;
mod part;
pub(crate) mod peer_port;
mod readiness;
mod shared;
mod state;
mod stuck_move;

use std::sync::{Arc, LazyLock};

use admission::Schema;
use futures::FutureExt;
use futures::future::{BoxFuture, maybe_done};
use server::{NodePort, Ready};
use slog::{Logger, info, o, warn};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

pub(crate) use self::gateway::open_replicas;
use self::membership::Membership;
pub use self::options::Options;
pub(crate) use self::options::has_cluster;
pub use self::own_settings::NodeSettings;
pub(crate) use self::own_settings::{PEER_COUNTS, Peer};
use self::part::Part;
use self::peer_port::PeerPort;
use self::shared::Node;
use self::state::StateFile;
use crate::error::Error;
use crate::old_servers;

/// The gateway's whole `etcdserverpb` comes last, and so replaces the scheduler's part of it.
static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    Schema::decode(&[proto::FILE_DESCRIPTOR_SET, etcd::api::DESCRIPTORS].concat())
});

/// With this many schedulers, the cluster goes on without this node.
const SURVIVING_SCHEDULERS_MIN: usize = 3;

/// Why the roles have stopped.
enum Ended {
    ForGood,
    /// A recovery has asked for a new start, at the same port.
    ForRestart {
        addr: String,
    },
}

/// Serves until `stop` resolves or a role fails.
pub async fn run(
    mut options: Options,
    logger: Logger,
    stop: BoxFuture<'static, ()>,
) -> Result<(), Error> {
    let NodeSettings { addr, data_dir, .. } = &options.node;
    let security = &options.store.security;
    match options.stands_in_for_etcd() {
        true => options.protection.check_as_etcd(security, data_dir, &logger)?,
        false => options.protection.check(addr, security, data_dir, &logger)?,
    }
    options.gateway.serves_everybody = options.protection.insecure || options.stands_in_for_etcd();
    // The scheduler opens its database before the store does.
    server::release_reserve_if_needed(&options.store, &logger);
    let stop = stop.shared();
    while let Ended::ForRestart { addr } =
        Box::pin(run_roles(options.clone(), &logger, stop.clone().boxed())).await?
    {
        warn!(logger, "restarting without the scheduler of the lost group");
        options.store.addr = addr;
        await_closed_engines().await?;
    }
    Ok(())
}

async fn run_roles(
    mut options: Options,
    logger: &Logger,
    stop: BoxFuture<'static, ()>,
) -> Result<Ended, Error> {
    let state = StateFile::open(&options.node.data_dir)?;
    let (opened, port) = oneshot::channel();
    let listening = Part::start(|stop| {
        let serving = NodePort::run(options.store.clone(), &SCHEMA, opened, stop, logger.clone());
        async { serving.await.map_err(Error::failed) }
    });
    let Ok(port) = port.await else { return listening.stop().await?.map(|()| Ended::ForGood) };
    let address = identity::own_address(&options.node, port.shared.address).await?;
    options.place_at(&address, &state.get().survivors)?;
    options.share(port.own_node(options.address()));
    if options.stands_in_for_etcd() {
        // etcd never calls itself, so nobody has had to make that possible.
        security::dial_locally(options.address(), port.shared.address);
    }
    info!(logger, "node listens"; "address" => %address, "name" => &options.name,
        "data_dir" => %options.node.data_dir.display());

    let node = Arc::new(Node::new(options, port.shared.clone(), state));
    let peer_port = PeerPort::begin(&node, logger)?;
    let log_of = |role: &'static str| logger.new(o!("role" => role));
    port.shared.require_membership(readiness::of_membership(node.membership.subscribe()));
    let membership = Membership::begin(node.clone(), log_of("scheduler")).await?;
    let (init_sender, inits) = mpsc::channel(1);
    port.shared.mount_control(control::routes(node.clone(), init_sender));

    let membership = Part::start(|stop| membership.run(inits, stop));
    let store = Part::start(|stop| run_store(node.clone(), port.clone(), log_of("store"), stop));
    let gateway = Part::start(|stop| gateway::run(node.clone(), log_of("gateway"), stop));
    let mut restricting = JoinSet::new();
    if let Some(peer_port) = peer_port {
        restricting.spawn(peer_port.run());
    }
    let mut announcing = JoinSet::new();
    if node.options.stands_in_for_etcd() {
        announcing.spawn(readiness::announce(port.shared.clone(), log_of("gateway")));
    }
    let (stop, verdict) =
        old_servers::check(node.options.store.schedulers.clone(), node.security(), stop);
    let mut parts = Parts { listening, membership, store, gateway };
    let ended = tokio::select! {
        () = stop => Ended::ForGood,
        () = parts.until_one_ends() => Ended::ForGood,
        () = node.restart.notified() => Ended::ForRestart { addr: port.shared.address.to_string() },
    };
    announcing.abort_all();
    let schedulers = server::saved_scheduler_count(&node.options.store.data_dir);
    verdict.and(parts.stop(schedulers >= SURVIVING_SCHEDULERS_MIN).await).map(|()| ended)
}

async fn run_store(
    node: Arc<Node>,
    port: NodePort,
    log: Logger,
    mut stop: BoxFuture<'static, ()>,
) -> Result<(), Error> {
    tokio::select! {
        () = node.await_cluster() => {}
        () = &mut stop => return Ok(()),
    }
    let config = node.options.store.clone();
    let replicas = node.options.replicas.clone();
    let on_ready =
        Box::new(move |ready: &Ready| node.store.send_modify(|store| *store = Some(ready.clone())));
    let parts = server::NodeParts { port, replicas, on_ready, api: api::mount };
    match server::run_store_in_node(config, parts, stop, log).await {
        // A node that was removed must not be restarted by a supervisor.
        Err(error) if error.is_removed() => Err(Error::Invalid(error.to_string())),
        outcome => outcome.map_err(crate::store::error_of),
    }
}

/// A database cannot be opened again while the calls that were cut off still hold it.
#[cfg(feature = "rocksdb")]
async fn await_closed_engines() -> Result<(), Error> {
    const CLOSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
    let waiting = tokio::task::spawn_blocking(|| engine::rocks::wait_until_closed(CLOSE_TIMEOUT));
    match waiting.await.map_err(Error::failed)? {
        true => Ok(()),
        false => Err(Error::failed("a database stays in use: start the node again")),
    }
}

#[cfg(not(feature = "rocksdb"))]
async fn await_closed_engines() -> Result<(), Error> {
    Ok(())
}

struct Parts {
    listening: Part,
    /// It runs the scheduler.
    membership: Part,
    store: Part,
    gateway: Part,
}

impl Parts {
    async fn until_one_ends(&mut self) {
        tokio::select! {
            () = self.listening.ended() => {}
            () = self.membership.ended() => {}
            () = self.store.ended() => {}
            () = self.gateway.ended() => {}
        }
    }

    /// etcd's clients repeat no write that a gateway refuses, but they leave a port that closes.
    /// So the gateway ends together with the port, unless it needs the other roles to sign off.
    async fn stop(self, cluster_goes_on: bool) -> Result<(), Error> {
        let Parts { listening, membership, store, gateway } = self;
        let mut gateway = Box::pin(maybe_done(gateway.stop()));
        if !cluster_goes_on {
            gateway.as_mut().await;
        }
        let of_store = store.stop().await;
        let of_membership = membership.stop().await;
        let (of_port, ()) = tokio::join!(listening.stop(), gateway.as_mut());
        let of_gateway = gateway.as_mut().take_output().expect("it has ended");
        of_store?.and(of_membership?).and(of_port?).and(of_gateway?)
    }
}
