//! `config default`, `config check`: configuration files of the server processes.

use std::io::Write;
use std::path::{Path, PathBuf};

use security::Security;
use toml::Table;

use crate::failure::Failure;
use crate::output::note;
use crate::servers::settings::{Given, SettingsTable, commented_file, unknown_keys};
use crate::servers::{gateway, node, scheduler, store};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Print a configuration file with all settings, their defaults and their meaning
    Default {
        /// The process to configure
        #[arg(value_enum)]
        process: ServerKind,
    },
    /// Check a configuration file without starting anything
    #[command(allow_missing_positional = true)]
    Check {
        /// The process that the file configures [default: detected from the settings in the file]
        #[arg(value_enum)]
        process: Option<ServerKind>,
        /// Configuration file
        file: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ServerKind {
    /// `flotilla store`
    Store,
    /// `flotilla scheduler`
    Scheduler,
    /// `flotilla etcd`
    Etcd,
    /// `flotilla node`
    Node,
}

impl ServerKind {
    fn name(self) -> &'static str {
        match self {
            ServerKind::Store => store::Store::VERB,
            ServerKind::Scheduler => scheduler::Scheduler::VERB,
            ServerKind::Etcd => "gateway",
            ServerKind::Node => node::Node::VERB,
        }
    }

    /// Checks a file as the process does at its start. Returns its security settings.
    fn check(self, path: &str, text: &str) -> Result<Security, Failure> {
        match self {
            ServerKind::Store => Given::in_file::<store::Store>(path, text)?
                .parse(|table| Ok(store::split(table, false)?.0.config.security)),
            ServerKind::Scheduler => Given::in_file::<scheduler::Scheduler>(path, text)?
                .parse(|table| Ok(scheduler::split(table)?.0.config.security)),
            ServerKind::Etcd => Given::in_file::<gateway::Gateway>(path, text)?
                .parse(|table| Ok(gateway::split(table)?.0.config.security)),
            ServerKind::Node => Given::in_file::<node::Node>(path, text)?
                .parse(|table| Ok(node::split(table)?.0.store.security)),
        }
        .map_err(Failure::from)
    }
}

pub(crate) fn run(verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Default { process } => {
            let text = match process {
                ServerKind::Store => commented_file::<store::Store>(),
                ServerKind::Scheduler => commented_file::<scheduler::Scheduler>(),
                ServerKind::Etcd => commented_file::<gateway::Gateway>(),
                ServerKind::Node => commented_file::<node::Node>(),
            };
            std::io::stdout().write_all(text.as_bytes()).map_err(Failure::io("stdout"))
        }
        Verb::Check { process, file } => check_file(process, &file),
    }
}

fn check_file(process: Option<ServerKind>, file: &Path) -> Result<(), Failure> {
    let path = file.display().to_string();
    let text = std::fs::read_to_string(file).map_err(Failure::io(path.clone()))?;
    let kinds = match process {
        Some(kind) => vec![kind],
        None => detect(&text),
    };
    let mut security = Security::default();
    for kind in &kinds {
        security = kind.check(&path, &text)?;
    }
    if security.admits_every_name() {
        note(&format!("{path}: {}", security::NO_ACCESS_FILE));
    }
    let names: Vec<&str> = kinds.iter().map(|kind| kind.name()).collect();
    note(&format!("{path}: valid settings of a {}", names.join(" or a ")));
    Ok(())
}

/// The processes that know the most settings of the file. Both, if it has only settings that both
/// know. It is that of a gateway only if it has a setting that neither knows, and that of a node
/// if no other process knows all its settings, or if its peers have no names.
fn detect(text: &str) -> Vec<ServerKind> {
    let table: Table = text.trim_start_matches('\u{feff}').parse().unwrap_or_default();
    let store = unknown_keys::<store::Store>(&table);
    let scheduler = unknown_keys::<scheduler::Scheduler>(&table);
    let gateway = unknown_keys::<gateway::Gateway>(&table);
    let fits_node = unknown_keys::<node::Node>(&table) == 0;
    let peers = table.get("peers").map(toml::Value::to_string).unwrap_or_default();
    let has_unnamed_peers = peers.contains(':') && !peers.contains('=');
    match store.cmp(&scheduler) {
        _ if fits_node && (store.min(scheduler).min(gateway) > 0 || has_unnamed_peers) => {
            vec![ServerKind::Node]
        }
        _ if gateway < store.min(scheduler) => {
            vec![ServerKind::Etcd]
        }
        std::cmp::Ordering::Less => vec![ServerKind::Store],
        std::cmp::Ordering::Equal => vec![ServerKind::Store, ServerKind::Scheduler],
        std::cmp::Ordering::Greater => vec![ServerKind::Scheduler],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::settings::uncommented_file;

    fn check(process: Option<ServerKind>, text: &str) -> Result<(), String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file.toml");
        std::fs::write(&file, text).unwrap();
        check_file(process, &file).map_err(|failure| failure.to_string())
    }

    #[test]
    fn the_process_is_detected_from_the_settings() {
        assert_eq!(detect("tick_ms = 20\naddr = \"a:1\""), [ServerKind::Store]);
        assert_eq!(detect("initial_stores = 1"), [ServerKind::Scheduler]);
        assert_eq!(detect("addr = \"a:1\""), [ServerKind::Store, ServerKind::Scheduler]);
        assert_eq!(detect("listen = \"a:1\"\nschedulers = []"), [ServerKind::Etcd]);
        assert_eq!(check(None, "tick_ms = 20"), Ok(()));
        assert_eq!(check(None, "initial_stores = 1"), Ok(()));
        let foreign = check(Some(ServerKind::Scheduler), "tick_ms = 20").unwrap_err();
        assert!(foreign.contains("unknown setting `tick_ms`"), "{foreign}");
        let misspelled = check(None, "tick_ms = 20\nheartbeat_tick = 2").unwrap_err();
        assert!(misspelled.contains("`heartbeat_ticks`"), "{misspelled}");
    }
    #[test]
    fn what_a_process_refuses_is_an_invalid_file() {
        for (text, setting) in [
            ("initial_stores = 1\nreplicas = 3", "replicas"),
            ("initial_stores = 0", "initial_stores"),
            ("store_down_ms = 0\nname = \"a\"", "store_down_ms"),
            ("log_level = \"verbose\"", "log_level"),
            ("schedulers = []", "schedulers"),
            ("schedulers = 5", "schedulers"),
            ("schedulers = [\"here\"]", "schedulers"),
            ("tick_ms = \"often\"", "tick_ms"),
            ("tick_ms = 0", "tick_ms"),
            ("listen = \"here\"", "listen"),
            ("prefix = \"\"", "prefix"),
            ("addr = \"127.0.0.1:99999\"", "addr"),
        ] {
            let error = check(None, text).unwrap_err();
            assert!(error.contains(&format!("`{setting}`")), "{text}: {error}");
            assert!(error.contains(": line "), "{text}: {error}");
        }
    }

    #[test]
    fn the_generated_files_are_valid_with_all_lines_enabled() {
        for (kind, text) in [
            (ServerKind::Store, uncommented_file::<store::Store>()),
            (ServerKind::Scheduler, uncommented_file::<scheduler::Scheduler>()),
            (ServerKind::Node, uncommented_file::<node::Node>()),
            (ServerKind::Etcd, uncommented_file::<gateway::Gateway>()),
        ] {
            assert_eq!(check(Some(kind), &text), Ok(()), "{kind:?}");
        }
    }
}
