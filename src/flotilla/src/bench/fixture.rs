//! The systems of a run, started once, and the measurement of all scenarios in a round.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use security::Security;

use super::args::Args;
use super::cluster::Cluster;
use super::connections::Protocol;
use super::data::DataGenerator;
use super::echo::{EchoDriver, EchoProcess};
use super::error::BenchError;
use super::etcd::{self, EtcdCluster, EtcdDriver};
use super::flotilla::FlotillaDriver;
use super::goals::{SLOW_SYNC_MS, Scenario, System};
use super::load::{self, Measurement, Op, Processes, Span};
use super::playground::Playground;
use super::process::Pid;
use super::report::Round;
use super::storage_baseline;
use crate::output::note;

/// The store counter of log syncs.
const SYNC_COUNTER: &str = "log_syncs";

/// The systems of a run. Those that no scenario needs are `None`.
pub(super) struct Fixture {
    directory: DataDirectory,
    data: Rc<DataGenerator>,
    span: Span,
    /// The playground is `None` if the user chose a running cluster.
    flotilla: Option<(Option<Playground>, Cluster)>,
    /// With [`SLOW_SYNC_MS`].
    slow_disk: Option<Playground>,
    tls: Option<Playground>,
    etcd: Option<EtcdCluster>,
    etcd_binary: Option<PathBuf>,
    echo: Option<EchoProcess>,
}

/// The directory for the data of this run; removed when dropped.
pub(super) struct DataDirectory {
    path: PathBuf,
}

impl DataDirectory {
    fn create(given: Option<&Path>) -> Result<Self, BenchError> {
        let base = given.map_or_else(std::env::temp_dir, Path::to_owned);
        let path = base.join(format!("flotilla-bench-{}", std::process::id()));
        std::fs::create_dir_all(&path)?;
        Ok(Self { path })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for DataDirectory {
    fn drop(&mut self) {
        // An error only leaves files in the temporary directory.
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

impl Fixture {
    /// Starts the systems that the scenarios need.
    pub(super) async fn start(args: &Args, scenarios: &[Scenario]) -> Result<Self, BenchError> {
        let needs =
            |wanted: fn(System) -> bool| scenarios.iter().any(|scenario| wanted(scenario.system));
        let directory = DataDirectory::create(args.dir.as_deref())?;
        let data = Rc::new(DataGenerator::new(1, args.keys));
        let seconds = |seconds: f64| Duration::from_secs_f64(seconds.max(0.0));
        let span = Span { warmup: seconds(args.warmup), measured: seconds(args.seconds) };
        let mut fixture = Self {
            directory,
            data,
            span,
            flotilla: None,
            slow_disk: None,
            tls: None,
            etcd: None,
            etcd_binary: None,
            echo: None,
        };
        if !args.no_etcd {
            match etcd::find(args.etcd.as_deref()).await {
                Ok(binary) => fixture.etcd_binary = Some(binary),
                Err(error) => note(&error.to_string()),
            }
        }
        if needs(System::is_flotilla) {
            fixture.start_flotilla(args.cluster.as_deref()).await?;
        }
        if needs(|system| system == System::SlowDisk) && args.cluster.is_none() {
            let directory = fixture.directory.path().join("slow");
            fixture.slow_disk = Some(
                Playground::start(&directory, &[format!("log_sync_delay_ms={SLOW_SYNC_MS}")])
                    .await?,
            );
        }
        if needs(|system| system == System::Tls) && args.cluster.is_none() {
            let directory = fixture.directory.path().join("tls");
            let playground = Playground::start_with(&directory, vec!["--tls".to_owned()]).await?;
            playground.cluster.preload(&fixture.data).await?;
            fixture.tls = Some(playground);
        }
        if needs(|system| system == System::Etcd) {
            fixture.start_etcd().await?;
        }
        if needs(|system| matches!(system, System::EchoUnary | System::EchoStream)) {
            fixture.echo = Some(EchoProcess::start().await?);
        }
        Ok(fixture)
    }

    async fn start_flotilla(&mut self, endpoint: Option<&str>) -> Result<(), BenchError> {
        let (playground, cluster) = match endpoint {
            Some(endpoint) => (None, Cluster::connect(endpoint, Security::default()).await?),
            None => {
                let directory = self.directory.path().join("ours");
                let playground = Playground::start(&directory, &[]).await?;
                let cluster = playground.cluster.clone();
                (Some(playground), cluster)
            }
        };
        note("the Flotilla cluster is running, loading its keys");
        cluster.preload(&self.data).await?;
        self.flotilla = Some((playground, cluster));
        Ok(())
    }

    async fn start_etcd(&mut self) -> Result<(), BenchError> {
        let Some(binary) = &self.etcd_binary else { return Ok(()) };
        let cluster = EtcdCluster::start(binary, &self.directory.path().join("etcd")).await?;
        note(&format!("etcd {} is running, loading its keys", cluster.version().await?));
        EtcdDriver::connect(&cluster).await?.preload(&self.data).await?;
        self.etcd = Some(cluster);
        Ok(())
    }

    /// Measures every scenario once. Odd rounds run in reverse order, so that the order does not
    /// favour a system.
    pub(super) async fn round(
        &self,
        scenarios: &[Scenario],
        number: u32,
        of: u32,
    ) -> Result<Round, BenchError> {
        let mut scenarios = scenarios.to_vec();
        if number % 2 == 1 {
            scenarios.reverse();
        }
        let mut round = Round::new();
        for scenario in scenarios {
            let Some(measured) = self.measure(scenario).await? else { continue };
            note(&format!(
                "round {} of {of}: {:?} {:?} × {}: {:.0}/s",
                number + 1,
                scenario.system,
                scenario.op,
                scenario.clients,
                measured.rate
            ));
            round.insert(scenario, measured);
        }
        Ok(round)
    }

    /// Measures one scenario. `None` if its system is not available.
    async fn measure(&self, scenario: Scenario) -> Result<Option<Measurement>, BenchError> {
        let load = (scenario.op, scenario.clients);
        let directory = self.directory.path().join("limits");
        let processes = self.processes(scenario.system);
        let measured = match scenario.system {
            System::Stream | System::Unary => {
                let Some((_, cluster)) = &self.flotilla else { return Ok(None) };
                return self.measure_flotilla(cluster, scenario).await.map(Some);
            }
            System::SlowDisk => {
                let Some(slow_disk) = &self.slow_disk else { return Ok(None) };
                return self.measure_flotilla(&slow_disk.cluster, scenario).await.map(Some);
            }
            System::Tls => {
                let Some(tls) = &self.tls else { return Ok(None) };
                return self.measure_flotilla(&tls.cluster, scenario).await.map(Some);
            }
            System::Etcd => {
                let Some(cluster) = &self.etcd else { return Ok(None) };
                let driver = EtcdDriver::connect(cluster).await?;
                load::run(driver, load, &self.data, self.span, &processes).await
            }
            System::EchoUnary | System::EchoStream => {
                let Some(echo) = &self.echo else { return Ok(None) };
                let driver = EchoDriver::connect(echo, protocol(scenario.system)).await?;
                load::run(driver, load, &self.data, self.span, &processes).await
            }
            System::SyncedPuts => {
                storage_baseline::synced_puts(&directory, self.span, self.data.keys())?
            }
            System::Replicated => {
                storage_baseline::replicated(&directory, self.span, self.data.keys())?
            }
        };
        Ok(Some(measured))
    }

    async fn measure_flotilla(
        &self,
        cluster: &Cluster,
        scenario: Scenario,
    ) -> Result<Measurement, BenchError> {
        let counts_syncs = scenario.op == Op::Put;
        let driver = FlotillaDriver::connect(cluster, protocol(scenario.system)).await?;
        let load = (scenario.op, scenario.clients);
        let processes = self.processes(scenario.system);
        let before = if counts_syncs { cluster.counters(SYNC_COUNTER).await? } else { Vec::new() };
        let puts_before = driver.successes();
        let mut measured =
            load::run(Rc::clone(&driver), load, &self.data, self.span, &processes).await;
        if counts_syncs {
            let after = cluster.counters(SYNC_COUNTER).await?;
            let most = after.iter().zip(&before).map(|(after, before)| after - before).max();
            let puts = driver.successes() - puts_before;
            measured.syncs = most.filter(|_| puts > 0).map(|syncs| syncs as f64 / puts as f64);
        }
        Ok(measured)
    }

    /// The processes that are measured with a system, and the idle ones.
    fn processes(&self, system: System) -> Processes {
        let playground = self.flotilla.as_ref().and_then(|(playground, _)| playground.as_ref());
        let flotilla = playground.map_or(Vec::new(), Playground::pids);
        let slow_disk = self.slow_disk.as_ref().map_or(Vec::new(), Playground::pids);
        let tls = self.tls.as_ref().map_or(Vec::new(), Playground::pids);
        let etcd = self.etcd.as_ref().map_or(Vec::new(), EtcdCluster::pids);
        let echo = self.echo.as_ref().map_or(Vec::new(), EchoProcess::pids);
        let idle: Vec<Pid> =
            [&flotilla, &slow_disk, &tls, &etcd, &echo].into_iter().flatten().copied().collect();
        let measured = match system {
            System::Stream | System::Unary => flotilla,
            System::SlowDisk => slow_disk,
            System::Tls => tls,
            System::Etcd => etcd,
            System::EchoUnary | System::EchoStream => echo,
            System::SyncedPuts | System::Replicated => Vec::new(),
        };
        Processes { measured, idle }
    }

    /// Stops all systems. Returns the path of the etcd binary and the data directory, for further
    /// cases.
    pub(super) async fn stop(self) -> (Option<PathBuf>, DataDirectory) {
        if let Some((Some(playground), _)) = self.flotilla {
            playground.stop().await;
        }
        for playground in [self.slow_disk, self.tls].into_iter().flatten() {
            playground.stop().await;
        }
        if let Some(cluster) = self.etcd {
            cluster.stop().await;
        }
        if let Some(echo) = self.echo {
            echo.stop().await;
        }
        (self.etcd_binary, self.directory)
    }
}

fn protocol(system: System) -> Protocol {
    match system {
        System::Unary | System::EchoUnary => Protocol::Unary,
        System::Stream
        | System::SlowDisk
        | System::Tls
        | System::EchoStream
        | System::Etcd
        | System::SyncedPuts
        | System::Replicated => Protocol::Stream,
    }
}
