//! Tests of the table, the arithmetic and the workload. Whole runs are in `tests/runs.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Parser as _;
use client::Pair;
use client::core::backoff::Jitter;
use nix::unistd::Pid;

use crate::cases::{self, GROUPS, Goal};
use crate::driver::{Driver, Drivers, storage::Storage};
use crate::error::{Error, Result, failed};
use crate::load::{Load, Recorder};
use crate::report::{Round, goal_row, median, short, verdict};
use crate::scenario::{Measurement, Metric};
use crate::workload::{Keys, Op, count};
use crate::{Args, Report, server};

pub(crate) fn parse(flags: &str) -> std::result::Result<Args, clap::Error> {
    Args::try_parse_from(format!("bench-cases --flotilla=flotilla {flags}").split_whitespace())
}

pub(crate) fn args(flags: &str) -> Args {
    parse(flags).unwrap()
}

fn goal(case: &str) -> Goal {
    GROUPS.concat().into_iter().find(|goal| goal.case == case).unwrap()
}

/// Each round has the figure of Flotilla, that of the reference, and the cores of other programs.
fn rounds(goal: &Goal, rounds: &[[f64; 3]]) -> Vec<Round> {
    let round = |&[ours, reference, others]: &[f64; 3]| {
        let of = |figure| Measurement::of([(goal.metric, figure), (Metric::OtherCores, others)]);
        Round::from([(goal.flotilla, of(ours)), (goal.reference.unwrap(), of(reference))])
    };
    rounds.iter().map(round).collect()
}

/// Returns the cells with the result, range, verdict and note of a case.
fn result(case: &str, figures: &[[f64; 3]]) -> [String; 4] {
    let row = goal_row(&goal(case), &rounds(&goal(case), figures));
    [4, 5, 9, 10].map(|column| row[column].clone())
}

#[test]
fn flags_select_cases() {
    let selected = |flags| {
        let goals = cases::select(&args(flags)).unwrap().concat();
        let mut names: Vec<_> = goals.iter().map(|goal| goal.case).collect();
        names.dedup();
        names.join(" ")
    };
    let basic = "put-stream put-unary put-latency put-p99 put-rocksdb put-storage get-stream \
        get-unary get-echo get-latency scan put-plain get-plain put-slow-disk tls log-syncs cpu";
    let regions = "failover-many many-regions idle-memory idle-cpu idle-store-down \
        many-regions-slow-disk moving transfer";
    let transactions = "txn-put txn-get txn-regions txn-counters txn-bank txn-scan txn-gc";
    assert_eq!(selected(""), format!("{basic} failover {regions} {transactions} watch etcd-api"));
    assert_eq!(selected("--reference-only"), format!("{basic} failover"));
    assert_eq!(selected("--cases=load,large,idle-cpu --max-regions=1000"), "large load");
    assert_eq!(selected("--cases=aged-hot,aged-queue-txn"), "aged-queue-txn aged-hot");
    assert_eq!(selected("--cases=aged").matches("aged-").count(), 10);
    assert_eq!(selected("--cases=failover,scan,cpu,scan"), "scan cpu failover");
    let unknown = cases::select(&args("--cases=scan,put"));
    assert!(matches!(unknown, Err(Error::UnknownCase { name, .. }) if name == "put"));
}

#[test]
fn the_targets_of_aged_data_have_no_tolerance_and_do_not_depend_on_etcd() {
    let args = args("--check --cases=aged-table");
    let goals = cases::select(&args).unwrap().concat();
    assert_eq!(goals.len(), 4);
    for (goal, figures) in goals.iter().zip([[0.8, 0.79], [2.0, 2.01], [1.0, 1.01], [1.0, 1.01]]) {
        let missed = figures.map(|figure| {
            let mut report = Report::new(&args);
            report.add(&[*goal], &rounds(goal, &[[figure, 50.0, 0.0]]));
            report.missed.len()
        });
        assert_eq!(missed, [0, 1], "{}", goal.title);
    }
}

#[test]
fn every_scenario_is_measured_once_per_round() {
    let stream = goal("put-stream");
    let unary = goal("put-unary");
    let expected = [stream.flotilla, stream.reference.unwrap(), unary.flotilla];
    assert_eq!(cases::scenarios(&[stream, unary, goal("log-syncs")]), expected);
}

#[test]
fn levels_are_ordered_and_only_counts_have_no_tolerance() {
    for goal in GROUPS.concat().iter().filter(|goal| goal.metric != Metric::Stalls) {
        let verdicts = goal.levels.map(|level| verdict(goal, level));
        assert_eq!(verdicts, ["must", "target", "stretch"], "{}", goal.title);
    }
    assert_eq!(
        [1.2, 0.9].map(|ratio| verdict(&goal("put-stream"), ratio)),
        ["below must", "FAILS"]
    );
    assert_eq!([0.9, 1.1].map(|ratio| verdict(&goal("cpu"), ratio)), ["below must", "FAILS"]);
    assert_eq!(verdict(&goal("log-syncs"), 0.21), "FAILS");
}

#[test]
fn the_result_is_the_median_of_the_ratios_of_quiet_rounds() {
    let all = [[99.0, 1.0, 0.5], [10.0, 1.0, 0.0], [20.0, 10.0, 0.1], [90.0, 30.0, 0.0]];
    assert_eq!(
        result("put-stream", &all),
        ["3.00", "2.00–10.0", "target", "1 noisy rounds ignored"]
    );
    assert_eq!(
        result("put-stream", &all[..1]),
        ["99.0", "99.0–99.0", "stretch", "every round was noisy"]
    );
    assert_eq!(result("put-stream", &[]), ["", "", "–", "not measured"]);
    assert_eq!(result("idle-memory", &[[150_000.0, 30_000.0, 0.0]])[0], "12.0");
    assert_eq!(median(&[4.0, 1.0, 3.0, 2.0]), Some(2.5));
    let shown = [123_456.0, 12_345.0, 1_234.0, 12.34, 1.234, 0.0123].map(short);
    assert_eq!(shown, ["123k", "12.3k", "1234", "12.3", "1.23", "0.0123"]);
}

#[test]
fn one_second_without_progress_fails_the_check() {
    for (flags, stalls, missed) in [("--check", 0.0, 0), ("--check", 1.0, 1), ("", 1.0, 0)] {
        let mut report = Report::new(&args(flags));
        report.add(&[goal("large")], &rounds(&goal("large"), &[[stalls, 0.0, 0.0]]));
        assert_eq!(report.missed.len(), missed);
    }
}

#[test]
fn a_goal_without_a_figure_fails_the_check() {
    let mut report = Report::new(&args("--check"));
    report.add(&[goal("log-syncs")], &[Round::new()]);
    assert_eq!(report.missed.len(), 1);
}

#[test]
fn errors_of_calls_hold_no_dump() {
    let status = tonic::Status::from_error(std::io::Error::other("connection refused").into());
    assert_eq!(Error::from(status).to_string(), "call failed: Unknown: connection refused");
}

/// Answers puts at once, except for the second one, and has no keys.
#[derive(Default)]
struct Stalling {
    puts: AtomicU64,
}

#[tonic::async_trait]
impl Driver for Stalling {
    async fn get(&self, _: Bytes) -> Result<Option<Bytes>> {
        Ok(None)
    }

    async fn scan(&self, _: Bytes, _: Bytes) -> Result<usize> {
        Ok(0)
    }

    async fn write(&self, _: Vec<Pair>) -> Result {
        match self.puts.fetch_add(1, Ordering::SeqCst) {
            1 => tokio::time::sleep(Duration::from_millis(600)).await,
            _ => tokio::task::yield_now().await,
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_stall_at_the_end_of_the_window_is_reported() {
    let driver = Arc::new(Stalling::default());
    let load = Load::start(&vec![driver.clone() as Arc<dyn Driver>], Op::Put, 1, &Keys::spread(9));
    while driver.puts.load(Ordering::SeqCst) < 2 {
        tokio::task::yield_now().await;
    }
    let (figures, _) = load.stop_with_figures().await.unwrap();
    assert!(figures[&Metric::P99] >= 500_000.0, "{figures:?}");
    let round = Round::from([(goal("put-p99").flotilla, Measurement::of(figures))]);
    assert!(goal_row(&goal("put-p99"), &[round])[10].contains("no response for"));
}

#[tokio::test]
async fn wrong_data_end_the_run() {
    let drivers: Drivers = vec![Arc::new(Stalling::default())];
    let outcome = Load::start(&drivers, Op::Get, 1, &Keys::spread(9)).stop().await;
    assert!(matches!(outcome, Err(Error::WrongData(_))));
}

#[test]
fn gaps_end_with_their_window_and_stalls_do_not() {
    let zero = Instant::now();
    let at = |ms| zero + Duration::from_millis(ms);
    let mut recorder = Recorder::new(zero);
    recorder.record(&Ok(()), zero, at(250));
    assert_eq!(recorder.end_window(at(1000))[&Metric::Gap], 750.0);
    recorder.record(&Err(failed("no leader")), zero, at(1100));
    recorder.record(&Ok(()), zero, at(1500));
    assert_eq!(recorder.end_window(at(1750))[&Metric::Gap], 500.0);
    assert_eq!(recorder.end_window(at(3750)), [(Metric::Rate, 0.0), (Metric::Gap, 2000.0)].into());
    let totals = recorder.totals(at(3750));
    assert_eq!((totals.successes, totals.failures, totals.stalled_seconds), (2, 1, 3));
}

#[tokio::test]
async fn reads_fail_until_every_key_is_loaded() {
    for keys in [Keys::spread(1_234), Keys { prefix: Some("k".to_owned()), ..Keys::spread(1_234) }]
    {
        let directory = tempfile::tempdir().unwrap();
        let storage = Storage::open(directory.path(), 16 << 20).unwrap();
        let mut rng = Jitter::new(1);
        let read = Op::Get.run(&storage, &keys, &mut rng).await;
        assert!(matches!(read, Err(Error::WrongData(what)) if what == "a key is missing"));
        keys.fill(&storage, 0..99, 2).await.unwrap();
        let read = Op::Scan.run(&storage, &keys, &mut rng).await;
        assert!(matches!(read, Err(Error::WrongData(what)) if what.ends_with("rows, not 100")));
        keys.fill(&storage, 99..keys.count, 2).await.unwrap();
        assert_eq!(storage.scan("0".into(), "z".into()).await.unwrap(), 1_234);
        for op in [Op::Get, Op::Scan].repeat(100) {
            op.run(&storage, &keys, &mut rng).await.unwrap();
        }
    }
    assert_eq!((count(None).ok(), count(Some(&"x".into())).ok()), (Some(0), None));
}

#[test]
fn one_key_per_part_is_one_key_per_region() {
    let keys = Keys::spread(40_000).one_per_part(10_000);
    let parts = Keys::spread(10_000);
    for (part, pair) in (1..).zip(keys.windows(2)) {
        let boundary = proto::codec::encode(&parts.key(part)[..8]);
        assert!(pair[0] < boundary && boundary < pair[1], "{part}");
    }
}

#[test]
fn processor_time_and_memory_are_read() {
    let before = server::cpu_seconds(&[Pid::this()]);
    assert!((0..1_000_000).any(|_| server::cpu_seconds(&[Pid::this()]) > before));
    assert!(server::memory_kib(Pid::this(), server::RESIDENT) > 0.0);
}

#[tokio::test]
async fn task_switches_are_counted_from_the_earlier_reading() {
    let read = || server::TaskSwitches::read(&[Pid::this()]);
    let before = read();
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert!(read().since(&before) > 0.0);
    assert_eq!(before.since(&before), 0.0);
}
