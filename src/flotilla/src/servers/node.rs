//! `flotilla node`: runs a scheduler, a store and a gateway in one process.

use clap::{Arg, Args, Command};
use input::settings::{other_flags, short_help};
use node::shutdown;
use toml::Table;

use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::servers::settings::{Declared, Setting, SettingsArgs, SettingsTable};
use crate::servers::{logging, start};

/// The settings that the help describes, in this order.
const USUAL: &[&str] = &[
    "addr",
    "advertise_addr",
    "name",
    "data_dir",
    "join",
    "replace",
    "token_file",
    "insecure",
    "labels",
    "memory_budget_bytes",
];

/// The settings of a node.
#[derive(Clone, Debug)]
pub(crate) struct Node;

impl SettingsTable for Node {
    const VERB: &'static str = "node";

    fn defaults() -> Vec<Setting> {
        [node::Options::settings(), logging::Settings::default().settings()].concat()
    }
}

#[derive(Debug, Args)]
#[command(help_template = short_help::<Node>(USUAL), after_long_help = remaining_flags())]
pub(crate) struct Options {
    #[command(flatten)]
    settings: SettingsArgs<Node>,
    /// Stop when stdin is closed, which happens when the parent process ends
    #[arg(long, hide = true)]
    with_parent: bool,
}

/// What `--help` adds to `-h`: the names of all other flags, so that a search in it finds them.
fn remaining_flags() -> String {
    let common = GlobalOptions::augment_args(Command::new("common"));
    let common = common.get_arguments().filter(|option| option.is_global_set());
    let common = common.filter(|option| !USUAL.contains(&option.get_id().as_str()));
    let names = common.filter_map(Arg::get_long).chain(["help"]);
    let common: String = names.map(|name| format!("\n      --{name}")).collect();
    format!(
        "Other settings, with their defaults:\n{}\n\
         Options of the commands, which `flotilla --help` describes:{common}",
        other_flags::<Node>(USUAL)
    )
}

/// Validates the settings, and separates those of the node from those of its log.
pub(crate) fn split(table: Table) -> Result<(node::Options, logging::Settings), String> {
    let logging = logging::Settings::from_table(&table)?;
    Ok((node::Options::from_table(&table)?, logging))
}

/// Runs the node until a signal stops it.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    shutdown::ignore_hangup()?;
    let (mut node, logging) = start::parse_settings(options.settings.resolve()?, split)?;
    node.restarts = playground::registry::restarts;
    let (logger, _guard) = logging::start(&logging);
    node::private_dir::close_for_server(&node.node.data_dir, &logger);
    let stop = shutdown::logged(options.with_parent, logger.clone());
    Ok(node::run(node, logger, stop).await?)
}
