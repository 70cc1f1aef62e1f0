//! The performance goals: which measurements are compared, and which results are good enough.
//!
//! A *scenario* is one system under one load, measured once per round. A *goal* is the ratio of two
//! scenarios of the same round, or a figure of one scenario. Ratios within a round are
//! reproducible; absolute figures differ between machines and over time. Each goal has three
//! levels: *must* (the minimum), *target*, and *stretch*.

use super::load::{Measurement, Op};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum System {
    /// Flotilla, all requests on one stream.
    Stream,
    /// Flotilla, one gRPC call per request.
    Unary,
    /// Flotilla with [`SLOW_SYNC_MS`] added to every sync of the log, all requests on one stream.
    SlowDisk,
    /// Flotilla with TLS on all connections, all requests on one stream.
    Tls,
    /// An etcd cluster of three members.
    Etcd,
    /// The echo service, one gRPC call per request.
    EchoUnary,
    /// The echo service, all requests on one stream.
    EchoStream,
    /// RocksDB alone: 64 threads, every put is synced.
    SyncedPuts,
    /// RocksDB alone: log and data of three replicas, 64 entries per sync.
    Replicated,
}

/// Milliseconds added to every log sync for [`System::SlowDisk`].
pub(super) const SLOW_SYNC_MS: u64 = 2;

impl System {
    pub(super) fn is_flotilla(self) -> bool {
        matches!(self, Self::Stream | Self::Unary | Self::SlowDisk | Self::Tls)
    }
}

/// One system under one load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scenario {
    pub(super) system: System,
    pub(super) op: Op,
    /// Number of clients.
    pub(super) clients: usize,
}

/// The compared figure of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Metric {
    /// Requests per second.
    Rate,
    /// Median latency.
    P50,
    /// 99th percentile of the latency.
    P99,
    /// Processor time per request.
    Cpu,
    /// Log syncs per put.
    Syncs,
}

impl Metric {
    /// The figure, if it was measured.
    pub(super) fn of(self, measurement: &Measurement) -> Option<f64> {
        match self {
            Self::Rate => Some(measurement.rate),
            Self::P50 => Some(measurement.p50_us),
            Self::P99 => Some(measurement.p99_us),
            Self::Cpu => measurement.cpu_us,
            Self::Syncs => measurement.syncs,
        }
    }

    pub(super) fn unit(self) -> &'static str {
        match self {
            Self::Rate => "/s",
            Self::P50 | Self::P99 | Self::Cpu => "µs",
            Self::Syncs => "",
        }
    }
}

/// A goal. `S` is the type of its scenarios.
#[derive(Clone, Copy, Debug)]
pub(super) struct Goal<S = Scenario> {
    /// Its name for `--cases`.
    pub(super) case: &'static str,
    pub(super) title: &'static str,
    pub(super) metric: Metric,
    pub(super) flotilla: S,
    /// The other side of the ratio. `None`: the goal is the figure of `flotilla` itself.
    pub(super) reference: Option<S>,
    pub(super) levels: Levels,
}

/// The three levels of a goal, ascending if more is better, descending if less is better.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Levels {
    pub(super) must: f64,
    pub(super) target: f64,
    pub(super) stretch: f64,
}

/// The level that a figure reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// Below `must` by more than the tolerance of `--check`.
    Fails,
    /// Below `must`, but within the tolerance.
    Below,
    Must,
    Target,
    Stretch,
}

impl Levels {
    /// Tolerance of `--check`, because of differences between machines and other processes.
    const TOLERANCE: f64 = 0.7;

    pub(super) const fn new(must: f64, target: f64, stretch: f64) -> Self {
        Self { must, target, stretch }
    }

    pub(super) fn less_is_better(self) -> bool {
        self.stretch < self.must
    }

    /// The level of a figure. Counts are exact, so there is no tolerance for them.
    pub(super) fn judge(self, figure: f64, is_count: bool) -> Verdict {
        let reaches = |level: f64| {
            if self.less_is_better() { figure <= level } else { figure >= level }
        };
        let tolerance = if is_count { 1.0 } else { Self::TOLERANCE };
        let floor =
            if self.less_is_better() { self.must / tolerance } else { self.must * tolerance };
        match () {
            () if reaches(self.stretch) => Verdict::Stretch,
            () if reaches(self.target) => Verdict::Target,
            () if reaches(self.must) => Verdict::Must,
            () if reaches(floor) => Verdict::Below,
            () => Verdict::Fails,
        }
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Fails => "FAILS",
            Self::Below => "below must",
            Self::Must => "must",
            Self::Target => "target",
            Self::Stretch => "stretch",
        })
    }
}

const fn scenario(system: System, op: Op, clients: usize) -> Scenario {
    Scenario { system, op, clients }
}

const PUT: Scenario = scenario(System::Stream, Op::Put, 256);
const ETCD_PUT: Scenario = scenario(System::Etcd, Op::Put, 256);
const GET: Scenario = scenario(System::Stream, Op::Get, 256);
const ETCD_GET: Scenario = scenario(System::Etcd, Op::Get, 256);
const SCAN: Scenario = scenario(System::Unary, Op::Scan, 64);

pub(super) const fn goal<S: Copy>(
    case: &'static str,
    title: &'static str,
    (metric, flotilla, reference): (Metric, S, Option<S>),
    levels: Levels,
) -> Goal<S> {
    Goal { case, title, metric, flotilla, reference, levels }
}

/// The goals that compare scenarios. The leader kill (`g14`) is separate.
pub(super) const GOALS: [Goal; 18] = [
    goal(
        "g1",
        "put, 256 clients, stream / etcd",
        (Metric::Rate, PUT, Some(ETCD_PUT)),
        Levels::new(1.5, 2.5, 4.0),
    ),
    goal(
        "g2",
        "put, 256 clients, unary / etcd",
        (Metric::Rate, scenario(System::Unary, Op::Put, 256), Some(ETCD_PUT)),
        Levels::new(1.0, 1.4, 2.0),
    ),
    goal(
        "g3",
        "put p50, 1 client / etcd",
        (
            Metric::P50,
            scenario(System::Stream, Op::Put, 1),
            Some(scenario(System::Etcd, Op::Put, 1)),
        ),
        Levels::new(0.9, 0.6, 0.45),
    ),
    goal(
        "g4",
        "put p99, 64 clients / etcd",
        (
            Metric::P99,
            scenario(System::Stream, Op::Put, 64),
            Some(scenario(System::Etcd, Op::Put, 64)),
        ),
        Levels::new(1.0, 0.5, 0.3),
    ),
    goal(
        "g5",
        "put, 256 clients / RocksDB synced puts, 64 threads",
        (Metric::Rate, PUT, Some(scenario(System::SyncedPuts, Op::Put, 64))),
        Levels::new(0.4, 0.75, 1.2),
    ),
    goal(
        "g6",
        "put, 256 clients / storage of 3 replicas, 64 per sync",
        (Metric::Rate, PUT, Some(scenario(System::Replicated, Op::Put, 64))),
        Levels::new(0.2, 0.38, 0.6),
    ),
    goal(
        "g7",
        "get, 256 clients, stream / etcd linearizable",
        (Metric::Rate, GET, Some(ETCD_GET)),
        Levels::new(1.5, 3.0, 5.0),
    ),
    goal(
        "g8",
        "get, 256 clients, unary / bare unary echo",
        (
            Metric::Rate,
            scenario(System::Unary, Op::Get, 256),
            Some(scenario(System::EchoUnary, Op::Get, 256)),
        ),
        Levels::new(0.6, 0.75, 0.85),
    ),
    goal(
        "g9",
        "get, 256 clients, stream / bare stream echo",
        (Metric::Rate, GET, Some(scenario(System::EchoStream, Op::Get, 256))),
        Levels::new(0.08, 0.15, 0.25),
    ),
    goal(
        "g10",
        "get p50, 1 client / etcd linearizable",
        (
            Metric::P50,
            scenario(System::Stream, Op::Get, 1),
            Some(scenario(System::Etcd, Op::Get, 1)),
        ),
        Levels::new(0.7, 0.45, 0.3),
    ),
    goal(
        "g11",
        "scan of 100, 64 clients / etcd bounded range",
        (Metric::Rate, SCAN, Some(scenario(System::Etcd, Op::Scan, 64))),
        Levels::new(1.2, 2.0, 3.0),
    ),
    goal(
        "g11",
        "scan of 100, 64 clients / bare echo of 100 rows",
        (Metric::Rate, SCAN, Some(scenario(System::EchoUnary, Op::Scan, 64))),
        Levels::new(0.3, 0.5, 0.7),
    ),
    goal(
        "g12",
        "put, 256 clients, +2 ms per log sync / without",
        (Metric::Rate, scenario(System::SlowDisk, Op::Put, 256), Some(PUT)),
        Levels::new(0.5, 0.8, 0.95),
    ),
    goal(
        "tls",
        "put, 256 clients, stream, TLS / plaintext",
        (Metric::Rate, scenario(System::Tls, Op::Put, 256), Some(PUT)),
        Levels::new(0.8, 0.9, 0.95),
    ),
    goal(
        "tls",
        "get, 256 clients, stream, TLS / plaintext",
        (Metric::Rate, scenario(System::Tls, Op::Get, 256), Some(GET)),
        Levels::new(0.8, 0.9, 0.95),
    ),
    goal(
        "g19",
        "log syncs per put, 256 clients, per store",
        (Metric::Syncs, PUT, None),
        Levels::new(0.2, 0.05, 0.02),
    ),
    goal(
        "g20",
        "CPU per put, 256 clients / etcd",
        (Metric::Cpu, PUT, Some(ETCD_PUT)),
        Levels::new(0.7, 0.35, 0.25),
    ),
    goal(
        "g20",
        "CPU per get, 256 clients / etcd",
        (Metric::Cpu, GET, Some(ETCD_GET)),
        Levels::new(0.7, 0.35, 0.25),
    ),
];

/// The leader kill: the longest time without a successful write, as a ratio of medians.
pub(super) const LEADER_KILL: (&str, Levels) = ("g14", Levels::new(1.6, 1.1, 0.8));

/// The scenarios of these goals, without duplicates. Each is next to its reference, so that both
/// are measured at about the same time.
pub(super) fn scenarios<S: Copy + PartialEq>(goals: &[Goal<S>]) -> Vec<S> {
    let mut scenarios = Vec::new();
    for goal in goals {
        for scenario in [Some(goal.flotilla), goal.reference].into_iter().flatten() {
            if !scenarios.contains(&scenario) {
                scenarios.push(scenario);
            }
        }
    }
    scenarios
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_ascending_or_descending() {
        for Goal { title, levels, .. } in GOALS {
            let Levels { must, target, stretch } = levels;
            let ordered = must < target && target < stretch || must > target && target > stretch;
            assert!(ordered, "{title}");
        }
    }

    #[test]
    fn figures_are_judged_in_both_directions() {
        let more = Levels::new(1.5, 2.5, 4.0);
        let verdicts = [0.9, 1.2, 1.5, 2.5, 5.0].map(|figure| more.judge(figure, false));
        let all =
            [Verdict::Fails, Verdict::Below, Verdict::Must, Verdict::Target, Verdict::Stretch];
        assert_eq!(verdicts, all);
        let less = Levels::new(0.7, 0.35, 0.25);
        let verdicts = [1.1, 0.9, 0.7, 0.3, 0.1].map(|figure| less.judge(figure, false));
        assert_eq!(verdicts, all);
        assert_eq!(less.judge(0.71, true), Verdict::Fails, "no tolerance for a count");
    }

    #[test]
    fn every_scenario_is_measured_once_per_round() {
        let all = scenarios(&GOALS);
        let mut unique = all.clone();
        unique.sort();
        unique.dedup();
        assert_eq!(all.len(), unique.len());
        assert!(all.iter().any(|scenario| scenario.system == System::Etcd));
    }
}
