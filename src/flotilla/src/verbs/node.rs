//! `node remove`: takes all roles of a node out of its cluster.

use std::time::Duration;

use admin::nodes::Node;
use admin::{Deadline, SystemClock};
use security::Address;
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::parse::duration;

/// With fewer stores, a cluster survives no failure.
const SAFE_STORES_MIN: usize = 3;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Move the data of a node to the others, and remove it, whether it runs or not
    Remove {
        /// The address of the node, host:port
        #[arg(value_parser = Address::parse_url)]
        address: Address,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Wait no longer than this; the command can then be repeated
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
        wait: Duration,
    },
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    let Verb::Remove { address, yes, wait } = verb;
    let address = address.to_string();
    let admin = context.admin().await?;
    let node = Node::find(&admin, &address).await?;
    let action =
        format!("This ends the node at {address}; its data directory cannot be used again.");
    context.confirm(yes, &action)?;
    node.remove(&admin, &Deadline::after(&SystemClock, wait)).await?;
    if node.others_up < SAFE_STORES_MIN {
        note("the cluster now survives no failure: add a node with `flotilla node --join`");
    }
    let json = json!({ "address": address, "state": "removed" });
    context.output.value(&json, &format!("node {address} is removed"))
}
