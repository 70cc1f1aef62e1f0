//! Starts and stops the servers of a system: `flotilla playground`, etcd, the echo, or RocksDB.
//! Reads the processor time, task switches, memory and disk space that they use.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::{env, fs};

use client::{Security, SecurityConfig, Settings};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use procfs::process::{Process, Status};
use procfs::{CpuTime, CurrentSI, KernelStats};
use serde::Deserialize;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::args::Args;
use crate::cluster::{CALL_TIMEOUT, Cluster, READY_TIMEOUT, retry};
use crate::driver::flotilla::Transactions;
use crate::driver::storage::Storage;
use crate::driver::{Driver, Drivers, etcd};
use crate::error::{Result, failed, note};
use crate::memory_limit::MemoryLimit;
use crate::scenario::{System, VERSION_LIFE};

/// Memory of RocksDB alone where it is not meant to be the limit.
const STORAGE_BYTES: usize = 512 << 20;
/// With 6 GB of values, the file of etcd exceeds the 8 GiB that its manual suggests as a limit.
const ETCD_QUOTA_BYTES: u64 = 64 << 30;

/// How clients reach the servers.
#[derive(Clone)]
pub(crate) enum Access {
    Cluster(Cluster),
    Etcd(Vec<String>),
    Storage(Drivers),
}

impl Access {
    /// A driver with a new connection to the only store or member. It waits through long stalls,
    /// and no write of it is applied twice.
    pub(crate) async fn connect(&self, system: System) -> Result<Box<dyn Driver>> {
        let cluster = match self {
            Self::Cluster(cluster) => cluster.reconnect().await?,
            Self::Etcd(member) => return Ok(Box::new(etcd::Etcd::new(member, 0, READY_TIMEOUT)?)),
            Self::Storage(_) => return Err(failed("RocksDB alone has no connections")),
        };
        let settings = Settings { budget: READY_TIMEOUT, ..Settings::default() };
        let client = cluster.client.with_settings(settings);
        Ok(match system.txn_options() {
            Some(options) => Box::new(Transactions { client, options }),
            None => Box::new(client),
        })
    }
}

/// Running servers. When it is dropped, they are killed and their data are deleted.
pub(crate) struct Server {
    pub(crate) access: Access,
    children: Vec<Child>,
    /// The servers that a playground has started.
    members: Vec<Member>,
    directory: Option<TempDir>,
    memory_limit: Option<MemoryLimit>,
}

#[derive(Deserialize)]
struct ReadyFile {
    endpoints: Vec<String>,
    certificates: Option<PathBuf>,
    processes: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    name: String,
    pid: String,
    address: String,
}

impl Member {
    /// Whether the process has this role, by itself or as a node.
    fn runs(&self, role: &str) -> bool {
        self.name.starts_with(role) || self.name.starts_with("node")
    }

    fn pid(&self) -> Option<Pid> {
        self.pid.parse().ok().map(Pid::from_raw)
    }
}

impl Server {
    pub(crate) fn new(access: Access, children: Vec<Child>) -> Self {
        Self { access, children, members: Vec::new(), directory: None, memory_limit: None }
    }

    /// `flotilla` is the binary that runs a playground. The data get a directory in `parent`.
    pub(crate) async fn start(
        system: System,
        flotilla: &Path,
        parent: &Path,
        args: &Args,
    ) -> Result<Self> {
        let directory = TempDir::new_in(parent)?;
        let path = directory.path();
        let limit_to = |mib| MemoryLimit::new(&format!("{system:?}"), u64::from(mib) << 20);
        let memory_limit = args.total_memory_mib.map(limit_to).transpose()?;
        let command = |program: &Path| match &memory_limit {
            Some(limit) => limit.command(program),
            None => Command::new(program),
        };
        let server = match system {
            _ if system.is_etcd() => {
                let etcd = find_etcd(args)?;
                start_etcd(system, || command(&etcd), path).await?
            }
            System::EchoStream => start_echo(flotilla).await?,
            _ if system.is_rocksdb() => open_storage(system, args, path)?,
            _ => start_playground(command(flotilla), &playground_flags(system, args), path).await?,
        };
        Ok(Self { directory: Some(directory), memory_limit, ..server })
    }

    pub(crate) fn cluster(&self) -> Result<&Cluster> {
        match &self.access {
            Access::Cluster(cluster) => Ok(cluster),
            _ => Err(failed("the system is not a Flotilla cluster")),
        }
    }

    pub(crate) fn pids(&self) -> Vec<Pid> {
        let children = self.children.iter().filter_map(Child::id);
        let members = self.members.iter().filter_map(Member::pid);
        children.map(|id| Pid::from_raw(id.cast_signed())).chain(members).collect()
    }

    /// The processes that store the data: the nodes, the stores, or the members of etcd.
    pub(crate) fn replica_pids(&self) -> Vec<Pid> {
        if matches!(self.access, Access::Etcd(_)) {
            return self.pids();
        }
        let stores = self.members.iter().filter(|member| member.runs("store"));
        stores.filter_map(Member::pid).collect()
    }

    /// A field of [`memory_kib`] for each store or member.
    pub(crate) fn store_memory_kib(&self, field: MemoryField) -> Vec<f64> {
        self.replica_pids().into_iter().map(|pid| memory_kib(pid, field)).collect()
    }

    /// The peak resident memory of the largest store or member.
    pub(crate) fn peak_memory_bytes(&self) -> f64 {
        self.store_memory_kib(PEAK).into_iter().fold(f64::NAN, f64::max) * 1024.0
    }

    /// The space that is allocated to the directory of the first store or member.
    pub(crate) fn disk_bytes(&self) -> Result<u64> {
        let name = if matches!(self.access, Access::Etcd(_)) { "m0" } else { "store-1" };
        let directory = self.directory.as_ref().ok_or_else(|| failed("the data are remote"))?;
        Ok(allocated_bytes(&directory.path().join(name))?)
    }

    /// The store or member that leads a raw key.
    pub(crate) async fn leader_of(&self, key: &[u8]) -> Result<Pid> {
        if let Access::Etcd(addresses) = &self.access {
            return Ok(self.pids()[etcd::leader(addresses).await?.0]);
        }
        let address = self.cluster()?.leader(key).await?.address;
        self.pid_at(&address).ok_or_else(|| failed(format!("no store listens on {address}")))
    }

    /// The addresses of the processes that serve etcd's API from a playground.
    pub(crate) fn gateways(&self) -> Vec<String> {
        let gateways = self.members.iter().filter(|member| member.runs("etcd"));
        gateways.map(|member| member.address.clone()).collect()
    }

    pub(crate) fn first_gateway(&self) -> Result<Pid> {
        let first = self.gateways().first().and_then(|address| self.pid_at(address));
        first.ok_or_else(|| failed("the system has no gateway"))
    }

    fn pid_at(&self, address: &str) -> Option<Pid> {
        self.members.iter().find(|member| member.address == address)?.pid()
    }

    /// The stores, from the one that leads the fewest regions to the one with the most.
    pub(crate) async fn by_leaders(&self) -> Result<[Pid; 3]> {
        let mut status = self.cluster()?.client.status().await?;
        let leaders = || status.regions.iter().filter_map(|row| row.leader);
        let led = |store| leaders().filter(|peer| peer.store_id == store).count();
        status.stores.sort_by_key(|row| led(row.store.id));
        let pids: Vec<Pid> =
            status.stores.iter().filter_map(|row| self.pid_at(&row.store.address)).collect();
        pids.try_into().map_err(|_| failed("the cluster does not have three stores"))
    }

    /// Stops the servers. Errors are ignored, because they mean that a process has already ended.
    pub(crate) async fn stop(mut self) {
        // A playground must stop its own children before their directory is deleted.
        let signal = if self.members.is_empty() { Signal::SIGKILL } else { Signal::SIGTERM };
        for (pid, child) in self.pids().into_iter().zip(&mut self.children) {
            let _ = kill(pid, signal);
            let _ = tokio::time::timeout(2 * CALL_TIMEOUT, child.wait()).await;
        }
        drop((self.access, self.children, self.directory, self.memory_limit));
    }
}

/// A new directory in that of `--dir`.
pub(crate) fn temporary_directory(args: &Args) -> Result<TempDir> {
    let base = args.dir.clone().unwrap_or_else(env::temp_dir);
    fs::create_dir_all(&base)
        .and_then(|()| TempDir::with_prefix_in("flotilla-bench-", &base))
        .map_err(|error| failed(format!("{}: {error}", base.display())))
}

/// Files that are deleted meanwhile count as empty.
fn allocated_bytes(path: &Path) -> std::io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_dir() {
        return Ok(metadata.blocks() * 512);
    }
    Ok(fs::read_dir(path)?.flatten().flat_map(|entry| allocated_bytes(&entry.path())).sum())
}

fn spawn(command: &mut Command) -> Result<Child> {
    let child = command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true).spawn();
    child.map_err(|error| failed(format!("{}: {error}", command.as_std().get_program().display())))
}

fn free_addresses(count: usize) -> Result<Vec<String>> {
    // All listeners are open at the same time, so that the ports differ.
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    listeners.into_iter().map(|listener| Ok(listener?.local_addr()?.to_string())).collect()
}

fn playground_flags(system: System, args: &Args) -> Vec<String> {
    let set = |name: &str, value: usize| format!("--store-setting={name}={value}");
    let mut flags = match system {
        System::Tls => vec!["--tls".to_owned()],
        System::Gateways(count) => vec![format!("--etcd={count}")],
        System::GatewayLarge => vec!["--etcd=1".to_owned()],
        System::SlowDisk | System::SlowDiskRegions(_) => vec![set("log_sync_delay_ms", 2)],
        System::Failover(_) => {
            vec![set("tick_ms", 50), set("heartbeat_ticks", 2), set("election_ticks", 20)]
        }
        System::Flotilla => vec![set("memory_budget_bytes", args.memory_bytes())],
        // The file that reserves disk space holds no data.
        System::OneStore => {
            vec![set("memory_budget_bytes", args.memory_bytes()), set("reserve_disk_bytes", 0)]
        }
        _ => Vec::new(),
    };
    let count = match system {
        System::OneStore => 1,
        System::FourStores => 4,
        _ => 3,
    };
    // These systems compare the memory of a process with the budget of a store.
    let is_separate = args.separate || matches!(system, System::Flotilla | System::OneStore);
    flags.push(format!("--{}={count}", if is_separate { "stores" } else { "nodes" }));
    flags
}

async fn start_playground(
    mut command: Command,
    flags: &[String],
    directory: &Path,
) -> Result<Server> {
    let ready_file = directory.join("ready.json");
    let log = directory.join("playground.log");
    command.args(["playground", "--port=0"]).args(flags).stderr(fs::File::create(&log)?);
    command.arg("--ready-file").arg(&ready_file).arg("--data-dir").arg(directory);
    // Keeps the user's own playground the one that other commands find.
    let mut child = spawn(command.env("XDG_STATE_HOME", directory))?;
    let read = async || serde_json::from_slice(&fs::read(&ready_file)?).map_err(failed);
    let ready: Option<ReadyFile> = tokio::select! {
        ready = retry(READY_TIMEOUT, read) => ready.ok(),
        _ = child.wait() => None,
    };
    let Some(ReadyFile { endpoints, certificates, processes }) = ready else {
        return Err(failed(format!("a playground did not start:\n{}", fs::read_to_string(log)?)));
    };
    let admin = certificates.map(|dir| {
        SecurityConfig::new(dir.join("ca.pem"), dir.join("admin.pem"), dir.join("admin.key"))
    });
    let security = Security::load(admin.unwrap_or_default()).map_err(failed)?;
    let cluster =
        retry(READY_TIMEOUT, async || Cluster::connect(&endpoints[0], security.clone()).await);
    Ok(Server { members: processes, ..Server::new(Access::Cluster(cluster.await?), vec![child]) })
}

/// The echo is a process with its own runtime, like a store.
async fn start_echo(flotilla: &Path) -> Result<Server> {
    let address = free_addresses(1)?.remove(0);
    let mut command = Command::new(env::current_exe()?);
    command.arg("--flotilla").arg(flotilla).args(["--serve-echo", &address]);
    let child = spawn(command.stderr(Stdio::null()))?;
    let connect = async || Cluster::connect(&address, Security::default()).await;
    Ok(Server::new(Access::Cluster(retry(READY_TIMEOUT, connect).await?), vec![child]))
}

fn open_storage(system: System, args: &Args, directory: &Path) -> Result<Server> {
    let replica = |name| Storage::open_replica(&directory.join(name), STORAGE_BYTES).map(Arc::new);
    let drivers: Drivers = match system {
        System::Replicated => vec![replica("1")?, replica("2")?, replica("3")?],
        System::RocksDb => vec![Arc::new(Storage::open(directory, args.memory_bytes())?)],
        _ => vec![Arc::new(Storage::open(directory, STORAGE_BYTES)?)],
    };
    Ok(Server::new(Access::Storage(drivers), Vec::new()))
}

/// Starts etcd with its default durability, under which every commit is synced.
async fn start_etcd(
    system: System,
    new_command: impl Fn() -> Command,
    directory: &Path,
) -> Result<Server> {
    // A retention of zero keeps all versions.
    let (members, retention) = match system {
        System::OneEtcd => (1, format!("{}s", VERSION_LIFE.as_secs())),
        _ => (3, "0".to_owned()),
    };
    let mut addresses = free_addresses(2 * members)?;
    let peers = addresses.split_off(members);
    let initial = (0..members).map(|number| format!("m{number}=http://{}", peers[number]));
    let initial = initial.collect::<Vec<_>>().join(",");
    let mut children = Vec::new();
    for (number, (address, peer)) in addresses.iter().zip(&peers).enumerate() {
        let client_url = format!("http://{address}");
        let peer_url = format!("http://{peer}");
        let mut command = new_command();
        command
            .args(["--name", &format!("m{number}"), "--log-level", "error"])
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &initial, "--initial-cluster-state", "new"])
            .args(["--heartbeat-interval", "100", "--election-timeout", "1000"])
            .args(["--auto-compaction-retention", &retention])
            .args(["--quota-backend-bytes", &ETCD_QUOTA_BYTES.to_string(), "--data-dir"])
            .arg(directory.join(format!("m{number}")))
            .env("ETCD_UNSUPPORTED_ARCH", env::consts::ARCH);
        children.push(spawn(command.stderr(Stdio::null()))?);
    }
    let (_, version) = retry(READY_TIMEOUT, async || etcd::leader(&addresses).await).await?;
    note(&format!("etcd {version} is running"));
    Ok(Server::new(Access::Etcd(addresses), children))
}

/// Returns the binary that `--etcd` names, or else the first executable `etcd` on the `PATH`.
pub(crate) fn find_etcd(args: &Args) -> Result<PathBuf> {
    if let Some(path) = &args.etcd {
        let missing = || failed(format!("{} is not a file", path.display()));
        return path.is_file().then(|| path.clone()).ok_or_else(missing);
    }
    let search_path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&search_path)
        .map(|directory| directory.join("etcd"))
        .find(|path| is_executable(path))
        .ok_or_else(|| failed("it is not on the PATH; install it, or name its binary with --etcd"))
}

fn is_executable(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// The user and system time of processes. One that has ended counts as zero.
pub(crate) fn cpu_seconds(pids: &[Pid]) -> f64 {
    pids.iter().map(|pid| metrics::process::cpu_seconds(pid.as_raw().cast_unsigned())).sum()
}

/// How often each thread of some processes has left a processor, by the thread's id.
pub(crate) struct TaskSwitches(BTreeMap<i32, f64>);

impl TaskSwitches {
    pub(crate) fn read(pids: &[Pid]) -> Self {
        let threads = pids.iter().flat_map(|pid| Process::new(pid.as_raw())?.tasks());
        let counts = threads.flatten().flatten().filter_map(|thread| {
            let status = thread.status().ok()?;
            let switches = status.voluntary_ctxt_switches? + status.nonvoluntary_ctxt_switches?;
            Some((thread.tid, switches as f64))
        });
        Self(counts.collect())
    }

    /// The switches of a thread that has ended meanwhile are not counted.
    pub(crate) fn since(&self, earlier: &Self) -> f64 {
        let before = |thread| earlier.0.get(thread).copied().unwrap_or_default();
        self.0.iter().map(|(thread, count)| (count - before(thread)).max(0.0)).sum()
    }
}

/// User, nice, system, irq and softirq time of all processors.
pub(crate) fn machine_cpu_seconds() -> f64 {
    let Ok(machine) = KernelStats::current() else { return 0.0 };
    let CpuTime { user, nice, system, irq, softirq, .. } = machine.total;
    let ticks = user + nice + system + irq.unwrap_or(0) + softirq.unwrap_or(0);
    ticks as f64 / procfs::ticks_per_second() as f64
}

type MemoryField = fn(Status) -> Option<u64>;
pub(crate) const RESIDENT: MemoryField = |status| status.vmrss;
pub(crate) const PEAK: MemoryField = |status| status.vmhwm;

pub(crate) fn memory_kib(pid: Pid, field: MemoryField) -> f64 {
    let status = Process::new(pid.as_raw()).and_then(|process| process.status());
    status.ok().and_then(field).unwrap_or(0) as f64
}
