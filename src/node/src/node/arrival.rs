//! How an empty node gets its cluster: it finds one, founds one with its peers, or is told to.
//! [`admin::nodes::founding`] has the rules.

use std::collections::BTreeSet;
use std::time::Duration;

use admin::nodes::control::Control;
use admin::nodes::founding::{
    Contacts, InitRefusal, Listed, check_init, check_peers, may_join, may_join_peers,
};
use admin::{Admin, CALL_TIMEOUT};
use admission::Gate;
use futures::FutureExt;
use futures::future::{join_all, select_ok};
use proto::flotillapb::HistoryRequest;
use proto::internalpb::Opening;
use proto::internalpb::node_description::Stage;
use slog::{Logger, info, warn};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::shared::{Node, Phase};
use super::state::{Founding, Origin, Purpose};
use crate::error::Error;

/// The pause between two searches grows with the wait, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Nodes that start together wait for each other. Only a longer wait is logged, at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_LOG_DELAY: Duration = Duration::from_millis(500);

const AWAITS_INIT: &str = "the node is empty, and has found no cluster: start the other nodes, \
                           list a running one in --join, or run `flotilla init` if this is a new \
                           cluster";

/// A request of `flotilla init`. The reply is the number of the first nodes.
pub(super) struct Init {
    pub(super) awaits_restore: bool,
    pub(super) reply: oneshot::Sender<Result<u32, InitRefusal>>,
}

/// How a node has got its cluster.
pub(super) enum Arrival {
    Joins(Opening),
    FoundsWithPeers,
    FoundsAsTold,
}

fn awaited_by_joiner(node: &Node) -> &'static str {
    if node.options.etcd_data.is_some() {
        "the member has data of etcd, and waits for the cluster of the other first members"
    } else if node.options.stands_in_for_etcd() {
        "the member is empty, and no cluster has admitted it yet"
    } else {
        AWAITS_INIT
    }
}

/// Answers nobody from now on, until [`Node::open_gate`].
pub(super) fn close_gate(node: &Node) {
    let awaited = match node.options.contacts() {
        Contacts::Peers => "the node is empty, and asks its peers",
        Contacts::Join | Contacts::None => awaited_by_joiner(node),
    };
    node.port.set_gate(Gate::Closed(awaited.to_owned()));
}

pub(super) async fn wait(
    node: &Node,
    inits: &mut mpsc::Receiver<Init>,
    log: &Logger,
) -> Result<Arrival, Error> {
    // The search pauses while a request is checked, so the node never does both.
    let mut search = Box::pin(search(node, log));
    loop {
        let Init { awaits_restore, reply } = tokio::select! {
            arrival = &mut search => return Ok(arrival),
            Some(init) = inits.recv() => init,
        };
        node.phase.send_replace(Phase::Asked);
        let outcome = may_found(node).await;
        if let Ok(nodes) = outcome {
            let purpose = if awaits_restore { Purpose::Restore } else { Purpose::NewCluster };
            node.state.change(|state| {
                state.origin = Origin::ToldToFound(Founding { purpose, nodes });
                state.awaits_restore = awaits_restore;
            })?;
            info!(log, "founding a cluster, as `flotilla init` has asked"; "nodes" => nodes);
            // The command may have ended. It can be repeated.
            let _ = reply.send(outcome);
            return Ok(Arrival::FoundsAsTold);
        }
        node.phase.send_replace(Phase::Waiting);
        let _ = reply.send(outcome);
    }
}

/// Returns the number of nodes with which the cluster would begin.
async fn may_found(node: &Node) -> Result<u32, InitRefusal> {
    let Answers { listed, nodes, refusal } = ask_list(node).await;
    if let Some(refusal) = refusal {
        return Err(InitRefusal::Final(refusal));
    }
    let is_called = node.is_called();
    if node.options.contacts() == Contacts::Peers {
        let awaited = check_peers(&listed, is_called).err();
        return Err(InitRefusal::NotYet(awaited.unwrap_or("the peers are founding".to_owned())));
    }
    if is_called || node.port.foreign_calls.callers().claimant.is_some() {
        let reason = "a cluster calls this node: run `flotilla recover` at one of its survivors, \
                      or stop all of them and restart this node";
        return Err(InitRefusal::Final(reason.to_owned()));
    }
    check_init(&listed).map(|()| nodes)
}

/// What the nodes of the command line have answered.
struct Answers {
    listed: Vec<(String, Listed)>,
    /// The number of those that have answered, with this node, whose call to itself may have
    /// failed.
    nodes: u32,
    /// Names the silent nodes that run, but have another token or other settings for TLS.
    refusal: Option<String>,
}

async fn ask_list(node: &Node) -> Answers {
    let addresses = node.options.listed();
    let ask = async |address| Control { address, security: node.security() }.describe().await;
    let answers = join_all(addresses.iter().map(String::as_str).map(ask)).await;
    let processes = answers.iter().flatten().flatten().map(|answer| answer.process_id);
    let nodes = processes.chain([node.process_id]).collect::<BTreeSet<u64>>().len() as u32;
    let refusal = refusal(node, &addresses, &answers).await;
    let mut listed = Vec::new();
    for (address, answer) in addresses.into_iter().zip(answers) {
        let answer = match answer {
            _ if address == node.options.address() => Listed::Itself,
            Err(_) => Listed::Silent,
            // A separate server may belong to a cluster that has data.
            Ok(None) => Listed::Member,
            Ok(Some(answer)) if answer.process_id == node.process_id => Listed::Itself,
            Ok(Some(answer)) => match answer.stage() {
                Stage::Member => Listed::Member,
                Stage::Empty => Listed::Empty,
                Stage::Asked => Listed::Asked,
                Stage::Founding => Listed::Founding,
            },
        };
        listed.push((address, answer));
    }
    Answers { listed, nodes, refusal }
}

/// Says which other nodes have failed to answer because of TLS, and why.
async fn refusal<T>(
    node: &Node,
    addresses: &[String],
    answers: &[Result<T, Status>],
) -> Option<String> {
    let own = node.options.address();
    let mut diagnoses = Vec::new();
    for (address, answer) in addresses.iter().zip(answers) {
        if let Err(failed) = answer
            && address != own
        {
            let diagnosis = node.security().diagnose(address, failed);
            diagnoses.push(async move { Some(format!("{address}: {}", diagnosis.await?)) });
        }
    }
    let reasons: Vec<String> = join_all(diagnoses).await.into_iter().flatten().collect();
    (!reasons.is_empty()).then(|| format!("the node at {own} cannot call {}", reasons.join("; ")))
}

async fn search(node: &Node, log: &Logger) -> Arrival {
    let started = Instant::now();
    let mut next_log = started + FIRST_LOG_DELAY;
    loop {
        let (awaited, looks_for_cluster) = match node.options.contacts() {
            Contacts::Peers => {
                let Answers { listed, refusal, .. } = ask_list(node).await;
                let is_called = node.is_called();
                match check_peers(&listed, is_called) {
                    Ok(()) => return Arrival::FoundsWithPeers,
                    Err(awaited) => {
                        (refusal.unwrap_or(awaited), may_join_peers(&listed, is_called))
                    }
                }
            }
            Contacts::Join | Contacts::None => (awaited_by_joiner(node).to_owned(), true),
        };
        node.port.set_gate(Gate::Closed(awaited.clone()));
        let mut last_answer = String::new();
        if looks_for_cluster {
            match find_cluster(node).await {
                Ok(opening) => return Arrival::Joins(opening),
                Err(error) => last_answer = format!(" ({error})"),
            }
        }
        if Instant::now() >= next_log {
            warn!(log, "{awaited}{last_answer}");
            next_log = Instant::now() + LOG_INTERVAL;
        }
        sleep((started.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// Finds a cluster that takes new stores, and returns whom it serves.
async fn find_cluster(node: &Node) -> Result<Opening, admin::Error> {
    let ask = |address: String| async move {
        let admin = Admin::connect(&[address], CALL_TIMEOUT, node.security()).await?;
        if !may_join(admin.cluster_id, node.port.foreign_calls.callers().claimant) {
            return Err(admin::Error::refused("an earlier cluster than that calls this node"));
        }
        check_admission(node, &admin).await?;
        match admin.opening(false).await?.opening() {
            Opening::AwaitsRecovery => Err(admin::Error::refused("it is being recovered")),
            opening => Ok(opening),
        }
    };
    let mut others = node.options.listed();
    others.retain(|address| address != node.options.address());
    let found = select_ok(others.into_iter().map(|address| ask(address).boxed())).await;
    found.map(|(opening, _)| opening)
}

/// A node with etcd's flags joins only if etcd's list of members expects it.
async fn check_admission(node: &Node, admin: &Admin) -> Result<(), admin::Error> {
    let gateway = &node.options.gateway;
    let Some(initial) = &gateway.initial_cluster else { return Ok(()) };
    let history = admin.history(HistoryRequest::default()).await?;
    let registered = history.registrations.unwrap_or_default().gateways;
    if registered.is_empty() {
        // A cluster without gateways has no such list. The node may take the place of another.
        return admin::nodes::Node::find(admin, node.options.address()).await.map(drop);
    }
    etcd::check_admission(&registered, &gateway.prefix, node.options.address(), &initial.token)
        .map_err(|refusal| admin::Error::refused(refusal.to_string()))
}
