//! `flotilla scheduler`: runs a scheduler.

use std::path::{Path, PathBuf};

use scheduler::server::Environment;
use serde::Deserialize;
use server::config::is_host_port;
use slog::{Logger, info};
use tokio::net::TcpListener;
use toml::Table;

use crate::failure::Failure;
use crate::servers::settings::{Setting, SettingsArgs, SettingsTable, into, take};
use crate::servers::{logging, shutdown, tls};
use crate::verbs::doctor;

/// The settings of a scheduler.
#[derive(Clone, Debug)]
pub(crate) struct Scheduler;

impl SettingsTable for Scheduler {
    const VERB: &'static str = "scheduler";
    const SETTINGS: &'static [Setting] = &[
        Setting {
            name: "addr",
            default: "\"127.0.0.1:2379\"",
            description: "Address to listen on, host:port; port 0 chooses a free port",
        },
        Setting {
            name: "advertise_url",
            default: "\"\"",
            description: "URL that clients and stores connect to, if peers is empty; empty: \
                          the address it listens on, or for 0.0.0.0 the one that each client \
                          uses",
        },
        Setting { name: "data_dir", default: "\"data/scheduler\"", description: "Data directory" },
        Setting { name: "name", default: "\"scheduler\"", description: "Name of this scheduler" },
        Setting {
            name: "peers",
            default: "[]",
            description: "The first schedulers of the cluster, with this one: 1, 3 or 5 times \
                          name=host:port, or name=host:port@host:port if clients use another \
                          address (the second); empty: a single scheduler",
        },
        Setting {
            name: "join",
            default: "[]",
            description: "Addresses of running schedulers, host:port, whose group this one joins \
                          if its data directory is empty",
        },
        Setting {
            name: "initial_stores",
            default: "3",
            description: "Number of stores that must register before the first regions are created",
        },
        Setting {
            name: "replicas",
            default: "0",
            description: "Replicas of the first regions, at most initial_stores; 0: three, or \
                          initial_stores if that is less",
        },
        Setting {
            name: "store_down_ms",
            default: "10000",
            description: "Milliseconds without a report after which a store is considered down; \
                          read only when the cluster is created",
        },
        Setting {
            name: "max_store_down_ms",
            default: "600000",
            description: "Milliseconds without a report after which the peers of a store are \
                          recreated on other stores; read only when the cluster is created",
        },
        Setting {
            name: "cluster_id_seed",
            default: "",
            description: "Number from which the id of a new cluster is derived, for tests; unset: \
                          random",
        },
        tls::CA_PATH,
        tls::CERT_PATH,
        tls::KEY_PATH,
        tls::CERT_ALLOWED_CN,
        tls::ACCESS_PATH,
        tls::TLS_MODE,
        Setting {
            name: "log_level",
            default: "\"info\"",
            description: "critical, error, warning, info, debug or trace",
        },
        Setting { name: "log_format", default: "\"text\"", description: "text or json" },
    ];
}

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    settings: SettingsArgs<Scheduler>,
    /// Stop when stdin is closed, which happens when the parent process ends
    #[arg(long, hide = true)]
    with_parent: bool,
}

/// Settings that are not part of the scheduler crate's configuration.
#[derive(Debug, Deserialize)]
pub(crate) struct ProcessSettings {
    addr: String,
    data_dir: PathBuf,
}

/// The settings, separated by the component that uses them.
pub(crate) struct Parts {
    process: ProcessSettings,
    logging: logging::Settings,
    pub(super) config: scheduler::server::Config,
}

/// Separates and validates the settings.
pub(crate) fn split(mut table: Table) -> Result<Parts, String> {
    let parts = Parts {
        process: take(&mut table, &["addr", "data_dir"])?,
        logging: take(&mut table, logging::NAMES)?,
        config: scheduler::server::Config { security: tls::load(&mut table)?, ..into(table)? },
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
    use crate::servers::settings::defaults;

    #[test]
    fn the_settings_table_matches_the_configuration() {
        let parts = split(defaults(Scheduler::SETTINGS)).unwrap();
        let expected = scheduler::server::Config::default();
        assert_eq!(format!("{:?}", parts.config), format!("{expected:?}"));
        let mut table = defaults(Scheduler::SETTINGS);
        table.insert("cluster_id_seed".to_owned(), toml::Value::Integer(7));
        assert_eq!(split(table).unwrap().config.cluster_id_seed, Some(7));
    }

    #[test]
    fn peers_must_include_this_scheduler() {
        let mut table = defaults(Scheduler::SETTINGS);
        let peers = ["a=h:1", "b=h:2", "c=h:3"].map(|entry| toml::Value::String(entry.to_owned()));
        table.insert("peers".to_owned(), toml::Value::Array(peers.to_vec()));
        let refused = split(table.clone()).err().unwrap();
        assert!(refused.contains("`scheduler` is not one of the members"), "{refused}");
        table.insert("name".to_owned(), toml::Value::String("b".to_owned()));
        assert_eq!(split(table).unwrap().config.peers.len(), 3);
    }
}
