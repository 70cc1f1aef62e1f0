//! A whole cluster on this machine, as child processes: nodes, or separate servers.
//!
//! The life of a [`Playground`]:
//! 1. [`Playground::start`] locks the [`data_dir`], chooses [`ports`] and starts the [`processes`].
//! 2. [`Playground::wait_until_ready`] returns when a client's write has succeeded.
//! 3. [`Playground::register`] enters it in the [`registry`], where other commands find it.
//! 4. [`Supervisor::run`] reports a process that ends, but does not restart it, so that users can
//!    watch how the others cope. It restarts one on request ([`control`]).
//! 5. [`Playground::stop`] ends the processes.
//!
//! Unless the directory is temporary, the data stay for the next run, or until [`inventory`]
//! deletes them.

#![warn(missing_docs)]

pub mod control;
mod data_dir;
pub mod dirs;
pub mod inventory;
mod options;
mod ports;
mod processes;
mod regions;
pub mod registry;
mod start;
mod supervisor;

use std::time::Duration;

use client::Client;
use node::{Error, Notify, certificates, private_dir};
use security::{Security, SecurityConfig};

use self::data_dir::DataDir;
pub use self::data_dir::Inspected;
pub use self::options::{Counts, Location, Options, Settings};
use self::ports::Ports;
pub use self::ports::SCHEDULER_PORT;
use self::processes::{CHECK_INTERVAL, ChildProcess, kill_all, stop_all};
use self::registry::RunningPlayground;
pub use self::supervisor::Supervisor;

/// The start has failed if the cluster is not ready after this time.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between attempts to write to the starting cluster.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// Interval between requests for a page. With TLS, each costs both sides a handshake.
const PAGE_INTERVAL: Duration = Duration::from_millis(200);

/// A key that does not exist. Deleting it tests whether writes work, and changes nothing.
const PROBE_KEY: &str = "flotilla/playground/probe";

/// A started cluster. Dropping it kills its processes.
#[derive(Debug)]
pub struct Playground {
    options: Options,
    /// The processes that were started, which in an existing directory may not be those requested.
    counts: Counts,
    // Fields are dropped in this order, so the processes end before their directory is released.
    processes: Vec<ChildProcess>,
    ports: Ports,
    dir: DataDir,
    notify: Notify,
}

impl Playground {
    /// Starts all processes. It must be called within a tokio runtime.
    pub fn start(options: Options, notify: Notify) -> Result<Playground, Error> {
        let mut dir = match &options.location {
            Location::Default => DataDir::lock_default()?,
            Location::Directory(path) => DataDir::lock(path)?,
            Location::Temporary => DataDir::temporary()?,
        };
        private_dir::close(&dir.path, notify);
        let counts = start::process_counts(options.counts, &dir.path, notify)?;
        let ports = Ports::choose(options.first_port, counts, notify)?;
        dir.record_start(start::endpoints(&ports), start::entries(&options, counts))?;
        if !options.with_parent
            && let Some(other) = registry::newest_running()
        {
            let endpoints = other.endpoints.join(",");
            let pid = other.pid;
            notify(&format!(
                "another playground is running at {endpoints} (pid {pid}); commands without \
                 --endpoints use the one that was started last"
            ));
        }
        let processes = start::start_all(&options, counts, &ports, &dir.path, notify)?;
        Ok(Playground { options, counts, processes, ports, dir, notify })
    }

    /// The addresses that serve etcd's API, host:port: those of the nodes, or of the gateways.
    pub fn gateways(&self) -> Vec<String> {
        let has_nodes = self.counts.nodes > 0;
        start::addresses(if has_nodes { &self.ports.endpoints } else { &self.ports.gateways })
    }

    /// The certificate files of the admin. Without TLS, the paths are empty.
    pub fn admin_certificates(&self) -> SecurityConfig {
        let dir = self.options.certificates(&self.dir.path);
        dir.map(|dir| certificates::config(&dir, "admin")).unwrap_or_default()
    }

    /// Waits until all servers serve, then prepares the regions. Fails if a process ends meanwhile.
    pub async fn wait_until_ready(&mut self) -> Result<(), Error> {
        let security = Security::load(self.admin_certificates());
        let security = security.map_err(|error| Error::Invalid(error.to_string()))?;
        let endpoints = start::endpoints(&self.ports);
        let nodes = &endpoints[..self.counts.nodes];
        // The first call starts the gateway of a node, so none is made unless that was requested.
        let gateways = if self.options.counts.gateways > 0 { self.gateways() } else { Vec::new() };
        let ready = async {
            let serving = async {
                wait_for_write(&endpoints, &security).await;
                // A ready node has its copies and its vote, so any one of three may be killed.
                wait_for_page(nodes, "/readyz", &security).await;
                // A gateway answers this page only once it has started.
                wait_for_page(&gateways, "/version", &security).await;
            };
            tokio::time::timeout(READY_TIMEOUT, serving).await.map_err(|_| {
                Error::Failed(format!("the playground is not ready after {READY_TIMEOUT:?}"))
            })?;
            // Preparing the regions has a time limit of its own.
            if let Some(max_bytes) = self.options.region_max_bytes {
                regions::lower_merge_size(&endpoints, &security, max_bytes).await?;
            }
            let keys = &self.options.split_keys;
            if !keys.is_empty() {
                regions::split_at(&endpoints, &security, keys, self.notify).await?;
            }
            Ok(())
        };
        let process_ended = async {
            while self.processes.iter_mut().all(ChildProcess::check) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            ready = ready => ready,
            () = process_ended => Err(Error::Failed("the playground did not start".to_owned())),
        }
    }

    /// Lets other commands find and control the playground, for as long as the result exists. A
    /// process can have only one registered playground at a time.
    pub fn register(&mut self) -> Supervisor<'_> {
        let running = RunningPlayground {
            pid: i32::try_from(std::process::id()).unwrap_or_default(),
            endpoints: start::endpoints(&self.ports),
            data_dir: self.dir.path.clone(),
            certificates: self.options.certificates(&self.dir.path),
            processes: self.processes.iter().map(|process| process.info.clone()).collect(),
            with_parent: self.options.with_parent,
        };
        Supervisor::register(running, &mut self.processes, self.notify)
    }

    /// Ends all processes: gracefully if their data are to be kept, and otherwise at once.
    pub async fn stop(mut self) {
        match self.options.location {
            Location::Temporary => kill_all(&mut self.processes).await,
            Location::Default | Location::Directory(_) => stop_all(&mut self.processes).await,
        }
    }
}

async fn wait_for_write(endpoints: &[String], security: &Security) {
    let settings = client::Settings { budget: Duration::from_secs(2), ..Default::default() };
    let write = async || {
        let client = Client::connect_with(endpoints, settings, security).await?;
        client.delete(PROBE_KEY).await
    };
    while write().await.is_err() {
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

async fn wait_for_page(addresses: &[String], path: &str, security: &Security) {
    for address in addresses {
        while security.get(address, path).await.is_err() {
            tokio::time::sleep(PAGE_INTERVAL).await;
        }
    }
}
