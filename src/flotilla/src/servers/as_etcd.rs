//! `flotilla as-etcd`, which is also what the binary does under the name `etcd`: runs a node with
//! etcd's flags. Those follow other rules than ours, so they do not pass clap.

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;

use ::node::etcd_flags::{Flags, StandIn, translated_flags};
use ::node::shutdown;

use crate::failure::Failure;
use crate::servers::settings::SettingsArgs;
use crate::servers::{logging, node, start};

const HELP: &str = "\
Run a node of Flotilla with the flags of etcd

Usage: flotilla as-etcd [FLAGS], or etcd [FLAGS] if the binary has that name

Each flag is also a variable, such as ETCD_DATA_DIR. Flags that only tune etcd have no effect, and
those that ask for a protection which Flotilla lacks are refused. The further settings of `flotilla
node` are read from variables such as FLOTILLA_MEMORY_BUDGET_BYTES.

These flags are translated:";

/// Returns etcd's arguments if this process stands in for etcd.
pub(crate) fn own_arguments() -> Option<Vec<OsString>> {
    let mut words = std::env::args_os();
    let is_named_etcd = Path::new(&words.next()?).file_name()? == "etcd";
    (is_named_etcd || words.next()? == "as-etcd").then(|| words.collect())
}

/// Runs the node until a signal stops it.
pub(crate) async fn run(arguments: Vec<OsString>) -> Result<(), Failure> {
    let arguments: Vec<String> = arguments.into_iter().map(as_text).collect::<Result<_, _>>()?;
    if let Some(text) = arguments.iter().find_map(|word| answer(word)) {
        return writeln!(std::io::stdout(), "{text}").map_err(Failure::io("stdout"));
    }
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ETCD_") {
            variables.push((as_text(name)?, as_text(value)?));
        }
    }
    shutdown::ignore_hangup()?;
    let flags = Flags::read(&arguments, &variables).map_err(Failure::Usage)?;
    let mut settings = SettingsArgs::<node::Node>::none().resolve()?;
    let mut stand_in = StandIn::translate(&flags, &mut settings).map_err(Failure::Usage)?;
    stand_in.prepare()?;
    let (mut node, logging) = start::parse_settings(settings, node::split)?;
    stand_in.restrict_peer_port(&mut node)?;
    let (logger, _guard) = logging::start(&logging);
    ::node::private_dir::close_for_server(&node.node.data_dir, &logger);
    let stop = shutdown::logged(false, logger.clone());
    Ok(stand_in.run(node, logger, stop).await?)
}

fn as_text(word: OsString) -> Result<String, Failure> {
    word.into_string().map_err(|word| Failure::Usage(format!("{} is not UTF-8", word.display())))
}

/// Returns the text for a flag that only asks a question.
fn answer(word: &str) -> Option<String> {
    match word.strip_prefix('-')?.trim_start_matches('-') {
        "h" | "help" => Some(format!("{HELP}\n  --{}", translated_flags().join("\n  --"))),
        "version" => Some(format!(
            "etcd Version: {}\nFlotilla Version: {}",
            etcd::api::ETCD_VERSION,
            env!("VERSION_WITH_COMMIT")
        )),
        _ => None,
    }
}
