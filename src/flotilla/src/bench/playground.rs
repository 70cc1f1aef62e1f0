//! A Flotilla cluster as users start it: `flotilla playground` as a child process.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{self, Signal};
use security::Security;
use serde::Deserialize;
use tokio::process::{Child, Command};

use super::cluster::Cluster;
use super::error::BenchError;
use super::process::Pid;

/// Interval between checks whether the cluster is ready.
const READY_INTERVAL: Duration = Duration::from_millis(50);
const READY_ATTEMPTS: u32 = 800;
/// How long the playground may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A running playground; killed when dropped.
pub(super) struct Playground {
    /// Scheduler addresses, `host:port`.
    pub(super) endpoints: Vec<String>,
    process: Child,
    members: Vec<Member>,
    pub(super) cluster: Cluster,
}

/// The content of the ready file, as far as it is used.
#[derive(Deserialize)]
struct ReadyFile {
    endpoints: Vec<String>,
    certificates: Option<PathBuf>,
    processes: Vec<Member>,
}

/// A scheduler or store.
#[derive(Deserialize)]
struct Member {
    name: String,
    pid: String,
    address: String,
}

impl Playground {
    /// Starts a new cluster of three stores with its data in `directory`. `settings` are
    /// `name=value` for every store.
    pub(super) async fn start(directory: &Path, settings: &[String]) -> Result<Self, BenchError> {
        Self::start_stores(directory, 3, settings).await
    }

    /// Starts a new cluster with this number of stores.
    pub(super) async fn start_stores(
        directory: &Path,
        stores: u16,
        settings: &[String],
    ) -> Result<Self, BenchError> {
        let settings = settings.iter().map(|setting| format!("--store-setting={setting}"));
        Self::start_with(directory, settings.chain([format!("--stores={stores}")]).collect()).await
    }

    /// Starts a new cluster with these arguments of `playground`.
    pub(super) async fn start_with(
        directory: &Path,
        args: Vec<String>,
    ) -> Result<Self, BenchError> {
        std::fs::create_dir_all(directory)?;
        let ready_file = directory.join("ready.json");
        let log = std::fs::File::create(directory.join("playground.log"))?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["playground", "--port", "0", "--ready-file"])
            .arg(&ready_file)
            .arg("--data-dir")
            .arg(directory)
            .args(args)
            // Keeps the user's own playground the one that other commands find.
            .env("XDG_STATE_HOME", directory)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true);
        let mut process = command.spawn()?;
        let ready = wait_for(&mut process, &ready_file).await?;
        let scheduler = ready.endpoints.first().map_or("", String::as_str);
        let admin = ready.certificates.map(|dir| crate::certificates::config(&dir, "admin"));
        let security = Security::load(admin.unwrap_or_default())
            .map_err(|error| BenchError::NotReady(error.to_string()))?;
        let cluster = Cluster::connect(scheduler, security).await?;
        let mut last = String::new();
        for _ in 0..READY_ATTEMPTS {
            match cluster.test_write().await {
                Ok(()) => {
                    let (endpoints, members) = (ready.endpoints, ready.processes);
                    return Ok(Self { endpoints, process, members, cluster });
                }
                Err(error) => last = error.to_string(),
            }
            tokio::time::sleep(READY_INTERVAL).await;
        }
        Err(BenchError::NotReady(format!("the playground does not accept writes: {last}")))
    }

    /// The process ids of the playground, its schedulers and its stores.
    pub(super) fn pids(&self) -> Vec<Pid> {
        let members = self.members.iter().filter_map(|member| member.pid.parse().ok());
        members.chain(self.process.id()).collect()
    }

    /// The process ids of the stores.
    pub(super) fn store_pids(&self) -> Vec<Pid> {
        let stores = self.members.iter().filter(|member| member.name.starts_with("store"));
        stores.filter_map(|member| member.pid.parse().ok()).collect()
    }

    /// The process id of the store that listens on `host:port`.
    pub(super) fn store_at(&self, address: &str) -> Result<Pid, BenchError> {
        let member = self.members.iter().find(|member| member.address == address);
        member.and_then(|member| member.pid.parse().ok()).ok_or_else(|| {
            BenchError::NotReady(format!("the playground has no process at {address}"))
        })
    }

    /// Stops all processes.
    pub(super) async fn stop(mut self) {
        if let Some(pid) = self.process.id() {
            send(pid, Signal::SIGTERM);
        }
        if tokio::time::timeout(STOP_TIMEOUT, self.process.wait()).await.is_err() {
            self.pids().into_iter().for_each(kill);
            // Cannot fail: the process has been killed.
            let _ = self.process.wait().await;
        }
    }
}

async fn wait_for(process: &mut Child, ready_file: &PathBuf) -> Result<ReadyFile, BenchError> {
    for _ in 0..READY_ATTEMPTS {
        if let Ok(text) = std::fs::read(ready_file) {
            return serde_json::from_slice(&text)
                .map_err(|error| BenchError::NotReady(format!("the ready file: {error}")));
        }
        if let Some(status) = process.try_wait()? {
            return Err(BenchError::NotReady(format!("the playground ended: {status}")));
        }
        tokio::time::sleep(READY_INTERVAL).await;
    }
    Err(BenchError::NotReady("the playground did not become ready".to_owned()))
}

/// Kills a process with SIGKILL. It is no error if it has already ended.
pub(super) fn kill(pid: Pid) {
    send(pid, Signal::SIGKILL);
}

fn send(pid: Pid, signal: Signal) {
    if let Ok(pid) = i32::try_from(pid) {
        let _ = signal::kill(nix::unistd::Pid::from_raw(pid), signal);
    }
}

impl Playground {
    /// Kills the store that leads the fewest regions, so that most regions keep their leader.
    pub(super) async fn kill_follower(&self) -> Result<(), BenchError> {
        let leaders: Vec<u64> =
            self.cluster.routes().await?.iter().map(|route| route.leader.store_id).collect();
        let stores = self.cluster.stores().await?;
        let led = |id: &u64| leaders.iter().filter(|leader| *leader == id).count();
        let (_, address) = stores
            .iter()
            .min_by_key(|(id, _)| led(id))
            .ok_or_else(|| BenchError::NotReady("the cluster has no store".to_owned()))?;
        kill(self.store_at(address)?);
        Ok(())
    }
}
