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

/// The number of nodes that found a cluster together.
const FOUNDERS: usize = 3;

/// The addresses of the nodes, or of the schedulers.
pub(crate) fn endpoints(ports: &Ports) -> Vec<String> {
    addresses(&ports.endpoints)
}

/// The addresses of processes on these ports.
pub(crate) fn addresses(ports: &[u16]) -> Vec<String> {
    ports.iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

/// How many processes to start. If the directory has the data of an earlier run, its cluster is
/// continued: with the same schedulers, because the playground does not change their group, and
/// with at least the same nodes or stores, because each may be needed for a majority. Additional
/// ones join the cluster.
pub(crate) fn process_counts(
    requested: Counts,
    data_dir: &Path,
    notify: Notify,
) -> Result<Counts, Error> {
    let existing = |kind: &str| {
        (1_u16..).take_while(|n| data_dir.join(format!("{kind}-{n}")).is_dir()).count()
    };
    let has_data = format!("{} has the data of a cluster", data_dir.display());
    let advice = "for a new cluster, use another --data-dir";
    let keep = |kind: &str, kept: usize, requested: usize| {
        if kept != requested {
            let servers = counted(kept, kind);
            notify(&format!(
                "{has_data} with {servers}: starting {kept}, not {requested} ({advice})"
            ));
        }
        kept
    };
    let schedulers = existing("scheduler");
    let nodes = existing("node").max(requested.nodes);
    if nodes == 0 {
        let schedulers = if schedulers > 0 { schedulers } else { requested.schedulers };
        return Ok(Counts {
            schedulers: keep("scheduler", schedulers, requested.schedulers),
            stores: keep("store", existing("store").max(requested.stores), requested.stores),
            ..requested
        });
    }
    if schedulers > 0 {
        return Err(Error::Invalid(format!(
            "{has_data} of separate servers: leave out --nodes, or {advice}"
        )));
    }
    if requested.gateways > nodes {
        let gateways = requested.gateways;
        return Err(Error::Invalid(format!("{gateways} gateways need {gateways} nodes")));
    }
    if requested.nodes == 0 {
        notify(&format!("{has_data} of nodes: starting these ({advice})"));
    } else {
        keep("node", nodes, requested.nodes);
    }
    Ok(Counts { nodes, ..Counts::default() })
}

/// The names in the data directory that [`start_all`] uses.
pub(crate) fn entries(options: &Options, counts: Counts) -> Vec<String> {
    let names = |kind: &'static str, count| (1..=count).map(move |n| format!("{kind}-{n}"));
    let separate = names("scheduler", counts.schedulers).chain(names("store", counts.stores));
    let processes = names("node", counts.nodes).chain(separate);
    let certificates = options.tls.then(|| CERTIFICATES.to_owned());
    let gateways = names("etcd", counts.gateways).map(|name| format!("{name}.log"));
    let entries = processes.flat_map(|name| [format!("{name}.log"), name]);
    entries.chain(gateways).chain(certificates).collect()
}

/// Starts all processes.
pub(crate) fn start_all(
    options: &Options,
    counts: Counts,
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
    // Leaving out `--tls` is the user's choice to serve the data of an earlier run without it.
    let drops_tls = !options.tls && data_dir.join(CERTIFICATES).exists();
    let plaintext = drops_tls.then(|| ("insecure".to_owned(), "true".to_owned()));
    let start = |verb, name: String, address: String, given: Settings| {
        let holder = if verb == "node" { "store" } else { verb };
        let tls = certificates.iter().flat_map(|dir| tls_settings(dir, holder));
        let settings = tls.chain(plaintext.clone()).chain(given).collect();
        let args = args(verb, &name, &address, data_dir, settings);
        ChildProcess::start(&options.binary, name, address, data_dir, args, notify)
    };
    let mut processes = Vec::new();
    let mut contacts = contacts(&endpoints(ports)[..counts.nodes], data_dir).into_iter();
    for (number, address) in (1..).zip(endpoints(ports)) {
        processes.push(if counts.nodes > 0 {
            let name = format!("node-{number}");
            let mut settings = Settings::from_iter(contacts.next().flatten());
            settings.extend(node_settings(options, &name));
            start("node", name, address, settings)?
        } else {
            let settings = scheduler_settings(options, ports, number);
            start("scheduler", format!("scheduler-{number}"), address, settings)?
        });
    }
    let schedulers = ("schedulers".to_owned(), endpoints(ports).join(","));
    for (number, address) in (1..).zip(addresses(&ports.stores)) {
        let name = format!("store-{number}");
        let preferred_id = ("preferred-id".to_owned(), number.to_string());
        let mut settings = Settings::from([schedulers.clone(), preferred_id]);
        settings.extend(store_settings(options, &name));
        processes.push(start("store", name, address, settings)?);
    }
    for (number, address) in (1..).zip(addresses(&ports.gateways)) {
        let mut settings = Settings::from([schedulers.clone()]);
        settings.extend(options.gateway_settings.clone());
        processes.push(start("etcd", format!("etcd-{number}"), address, settings)?);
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
    if ports.endpoints.len() > 1 {
        let peer = |(number, address)| format!("s{number}={address}");
        let peers: Vec<String> = (1..).zip(endpoints(ports)).map(peer).collect();
        settings.insert("name".to_owned(), format!("s{number}"));
        settings.insert("peers".to_owned(), peers.join(","));
    }
    settings.extend(options.scheduler_settings.clone());
    settings
}

/// For each node, the setting by which it founds or finds its cluster. The first three found it
/// together, and further ones join. With fewer nodes, the first one founds it alone.
fn contacts(nodes: &[String], data_dir: &Path) -> Vec<Option<(String, String)>> {
    let has_scheduler = |number| data_dir.join(format!("node-{number}/scheduler")).is_dir();
    let is_shared = (2..=nodes.len()).any(has_scheduler);
    // A node that has founded a cluster alone refuses both settings until others have schedulers.
    let has_peers = nodes.len() >= FOUNDERS && (is_shared || !has_scheduler(1));
    let peer = |(number, address)| format!("node-{number}={address}");
    let peers: Vec<String> = (1..=FOUNDERS).zip(nodes).map(peer).collect();
    let contact = |number| {
        if has_peers && number <= FOUNDERS {
            Some(("peers".to_owned(), peers.join(",")))
        } else {
            (number > 1 || is_shared).then(|| ("join".to_owned(), nodes.join(",")))
        }
    };
    (1..=nodes.len()).map(contact).collect()
}

fn node_settings(options: &Options, name: &str) -> Settings {
    let mut settings = Settings::from([
        ("name".to_owned(), name.to_owned()),
        ("max-store-down-ms".to_owned(), MAX_STORE_DOWN_MS.to_string()),
    ]);
    settings.extend(store_settings(options, name));
    settings.extend(options.scheduler_settings.clone());
    settings.extend(options.gateway_settings.clone());
    settings.extend(options.node_settings.clone());
    settings
}

/// The settings of the store in the process `name`.
fn store_settings(options: &Options, name: &str) -> Settings {
    let mut settings = Settings::from([
        // The id of a store need not be the number in the name of its process.
        ("labels".to_owned(), format!("process={name}")),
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
            counts: Counts { nodes: 1, ..Counts::default() },
            first_port: Some(0),
            location: Location::Temporary,
            tls: false,
            with_parent: false,
            split_keys: Vec::new(),
            region_max_bytes: Some(4096),
            scheduler_settings: [("max-store-down-ms".to_owned(), "5".to_owned())].into(),
            store_settings: [("reserve-disk-bytes".to_owned(), "0".to_owned())].into(),
            gateway_settings: [("prefix".to_owned(), "a/".to_owned())].into(),
            node_settings: [("prefix".to_owned(), "b/".to_owned())].into(),
        };
        let settings = node_settings(&options, "node-1");
        assert_eq!(settings["max-store-down-ms"], "5");
        assert_eq!(settings["prefix"], "b/");
        assert_eq!(settings["reserve-disk-bytes"], "0");
        assert_eq!(settings["region-max-bytes"], "4096");
    }

    #[test]
    fn an_existing_cluster_keeps_its_schedulers_and_stores() {
        let dir = tempfile::tempdir().unwrap();
        let of = |schedulers, stores| Counts { schedulers, stores, ..Counts::default() };
        let counts = |schedulers, stores| {
            process_counts(of(schedulers, stores), dir.path(), |_| {}).unwrap()
        };
        assert_eq!(counts(3, 5), of(3, 5), "a new cluster");
        for name in ["scheduler-1", "store-1", "store-2", "store-3"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        assert_eq!(counts(3, 5), of(1, 5), "two stores join");
        assert_eq!(counts(1, 1), of(1, 3), "no store is left out");
        let nodes = Counts { nodes: 3, ..Counts::default() };
        let error = process_counts(nodes, dir.path(), |_| {}).unwrap_err();
        assert!(error.to_string().contains("of separate servers: leave out --nodes"), "{error}");
    }

    #[test]
    fn an_existing_cluster_keeps_its_nodes() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["node-1", "node-2", "node-3"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        let of = |nodes| Counts { nodes, ..Counts::default() };
        let counts = |requested| process_counts(requested, dir.path(), |_| {});
        assert_eq!(counts(of(5)).unwrap(), of(5), "two nodes join");
        assert_eq!(counts(of(1)).unwrap(), of(3), "no node is left out");
        assert_eq!(
            counts(Counts { nodes: 0, schedulers: 1, stores: 3, gateways: 1 }).unwrap(),
            of(3)
        );
        let error = counts(Counts { gateways: 4, ..of(3) }).unwrap_err();
        assert_eq!(error.to_string(), "4 gateways need 4 nodes");
    }
}
