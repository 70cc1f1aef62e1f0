//! `tso`: a timestamp from the scheduler (timestamp oracle), and its parts.

use client::timestamp::{LOGICAL_BITS, physical_ms};
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::past_time;
use crate::timestamp_arg::{self, TimestampArg, show};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Timestamp or a program's `at` to decode, which needs no cluster; or a time such as '5m ago'
    /// [default: a new timestamp from the scheduler]
    #[arg(value_parser = parse)]
    timestamp: Option<TimestampArg>,
}

/// Any number can be decoded, even one that is too small to be a moment of a cluster.
fn parse(typed: &str) -> Result<TimestampArg, String> {
    typed.parse().map(TimestampArg::Timestamp).or_else(|_| timestamp_arg::parse(typed))
}

/// Prints the timestamp, its time of day, and its logical counter.
pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let timestamp = match args.timestamp.unwrap_or(TimestampArg::Now) {
        TimestampArg::Timestamp(timestamp) => timestamp,
        TimestampArg::Cursor(cursor) => cursor.timestamp,
        TimestampArg::Now => context.client().await?.timestamp().await?,
        time => past_time::resolve(&context.database().await?, "tso", time).await?,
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
