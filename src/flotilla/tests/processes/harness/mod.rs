//! Real processes for tests: a cluster whose processes can be killed and restarted individually,
//! and a playground. Each uses a new directory and free ports, and is stopped when the test ends.

#![allow(dead_code, reason = "no test file uses everything")]
#![allow(clippy::disallowed_methods, reason = "real processes need real time")]

pub(crate) mod bank;
pub(crate) mod certificates;
pub(crate) mod http2;
pub(crate) mod invariants;
pub(crate) mod locks;
pub(crate) mod machine;
pub(crate) mod operations;
#[path = "../../../../../tests/support/ports.rs"]
mod ports;
pub(crate) mod random;
pub(crate) mod write_load;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use client::{Client, Settings};
use tempfile::TempDir;

/// The binary under test: the one built with the tests, or `FLOTILLA_BIN`.
pub(crate) fn binary() -> PathBuf {
    std::env::var_os("FLOTILLA_BIN")
        .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_flotilla")), PathBuf::from)
}

/// Timeout of every wait. A hibernated region reports to the scheduler once a minute, and an
/// operator whose outcome was lost with a killed store ends with the next report.
pub(crate) const DEADLINE: Duration = Duration::from_secs(150);

/// Settings of a client whose calls fail only if the test has failed.
pub(crate) fn patient() -> Settings {
    Settings { budget: DEADLINE / 2, ..Settings::default() }
}

/// A command of the binary with a clean environment. Its home directory is `home`.
pub(crate) fn command(home: &Path) -> Command {
    command_in(&[], home)
}

/// The same, started by `launcher`: a command that sets something up and executes its arguments.
pub(crate) fn command_in(launcher: &[String], home: &Path) -> Command {
    let mut words = launcher.iter().map(PathBuf::from).chain([binary()]);
    let mut command = Command::new(words.next().expect("at least the binary"));
    command.args(words);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("HOME", home).env("XDG_STATE_HOME", home).env("XDG_DATA_HOME", home);
    command
}

/// Polls until `ready` returns something. Panics after a timeout.
pub(crate) fn wait_for<T>(what: &str, mut ready: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = ready() {
            return found;
        }
        assert!(started.elapsed() < DEADLINE, "{what}: not within {DEADLINE:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The same for an async function.
pub(crate) async fn wait_for_async<T>(what: &str, mut ready: impl AsyncFnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = ready().await {
            return found;
        }
        assert!(started.elapsed() < DEADLINE, "{what}: not within {DEADLINE:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Ports for servers that may be restarted.
pub(crate) fn free_ports(count: usize) -> Vec<u16> {
    (0..count).map(|_| ports::port()).collect()
}

/// A scheduler or store, which can be killed and started again.
pub(crate) struct ServerProcess {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    /// As for [`command_in`].
    pub(crate) launcher: Vec<String>,
    args: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl ServerProcess {
    pub(crate) fn new(name: &str, root: &Path, args: &[&str]) -> ServerProcess {
        let data_dir = root.join(name);
        let mut args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        args.push("--with-parent".to_owned());
        ServerProcess {
            name: name.to_owned(),
            data_dir,
            launcher: Vec::new(),
            args,
            log: root.join(format!("{name}.log")),
            child: None,
        }
    }

    pub(crate) fn start(&mut self) {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let log = std::fs::File::options().create(true).append(true).open(&self.log).expect("log");
        let mut command =
            command_in(&self.launcher, self.log.parent().expect("the log is in a directory"));
        command.args(&self.args).arg("--data-dir").arg(&self.data_dir);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().expect("the binary starts"));
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("it can be killed");
            child.wait().expect("it has ended");
        }
    }

    /// Stops the process with SIGTERM. Returns its exit code; `None` if it crashed.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        nix::sys::signal::kill(self.pid(), nix::sys::signal::Signal::SIGTERM).expect("it runs");
        let mut child = self.child.take().expect("it is running");
        wait_for("a server that stops", || child.try_wait().expect("a child")).code()
    }

    /// The process id. The process must be running.
    pub(crate) fn pid(&self) -> nix::unistd::Pid {
        let id = self.child.as_ref().expect("it is running").id();
        nix::unistd::Pid::from_raw(i32::try_from(id).expect("a pid"))
    }

    /// The most memory that the process has had resident. It must be running.
    pub(crate) fn peak_memory_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()));
        let status = status.expect("it is running");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        peak.and_then(|kib| kib.trim().parse::<u64>().ok()).expect("a number") << 10
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// The address it listens on.
    pub(crate) fn address(&self) -> &str {
        let at = self.args.iter().position(|arg| arg == "--addr").expect("there is an address");
        &self.args[at + 1]
    }

    /// For the next start.
    pub(crate) fn add_arg(&mut self, arg: &str) {
        self.args.push(arg.to_owned());
    }

    /// For the next start: replaces an earlier `--flag=value`.
    pub(crate) fn set_flag(&mut self, flag: &str, value: &str) {
        let start = format!("--{flag}=");
        self.args.retain(|arg| !arg.starts_with(&start));
        self.args.push(start + value);
    }

    /// The next start listens there.
    pub(crate) fn set_address(&mut self, address: &str) {
        let at = self.args.iter().position(|arg| arg == "--addr").expect("there is an address");
        self.args[at + 1] = address.to_owned();
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The processes of a cluster and their settings.
pub(crate) struct Layout<'a> {
    pub(crate) stores: usize,
    pub(crate) schedulers: usize,
    /// Additional flags of every store, such as `--tick-ms=20`.
    pub(crate) store_args: &'a [&'a str],
    /// Additional flags of every scheduler.
    pub(crate) scheduler_args: &'a [&'a str],
}

impl Default for Layout<'_> {
    fn default() -> Self {
        Layout { stores: 3, schedulers: 1, store_args: &[], scheduler_args: &[] }
    }
}

pub(crate) struct Cluster {
    pub(crate) schedulers: Vec<ServerProcess>,
    pub(crate) stores: Vec<ServerProcess>,
    pub(crate) endpoints: Vec<String>,
    pub(crate) dir: TempDir,
}

impl Cluster {
    /// Starts a cluster with one scheduler, and waits until a write succeeds.
    pub(crate) async fn start(stores: usize) -> Cluster {
        Cluster::start_with(Layout { stores, ..Layout::default() }).await
    }

    /// Starts a cluster, and waits until a write succeeds.
    pub(crate) async fn start_with(layout: Layout<'_>) -> Cluster {
        let mut cluster = Cluster::prepare(&layout);
        cluster.schedulers.iter_mut().for_each(ServerProcess::start);
        cluster.stores.iter_mut().for_each(ServerProcess::start);
        cluster.client(patient()).await;
        cluster
    }

    /// A cluster whose processes are not started yet.
    pub(crate) fn prepare(layout: &Layout<'_>) -> Cluster {
        let dir = tempfile::tempdir().expect("a directory");
        let ports = free_ports(layout.stores + layout.schedulers);
        let mut addresses = ports.iter().map(|port| format!("127.0.0.1:{port}"));
        let endpoints: Vec<String> = addresses.by_ref().take(layout.schedulers).collect();
        let peers = (1..).zip(&endpoints).map(|(number, at)| format!("scheduler-{number}={at}"));
        let peers = format!("--peers={}", peers.collect::<Vec<_>>().join(","));
        let initial = format!("--initial-stores={}", layout.stores);
        let replicas = format!("--replicas={}", layout.stores.min(3));
        let scheduler = |(number, at): (usize, &String)| {
            let name = format!("scheduler-{number}");
            let name_arg = format!("--name={name}");
            let mut args = vec!["scheduler", "--addr", at, &initial, &replicas, &name_arg];
            if layout.schedulers > 1 {
                args.push(&peers);
            }
            args.extend(layout.scheduler_args);
            ServerProcess::new(&name, dir.path(), &args)
        };
        let schedulers = (1..).zip(&endpoints).map(scheduler).collect();
        let all = endpoints.join(",");
        let store = |(number, at): (usize, String)| {
            let mut args = vec!["store", "--addr", &at, "--schedulers", &all];
            args.extend(layout.store_args);
            ServerProcess::new(&format!("store-{number}"), dir.path(), &args)
        };
        let stores = (1..).zip(addresses).map(store).collect();
        Cluster { schedulers, stores, endpoints, dir }
    }

    pub(crate) fn processes(&mut self) -> impl Iterator<Item = &mut ServerProcess> {
        self.schedulers.iter_mut().chain(&mut self.stores)
    }

    /// Kills all processes, then starts them again.
    pub(crate) fn restart_all(&mut self) {
        self.processes().for_each(ServerProcess::kill);
        self.processes().for_each(ServerProcess::start);
    }

    /// A new client, after a write has succeeded.
    pub(crate) async fn client(&self, settings: Settings) -> Client {
        wait_for_async("a cluster that serves", async || {
            let client = Client::connect(&self.endpoints, settings).await.ok()?;
            client.delete("harness/probe").await.ok()?;
            Some(client)
        })
        .await
    }

    /// Writes `records` generated values of 1,000 bytes with `flotilla load`.
    pub(crate) fn load(&self, key_prefix: &str, records: u64) {
        let mut load = command(self.dir.path());
        load.args(["load", "--value-bytes=1000", "--key-prefix", key_prefix]);
        load.arg(format!("--generate={records}"));
        let output = load.env("FLOTILLA_ENDPOINTS", self.endpoints.join(",")).output();
        let output = output.expect("the binary starts");
        assert!(output.status.success(), "{output:?}\n{}", self.logs());
    }

    /// The end of the log of every process, for the message of a failed test.
    pub(crate) fn logs(&self) -> String {
        let processes = self.schedulers.iter().chain(&self.stores);
        let tail = |process: &ServerProcess| {
            let log = process.log();
            let lines: Vec<&str> = log.lines().rev().take(12).collect();
            let lines: Vec<&str> = lines.into_iter().rev().collect();
            format!("--- {}\n{}\n", process.name, lines.join("\n"))
        };
        processes.map(tail).collect()
    }
}

/// `flotilla playground` on free ports.
pub(crate) struct Playground {
    pub(crate) endpoints: Vec<String>,
    pub(crate) report: serde_json::Value,
    pub(crate) dir: PathBuf,
    child: Child,
}

impl Playground {
    /// Starts a playground with its data in `dir`, and waits until it is ready.
    pub(crate) fn start(dir: &Path, args: &[&str]) -> Playground {
        let ready = dir.join("ready.json");
        let _ = std::fs::remove_file(&ready);
        let log = std::fs::File::create(dir.join("playground.log")).expect("log");
        let mut command = command(dir);
        command.args(["playground", "--port", "0", "--data-dir"]).arg(dir.join("data"));
        command.arg("--ready-file").arg(&ready).args(args);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let mut child = command.spawn().expect("the binary starts");
        let text = wait_for("a playground that is ready", || {
            if let Ok(Some(status)) = child.try_wait() {
                let log = std::fs::read_to_string(dir.join("playground.log")).unwrap_or_default();
                panic!("the playground has ended: {status}\n{log}");
            }
            std::fs::read_to_string(&ready).ok()
        });
        let report: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        let endpoints = report["endpoints"].as_array().expect("a list").iter();
        let endpoints = endpoints.map(|e| e.as_str().expect("text").to_owned()).collect();
        Playground { endpoints, report, dir: dir.to_owned(), child }
    }

    /// Runs a command of the binary against the playground.
    pub(crate) fn flotilla(&self, args: &[&str]) -> Output {
        self.flotilla_with(args, b"")
    }

    /// The same with input on stdin.
    pub(crate) fn flotilla_with(&self, args: &[&str], input: &[u8]) -> Output {
        use std::io::Write;
        let mut command = command(&self.dir);
        command.args(args).env("FLOTILLA_ENDPOINTS", self.endpoints.join(","));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary starts");
        let mut stdin = child.stdin.take().expect("piped");
        let input = input.to_vec();
        // Fails if the command does not read all of stdin.
        let feeder = std::thread::spawn(move || drop(stdin.write_all(&input)));
        let output = child.wait_with_output().expect("it ends");
        feeder.join().expect("the feeder ends");
        output
    }

    /// The process ids of the stores.
    pub(crate) fn store_pids(&self) -> Vec<i32> {
        let processes = self.report["processes"].as_array().expect("a list").iter();
        let stores =
            processes.filter(|p| p["name"].as_str().is_some_and(|n| n.starts_with("store")));
        stores.map(|p| p["pid"].as_str().expect("text").parse().expect("a number")).collect()
    }

    /// Stops the playground with SIGTERM, and returns its exit code.
    pub(crate) fn stop(mut self) -> Option<i32> {
        self.terminate();
        wait_for("a playground that stops", || self.child.try_wait().expect("a child")).code()
    }

    fn terminate(&self) {
        let pid = nix::unistd::Pid::from_raw(i32::try_from(self.child.id()).expect("a pid"));
        let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM);
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.terminate();
            let started = Instant::now();
            while matches!(self.child.try_wait(), Ok(None)) && started.elapsed() < DEADLINE / 4 {
                std::thread::sleep(Duration::from_millis(10));
            }
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}
