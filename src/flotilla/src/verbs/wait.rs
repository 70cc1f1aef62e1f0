//! Waits for operators of the scheduler, with a progress bar on a terminal.
//!
//! All operators of a request are polled together until they have ended. If the scheduler no longer
//! knows one, the scheduler's leader has changed and the operator is lost; the new leader's
//! checkers complete or undo a partial change.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use admin::Admin;
use client::Error;
use proto::flotillapb::{Operator, OperatorState};

use super::format;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::parse::duration;
use crate::progress;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Polls without a trace of an operator before it counts as lost.
const MISSING_POLLS_MAX: u32 = 10;

/// The options `--wait` and `--no-wait`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Wait for completion, but no longer than this
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        require_equals = true,
        default_value = "10m",
        default_missing_value = "10m",
        value_parser = duration,
        conflicts_with = "no_wait"
    )]
    wait: Duration,
    /// Return as soon as the change has been accepted
    #[arg(long)]
    no_wait: bool,
}

impl Args {
    /// How long to wait; `None` with `--no-wait`.
    pub(super) fn timeout(&self) -> Option<Duration> {
        (!self.no_wait).then_some(self.wait)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    started: Instant,
    timeout: Duration,
}

impl Deadline {
    pub(super) fn after(timeout: Duration) -> Deadline {
        #[expect(clippy::disallowed_methods, reason = "the user waits in real time")]
        let started = Instant::now();
        Deadline { started, timeout }
    }

    /// Sleeps until the next poll; after the deadline, an error with the `state` that was reached.
    pub(super) async fn next_poll(&self, state: impl FnOnce() -> String) -> Result<(), Failure> {
        if self.started.elapsed() >= self.timeout {
            let (budget, last) = (self.timeout, state());
            return Err(Failure::Client(Error::Timeout { budget, last }));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

/// Waits for the operators unless `--no-wait` is given, and prints them. An error if one did not
/// finish successfully.
pub(super) async fn wait_for_operators(
    context: &mut Context,
    operators: Vec<Operator>,
    args: &Args,
) -> Result<(), Failure> {
    let admin = context.admin().await?;
    let ended = match args.timeout() {
        None => operators,
        Some(timeout) => wait_for_end(&admin, operators, Deadline::after(timeout)).await?,
    };
    let records = ended.iter().map(format::operator).collect();
    context.output.records(&format::OPERATOR_COLUMNS, records)?;
    let failed = ended.iter().find(|operator| {
        !matches!(operator.state(), OperatorState::Finished | OperatorState::Running)
    });
    match failed {
        None => Ok(()),
        Some(operator) => Err(Failure::refused(format!(
            "region {}: '{}' was {}: {}",
            operator.region_id,
            operator.description,
            format::operator_state(operator.state()),
            operator.reason
        ))),
    }
}

fn is_running(operator: &Operator) -> bool {
    operator.state() == OperatorState::Running
}

async fn wait_for_end(
    admin: &Admin,
    mut operators: Vec<Operator>,
    deadline: Deadline,
) -> Result<Vec<Operator>, Failure> {
    let bar = progress::steps(operators.iter().map(|operator| operator.steps.len() as u64).sum());
    let mut missing_polls = vec![0; operators.len()];
    while let Some(first) = operators.iter().find(|operator| is_running(operator)) {
        let id = first.operator_id;
        let step = first.steps.get(first.step as usize).unwrap_or(&first.description);
        bar.set_position(operators.iter().map(|operator| u64::from(operator.step)).sum());
        bar.set_message(format!("region {}: {step}", first.region_id));
        let state = || format!("operator {id} is at step '{step}' and continues in the background");
        deadline.next_poll(state).await?;
        let mut known = list(admin, false).await?;
        if operators.iter().any(|own| is_running(own) && !known.contains_key(&own.operator_id)) {
            known.extend(list(admin, true).await?);
        }
        let polled = operators.iter_mut().zip(&mut missing_polls);
        for (operator, missing_polls) in polled.filter(|(operator, _)| is_running(operator)) {
            let id = operator.operator_id;
            match known.remove(&id) {
                Some(found) => (*operator, *missing_polls) = (found, 0),
                None if *missing_polls < MISSING_POLLS_MAX => *missing_polls += 1,
                None => {
                    note(&format!("operator {id} was lost because the scheduler's leader changed"));
                    operator.set_state(OperatorState::Overtaken);
                    "its outcome is unknown, see `region show`".clone_into(&mut operator.reason);
                }
            }
        }
    }
    bar.finish_and_clear();
    Ok(operators)
}

/// The running or the finished operators, by id.
async fn list(admin: &Admin, history: bool) -> Result<BTreeMap<u64, Operator>, Failure> {
    let operators = admin.operators(history, 0).await?.operators;
    Ok(operators.into_iter().map(|found| (found.operator_id, found)).collect())
}
