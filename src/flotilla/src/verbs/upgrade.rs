//! `upgrade status`, `upgrade finish`: the versions of the cluster and of its servers.

use std::time::Duration;

use admin::text::{line, unix_time};
use admin::{Deadline, upgrade};
use proto::internalpb::{ServerVersion, UpgradeStatus};
use proto::upgrade::Stage;
use serde_json::{Value, json};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::parse::duration;
use crate::progress::ReportingClock;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Show the version of the cluster and of each server, and the next step
    Status,
    /// Let the cluster use the new version; afterwards no server can go back
    Finish {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Wait no longer than this for a server; the command can then be repeated
        #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
        wait: Duration,
    },
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    let admin = context.admin().await?;
    let Verb::Finish { yes, wait } = verb else {
        return print(context, &upgrade::status(&admin).await?);
    };
    let mut status = upgrade::check(&admin, &Deadline::after(&ReportingClock, wait)).await?;
    if status.stage() != Stage::Finished {
        let action = format!("After this, no server can go back to {}.", status.cluster_version);
        context.confirm(yes, &action)?;
        status = upgrade::finish(&admin, &Deadline::after(&ReportingClock, wait)).await?;
    }
    let text = format!("the cluster has version {}", status.cluster_version);
    context.output.value(&to_json(&status), &text)
}

fn print(context: &Context, status: &UpgradeStatus) -> Result<(), Failure> {
    let output = &context.output;
    if output.is_json() {
        return output.value(&to_json(status), "");
    }
    let cluster = vec![status.cluster_version.clone(), status.stage().name().to_owned()];
    output.section("cluster", &["cluster version", "upgrade"], vec![cluster])?;
    let header = ["role", "name", "address", "version", "state"];
    output.section("server", &header, status.servers.iter().map(cells).collect())?;
    if let Some(step) = next_step(status) {
        note(&line(&step));
    }
    Ok(())
}

fn cells(server: &ServerVersion) -> Vec<String> {
    let version = if server.version.is_empty() { "unknown" } else { &server.version };
    let state = if server.is_silent { "silent" } else { "up" };
    [server.role_name(), &server.name, &server.address, version, state].map(line).to_vec()
}

fn next_step(status: &UpgradeStatus) -> Option<String> {
    let old = &status.cluster_version;
    let way_back = match status.stage() {
        Stage::Finished => return None,
        Stage::Finishing => format!("no server can go back to {old}"),
        Stage::Mixed | Stage::Unfinished if status.finish_at_ms == 0 => {
            format!("servers can go back to {old} until `flotilla upgrade finish`")
        }
        Stage::Mixed | Stage::Unfinished => format!(
            "servers can go back to {old} until `flotilla upgrade finish`, or until the upgrade \
             finishes by itself at {}",
            unix_time(status.finish_at_ms)
        ),
    };
    Some(match status.obstacles() {
        Some(servers) => format!("{way_back}. The upgrade waits because {servers}"),
        None => way_back,
    })
}

fn to_json(status: &UpgradeStatus) -> Value {
    let server = |server: &ServerVersion| {
        json!({
            "role": server.role_name(),
            "name": server.name,
            "address": server.address,
            "version": Some(&server.version).filter(|version| !version.is_empty()),
            "silent": server.is_silent,
        })
    };
    json!({
        "cluster_version": status.cluster_version,
        "state": status.stage().name(),
        "finishes_at": (status.finish_at_ms > 0).then(|| unix_time(status.finish_at_ms)),
        "servers": status.servers.iter().map(server).collect::<Vec<_>>(),
    })
}
