//! `playground`: runs a whole cluster on this machine, as child processes of this binary.
//!
//! The playground is ready when a client write has succeeded. A process that ends is reported but
//! not restarted, so that users can watch how the others cope; `playground start` restarts it
//! ([`control`]). The data are kept for the next run unless `--ephemeral` is given
//! ([`data_dir`]); `playground ls` lists them, and `playground clean` deletes them ([`inventory`]).

pub(crate) mod control;
mod data_dir;
mod inventory;
mod ports;
mod processes;
mod regions;
mod start;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use client::{Client, Security, SecurityConfig, Settings};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::failure::Failure;
use crate::output::note;
use crate::parse::{size, size_text};
use crate::playground_registry::{Registration, RunningPlayground};
use crate::shutdown::parent_ended;
use crate::{certificates, playground_registry as registry};
use data_dir::DataDir;
use ports::{Counts, Ports};
use processes::{ChildProcess, kill_all, stop_all};

/// The start has failed if the cluster is not ready after this time.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between checks of the child processes.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between attempts to write to the starting cluster.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// A key that does not exist. Deleting it tests whether writes work, and changes nothing.
const PROBE_KEY: &str = "flotilla/playground/probe";

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of stores
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=15))]
    stores: u16,
    /// Number of schedulers: 1, 3 or 5. Of three, one may fail; of five, two
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    schedulers: u16,
    /// Also serve etcd's API, from this number of gateways on the ports from 23790 on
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
    /// First port to use; 0 chooses free ports [default: 2379 for the scheduler and 20160 for the
    /// stores, free ports if these are in use]
    #[arg(long, visible_alias = "port-base")]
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
    /// Run a shell command with FLOTILLA_ENDPOINTS set, and with --etcd also ETCDCTL_ENDPOINTS;
    /// then stop the cluster and exit with the command's exit code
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
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ReportFormat {
    /// One JSON object
    Json,
}

impl Options {
    /// The directory of the certificates. It is absolute, because other commands use it.
    fn certificates(&self, data_dir: &Path) -> Option<PathBuf> {
        let dir = data_dir.join(data_dir::CERTIFICATES);
        self.tls.then(|| std::path::absolute(&dir).unwrap_or(dir))
    }

    /// The value of `--region-max-size`.
    fn region_max_bytes(&self) -> Option<u64> {
        self.region_max_size.as_deref().and_then(size).and_then(|bytes| u64::try_from(bytes).ok())
    }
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

/// Runs until Ctrl-C or SIGTERM, until the command of `--exec` ends, or until no store is left.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    if options.schedulers.is_multiple_of(2) {
        let reason =
            "use 1, 3 or 5: an even number tolerates no more failures than one scheduler less";
        return Err(Failure::Usage(format!("--schedulers {}: {reason}", options.schedulers)));
    }
    let mut dir = match options.ephemeral {
        true => DataDir::temporary()?,
        false => DataDir::kept(options.data_dir.as_deref()).map_err(with_advice)?,
    };
    let data_dir = dir.path.clone();
    let [schedulers, stores, gateways] =
        [options.schedulers, options.stores, options.etcd].map(usize::from);
    let requested = Counts { schedulers, stores, gateways };
    let counts = start::process_counts(requested, &data_dir);
    let ports = Ports::choose(options.port, counts)?;
    dir.record_start(start::endpoints(&ports), start::entries(&options, counts))?;
    if !options.with_parent
        && let Some(other) = registry::newest_running()
    {
        let (endpoints, pid) = (other.endpoints.join(","), other.pid);
        note(&format!(
            "another playground is running at {endpoints} (pid {pid}); commands without \
             --endpoints use the one that was started last"
        ));
    }
    let mut processes = start::start_all(&options, &ports, &data_dir)?;
    let outcome = tokio::select! {
        outcome = supervise(&options, &ports, data_dir, &mut processes) => outcome,
        () = parent_ended(options.with_parent) => Ok(()),
    };
    match options.ephemeral {
        true => kill_all(&mut processes).await,
        false => stop_all(&mut processes).await,
    }
    outcome
}

/// Adds to the error for a directory in use how to run a second cluster.
fn with_advice(failure: Failure) -> Failure {
    match failure {
        Failure::Server(in_use) => Failure::Server(format!(
            "{in_use}; --ephemeral or another --data-dir starts a second one"
        )),
        other => other,
    }
}

async fn supervise(
    options: &Options,
    ports: &Ports,
    data_dir: PathBuf,
    processes: &mut [ChildProcess],
) -> Result<(), Failure> {
    #[expect(clippy::disallowed_methods, reason = "to report how long the start took")]
    let started = Instant::now();
    let endpoints = start::endpoints(ports);
    let certificates = options.certificates(&data_dir);
    let admin =
        certificates.as_ref().map(|dir| certificates::config(dir, "admin")).unwrap_or_default();
    let security = Security::load(admin.clone())?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::io("SIGINT"))?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::io("SIGTERM"))?;
    tokio::select! {
        ready = wait_until_ready(ports, &security, options, processes) => ready?,
        _ = interrupt.recv() => return Err(Failure::Interrupted),
        _ = terminate.recv() => return Ok(()),
    }
    let process_infos = processes.iter().map(|process| process.info.clone()).collect();
    let pid = i32::try_from(std::process::id()).unwrap_or_default();
    let mut running = RunningPlayground {
        pid,
        endpoints,
        data_dir,
        certificates,
        processes: process_infos,
        with_parent: options.with_parent,
    };
    let file = registry::write(&running).unwrap_or_else(|failure| {
        let endpoints = running.endpoints.join(",");
        note(&format!("{failure}\nOther commands need FLOTILLA_ENDPOINTS={endpoints}"));
        None
    });
    let _registration = file.map(Registration);
    let (_socket, start_requests) = control::listen();
    let scheme = if options.tls { "https" } else { "http" };
    let gateways: Vec<String> =
        start::gateways(ports).iter().map(|address| format!("{scheme}://{address}")).collect();
    report_ready(options, &running, &gateways, started.elapsed())?;
    let endpoints = running.endpoints.join(",");
    let exec = async {
        match &options.exec {
            Some(command) => exec(command, &endpoints, &start::gateways(ports), &admin).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        status = exec => exit_code(status?),
        () = watch(processes, start_requests, &mut running) => {
            Err(Failure::Server("all processes of the playground have ended".to_owned()))
        }
        _ = interrupt.recv() => { note("stopping"); Ok(()) }
        _ = terminate.recv() => Ok(()),
    }
}

/// Waits until a client write succeeds and the gateways serve, then prepares the regions.
async fn wait_until_ready(
    ports: &Ports,
    security: &Security,
    options: &Options,
    processes: &mut [ChildProcess],
) -> Result<(), Failure> {
    let settings = Settings { budget: Duration::from_secs(2), ..Settings::default() };
    let endpoints = &start::endpoints(ports);
    let serving = async {
        loop {
            let written = async {
                let client = Client::connect_with(endpoints, settings, security).await?;
                client.delete(PROBE_KEY).await
            };
            if written.await.is_ok() {
                break;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        for gateway in start::gateways(ports) {
            // A gateway answers this page only once it has started.
            while security.get(&gateway, "/version").await.is_err() {
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        }
        Ok::<(), Failure>(())
    };
    // Preparing the regions has a time limit of its own.
    let ready = async {
        tokio::time::timeout(READY_TIMEOUT, serving).await.map_err(|_| {
            Failure::Server(format!("the playground is not ready after {READY_TIMEOUT:?}"))
        })??;
        if let Some(max_bytes) = options.region_max_bytes() {
            regions::lower_merge_size(endpoints, security, max_bytes).await?;
        }
        match options.regions {
            Some(count) => regions::split_into(endpoints, security, count).await,
            None => Ok(()),
        }
    };
    let process_ended = async {
        while processes.iter_mut().all(ChildProcess::check) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        ready = ready => ready,
        () = process_ended => Err(Failure::Server("the playground did not start".to_owned())),
    }
}

/// Reports processes that end, and restarts them on request. Returns when none is running.
async fn watch(
    processes: &mut [ChildProcess],
    mut start_requests: mpsc::Receiver<control::StartRequest>,
    running: &mut RunningPlayground,
) {
    loop {
        if processes.iter_mut().map(ChildProcess::check).filter(|runs| *runs).count() == 0 {
            return;
        }
        match tokio::time::timeout(CHECK_INTERVAL, start_requests.recv()).await {
            Ok(Some(request)) => {
                let outcome = restart(processes, &request.process_name, running);
                let response =
                    outcome.map_or_else(|failure| failure.to_string(), |()| "ok".to_owned());
                // An error means that the client has disconnected.
                let _ = request.response.send(response);
            }
            // The control socket could not be created.
            Ok(None) => tokio::time::sleep(CHECK_INTERVAL).await,
            Err(_) => {}
        }
    }
}

fn restart(
    processes: &mut [ChildProcess],
    name: &str,
    running: &mut RunningPlayground,
) -> Result<(), Failure> {
    let process = processes.iter_mut().find(|process| process.info.name == name);
    let process = process.ok_or_else(|| Failure::NotFound(name.to_owned()))?;
    process.restart()?;
    note(&format!("{name} was started again, pid {}", process.info.pid));
    running.processes = processes.iter().map(|process| process.info.clone()).collect();
    if let Err(failure) = registry::write(running) {
        note(&failure.to_string());
    }
    Ok(())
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
