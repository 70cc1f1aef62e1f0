//! `store safe-to-stop`: whether the cluster would go on serving without a store's machine.

use std::time::Duration;

use admin::{Deadline, safe_to_stop};
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::parse::duration;
use crate::progress::ReportingClock;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Store id
    store: u64,
    /// Wait until it is safe, but no longer than this [default: 10m]
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "10m",
        value_parser = duration
    )]
    wait: Option<Duration>,
}

/// Prints the answer; exit code 7 if the store is not safe to stop.
pub(super) async fn run(context: &mut Context, Args { store, wait }: Args) -> Result<(), Failure> {
    let client = context.client().await?;
    let deadline = Deadline::after(&ReportingClock, wait.unwrap_or_default());
    let obstacle = safe_to_stop::wait(&client, &context.admin().await?, store, deadline).await?;
    let json =
        json!({ "store": store.to_string(), "safe": obstacle.is_none(), "reason": obstacle });
    let Some(obstacle) = obstacle else {
        return context.output.value(&json, &format!("store {store} is safe to stop"));
    };
    context.output.value(&json, &obstacle)?;
    Err(Failure::Unhealthy(format!("store {store} is not safe to stop")))
}
