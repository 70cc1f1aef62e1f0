//! Gives each scenario its servers, its data and its drivers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::{Settings, WriteMode};
use tempfile::TempDir;

use crate::args::Args;
use crate::cluster::{CALL_TIMEOUT, READY_TIMEOUT, retry};
use crate::driver::etcd::{self, Etcd};
use crate::driver::flotilla::Transactions;
use crate::driver::unary::Unary;
use crate::driver::{Driver, Drivers};
use crate::error::{Result, note};
use crate::load::RETRY_DELAY;
use crate::procedure::Run;
use crate::scenario::{Measurement, Procedure, Scenario, System};
use crate::server::{Access, Server, find_etcd, temporary_directory};
use crate::workload::{Keys, LARGE_VALUE_BYTES, Op, VALUE_BYTES};

const UNARY_CONNECTIONS: usize = 16;
/// Timeout of a request to any system while a process is killed.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(300);
/// Concurrent writes while the keys are loaded.
const LOADERS: usize = 8;
/// A write of large values has only a few keys.
const LARGE_VALUE_LOADERS: usize = 256;

pub(crate) struct Fixture<'a> {
    args: &'a Args,
    /// Whether an etcd binary was found; `None` until a scenario needs one.
    has_etcd: Option<bool>,
    /// The binary that runs new clusters.
    build: PathBuf,
    /// The running servers, by [`System::host`].
    servers: BTreeMap<System, Server>,
    /// Holds the directories of the servers, and is deleted last. If the start of a playground is
    /// interrupted, its stores may create files after their own directory was deleted.
    directory: Option<TempDir>,
}

impl<'a> Fixture<'a> {
    pub(crate) fn new(args: &'a Args) -> Self {
        let has_etcd = args.no_etcd.then_some(false);
        let build = args.flotilla.clone();
        Self { args, has_etcd, build, servers: BTreeMap::new(), directory: None }
    }

    /// Starts and loads the shared servers. Returns the scenarios that can be measured.
    pub(crate) async fn prepare_all(&mut self, mut all: Vec<Scenario>) -> Result<Vec<Scenario>> {
        if self.has_etcd.is_none() && all.iter().any(|scenario| scenario.system.is_etcd()) {
            let found = match find_etcd(self.args) {
                Err(error) if self.args.etcd.is_some() => return Err(error),
                found => found,
            };
            if let Err(error) = &found {
                note(&format!("etcd is not available, so nothing is compared with it: {error}"));
            }
            self.has_etcd = Some(found.is_ok());
        }
        all.retain(|scenario| match scenario.system.host() {
            host if host.is_etcd() => self.has_etcd == Some(true),
            host if host == System::EchoStream || host.is_rocksdb() => true,
            _ => !self.args.reference_only,
        });
        let mut loaded = BTreeSet::new();
        for &scenario in all.iter().filter(|scenario| !scenario.needs_own_servers()) {
            let is_transactional = scenario.system.txn_options().is_some();
            if loaded.insert((scenario.system.host(), is_transactional, self.keys(scenario))) {
                self.prepare(scenario).await?;
            }
        }
        Ok(all)
    }

    async fn prepare(&mut self, scenario: Scenario) -> Result {
        let host = scenario.system.host();
        let keys = self.keys(scenario);
        let is_new = !self.servers.contains_key(&host);
        if is_new {
            let directory = self.directory()?;
            let server = Server::start(host, &self.build, &directory, self.args).await?;
            self.servers.insert(host, server);
        }
        let versions = versions_to_load(scenario);
        if versions > 0 {
            note(&format!("{host:?}: loading {} keys", keys.count));
            let drivers = self.drivers(scenario).await?;
            let loaders =
                if keys.value_bytes == VALUE_BYTES { LOADERS } else { LARGE_VALUE_LOADERS };
            for _ in 0..versions {
                keys.fill(&*drivers[0], 0..keys.count, loaders).await?;
            }
        }
        if let Some(regions) = host.regions().filter(|_| is_new) {
            note(&format!("{host:?}: splitting into {regions} regions"));
            let cluster = self.servers[&host].cluster()?;
            let parts = Keys::spread(regions);
            cluster.split((1..regions).map(|part| parts.key(part))).await?;
            // Fills the region cache of the client.
            let keys = Keys::spread(2 * regions).one_per_part(regions);
            retry(READY_TIMEOUT, async || Ok(cluster.client.batch_get(keys.clone()).await?))
                .await?;
        }
        Ok(())
    }

    /// Creates the directory when the first server needs it.
    fn directory(&mut self) -> Result<PathBuf> {
        let directory = self.directory.take().map_or_else(|| temporary_directory(self.args), Ok)?;
        Ok(self.directory.insert(directory).path().to_owned())
    }

    fn keys(&self, scenario: Scenario) -> Keys {
        let named = |name: &str, count| Keys {
            prefix: Some(format!("bench-{name}")),
            ..Keys::spread(count)
        };
        let large = |bytes: f64| Keys {
            value_bytes: LARGE_VALUE_BYTES,
            ..named("", (bytes as u64 / LARGE_VALUE_BYTES as u64).max(1))
        };
        match (scenario.procedure, scenario.system, scenario.op) {
            (Procedure::LeaderKill | Procedure::GatewayKill, ..) => named("", 10_000),
            (_, System::GatewayLarge | System::EtcdLarge, _) => large(self.args.etcd_gb * 1e9),
            (Procedure::Loading, ..) => Keys::spread(self.args.records),
            (Procedure::CatchUp | Procedure::FullScan, ..) => Keys::spread(10 * self.args.keys),
            // The work that follows a large load would be most of the 99th percentile.
            (Procedure::Delivery, ..) => Keys::spread(self.args.keys.min(1_000)),
            (Procedure::IdleWatches, ..) => Keys::spread(self.args.keys),
            (Procedure::LongRun, ..) => {
                Keys::spread((10 * self.args.memory_bytes() / VALUE_BYTES) as u64)
            }
            (_, System::FourStores, _) => Keys::spread(100_000),
            (_, System::Regions(_) | System::SlowDiskRegions(_) | System::Failover(_), _) => {
                Keys::spread(40_000)
            }
            (.., Op::PutInRegions) => Keys::spread(self.args.keys),
            (.., Op::Increment) => named("counter-", 8),
            (.., Op::ScanVersions(versions)) => named(&format!("versions-{versions:02}-"), 2_000),
            _ => named("", self.args.keys),
        }
    }

    async fn drivers(&self, scenario: Scenario) -> Result<Drivers> {
        let server = &self.servers[&scenario.system.host()];
        let cluster = match &server.access {
            _ if let Some(count) = scenario.system.gateways() => {
                let mut addresses = server.gateways();
                addresses.truncate(count);
                if scenario.kills() {
                    return Ok(vec![Arc::new(Etcd::new(&addresses, 0, FAILOVER_TIMEOUT)?)]);
                }
                let mut gateways = (0..addresses.len()).cycle();
                let mut next = || gateways.next().unwrap_or_default();
                return unary_connections(|| Etcd::new(&addresses, next(), CALL_TIMEOUT));
            }
            Access::Cluster(cluster) => cluster,
            Access::Storage(drivers) => return Ok(drivers.clone()),
            Access::Etcd(addresses) => {
                let (leader, _) =
                    retry(READY_TIMEOUT, async || etcd::leader(addresses).await).await?;
                return match scenario.kills() {
                    true => Ok(vec![Arc::new(Etcd::new(addresses, leader, FAILOVER_TIMEOUT)?)]),
                    false => unary_connections(|| Etcd::new(addresses, leader, CALL_TIMEOUT)),
                };
            }
        };
        let client = cluster.client.clone();
        if matches!(scenario.system, System::Unary | System::EchoUnary) {
            let key = self.keys(scenario).key(0);
            let leader = retry(READY_TIMEOUT, async || cluster.leader(&key).await).await?;
            unary_connections(|| Unary::new(cluster, &leader))
        } else if scenario.system == System::Plain {
            unary_connections(|| Unary::plain(cluster))
        } else if let Some(options) = scenario.system.txn_options() {
            let mut drivers: Drivers = vec![Arc::new(Transactions { client, options })];
            if scenario.procedure == Procedure::Delivery {
                drivers.push(Arc::new(Transactions {
                    client: cluster.reconnect().await?.client,
                    options,
                }));
            }
            Ok(drivers)
        } else if scenario.kills() {
            Ok(vec![Arc::new(client.with_settings(Settings {
                budget: FAILOVER_TIMEOUT,
                backoff_max: RETRY_DELAY,
                write_mode: WriteMode::Plain,
                ..Settings::default()
            }))])
        } else {
            Ok(vec![Arc::new(client)])
        }
    }

    pub(crate) async fn measure(&mut self, scenario: Scenario, round: u32) -> Result<Measurement> {
        let host = scenario.system.host();
        if scenario.needs_own_servers() {
            self.prepare(scenario).await?;
        }
        let keys = self.keys(scenario);
        let drivers = self.drivers(scenario).await?;
        let all_pids = self.servers.values().flat_map(Server::pids).collect();
        let server = &self.servers[&host];
        let run = Run { args: self.args, scenario, round, server, all_pids, keys, drivers };
        let measured = run.measure().await?;
        if scenario.needs_own_servers()
            && let Some(server) = self.servers.remove(&host)
        {
            server.stop().await;
        }
        Ok(measured)
    }

    /// Measures a scenario on a new cluster of `binary`, and stops that cluster.
    pub(crate) async fn measure_build(
        &mut self,
        binary: &Path,
        scenario: Scenario,
        round: u32,
    ) -> Result<Measurement> {
        self.build = binary.to_owned();
        if !scenario.needs_own_servers() {
            self.prepare(scenario).await?;
        }
        let measured = self.measure(scenario, round).await?;
        self.stop_servers().await;
        Ok(measured)
    }

    pub(crate) async fn stop_servers(&mut self) {
        while let Some((_, server)) = self.servers.pop_first() {
            server.stop().await;
        }
    }
}

/// How often each key is written before the first measurement.
fn versions_to_load(scenario: Scenario) -> u32 {
    match (scenario.procedure, scenario.system.host(), scenario.op) {
        _ if scenario.kills() => 0,
        (Procedure::Loading | Procedure::Aging(_) | Procedure::Values(_), ..)
        | (_, System::EchoStream | System::SyncedPuts | System::Replicated, _)
        | (.., Op::Increment | Op::PutInRegions) => 0,
        (.., Op::ScanVersions(versions)) => versions,
        _ => 1,
    }
}

fn unary_connections<D: Driver + 'static>(
    mut connect: impl FnMut() -> Result<D>,
) -> Result<Drivers> {
    (0..UNARY_CONNECTIONS).map(|_| Ok(Arc::new(connect()?) as Arc<dyn Driver>)).collect()
}
