//! `flotilla bench`: gives the benchmark its runtime, certificates and signals; prints its report.

use std::io::Write as _;

use security::Security;
use tokio::signal::unix::{SignalKind, signal};

use crate::endpoints;
use crate::failure::Failure;
use crate::options::{GlobalOptions, OutputFormat};
use crate::output::note;
use crate::shutdown;

pub(crate) fn run(
    args: &bench::Args,
    options: GlobalOptions,
    has_output_flag: bool,
) -> Result<(), Failure> {
    let is_json = matches!(options.output, Some(OutputFormat::Json | OutputFormat::Jsonl));
    if has_output_flag && matches!(options.output, Some(OutputFormat::Csv | OutputFormat::Raw)) {
        note("warning: this --output has no effect on `bench`, which prints tables or JSON");
    }
    let security = match args.cluster.clone() {
        Some(address) => {
            endpoints::security(&GlobalOptions { endpoints: vec![address], ..options })?
        }
        None => Security::default(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Failure::io("cannot start a runtime"))?;
    let report = runtime.block_on(bench::run(args, security, Box::pin(interrupted())));
    let report = report.map_err(|error| match error {
        bench::Error::UnknownCase { .. } | bench::Error::Usage(_) => {
            Failure::Usage(error.to_string())
        }
        bench::Error::Interrupted => Failure::Interrupted,
        other => Failure::Server(format!("bench: {other}")),
    })?;
    let text = if is_json { format!("{}\n", report.json()) } else { report.to_string() };
    write!(std::io::stdout().lock(), "{text}").map_err(Failure::io("stdout"))?;
    match report.missed.is_empty() {
        true => Ok(()),
        false => Err(Failure::Unhealthy(format!("missed goals: {}", report.missed.join(", ")))),
    }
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
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 != 0)
}
