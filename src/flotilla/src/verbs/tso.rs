//! `tso`: a timestamp from the scheduler (timestamp oracle), and its parts.

use client::core::txn::{LOGICAL_BITS, physical_ms};
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::timestamp_arg::show;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Timestamp to decode [default: a new one from the scheduler]
    timestamp: Option<u64>,
}

/// Prints the timestamp, its time of day, and its logical counter.
pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let timestamp = match args.timestamp {
        Some(timestamp) => timestamp,
        None => context.client().await?.timestamp().await?,
    };
    let physical_ms = physical_ms(timestamp);
    let logical = timestamp & ((1 << LOGICAL_BITS) - 1);
    let fields = [
        ("timestamp", timestamp.to_string()),
        ("time", show(timestamp)),
        ("logical", logical.to_string()),
    ];
    let json = json!({
        "timestamp": timestamp.to_string(),
        "time": show(timestamp),
        "physical_ms": physical_ms.to_string(),
        "logical": logical.to_string(),
    });
    context.output.fields(&fields, &json)
}
