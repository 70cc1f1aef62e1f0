//! Real processes for tests: a cluster whose processes can be killed and restarted individually,
//! and a playground. Each uses a new directory and free ports, and is stopped when the test ends.
//!
//! A test runs on nodes, unless it is about separate servers: [`Layout::separate`] starts those.

#![allow(dead_code, reason = "no test file uses everything")]

pub(crate) mod background;
pub(crate) mod bank;
pub(crate) mod certificates;
pub(crate) mod commands;
pub(crate) mod forwarded_port;
pub(crate) mod http2;
pub(crate) mod invariants;
pub(crate) mod machine;
pub(crate) mod operations;
#[path = "../../support/ports.rs"]
mod ports;
pub(crate) mod random;
pub(crate) mod write_load;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use client::{Client, Security, Settings};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

pub(crate) use self::commands::{Commands, Outcome};
use self::commands::{list, number, text};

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

fn command_for(home: &Path, endpoints: &[String]) -> Command {
    let mut command = command(home);
    command.env("FLOTILLA_ENDPOINTS", endpoints.join(","));
    command
}

/// Like [`command`], but started by `launcher`: a command that sets something up and executes its
/// arguments.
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

/// Like [`wait_for`], for an async function.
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

pub(crate) fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

/// Ports for servers that may be restarted.
pub(crate) fn free_ports(count: usize) -> Vec<u16> {
    (0..count).map(|_| ports::port()).collect()
}

/// A node, scheduler or store, which can be killed and started again.
pub(crate) struct ServerProcess {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    /// The command that starts the process: see [`command_in`].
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
        kill(self.pid(), Signal::SIGTERM).expect("it runs");
        let mut child = self.child.take().expect("it is running");
        wait_for("a server that stops", || child.try_wait().expect("a child")).code()
    }

    /// The process id. The process must be running.
    pub(crate) fn pid(&self) -> Pid {
        pid_of(self.child.as_ref().expect("it is running"))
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

    /// The directory of its store.
    pub(crate) fn store_dir(&self) -> PathBuf {
        if self.args[0] == "node" { self.data_dir.join("store") } else { self.data_dir.clone() }
    }

    /// The address it listens on.
    pub(crate) fn address(&self) -> &str {
        let at = self.args.iter().position(|arg| arg == "--addr").expect("there is an address");
        &self.args[at + 1]
    }

    /// Adds an argument for the next start.
    pub(crate) fn add_arg(&mut self, arg: &str) {
        self.args.push(arg.to_owned());
    }

    /// Sets a flag for the next start, in place of an earlier `--flag=value`.
    pub(crate) fn set_flag(&mut self, flag: &str, value: &str) {
        let start = format!("--{flag}=");
        self.args.retain(|arg| !arg.starts_with(&start));
        self.args.push(start + value);
    }

    /// Sets the address for the next start.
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
    /// The number of separate schedulers. Without any, each store is part of a node.
    pub(crate) schedulers: usize,
    /// Additional flags of every store, such as `--tick-ms=20`.
    pub(crate) store_args: &'a [&'a str],
    /// Additional flags of every scheduler.
    pub(crate) scheduler_args: &'a [&'a str],
}

impl Default for Layout<'_> {
    fn default() -> Self {
        Layout { stores: 3, schedulers: 0, store_args: &[], scheduler_args: &[] }
    }
}

impl Layout<'_> {
    /// Three stores and a separate scheduler.
    pub(crate) fn separate() -> Self {
        Layout { schedulers: 1, ..Layout::default() }
    }
}

pub(crate) struct Cluster {
    /// The separate schedulers.
    pub(crate) schedulers: Vec<ServerProcess>,
    /// The nodes, or the separate stores.
    pub(crate) stores: Vec<ServerProcess>,
    pub(crate) endpoints: Vec<String>,
    pub(crate) dir: TempDir,
}

impl Cluster {
    /// Starts a cluster of nodes.
    pub(crate) async fn start(nodes: usize) -> Cluster {
        Cluster::start_with(Layout { stores: nodes, ..Layout::default() }).await
    }

    /// Starts a cluster of stores and one separate scheduler.
    pub(crate) async fn start_separate(stores: usize) -> Cluster {
        Cluster::start_with(Layout { stores, ..Layout::separate() }).await
    }

    /// Starts a cluster, and waits until a write succeeds and all nodes are ready.
    pub(crate) async fn start_with(layout: Layout<'_>) -> Cluster {
        let mut cluster = Cluster::prepare(&layout);
        cluster.schedulers.iter_mut().for_each(ServerProcess::start);
        cluster.stores.iter_mut().for_each(ServerProcess::start);
        cluster.client(patient()).await;
        if layout.schedulers == 0 {
            cluster.await_nodes().await;
        }
        cluster
    }

    /// Waits until all nodes are ready.
    pub(crate) async fn await_nodes(&self) {
        let security = Security::default();
        for node in &self.endpoints {
            let is_ready = async || security.get(node, "/readyz").await.ok();
            wait_for_async("a node that is ready", is_ready).await;
        }
    }

    /// A cluster whose processes are not started yet.
    pub(crate) fn prepare(layout: &Layout<'_>) -> Cluster {
        let dir = tempfile::tempdir().expect("a directory");
        let ports = free_ports(layout.stores + layout.schedulers);
        let mut addresses = ports.iter().map(|port| format!("127.0.0.1:{port}"));
        if layout.schedulers == 0 {
            return Cluster::prepare_nodes(layout, addresses.collect(), dir);
        }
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

    /// The first three nodes found the cluster, or the first one if there are fewer. Others join.
    fn prepare_nodes(layout: &Layout<'_>, endpoints: Vec<String>, dir: TempDir) -> Cluster {
        let founders = if endpoints.len() >= 3 { 3 } else { 1 };
        let peers =
            (1..=founders).zip(&endpoints).map(|(number, at)| format!("node-{number}={at}"));
        let peers = format!("--peers={}", peers.collect::<Vec<_>>().join(","));
        let join = format!("--join={}", endpoints[..founders].join(","));
        let node = |(number, at): (usize, &String)| {
            let name = format!("node-{number}");
            let contacts = if number <= founders { &peers } else { &join };
            let own = ["node", "--addr", at, "--name", &name, contacts];
            let args = [&own, layout.store_args, layout.scheduler_args].concat();
            ServerProcess::new(&name, dir.path(), &args)
        };
        let stores = (1..).zip(&endpoints).map(node).collect();
        Cluster { schedulers: Vec::new(), stores, endpoints, dir }
    }

    /// The node or separate scheduler that leads the group of schedulers.
    pub(crate) fn leading_scheduler(&mut self) -> &mut ServerProcess {
        let name = wait_for("a scheduler that leads", || {
            let listed = serde_json::from_str(&self.run("members -o json").stdout).ok()?;
            let leader = list(&listed).iter().find(|member| member["leads"] == true)?;
            Some(text(&leader["name"]).to_owned())
        });
        self.processes().find(|process| process.name == name).expect("a process has its name")
    }

    pub(crate) fn processes(&mut self) -> impl Iterator<Item = &mut ServerProcess> {
        self.schedulers.iter_mut().chain(&mut self.stores)
    }

    /// Starts the processes that the test has killed or stopped.
    pub(crate) fn start_killed(&mut self) {
        self.processes().filter(|process| process.child.is_none()).for_each(ServerProcess::start);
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
        let line =
            format!("load --value-bytes=1000 --key-prefix {key_prefix} --generate={records}");
        let load = self.run(&line);
        assert_eq!(load.code, 0, "{}\n{}", load.stderr, self.logs());
    }

    /// The store id of each process, in the order of `stores`.
    pub(crate) async fn store_ids(&self, client: &Client) -> Vec<u64> {
        let rows = client.status().await.expect("it answers").stores;
        let row = |at: &str| rows.iter().find(|row| row.store.address == at);
        self.stores.iter().map(|store| row(store.address()).expect("registered").store.id).collect()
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

impl Commands for Cluster {
    fn command(&self) -> Command {
        command_for(self.dir.path(), &self.endpoints)
    }
}

/// `flotilla playground` on free ports.
pub(crate) struct Playground {
    pub(crate) endpoints: Vec<String>,
    pub(crate) report: serde_json::Value,
    pub(crate) dir: PathBuf,
    child: Child,
    /// Deletes `dir` at the end, if the playground has created it.
    temporary: Option<TempDir>,
}

impl Playground {
    /// Starts a playground in a new directory, and waits until it is ready.
    pub(crate) fn new(args: &[&str]) -> Playground {
        let dir = tempfile::tempdir().expect("a directory");
        let mut playground = Playground::start(dir.path(), args);
        playground.temporary = Some(dir);
        playground
    }

    pub(crate) async fn client(&self) -> Client {
        Client::connect(&self.endpoints, patient()).await.expect("it is running")
    }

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
        let report = wait_for("a playground that is ready", || {
            if let Ok(Some(status)) = child.try_wait() {
                let log = std::fs::read_to_string(dir.join("playground.log")).unwrap_or_default();
                panic!("the playground has ended: {status}\n{log}");
            }
            std::fs::read_to_string(&ready).ok()
        });
        let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
        let endpoints = list(&report["endpoints"]).iter().map(|at| text(at).to_owned()).collect();
        Playground { endpoints, report, dir: dir.to_owned(), child, temporary: None }
    }

    /// The process ids of the nodes, or of the separate stores.
    pub(crate) fn store_pids(&self) -> Vec<Pid> {
        let processes = list(&self.report["processes"]).iter();
        let has_store = |name: &str| name.starts_with("node") || name.starts_with("store");
        let stores = processes.filter(|process| has_store(text(&process["name"])));
        stores.map(|store| Pid::from_raw(number(&store["pid"]) as i32)).collect()
    }

    pub(crate) fn signal_stores(&self, signal: Signal) {
        self.store_pids().into_iter().for_each(|pid| kill(pid, signal).expect("it is running"));
    }

    /// Stops the playground with SIGTERM, and returns its exit code.
    pub(crate) fn stop(mut self) -> Option<i32> {
        self.terminate();
        wait_for("a playground that stops", || self.child.try_wait().expect("a child")).code()
    }

    fn terminate(&self) {
        let _ = kill(pid_of(&self.child), Signal::SIGTERM);
    }
}

impl Commands for Playground {
    fn command(&self) -> Command {
        command_for(&self.dir, &self.endpoints)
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
