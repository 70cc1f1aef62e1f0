//! `init`: founds a cluster of empty nodes, perhaps from a backup.

use std::time::Duration;

use admin::nodes::control::Control;
use admin::{Admin, CALL_TIMEOUT, Deadline};
use proto::internalpb::Opening;
use security::{Security, host_port};
use serde_json::json;

use super::backup::{FirstData, FirstDataArgs};
use crate::context::Context;
use crate::endpoints;
use crate::failure::Failure;
use crate::output::{counted, note};
use crate::parse::duration;
use crate::progress::ReportingClock;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    backup: FirstDataArgs,
    /// Wait no longer than this for the nodes to start
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    wait: Duration,
}

pub(super) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    // This call asks nothing, but refuses an empty list of endpoints.
    context.confirm(true, "")?;
    let first_data = FirstData::find(context, args.backup).await?;
    let address = host_port(&endpoints::discover(&context.options.endpoints)[0]);
    let security = endpoints::security(&context.options)?;
    let deadline = Deadline::after(&ReportingClock, args.wait);

    let node = Control { address: &address, security: &security };
    let nodes = node.found(first_data.is_some(), &deadline).await?;
    let (admin, opening) = await_regions(&address, &security, &deadline).await?;
    let is_changed = nodes > 0 || opening == Opening::AwaitsRestore;
    match (first_data, opening) {
        (None, Opening::Open) => {}
        (Some(first_data), Opening::AwaitsRestore) => {
            let restored = Box::pin(first_data.restore(context)).await;
            let closed = "the cluster serves no data until `init --from` has succeeded";
            restored.inspect_err(|_| note(closed))?;
            admin.opening(true).await?;
        }
        (Some(_), Opening::Open) => {
            let reason = "these nodes have a cluster already, and nothing was changed: use empty \
                          nodes that were started with --join, or `flotilla backup restore`";
            return Err(Failure::refused(reason));
        }
        (None, Opening::AwaitsRestore) => {
            let reason = "the cluster waits for its restore: repeat `flotilla init --from BACKUP`, \
                          or give it up by emptying the directories of all nodes";
            return Err(Failure::refused(reason));
        }
        (_, Opening::AwaitsRecovery) => {
            return Err(Failure::refused("a recovery is unfinished: repeat `flotilla recover`"));
        }
    }
    if is_changed {
        await_readiness(&address, &security, Deadline::after(&ReportingClock, args.wait)).await;
    }
    let id = admin.cluster_id;
    let text = match nodes {
        0 if is_changed => format!("cluster {id} serves"),
        0 => format!("cluster {id} exists already"),
        nodes => format!("founded cluster {id} of {}", counted(nodes as usize, "node")),
    };
    context.output.value(&json!({ "cluster_id": id.to_string(), "founded": nodes > 0 }), &text)
}

/// Waits until the cluster has its first regions, unless it cannot get any by itself.
async fn await_regions(
    address: &str,
    security: &Security,
    deadline: &Deadline<'_>,
) -> Result<(Admin, Opening), Failure> {
    loop {
        let asked = async {
            let admin = Admin::connect(&[address.to_owned()], CALL_TIMEOUT, security).await?;
            let state = admin.opening(false).await?;
            Ok::<_, admin::Error>((admin, state))
        };
        let awaited = match asked.await {
            Ok((admin, state))
                if state.has_regions || state.opening() == Opening::AwaitsRecovery =>
            {
                return Ok((admin, state.opening()));
            }
            Ok(_) => "the cluster waits for its first nodes".to_owned(),
            Err(error) => error.to_string(),
        };
        deadline.next_poll(|| awaited).await?;
    }
}

/// A node is ready when the others have their schedulers too.
async fn await_readiness(address: &str, security: &Security, deadline: Deadline<'_>) {
    while security.get(address, "/readyz").await.is_err() {
        if deadline.next_poll(String::new).await.is_err() {
            return note(&format!("warning: {address} is not ready yet; its /readyz says why"));
        }
    }
}
