//! `flotilla scheduler`: runs a scheduler.

use std::path::{Path, PathBuf};

use scheduler::server::Environment;
use security::{Security, SecurityConfig};
use server::config::is_host_port;
use slog::{Logger, info};
use tokio::net::TcpListener;
use toml::Table;

use crate::failure::Failure;
use crate::servers::logging;
use crate::servers::settings::{Declared, Setting, SettingsArgs, SettingsTable, declare};
use crate::shutdown;
use crate::verbs::doctor;

/// The settings of a scheduler.
#[derive(Clone, Debug)]
pub(crate) struct Scheduler;

impl SettingsTable for Scheduler {
    const VERB: &'static str = "scheduler";

    fn defaults() -> Vec<Setting> {
        [
            ProcessSettings::default().settings(),
            scheduler::server::Config::default().settings(),
            SecurityConfig::default().settings(),
            logging::Settings::default().settings(),
        ]
        .concat()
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

declare! {
    /// The settings from which this file makes the scheduler's environment.
    #[derive(Debug)]
    struct ProcessSettings {
        /// Address to listen on, host:port; port 0 chooses a free port.
        addr: String = "127.0.0.1:2379".into();
        /// Data directory.
        data_dir: PathBuf = "data/scheduler".into();
    }
}

/// The settings, separated by the component that uses them.
pub(crate) struct Parts {
    process: ProcessSettings,
    logging: logging::Settings,
    pub(super) config: scheduler::server::Config,
}

/// Separates and validates the settings.
pub(crate) fn split(table: Table) -> Result<Parts, String> {
    let security = Security::load_for_server(SecurityConfig::from_table(&table)?);
    let security = security.map_err(|error| error.to_string())?;
    let parts = Parts {
        process: ProcessSettings::from_table(&table)?,
        logging: logging::Settings::from_table(&table)?,
        config: scheduler::server::Config { security, ..Declared::from_table(&table)? },
    };
    if !is_host_port(&parts.process.addr) {
        return Err(format!(
            "setting `addr` must be host:port, which '{}' is not",
            parts.process.addr
        ));
    }
    parts.config.validate().map_err(|error| error.to_string())?;
    Ok(parts)
}

/// Runs the scheduler until a signal stops it.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    shutdown::ignore_hangup()?;
    let Parts { process, logging, config } = options.settings.resolve()?.parse(split)?;
    let (logger, _guard) = logging::start(&logging);
    let listener = TcpListener::bind(&process.addr).await;
    let listener = listener.map_err(Failure::io(format!("cannot listen on {}", process.addr)))?;
    let environment = environment(&process.data_dir, listener, logger.clone())?;
    let doctor = Some(doctor::for_status_page(config.security.clone()));
    let environment = Environment { doctor, ..environment };
    let stop_logger = logger.clone();
    let with_parent = options.with_parent;
    let stop = async move {
        match shutdown::requested(with_parent).await {
            Ok(reason) => info!(stop_logger, "stopping"; "reason" => reason),
            Err(failure) => info!(stop_logger, "cannot receive signals"; "error" => %failure),
        }
    };
    scheduler::server::serve(config, environment, stop)
        .await
        .map_err(|error| Failure::Server(error.to_string()))
}

#[cfg(feature = "rocksdb")]
fn environment(dir: &Path, listener: TcpListener, logger: Logger) -> Result<Environment, Failure> {
    Environment::on_disk(dir, listener, logger)
        .map_err(|error| Failure::Server(format!("{}: {error}", dir.display())))
}

/// Without RocksDB, data are kept in memory.
#[cfg(not(feature = "rocksdb"))]
fn environment(_: &Path, listener: TcpListener, logger: Logger) -> Result<Environment, Failure> {
    Ok(Environment::in_memory(listener, logger))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::settings::table_of;

    #[test]
    fn the_listed_defaults_are_those_of_the_configuration() {
        let parts = split(table_of(Scheduler::defaults())).unwrap();
        let expected = scheduler::server::Config::default();
        assert_eq!(format!("{:?}", parts.config), format!("{expected:?}"));
        let mut table = table_of(Scheduler::defaults());
        table.insert("cluster_id_seed".to_owned(), toml::Value::Integer(7));
        assert_eq!(split(table).unwrap().config.cluster_id_seed, Some(7));
    }

    #[test]
    fn peers_must_include_this_scheduler() {
        let mut table = table_of(Scheduler::defaults());
        let peers = ["a=h:1", "b=h:2", "c=h:3"].map(|entry| toml::Value::String(entry.to_owned()));
        table.insert("peers".to_owned(), toml::Value::Array(peers.to_vec()));
        let refused = split(table.clone()).err().unwrap();
        assert!(refused.contains("`scheduler` is not one of the members"), "{refused}");
        table.insert("name".to_owned(), toml::Value::String("b".to_owned()));
        assert_eq!(split(table).unwrap().config.peers.len(), 3);
    }
}
