//! Runs a gateway, which serves etcd's API.

use std::num::NonZero;

use admission::{Wildcard, listen};
use etcd::server::Config;
use futures::future::BoxFuture;
use security::{Address, Security, SecurityConfig};
use settings::{Declared, Setting, Table};
use slog::Logger;
use tokio::runtime::{Builder, Runtime};

use crate::error::Error;
use crate::old_servers;
use crate::protection::Protection;

/// The options of a gateway.
pub struct Options {
    /// Its settings. If they name no schedulers, the caller must add some before [`run`].
    pub config: Config,
    protection: Protection,
}

impl Options {
    /// All settings that [`Options::from_table`] reads, with their defaults.
    pub fn settings() -> Vec<Setting> {
        [
            Config::default().settings(),
            SecurityConfig::default().settings(),
            Protection::default().settings(),
        ]
        .concat()
    }

    /// Reads and validates the settings. An error names its setting in backticks.
    pub fn from_table(table: &Table) -> Result<Options, String> {
        let security = Security::load_for_gateway(SecurityConfig::of_server(table)?);
        let security = security.map_err(|error| error.to_string())?;
        let config = Config { security, ..Declared::from_table(table)? };
        Address::parse_listening(&config.listen)
            .map_err(|why| format!("setting `listen` {why}"))?;
        if !config.advertise_addr.is_empty() {
            Address::parse(&config.advertise_addr)
                .map_err(|why| format!("setting `advertise_addr` {why}"))?;
        }
        for url in &config.schedulers {
            Address::parse_url(url).map_err(|why| format!("setting `schedulers` {why}"))?;
        }
        config.validate()?;
        Ok(Options { config, protection: Protection::from_table(table)? })
    }
}

/// Does `work` on a new runtime for a gateway.
pub fn on_own_threads<T>(work: impl Future<Output = T>) -> Result<T, Error> {
    let mut outcome = None;
    etcd::server::block_on(&runtime()?, Box::pin(async { outcome = Some(work.await) }));
    Ok(outcome.expect("the work has ended"))
}

/// Creates a runtime with the number of threads that suits a gateway.
fn runtime() -> Result<Runtime, Error> {
    // A gateway often shares its machine with a store, and tasks that change threads are dear.
    let threads = (std::thread::available_parallelism().map_or(1, NonZero::get) / 2).max(1);
    let mut runtime = match threads {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    let runtime = runtime.worker_threads(threads).enable_all().build();
    runtime.map_err(Error::io("cannot start threads"))
}

/// Serves on the current runtime until `stop` resolves or the gateway fails.
pub async fn run(
    options: Options,
    logger: Logger,
    stop: BoxFuture<'static, ()>,
) -> Result<(), Error> {
    let Options { mut config, protection } = options;
    config.serves_everybody = protection.opens_gateway(&config.security, &config.schedulers);
    if !config.serves_everybody && !config.has_only_client_port() {
        protection.check_address(&config.listen, &config.security)?;
    }
    config.security.advertise(&config.advertise_addr);
    let opened = listen(&config.listen, Wildcard::Literal);
    let (listener, _) = opened.map_err(Error::io(format!("cannot listen on {}", config.listen)))?;
    let (stop, verdict) = old_servers::check(config.schedulers.clone(), &config.security, stop);
    let outcome = etcd::server::serve(config, listener.into(), logger, stop).await;
    verdict.and(outcome.map_err(Error::Failed))
}
