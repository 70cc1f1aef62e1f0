//! What a node with etcd's flags does before its gateway serves: it sees to it that the cluster has
//! the data which etcd has left on any of its first members.
//!
//! All first members ask each other, and [`choose_source`] tells each who imports. The others wait
//! until the cluster has a history. An interrupted import begins again, because the files of etcd
//! stay in their place until then.

use std::sync::OnceLock;
use std::time::Duration;

use admin::nodes::control::Control;
use admin::nodes::founding::Contacts;
use client::{Client, Settings};
use etcd::admin::{Source, Users, choose_source, has_history, import};
use etcd::snapshot::DATABASE_PATH;
use futures::future::try_join_all;
use proto::internalpb::{EtcdData, NodeDescription};
use slog::{Logger, info, warn};
use tokio::time::{Instant, sleep};

use super::shared::Node;
use super::{member_dir, stuck_move};
use crate::error::Error;
use crate::systemd::LongStep;

/// The pause between two attempts grows with the wait, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// A write of an import may wait this long for splits and elections.
const REQUEST_BUDGET: Duration = Duration::from_secs(60);

/// Why an attempt has not ended the preparation.
enum Obstacle {
    Passing(String),
    /// The cluster serves, and the member at this address imports.
    Import(String),
    Final(Error),
}

fn passing(reason: impl ToString) -> Obstacle {
    Obstacle::Passing(reason.to_string())
}

/// It blocks its thread while it reads the files of etcd.
pub(super) async fn prepare(node: &Node, log: &Logger) -> Result<(), Error> {
    let started = Instant::now();
    let mut next_log = started + LOG_INTERVAL;
    // An import may take any time, and some first members have no store until it has ended.
    let long_step = OnceLock::new();
    let note_import = || {
        node.options.gateway.startup_probe.note_import();
        long_step.get_or_init(|| LongStep::begin("the cluster imports the data of etcd"));
    };
    loop {
        match Box::pin(attempt(node, &note_import, log)).await {
            Ok(()) => return Ok(()),
            Err(Obstacle::Final(error)) => return Err(error),
            Err(_) if Instant::now() < next_log => {}
            Err(Obstacle::Import(address)) => {
                info!(log, "another member imports the data of etcd"; "address" => address);
                next_log = Instant::now() + LOG_INTERVAL;
            }
            Err(Obstacle::Passing(reason)) => {
                warn!(log, "the member serves no client yet"; "reason" => reason);
                for advice in Box::pin(stuck_move::advice(node)).await {
                    warn!(log, "{advice}");
                }
                next_log = Instant::now() + LOG_INTERVAL;
            }
        }
        sleep((started.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

async fn attempt(node: &Node, note_import: &impl Fn(), log: &Logger) -> Result<(), Obstacle> {
    let dir = &node.options.node.data_dir;
    let has_data = member_dir::has_etcd_data(dir);
    if has_data || node.state.get().awaits_adoption {
        await_adoption(node, note_import, log).await?;
        if has_data {
            member_dir::end_adoption(dir).map_err(Obstacle::Final)?;
            info!(log, "the cluster has its own data, and those of etcd are kept in member.etcd");
        }
        node.state.change(|state| state.awaits_adoption = false).map_err(Obstacle::Final)?;
    }
    if member_dir::lacks_decoy(dir) {
        require_membership(node)?;
        if let Err(error) = member_dir::make_decoy(dir) {
            warn!(log, "supervisors may not recognize the data directory"; "reason" => %error);
        }
    }
    Ok(())
}

fn require_membership(node: &Node) -> Result<(), Obstacle> {
    match node.store.borrow().is_some() {
        true => Ok(()),
        false => Err(passing("the node has not joined its cluster yet")),
    }
}

/// Connects to the node's own cluster. A first member that founds none, such as the last of four,
/// is admitted only after the adoption, and until then reaches the cluster of the founders.
async fn connect(node: &Node) -> Result<Client, Obstacle> {
    let addresses = match require_membership(node) {
        Ok(()) => vec![node.options.address().to_owned()],
        Err(_) if node.options.contacts() == Contacts::Join => node.options.listed(),
        Err(obstacle) => return Err(obstacle),
    };
    Client::connect_with(&addresses, Settings::default(), node.security()).await.map_err(passing)
}

/// It calls `note_import` when the cluster runs and a member has been chosen to import.
async fn await_adoption(
    node: &Node,
    note_import: &impl Fn(),
    log: &Logger,
) -> Result<(), Obstacle> {
    let members = ask_members(node).await;
    let choice = members.as_deref().map(|all| choose_source(all, &node.options.etcd_learners));
    if choice == Ok(Ok(None)) {
        return Ok(());
    }
    let refusal = |reason| Obstacle::Final(Error::Invalid(reason));
    if let (Ok(Err(reason)), Err(_)) = (&choice, require_membership(node)) {
        return Err(refusal(reason.clone()));
    }
    let client = connect(node).await?;
    let prefix = &node.options.gateway.prefix;
    if has_history(&client, prefix).await.map_err(passing)? {
        // The files of etcd stay until it is certain that this is the node's cluster.
        return require_membership(node);
    }
    let source = choice.map_err(passing)?.map_err(refusal)?;
    note_import();
    if let Some(other) = source.filter(|source| *source != node.options.address()) {
        return Err(Obstacle::Import(other.to_owned()));
    }

    let database = node.options.node.data_dir.join(DATABASE_PATH);
    info!(log, "importing the data of etcd"; "from" => %database.display());
    let opened = Source::open(&database, Users::Copy);
    let mut source = opened.map_err(|error| Obstacle::Final(Error::failed(error)))?;
    let client = client.with_settings(Settings { budget: REQUEST_BUDGET, ..client.settings() });
    let report =
        Box::pin(import(&client, prefix, &mut source, |_, _| {})).await.map_err(passing)?;
    info!(log, "imported the data of etcd"; "keys" => report.keys, "revision" => report.revision);
    require_membership(node)
}

/// The first of two members founds its cluster alone, and admits the second after the adoption.
fn has_other_cluster(node: &Node, other: &NodeDescription) -> bool {
    node.options.contacts() == Contacts::None && other.store_id != 0
}

/// What etcd has left on each of the first members. The error names one that is in the way.
async fn ask_members(node: &Node) -> Result<Vec<(String, Option<EtcdData>)>, String> {
    let options = &node.options;
    let own = options.address().to_owned();
    let mut others = options.listed();
    others.extend(options.gateway.initial_cluster.iter().flat_map(|it| it.addresses.clone()));
    others.retain(|address| *address != own);
    others.sort();
    others.dedup();
    let ask =
        async |address: String| match (Control { address: &address, security: node.security() })
            .describe()
            .await
        {
            Ok(Some(description)) if has_other_cluster(node, &description) => Err(format!(
                "{address} has a cluster: join it with --initial-cluster-state existing"
            )),
            Ok(description) => Ok((address, description.and_then(|it| it.etcd_data))),
            Err(_) => Err(format!("the first member at {address} may have data of etcd: start it")),
        };
    let mut members = try_join_all(others.into_iter().map(ask)).await?;
    members.push((own, options.etcd_data));
    Ok(members)
}
