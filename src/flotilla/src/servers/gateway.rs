//! `flotilla etcd`: runs a gateway, which serves etcd's API.

use node::{gateway, shutdown};
use toml::Table;

use crate::endpoints;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::output::note;
use crate::servers::settings::{Declared, Setting, SettingsArgs, SettingsTable};
use crate::servers::{logging, start};

/// The settings of a gateway.
#[derive(Clone, Debug)]
pub(crate) struct Gateway;

impl SettingsTable for Gateway {
    const VERB: &'static str = "etcd";

    fn defaults() -> Vec<Setting> {
        [gateway::Options::settings(), logging::Settings::default().settings()].concat()
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    settings: SettingsArgs<Gateway>,
    /// Stop when stdin is closed, which happens when the parent process ends
    #[arg(long, hide = true)]
    with_parent: bool,
}

/// Validates the settings, and separates those of the gateway from those of its log.
pub(crate) fn split(table: Table) -> Result<(gateway::Options, logging::Settings), String> {
    let logging = logging::Settings::from_table(&table)?;
    Ok((gateway::Options::from_table(&table)?, logging))
}

/// Runs the gateway until a signal stops it.
pub(crate) fn run(
    options: &Options,
    global: &GlobalOptions,
    has_endpoints_flag: bool,
) -> Result<(), Failure> {
    let (mut gateway, logging) = start::parse_settings(options.settings.resolve()?, split)?;
    if gateway.config.schedulers.is_empty() {
        gateway.config.schedulers = endpoints::discover(&global.endpoints);
    } else if has_endpoints_flag {
        note("warning: --endpoints has no effect beside the setting `schedulers`");
    }
    let (logger, _guard) = logging::start(&logging);
    let stop = shutdown::logged(options.with_parent, logger.clone());
    gateway::on_own_threads(async {
        shutdown::ignore_hangup()?;
        Ok(gateway::run(gateway, logger, stop).await?)
    })?
}
