//! The procedures of a measurement, each the same for Flotilla and its reference.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::flotillapb::add_operator_request::{MovePeer, TransferLeader, Wish as OperatorRequest};
use proto::flotillapb::balance_request::Action;
use proto::metapb::{Peer, Region};
use tokio::time::sleep;

use crate::aged;
use crate::args::Args;
use crate::cluster::{READY_TIMEOUT, retry};
use crate::driver::Drivers;
use crate::error::{Error, Result, failed, note};
use crate::load::{INTERRUPTION, Load, RETRY_DELAY, Totals};
use crate::report::{cell, maximum, median, short, table};
use crate::scenario::{Figures, Measurement, Metric, Procedure, Scenario, System};
use crate::server::{Server, TaskSwitches, cpu_seconds, machine_cpu_seconds};
use crate::values;
use crate::workload::{BATCH_PAIRS, Keys, Op, count, value};

/// Longest wait for regions to move or to become idle.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Servers are quiet if they use fewer cores for this time.
const QUIET_CORES: f64 = 0.3;
const QUIET_TIME: Duration = Duration::from_secs(3);
const QUIET_TIMEOUT: Duration = Duration::from_secs(1_200);
/// For how long requests are watched after a kill.
const FAILOVER_WATCH: Duration = Duration::from_secs(15);

/// One measurement of one scenario.
pub(crate) struct Run<'a> {
    pub(crate) args: &'a Args,
    pub(crate) scenario: Scenario,
    pub(crate) round: u32,
    pub(crate) server: &'a Server,
    /// The processes of all running servers, including those that are idle meanwhile.
    pub(crate) all_pids: Vec<Pid>,
    pub(crate) keys: Keys,
    pub(crate) drivers: Drivers,
}

impl Run<'_> {
    pub(crate) async fn measure(self) -> Result<Measurement> {
        if matches!(self.scenario.system, System::GatewayLarge | System::EtcdLarge) {
            self.await_quiet().await;
        }
        match self.scenario.procedure {
            Procedure::Steady => self.steady().await,
            Procedure::VersionLife(seconds) => {
                self.server.cluster()?.configure("gc_life_ms", seconds * 1_000).await?;
                self.steady().await
            }
            Procedure::LeaderKill | Procedure::GatewayKill => self.leader_kill().await,
            Procedure::StoreKill => self.store_kill().await,
            Procedure::Moves => self.moves().await,
            Procedure::Transfers => self.transfers().await,
            Procedure::Idle | Procedure::IdleStoreDown => self.idle().await,
            Procedure::LongRun => self.long_run().await,
            Procedure::Loading => self.loading().await,
            Procedure::Delivery => self.delivery().await,
            Procedure::IdleWatches => self.idle_watches().await,
            Procedure::Watched(count) => self.watched(count).await,
            Procedure::CatchUp => self.catch_up().await,
            Procedure::FullScan => self.full_scan().await,
            Procedure::Values(task) => {
                let clients = self.scenario.clients;
                Box::pin(values::measure(task, clients, &self.drivers, self.server, self.args))
                    .await
            }
            Procedure::Aging(workload) => {
                Box::pin(aged::measure(self.scenario, workload, self.server, self.args)).await
            }
        }
    }

    /// Starts the load and lets it run for `time`, counted from the first success, because the
    /// leader may be changing.
    async fn warm_up(&self, time: Duration) -> Result<Load> {
        let load = Load::start(&self.drivers, self.scenario.op, self.scenario.clients, &self.keys);
        retry(READY_TIMEOUT, async || load.check_served()).await?;
        load.end_window_after(time).await;
        Ok(load)
    }

    /// The compactions of one cluster would otherwise take the processors of the other.
    async fn await_quiet(&self) {
        let began = Instant::now();
        while began.elapsed() < QUIET_TIMEOUT {
            let before = cpu_seconds(&self.all_pids);
            sleep(QUIET_TIME).await;
            if cpu_seconds(&self.all_pids) - before < QUIET_CORES * QUIET_TIME.as_secs_f64() {
                return;
            }
        }
        note("warning: the servers are still busy, which lowers the next figure");
    }

    /// Waits. Returns the cores used meanwhile by the servers, the clients, and other programs.
    pub(crate) async fn cores_during(&self, time: Duration) -> [f64; 3] {
        let read = || {
            let clients = cpu_seconds(&[Pid::this()]);
            let others = machine_cpu_seconds() - clients - cpu_seconds(&self.all_pids);
            [cpu_seconds(&self.server.pids()), clients, others]
        };
        let before = read();
        let started = Instant::now();
        sleep(time).await;
        let after = read();
        let seconds = started.elapsed().as_secs_f64();
        std::array::from_fn(|at| (after[at] - before[at]).max(0.0) / seconds)
    }

    pub(crate) async fn steady(&self) -> Result<Measurement> {
        let syncs_before = self.log_syncs().await;
        let sum_before = self.sum_of_counters().await?;
        // The counts are read outside the load, because reading them would delay the clients.
        let switches_before = TaskSwitches::read(&self.server.pids());
        let load = self.warm_up(self.args.warmup).await?;
        let [servers, clients, others] = self.cores_during(self.args.seconds).await;
        let (mut figures, totals) = load.stop_with_figures().await?;
        let rate = figures[&Metric::Rate];
        let successes = totals.successes;
        let switches = TaskSwitches::read(&self.server.pids()).since(&switches_before);
        figures.insert(Metric::Switches, switches / successes as f64);
        figures.insert(Metric::OtherCores, others);
        if servers > 0.0 && rate > 0.0 {
            figures.insert(Metric::Cpu, (servers + clients) * 1e6 / rate);
            figures.insert(Metric::ServerCpu, servers * 1e6 / rate);
        }
        if self.scenario.op == Op::Batch {
            // Every put is stored by each replica.
            figures.insert(Metric::Rate, rate * f64::from(BATCH_PAIRS) / self.drivers.len() as f64);
        }
        if let Some((before, after)) = syncs_before.zip(self.log_syncs().await) {
            let syncs =
                after.iter().zip(before).map(|(after, before)| after.saturating_sub(before));
            figures.insert(Metric::Syncs, syncs.max().unwrap_or(0) as f64 / successes as f64);
        }
        if let Some((before, after)) = sum_before.zip(self.sum_of_counters().await?) {
            // A failed increment may have been applied.
            if !(before + successes..=before + successes + totals.failures).contains(&after) {
                let change = format!("the counters went from {before} to {after}");
                return Err(Error::WrongData(format!("in {successes} increments {change}")));
            }
        }
        Ok(with_failures(figures, &[totals]))
    }

    async fn log_syncs(&self) -> Option<Vec<u64>> {
        match (self.scenario.system, self.scenario.op) {
            (System::Stream, Op::Put) | (_, Op::Overwrite) => {
                self.server.cluster().ok()?.log_syncs().await
            }
            _ => None,
        }
    }

    async fn sum_of_counters(&self) -> Result<Option<u64>> {
        if self.scenario.op != Op::Increment {
            return Ok(None);
        }
        let counters = self.drivers[0].read(self.keys.one_per_part(self.keys.count)).await?;
        counters.iter().map(|(_, value)| count(Some(value))).sum::<Result<u64>>().map(Some)
    }

    /// The longest time without a successful put after the leader was killed.
    async fn leader_kill(&self) -> Result<Measurement> {
        self.resume_balancing().await?;
        let load = self.warm_up(Duration::from_millis(1500)).await?;
        let leader = match (self.scenario.procedure, self.scenario.system.gateways()) {
            (Procedure::GatewayKill, _) => self.server.first_gateway()?,
            // The newest records of the gateways' log lie just below this key.
            (_, Some(_)) => self.server.leader_of(&proto::codec::encode(b"etcd/l/g")).await?,
            _ => self.server.leader_of(&self.keys.key(0)).await?,
        };
        let before = load.totals().interruptions;
        kill(leader, Signal::SIGKILL).map_err(failed)?;
        load.end_window();
        let gap = load.end_window_after(FAILOVER_WATCH).await[&Metric::Gap];
        let interruptions = load.stop().await?.interruptions - before;
        Ok(Measurement::of([(Metric::Gap, gap), (Metric::Interruptions, interruptions.into())]))
    }

    /// Kills the store with the most leaders, and puts a key in all regions at once, round after
    /// round. The gap is the longest round. A slow round counts as an interruption.
    async fn store_kill(&self) -> Result<Measurement> {
        const ROUND_MAX: Duration = Duration::from_secs(20);
        self.resume_balancing().await?;
        let keys = self.keys.one_per_part(self.scenario.system.regions().unwrap_or(1));
        let put = async |key| {
            while self.drivers[0].put(Bytes::clone(key), value(0)).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        };
        // The client knows all leaders, as one does that has been running.
        join_all(keys.iter().map(put)).await;
        let [.., leader] = self.server.by_leaders().await?;
        kill(leader, Signal::SIGKILL).map_err(failed)?;
        let killed = Instant::now();
        let mut gap = Duration::ZERO;
        let mut interruptions = 0;
        while killed.elapsed() < FAILOVER_WATCH {
            let began = Instant::now();
            // A round that times out is as long as the limit.
            let _ = tokio::time::timeout(ROUND_MAX, join_all(keys.iter().map(put))).await;
            gap = gap.max(began.elapsed());
            interruptions += u32::from(began.elapsed() > INTERRUPTION);
        }
        let gap_ms = gap.as_secs_f64() * 1e3;
        Ok(Measurement::of([(Metric::Gap, gap_ms), (Metric::Interruptions, interruptions.into())]))
    }

    /// Failovers are measured as clusters run: with the balancer, once it has evened things out.
    async fn resume_balancing(&self) -> Result {
        let Ok(cluster) = self.server.cluster() else { return Ok(()) };
        cluster.balance(Action::Resume).await?;
        sleep(Duration::from_secs(2)).await;
        retry(SETTLE_TIMEOUT, async || cluster.operators_ended().await).await
    }

    /// The worst p99 of all windows while a follower of every fourth region moves.
    async fn moves(&self) -> Result<Measurement> {
        let cluster = self.server.cluster()?;
        let status = cluster.client.status().await?;
        let load = self.warm_up(self.args.warmup).await?;
        for row in status.regions.iter().skip(self.round as usize % 4).step_by(4) {
            let is_free = |id: &u64| row.region.peers.iter().all(|peer| peer.store_id != *id);
            let free = status.stores.iter().map(|row| row.store.id).find(is_free);
            let request = MovePeer {
                region_id: row.region.id,
                from_store_id: follower_store(&row.region, row.leader)?,
                to_store_id: free.ok_or_else(|| failed("a region has a peer on every store"))?,
            };
            cluster.add_operator(OperatorRequest::MovePeer(request)).await?;
        }
        let mut p99s = Vec::new();
        let window = async || {
            p99s.extend(load.end_window_after(self.args.seconds).await.remove(&Metric::P99));
            cluster.operators_ended().await
        };
        if let Err(error) = retry(SETTLE_TIMEOUT, window).await {
            note(&format!("after {SETTLE_TIMEOUT:?}: {error}"));
        }
        Ok(with_failures([(Metric::P99, maximum(&p99s))].into(), &[load.stop().await?]))
    }

    /// The longest time without a successful put in each of 20 leader transfers.
    async fn transfers(&self) -> Result<Measurement> {
        let cluster = self.server.cluster()?;
        let load = self.warm_up(self.args.warmup).await?;
        let mut gaps = Vec::new();
        for _ in 0..20 {
            for (region, leader) in cluster.client.regions().await? {
                let to_store_id = follower_store(&region, leader)?;
                let request = TransferLeader { region_id: region.id, to_store_id };
                cluster.add_operator(OperatorRequest::TransferLeader(request)).await?;
            }
            sleep(Duration::from_millis(1200)).await;
            retry(READY_TIMEOUT, async || cluster.operators_ended().await).await?;
            gaps.push(load.end_window()[&Metric::Gap]);
        }
        let mut figures = Figures::from([(Metric::Gap, maximum(&gaps))]);
        figures.extend(median(&gaps).map(|gap| (Metric::MedianGap, gap)));
        Ok(with_failures(figures, &[load.stop().await?]))
    }

    /// Memory, and processor time in 20 seconds, once the regions are idle.
    async fn idle(&self) -> Result<Measurement> {
        const IDLE_CORES: f64 = 0.1;
        /// A store flushes what it has written some seconds after it has become quiet. Without this
        /// wait, the build that settles sooner seems to need more memory and processor time.
        const REST: Duration = Duration::from_secs(25);
        let cores = async |seconds| self.cores_during(Duration::from_secs(seconds)).await[0];
        let started = Instant::now();
        while started.elapsed() < SETTLE_TIMEOUT && cores(3).await > IDLE_CORES {}
        sleep(REST).await;
        let resident =
            median(&self.server.store_memory_kib(crate::server::RESIDENT)).unwrap_or_default();
        if self.scenario.procedure == Procedure::IdleStoreDown {
            let [follower, ..] = self.server.by_leaders().await?;
            kill(follower, Signal::SIGKILL).map_err(failed)?;
            note("one store was killed, waiting for a minute");
            sleep(Duration::from_secs(60)).await;
        }
        Ok(Measurement::of([(Metric::Cores, cores(20).await), (Metric::Resident, resident)]))
    }

    /// Runs gets, puts and scans at once. Each has its own clients, so that reads hide no write
    /// stall.
    async fn long_run(&self) -> Result<Measurement> {
        const WINDOWS: u32 = 10;
        let Scenario { system, clients, .. } = self.scenario;
        let loads = [(Op::Get, clients), (Op::Put, clients), (Op::Scan, clients / 4)]
            .map(|(op, clients)| (op, Load::start(&self.drivers, op, clients, &self.keys)));
        let mut series = table("system,until s,load,rate/s,p50 µs,p99 µs,p99.9 µs,gap ms");
        let metrics = [Metric::Rate, Metric::P50, Metric::P99, Metric::P999, Metric::Gap];
        let started = Instant::now();
        for window in 1..=WINDOWS {
            sleep(self.args.large_seconds / WINDOWS).await;
            note(&format!("{system:?}: window {window} of {WINDOWS}"));
            for (op, load) in &loads {
                let figures = load.end_window();
                let until = short(started.elapsed().as_secs_f64());
                let cells = metrics.map(|metric| cell(figures.get(&metric).copied()));
                series.add_row(
                    [&[format!("{system:?}"), until, format!("{op:?}")][..], &cells].concat(),
                );
            }
        }
        let totals = futures::future::try_join_all(loads.map(|(_, load)| load.stop())).await?;
        let stalls = totals.iter().map(|totals| totals.stalled_seconds).max().unwrap_or(0);
        let measured = with_failures([(Metric::Stalls, stalls as f64)].into(), &totals);
        Ok(Measurement { series: format!("{series}\n\n"), ..measured })
    }

    /// Loads an empty cluster in equal steps of a million records at most.
    async fn loading(&self) -> Result<Measurement> {
        let records = self.keys.count;
        let steps = records.div_ceil(1_000_000).max(2);
        let mib = |field| maximum(&self.server.store_memory_kib(field)) / 1024.0;
        let mut series = table("records,rate/s,resident MiB,peak MiB");
        let started = Instant::now();
        let mut rates = Vec::new();
        for step in 0..steps {
            let from = records * step / steps;
            let to = records * (step + 1) / steps;
            let began = Instant::now();
            self.keys.fill(&*self.drivers[0], from..to, self.scenario.clients).await?;
            let rate = (to - from) as f64 / began.elapsed().as_secs_f64();
            note(&format!("{to} records loaded: {rate:.0}/s"));
            series.add_row([
                to.to_string(),
                short(rate),
                short(mib(crate::server::RESIDENT)),
                short(mib(crate::server::PEAK)),
            ]);
            rates.push(rate);
        }
        let figures = [
            (Metric::Rate, records as f64 / started.elapsed().as_secs_f64()),
            (Metric::Linearity, rates[rates.len() - 1] / rates[0]),
            (Metric::BudgetUse, mib(crate::server::PEAK) / f64::from(self.args.memory_mib)),
        ];
        Ok(Measurement { series: format!("{series}\n\n"), ..Measurement::of(figures) })
    }
}

fn with_failures(figures: Figures, loads: &[Totals]) -> Measurement {
    let mut measured = Measurement::of(figures);
    for totals in loads.iter().filter(|totals| totals.failures > 0) {
        measured.failures += totals.failures;
        measured.last_failure.clone_from(&totals.last_failure);
    }
    measured
}

fn follower_store(region: &Region, leader: Option<Peer>) -> Result<u64> {
    let follower = region.peers.iter().find(|peer| Some(peer.id) != leader.map(|peer| peer.id));
    follower.map(|peer| peer.store_id).ok_or_else(|| failed("a region has no follower"))
}
