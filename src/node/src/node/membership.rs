//! The life of a node in its cluster: it starts or arrives, and then reports what its directory
//! holds, and follows the orders in the answers. The leading scheduler makes all decisions.

use std::sync::Arc;
use std::time::Duration;

use admin::nodes::founding::{Directory, Rivalry, Start, must_yield, start};
use admin::{Admin, CALL_TIMEOUT};
use admission::Callers;
use futures::future::BoxFuture;
use proto::internalpb::node_orders::Action;
use proto::internalpb::{NodeOrders, NodeReport};
use server::Ready;
use slog::{Logger, info, warn};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::arrival::{self, Arrival, Init};
use super::options::has_cluster;
use super::own_scheduler::{OwnScheduler, is_empty};
use super::shared::{Node, Phase};
use super::state::{Founding, Origin};
use crate::error::Error;

/// The pause between two reports of a node whose membership is complete.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Before that, the pause grows with the wait, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

pub(super) struct Membership {
    node: Arc<Node>,
    scheduler: OwnScheduler,
    log: Logger,
    started: Instant,
    /// The connection of the last report that was answered.
    admin: Option<Admin>,
}

/// What the leader has said to a report.
enum Answer {
    Orders(NodeOrders),
    /// The node is to join the members at these addresses.
    Invitation(NodeOrders, Vec<String>),
}

impl Membership {
    /// Decides how the node starts, and starts its scheduler if it has one or founds a cluster.
    pub(super) async fn begin(node: Arc<Node>, log: Logger) -> Result<Membership, Error> {
        let mut scheduler = OwnScheduler::open(node.clone(), log.clone()).await?;
        let member = scheduler.member()?;
        let settings = &node.options.node;
        let directory = Directory {
            has_scheduler: member.is_some(),
            has_store: has_cluster(&settings.data_dir),
            is_told_to_found: matches!(node.state.get().origin, Origin::ToldToFound(_)),
            has_emptied_scheduler: is_empty(&settings.scheduler_dir()),
        };
        if !directory.has_scheduler && !directory.has_store {
            let initial_cluster = node.options.gateway.initial_cluster.as_ref();
            node.state.change(|state| {
                state.is_new = true;
                state.awaits_adoption = initial_cluster.is_some_and(|it| it.addresses.len() > 1);
            })?;
        }
        let start = start(directory, node.options.contacts());
        let is_one_of_peers = member.as_ref().is_some_and(|member| member.name.is_none());
        if start == Start::Wait {
            arrival::close_gate(&node);
        } else {
            node.open_gate();
            node.phase.send_replace(if is_one_of_peers { Phase::WithPeers } else { Phase::Member });
        }
        match start {
            Start::Resume => scheduler.resume(member.expect("the directory has a scheduler"))?,
            Start::WithoutScheduler => scheduler.go_without()?,
            Start::FoundAsTold => scheduler.found_as_told()?,
            Start::FoundForRecovery => {
                warn!(log, "the scheduler is empty, and waits for `flotilla recover`");
                node.state
                    .change(|state| state.origin = Origin::ToldToFound(Founding::FOR_RECOVERY))?;
                scheduler.found_as_told()?;
            }
            Start::FoundAlone => scheduler.found_unasked()?,
            Start::Wait => {}
        }
        Ok(Membership { node, scheduler, log, started: Instant::now(), admin: None })
    }

    /// Runs until `stop` resolves or the node cannot go on.
    pub(super) async fn run(
        mut self,
        mut inits: mpsc::Receiver<Init>,
        mut stop: BoxFuture<'static, ()>,
    ) -> Result<(), Error> {
        if *self.node.phase.borrow() == Phase::Waiting {
            let arrival = tokio::select! {
                arrival = Box::pin(arrival::wait(&self.node, &mut inits, &self.log)) => arrival?,
                () = &mut stop => return Ok(()),
            };
            self.arrive(arrival)?;
        }
        drop(inits);
        let outcome = Box::pin(self.follow_orders(stop)).await;
        outcome.and(self.scheduler.stop().await)
    }

    fn arrive(&mut self, arrival: Arrival) -> Result<(), Error> {
        let mut phase = Phase::Member;
        match arrival {
            Arrival::Joins(opening) => {
                self.scheduler.go_without()?;
                self.node.follow_opening(opening)?;
            }
            Arrival::FoundsWithPeers => {
                phase = Phase::WithPeers;
                self.scheduler.found_unasked()?;
            }
            Arrival::FoundsAsTold => self.scheduler.found_as_told()?,
        }
        self.node.open_gate();
        self.node.phase.send_replace(phase);
        self.started = Instant::now();
        Ok(())
    }

    async fn follow_orders(&mut self, mut stop: BoxFuture<'static, ()>) -> Result<(), Error> {
        loop {
            if self.scheduler.is_joining_too_long()? {
                warn!(
                    self.log,
                    "the scheduler has not been accepted by its group, and is given up"
                );
                self.scheduler.discard().await?;
            }
            let report = self.report()?;
            let node = self.node.clone();
            let admin = self.admin.take();
            let exchange = exchange(&node, admin, report, self.pause());
            let answer = tokio::select! {
                answer = Box::pin(exchange) => answer,
                () = self.scheduler.ended() => {
                    self.scheduler.handle_end().await?;
                    continue;
                }
                () = await_call_of_earlier_cluster(&node) => return Err(node.state.note_call()),
                () = &mut stop => return Ok(()),
            };
            match answer {
                Ok((admin, answer)) => {
                    self.admin = Some(admin);
                    self.obey(answer).await?;
                }
                Err(reason) => self.note_membership(Err(reason)),
            }
        }
    }

    fn is_arriving(&self) -> bool {
        self.node.membership.borrow().is_err() || self.node.state.get().awaits_restore
    }

    fn pause(&self) -> Duration {
        match self.is_arriving() {
            true => (self.started.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX),
            false => REPORT_INTERVAL,
        }
    }

    /// The report without the id of the store, which may not be known yet.
    fn report(&self) -> Result<NodeReport, Error> {
        let member = self.scheduler.member()?;
        if member.is_some() {
            self.node.state.change(|state| state.origin.on_identity())?;
        }
        let options = &self.node.options;
        // The setting stays on the command line, while another node may get that address. And the
        // roles replace their predecessors at the same address by themselves.
        let replaces = self.node.state.get().is_new && options.node.replace != options.address();
        Ok(NodeReport {
            name: options.name.clone(),
            group_id: member.as_ref().map_or(0, |member| member.group_id),
            member_id: member.as_ref().map_or(0, |member| member.id),
            is_joining: self.scheduler.exists() && member.is_none(),
            replaces: if replaces { options.node.replace.clone() } else { String::new() },
            is_arriving: self.is_arriving(),
            ..NodeReport::default()
        })
    }

    async fn obey(&mut self, answer: Answer) -> Result<(), Error> {
        let orders = match answer {
            Answer::Orders(orders) => orders,
            Answer::Invitation(orders, members) => {
                if !self.scheduler.exists() {
                    self.scheduler.join(orders.name.clone(), members)?;
                }
                orders
            }
        };
        if orders.action() == Action::Discard {
            info!(self.log, "discarding the scheduler, which is no member any more");
            self.scheduler.discard().await?;
        }
        self.node.follow_opening(orders.opening())?;
        if !orders.replacement.is_empty() {
            info!(self.log, "--replace: {}", orders.replacement);
        }
        if orders.is_recorded {
            self.node.state.change(|state| state.is_new = false)?;
        }
        self.note_membership(if orders.awaited.is_empty() { Ok(()) } else { Err(orders.awaited) });
        Ok(())
    }

    fn note_membership(&self, now: Result<(), String>) {
        if self.node.membership.borrow().is_err() {
            self.node.membership.send_modify(|membership| *membership = now);
        }
    }
}

/// Resolves if the node's address belongs to an earlier cluster.
async fn await_call_of_earlier_cluster(node: &Node) {
    let state = node.state.get();
    // etcd lets a member found a cluster at any address, and its tools rely on that.
    if state.has_yielded || node.options.stands_in_for_etcd() {
        return std::future::pending().await;
    }
    let has_founded_unasked =
        state.origin == Origin::FoundedUnasked(node.options.address().to_owned());
    let mut calls = node.port.foreign_calls.subscribe();
    let mut store = node.store.subscribe();
    loop {
        let Callers { has_stray_messages, claimant } = *calls.borrow_and_update();
        let own_cluster = store.borrow_and_update().as_ref().map(|ready| ready.cluster_id);
        if must_yield(Rivalry { own_cluster, claimant, has_founded_unasked, has_stray_messages }) {
            return;
        }
        // The senders are parts of `node`, so neither fails.
        tokio::select! {
            _ = calls.changed() => {}
            _ = store.changed() => {}
        }
    }
}

/// Pauses, and sends a report. The error says why there is no answer.
async fn exchange(
    node: &Node,
    admin: Option<Admin>,
    mut report: NodeReport,
    pause: Duration,
) -> Result<(Admin, Answer), String> {
    let unanswered = |error| format!("the cluster cannot be asked: {error}");
    let registered = node.store.borrow().clone();
    let Some(Ready { cluster_id, store_id, .. }) = registered else {
        sleep(pause).await;
        return Err("the store has not joined its cluster yet".to_owned());
    };
    report.store_id = store_id;
    sleep(pause).await;
    let admin = match admin {
        Some(admin) => admin,
        None => {
            // The node's own port leads to a scheduler, whichever nodes have come and gone.
            let own = node.options.address().to_owned();
            let addresses = [&[own], &node.options.store.schedulers[..]].concat();
            Admin::unconnected(&addresses, cluster_id, CALL_TIMEOUT, node.security())
                .map_err(unanswered)?
        }
    };
    let orders = admin.report_node(report).await.map_err(unanswered)?;
    let answer = if orders.action() == Action::Join {
        let members = admin.members().await.map_err(unanswered)?.members;
        let addresses = members.into_iter().flat_map(|member| member.peer_urls);
        Answer::Invitation(orders, addresses.collect())
    } else {
        Answer::Orders(orders)
    };
    Ok((admin, answer))
}
