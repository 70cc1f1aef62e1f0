//! Determines the processes of a playground and their settings, and starts them.

use std::path::Path;

use admin::text::counted;
use node::certificates::{self, ACCESS_FILE, DEFAULT_DAYS, HOLDERS};
use node::{Error, Notify};

use super::data_dir::CERTIFICATES;
use super::options::{Counts, Options, Settings};
use super::ports::Ports;
use super::processes::ChildProcess;

/// The peers of a dead store are recreated on other stores after this time. Much shorter than the
/// default for production, so that users can watch it.
const MAX_STORE_DOWN_MS: u64 = 60_000;

/// The disk space that each store keeps free. A quarter of it is a file, which stays after the run:
/// with the default for production, three stores without data would take 768 MiB.
const RESERVE_DISK_BYTES: u64 = 32 << 20;

/// The addresses of the schedulers.
pub(crate) fn endpoints(ports: &Ports) -> Vec<String> {
    ports.schedulers.iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

/// The addresses of the gateways.
pub(crate) fn gateways(ports: &Ports) -> Vec<String> {
    ports.gateways.iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

/// How many schedulers and stores to start. If the directory has the data of an earlier run, its
/// cluster is continued: with the same schedulers, because the playground does not change their
/// group, and with at least the same stores, because each may be needed for a majority.
/// Additional stores join the cluster.
pub(crate) fn process_counts(requested: Counts, data_dir: &Path, notify: Notify) -> Counts {
    let existing = |name: &str| {
        (1_u16..).take_while(|n| data_dir.join(format!("{name}-{n}")).is_dir()).count()
    };
    let existing =
        Counts { schedulers: existing("scheduler"), stores: existing("store"), gateways: 0 };
    let counts = Counts {
        schedulers: if existing.schedulers > 0 {
            existing.schedulers
        } else {
            requested.schedulers
        },
        stores: existing.stores.max(requested.stores),
        gateways: requested.gateways,
    };
    let explain = |what: &str, existing: usize, requested: usize| {
        notify(&format!(
            "{} has the data of a cluster with {}: starting {existing}, not \
             {requested} (for a new cluster, use another --data-dir)",
            data_dir.display(),
            counted(existing, what),
        ));
    };
    if counts.schedulers != requested.schedulers {
        explain("scheduler", existing.schedulers, requested.schedulers);
    }
    if counts.stores != requested.stores {
        explain("store", existing.stores, requested.stores);
    }
    counts
}

/// The names in the data directory that [`start_all`] uses.
pub(crate) fn entries(options: &Options, counts: Counts) -> Vec<String> {
    let names = |kind: &'static str, count| (1..=count).map(move |n| format!("{kind}-{n}"));
    let processes = names("scheduler", counts.schedulers).chain(names("store", counts.stores));
    let certificates = options.tls.then(|| CERTIFICATES.to_owned());
    let gateways = names("etcd", counts.gateways).map(|name| format!("{name}.log"));
    let entries = processes.flat_map(|name| [format!("{name}.log"), name]);
    entries.chain(gateways).chain(certificates).collect()
}

/// Starts all processes.
pub(crate) fn start_all(
    options: &Options,
    ports: &Ports,
    data_dir: &Path,
    notify: Notify,
) -> Result<Vec<ChildProcess>, Error> {
    let certificates = options.certificates(data_dir);
    if let Some(dir) = &certificates {
        let gateways = if ports.gateways.is_empty() { &[][..] } else { &["etcd"] };
        certificates::create(
            dir,
            &[&HOLDERS, gateways].concat(),
            gateways,
            &[],
            DEFAULT_DAYS,
            notify,
        )?;
    }
    let start = |verb, name: String, address: String, given: Settings| {
        let tls = certificates.iter().flat_map(|dir| tls_settings(dir, verb));
        let args = args(verb, &name, &address, data_dir, tls.chain(given).collect());
        ChildProcess::start(&options.binary, name, address, data_dir, args, notify)
    };
    let mut processes = Vec::new();
    for (number, address) in (1..).zip(endpoints(ports)) {
        let name = format!("scheduler-{number}");
        let settings = scheduler_settings(options, ports, number);
        processes.push(start("scheduler", name, address, settings)?);
    }
    for (number, port) in (1..).zip(&ports.stores) {
        let name = format!("store-{number}");
        let address = format!("127.0.0.1:{port}");
        let mut settings = store_settings(options, ports);
        settings.insert("preferred-id".to_owned(), number.to_string());
        // A store that was created anew, or by an earlier release, has another id than its number.
        settings.entry("labels".to_owned()).or_insert_with(|| format!("process={name}"));
        processes.push(start("store", name, address, settings)?);
    }
    for (number, address) in (1..).zip(gateways(ports)) {
        let name = format!("etcd-{number}");
        let mut settings = Settings::from([("schedulers".to_owned(), endpoints(ports).join(","))]);
        settings.extend(options.gateway_settings.clone());
        processes.push(start("etcd", name, address, settings)?);
    }
    Ok(processes)
}

fn args(verb: &str, name: &str, address: &str, data_dir: &Path, settings: Settings) -> Vec<String> {
    let dir = data_dir.join(name).display().to_string();
    let fixed = match verb {
        "etcd" => vec![verb, "--with-parent", "--listen", address],
        _ => vec![verb, "--with-parent", "--addr", address, "--data-dir", &dir],
    };
    let settings = settings.into_iter().map(|(name, value)| format!("--{name}={value}"));
    fixed.into_iter().map(str::to_owned).chain(settings).collect()
}

fn tls_settings(dir: &Path, holder: &str) -> Settings {
    let files = certificates::config(dir, holder);
    let paths = [
        ("ca-path", files.ca_path),
        ("cert-path", files.cert_path),
        ("key-path", files.key_path),
        ("access-path", dir.join(ACCESS_FILE)),
    ];
    paths.map(|(flag, path)| (flag.to_owned(), path.display().to_string())).into()
}

fn scheduler_settings(options: &Options, ports: &Ports, number: u16) -> Settings {
    let stores = ports.stores.len();
    let mut settings = Settings::from([
        ("initial-stores".to_owned(), stores.to_string()),
        ("replicas".to_owned(), stores.min(3).to_string()),
        ("max-store-down-ms".to_owned(), MAX_STORE_DOWN_MS.to_string()),
    ]);
    if ports.schedulers.len() > 1 {
        let peer = |(number, address)| format!("s{number}={address}");
        let peers: Vec<String> = (1..).zip(endpoints(ports)).map(peer).collect();
        settings.insert("name".to_owned(), format!("s{number}"));
        settings.insert("peers".to_owned(), peers.join(","));
    }
    settings.extend(options.scheduler_settings.clone());
    settings
}

fn store_settings(options: &Options, ports: &Ports) -> Settings {
    let schedulers = endpoints(ports).join(",");
    let mut settings = Settings::from([
        ("schedulers".to_owned(), schedulers),
        ("reserve-disk-bytes".to_owned(), RESERVE_DISK_BYTES.to_string()),
    ]);
    if let Some(bytes) = options.region_max_bytes {
        settings.insert("region-max-bytes".to_owned(), bytes.to_string());
    }
    settings.extend(options.store_settings.clone());
    settings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Location;

    #[test]
    fn user_settings_override_defaults() {
        let options = Options {
            binary: "flotilla".into(),
            counts: Counts { schedulers: 1, stores: 1, gateways: 0 },
            first_port: Some(0),
            location: Location::Temporary,
            tls: false,
            with_parent: false,
            split_keys: Vec::new(),
            region_max_bytes: Some(4096),
            scheduler_settings: Settings::new(),
            store_settings: [("reserve-disk-bytes".to_owned(), "0".to_owned())].into(),
            gateway_settings: Settings::new(),
        };
        let ports = Ports::choose(options.first_port, options.counts, |_| {}).unwrap();
        let settings = store_settings(&options, &ports);
        assert_eq!(settings["reserve-disk-bytes"], "0");
        assert_eq!(settings["region-max-bytes"], "4096");
    }

    #[test]
    fn an_existing_cluster_keeps_its_schedulers_and_stores() {
        let dir = tempfile::tempdir().unwrap();
        let of = |schedulers, stores| Counts { schedulers, stores, gateways: 0 };
        let counts =
            |schedulers, stores| process_counts(of(schedulers, stores), dir.path(), |_| {});
        assert_eq!(counts(3, 5), of(3, 5), "a new cluster");
        for name in ["scheduler-1", "store-1", "store-2", "store-3"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        assert_eq!(counts(3, 5), of(1, 5), "two stores join");
        assert_eq!(counts(1, 1), of(1, 3), "no store is left out");
    }
}
