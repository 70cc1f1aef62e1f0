//! `flotilla store`: runs a store.

use security::{Security, SecurityConfig};
use slog::info;
use toml::Table;

use crate::failure::Failure;
use crate::servers::logging;
use crate::servers::settings::{Declared, Setting, SettingsArgs, SettingsTable};
use crate::shutdown;

/// The settings of a store.
#[derive(Clone, Debug)]
pub(crate) struct Store;

impl SettingsTable for Store {
    const VERB: &'static str = "store";

    fn defaults() -> Vec<Setting> {
        [
            server::Config::default().settings(),
            raftstore::Config::default().settings(),
            SecurityConfig::default().settings(),
            logging::Settings::default().settings(),
        ]
        .concat()
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    settings: SettingsArgs<Store>,
    /// Run without a scheduler and without replication. Only gRPC clients that call the store
    /// directly can use it, not the commands of `flotilla`: for a single store with all features,
    /// use `flotilla playground --stores 1`
    #[arg(long)]
    standalone: bool,
    /// Stop when stdin is closed, which happens when the parent process ends
    #[arg(long, hide = true)]
    with_parent: bool,
    /// For the playground: the id of a new store, unless the cluster has had a store with that id
    #[arg(long, hide = true)]
    preferred_id: Option<std::num::NonZeroU64>,
}

/// The settings, separated by the component that uses them.
pub(crate) struct Parts {
    logging: logging::Settings,
    pub(super) config: server::Config,
}

/// Separates and validates the settings. A standalone store has no schedulers.
pub(crate) fn split(table: Table, standalone: bool) -> Result<Parts, String> {
    let logging = logging::Settings::from_table(&table)?;
    let security = Security::load_for_server(SecurityConfig::from_table(&table)?);
    let config = server::Config {
        security: security.map_err(|error| error.to_string())?,
        raftstore: raftstore::Config::from_table(&table)?,
        ..server::Config::from_table(&table)?
    };
    config.validate().map_err(|error| error.to_string())?;
    if !standalone {
        config.validate_schedulers().map_err(|error| error.to_string())?;
    }
    Ok(Parts { logging, config })
}

/// Runs the store until a signal stops it.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    shutdown::ignore_hangup()?;
    let given = options.settings.resolve()?;
    let Parts { logging, config } = given.parse(|table| split(table, options.standalone))?;
    let config = server::Config { preferred_id: options.preferred_id, ..config };
    let (logger, _guard) = logging::start(&logging);
    let stop_logger = logger.clone();
    let with_parent = options.with_parent;
    let stop = async move {
        match shutdown::requested(with_parent).await {
            Ok(reason) => info!(stop_logger, "stopping"; "reason" => reason),
            Err(failure) => info!(stop_logger, "cannot receive signals"; "error" => %failure),
        }
    };
    let outcome = match options.standalone {
        true => server::run_standalone(config, stop, logger).await,
        false => server::run_store(config, stop, logger).await,
    };
    outcome.map_err(|error| Failure::Server(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::settings::{Given, table_of};

    #[test]
    fn the_listed_defaults_are_those_of_the_configuration() {
        let parts = split(table_of(Store::defaults()), false).unwrap();
        assert_eq!(parts.config, server::Config::default());
        assert!(Store::defaults().len() <= 39, "too many settings");
    }

    #[test]
    fn a_file_is_read_like_flags() {
        let read = |text| Given::in_file::<Store>("f", text)?.parse(|table| split(table, false));
        assert_eq!(
            read("labels = ['zone=a, host=b']").unwrap().config.labels,
            ["zone=a", "host=b"]
        );
        for (text, expected) in [
            ("data_dir = ''", "line 1: `data_dir`: it must not be empty"),
            ("tls_mode = 'require'", "`ca_path`: it is missing"),
            ("cert_allowed_cn = ['a']", "`ca_path`: it is missing"),
        ] {
            let error = read(text).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn only_a_standalone_store_needs_no_schedulers() {
        let mut table = table_of(Store::defaults());
        table.insert("schedulers".to_owned(), toml::Value::Array(Vec::new()));
        assert!(split(table.clone(), true).is_ok());
        assert!(split(table, false).is_err_and(|error| error.contains("`schedulers`")));
    }
}
