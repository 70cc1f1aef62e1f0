//! Runs a node: a scheduler, a store and a gateway in one process, with one directory, one port and
//! one memory budget.
//!
//! It only composes the roles. Each keeps its threads and the format of its directory, and calls
//! the others by gRPC, through the [shared port](admission::SharedPort). They start together, since
//! each waits for those that it needs.
//!
//! - `options` derives the settings of the roles from the node's `own_settings`.
//! - `identity` finds the node's address, and the name of its scheduler.
//! - `roles` decides when the scheduler and the gateway run.
//! - `readiness` makes the node wait for its vote, and tells systemd when it is ready.
//!
//! Tests: `tests/processes/nodes.rs`.

mod identity;
mod options;
mod own_settings;
mod readiness;
mod roles;

use std::pin::Pin;
use std::sync::LazyLock;

use admin::nodes::OwnScheduler;
use admission::Schema;
use futures::FutureExt;
use futures::future::{BoxFuture, MaybeDone, maybe_done};
use server::{NodePort, RunError, SchedulerError};
use slog::{Logger, info, o};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

pub use self::options::Options;
pub(crate) use self::options::has_cluster;
pub use self::own_settings::NodeSettings;
pub(crate) use self::own_settings::{PEER_COUNTS, Peer};
use crate::error::Error;
use crate::old_servers;

/// The gateway's whole `etcdserverpb` comes last, and so replaces the scheduler's part of it.
static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    Schema::decode(
        &[proto::FILE_DESCRIPTOR_SET, internal::DESCRIPTORS, etcd::api::DESCRIPTORS].concat(),
    )
});

/// With this many schedulers, the cluster goes on without this node.
const SURVIVING_SCHEDULERS_MIN: usize = 3;

/// A part of the node that runs until it is told to stop, or fails.
struct Part {
    stop: oneshot::Sender<()>,
    task: MaybeDone<JoinHandle<Result<(), Error>>>,
}

impl Part {
    fn start<F>(run: impl FnOnce(BoxFuture<'static, ()>) -> F) -> Part
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let (stop, stopped) = oneshot::channel();
        Part { stop, task: maybe_done(tokio::spawn(run(stopped.map(drop).boxed()))) }
    }

    async fn stop(mut self) -> Result<(), Error> {
        drop(self.stop);
        (&mut self.task).await;
        Pin::new(&mut self.task).take_output().expect("it has ended").map_err(Error::failed)?
    }
}

/// Serves until `stop` resolves or a role fails.
pub async fn run(
    mut options: Options,
    logger: Logger,
    stop: BoxFuture<'static, ()>,
) -> Result<(), Error> {
    let (opened, port) = oneshot::channel();
    let listening = Part::start(|stop| {
        let serving = NodePort::run(options.store.clone(), &SCHEMA, opened, stop, logger.clone());
        async { serving.await.map_err(Error::failed) }
    });
    let Ok(port) = port.await else { return listening.stop().await };
    let address = identity::own_address(&options.node, port.shared.address).await?;
    options.place_at(&address)?;
    info!(logger, "node listens"; "address" => %address,
        "data_dir" => %options.node.data_dir.display());

    let is_new = !options.store.data_dir.exists();
    let (state, observed) = watch::channel(OwnScheduler::Started);
    port.shared.require_membership(readiness::of_membership(&options, is_new, observed));
    let log_of = |role: &'static str| logger.new(o!("role" => role));
    let scheduler = Part::start(|stop| {
        roles::scheduler(options.clone(), port.shared.clone(), state, log_of("scheduler"), stop)
    });
    let store = Part::start(|stop| {
        let store =
            server::run_store_in_node(options.store.clone(), port.clone(), stop, log_of("store"));
        async { store.await.map_err(store_error) }
    });
    let gateway = Part::start(|stop| {
        roles::gateway(options.clone(), port.shared.clone(), log_of("gateway"), stop)
    });
    let mut announcing = JoinSet::new();
    if options.announces_readiness {
        announcing.spawn(readiness::announce(port.shared.clone(), log_of("gateway")));
    }
    // Later, another node may have the address of the replaced one.
    if is_new {
        tokio::spawn(roles::replace(options.clone(), logger));
    }
    let (stop, verdict) =
        old_servers::check(options.store.schedulers.clone(), &options.store.security, stop);
    let mut parts = Parts { listening, scheduler, store, gateway };
    tokio::select! {
        () = stop => {}
        () = parts.until_one_ends() => {}
    }
    announcing.abort_all();
    let schedulers = server::saved_scheduler_count(&options.store.data_dir);
    verdict.and(parts.stop(schedulers >= SURVIVING_SCHEDULERS_MIN).await)
}

/// A node that was removed while it ran must not be restarted by a supervisor.
fn store_error(error: RunError) -> Error {
    match error {
        RunError::Scheduler(SchedulerError::Removed(_)) => Error::Invalid(error.to_string()),
        _ => Error::failed(error),
    }
}

struct Parts {
    listening: Part,
    scheduler: Part,
    store: Part,
    gateway: Part,
}

impl Parts {
    async fn until_one_ends(&mut self) {
        tokio::select! {
            () = &mut self.listening.task => {}
            () = &mut self.scheduler.task => {}
            () = &mut self.store.task => {}
            () = &mut self.gateway.task => {}
        }
    }

    /// etcd's clients repeat no write that a gateway refuses, but they leave a port that closes.
    /// So the gateway ends together with the port, unless it needs the other roles to sign off.
    async fn stop(self, cluster_goes_on: bool) -> Result<(), Error> {
        let Parts { listening, scheduler, store, gateway } = self;
        let mut gateway = Box::pin(maybe_done(gateway.stop()));
        if !cluster_goes_on {
            gateway.as_mut().await;
        }
        let of_store = store.stop().await;
        let of_scheduler = scheduler.stop().await;
        let (of_port, ()) = tokio::join!(listening.stop(), gateway.as_mut());
        let of_gateway = gateway.as_mut().take_output().expect("it has ended");
        of_store.and(of_scheduler).and(of_port).and(of_gateway)
    }
}
