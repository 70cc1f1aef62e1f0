//! Runs a scheduler.

use std::path::{Path, PathBuf};

use admission::{Port, Wildcard, listen};
use doctor::Restarts;
use futures::future::BoxFuture;
use scheduler::server::{Config, Environment};
use security::{Address, Security, SecurityConfig};
use settings::{Declared, Setting, Table, declare};
use slog::Logger;

use crate::error::Error;
use crate::old_servers;
use crate::protection::Protection;

declare! {
    /// The settings from which this file makes the scheduler's environment.
    #[derive(Debug)]
    pub struct ProcessSettings {
        /// Address to listen on, host:port; port 0 chooses a free port.
        addr: String = "127.0.0.1:2379".into();
        /// Data directory.
        data_dir: PathBuf = "data/scheduler".into();
    }
}

/// The options of a scheduler.
pub struct Options {
    /// Where it listens and keeps its data.
    pub process: ProcessSettings,
    /// All other settings.
    pub config: Config,
    /// Tells the status page which commands bring stopped servers back.
    pub restarts: fn() -> Restarts,
    protection: Protection,
}

impl Options {
    /// All settings that [`Options::from_table`] reads, with their defaults.
    pub fn settings() -> Vec<Setting> {
        [
            ProcessSettings::default().settings(),
            Config::default().settings(),
            SecurityConfig::default().settings(),
            Protection::default().settings(),
        ]
        .concat()
    }

    /// Reads and validates the settings. An error names its setting in backticks.
    pub fn from_table(table: &Table) -> Result<Options, String> {
        let security = Security::load_for_server(SecurityConfig::of_server(table)?);
        let security = security.map_err(|error| error.to_string())?;
        let process = ProcessSettings::from_table(table)?;
        let config = Config { security, ..Config::from_table(table)? };
        Address::parse_listening(&process.addr).map_err(|why| format!("setting `addr` {why}"))?;
        config.validate().map_err(|error| error.to_string())?;
        let protection = Protection::from_table(table)?;
        Ok(Options { process, config, restarts: Restarts::default, protection })
    }
}

/// Serves on the current runtime until `stop` resolves or the scheduler fails.
pub async fn run(
    options: Options,
    logger: Logger,
    stop: BoxFuture<'static, ()>,
) -> Result<(), Error> {
    let Options { process, config, restarts, protection } = options;
    protection.check(&process.addr, &config.security, &process.data_dir, &logger)?;
    let opened = listen(&process.addr, Wildcard::Literal);
    let (listener, bound) =
        opened.map_err(Error::io(format!("cannot listen on {}", process.addr)))?;
    let group = config.group_addresses(&bound.to_string()).map_err(Error::failed)?;
    let (stop, verdict) = old_servers::check(group, &config.security, stop);
    let environment = environment(&config, restarts, &process.data_dir, listener.into(), logger)?;
    verdict.and(scheduler::server::serve(config, environment, stop).await.map_err(Error::failed))
}

pub(crate) fn environment(
    config: &Config,
    restarts: fn() -> Restarts,
    dir: &Path,
    port: Port,
    logger: Logger,
) -> Result<Environment, Error> {
    let doctor = Some(doctor::for_status_page(config.security.clone(), restarts));
    Ok(Environment { doctor, api: Some(api::mount), ..open(dir, port, logger)? })
}

#[cfg(feature = "rocksdb")]
fn open(dir: &Path, port: Port, logger: Logger) -> Result<Environment, Error> {
    Environment::on_disk(dir, port, logger)
        .map_err(|error| Error::Failed(format!("{}: {error}", dir.display())))
}

/// Without RocksDB, data are kept in memory.
#[cfg(not(feature = "rocksdb"))]
fn open(_: &Path, port: Port, logger: Logger) -> Result<Environment, Error> {
    Ok(Environment::in_memory(port, logger))
}

#[cfg(test)]
mod tests {
    use input::settings::table_of;

    use super::*;

    #[test]
    fn the_listed_defaults_are_those_of_the_configuration() {
        let options = Options::from_table(&table_of(Options::settings())).unwrap();
        let expected = Config::default();
        assert_eq!(format!("{:?}", options.config), format!("{expected:?}"));
        let mut table = table_of(Options::settings());
        table.insert("cluster_id_seed".to_owned(), 7.into());
        assert_eq!(Options::from_table(&table).unwrap().config.cluster_id_seed, Some(7));
    }

    #[test]
    fn peers_must_include_this_scheduler() {
        let mut table = table_of(Options::settings());
        let peers = ["a=h:1", "b=h:2", "c=h:3"];
        table.insert("peers".to_owned(), peers.to_vec().into());
        let refused = Options::from_table(&table).err().unwrap();
        assert!(refused.contains("`scheduler` is not one of the members"), "{refused}");
        table.insert("name".to_owned(), "b".into());
        assert_eq!(Options::from_table(&table).unwrap().config.peers.len(), 3);
    }
}
