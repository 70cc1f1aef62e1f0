//! Options without an effect, those of the benchmark, files that a server cannot read yet, and
//! memory budgets in percent.

use crate::harness::machine::MemoryLimit;
use crate::harness::{Commands, Outcome, Playground, command, command_in};

#[test]
fn only_typed_options_cause_a_warning() {
    let home = tempfile::tempdir().unwrap();
    let mut list = command(home.path());
    list.args(["playground", "ls", "--txn"]).env("FLOTILLA_TIMEOUT", "1s");
    Outcome::of(&mut list).ends(0).says("--txn has no effect").omits("--timeout");
}

#[test]
fn a_missing_certificate_is_not_an_invalid_setting() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("invalid"), "text").unwrap();
    for server in ["scheduler", "store", "node", "etcd"] {
        for (file, code) in [("late", 1), ("invalid", 2)] {
            let mut start = command(home.path());
            start.args([server, "--ca-path", file, "--cert-path", file, "--key-path", file]);
            Outcome::of(start.current_dir(home.path())).ends(code).says(file);
        }
    }
}

#[test]
fn the_benchmark_prints_json_and_needs_time() {
    let cluster = Playground::new(&["--nodes=1"]);
    let flags = "--warmup=0 --keys=1000";
    let bench = format!("bench --cluster={} {flags} --seconds=", cluster.endpoints[0]);
    cluster.run(&format!("{bench}0")).is(2, "");
    cluster.run(&format!("{bench}-5")).is(2, "");
    let report = cluster.json(&Vec::from_iter(format!("{bench}0.3").split(' ')));
    for (index, name) in ["put", "get"].into_iter().enumerate() {
        let row = &report[index];
        assert!(row["operation"] == name && row["rate"].as_f64() > Some(0.0), "{report}");
    }
}

#[test]
fn every_server_resolves_a_percentage_of_memory() {
    let home = tempfile::tempdir().unwrap();
    for server in ["store", "node", "etcd", "as-etcd"] {
        let mut start = command(home.path());
        start.arg(server).env("FLOTILLA_MEMORY_BUDGET_BYTES", "0.000001%");
        Outcome::of(start.current_dir(home.path())).ends(2).says("must be at least");
    }
}

#[test]
fn a_percentage_of_memory_follows_the_cgroup() {
    let Some(limit) = MemoryLimit::new("percentage", 256 << 20) else { return };
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("store.toml");
    // The smallest budget of a store is 16 MiB, which is 6.25% of the limit.
    for (budget, code) in [("6.25%", 0), ("6.24%", 2)] {
        std::fs::write(&file, format!("memory_budget_bytes = '{budget}'")).unwrap();
        let mut check = command_in(&limit.launcher(), home.path());
        Outcome::of(check.args(["config", "check", "store"]).arg(&file)).ends(code);
    }
}

#[test]
fn the_help_of_a_node_is_short_and_its_other_flags_work() {
    let home = tempfile::tempdir().unwrap();
    let run = |line: &str| Outcome::of(command(home.path()).args(line.split(' ')));
    let help = run("node -h").ends(0).text();
    assert!(help.lines().count() < 70 && !help.contains("--tick-ms"), "{help}");
    for text in
        ["--addr", "--name", "--join", "--token-file", "remove", "`flotilla config default node`"]
    {
        assert!(help.contains(text), "{text}: {help}");
    }
    let long = run("node --help").ends(0).text();
    assert!(long.lines().count() < 140 && long.contains("--tick-ms"), "{long}");
    run("node --tick-ms often").ends(2).says("--tick-ms: 'often'");
}
