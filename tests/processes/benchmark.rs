//! `flotilla bench`. No test looks at how large a figure is.
#![cfg(feature = "rocksdb")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use client::ScanOptions;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::certificates::Certificates;
use crate::harness::{
    Cluster, Layout, Playground, command, command_in, patient, wait_for, wait_for_async,
};

const BENCH: &str = "bench --no-etcd --verbose --rounds=1 --seconds=0.1 --warmup=0 --keys=1000";

/// A scenario has a row only if a request of it has succeeded, with the right data.
fn assert_measured(output: &str, scenarios: &[&str]) {
    for scenario in scenarios {
        assert!(
            output.replace(' ', "").contains(&format!("\n|{scenario}|")),
            "{scenario}: {output}"
        );
    }
}

#[test]
fn without_etcd_it_measures_alone_and_installs_nothing() {
    let dir = tempfile::tempdir().unwrap();
    // The PATH has only installers that leave a mark.
    let mark = dir.path().join("an-installer-ran");
    for installer in ["python3", "pip", "curl", "go"] {
        let script = dir.path().join(installer);
        fs::write(&script, format!("#!/bin/sh\n: >'{}'\nexit 1\n", mark.display())).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    }

    let mut bench = command(dir.path());
    bench.args(BENCH.split(' ').filter(|word| *word != "--no-etcd")).arg("--cases=put-latency");
    let output = bench.env("PATH", dir.path()).env("XDG_CACHE_HOME", dir.path()).output().unwrap();

    assert!(output.status.success(), "{output:?}");
    assert!(!mark.exists(), "the benchmark has run an installer");
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(notes.contains("etcd is not available") && notes.contains("--etcd"), "{notes}");
    assert_measured(&String::from_utf8_lossy(&output.stdout), &["Stream|Put"]);
}

#[tokio::test]
async fn data_in_several_regions_stay_as_they_are_over_tls() {
    let dir = tempfile::tempdir().unwrap();
    let playground = Playground::start(dir.path(), &["--nodes=3", "--tls", "--regions=8"]);
    let certs = Certificates(dir.path().join("data/certs"));
    let scheduler = &playground.endpoints[0];
    let client = certs.client("admin", &playground.endpoints).await;
    assert_eq!(certs.run("admin", scheduler, "load --generate=200").0, 0);
    for key in ["bench-", "bench-0000000000", "bench-0000000999", "bench-z"] {
        client.put(key, "of the user").await.unwrap();
    }
    let data = async || client.scan(ScanOptions::default()).collect().await.unwrap();
    let before = data().await;
    assert!(before.len() == 204 && client.regions().await.unwrap().len() > 1);

    let bench = format!("{BENCH} --cluster={scheduler} --cases=g1,g2,g8,g9,g11,g14,txn-gc");
    let (code, output) = certs.run("admin", scheduler, &bench);
    assert_eq!(code, 0, "{output}");
    assert_measured(&output, &["Stream|Put", "Stream|Get", "Unary|Put", "Unary|Get", "Unary|Scan"]);
    assert_measured(&output, &["EchoStream|Get", "EchoUnary|Get", "EchoUnary|Scan"]);
    assert!(output.contains("left out because of --cluster: txn-gc"), "{output}");
    assert_eq!(data().await, before);
}

#[tokio::test]
async fn a_new_cluster_is_measured_and_left_empty_even_after_an_interrupt() {
    let mut cluster = Cluster::prepare(&Layout::separate());
    cluster.schedulers[0].start();
    let home = cluster.dir.path().to_owned();
    let scheduler = cluster.endpoints[0].clone();
    let flotilla = |args: String| {
        let mut flotilla = command(&home);
        flotilla.args(args.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
        flotilla.spawn().unwrap()
    };
    wait_for("a scheduler", || {
        flotilla(format!("tso -e {scheduler}")).wait().unwrap().success().then_some(())
    });
    // The benchmark starts before there is a region or a leader.
    let bench = flotilla(format!("{BENCH} --cluster={scheduler} --cases=g2,g7"));
    cluster.stores.iter_mut().for_each(|store| store.start());
    let output = bench.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_measured(&String::from_utf8_lossy(&output.stdout), &["Unary|Put", "Stream|Get"]);
    let client = cluster.client(patient()).await;
    let keys = async || client.scan(ScanOptions::default()).collect().await.unwrap().len();
    assert_eq!(keys().await, 0);

    let long = "bench --no-etcd --cases=g3 --keys=1000 --rounds=1 --seconds=300";
    for signal in [Signal::SIGINT, Signal::SIGHUP] {
        // The tests themselves may run under `nohup`.
        let mut bench = command_in(&["env", "--default-signal=HUP"].map(String::from), &home);
        bench.args(long.split(' ')).arg(format!("--cluster={scheduler}"));
        let mut bench = bench.stderr(Stdio::null()).spawn().unwrap();
        wait_for_async("the keys", async || (keys().await == 1000).then_some(())).await;
        kill(Pid::from_raw(bench.id().cast_signed()), signal).unwrap();
        assert_eq!(bench.wait().unwrap().code(), Some(130));
        assert_eq!(keys().await, 0);
    }
}

#[test]
fn every_aged_workload_reads_the_right_rows_and_has_four_results() {
    let dir = tempfile::tempdir().unwrap();
    let mut bench = command(dir.path());
    bench.args("bench --no-etcd --cases=aged --aged-scale=0.001 --dir".split(' ')).arg(dir.path());
    let output = bench.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report = String::from_utf8_lossy(&output.stdout).replace(' ', "");
    assert_eq!(report.matches("|Flotilla|").count(), 10, "{output:?}");
    assert_eq!(report.matches("\n|aged-").count(), 10 + 4 * 10, "{report}");
    assert!(!report.contains("notmeasured"), "{report}");
}

#[test]
fn two_builds_are_compared_on_a_new_cluster_for_every_run() {
    let dir = tempfile::tempdir().unwrap();
    let [other, calls, data] = ["other", "calls", "data"].map(|name| dir.path().join(name));
    let flotilla = command(dir.path()).get_program().to_owned();
    let against = |script: &str| {
        fs::write(&other, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&other, fs::Permissions::from_mode(0o755)).unwrap();
        let mut bench = command(dir.path());
        bench.args("bench --cases=g3 --pairs=2 --seconds=0.1 --warmup=0 --keys=1000".split(' '));
        let output = bench.arg("--against").arg(&other).arg("--dir").arg(&data).output().unwrap();
        assert_eq!(fs::read_dir(&data).unwrap().count(), 0, "{output:?}");
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code(), text(output.stdout), text(output.stderr))
    };

    let (code, report, progress) =
        against(&format!("echo $1 >> '{}'; exec '{}' \"$@\"", calls.display(), flotilla.display()));
    assert_eq!(code, Some(0), "{progress}");
    assert_eq!(fs::read_to_string(calls).unwrap(), "--version\nplayground\nplayground\n");
    let runs =
        progress.lines().filter_map(|line| line.split_once(" build: ")?.0.rsplit(' ').next());
    assert_eq!(runs.collect::<Vec<_>>(), ["this", "other", "other", "this"]);
    assert_eq!(report.matches("\n| g3 ").count(), 4, "{report}");
    // Unlike a rate, this figure exists even if no request ends within the measured time.
    let switches = report.lines().find(|row| row.contains("task switches per request")).unwrap();
    let verdict = switches.split('|').nth(8).unwrap().trim();
    assert!(["better", "worse", "no difference"].contains(&verdict), "{report}");

    let (code, _, error) = against("echo etcd 3.5.1");
    assert!(code == Some(2) && error.contains("does not print a version of flotilla"), "{error}");
}

#[test]
fn values_of_a_chosen_size_are_written_read_and_listed() {
    let dir = tempfile::tempdir().unwrap();
    let flags = "--cases=values,etcd-values --values-mb=1 --value-bytes=1500 --compressible=50";
    let output =
        command(dir.path()).args(BENCH.split(' ')).args(flags.split(' ')).output().unwrap();

    assert!(output.status.success(), "{output:?}");
    let report = String::from_utf8_lossy(&output.stdout);
    assert_eq!(report.matches(" /s ").count(), 8, "{report}");
    assert_eq!(report.matches("write-ahead log").count(), 3, "{report}");
}
