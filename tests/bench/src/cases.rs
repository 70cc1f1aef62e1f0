//! The table of cases: which scenarios are compared, and which results are good enough.

use crate::aged_workload::Workload;
use crate::args::Args;
use crate::driver::Listing;
use crate::error::{Error, Result, note};
use crate::scenario::{Metric, Metric::*, Procedure::*, Scenario, System, System::*, ValueTask};
use crate::workload::Op::*;

/// One row of the report. A case has one or more.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Goal {
    pub(crate) case: &'static str,
    pub(crate) title: &'static str,
    pub(crate) metric: Metric,
    pub(crate) flotilla: Scenario,
    /// The scenario to compare with. Without one, the levels apply to Flotilla's figure itself.
    pub(crate) reference: Option<Scenario>,
    /// The levels *must*, *target* and *stretch*. They ascend if a higher result is better.
    pub(crate) levels: [f64; 3],
}

const fn goal(
    case: &'static str,
    title: &'static str,
    metric: Metric,
    flotilla: Scenario,
    reference: Option<Scenario>,
    levels: [f64; 3],
) -> Goal {
    Goal { case, title, metric, flotilla, reference, levels }
}

const PUT: Scenario = Stream.under(Put, 256);
const GET: Scenario = Stream.under(Get, 256);
const SCAN: Scenario = Unary.under(Scan, 64);
const ETCD_KILL: Scenario = Etcd.under(Put, 32).with(LeaderKill);
const SLOW_PUT: Scenario = SlowDiskRegions(1).under(Put, 32);
const IDLE: Scenario = Regions(10_000).under(Put, 0).with(Idle);
const QUIET: Scenario = FourStores.under(Put, 16);
const TXN: Scenario = OnePhase.under(Overwrite, 256);
const SPREAD_1: Scenario = AsyncCommit.under(PutInRegions, 1);
const SPREAD_64: Scenario = AsyncCommit.under(PutInRegions, 64);
const COUNT: Scenario = Pessimistic.under(Increment, 64);
const BANK: Scenario = OnePhase.under(ReadOrWritePair, 64);
const VERSIONS: Scenario = OnePhase.under(ScanVersions(20), 64);
const GC: Scenario = OnePhase.under(Overwrite, 64);
const DELIVERY: Scenario = OnePhase.under(Put, 1).with(Delivery);
const BACKLOG: Scenario = OnePhase.under(Put, 1).with(CatchUp);
const LARGE: Scenario = Flotilla.under(Get, 16).with(LongRun);
const GATEWAY_KILL: Scenario = ETCD_KILL.on(Gateways(2));
const LOAD: Scenario = Flotilla.under(Put, 8).with(Loading);
const INSERT: Scenario = Etcd.under(Put, 64).with(Values(ValueTask::Insert));
const UPDATE: Scenario = Etcd.under(Overwrite, 64).with(Values(ValueTask::Update));
const READ: Scenario = Etcd.under(Get, 64).with(Values(ValueTask::Get));
const PAGES: Scenario = Etcd.under(Scan, 64).with(Values(ValueTask::List(Listing::Pages)));
const KEYS_ONLY: Scenario = PAGES.with(Values(ValueTask::List(Listing::KeysOnly)));
const COUNT_ONLY: Scenario = PAGES.with(Values(ValueTask::List(Listing::CountOnly)));

/// Cases that run only if they are named.
const LONG_CASES: [&str; 6] = ["large", "load", "aged", "values", "etcd-values", "etcd-api-large"];

/// All goals but those of [`AGED`], in groups that share their servers and rounds.
#[rustfmt::skip]
pub(crate) const GROUPS: &[&[Goal]] = &[
    &[goal("put-stream", "put, 256 clients, stream / etcd",
           Rate, PUT, Some(PUT.on(Etcd)), [1.5, 2.5, 4.0]),
      goal("put-unary", "put, 256 clients, unary / etcd",
           Rate, PUT.on(Unary), Some(PUT.on(Etcd)), [1.0, 1.4, 2.0]),
      goal("put-latency", "put p50, 1 client / etcd",
           P50, Stream.under(Put, 1), Some(Etcd.under(Put, 1)), [0.9, 0.68, 0.6]),
      goal("put-p99", "put p99, 64 clients / etcd",
           P99, Stream.under(Put, 64), Some(Etcd.under(Put, 64)), [1.0, 0.35, 0.25]),
      goal("put-rocksdb", "put, 256 clients / RocksDB synced puts, 64 threads",
           Rate, PUT, Some(SyncedPuts.under(Put, 64)), [0.4, 0.75, 1.2]),
      goal("put-storage", "put, 256 clients / storage of 3 replicas, 64 per sync",
           Rate, PUT, Some(Replicated.under(Batch, 3)), [0.2, 0.38, 0.6]),
      goal("get-stream", "get, 256 clients, stream / etcd linearizable",
           Rate, GET, Some(GET.on(Etcd)), [1.5, 3.0, 5.0]),
      goal("get-unary", "get, 256 clients, unary / bare unary echo",
           Rate, GET.on(Unary), Some(GET.on(EchoUnary)), [0.6, 0.78, 0.88]),
      goal("get-echo", "get, 256 clients, stream / bare stream echo",
           Rate, GET, Some(GET.on(EchoStream)), [0.08, 0.25, 0.35]),
      goal("get-latency", "get p50, 1 client / etcd linearizable",
           P50, Stream.under(Get, 1), Some(Etcd.under(Get, 1)), [0.7, 0.45, 0.3]),
      goal("scan", "scan of 100, 64 clients / etcd bounded range",
           Rate, SCAN, Some(SCAN.on(Etcd)), [1.2, 2.0, 3.0]),
      goal("scan", "scan of 100, 64 clients / bare echo of 100 rows",
           Rate, SCAN, Some(SCAN.on(EchoUnary)), [0.3, 0.6, 0.7]),
      goal("put-plain", "put, 64 clients, plain unary at the scheduler / etcd",
           Rate, Plain.under(Put, 64), Some(Etcd.under(Put, 64)), [1.0, 1.5, 2.0]),
      goal("get-plain", "get, 64 clients, plain unary at the scheduler / etcd linearizable",
           Rate, Plain.under(Get, 64), Some(Etcd.under(Get, 64)), [1.0, 1.5, 2.0]),
      goal("put-slow-disk", "put, 256 clients, +2 ms per log sync / without",
           Rate, PUT.on(SlowDisk), Some(PUT), [0.5, 0.85, 0.95]),
      goal("tls", "put, 256 clients, stream, TLS / plaintext",
           Rate, PUT.on(Tls), Some(PUT), [0.8, 0.9, 0.95]),
      goal("tls", "get, 256 clients, stream, TLS / plaintext",
           Rate, GET.on(Tls), Some(GET), [0.8, 0.9, 0.95]),
      goal("log-syncs", "log syncs per put, 256 clients, per store",
           Syncs, PUT, None, [0.2, 0.05, 0.02]),
      goal("cpu", "CPU per put, 256 clients / etcd",
           Cpu, PUT, Some(PUT.on(Etcd)), [0.7, 0.35, 0.25]),
      goal("cpu", "CPU per get, 256 clients / etcd",
           Cpu, GET, Some(GET.on(Etcd)), [0.7, 0.35, 0.25])],

    &[goal("failover", "leader kill -9, longest write gap / etcd",
           Gap, ETCD_KILL.on(Failover(1)), Some(ETCD_KILL), [1.6, 0.3, 0.2])],

    &[goal("failover-many", "store with 100 leaders kill -9, last region back / etcd",
           Gap, Failover(100).under(Put, 100).with(StoreKill), Some(ETCD_KILL), [4.0, 0.3, 0.2]),
      goal("failover-many", "store with 1,000 leaders kill -9, last region back / etcd",
           Gap, Failover(1_000).under(Put, 1_000).with(StoreKill), Some(ETCD_KILL), [4.0, 0.3, 0.2])],

    &[goal("many-regions", "put, 256 clients, 10 regions / 1",
           Rate, PUT.on(Regions(10)), Some(PUT.on(Regions(1))), [0.8, 0.95, 1.1])],

    &[goal("many-regions", "put, 256 clients, 100 regions / 1",
           Rate, PUT.on(Regions(100)), Some(PUT.on(Regions(1))), [0.7, 0.8, 1.0])],

    &[goal("many-regions", "put, 256 clients, 1,000 regions / 1",
           Rate, PUT.on(Regions(1_000)), Some(PUT.on(Regions(1))), [0.6, 0.8, 0.9])],

    &[goal("many-regions", "put, 256 clients, 10,000 regions / 1",
           Rate, PUT.on(Regions(10_000)), Some(PUT.on(Regions(1))), [0.5, 0.7, 0.85])],

    &[goal("idle-memory", "memory per idle replica, KiB (resident, beside 1 region)",
           Resident, IDLE, Some(IDLE.on(Regions(1))), [40.0, 15.0, 6.0]),
      goal("idle-cpu", "idle cores, 10,000 regions, all processes",
           Cores, IDLE, None, [0.6, 0.1, 0.03]),
      goal("idle-store-down", "idle cores, 10,000 regions, one store down",
           Cores, IDLE.with(IdleStoreDown), None, [1.0, 0.3, 0.1])],

    &[goal("many-regions-slow-disk", "put, 32 clients, log syncs 2 ms slower, 10 regions / 1",
           Rate, SLOW_PUT.on(SlowDiskRegions(10)), Some(SLOW_PUT), [0.7, 0.8, 0.95])],

    &[goal("many-regions-slow-disk", "put, 32 clients, log syncs 2 ms slower, 100 regions / 1",
           Rate, SLOW_PUT.on(SlowDiskRegions(100)), Some(SLOW_PUT), [0.7, 0.8, 0.95])],

    &[goal("many-regions-slow-disk", "put, 32 clients, log syncs 2 ms slower, 1,000 regions / 1",
           Rate, SLOW_PUT.on(SlowDiskRegions(1_000)), Some(SLOW_PUT), [0.7, 0.8, 0.95])],

    &[goal("many-regions-slow-disk", "put, 32 clients, log syncs 2 ms slower, 10,000 regions / 1",
           Rate, SLOW_PUT.on(SlowDiskRegions(10_000)), Some(SLOW_PUT), [0.7, 0.8, 0.95])],

    &[goal("moving", "put p99 while 25 of 100 regions move / quiet",
           P99, QUIET.with(Moves), Some(QUIET), [3.0, 2.0, 1.3])],

    &[goal("transfer", "leader transfer, longest write gap of 20, ms",
           Gap, Regions(1).under(Put, 16).with(Transfers), None, [300.0, 100.0, 50.0])],

    &[goal("txn-put", "transaction of one key, one phase, 256 clients / etcd compare-and-put",
           Rate, TXN, Some(TXN.on(Etcd)), [0.4, 0.8, 1.3]),
      goal("txn-put", "the same in two phases / etcd compare-and-put",
           Rate, TXN.on(TwoPhase), Some(TXN.on(Etcd)), [0.4, 0.8, 1.3]),
      goal("txn-put", "CPU per transaction of one key, one phase / etcd compare-and-put",
           Cpu, TXN, Some(TXN.on(Etcd)), [1.5, 0.8, 0.5]),
      goal("txn-put", "log syncs per transaction of one key, one phase, per store",
           Syncs, TXN, None, [0.2, 0.05, 0.02]),
      goal("txn-get", "snapshot read at a fresh timestamp, 256 clients / raw get",
           Rate, GET.on(OnePhase), Some(GET.on(Raw)), [0.3, 0.6, 0.75]),
      goal("txn-get", "snapshot read at a fresh timestamp, 256 clients / etcd linearizable",
           Rate, GET.on(OnePhase), Some(GET.on(Etcd)), [0.7, 1.5, 3.0]),
      goal("txn-regions", "4 keys in 4 regions, p50 of 1 client, async commit / two phases",
           P50, SPREAD_1, Some(SPREAD_1.on(TwoPhase)), [1.0, 0.8, 0.65]),
      goal("txn-regions", "4 keys in 4 regions, 64 clients, async commit / two phases",
           Rate, SPREAD_64, Some(SPREAD_64.on(TwoPhase)), [0.8, 1.0, 1.2]),
      goal("txn-counters", "8 counters, 64 clients, locked as they are read / etcd compare-and-put",
           Rate, COUNT, Some(COUNT.on(Etcd)), [0.5, 1.0, 2.0]),
      goal("txn-bank", "2 keys read, 3 of 10 times written, 64 clients / etcd",
           Rate, BANK, Some(BANK.on(Etcd)), [0.5, 1.0, 2.0]),
      goal("txn-bank", "the same locked as they are read / etcd",
           Rate, BANK.on(Pessimistic), Some(BANK.on(Etcd)), [0.4, 0.8, 1.5]),
      goal("txn-scan", "scan of 100, 64 clients, 20 versions of each key / 1",
           Rate, VERSIONS, Some(OnePhase.under(ScanVersions(1), 64)), [0.3, 0.5, 0.8])],

    &[goal("txn-gc", "transaction of one key, 64 clients, versions live 1 s / a day",
           Rate, GC.with(VersionLife(1)), Some(GC.with(VersionLife(86_400))), [0.5, 0.8, 0.95])],

    &[goal("watch", "write to delivery p50, 1 watcher / etcd",
           P50, DELIVERY, Some(DELIVERY.on(Etcd)), [4.0, 2.0, 1.0]),
      goal("watch", "write to delivery p99, 1 watcher / etcd",
           P99, DELIVERY, Some(DELIVERY.on(Etcd)), [4.0, 2.0, 1.0])],

    &[goal("watch", "transaction of one key, 256 clients, 10 watchers of all keys / none",
           Rate, TXN.with(Watched(10)), Some(TXN), [0.6, 0.85, 0.95])],

    &[goal("watch", "cores that 1,000 idle watchers add, servers and client",
           Cores, OnePhase.under(Put, 1_000).with(IdleWatches), None, [0.1, 0.02, 0.005])],

    &[goal("watch", "catching up with a million changes / a scan of them",
           Rate, BACKLOG, Some(BACKLOG.with(FullScan)), [0.25, 0.5, 1.0])],

    &[goal("etcd-api", "etcd's API, put, 256 clients / etcd",
           Rate, PUT.on(Gateways(1)), Some(PUT.on(Etcd)), [0.5, 1.0, 2.0]),
      goal("etcd-api", "the same through two gateways / etcd",
           Rate, PUT.on(Gateways(2)), Some(PUT.on(Etcd)), [0.4, 0.7, 1.0]),
      goal("etcd-api", "etcd's API, linearizable get, 256 clients / etcd",
           Rate, GET.on(Gateways(1)), Some(GET.on(Etcd)), [0.5, 1.0, 2.0]),
      goal("etcd-api", "etcd's API, put p50, 1 client / etcd",
           P50, Gateways(1).under(Put, 1), Some(Etcd.under(Put, 1)), [4.0, 2.5, 1.5])],

    &[goal("etcd-api", "etcd's API, store kill -9, longest write gap / etcd",
           Gap, GATEWAY_KILL, Some(ETCD_KILL), [3.0, 1.5, 0.5]),
      goal("etcd-api", "etcd's API, gateway kill -9, longest write gap / etcd",
           Gap, GATEWAY_KILL.with(GatewayKill), Some(ETCD_KILL), [3.0, 1.5, 0.5])],

    &[goal("etcd-api-large", "etcd's API, get of 4 KiB, 256 clients, on --etcd-gb / etcd",
           Rate, GET.on(GatewayLarge), Some(GET.on(EtcdLarge)), [0.5, 1.0, 1.5]),
      goal("etcd-api-large", "etcd's API, put of 4 KiB, 256 clients, on --etcd-gb / etcd",
           Rate, PUT.on(GatewayLarge), Some(PUT.on(EtcdLarge)), [0.5, 1.0, 1.5])],

    &[goal("values", "raw insert / etcd",
           Rate, INSERT.on(Defaults), Some(INSERT), [1.0, 1.8, 2.5]),
      goal("values", "its bytes to a device for each byte / etcd",
           Written, INSERT.on(Defaults), Some(INSERT), [1.5, 1.0, 0.7]),
      goal("values", "transactional insert / etcd",
           Rate, INSERT.on(DefaultsTxn), Some(INSERT), [1.0, 1.5, 2.0]),
      goal("values", "its bytes to a device for each byte / etcd",
           Written, INSERT.on(DefaultsTxn), Some(INSERT), [1.5, 1.0, 0.7])],

    &[goal("etcd-values", "etcd's API, create by comparison / etcd",
           Rate, INSERT.on(Gateways(1)), Some(INSERT), [0.5, 1.2, 2.0]),
      goal("etcd-values", "etcd's API, get and update by comparison / etcd",
           Rate, UPDATE.on(Gateways(1)), Some(UPDATE), [0.5, 1.2, 2.0]),
      goal("etcd-values", "its bytes to a device for each byte / etcd",
           Written, UPDATE.on(Gateways(1)), Some(UPDATE), [4.0, 2.0, 1.0]),
      goal("etcd-values", "etcd's API, get / etcd",
           Rate, READ.on(Gateways(1)), Some(READ), [1.0, 1.5, 2.0]),
      goal("etcd-values", "etcd's API, keys listed in pages of 500 / etcd",
           Rate, PAGES.on(Gateways(1)), Some(PAGES), [0.5, 1.0, 2.0]),
      goal("etcd-values", "etcd's API, keys listed without values / etcd",
           Rate, KEYS_ONLY.on(Gateways(1)), Some(KEYS_ONLY), [0.2, 0.5, 1.0]),
      goal("etcd-values", "etcd's API, keys counted / etcd",
           Rate, COUNT_ONLY.on(Gateways(1)), Some(COUNT_ONLY), [0.2, 0.5, 1.0])],

    &[goal("large", "ten times the memory budget, seconds without progress (beside RocksDB)",
           Stalls, LARGE, Some(LARGE.on(RocksDb)), [0.0, 0.0, 0.0])],

    &[goal("load", "records loaded per second",
           Rate, LOAD, None, [40_000.0, 60_000.0, 80_000.0]),
      goal("load", "load rate, last step / first",
           Linearity, LOAD, None, [0.6, 0.8, 0.95]),
      goal("load", "peak resident memory of a store / its budget",
           BudgetUse, LOAD, None, [3.0, 1.0, 0.9])],
];

/// The parts of the case `aged`.
const AGED: [(&str, System, Workload); 10] = [
    ("aged-queue", OneStore, Workload::Queue),
    ("aged-queue-txn", OneStoreTxn, Workload::Queue),
    ("aged-queue-range", OneStore, Workload::QueueByRange),
    ("aged-table", OneStore, Workload::Table),
    ("aged-table-txn", OneStoreTxn, Workload::Table),
    ("aged-cache", OneStore, Workload::Cache),
    ("aged-hot", OneStore, Workload::Hot),
    ("aged-hot-txn", OneStoreTxn, Workload::Hot),
    ("aged-tiny", OneStore, Workload::Tiny),
    ("aged-tiny-txn", OneStoreTxn, Workload::Tiny),
];

fn aged_goals((case, system, workload): (&'static str, System, Workload)) -> [Goal; 4] {
    let ours = system.under(Batch, 4).with(Aging(workload));
    let targets = [
        ("rate, last tenth / first", Linearity, [0.8, 0.8, 0.95]),
        ("p99 of a bystander, later / first tenth", Bystander, [2.0, 2.0, 1.2]),
        ("peak resident memory / budget", BudgetUse, [1.0, 1.0, 0.9]),
        ("disk / (1.5 × live data + 64 MiB)", DiskUse, [1.0, 1.0, 0.5]),
    ];
    let etcd = Some(ours.on(OneEtcd));
    targets.map(|(title, metric, levels)| goal(case, title, metric, ours, etcd, levels))
}

/// The goals to measure, in groups that are not empty.
pub(crate) fn select(args: &Args) -> Result<Vec<Vec<Goal>>> {
    let aged = AGED.map(aged_goals);
    let groups = [GROUPS, &[aged.as_flattened()]].concat();
    let mut known: Vec<&str> = groups.concat().iter().map(|goal| goal.case).collect();
    known.push("aged");
    known.dedup();
    if let Some(name) = args.cases.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(Error::UnknownCase { name: name.clone(), known: known.join(" ") });
    }
    if args.against.is_some() {
        args.cases.iter().try_for_each(|name| check_pairable(name))?;
    }
    let is_selected = |goal: &Goal| {
        let whole = if goal.flotilla.ages() { "aged" } else { goal.case };
        let is_named = args.cases.iter().any(|name| name == goal.case || name == whole);
        let is_default = args.cases.is_empty() && !LONG_CASES.contains(&whole);
        let excluded_by = excluding_flag(goal, args);
        if let Some(flag) = excluded_by.filter(|_| is_named) {
            note(&format!("left out because of {flag}: {} ({})", goal.case, goal.title));
        }
        (is_named || is_default) && excluded_by.is_none()
    };
    let groups = groups.iter().map(|goals| goals.iter().copied().filter(is_selected).collect());
    Ok(groups.filter(|goals: &Vec<Goal>| !goals.is_empty()).collect())
}

/// Fails for a case whose results say nothing as a ratio of two builds.
fn check_pairable(case: &str) -> Result {
    let reason = match case {
        "large" => "its result is the time without progress, which should be zero in both builds",
        _ if case.starts_with("aged") => "its results compare a store with itself and with limits",
        _ => return Ok(()),
    };
    Err(Error::Usage(format!(
        "--against cannot compare the case {case}: {reason}; run it with each binary instead"
    )))
}

fn excluding_flag(goal: &Goal, args: &Args) -> Option<&'static str> {
    let scenario = goal.flotilla;
    let is_basic = matches!(scenario.system, Stream | Unary | Plain | SlowDisk | Tls);
    // The references of the gateways are those of the basic cases.
    let has_own_reference = !matches!(scenario.system, Gateways(_))
        && matches!(scenario.procedure, LeaderKill | LongRun | Aging(_));
    if args.reference_only && !is_basic && !has_own_reference {
        Some("--reference-only")
    } else {
        (scenario.system.regions() > Some(args.max_regions)).then_some("--max-regions")
    }
}

/// The scenarios of these goals, each once and next to its reference.
pub(crate) fn scenarios(goals: &[Goal]) -> Vec<Scenario> {
    let mut seen = std::collections::BTreeSet::new();
    let all = goals.iter().flat_map(|goal| [Some(goal.flotilla), goal.reference]).flatten();
    all.filter(|scenario| seen.insert(*scenario)).collect()
}
