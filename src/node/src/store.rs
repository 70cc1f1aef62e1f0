//! Runs a store.

use futures::future::BoxFuture;
use security::{Security, SecurityConfig};
use server::RunError;
use settings::{Declared, Setting, Table};
use slog::Logger;

use crate::error::Error;
use crate::old_servers;
use crate::protection::Protection;

/// The options of a store.
pub struct Options {
    /// The settings of the store and of its regions.
    pub config: server::Config,
    /// Whether it runs without schedulers and without replication.
    pub standalone: bool,
    protection: Protection,
}

impl Options {
    /// All settings that [`Options::from_table`] reads, with their defaults.
    pub fn settings() -> Vec<Setting> {
        [
            server::Config::default().settings(),
            raftstore::Config::default().settings(),
            SecurityConfig::default().settings(),
            Protection::default().settings(),
        ]
        .concat()
    }

    /// Reads and validates the settings. An error names its setting in backticks.
    pub fn from_table(table: &Table, standalone: bool) -> Result<Options, String> {
        let security = Security::load_for_server(SecurityConfig::of_server(table)?);
        let config = server::Config {
            security: security.map_err(|error| error.to_string())?,
            raftstore: raftstore::Config::from_table(table)?,
            ..server::Config::from_table(table)?
        };
        config.validate().map_err(|error| error.to_string())?;
        if !standalone {
            config.validate_schedulers().map_err(|error| error.to_string())?;
        }
        Ok(Options { config, standalone, protection: Protection::from_table(table)? })
    }
}

/// Serves until `stop` resolves or the store fails. The store starts threads of its own.
pub async fn run(
    options: Options,
    logger: Logger,
    stop: BoxFuture<'static, ()>,
) -> Result<(), Error> {
    let Options { config, standalone, protection } = options;
    protection.check(&config.addr, &config.security, &config.data_dir, &logger)?;
    config.security.advertise(&config.advertise_addr);
    if standalone {
        return server::run_standalone(config, stop, logger).await.map_err(Error::failed);
    }
    let (stop, verdict) = old_servers::check(config.schedulers.clone(), &config.security, stop);
    verdict.and(server::run_store(config, Some(api::mount), stop, logger).await.map_err(error_of))
}

/// The error with which a store ends. A supervisor must not restart one on an older copy.
pub(crate) fn error_of(error: RunError) -> Error {
    match error {
        RunError::OlderCopy(_) => Error::Invalid(error.to_string()),
        error => Error::failed(error),
    }
}

#[cfg(test)]
mod tests {
    use input::settings::table_of;

    use super::*;

    #[test]
    fn the_listed_defaults_are_those_of_the_configuration() {
        let options = Options::from_table(&table_of(Options::settings()), false).unwrap();
        assert_eq!(options.config, server::Config::default());
    }

    #[test]
    fn only_a_standalone_store_needs_no_schedulers() {
        let mut table = table_of(Options::settings());
        table.insert("schedulers".to_owned(), Vec::<String>::new().into());
        assert!(Options::from_table(&table, true).is_ok());
        assert!(
            Options::from_table(&table, false).is_err_and(|error| error.contains("`schedulers`"))
        );
    }
}
