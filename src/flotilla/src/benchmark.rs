//! `flotilla bench`: measures a running cluster with keys of its own, and deletes them at the end.

use std::time::Duration;

use bench::Figures;
use clap::builder::NonEmptyStringValueParser;
use clap::value_parser;
use client::database::KeyRange;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::context::Context;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::output::{Record, note};
use crate::progress;
use crate::shutdown;

/// Time for the requests of a run that has ended early to arrive, before their keys are deleted.
const DRAIN_TIME: Duration = Duration::from_secs(1);
const SECONDS_MAX: f64 = 1e6;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The address of a node or scheduler of the cluster
    #[arg(long, value_name = "HOST:PORT", value_parser = NonEmptyStringValueParser::new())]
    cluster: String,
    /// Seconds of load before each measurement
    #[arg(long, default_value = "1", value_name = "SECONDS", value_parser = seconds)]
    warmup: Duration,
    /// Seconds of each measurement
    #[arg(long, default_value = "10", value_parser = positive_seconds)]
    seconds: Duration,
    /// Number of concurrent requests
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u64).range(1..=10_000))]
    clients: u64,
    /// Number of different keys, each with a value of 256 bytes
    #[arg(long, default_value_t = 100_000)]
    #[arg(value_parser = value_parser!(u64).range(1..=1_000_000_000))]
    keys: u64,
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|seconds| (0.0..=SECONDS_MAX).contains(seconds));
    let expected = || format!("expected a number from 0 to {SECONDS_MAX}");
    seconds.map(Duration::from_secs_f64).ok_or_else(expected)
}

fn positive_seconds(text: &str) -> Result<Duration, String> {
    let time = seconds(text)?;
    if time.is_zero() { Err("expected a number above 0".to_owned()) } else { Ok(time) }
}

/// Prints the rate and the latency of puts and of gets.
pub(crate) async fn run(args: Args, options: GlobalOptions) -> Result<(), Failure> {
    let Args { cluster, warmup, seconds, clients, keys } = args;
    let mut context = Context::new(GlobalOptions { endpoints: vec![cluster], ..options });
    let database = context.database().await?;
    let prefix = format!("bench-{:x}-", database.timestamp().await?);
    note(&format!("writing keys with the prefix {prefix}; they are deleted at the end"));
    let load = bench::Options { prefix: prefix.clone(), keys, clients, warmup, time: seconds };
    progress::report("measuring puts, and then gets");
    let measured = tokio::select! {
        // The first poll installs the signal handlers, before any key is written.
        biased;
        () = interrupted() => Err(Failure::Interrupted),
        measured = bench::measure(database.clone(), load) => measured.map_err(|error| match error {
            bench::Error::Request(error) => error.into(),
            bench::Error::MissingKey(_) => Failure::Unhealthy(error.to_string()),
        }),
    };
    if measured.is_err() {
        tokio::time::sleep(DRAIN_TIME).await;
    }
    if let Err(error) = database.raw().delete_range(KeyRange::prefix(prefix.clone())).await {
        note(&format!("warning: keys with the prefix {prefix} may be left: {error}"));
    }
    let [puts, gets] = measured?;
    let records = vec![record("put", clients, puts), record("get", clients, gets)];
    context.output.records(&["operation", "clients", "per second", "p50 ms", "p99 ms"], records)
}

fn record(operation: &str, clients: u64, figures: Figures) -> Record {
    let rate = figures.rate;
    let [p50, p99] = [figures.p50, figures.p99].map(|latency| latency.as_secs_f64() * 1e3);
    let cells = vec![
        operation.to_owned(),
        clients.to_string(),
        format!("{rate:.0}"),
        format!("{p50:.2}"),
        format!("{p99:.2}"),
    ];
    let json = json!({
        "operation": operation, "clients": clients, "rate": rate, "p50_ms": p50, "p99_ms": p99,
    });
    Record { cells, json }
}

/// Resolves at SIGINT, SIGTERM or SIGHUP, so that a lost terminal leaves no keys in a cluster.
async fn interrupted() {
    let hung_up =
        async { (!ignores_hangup()).then(|| signal(SignalKind::hangup()))?.ok()?.recv().await };
    tokio::select! {
        _ = shutdown::requested(false) => {}
        Some(()) = hung_up => {}
    }
}

/// Whether SIGHUP is ignored, as under `nohup`. A handler would override that.
fn ignores_hangup() -> bool {
    let status = procfs::process::Process::myself().and_then(|process| process.status());
    status.is_ok_and(|status| status.sigign & 1 != 0)
}
