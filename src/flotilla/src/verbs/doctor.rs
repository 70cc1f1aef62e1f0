//! `doctor`: prints the findings of the crate [`doctor`], as paragraphs for a terminal, a line each
//! for a pipe, or one JSON object.

use std::time::Duration;

use admin::{Admin, SystemClock};
use client::Client;
use doctor::network::{Connections, Network};
use doctor::{Collector, Health, Report, STUCK_AFTER_SECONDS, quoted};
use playground::registry;
use security::Security;
use serde_json::Value;

use super::format;
use crate::context::{Context, settings};
use crate::endpoints;
use crate::failure::Failure;
use crate::options::{GlobalOptions, OutputFormat};
use crate::output::{counted, note};
use crate::parse::duration;
use crate::progress;

/// Time limit for finding out why no scheduler answers.
const ADVICE_TIMEOUT: Duration = Duration::from_millis(750);
const WIDTH_MAX: usize = 100;
/// The width of the labels of a paragraph.
const INDENT: usize = 10;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Age from which locks, the current step of an operator, and automatic work count as stuck
    #[arg(long, value_name = "DURATION", default_value = format!("{STUCK_AFTER_SECONDS}s"), value_parser = duration)]
    stuck_after: Duration,
}

/// Prints the findings; exit code 7 if there are any, 4 if no scheduler answers.
pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let options = &context.options;
    let security = endpoints::security(options)?;
    progress::report("examining the cluster");
    // With the default timeout, silent schedulers are examined to the end, and become findings.
    tokio::select! {
        outcome = Box::pin(examine(context, args, security.clone())) => outcome,
        failure = endpoints::silence(options, &security), if !options.has_default_timeout() => {
            Err(failure)
        }
    }
}

async fn examine(context: &Context, args: Args, security: Security) -> Result<(), Failure> {
    let options = &context.options;
    let network = Network::reaching(&endpoints::discover(&options.endpoints), security).await;
    let collector = Collector {
        servers: &network,
        clock: &SystemClock,
        settings: settings(options),
        endpoints: &|| endpoints::discover(&options.endpoints),
        restarts: registry::restarts,
    };
    let report = collector.examine(args.stuck_after).await;
    print(context, &report)?;
    if report.reaches_no_scheduler {
        let advice = endpoints::advice(&options.endpoints, &network.security, ADVICE_TIMEOUT).await;
        return Err(client::Error::Unreachable(advice).into());
    }
    match report.finding_count() {
        0 => Ok(()),
        count => Err(Failure::Unhealthy(counted(count, "finding"))),
    }
}

/// The health of the cluster, for `status` and the shell's prompt.
pub(crate) async fn health(client: Client, admin: Admin) -> Result<Health, Failure> {
    let network = Network { security: admin.security.clone() };
    Ok(doctor::health(&network, &Connections { client, admin }, &SystemClock).await?)
}

fn print(context: &Context, report: &Report) -> Result<(), Failure> {
    let flags = connection_flags(&context.options);
    let rows = report.rows(&flags);
    match context.output.format {
        OutputFormat::Json | OutputFormat::Jsonl => {
            return context.output.value(&report.json(&flags), "");
        }
        OutputFormat::Table => {
            let width = WIDTH_MAX.min(console::Term::stdout().size().1.into());
            for row in &rows {
                context.output.value(&Value::Null, &paragraph(row, width))?;
            }
        }
        _ => context.output.rows(&Report::COLUMNS, &rows)?,
    }
    if rows.is_empty()
        && let Some(size) = report.size
    {
        let gateways = match size.gateways {
            0 => String::new(),
            count => format!(", {}", counted(count, "gateway")),
        };
        note(&format!(
            "no findings in {}, {}{gateways} and {}",
            counted(size.schedulers, "scheduler"),
            counted(size.stores, "store"),
            counted(size.regions, "region")
        ));
    }
    for text in &report.notes {
        note(&format!("note: {}", format::line(text)));
    }
    for text in &report.unchecked {
        note(&format!("not checked: {}", format::line(text)));
    }
    Ok(())
}

/// Commands are not wrapped, so that they can be copied.
fn paragraph(cells: &[String], width: usize) -> String {
    let mut lines = vec![cells[0].clone()];
    for (label, cell) in Report::COLUMNS.into_iter().zip(cells).skip(1) {
        let mut line = format!("  {label:0$}", INDENT - 3);
        let mut is_command = false;
        let is_break = |c| {
            is_command ^= c == '`';
            c == ' ' && !is_command
        };
        for word in cell.split(is_break) {
            let used = line.chars().count();
            if label != "next" && used >= INDENT && used + 1 + word.chars().count() > width {
                lines.push(std::mem::replace(&mut line, " ".repeat(INDENT - 1)));
            }
            line.extend([" ", word]);
        }
        lines.push(line);
    }
    lines.join("\n") + "\n"
}

/// The flags with which another command reaches the same cluster from the same environment.
fn connection_flags(options: &GlobalOptions) -> String {
    let flags = [
        ("endpoints", "FLOTILLA_ENDPOINTS", Some(options.endpoints.join(","))),
        ("token-file", "FLOTILLA_TOKEN_FILE", options.token_file.clone()),
        ("ca-path", "FLOTILLA_CA_PATH", options.ca_path.clone()),
        ("cert-path", "FLOTILLA_CERT_PATH", options.cert_path.clone()),
        ("key-path", "FLOTILLA_KEY_PATH", options.key_path.clone()),
        ("peer-secret-path", "FLOTILLA_PEER_SECRET_PATH", options.peer_secret_path.clone()),
    ];
    let flag = |(name, variable, value): (&str, &str, Option<String>)| {
        let value = value.filter(|value| *value != std::env::var(variable).unwrap_or_default())?;
        Some(format!(" --{name}={}", quoted(&value)))
    };
    flags.into_iter().filter_map(flag).collect()
}
