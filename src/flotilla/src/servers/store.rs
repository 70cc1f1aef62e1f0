//! `flotilla store`: runs a store.

use slog::info;
use toml::Table;

use crate::failure::Failure;
use crate::servers::settings::{Setting, SettingsArgs, SettingsTable, into, take};
use crate::servers::{logging, shutdown, tls};

/// The settings of a store.
#[derive(Clone, Debug)]
pub(crate) struct Store;

impl SettingsTable for Store {
    const VERB: &'static str = "store";
    const SETTINGS: &'static [Setting] = &[
        Setting {
            name: "addr",
            default: "\"127.0.0.1:20160\"",
            description: "Address to listen on, host:port; port 0 chooses a free port",
        },
        Setting {
            name: "advertise_addr",
            default: "\"\"",
            description: "Address that clients and other stores connect to, host:port; empty: the \
                          address it listens on, or for 0.0.0.0 the one from which it reaches \
                          the schedulers",
        },
        Setting { name: "data_dir", default: "\"data/store\"", description: "Data directory" },
        Setting {
            name: "schedulers",
            default: "[\"127.0.0.1:2379\"]",
            description: "Addresses of the schedulers, host:port",
        },
        Setting {
            name: "labels",
            default: "[]",
            description: "Location of the store as name=value, such as zone=a,host=b; replicas are \
                          spread over different locations",
        },
        Setting { name: "tick_ms", default: "50", description: "Milliseconds per Raft tick" },
        Setting {
            name: "heartbeat_ticks",
            default: "2",
            description: "Ticks between a leader's heartbeats",
        },
        Setting {
            name: "election_ticks",
            default: "12",
            description: "Ticks without a leader before an election; the actual number is random, \
                          up to twice this, and less if the leader's store has failed",
        },
        Setting {
            name: "reads",
            default: "\"lease\"",
            description: "How reads are made linearizable: lease (fast, relies on clocks), or \
                          read-index",
        },
        Setting {
            name: "memory_budget_bytes",
            default: "402653184",
            description: "Memory for the whole process, at least 16 MiB; a busy store may exceed a \
                          budget below 256 MiB",
        },
        Setting {
            name: "reserve_disk_bytes",
            default: "1073741824",
            description: "Disk space kept free, at most a fifth of the disk: with less, writes that \
                          add data are refused; 0: none",
        },
        Setting {
            name: "log_gc_count",
            default: "4096",
            description: "Number of applied entries above which a region's Raft log is compacted",
        },
        Setting {
            name: "snapshot_bytes_per_second",
            default: "67108864",
            description: "Bandwidth of all snapshots together, per direction; 0: unlimited",
        },
        Setting {
            name: "snapshot_receives_max",
            default: "2",
            description: "Maximum snapshots received concurrently",
        },
        Setting {
            name: "snapshot_sends_max",
            default: "4",
            description: "Maximum snapshots sent concurrently",
        },
        Setting {
            name: "snapshot_installs_max",
            default: "2",
            description: "Maximum snapshots installed concurrently",
        },
        Setting {
            name: "region_max_bytes",
            default: "67108864",
            description: "Size of keys and values above which a region is split",
        },
        Setting {
            name: "region_part_bytes",
            default: "0",
            description: "Target size of the regions after a split; 0: three quarters of \
                          region_max_bytes",
        },
        Setting {
            name: "region_max_keys",
            default: "640000",
            description: "Number of keys above which a region is split",
        },
        Setting {
            name: "region_part_keys",
            default: "0",
            description: "Target number of keys after a split; 0: three quarters of \
                          region_max_keys",
        },
        Setting {
            name: "split_requests_per_second",
            default: "30000",
            description: "Sustained requests per second above which a region is split; 0: never \
                          split by load",
        },
        Setting {
            name: "region_heartbeat_ticks",
            default: "200",
            description: "Ticks between the reports of a region's leader to the scheduler",
        },
        Setting {
            name: "hibernate_ticks",
            default: "40",
            description: "Ticks without activity after which a region hibernates (sends no \
                          heartbeats); 0: never",
        },
        Setting {
            name: "sleeping_heartbeat_ticks",
            default: "1200",
            description: "Ticks between the reports of a hibernated region's leader to the \
                          scheduler",
        },
        Setting {
            name: "network_threads",
            default: "0",
            description: "Threads that serve clients, at most 64; 0 is half of the cores, from 2 \
                          to 8, and 1 on a single core",
        },
        Setting {
            name: "streams_per_connection_max",
            default: "1024",
            description: "Maximum concurrent calls on one connection; further calls wait",
        },
        Setting {
            name: "store_heartbeat_ms",
            default: "1000",
            description: "Milliseconds between the reports of the store to the scheduler",
        },
        Setting {
            name: "expiry_round_ms",
            default: "10000",
            description: "Milliseconds between searches for expired raw values (--ttl), which are \
                          then deleted; less while many expire",
        },
        Setting {
            name: "gc_round_ms",
            default: "2000",
            description: "Milliseconds between checks whether old versions can be \
                          garbage-collected",
        },
        Setting {
            name: "drain_ms",
            default: "3000",
            description: "Maximum milliseconds for transferring leaderships at shutdown",
        },
        Setting {
            name: "log_sync_delay_ms",
            default: "0",
            description: "Milliseconds added to every sync of the log, to simulate a slow disk in \
                          measurements",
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
pub(crate) fn split(mut table: Table, standalone: bool) -> Result<Parts, String> {
    let logging = take(&mut table, logging::NAMES)?;
    let config = server::Config { security: tls::load(&mut table)?, ..into(table)? };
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
    use crate::servers::settings::{Given, defaults};

    #[test]
    fn the_settings_table_matches_the_configuration() {
        let parts = split(defaults(Store::SETTINGS), false).unwrap();
        assert_eq!(parts.config, server::Config::default());
        let config = Table::try_from(server::Config::default()).unwrap();
        for name in config.keys() {
            assert!(
                Store::SETTINGS.iter().any(|s| s.name == name),
                "{name} is missing in the table"
            );
        }
        assert!(Store::SETTINGS.len() <= 39, "too many settings");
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
        let mut table = defaults(Store::SETTINGS);
        table.insert("schedulers".to_owned(), toml::Value::Array(Vec::new()));
        assert!(split(table.clone(), true).is_ok());
        assert!(split(table, false).is_err_and(|error| error.contains("`schedulers`")));
    }
}
