//! The verbs of `playground`. Those that name a process work on the playground at `--endpoints`,
//! else on the one that was started last.

use playground::control::{self, Action};

use super::inventory;
use crate::context::Context;
use crate::failure::Failure;
use crate::options::GlobalOptions;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List the playgrounds of this user, running or stopped, with their addresses and disk space
    Ls,
    /// Delete the data and logs of stopped playgrounds; other files in their directories are kept
    Clean(inventory::Clean),
    /// Kill a process as in a crash (SIGKILL)
    Kill(Process),
    /// Stop a process gracefully (SIGTERM)
    Stop(Process),
    /// Freeze a process (SIGSTOP)
    Pause(Process),
    /// Continue a paused process (SIGCONT)
    Resume(Process),
    /// Start a killed or stopped process again, with its data
    Start(Process),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Process {
    /// Process name, such as node-3, store-2 or scheduler-1
    name: String,
}

/// Runs the verb. After `kill` and `stop`, the process has ended.
pub(crate) async fn run(verb: Verb, options: &GlobalOptions) -> Result<(), Failure> {
    let (action, process) = match verb {
        Verb::Ls => return inventory::list(&Context::new(options.clone())),
        Verb::Clean(args) => return inventory::clean(&Context::new(options.clone()), &args),
        Verb::Kill(process) => (Action::Kill, process),
        Verb::Stop(process) => (Action::Stop, process),
        Verb::Pause(process) => (Action::Pause, process),
        Verb::Resume(process) => (Action::Resume, process),
        Verb::Start(process) => (Action::Start, process),
    };
    Ok(control::apply(action, &process.name, &options.endpoints, options.timeout).await?)
}
