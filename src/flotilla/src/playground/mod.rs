//! `playground`: the flags, signals and output of a [`playground`], and the command of
//! `--exec`.

pub(crate) mod control;
mod inventory;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use node::shutdown::parent_ended;
use playground::registry::RunningPlayground;
use playground::{Counts, Location, Settings};
use security::SecurityConfig;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::Failure;
use crate::load::split_keys;
use crate::output::note;
use crate::parse::{size, size_text};
use crate::progress;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run this number of nodes, as in production, in place of separate stores and schedulers
    #[arg(long, value_name = "N", conflicts_with_all = ["stores", "schedulers"])]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=15))]
    nodes: Option<u16>,
    /// Number of stores
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=15))]
    stores: u16,
    /// Number of schedulers: 1, 3 or 5. Of three, one may fail; of five, two
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    schedulers: u16,
    /// Also serve etcd's API, from this number of gateways on the ports from 23790 on. Nodes
    /// serve it on their own ports: this starts their gateways now, and not at the first call
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(num_args = 0..=1, default_missing_value = "1")]
    #[arg(value_parser = clap::value_parser!(u16).range(0..=9))]
    etcd: u16,
    /// Split the keys that `load --generate` writes into this many regions
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    regions: Option<u32>,
    /// Split regions that grow larger than this, such as 1MiB [default: 64MiB]
    #[arg(long, value_name = "SIZE", value_parser = size_text)]
    region_max_size: Option<String>,
    /// First port to use; 0 chooses free ports [default: 2379 for the nodes or schedulers and
    /// 20160 for the stores, free ports if these are in use]
    #[arg(long)]
    port: Option<u16>,
    /// Directory for data and logs; an existing cluster in it is continued [default:
    /// ~/.local/share/flotilla/playground]
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral")]
    data_dir: Option<PathBuf>,
    /// Start with an empty temporary directory, and delete it at the end
    #[arg(long)]
    ephemeral: bool,
    /// Use mutual TLS, with certificates that are created in the data directory. Commands that find
    /// the playground by themselves, and that of --exec, use those of the admin
    #[arg(long)]
    tls: bool,
    /// Run a shell command with FLOTILLA_ENDPOINTS set, and with --nodes or --etcd also
    /// ETCDCTL_ENDPOINTS; then stop the cluster and exit with the command's exit code
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// For programs that start a cluster of their own: stop when stdin is closed, as a pipe is when
    /// the program ends. Other commands find this cluster only with --endpoints
    #[arg(long, conflicts_with = "exec")]
    with_parent: bool,
    /// When the cluster is ready, write its addresses and processes to this file, as JSON
    #[arg(long, value_name = "FILE")]
    ready_file: Option<PathBuf>,
    /// When the cluster is ready, print its addresses and processes in this format
    #[arg(long, value_name = "FORMAT", value_enum)]
    print: Option<ReportFormat>,
    /// Setting for all stores, as in `flotilla config default store`: --store-setting tick_ms=20
    #[arg(long, value_name = "NAME=VALUE")]
    store_setting: Vec<String>,
    /// Setting for all schedulers, as in `flotilla config default scheduler`
    #[arg(long, value_name = "NAME=VALUE")]
    scheduler_setting: Vec<String>,
    /// Setting for all gateways, as in `flotilla config default etcd`
    #[arg(long, value_name = "NAME=VALUE", requires = "etcd")]
    etcd_setting: Vec<String>,
    /// Setting for all nodes, as in `flotilla config default node`. Nodes also get the settings for
    /// stores, schedulers and gateways
    #[arg(long, value_name = "NAME=VALUE", requires = "nodes")]
    #[arg(conflicts_with_all = ["stores", "schedulers"])]
    node_setting: Vec<String>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ReportFormat {
    /// One JSON object
    Json,
}

impl Options {
    /// Checks the flags, and converts them to the options of the library.
    fn resolve(&self) -> Result<playground::Options, Failure> {
        if self.schedulers.is_multiple_of(2) {
            let reason =
                "use 1, 3 or 5: an even number tolerates no more failures than one scheduler less";
            return Err(Failure::Usage(format!("--schedulers {}: {reason}", self.schedulers)));
        }
        let location = match &self.data_dir {
            Some(path) => Location::Directory(path.clone()),
            None if self.ephemeral => Location::Temporary,
            None => Location::Default,
        };
        let gateways = self.etcd.into();
        let counts = match self.nodes {
            Some(nodes) => Counts { nodes: nodes.into(), gateways, ..Counts::default() },
            None => Counts {
                nodes: 0,
                schedulers: self.schedulers.into(),
                stores: self.stores.into(),
                gateways,
            },
        };
        Ok(playground::Options {
            // Once the file is replaced by an upgrade, the system no longer tells this path.
            binary: std::env::current_exe().map_err(Failure::io("this binary"))?,
            counts,
            first_port: self.port,
            location,
            tls: self.tls,
            with_parent: self.with_parent,
            split_keys: self.regions.map(split_keys).unwrap_or_default(),
            region_max_bytes: self.region_max_bytes(),
            scheduler_settings: parse_settings("--scheduler-setting", &self.scheduler_setting)?,
            store_settings: parse_settings("--store-setting", &self.store_setting)?,
            gateway_settings: parse_settings("--etcd-setting", &self.etcd_setting)?,
            node_settings: parse_settings("--node-setting", &self.node_setting)?,
        })
    }

    /// The value of `--region-max-size`.
    fn region_max_bytes(&self) -> Option<u64> {
        self.region_max_size.as_deref().and_then(size).and_then(|bytes| u64::try_from(bytes).ok())
    }
}

/// Parses the values of `flag`, each of which is NAME=VALUE.
fn parse_settings(flag: &str, typed: &[String]) -> Result<Settings, Failure> {
    let parse = |setting: &String| match setting.split_once('=') {
        Some((name, value)) => Ok((name.replace('_', "-"), value.to_owned())),
        None => Err(Failure::Usage(format!("{flag}: '{setting}' is not NAME=VALUE"))),
    };
    typed.iter().map(parse).collect()
}

/// Without a verb, `playground` runs a cluster.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Playground {
    #[command(subcommand)]
    pub(crate) verb: Option<control::Verb>,
    #[command(flatten)]
    pub(crate) options: Options,
}

/// Runs until Ctrl-C or SIGTERM, or until the command of `--exec` ends.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let mut cluster =
        playground::Playground::start(options.resolve()?, note).map_err(with_advice)?;
    let outcome = tokio::select! {
        outcome = supervise(&options, &mut cluster) => outcome,
        () = parent_ended(options.with_parent) => Ok(()),
    };
    cluster.stop().await;
    outcome
}

/// Adds to the error for a directory in use how to run a second cluster.
fn with_advice(error: node::Error) -> Failure {
    match error {
        node::Error::DirectoryInUse(in_use) => Failure::Server(format!(
            "{in_use}; --ephemeral or another --data-dir starts a second one"
        )),
        other => other.into(),
    }
}

async fn supervise(options: &Options, cluster: &mut playground::Playground) -> Result<(), Failure> {
    #[expect(clippy::disallowed_methods, reason = "to report how long the start took")]
    let started = Instant::now();
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::io("SIGINT"))?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::io("SIGTERM"))?;
    let starting = async {
        progress::report("starting the servers");
        cluster.wait_until_ready().await
    };
    tokio::select! {
        ready = progress::show_during(Box::pin(starting)) => ready?,
        _ = interrupt.recv() => return Err(Failure::Interrupted),
        _ = terminate.recv() => return Ok(()),
    }
    let gateways = cluster.gateways();
    let certificates = cluster.admin_certificates();
    let mut supervisor = cluster.register();
    report_ready(options, supervisor.running(), &gateways, started.elapsed())?;
    let endpoints = supervisor.running().endpoints.join(",");
    let exec = async {
        match &options.exec {
            Some(command) => exec(command, &endpoints, &gateways, &certificates).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        status = exec => exit_code(status?),
        never = supervisor.run() => match never {},
        _ = interrupt.recv() => { note("stopping"); Ok(()) }
        _ = terminate.recv() => Ok(()),
    }
}

/// Prints the processes and addresses, and writes the ready file.
fn report_ready(
    options: &Options,
    running: &RunningPlayground,
    gateways: &[String],
    start_time: Duration,
) -> Result<(), Failure> {
    let processes = running.processes.iter().map(|process| {
        json!({
            "name": process.name,
            "pid": process.pid.to_string(),
            "address": process.address,
            "log": process.log,
        })
    });
    let scheme = if options.tls { "https" } else { "http" };
    let gateways: Vec<String> =
        gateways.iter().map(|address| format!("{scheme}://{address}")).collect();
    let page = format!("{scheme}://{}/", running.endpoints[0]);
    let report = json!({
        "pid": running.pid.to_string(),
        "endpoints": running.endpoints,
        "etcd_endpoints": gateways,
        "status_page": page,
        "data_dir": running.data_dir,
        "certificates": running.certificates,
        "processes": processes.collect::<Vec<_>>(),
    });
    if let Some(path) = &options.ready_file {
        // The file is renamed into place, so that readers never see a part of it.
        let draft = path.with_extension("new");
        std::fs::write(&draft, report.to_string()).map_err(Failure::file(path))?;
        std::fs::rename(&draft, path).map_err(Failure::file(path))?;
    }
    match options.print {
        Some(ReportFormat::Json) => {
            writeln!(std::io::stdout(), "{report}").map_err(Failure::io("stdout"))?
        }
        None => {
            for process in &running.processes {
                note(&format!("{:12} {:21} pid {}", process.name, process.address, process.pid));
            }
            note(&format!("data and logs are in {}", running.data_dir.display()));
            if let Some(dir) = &running.certificates {
                note(&format!("certificates are in {}", dir.display()));
            }
        }
    }
    let endpoints = running.endpoints.join(",");
    note(&format!("status page: {page}"));
    if !gateways.is_empty() {
        note(&format!("etcd's API: {}", gateways.join(",")));
    }
    note(&format!("ready in {:.1} s: {endpoints} (Ctrl-C stops)", start_time.as_secs_f64()));
    Ok(())
}

async fn exec(
    command: &str,
    endpoints: &str,
    gateways: &[String],
    tls: &SecurityConfig,
) -> Result<ExitStatus, Failure> {
    let for_etcdctl = [
        ("ETCDCTL_ENDPOINTS", &PathBuf::from(gateways.join(","))),
        ("ETCDCTL_CACERT", &tls.ca_path),
        ("ETCDCTL_CERT", &tls.cert_path),
        ("ETCDCTL_KEY", &tls.key_path),
    ];
    let is_needed = |value: &Path| !gateways.is_empty() && !value.as_os_str().is_empty();
    tokio::process::Command::new("sh")
        .envs(for_etcdctl.into_iter().filter(|(_, value)| is_needed(value)))
        .args(["-c", command])
        .env("FLOTILLA_ENDPOINTS", endpoints)
        .env_remove(security::TOKEN_VARIABLE)
        .env_remove("FLOTILLA_TOKEN_FILE")
        .env("FLOTILLA_CA_PATH", &tls.ca_path)
        .env("FLOTILLA_CERT_PATH", &tls.cert_path)
        .env("FLOTILLA_KEY_PATH", &tls.key_path)
        .kill_on_drop(true)
        .status()
        .await
        .map_err(Failure::io("sh"))
}

fn exit_code(status: ExitStatus) -> Result<(), Failure> {
    use std::os::unix::process::ExitStatusExt;
    match status.code().or_else(|| status.signal().map(|signal| 128 + signal)) {
        Some(0) => Ok(()),
        code => Err(Failure::Child(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_become_flags_and_the_last_value_counts() {
        let typed = ["tick-ms=50", "tick_ms=20", "labels=zone=a"].map(str::to_owned);
        let settings = parse_settings("--store-setting", &typed).unwrap();
        assert_eq!(settings["tick-ms"], "20");
        assert_eq!(settings["labels"], "zone=a");
        assert_eq!(parse_settings("--store-setting", &["x".to_owned()]).unwrap_err().code(), 2);
    }
}
