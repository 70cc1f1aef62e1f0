//! Computes the results, and prints them as Markdown tables or as JSON.
//!
//! The result of a goal is the median over the rounds. A round is *noisy* if other programs used
//! more than [`OTHER_CORES_MAX`] cores. Noisy rounds are ignored, unless all are noisy.

use std::collections::BTreeMap;
use std::fmt;

use comfy_table::{CellAlignment, Row, Table, presets};
use serde_json::{Value, json};

use crate::args::Args;
use crate::cases::{self, Goal};
use crate::scenario::{Measurement, Metric, Procedure, Scenario, System, VERSION_LIFE};
use crate::workload::{BATCH_PAIRS, Op};

const OTHER_CORES_MAX: f64 = 0.25;
/// The share of the level *must* that `--check` accepts, because machines differ.
const TOLERANCE: f64 = 0.7;
/// A longer time without a success in a steady load is reported.
const STALL_MS_MIN: f64 = 500.0;
const FAILS: &str = "FAILS";
const AGED_COLUMNS: &str = "case,system,written MiB / s,rows/s: first / last / slowest tenth,\
    step p99 ms: first / last tenth,longest step ms,bystander ms: p99 fresh / p99 aged / longest,\
    peak MiB,disk / live MiB,after s";

pub(crate) type Round = BTreeMap<Scenario, Measurement>;

/// The results of a run. `Display` prints them.
pub(crate) struct Report {
    /// With `--check`: the goals without a figure for Flotilla, and those that miss their minimum
    /// by more than the tolerance.
    pub(crate) missed: Vec<String>,
    /// With `--against`: what is printed instead of the other tables.
    pub(crate) paired: Option<Paired>,
    args: Args,
    scenarios: Table,
    series: String,
    aged: Table,
    goals: Table,
    goals_json: Vec<Value>,
}

/// The comparison of two builds.
pub(crate) struct Paired {
    pub(crate) this: String,
    pub(crate) other: String,
    pub(crate) results: Table,
}

impl Report {
    pub(crate) fn new(args: &Args) -> Self {
        let scenarios = table("system,load,clients,rate/s,p50 µs,p99 µs,CPU µs,other,failures");
        let mut goals = table("case,goal,ours,reference,ratio,range,must,target,stretch,reached,");
        for column in goals.column_iter_mut().skip(2).take(4) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        let series = String::new();
        let aged = table(AGED_COLUMNS);
        Self {
            missed: Vec::new(),
            paired: None,
            args: args.clone(),
            scenarios,
            series,
            aged,
            goals,
            goals_json: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, goals: &[Goal], rounds: &[Round]) {
        for (&scenario, measured) in rounds.iter().take(1).flatten() {
            self.series += &measured.series;
            if scenario.procedure == Procedure::Steady {
                self.scenarios.add_row(scenario_row(scenario, rounds));
            }
        }
        for scenario in cases::scenarios(goals) {
            let measured = rounds.first().and_then(|round| round.get(&scenario));
            let cells = measured.map_or(&[][..], |measured| &measured.aged_cells);
            let goal = goals.iter().find(|goal| {
                goal.flotilla.procedure == scenario.procedure
                    && (scenario.system.is_etcd() || goal.flotilla == scenario)
            });
            if let Some(goal) = goal.filter(|_| !cells.is_empty()) {
                let system = if scenario.system.is_etcd() { "etcd" } else { "Flotilla" };
                self.aged.add_row([&[goal.case.to_owned(), system.to_owned()], cells].concat());
            }
        }
        for goal in goals {
            if self.args.reference_only && goal.flotilla.procedure == Procedure::Steady {
                continue;
            }
            let row = goal_row(goal, rounds);
            let has_no_figure = figures(rounds, Some(goal.flotilla), goal.metric).is_empty();
            if self.args.check && (has_no_figure || row.iter().any(|cell| cell == FAILS)) {
                self.missed.push(format!("{} ({})", goal.case, goal.title));
            }
            self.goals_json.push(goal_json(&self.goals, &Row::from(&row), goal, rounds));
            self.goals.add_row(row);
        }
    }

    /// The tables as lists of objects.
    pub(crate) fn json(&self) -> Value {
        if let Some(Paired { this, other, results }) = &self.paired {
            return json!({ "this": this, "other": other, "comparisons": table_json(results) });
        }
        json!({
            "goals": self.goals_json,
            "measurements": table_json(&self.scenarios),
            "aged": table_json(&self.aged),
            "series": self.series,
            "missed": self.missed,
        })
    }
}

fn table_json(table: &Table) -> Value {
    table.row_iter().map(|row| row_json(table, row)).collect()
}

/// The cells of a row by the names of their columns. The column without a name has notes.
fn row_json(table: &Table, row: &Row) -> Value {
    let names = table.header().into_iter().flat_map(Row::cell_iter).map(|name| name.content());
    let names = names.map(|name| if name.is_empty() { "notes".to_owned() } else { name });
    names.zip(row.cell_iter().map(|cell| cell.content())).collect()
}

/// The row of a goal, with numbers in place of the rounded figures.
fn goal_json(table: &Table, row: &Row, goal: &Goal, rounds: &[Round]) -> Value {
    let quiet = quiet_rounds(goal, rounds);
    let counted = if quiet.is_empty() { rounds } else { &quiet };
    let results: Vec<f64> = counted.iter().filter_map(|round| result(goal, round)).collect();
    let mut object = row_json(table, row);
    object["ours"] = median(&figures(counted, Some(goal.flotilla), goal.metric)).into();
    object["reference"] = median(&figures(counted, goal.reference, goal.metric)).into();
    object["ratio"] = median(&results).into();
    object["unit"] = with_unit(goal.metric, 0.0).split_once(' ').map(|(_, unit)| unit).into();
    object
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Paired { this, other, results }) = &self.paired {
            return writeln!(f, "This build: {this}\nOther build: {other}\n\n{results}");
        }
        f.write_str(&self.series)?;
        if !self.aged.is_empty() {
            let Args { memory_mib, aged_scale, .. } = self.args;
            writeln!(
                f,
                "One store with a memory budget of {memory_mib} MiB, or one member of etcd; old \
                 versions are kept for {VERSION_LIFE:?}; scale {aged_scale}.\n\n{}\n",
                self.aged
            )?;
        }
        if self.args.verbose || self.args.reference_only {
            writeln!(f, "{}", self.scenarios)?;
        }
        writeln!(f, "{}", self.goals)
    }
}

fn scenario_row(scenario: Scenario, rounds: &[Round]) -> Vec<String> {
    let (op, clients) = match scenario.op {
        // A batch stands for the concurrent puts that share a sync.
        Op::Batch => (Op::Put, BATCH_PAIRS as usize),
        op => (op, scenario.clients),
    };
    let mut row = vec![format!("{:?}", scenario.system), format!("{op:?}"), clients.to_string()];
    let metrics = [Metric::Rate, Metric::P50, Metric::P99, Metric::Cpu, Metric::OtherCores];
    row.extend(metrics.map(|metric| cell(median(&figures(rounds, Some(scenario), metric)))));
    let failures = failures(rounds, scenario);
    row.push(failures.map_or(cell(None), |(count, reason)| format!("{count} ({reason})")));
    row
}

fn quiet_rounds(goal: &Goal, rounds: &[Round]) -> Vec<Round> {
    let sides = [Some(goal.flotilla), goal.reference];
    let both_quiet =
        |round: &&Round| sides.iter().flatten().filter_map(|side| round.get(side)).all(is_quiet);
    rounds.iter().filter(both_quiet).cloned().collect()
}

pub(crate) fn goal_row(goal: &Goal, rounds: &[Round]) -> Vec<String> {
    let sides = [Some(goal.flotilla), goal.reference];
    let quiet = quiet_rounds(goal, rounds);
    let counted = if quiet.is_empty() { rounds } else { &quiet };
    let results: Vec<f64> = counted.iter().filter_map(|round| result(goal, round)).collect();
    let middle = median(&results);
    let minimum = results.iter().copied().reduce(f64::min);
    let range = minimum.map(|minimum| format!("{}–{}", short(minimum), short(maximum(&results))));
    let sign = if goal.metric.less_is_better() { "≤" } else { "≥" };
    let caveat = match rounds.len() - quiet.len() {
        _ if results.is_empty() => Some("not measured".to_owned()),
        0 => None,
        _ if quiet.is_empty() => Some("every round was noisy".to_owned()),
        noisy => Some(format!("{noisy} noisy rounds ignored")),
    };
    let failed = sides.iter().flatten().filter_map(|side| failures(rounds, *side));
    let failed = failed.map(|(count, reason)| format!("{count} requests failed: {reason}"));
    let gap = maximum(&figures(rounds, sides[0], Metric::Gap));
    let stalled = goal.flotilla.procedure == Procedure::Steady && gap >= STALL_MS_MIN;
    let stall = stalled.then(|| format!("no response for {gap:.0} ms"));
    let notes = [detail(goal, counted), caveat, stall].into_iter().flatten().chain(failed);
    let notes: Vec<String> = notes.collect();

    let mut row = vec![goal.case.to_owned(), goal.title.to_owned()];
    row.extend(sides.map(|side| median_text(counted, side, goal.metric)));
    row.extend([middle.map(short), range].map(Option::unwrap_or_default));
    row.extend(goal.levels.map(|level| format!("{sign} {level}")));
    row.extend([middle.map_or("–", |middle| verdict(goal, middle)).to_owned(), notes.join("; ")]);
    row
}

/// The number that is compared with the levels.
fn result(goal: &Goal, round: &Round) -> Option<f64> {
    let figure = |scenario| round.get(&scenario)?.get(goal.metric);
    let ours = figure(goal.flotilla)?;
    let result = match (goal.metric, goal.reference) {
        (Metric::Stalls, _) | (_, None) => ours,
        _ if goal.flotilla.ages() => ours,
        (Metric::Resident, Some(one_region)) => {
            (ours - figure(one_region)?).max(0.0) / goal.flotilla.system.regions()? as f64
        }
        (_, Some(reference)) => ours / figure(reference)?,
    };
    result.is_finite().then_some(result)
}

pub(crate) fn is_quiet(measured: &Measurement) -> bool {
    measured.get(Metric::OtherCores) <= Some(OTHER_CORES_MAX)
}

/// The level that a result reaches. There is no tolerance for counts, which are exact, and for
/// the case `aged`, which compares a system with itself.
pub(crate) fn verdict(goal: &Goal, result: f64) -> &'static str {
    let [must, target, stretch] = goal.levels;
    let is_exact = goal.metric == Metric::Syncs || goal.flotilla.ages();
    let tolerance = if is_exact { 1.0 } else { TOLERANCE };
    let floor = if goal.metric.less_is_better() { must / tolerance } else { must * tolerance };
    let reaches =
        |level| if goal.metric.less_is_better() { result <= level } else { result >= level };
    let levels = [(stretch, "stretch"), (target, "target"), (must, "must"), (floor, "below must")];
    levels.into_iter().find(|(level, _)| reaches(*level)).map_or(FAILS, |(_, name)| name)
}

fn detail(goal: &Goal, rounds: &[Round]) -> Option<String> {
    let sides = [Some(goal.flotilla), goal.reference];
    match (goal.flotilla.procedure, goal.flotilla.system) {
        (Procedure::LeaderKill | Procedure::StoreKill, _) => {
            let gaps = sides.map(|side| figures(rounds, side, Metric::Gap)).concat();
            let gaps: Vec<String> = gaps.iter().map(|gap| format!("{gap:.0}")).collect();
            let count = maximum(&figures(rounds, sides[0], Metric::Interruptions));
            let gaps = gaps.join(" ");
            Some(format!(
                "all gaps, Flotilla first: {gaps}; interruptions in one round: at most {count:.0}"
            ))
        }
        (Procedure::Values(_), _) if goal.metric == Metric::Written => {
            rounds.first()?.get(&goal.flotilla)?.write_causes.clone()
        }
        (Procedure::Transfers, _) => {
            Some(format!("median {}", median_text(rounds, sides[0], Metric::MedianGap)))
        }
        (Procedure::Steady, System::Regions(_) | System::SlowDiskRegions(_)) => {
            let [many, one] = sides.map(|side| median_text(rounds, side, Metric::Cpu));
            Some(format!("processor time per put: {many} / {one}"))
        }
        _ => None,
    }
}

fn figures(rounds: &[Round], scenario: Option<Scenario>, metric: Metric) -> Vec<f64> {
    rounds.iter().filter_map(|round| round.get(&scenario?)?.get(metric)).collect()
}

/// The number of failed requests and one reason, if there were any.
fn failures(rounds: &[Round], scenario: Scenario) -> Option<(u64, &str)> {
    let runs = || rounds.iter().filter_map(move |round| round.get(&scenario));
    let reason = &runs().find(|run| run.failures > 0)?.last_failure;
    Some((runs().map(|run| run.failures).sum(), reason))
}

fn median_text(rounds: &[Round], scenario: Option<Scenario>, metric: Metric) -> String {
    median(&figures(rounds, scenario, metric)).map_or(String::new(), |m| with_unit(metric, m))
}

/// The main figure of a measurement, for progress messages.
pub(crate) fn first_figure(measured: &Measurement) -> String {
    match measured.figures.first_key_value() {
        Some((Metric::Rate, rate)) => format!("{rate:.0}/s"),
        first => first.map_or(String::new(), |(metric, figure)| with_unit(*metric, *figure)),
    }
}

pub(crate) fn with_unit(metric: Metric, figure: f64) -> String {
    let (figure, unit) = match metric {
        Metric::Rate => (figure, " /s"),
        Metric::P50 | Metric::P99 | Metric::P999 | Metric::Cpu | Metric::ServerCpu => {
            if figure < 1e3 { (figure, " µs") } else { (figure / 1e3, " ms") }
        }
        Metric::Gap | Metric::MedianGap => (figure, " ms"),
        Metric::Stalls => (figure, " s"),
        Metric::Cores | Metric::OtherCores => (figure, " cores"),
        Metric::Resident => (figure, " KiB"),
        Metric::Switches | Metric::Syncs | Metric::BudgetUse | Metric::Linearity => (figure, ""),
        Metric::Bystander | Metric::DiskUse | Metric::Interruptions | Metric::Written => {
            (figure, "")
        }
    };
    short(figure) + unit
}

/// An empty table. The names of the columns are separated by commas.
pub(crate) fn table(columns: &str) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(columns.split(','));
    table
}

pub(crate) fn cell(figure: Option<f64>) -> String {
    figure.filter(|figure| *figure > 0.0).map_or("–".to_owned(), short)
}

/// Rounds to three significant digits, with `k` for thousands.
pub(crate) fn short(figure: f64) -> String {
    match figure {
        f if f >= 99_950.0 => format!("{:.0}k", f / 1e3),
        f if f >= 9_995.0 => format!("{:.1}k", f / 1e3),
        f if f >= 100.0 || f == 0.0 => format!("{f:.0}"),
        f if f >= 10.0 => format!("{f:.1}"),
        f if f >= 0.1 => format!("{f:.2}"),
        f => format!("{f:.4}"),
    }
}

pub(crate) fn median(figures: &[f64]) -> Option<f64> {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    let last = sorted.len().checked_sub(1)?;
    Some(f64::midpoint(sorted[last / 2], sorted[sorted.len() / 2]))
}

/// Returns NaN if there are no figures.
pub(crate) fn maximum(figures: &[f64]) -> f64 {
    figures.iter().copied().fold(f64::NAN, f64::max)
}
