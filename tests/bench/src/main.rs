//! `make bench`: measures Flotilla beside etcd, gRPC alone and RocksDB alone.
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
//! Every client waits for a response, and checks it, before its next request. Flotilla is called
//! through its library for Rust, which batches requests on one stream. Raw writes have no session,
//! because etcd does not deduplicate either. etcd has three members that sync every commit, and
//! gets one gRPC call for each request. Its reads are linearizable, and its transaction is a
//! compare-and-put.
//!
//! The report rates each result against three levels: `must`, `target` and `stretch`.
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

use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser as _;
use tokio::signal::unix::{SignalKind, signal};

use args::Args;
use cases::Goal;
use error::{Error, Result, note};
use fixture::Fixture;
use report::{Report, Round};
use scenario::Scenario;

/// RocksDB alone and the echo are compared with servers that have this allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The runtime has one thread, because the clients compete with the servers for processor time.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = Box::pin(run(&Args::parse())).await else { return ExitCode::SUCCESS };
    note(&format!("error: {error}"));
    ExitCode::from(match error {
        Error::UnknownCase { .. } | Error::Usage(_) => 2,
        Error::Missed(_) => 7,
        Error::Interrupted => 130,
        _ => 1,
    })
}

/// Runs the selected cases, and prints the report. After a signal it only stops its servers.
async fn run(args: &Args) -> Result {
    if let Some(address) = args.serve_echo {
        return echo::serve(address).await;
    }
    let groups = cases::select(args)?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut fixture = Fixture::new(args);
    let report = tokio::select! {
        _ = interrupt.recv() => Err(Error::Interrupted),
        _ = terminate.recv() => Err(Error::Interrupted),
        report = Box::pin(measure(args, &groups, &mut fixture)) => report,
    };
    fixture.stop_servers().await;
    let report = report?;
    let text = if args.json { format!("{}\n", report.json()) } else { report.to_string() };
    write!(std::io::stdout(), "{text}")?;
    if report.missed.is_empty() { Ok(()) } else { Err(Error::Missed(report.missed)) }
}

async fn measure(args: &Args, groups: &[Vec<Goal>], fixture: &mut Fixture<'_>) -> Result<Report> {
    let mut report = Report::new(args);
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
