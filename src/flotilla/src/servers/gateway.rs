//! `flotilla etcd`: runs a gateway, which serves etcd's API.

use std::num::NonZero;

use etcd::server::Config;
use security::{Security, SecurityConfig};
use server::config::is_host_port;
use slog::info;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use toml::Table;

use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::servers::logging;
use crate::servers::settings::{Declared, Setting, SettingsArgs, SettingsTable};
use crate::{endpoints, shutdown};

/// The settings of a gateway.
#[derive(Clone, Debug)]
pub(crate) struct Gateway;

impl SettingsTable for Gateway {
    const VERB: &'static str = "etcd";

    fn defaults() -> Vec<Setting> {
        [
            Config::default().settings(),
            SecurityConfig::default().settings(),
            logging::Settings::default().settings(),
        ]
        .concat()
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

/// Separates and validates the settings.
pub(crate) fn split(table: Table) -> Result<(Config, logging::Settings), String> {
    let security = Security::load_for_gateway(SecurityConfig::from_table(&table)?);
    let security = security.map_err(|error| error.to_string())?;
    let config = Config { security, ..Declared::from_table(&table)? };
    let advertised = Some(&config.advertise_addr).filter(|address| !address.is_empty());
    let mut addresses = vec![("listen", &config.listen)];
    addresses.extend(advertised.map(|address| ("advertise_addr", address)));
    addresses.extend(config.schedulers.iter().map(|address| ("schedulers", address)));
    for (setting, address) in addresses {
        let bare = if setting == "schedulers" { &security::host_port(address) } else { address };
        if !is_host_port(bare) {
            return Err(format!("setting `{setting}` must be host:port, which '{address}' is not"));
        }
    }
    config.validate().map_err(|error| error.to_string())?;
    Ok((config, logging::Settings::from_table(&table)?))
}

/// Runs the gateway until a signal stops it.
pub(crate) fn run(options: &Options, global: &GlobalOptions) -> Result<(), Failure> {
    let (mut config, logging) = options.settings.resolve()?.parse(split)?;
    if config.schedulers.is_empty() {
        config.schedulers = endpoints::discover(&global.endpoints);
    }
    let (logger, _guard) = logging::start(&logging);
    // A gateway often shares its machine with a store, and tasks that change threads are dear.
    let threads = (std::thread::available_parallelism().map_or(1, NonZero::get) / 2).max(1);
    let mut runtime = match threads {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    let runtime = runtime.worker_threads(threads).enable_all().build();
    let with_parent = options.with_parent;
    runtime.map_err(Failure::io("cannot start threads"))?.block_on(async {
        shutdown::ignore_hangup()?;
        let listener = TcpListener::bind(&config.listen).await;
        let listener =
            listener.map_err(Failure::io(format!("cannot listen on {}", config.listen)))?;
        let stop_logger = logger.clone();
        let stop = async move {
            match shutdown::requested(with_parent).await {
                Ok(reason) => info!(stop_logger, "stopping"; "reason" => reason),
                Err(failure) => info!(stop_logger, "cannot receive signals"; "error" => %failure),
            }
        };
        etcd::server::serve(config, listener, logger, Box::pin(stop)).await.map_err(Failure::Server)
    })
}
