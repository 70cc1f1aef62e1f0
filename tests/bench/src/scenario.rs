//! What is measured: systems, procedures and their figures.

use std::collections::BTreeMap;
use std::time::Duration;

use client::TxnOptions;

use crate::aged_workload::Workload;
use crate::args::Args;
use crate::driver::Listing;
use crate::workload::Op;

/// How long both systems keep overwritten versions under [`Procedure::Aging`].
pub(crate) const VERSION_LIFE: Duration = Duration::from_secs(2);

/// Servers, and how clients talk to them. Unless noted: three nodes and the client library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum System {
    Stream,
    /// One gRPC call per request.
    Unary,
    /// One gRPC call per request, without a region context, to the scheduler's address.
    Plain,
    /// Every log sync takes 2 ms longer.
    SlowDisk,
    Tls,
    Etcd,
    EchoUnary,
    EchoStream,
    /// RocksDB alone; every put is synced.
    SyncedPuts,
    /// RocksDB alone: the synced logs and the data of three replicas.
    Replicated,
    /// The keys are distributed over this number of regions.
    Regions(u64),
    SlowDiskRegions(u64),
    /// This number of regions, with the heartbeat interval and election timeout of etcd.
    Failover(u64),
    /// 100 regions on four nodes.
    FourStores,
    /// Optimistic transactions on 16 regions; a commit within one region has a single phase.
    OnePhase,
    AsyncCommit,
    TwoPhase,
    Pessimistic,
    /// Raw data in the cluster of the transactions.
    Raw,
    /// All settings have their defaults, and regions split by themselves.
    Defaults,
    DefaultsTxn,
    /// Stores with the budget of `--memory-mib`; regions split by themselves.
    Flotilla,
    /// RocksDB alone with the budget of `--memory-mib`.
    RocksDb,
    /// One store with the budget of `--memory-mib`.
    OneStore,
    OneStoreTxn,
    /// One member of etcd that compacts its history.
    OneEtcd,
    /// This number of gateways, under etcd's client. Its connections are spread over them.
    Gateways(usize),
    /// One gateway with `--etcd-gb` of values of 4 KiB.
    GatewayLarge,
    /// etcd with the same values.
    EtcdLarge,
}

impl System {
    /// The system whose servers this one shares.
    pub(crate) fn host(self) -> Self {
        match self {
            Self::Unary | Self::Plain => Self::Stream,
            Self::EchoUnary => Self::EchoStream,
            Self::AsyncCommit | Self::TwoPhase | Self::Pessimistic | Self::Raw => Self::OnePhase,
            Self::OneStoreTxn => Self::OneStore,
            other => other,
        }
    }

    /// The number of regions, if the benchmark and not the scheduler decides it.
    pub(crate) fn regions(self) -> Option<u64> {
        match self.host() {
            Self::Regions(count) | Self::SlowDiskRegions(count) | Self::Failover(count) => {
                Some(count)
            }
            Self::FourStores => Some(100),
            Self::OnePhase => Some(16),
            _ => None,
        }
    }

    pub(crate) fn txn_options(self) -> Option<TxnOptions> {
        match self {
            Self::OnePhase | Self::OneStoreTxn | Self::DefaultsTxn => {
                Some(TxnOptions::snapshot_isolation())
            }
            Self::AsyncCommit => {
                Some(TxnOptions { one_pc: false, ..TxnOptions::snapshot_isolation() })
            }
            Self::TwoPhase => Some(TxnOptions::snapshot_isolation().two_phase()),
            Self::Pessimistic => Some(TxnOptions::pessimistic()),
            _ => None,
        }
    }

    pub(crate) fn is_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::OneEtcd | Self::EtcdLarge)
    }

    /// The number of processes that serve etcd's API from a Flotilla cluster.
    pub(crate) fn gateways(self) -> Option<usize> {
        match self {
            Self::Gateways(count) => Some(count),
            Self::GatewayLarge => Some(1),
            _ => None,
        }
    }

    pub(crate) fn is_rocksdb(self) -> bool {
        matches!(self, Self::SyncedPuts | Self::Replicated | Self::RocksDb)
    }

    pub(crate) const fn under(self, op: Op, clients: usize) -> Scenario {
        Scenario { system: self, op, clients, procedure: Procedure::Steady }
    }
}

/// What happens during a measurement; see [`crate::procedure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Procedure {
    Steady,
    /// Steady load while overwritten versions are kept for this number of seconds.
    VersionLife(u64),
    LeaderKill,
    /// Like a killed leader, with the gateway that gets all requests.
    GatewayKill,
    StoreKill,
    Moves,
    Transfers,
    Idle,
    IdleStoreDown,
    LongRun,
    Loading,
    Aging(Workload),
    /// The time from a write to its delivery by a watch.
    Delivery,
    IdleWatches,
    /// Steady load under this number of watches of all keys.
    Watched(usize),
    CatchUp,
    FullScan,
    Values(ValueTask),
}

/// What is done once for each key; see [`crate::values`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ValueTask {
    Insert,
    /// A get, and a write on the condition that the key has not changed since.
    Update,
    Get,
    List(Listing),
}

/// One system under one load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scenario {
    pub(crate) system: System,
    pub(crate) op: Op,
    pub(crate) clients: usize,
    pub(crate) procedure: Procedure,
}

impl Scenario {
    pub(crate) const fn on(self, system: System) -> Self {
        Self { system, ..self }
    }

    pub(crate) const fn with(self, procedure: Procedure) -> Self {
        Self { procedure, ..self }
    }

    pub(crate) fn kills(self) -> bool {
        matches!(
            self.procedure,
            Procedure::LeaderKill | Procedure::GatewayKill | Procedure::StoreKill
        )
    }

    pub(crate) fn ages(self) -> bool {
        matches!(self.procedure, Procedure::Aging(_))
    }

    /// Whether its servers run for one measurement only: they lose a process, or their compactions
    /// would slow the next system down.
    pub(crate) fn needs_own_servers(self) -> bool {
        self.kills()
            || self.ages()
            || matches!(self.procedure, Procedure::Values(_))
            || self.system.is_rocksdb()
            || self.system == System::Flotilla
    }

    pub(crate) fn rounds(self, args: &Args) -> u32 {
        match (self.procedure, self.system) {
            (Procedure::LeaderKill | Procedure::GatewayKill, _) => args.kills,
            (Procedure::StoreKill, _) => args.kills.min(3),
            (Procedure::Steady, System::Regions(_) | System::SlowDiskRegions(_))
            | (Procedure::Moves, _) => args.rounds.min(3),
            (Procedure::Steady | Procedure::VersionLife(_), _)
            | (Procedure::Delivery | Procedure::Watched(_), _) => args.rounds,
            (Procedure::CatchUp | Procedure::FullScan | Procedure::Values(_), _) => {
                args.rounds.min(3)
            }
            _ => 1,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    /// Successful requests per second.
    Rate,
    /// Percentiles of the latency, in µs.
    P50,
    P99,
    P999,
    /// Processor time per request in µs, of servers and clients.
    Cpu,
    /// Processor time per request in µs, of the servers alone.
    ServerCpu,
    /// Task switches of the servers per request.
    Switches,
    /// Log syncs per request, on the store with the most.
    Syncs,
    /// Longest time without a successful request, in ms.
    Gap,
    MedianGap,
    /// Times that requests had to wait for a leader.
    Interruptions,
    /// Whole seconds without a successful request.
    Stalls,
    Cores,
    /// Cores used by processes that do not belong to the benchmark.
    OtherCores,
    /// Resident memory of the median store, in KiB.
    Resident,
    /// Peak resident memory of the largest store, divided by its budget.
    BudgetUse,
    /// Rate of the last step of a load, divided by that of the first.
    Linearity,
    /// The p99 of reads of an unrelated key beside aged data, divided by that beside fresh data.
    Bystander,
    /// Disk space in use, divided by what the live data justify.
    DiskUse,
    /// Bytes that one replica writes to its device, for each byte of a value.
    Written,
}

impl Metric {
    pub(crate) fn less_is_better(self) -> bool {
        !matches!(self, Self::Rate | Self::Linearity)
    }
}

pub(crate) type Figures = BTreeMap<Metric, f64>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Measurement {
    pub(crate) figures: Figures,
    pub(crate) failures: u64,
    pub(crate) last_failure: String,
    /// A table of figures over time, or empty.
    pub(crate) series: String,
    /// The row of this measurement in the table of the case `aged`, or nothing.
    pub(crate) aged_cells: Vec<String>,
    /// The parts of [`Metric::Written`], as text.
    pub(crate) write_causes: Option<String>,
}

impl Measurement {
    pub(crate) fn of(figures: impl Into<Figures>) -> Self {
        Self { figures: figures.into(), ..Self::default() }
    }

    pub(crate) fn get(&self, metric: Metric) -> Option<f64> {
        self.figures.get(&metric).copied()
    }
}
