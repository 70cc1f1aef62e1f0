//! `doctor`: what is wrong with the cluster, since when, why it matters, and what to run next.
//!
//! [`collect`] asks the servers for [`facts`], within a time limit and without changing anything.
//! [`rules`] are pure functions from facts to findings, and [`report`] prints those. A finding that
//! also an election or a start would cause is reported only if it lasts
//! ([`confirmation`]). [`status_page`] runs the same inside a scheduler, and [`mod@health`] for
//! `status` and the shell's prompt.
//!
//! Tests: `rules/tests.rs`; with real processes, `tests/processes/doctor.rs`.

mod collect;
mod confirmation;
mod facts;
mod finding;
mod health;
mod report;
mod rules;
mod status_page;

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::collect::Collector;
use self::confirmation::Confirmation;
pub(crate) use self::health::{Health, health};
use self::report::Report;
use self::rules::STUCK_AFTER_SECONDS;
pub(crate) use self::status_page::for_status_page;
use crate::context::{Context, settings};
use crate::endpoints;
use crate::failure::Failure;
use crate::output::counted;
use crate::parse::duration;

const CONFIRM_PAUSE: Duration = Duration::from_millis(750);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Age from which locks, the current step of an operator, and automatic work count as stuck
    #[arg(long, value_name = "DURATION", default_value = format!("{STUCK_AFTER_SECONDS}s"), value_parser = duration)]
    stuck_after: Duration,
}

/// Prints the findings; exit code 7 if there are any, 4 if no scheduler answers.
pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let collector = Collector {
        endpoints: context.options.endpoints.clone(),
        settings: settings(&context.options),
        security: endpoints::security(&context.options)?,
    };
    let stuck_ms = args.stuck_after.as_millis() as u64;
    let mut confirmation = Confirmation::default();
    let (facts, findings) = loop {
        let started = Instant::now();
        let mut facts = collector.collect().await;
        if let (findings, true) = confirmation.judge(&mut facts, started, stuck_ms) {
            break (facts, findings);
        }
        sleep(CONFIRM_PAUSE).await;
    };
    let count = findings.len();
    Report::new(&facts, findings).print(context, &facts)?;
    if facts.reaches_no_scheduler() {
        let advice = endpoints::advice(&context.options.endpoints, &collector.security);
        let advice = timeout(CONFIRM_PAUSE, advice).await;
        let advice = advice.unwrap_or_else(|_| "no scheduler answers".to_owned());
        return Err(client::Error::Unreachable(advice).into());
    }
    match count {
        0 => Ok(()),
        count => Err(Failure::Unhealthy(counted(count, "finding"))),
    }
}
