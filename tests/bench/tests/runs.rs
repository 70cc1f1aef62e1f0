//! Whole runs of the benchmark. No test looks at how large a figure is.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_bench-cases");
const BENCH: &str = "--no-etcd --verbose --rounds=1 --seconds=0.1 --warmup=0 --keys=1000";

/// `make build` and `make test` put the binary beside the benchmark.
fn flotilla() -> PathBuf {
    Path::new(PROGRAM).with_file_name("flotilla")
}

/// A command of the benchmark with a clean environment.
fn command(home: &Path) -> Command {
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("HOME", home).arg("--flotilla").arg(flotilla());
    command
}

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

#[test]
fn nodes_and_separate_servers_are_measured_beside_the_echo() {
    for layout in [&[][..], &["--separate"]] {
        let dir = tempfile::tempdir().unwrap();
        let mut bench = command(dir.path());
        bench.args(BENCH.split(' ')).arg("--cases=put-unary,get-unary,get-echo,scan,tls");
        let output = bench.args(layout).output().unwrap();

        assert!(output.status.success(), "{output:?}");
        let report = String::from_utf8_lossy(&output.stdout);
        assert_measured(&report, &["Stream|Put", "Stream|Get", "Tls|Put", "Tls|Get"]);
        assert_measured(&report, &["Unary|Put", "Unary|Get", "Unary|Scan"]);
        assert_measured(&report, &["EchoStream|Get", "EchoUnary|Get", "EchoUnary|Scan"]);
    }
}

#[test]
fn every_aged_workload_reads_the_right_rows_and_has_four_results() {
    let dir = tempfile::tempdir().unwrap();
    let mut bench = command(dir.path());
    bench.args("--no-etcd --cases=aged --aged-scale=0.001 --dir".split(' ')).arg(dir.path());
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
    let flotilla = flotilla();
    let against = |script: &str| {
        fs::write(&other, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&other, fs::Permissions::from_mode(0o755)).unwrap();
        let mut bench = command(dir.path());
        bench.args("--cases=put-latency --pairs=2 --seconds=0.1 --warmup=0 --keys=1000".split(' '));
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
    assert_eq!(report.matches("\n| put-latency ").count(), 4, "{report}");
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
