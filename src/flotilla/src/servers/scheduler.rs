//! `flotilla scheduler`: runs a scheduler.

use node::{scheduler, shutdown};
use toml::Table;

use crate::failure::Failure;
use crate::servers::settings::{Declared, Setting, SettingsArgs, SettingsTable};
use crate::servers::{logging, start};

/// The settings of a scheduler.
#[derive(Clone, Debug)]
pub(crate) struct Scheduler;

impl SettingsTable for Scheduler {
    const VERB: &'static str = "scheduler";

    fn defaults() -> Vec<Setting> {
        [scheduler::Options::settings(), logging::Settings::default().settings()].concat()
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    settings: SettingsArgs<Scheduler>,
    /// Stop when stdin is closed, which happens when the parent process ends
    #[arg(long, hide = true)]
    with_parent: bool,
}

/// Validates the settings, and separates those of the scheduler from those of its log.
pub(crate) fn split(table: Table) -> Result<(scheduler::Options, logging::Settings), String> {
    let logging = logging::Settings::from_table(&table)?;
    Ok((scheduler::Options::from_table(&table)?, logging))
}

/// Runs the scheduler until a signal stops it.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    shutdown::ignore_hangup()?;
    let (mut scheduler, logging) = start::parse_settings(options.settings.resolve()?, split)?;
    scheduler.restarts = playground::registry::restarts;
    let (logger, _guard) = logging::start(&logging);
    node::private_dir::close_for_server(&scheduler.process.data_dir, &logger);
    let stop = shutdown::logged(options.with_parent, logger.clone());
    Ok(scheduler::run(scheduler, logger, stop).await?)
}
