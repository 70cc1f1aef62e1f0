//! When the scheduler and the gateway of a node run. Its store always does.
//!
//! The first nodes run a scheduler from their start, and one that joins fills a vacancy in their
//! group. The gateway writes keys of its own into the cluster, and a restore of etcd's data needs
//! it stopped. So it starts only when the cluster has a client of etcd's API, or if it has ports of
//! its own.

use std::time::Duration;

use admin::nodes::{Node, OwnScheduler, Vacancy, vacancy};
use admin::{Admin, CALL_TIMEOUT, Deadline, SystemClock};
use admission::{NodeRole, Port, SharedPort};
use futures::FutureExt;
use futures::future::BoxFuture;
use proto::flotillapb::HistoryRequest;
use scheduler::server::Error::{Foreign, Removed};
use slog::{Logger, error, info, warn};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::options::Options;
use crate::error::Error;

/// The interval at which a node asks whether the cluster needs one of its roles.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A removal that has not ended after this time is logged with the reason, and goes on.
const REPLACE_REPORT_INTERVAL: Duration = Duration::from_secs(60);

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

pub(super) async fn scheduler(
    mut options: Options,
    port: SharedPort,
    state: watch::Sender<OwnScheduler>,
    log: Logger,
    stop: BoxFuture<'static, ()>,
) -> Result<(), Error> {
    let stop = stop.shared();
    let dir = options.node.scheduler_dir();
    loop {
        let is_new = !dir.exists();
        if options.lacks_scheduler {
            state.send_replace(OwnScheduler::AwaitsVacancy);
            port.go_without(NodeRole::Scheduler);
            options.scheduler.join = tokio::select! {
                members = await_vacancy(&options, &log) => members,
                () = stop.clone() => return Ok(()),
            };
            state.send_replace(OwnScheduler::Joined(Instant::now().into_std()));
        }
        let config = options.scheduler.clone();
        let shared = Port::Shared(port.clone());
        let environment = crate::scheduler::environment(&config, &dir, shared, log.clone())?;
        match scheduler::server::serve(config, environment, stop.clone()).await {
            // A new directory is refused only if the others know that this member has had data.
            Err(Foreign(_)) if is_new && !options.lacks_scheduler => {
                warn!(log, "this node has lost its data, and joins its cluster anew");
                std::fs::remove_dir_all(&dir).map_err(Error::file(&dir))?;
                options.lacks_scheduler = true;
            }
            Err(Removed(_)) => break,
            outcome => return outcome.map_err(Error::failed),
        }
    }
    info!(log, "the scheduler was removed from its group, and the node goes on without it");
    state.send_replace(OwnScheduler::Removed);
    port.go_without(NodeRole::Scheduler);
    stop.await;
    Ok(())
}

/// Returns the addresses of the members when it is this node's turn to join them.
async fn await_vacancy(options: &Options, log: &Logger) -> Vec<String> {
    let mut poller = Poller::new(options);
    let mut vacant_since = Instant::now();
    let mut earlier = Vacancy::None;
    loop {
        let admin = poller.next().await;
        let asked = tokio::try_join!(admin.members(), admin.stores(0));
        let Some((group, stores)) = poller.check(asked) else { continue };
        let found = vacancy(options.address(), &group.members, &stores);
        if std::mem::replace(&mut earlier, found) != found {
            vacant_since = Instant::now();
        }
        match found {
            Vacancy::FillAfter(delay) if vacant_since.elapsed() >= delay => {
                return group.members.into_iter().flat_map(|member| member.peer_urls).collect();
            }
            Vacancy::Predecessor(member_id) => {
                match remove_predecessor(&admin, options.address(), member_id).await {
                    Ok(()) => info!(log, "removing the earlier scheduler at this address"),
                    Err(error) => {
                        warn!(log, "the earlier scheduler at this address stays"; "reason" => %error);
                    }
                }
            }
            Vacancy::FillAfter(_) | Vacancy::None => {}
        }
    }
}

/// A node may advertise the address of another by mistake, whose scheduler must then stay.
async fn remove_predecessor(admin: &Admin, address: &str, member_id: u64) -> Result<(), String> {
    let metrics = admin.security.get(address, "/metrics").await.map_err(|why| why.to_string())?;
    if metrics.contains("\nflotilla_scheduler_has_leader ") {
        return Err(format!("it runs in another process at {address}: check advertise_addr"));
    }
    admin.remove_member(member_id).await.map_err(|why| why.to_string())
}

pub(super) async fn gateway(
    options: Options,
    port: SharedPort,
    log: Logger,
    stop: BoxFuture<'static, ()>,
) -> Result<(), Error> {
    let stop = stop.shared();
    if options.node.serve_etcd {
        let is_on_demand = !options.gateway.has_further_ports();
        if is_on_demand {
            tokio::select! {
                () = port.await_first_call(NodeRole::Gateway) => {}
                () = await_other_gateway(&options) => {}
                () = stop.clone() => return Ok(()),
            }
        }
        let shared = Port::Shared(port.clone());
        let serving =
            etcd::server::serve(options.gateway, shared, log.clone(), stop.clone().boxed());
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

/// Removes the node of the setting `replace`, once the own store can take its data.
pub(super) async fn replace(options: Options, log: Logger) {
    let old = &options.node.replace;
    // The roles replace their predecessors at the same address by themselves.
    if old.is_empty() || old == options.address() {
        return;
    }
    let mut poller = Poller::new(&options);
    loop {
        let admin = poller.next().await;
        if !poller.check(Node::find(&admin, options.address()).await).is_some_and(|own| own.is_up) {
            continue;
        }
        let deadline = Deadline::after(&SystemClock, REPLACE_REPORT_INTERVAL);
        let removal = async { Node::find(&admin, old).await?.remove(&admin, &deadline).await };
        match Box::pin(removal).await {
            Ok(()) => return info!(log, "the replaced node is removed"; "address" => old),
            Err(error @ admin::Error::NotFound(_)) => {
                return warn!(log, "there is no node to replace"; "reason" => %error);
            }
            Err(error) => warn!(log, "the replaced node is not removed yet"; "reason" => %error),
        }
    }
}
