//! A Flotilla cluster for one test: real processes on free ports, with empty data.
//!
//! ```no_run
//! let cluster = flotilla_test_cluster::Cluster::start(3)?;
//! println!("connect to {}", cluster.endpoint());
//! cluster.command().args(["playground", "kill", "store-1"]).status()?;
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! The cluster is a `flotilla playground` that runs until its stdin is closed. So its processes and
//! data go away when the [`Cluster`] is dropped, and also when the test process is killed.
//! `flotilla_cluster.py` beside this crate does the same for Python.

#![warn(missing_docs)]

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// Another process may take a free port before the cluster listens on it.
const ATTEMPTS_MAX: u32 = 3;
/// The exit code of a playground whose servers did not start. Invalid options have another one.
const SERVER_FAILED: i32 = 1;
/// A playground gives up after this time. No attempt follows one that took this long.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// How a [`Cluster`] is started.
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    binary: PathBuf,
    stores: usize,
    has_nodes: bool,
    args: Vec<OsString>,
}

impl Builder {
    /// The program to run. By default that in `FLOTILLA_BIN`, else `flotilla` on the `PATH`.
    pub fn binary(self, binary: impl Into<PathBuf>) -> Builder {
        Builder { binary: binary.into(), ..self }
    }

    /// Makes each store a node, which has a scheduler and serves etcd's API too. The processes are
    /// then named `node-1` and so on.
    pub fn nodes(self) -> Builder {
        Builder { has_nodes: true, ..self }
    }

    /// Adds options of `flotilla playground`, such as `["--regions", "16"]`.
    pub fn args(mut self, args: impl IntoIterator<Item = impl Into<OsString>>) -> Builder {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Starts the cluster and waits until it has served a write.
    ///
    /// # Errors
    /// If the program cannot be run, refuses an option, or is not ready within 30 seconds. The
    /// error contains what the program has printed.
    pub fn start(&self) -> io::Result<Cluster> {
        #[expect(clippy::disallowed_methods, reason = "real processes start in real time")]
        let began = Instant::now();
        let mut attempts = 0;
        loop {
            let Output { status, stderr, .. } = match self.start_once()? {
                Attempt::Ready(cluster) => return Ok(cluster),
                Attempt::Ended(output) => output,
            };
            attempts += 1;
            let may_be_port =
                status.code() == Some(SERVER_FAILED) && began.elapsed() < READY_TIMEOUT;
            if !may_be_port || attempts == ATTEMPTS_MAX {
                let printed = String::from_utf8_lossy(&stderr);
                let reason =
                    format!("the cluster did not start ({status}): {}", printed.trim_end());
                return Err(io::Error::other(reason));
            }
        }
    }

    fn start_once(&self) -> io::Result<Attempt> {
        let mut process = self.spawn().map_err(|error| {
            let advice = "install Flotilla, or set FLOTILLA_BIN to its path";
            let binary = self.binary.display();
            io::Error::new(error.kind(), format!("cannot run {binary}: {error}; {advice}"))
        })?;
        let line = process.stdout.take().and_then(|out| BufReader::new(out).lines().next()?.ok());
        let Some((endpoints, data_dir)) = line.as_deref().and_then(parse_report) else {
            return process.wait_with_output().map(Attempt::Ended);
        };
        // A pipe that nobody reads would block the playground once it is full.
        process.stderr = None;
        Ok(Attempt::Ready(Cluster { binary: self.binary.clone(), process, endpoints, data_dir }))
    }

    fn spawn(&self) -> io::Result<Child> {
        let servers = if self.has_nodes { "nodes" } else { "stores" };
        command(&self.binary)
            .args(["playground", "--with-parent", "--ephemeral", "--port=0", "--print=json"])
            .arg("--store-setting=reserve_disk_bytes=0")
            .arg(format!("--{servers}={}", self.stores))
            .args(&self.args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // It still deletes its data if a test runner kills the process group of the test.
            .process_group(0)
            .spawn()
    }
}

/// The outcome of one start of the playground.
enum Attempt {
    Ready(Cluster),
    Ended(Output),
}

/// A command without the user's variables, which are meant for another cluster.
fn command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"FLOTILLA_") {
            command.env_remove(name);
        }
    }
    command
}

fn parse_report(line: &str) -> Option<(Vec<String>, PathBuf)> {
    let report: serde_json::Value = serde_json::from_str(line).ok()?;
    let endpoints: Vec<String> = serde_json::from_value(report["endpoints"].clone()).ok()?;
    (!endpoints.is_empty()).then_some((endpoints, report["data_dir"].as_str()?.into()))
}

/// A running cluster. Dropping it ends its processes and deletes its data.
#[derive(Debug)]
#[must_use = "the cluster stops when it is dropped"]
pub struct Cluster {
    binary: PathBuf,
    process: Child,
    endpoints: Vec<String>,
    data_dir: PathBuf,
}

impl Cluster {
    /// Starts a scheduler and 1 to 15 stores.
    ///
    /// # Errors
    /// As for [`Builder::start`].
    pub fn start(stores: usize) -> io::Result<Cluster> {
        Cluster::builder(stores).start()
    }

    /// Prepares a cluster with other options.
    pub fn builder(stores: usize) -> Builder {
        let named = std::env::var_os("FLOTILLA_BIN").filter(|path| !path.is_empty());
        let binary = named.unwrap_or_else(|| "flotilla".into()).into();
        Builder { binary, stores, has_nodes: false, args: Vec::new() }
    }

    /// The address for clients, `host:port`: that of the first node or scheduler.
    pub fn endpoint(&self) -> &str {
        &self.endpoints[0]
    }

    /// The addresses of all nodes or schedulers.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// The directory with the data and the logs, and with `--tls` the folder `certs`.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The `flotilla` command for this cluster, without arguments.
    pub fn command(&self) -> Command {
        let mut command = command(&self.binary);
        command.env("FLOTILLA_ENDPOINTS", self.endpoints.join(","));
        let certificates = self.data_dir.join("certs");
        if certificates.is_dir() {
            command.env("FLOTILLA_CA_PATH", certificates.join("ca.pem"));
            command.env("FLOTILLA_CERT_PATH", certificates.join("admin.pem"));
            command.env("FLOTILLA_KEY_PATH", certificates.join("admin.key"));
        }
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // `wait` closes stdin first.
        let _ = self.process.wait();
    }
}
