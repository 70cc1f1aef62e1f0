//! Waits for operators of the scheduler, with a progress bar on a terminal.

use std::time::Duration;

use admin::operators::{self, Event};
use admin::{Admin, Deadline, SystemClock};
use proto::flotillapb::{Operator, OperatorState};

use super::format;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::parse::duration;
use crate::progress;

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
        Some(timeout) => wait_for_end(&admin, operators, timeout).await?,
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

async fn wait_for_end(
    admin: &Admin,
    operators: Vec<Operator>,
    timeout: Duration,
) -> Result<Vec<Operator>, Failure> {
    let bar = progress::steps(operators.iter().map(|operator| operator.steps.len() as u64).sum());
    let show = |event: Event<'_>| match event {
        Event::Progress { steps_done, region_id, step } => {
            bar.set_position(steps_done);
            bar.set_message(format!("region {region_id}: {step}"));
        }
        Event::Lost(id) => {
            note(&format!("operator {id} was lost because the scheduler's leader changed"))
        }
    };
    let deadline = Deadline::after(&SystemClock, timeout);
    let ended = operators::wait_for_end(admin, operators, deadline, &show).await?;
    bar.finish_and_clear();
    Ok(ended)
}
