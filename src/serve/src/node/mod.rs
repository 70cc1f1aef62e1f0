//! Runs a node: a scheduler, a store and a gateway in one process, with one directory, one port and
//! one memory budget.
//!
//! It only composes the roles. Each keeps its threads and the format of its directory, and calls
//! the others by gRPC, through the [shared port](admission::SharedPort). They start together, since
//! each waits for those that it needs. They stop in order: gateway, store, scheduler, port.
//!
//! - `options` derives the settings of the roles from the node's `own_settings`.
//! - `identity` finds the node's address, and the name of its scheduler.
//! - `roles` decides when the scheduler and the gateway run.
//!
//! Tests: `tests/processes/nodes.rs`.

mod identity;
mod options;
mod own_settings;
mod roles;

use std::sync::LazyLock;

use admission::Schema;
use futures::FutureExt;
use futures::future::{BoxFuture, select_all};
use server::NodePort;
use slog::{Logger, info, o};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

pub use self::options::Options;
pub use self::own_settings::NodeSettings;
use crate::error::Error;

/// The gateway's whole `etcdserverpb` comes last, and so replaces the scheduler's part of it.
static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    Schema::decode(&[proto::FILE_DESCRIPTOR_SET, etcd::api::DESCRIPTORS].concat())
});

/// A part of the node that runs until it is told to stop, or fails.
struct Part {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
}

impl Part {
    fn start<F>(run: impl FnOnce(BoxFuture<'static, ()>) -> F) -> Part
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let (stop, stopped) = oneshot::channel();
        Part { stop, task: tokio::spawn(run(stopped.map(drop).boxed())) }
    }

    async fn stop(self) -> Result<(), Error> {
        drop(self.stop);
        self.task.await.map_err(Error::failed)?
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
    let log_of = |role: &'static str| logger.new(o!("role" => role));
    let scheduler = Part::start(|stop| {
        roles::scheduler(options.clone(), port.shared.clone(), log_of("scheduler"), stop)
    });
    let store = Part::start(|stop| {
        let store =
            server::run_store_in_node(options.store.clone(), port.clone(), stop, log_of("store"));
        async { store.await.map_err(Error::failed) }
    });
    let gateway = Part::start(|stop| {
        roles::gateway(options.clone(), port.shared.clone(), log_of("gateway"), stop)
    });
    // Later, another node may have the address of the replaced one.
    if is_new {
        tokio::spawn(roles::replace(options, logger));
    }
    stop_in_order(vec![gateway, store, scheduler, listening], stop).await
}

/// Waits for `stop` or for the end of a part, and then stops all. Returns the first error.
async fn stop_in_order(mut parts: Vec<Part>, stop: BoxFuture<'static, ()>) -> Result<(), Error> {
    let ended = tokio::select! {
        () = stop => None,
        (ended, at, _) = select_all(parts.iter_mut().map(|part| &mut part.task)) => Some((ended, at)),
    };
    let mut outcome = Ok(());
    if let Some((ended, at)) = ended {
        parts.remove(at);
        outcome = ended.map_err(Error::failed).flatten();
    }
    for part in parts {
        outcome = outcome.and(part.stop().await);
    }
    outcome
}
