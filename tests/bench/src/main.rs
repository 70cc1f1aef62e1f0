//! `flotilla bench`: measures Flotilla beside etcd, gRPC alone and RocksDB alone.
//!
//! A [`scenario`] is one system under one load. A *goal* compares a figure of two scenarios;
//! [`cases`] is the table of all goals. A *round* measures each scenario of a group of goals once:
//! the [`fixture`] starts its [`server`], and a [`procedure`] runs closed-loop clients ([`load`])
//! that send a [`workload`] through a [`driver`]. The [`report`] has the median of the ratios of
//! the rounds, because absolute figures are valid only for one machine at one time.
//!
//! The case [`aged`] has a procedure and workloads of its own: its clients know every row. The
//! cases of [`values`] do a fixed amount of work, and count the bytes that reach the disks.
//!
//! With `--against`, [`paired`] runs the same scenarios on two [`builds`] instead, and reports each
//! ratio with its [`interval`].
//!
//! `docs/reference/measured.md` says what keeps the comparisons fair.
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock and starts threads")]

mod aged;
mod aged_workload;
mod args;
mod builds;
mod cases;
mod cluster;
mod driver;
mod echo;
mod error;
mod fixture;
mod interval;
mod load;
mod memory_limit;
mod paired;
mod procedure;
mod report;
mod scenario;
mod server;
#[cfg(test)]
mod tests;
mod values;
mod watches;
mod workload;
mod written;

use std::time::Duration;

use client::Security;
use futures::future::LocalBoxFuture;

pub use args::Args;
use cases::Goal;
pub use error::Error;
use error::{Result, note};
use fixture::Fixture;
pub use report::Report;
use report::Round;
use scenario::Scenario;

/// Time for the requests of an interrupted run to end, before their keys are deleted.
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Runs the selected cases, unless `interrupt` resolves first. `security` is for `--cluster`.
///
/// The current executable must be `flotilla`. The runtime should have one thread, because the
/// clients compete with the servers for processor time.
///
/// The boxes keep the clients' code in this crate: that of the caller is optimized less.
pub fn run<'a>(
    args: &'a Args,
    security: Security,
    interrupt: LocalBoxFuture<'a, ()>,
) -> LocalBoxFuture<'a, Result<Report>> {
    Box::pin(async move {
        let groups = cases::select(args)?;
        let mut fixture = Fixture::connect(args, security).await?;
        let report = tokio::select! {
            // The first poll installs the signal handlers, before any file is created.
            biased;
            () = interrupt => {
                tokio::time::sleep(DRAIN_TIME).await;
                Err(Error::Interrupted)
            }
            report = Box::pin(measure(args, &groups, &mut fixture)) => report,
        };
        fixture.stop_servers().await;
        fixture.delete_keys().await;
        report
    })
}

async fn measure(args: &Args, groups: &[Vec<Goal>], fixture: &mut Fixture<'_>) -> Result<Report> {
    let mut report = Report::new(args);
    if let Some(address) = args.serve_echo {
        return echo::serve(address).await.map(|()| report);
    }
    if let Some(other) = &args.against {
        report.paired = Some(paired::measure(other, args, &groups.concat(), fixture).await?);
        return Ok(report);
    }
    if args.check && groups.is_empty() {
        report.missed.push("no case is left to measure".to_owned());
    }
    for goals in groups {
        let mut scenarios = fixture.prepare_all(cases::scenarios(goals)).await?;
        let count = goals[0].flotilla.rounds(args);
        let mut rounds = Vec::new();
        for number in 1..=count {
            let mut round = Round::new();
            for &scenario in &scenarios {
                let measured = fixture.measure(scenario, number).await?;
                let Scenario { system, op, clients, .. } = scenario;
                let figure = report::first_figure(&measured);
                note(&match scenario.ages() {
                    true => format!("{system:?}: {}", measured.aged_cells.join(" | ")),
                    false => {
                        format!(
                            "round {number} of {count}: {system:?} {op:?} × {clients}: {figure}"
                        )
                    }
                });
                round.insert(scenario, measured);
            }
            rounds.push(round);
            // The order must not favour a system.
            scenarios.reverse();
        }
        fixture.stop_servers().await;
        report.add(goals, &rounds);
    }
    Ok(report)
}
