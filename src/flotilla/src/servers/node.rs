//! `flotilla node`: runs a scheduler, a store and a gateway in one process.

use launch::{node, shutdown};
use toml::Table;

use crate::failure::Failure;
use crate::servers::settings::{Declared, Setting, SettingsArgs, SettingsTable};
use crate::servers::{logging, start};

/// The settings of a node.
#[derive(Clone, Debug)]
pub(crate) struct Node;

impl SettingsTable for Node {
    const VERB: &'static str = "node";

    fn defaults() -> Vec<Setting> {
        [node::Options::settings(), logging::Settings::default().settings()].concat()
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    settings: SettingsArgs<Node>,
    /// Stop when stdin is closed, which happens when the parent process ends
    #[arg(long, hide = true)]
    with_parent: bool,
}

/// Validates the settings, and separates those of the node from those of its log.
pub(crate) fn split(table: Table) -> Result<(node::Options, logging::Settings), String> {
    let logging = logging::Settings::from_table(&table)?;
    Ok((node::Options::from_table(&table)?, logging))
}

/// Runs the node until a signal stops it.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    shutdown::ignore_hangup()?;
    let (node, logging) = start::parse_settings(options.settings.resolve()?, split)?;
    let (logger, _guard) = logging::start(&logging);
    let stop = shutdown::logged(options.with_parent, logger.clone());
    Ok(node::run(node, logger, stop).await?)
}
