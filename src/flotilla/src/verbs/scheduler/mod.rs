//! `scheduler …`: commands for the schedulers of a cluster.

mod recover;
mod remove;

use crate::context::Context;
use crate::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SchedulerCommand {
    /// Build the records of lost schedulers from the stores; a dry run without --yes
    Recover(recover::Args),
    /// Remove a scheduler from its group permanently; one is added by starting it with --join
    Remove(remove::Args),
}

pub(crate) async fn run(context: &mut Context, command: SchedulerCommand) -> Result<(), Failure> {
    match command {
        SchedulerCommand::Recover(args) => recover::run(context, args).await,
        SchedulerCommand::Remove(args) => remove::run(context, args).await,
    }
}
