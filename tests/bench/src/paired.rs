//! `--against`: compares the servers of this build with those of another.
//!
//! A *pair* measures one scenario once on each build, and gives one ratio for each figure. The
//! order alternates from pair to pair, so that a drift of the machine cancels. Every run has a new
//! cluster, because two clusters of one build can differ by a tenth for as long as they run. The
//! clients are those of this process on both sides, and the references of the goals are not run.

use std::cmp::Ordering;
use std::path::Path;

use comfy_table::{CellAlignment, Table};

use crate::args::Args;
use crate::builds::Build;
use crate::cases::Goal;
use crate::error::{Result, failed, note};
use crate::fixture::Fixture;
use crate::interval::Interval;
use crate::report::{Paired, first_figure, is_quiet, median, table, with_unit};
use crate::scenario::{Measurement, Metric, Procedure, Scenario};

/// The names of the builds, in the order of the measurements of a [`Pair`].
const SIDES: [&str; 2] = ["this", "other"];

type Pair = [Measurement; 2];

/// A scenario and the figures that are compared. Each figure is a row of the report.
struct Comparison {
    /// The cases that share the scenario.
    cases: Vec<&'static str>,
    scenario: Scenario,
    metrics: Vec<Metric>,
}

/// Measures the goals on both builds, and returns the report.
pub(crate) async fn measure(
    other: &Path,
    args: &Args,
    goals: &[Goal],
    fixture: &mut Fixture<'_>,
) -> Result<Paired> {
    let builds = Build::both(other, args).await?;
    let comparisons = comparisons(goals, args);
    let mut all_rows = Vec::new();
    for (done, comparison) in (1..).zip(&comparisons) {
        let mut pairs = Vec::new();
        for number in 1..=args.pairs {
            let mut pair = Pair::default();
            for side in order(number) {
                let count = args.pairs;
                let load = comparison.load();
                let run = format!("pair {number} of {count}: {load}, {} build", SIDES[side]);
                pair[side] = fixture
                    .measure_build(&builds[side].binary, comparison.scenario, number)
                    .await
                    .map_err(|error| failed(format!("{run}: {error}")))?;
                note(&format!("{run}: {}", first_figure(&pair[side])));
            }
            pairs.push(pair);
        }
        let rows = comparison.rows(&pairs);
        // A run of hours that fails or is interrupted has shown the results up to then.
        if done < comparisons.len() {
            note(&results(&rows).to_string());
        }
        all_rows.extend(rows);
    }
    let [this, other] = builds.map(|build| build.name);
    Ok(Paired { this, other, results: results(&all_rows) })
}

/// The indexes of [`SIDES`] in the order in which a pair runs them.
fn order(pair_number: u32) -> [usize; 2] {
    if pair_number % 2 == 1 { [0, 1] } else { [1, 0] }
}

/// One comparison for each of Flotilla's scenarios, however many goals have it.
fn comparisons(goals: &[Goal], args: &Args) -> Vec<Comparison> {
    let mut all: Vec<Comparison> = Vec::new();
    for scenario in goals.iter().map(|goal| goal.flotilla) {
        if all.iter().any(|comparison| comparison.scenario == scenario) {
            continue;
        }
        let sharing = || goals.iter().filter(|goal| goal.flotilla == scenario);
        let mut cases: Vec<_> = sharing().map(|goal| goal.case).collect();
        cases.dedup();
        let mut metrics: Vec<_> = sharing().map(|goal| goal.metric).collect();
        if matches!(scenario.procedure, Procedure::Steady | Procedure::VersionLife(_)) {
            metrics.extend([Metric::Rate, Metric::ServerCpu, Metric::Switches]);
            metrics.extend([Metric::P50, Metric::P99].iter().filter(|_| args.verbose));
        }
        metrics.sort();
        metrics.dedup();
        all.push(Comparison { cases, scenario, metrics });
    }
    all
}

impl Comparison {
    fn load(&self) -> String {
        let Scenario { system, op, clients, .. } = self.scenario;
        if let Procedure::Values(task) = self.scenario.procedure {
            return format!("{system:?} {task:?}");
        }
        match clients {
            0 => format!("{system:?} idle"),
            _ => format!("{system:?} {op:?} × {clients}"),
        }
    }

    fn rows(&self, pairs: &[Pair]) -> Vec<Vec<String>> {
        self.metrics.iter().map(|metric| self.row(*metric, pairs)).collect()
    }

    fn row(&self, metric: Metric, pairs: &[Pair]) -> Vec<String> {
        let figure = |run: &Measurement| run.get(metric).filter(|figure| figure.is_normal());
        let complete = pairs.iter().filter_map(|[this, other]| figure(this).zip(figure(other)));
        let ratios: Vec<f64> = complete.map(|(this, other)| this / other).collect();
        let interval = Interval::of(&ratios);

        let mut row = vec![self.cases.join(" "), self.load(), title(metric).to_owned()];
        row.extend([0, 1].map(|side| {
            let figures: Vec<f64> =
                pairs.iter().filter_map(|pair| pair[side].get(metric)).collect();
            median(&figures).map_or(String::new(), |median| with_unit(metric, median))
        }));
        row.extend(match interval {
            Some(interval @ Interval { low, mean, high }) => [
                format!("{mean:.3}"),
                format!("{low:.3}–{high:.3}"),
                verdict(metric, interval).to_owned(),
            ],
            None => [String::new(), String::new(), "not measured".to_owned()],
        });
        row.push(caveats(pairs, pairs.len() - ratios.len()));
        row
    }
}

fn results(rows: &[Vec<String>]) -> Table {
    let mut table = table("case,load,figure,this,other,this / other,95 % interval,verdict,");
    for column in table.column_iter_mut().skip(3).take(4) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.add_rows(rows);
    table
}

fn title(metric: Metric) -> &'static str {
    match metric {
        Metric::Rate => "rate",
        Metric::P50 => "latency p50",
        Metric::P99 => "latency p99",
        Metric::P999 => "latency p99.9",
        Metric::Cpu => "CPU per request, with clients",
        Metric::ServerCpu => "server CPU per request",
        Metric::Switches => "task switches per request",
        Metric::Syncs => "log syncs per request",
        Metric::Gap => "longest write gap",
        Metric::MedianGap => "median write gap",
        Metric::Interruptions => "interruptions",
        Metric::Stalls => "time without progress",
        Metric::Cores => "server CPU",
        Metric::OtherCores => "CPU of other programs",
        Metric::Resident => "resident memory of a store",
        Metric::BudgetUse => "peak memory / budget",
        Metric::Linearity => "rate, last step / first",
        Metric::Bystander => "p99 of a bystander, later / first",
        Metric::DiskUse => "disk / allowed",
        Metric::Written => "bytes to a device for each byte",
    }
}

/// What the interval shows about this build. Rates and times are *faster* or *slower*; counts and
/// sizes are *better* or *worse*.
fn verdict(metric: Metric, interval: Interval) -> &'static str {
    use Metric::{Cpu, Gap, P50, P99, Rate, ServerCpu};
    let is_speed = matches!(metric, Rate | P50 | P99 | Cpu | ServerCpu | Gap);
    let side = if metric.less_is_better() { interval.side().reverse() } else { interval.side() };
    match (side, is_speed) {
        (Ordering::Equal, _) => "no difference",
        (Ordering::Greater, true) => "faster",
        (Ordering::Less, true) => "slower",
        (Ordering::Greater, false) => "better",
        (Ordering::Less, false) => "worse",
    }
}

/// Noisy pairs count: the noise affects both sides alike on average, and widens the interval.
fn caveats(pairs: &[Pair], without_ratio: usize) -> String {
    let mut notes = Vec::new();
    if without_ratio > 0 {
        notes.push(format!("no ratio in {without_ratio} of {} pairs", pairs.len()));
    }
    let noisy = pairs.iter().filter(|pair| !pair.iter().all(is_quiet)).count();
    if noisy > 0 {
        notes.push(format!("{noisy} of {} pairs noisy", pairs.len()));
    }
    for (side, name) in SIDES.iter().enumerate() {
        let runs = || pairs.iter().map(|pair| &pair[side]);
        if let Some(Measurement { last_failure, .. }) = runs().find(|run| run.failures > 0) {
            let count: u64 = runs().map(|run| run.failures).sum();
            notes.push(format!("{name} build: {count} requests failed: {last_failure}"));
        }
    }
    notes.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases;
    use crate::error::Error;
    use crate::tests::{args, parse};

    fn selected(flags: &str) -> Result<Vec<Comparison>> {
        let args = args(&format!("--against=old {flags}"));
        Ok(comparisons(&cases::select(&args)?.concat(), &args))
    }

    fn pairs(metric: Metric, figures: &[[f64; 2]]) -> Vec<Pair> {
        figures.iter().map(|pair| pair.map(|figure| Measurement::of([(metric, figure)]))).collect()
    }

    /// The cells from the medians to the notes.
    fn cells(metric: Metric, pairs: &[Pair]) -> Result<String> {
        Ok(selected("--cases=put-stream")?[0].row(metric, pairs)[3..].join("|"))
    }

    #[test]
    fn the_builds_take_turns_to_run_first() {
        assert_eq!([1, 2, 3, 4].map(order), [[0, 1], [1, 0], [0, 1], [1, 0]]);
    }

    #[test]
    fn cases_with_the_same_load_share_their_runs() {
        use Metric::{Gap, P50, P99, Rate, ServerCpu, Switches, Syncs};
        let found =
            selected("--cases=put-stream,put-latency,put-rocksdb,log-syncs,failover").unwrap();
        let found: Vec<_> = found.into_iter().map(|one| (one.cases, one.metrics)).collect();
        let expected = [
            (
                vec!["put-stream", "put-rocksdb", "log-syncs"],
                vec![Rate, ServerCpu, Switches, Syncs],
            ),
            (vec!["put-latency"], vec![Rate, P50, ServerCpu, Switches]),
            (vec!["failover"], vec![Gap]),
        ];
        assert_eq!(found, expected);
        let verbose = &selected("--cases=get-stream --verbose").unwrap()[0];
        assert_eq!(verbose.metrics, [Rate, P50, P99, ServerCpu, Switches]);
    }

    #[test]
    fn cases_without_a_meaningful_ratio_are_refused() {
        for case in ["large", "aged", "aged-hot-txn"] {
            let error = selected(&format!("--cases=put-stream,{case}")).err().unwrap();
            assert!(matches!(error, Error::Usage(text) if text.contains(case)), "{case}");
        }
        assert!(selected("").is_ok() && selected("--cases=load").is_ok());
    }

    #[test]
    fn flags_that_do_not_apply_are_refused() {
        use clap::error::ErrorKind::{ArgumentConflict, MissingRequiredArgument, ValueValidation};
        let refusal = |flags: &str| parse(flags).unwrap_err().kind();
        let flags = "--etcd=e --reference-only --check --rounds=2 --kills=2 \
            --large-seconds=1 --aged-scale=1 --aged-timeout=1";
        for flag in flags.split(' ') {
            assert!(parse(flag).is_ok(), "{flag}");
            assert_eq!(refusal(&format!("--against=old {flag}")), ArgumentConflict, "{flag}");
            assert_eq!(refusal(&format!("--pairs=2 {flag}")), ArgumentConflict, "{flag}");
        }
        assert_eq!(refusal("--pairs=2"), MissingRequiredArgument);
        assert_eq!(refusal("--against=old --pairs=1"), ValueValidation);
        assert!(parse("--against=old --pairs=2 --no-etcd").is_ok());
    }

    #[test]
    fn the_verdict_depends_on_what_is_measured() {
        let row = |metric, figures: &[[f64; 2]]| cells(metric, &pairs(metric, figures)).unwrap();
        // The machine's drift is larger than the difference, and cancels.
        let higher = [[110.0, 100.0], [220.0, 200.0], [440.0, 400.0]];
        let lower = higher.map(|[this, other]| [other, this]);
        assert_eq!(row(Metric::Rate, &higher), "220 /s|200 /s|1.100|1.100–1.100|faster|");
        for (metric, figures, verdict) in [
            (Metric::Rate, lower, "slower"),
            (Metric::ServerCpu, higher, "slower"),
            (Metric::P50, lower, "faster"),
            (Metric::Switches, higher, "worse"),
            (Metric::Resident, lower, "better"),
            (Metric::Rate, [[1.0, 2.0], [3.0, 2.0], [3.0, 2.0]], "no difference"),
        ] {
            assert!(row(metric, &figures).ends_with(&format!("|{verdict}|")), "{metric:?}");
        }
    }

    #[test]
    fn missing_figures_noise_and_failures_are_noted() {
        let mut pairs = pairs(Metric::Rate, &[[0.0, 100.0], [200.0, 100.0], [200.0, 100.0]]);
        assert_eq!(
            cells(Metric::Rate, &pairs[..2]).unwrap(),
            "100 /s|100 /s|||not measured|no ratio in 1 of 2 pairs"
        );
        pairs[1][0].figures.insert(Metric::OtherCores, 1.0);
        pairs[2][1].failures = 3;
        pairs[2][1].last_failure = "busy".to_owned();
        assert_eq!(
            cells(Metric::Rate, &pairs).unwrap(),
            "200 /s|100 /s|2.000|2.000–2.000|faster|no ratio in 1 of 3 pairs; \
             1 of 3 pairs noisy; other build: 3 requests failed: busy"
        );
    }
}
