//! Determines the processes of a playground and their settings, and starts them.

use std::collections::BTreeMap;
use std::path::Path;

use super::Options;
use super::data_dir::CERTIFICATES;
use super::ports::{Counts, Ports};
use super::processes::ChildProcess;
use crate::certificates::{self, ACCESS_FILE, DEFAULT_DAYS, HOLDERS};
use crate::failure::Failure;
use crate::output::{counted, note};

/// The peers of a dead store are recreated on other stores after this time. Much shorter than the
/// default for production, so that users can watch it.
const MAX_STORE_DOWN_MS: u64 = 60_000;

/// The disk space that each store keeps free. A quarter of it is a file, which stays after the run:
/// with the default for production, three stores without data would take 768 MiB.
const RESERVE_DISK_BYTES: u64 = 32 << 20;

/// The addresses of the schedulers.
pub(super) fn endpoints(ports: &Ports) -> Vec<String> {
    ports.schedulers.iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

/// The addresses of the gateways.
pub(super) fn gateways(ports: &Ports) -> Vec<String> {
    ports.gateways.iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

/// How many schedulers and stores to start. If the directory has the data of an earlier run, its
/// cluster is continued: with the same schedulers, because the playground does not change their
/// group, and with at least the same stores, because each may be needed for a majority.
/// Additional stores join the cluster.
pub(super) fn process_counts(requested: Counts, data_dir: &Path) -> Counts {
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
        note(&format!(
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
pub(super) fn entries(options: &Options, counts: Counts) -> Vec<String> {
    let names = |kind: &'static str, count| (1..=count).map(move |n| format!("{kind}-{n}"));
    let processes = names("scheduler", counts.schedulers).chain(names("store", counts.stores));
    let certificates = options.tls.then(|| CERTIFICATES.to_owned());
    let gateways = names("etcd", counts.gateways).map(|name| format!("{name}.log"));
    let entries = processes.flat_map(|name| [format!("{name}.log"), name]);
    entries.chain(gateways).chain(certificates).collect()
}

/// Starts all processes.
pub(super) fn start_all(
    options: &Options,
    ports: &Ports,
    data_dir: &Path,
) -> Result<Vec<ChildProcess>, Failure> {
    let certificates = options.certificates(data_dir);
    if let Some(dir) = &certificates {
        let gateways = if ports.gateways.is_empty() { &[][..] } else { &["etcd"] };
        certificates::create(dir, &[&HOLDERS, gateways].concat(), gateways, &[], DEFAULT_DAYS)?;
    }
    let args = |verb, name: &str, address: &str, given: Settings| {
        let tls = certificates.iter().flat_map(|dir| tls_settings(dir, verb));
        args(verb, name, address, data_dir, tls.chain(given).collect())
    };
    let mut processes = Vec::new();
    for (number, address) in (1..).zip(endpoints(ports)) {
        let name = format!("scheduler-{number}");
        let settings = scheduler_settings(options, ports, number)?;
        let args = args("scheduler", &name, &address, settings);
        processes.push(ChildProcess::start(name, address, data_dir, args)?);
    }
    for (number, port) in (1..).zip(&ports.stores) {
        let (name, address) = (format!("store-{number}"), format!("127.0.0.1:{port}"));
        let mut settings = store_settings(options, ports)?;
        settings.insert("preferred-id".to_owned(), number.to_string());
        // A store that was created anew, or by an earlier release, has another id than its number.
        settings.entry("labels".to_owned()).or_insert_with(|| format!("process={name}"));
        let args = args("store", &name, &address, settings);
        processes.push(ChildProcess::start(name, address, data_dir, args)?);
    }
    for (number, address) in (1..).zip(gateways(ports)) {
        let name = format!("etcd-{number}");
        let mut settings = Settings::from([("schedulers".to_owned(), endpoints(ports).join(","))]);
        add_user_settings(&mut settings, "--etcd-setting", &options.etcd_setting)?;
        let args = args("etcd", &name, &address, settings);
        processes.push(ChildProcess::start(name, address, data_dir, args)?);
    }
    Ok(processes)
}

/// Flag names without the dashes, and their values.
type Settings = BTreeMap<String, String>;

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

fn scheduler_settings(options: &Options, ports: &Ports, number: u16) -> Result<Settings, Failure> {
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
    add_user_settings(&mut settings, "--scheduler-setting", &options.scheduler_setting)?;
    Ok(settings)
}

fn store_settings(options: &Options, ports: &Ports) -> Result<Settings, Failure> {
    let schedulers = endpoints(ports).join(",");
    let mut settings = Settings::from([
        ("schedulers".to_owned(), schedulers),
        ("reserve-disk-bytes".to_owned(), RESERVE_DISK_BYTES.to_string()),
    ]);
    if let Some(size) = &options.region_max_size {
        settings.insert("region-max-bytes".to_owned(), size.clone());
    }
    add_user_settings(&mut settings, "--store-setting", &options.store_setting)?;
    Ok(settings)
}

/// Adds settings typed as NAME=VALUE, which override those chosen here.
fn add_user_settings(settings: &mut Settings, flag: &str, typed: &[String]) -> Result<(), Failure> {
    for setting in typed {
        let (name, value) = setting
            .split_once('=')
            .ok_or_else(|| Failure::Usage(format!("{flag}: '{setting}' is not NAME=VALUE")))?;
        settings.insert(name.replace('_', "-"), value.to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_settings_override_defaults() {
        let mut settings = Settings::from([("tick-ms".to_owned(), "50".to_owned())]);
        let typed = ["tick_ms=20".to_owned(), "reads=lease".to_owned()];
        add_user_settings(&mut settings, "--store-setting", &typed).expect("they are pairs");
        assert_eq!(settings["tick-ms"], "20");
        assert_eq!(settings["reads"], "lease");
        assert!(add_user_settings(&mut settings, "--store-setting", &["x".to_owned()]).is_err());
    }

    #[test]
    fn an_existing_cluster_keeps_its_schedulers_and_stores() {
        let dir = tempfile::tempdir().unwrap();
        let of = |schedulers, stores| Counts { schedulers, stores, gateways: 0 };
        let counts = |schedulers, stores| process_counts(of(schedulers, stores), dir.path());
        assert_eq!(counts(3, 5), of(3, 5), "a new cluster");
        for name in ["scheduler-1", "store-1", "store-2", "store-3"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        assert_eq!(counts(3, 5), of(1, 5), "two stores join");
        assert_eq!(counts(1, 1), of(1, 3), "no store is left out");
    }
}
