//! Command line of the simulator.
//!
//! ```text
//! sim --seed N [--trace]          runs one seed; prints its report, with --trace a full timeline
//! sim --seeds N [--from K]        runs N seeds; repeats failed ones with a timeline
//! sim --seeds N --twice           runs each seed twice and compares the trace hashes
//! sim --scenario NAME|all …       runs a scenario instead of ordinary seeds
//! sim --search …                  stops at the first seed that fails, and prints one line
//! sim --search --profile NAME …   tries only the seeds of a profile; `all` is the default
//! sim --search --gateways …       runs only the gateways for etcd's API, which is much faster
//! sim --search --nodes …          runs only the nodes and their operator, which is much faster
//! sim --search --backups …        runs only the backup drills, of the seeds that have one
//! sim --search --guarded …        runs only the guarded commits, of the seeds that have them
//! ```
//!
//! The exit status is 0 if everything passed, 1 if something failed, and 2 for invalid arguments.
#![expect(clippy::disallowed_methods, reason = "measures the duration of runs")]

use simulator::backups::pairs::Pairs;
use simulator::config::{Profile, SimConfig};
use simulator::coverage::{Coverage, empty_cells, table};
use simulator::run::{
    explain_with, record_panic, run_backups, run_gateways, run_guarded, run_nodes,
};
use simulator::scenarios::{self, NOT_REACHED, Scenario};
use simulator::trace::Timeline;
use simulator::{Report, backups, explain, guarded, run, run_with};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// From this number of seeds on, every kind of fault must have coincided with every kind of change.
const COVERAGE_SEEDS_MIN: u64 = 500;
/// From this number on, every operation that rewrites history must have met every reader.
const PAIRS_SEEDS_MIN: u64 = 1000;
/// Number of failed seeds for which a timeline is printed.
const TIMELINES_MAX: usize = 3;

#[derive(Debug, Default)]
struct Args {
    seed: Option<u64>,
    seeds: Option<u64>,
    from: Option<u64>,
    twice: bool,
    trace: bool,
    search: bool,
    gateways: bool,
    backups: bool,
    nodes: bool,
    guarded: bool,
    profile: Option<Profile>,
    scenarios: Vec<&'static Scenario>,
    threads: Option<usize>,
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Args, String> {
    let mut args = Args::default();
    while let Some(argument) = arguments.next() {
        let mut number = || {
            let value = arguments.next().ok_or(format!("{argument} needs a number"))?;
            value.parse::<u64>().map_err(|_| format!("{argument}: `{value}` is not a number"))
        };
        match argument.as_str() {
            "--seed" => args.seed = Some(number()?),
            "--seeds" => args.seeds = Some(number()?),
            "--from" => args.from = Some(number()?),
            "--threads" => args.threads = Some(number()? as usize),
            "--twice" => args.twice = true,
            "--trace" => args.trace = true,
            "--search" => args.search = true,
            "--gateways" => args.gateways = true,
            "--backups" => args.backups = true,
            "--nodes" => args.nodes = true,
            "--guarded" => args.guarded = true,
            "--profile" => args.profile = parse_profile(&arguments.next().unwrap_or_default())?,
            "--scenario" => {
                args.scenarios = parse_scenarios(&arguments.next().unwrap_or_default())?
            }
            _ => return Err(format!("unknown argument `{argument}`")),
        }
    }
    if args.profile.is_some() && !(args.search && args.scenarios.is_empty()) {
        return Err("--profile needs --search, and no scenario".to_owned());
    }
    let is_part = args.gateways || args.backups || args.nodes || args.guarded;
    if is_part && !(args.search && args.scenarios.is_empty()) {
        let parts = "--gateways, --backups, --nodes and --guarded";
        return Err(format!("{parts} need --search, and no scenario"));
    }
    Ok(args)
}

fn parse_profile(name: &str) -> Result<Option<Profile>, String> {
    match Profile::ALL.into_iter().find(|profile| format!("{profile:?}") == name) {
        None if name != "all" => Err(format!("--profile needs `all` or one of {:?}", Profile::ALL)),
        profile => Ok(profile),
    }
}

fn parse_scenarios(name: &str) -> Result<Vec<&'static Scenario>, String> {
    let named: Vec<_> = scenarios::all().filter(|one| name == "all" || one.name == name).collect();
    if named.is_empty() {
        let names: Vec<&str> = scenarios::all().map(|one| one.name).collect();
        return Err(format!("--scenario needs `all` or one of: {}", names.join(", ")));
    }
    Ok(named)
}

fn main() -> ExitCode {
    // A panic in a run is reported as its failure.
    std::panic::set_hook(Box::new(|info| record_panic(&info.to_string())));
    let args = match parse(std::env::args().skip(1)) {
        Ok(args) => args,
        Err(error) => {
            println!("sim: {error}");
            return ExitCode::from(2);
        }
    };
    let threads = args.threads.unwrap_or_else(default_threads);
    let passed = match args.seed {
        Some(seed) => selected(&args).into_iter().all(|scenario| run_one(seed, scenario, &args)),
        None if args.search => selected(&args).into_iter().all(|scenario| search(scenario, &args)),
        None if !args.scenarios.is_empty() => run_scenarios(&args),
        None => run_many(args.from.unwrap_or(0), args.seeds.unwrap_or(100), args.twice, threads),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn default_threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The scenarios of the command line. `None` stands for ordinary seeds.
fn selected(args: &Args) -> Vec<Option<&'static Scenario>> {
    match args.scenarios.is_empty() {
        true => vec![None],
        false => args.scenarios.iter().copied().map(Some).collect(),
    }
}

/// Returns whether no seed fails. A scenario that only misses its situation has found nothing.
fn search(scenario: Option<&Scenario>, args: &Args) -> bool {
    let fits = |seed: &u64| args.profile.is_none_or(|one| SimConfig::draw(*seed).profile == one);
    let seeds = (args.from.unwrap_or(0)..).filter(fits);
    let seeds = seeds.filter(|seed| !args.backups || backups::is_part_of(*seed));
    let seeds = seeds.filter(|seed| !args.guarded || guarded::is_part_of(*seed));
    let count = args.seeds.unwrap_or(100);
    let option = scenario.map_or(String::new(), |one| format!(" --scenario {}", one.name));
    let mut pairs = Pairs::default();
    let mut commits = guarded::Counts::default();
    for (number, seed) in (1..=count).zip(seeds) {
        let ordinary = || match args {
            Args { gateways: true, .. } => run_gateways(seed),
            Args { backups: true, .. } => run_backups(seed),
            Args { nodes: true, .. } => run_nodes(seed),
            Args { guarded: true, .. } => run_guarded(seed),
            _ => run(seed),
        };
        let report = scenario.map_or_else(ordinary, |one| one.run(seed, Timeline::none()));
        pairs.add(&report.backups.pairs);
        commits.add(&report.guarded);
        if let Some(failure) = report.failure.filter(|text| !text.starts_with(NOT_REACHED)) {
            let failure = failure.lines().next().unwrap_or_default();
            println!("run {number} (--seed {seed}{option}) failed: {failure}");
            return false;
        }
    }
    if args.backups {
        println!("{pairs}");
    }
    if args.guarded {
        println!("{commits:?}");
    }
    println!("{count} runs passed{option}");
    true
}

fn run_scenarios(args: &Args) -> bool {
    let from = args.from.unwrap_or(0);
    let count = args.seeds.unwrap_or(100);
    let mut passed = true;
    for scenario in &args.scenarios {
        let name = scenario.name;
        let failure_of = |seed| {
            let run = || scenario.run(seed, Timeline::none());
            let report = run();
            let differs = args.twice && run().hash != report.hash;
            let differs = differs.then(|| "a second run had a different trace".to_owned());
            Some((seed, report.failure.or(differs)?))
        };
        let failures: Vec<_> = (from..from + count).filter_map(failure_of).collect();
        println!("{name}: {} of {count} seeds failed", failures.len());
        for (seed, failure) in &failures {
            let failure = failure.lines().next().unwrap_or_default();
            println!("  make sim SEED={seed} SCENARIO={name}   # {failure}");
        }
        passed &= failures.is_empty();
    }
    passed
}

fn run_one(seed: u64, scenario: Option<&Scenario>, args: &Args) -> bool {
    let run = |timeline| match scenario {
        Some(scenario) => scenario.run(seed, timeline),
        None => run_with(seed, timeline),
    };
    let timeline = if args.trace { Timeline::last(usize::MAX) } else { Timeline::none() };
    let mut report = run(timeline);
    if report.failure.is_some() && !args.trace {
        report = explain_with(&report, run);
    }
    print!("{report}");
    let same = !args.twice || run(Timeline::none()).hash == report.hash;
    if !same {
        println!("FAILED seed {seed}: a second run had a different trace");
    }
    report.failure.is_none() && same
}

/// Calls `work` for all numbers below `count`, on several threads.
fn in_parallel(threads: usize, count: u64, work: impl Fn(u64) + Sync) {
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return;
                    }
                    work(number);
                }
            });
        }
    });
}

#[derive(Default)]
struct Totals {
    runs: u64,
    events: u64,
    virtual_ns: u64,
    written: u64,
    read: u64,
    unknown: u64,
    failed: Vec<Report>,
    snapshots: u64,
    crashes: u64,
    changes: [u64; 7],
    /// Committed, failed and unknown transactions; crashed clients; reads of all keys.
    transactions: [u64; 5],
    coverage: Coverage,
    pairs: Pairs,
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.events += report.events;
        self.virtual_ns += report.virtual_time.0;
        self.written += report.calls.written;
        self.read += report.calls.read;
        self.unknown += report.calls.unknown;
        self.snapshots += report.counts.snapshots;
        self.crashes += report.counts.crashes;
        let counts = &report.counts;
        let changes = &report.counts.changes;
        let seen = [
            changes.splits,
            changes.merges,
            changes.rollbacks,
            changes.conf_changes,
            counts.destroyed,
            counts.became_idle,
            counts.scheduler_terms,
        ];
        self.changes.iter_mut().zip(seen).for_each(|(sum, one)| *sum += one);
        let counts = &report.transactions;
        let ended = counts.crashes.values().sum();
        let seen = [counts.committed, counts.failed, counts.unknown, ended, counts.surveys];
        self.transactions.iter_mut().zip(seen).for_each(|(sum, one)| *sum += one);
        for (cell, count) in &report.coverage {
            *self.coverage.entry(*cell).or_default() += count;
        }
        self.pairs.add(&report.backups.pairs);
        if report.failure.is_some() {
            self.failed.push(report.clone());
        }
    }
}

/// Prints which events have coincided. Returns false if some never have, in enough seeds.
fn report_coverage(totals: &Totals) -> bool {
    println!("{}\n{}", table(&totals.coverage), totals.pairs);
    let empty = empty_cells(&totals.coverage);
    let lacks_faults = !empty.is_empty() && totals.runs >= COVERAGE_SEEDS_MIN;
    if lacks_faults {
        println!("FAILED: these faults and changes never coincided: {empty:?}");
    }
    let missing = totals.pairs.missing();
    let lacks_pairs = !missing.is_empty() && totals.runs >= PAIRS_SEEDS_MIN;
    if lacks_pairs {
        println!("FAILED: these operations and readers never met: {missing:?}");
    }
    !lacks_faults && !lacks_pairs
}

fn run_many(from: u64, count: u64, twice: bool, threads: usize) -> bool {
    let began = Instant::now();
    let totals = Mutex::new(Totals::default());
    in_parallel(threads, count, |number| {
        let seed = from + number;
        let mut report = run(seed);
        if twice && run(seed).hash != report.hash {
            report.failure = Some("a second run had a different trace".to_owned());
        }
        if let Ok(mut totals) = totals.lock() {
            if let Some(failure) = &report.failure {
                println!("FAILED seed {seed}: {}", failure.lines().next().unwrap_or_default());
            }
            totals.add(&report);
        }
    });
    let Ok(mut totals) = totals.into_inner() else { return false };
    totals.failed.sort_by_key(|report| report.seed);
    for report in totals.failed.iter().take(TIMELINES_MAX) {
        println!("\n{}", explain(report));
    }
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "{} seeds from {from}: {} failed; {} events, {:.0} s of virtual time in {seconds:.1} s; \
         {} writes and {} reads successful, {} unknown; {} crashes, {} snapshots",
        totals.runs,
        totals.failed.len(),
        totals.events,
        totals.virtual_ns as f64 / 1e9,
        totals.written,
        totals.read,
        totals.unknown,
        totals.crashes,
        totals.snapshots,
    );
    let [splits, merges, rollbacks, conf_changes, destroyed, became_idle, terms] = totals.changes;
    println!(
        "{splits} splits, {merges} merges, {rollbacks} merges rolled back, {conf_changes} \
         membership changes, {destroyed} peers destroyed, {became_idle} became idle, {terms} \
         scheduler terms"
    );
    let [committed, failed, unknown, ended, surveys] = totals.transactions;
    println!(
        "{committed} transactions committed, {failed} failed, {unknown} unknown; {ended} \
         transactional clients crashed; {surveys} transactions read all keys"
    );
    let complete = report_coverage(&totals);
    for report in &totals.failed {
        let failure = report.failure.as_deref().unwrap_or_default();
        println!(
            "  make sim SEED={}   # {}",
            report.seed,
            failure.lines().next().unwrap_or_default()
        );
    }
    totals.failed.is_empty() && complete
}
