//! `flotilla store`: runs a store.

use node::instance::Instance;
use node::{shutdown, store};
use toml::Table;

use crate::failure::Failure;
use crate::servers::settings::{Declared, MEMORY_BUDGET, Setting, SettingsArgs, SettingsTable};
use crate::servers::{joining, logging, start};

/// The settings of a store.
#[derive(Clone, Debug)]
pub(crate) struct Store;

impl SettingsTable for Store {
    const VERB: &'static str = "store";

    fn defaults() -> Vec<Setting> {
        [store::Options::settings(), logging::Settings::default().settings()].concat()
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
    /// Run store K of N that share this machine and these settings, such as 2-of-4. It adds K to
    /// the port, uses the subdirectory K, gets the label `host`, and takes its share of the cores,
    /// the disk and a given memory budget
    #[arg(long, value_name = "K-of-N")]
    instance: Option<Instance>,
    /// Stop when stdin is closed, which happens when the parent process ends
    #[arg(long, hide = true)]
    with_parent: bool,
    /// For the playground: the id of a new store, unless the cluster has had a store with that id
    #[arg(long, hide = true)]
    preferred_id: Option<std::num::NonZeroU64>,
}

/// Validates the settings, and separates those of the store from those of its log.
pub(crate) fn split(
    table: Table,
    standalone: bool,
) -> Result<(store::Options, logging::Settings), String> {
    let logging = logging::Settings::from_table(&table)?;
    Ok((store::Options::from_table(&table, standalone)?, logging))
}

/// Runs the store until a signal stops it. `endpoints` are those of the flag `--endpoints`.
pub(crate) async fn run(options: Options, endpoints: &[String]) -> Result<(), Failure> {
    shutdown::ignore_hangup()?;
    let mut given = options.settings.resolve()?;
    joining::use_endpoints(&mut given, endpoints);
    let names_cluster = given.origin(joining::SCHEDULERS).is_some();
    let is_budget_given = given.origin(MEMORY_BUDGET).is_some();
    let (mut store, logging) = start::parse_settings(given, |table| {
        let (mut store, logging) = split(table, options.standalone)?;
        if let Some(instance) = options.instance {
            instance.apply(&mut store.config, is_budget_given)?;
        }
        Ok((store, logging))
    })?;
    if !names_cluster {
        joining::confirm_default_cluster(&store).await?;
    }
    store.config.preferred_id = options.preferred_id;
    let (logger, _guard) = logging::start(&logging);
    node::private_dir::close_for_server(&store.config.data_dir, &logger);
    let stop = shutdown::logged(options.with_parent, logger.clone());
    Ok(store::run(store, logger, stop).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::settings::Given;

    #[test]
    fn a_file_is_read_like_flags() {
        let read = |text| Given::in_file::<Store>("f", text)?.parse(|table| split(table, false));
        assert_eq!(
            read("labels = ['zone=a, host=b']").unwrap().0.config.labels,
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
}
