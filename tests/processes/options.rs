//! Options without an effect, those of the benchmark, and files that a server cannot read yet.

use crate::harness::{Commands, Outcome, Playground, command};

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
    let cluster = Playground::new(&["--stores=1"]);
    let flags = "--no-etcd --cases=put-plain,get-plain --rounds=1 --warmup=0 --keys=1000";
    let bench = format!("bench --cluster={} {flags} --seconds=", cluster.endpoints[0]);
    cluster.run(&format!("{bench}0")).is(2, "");
    cluster.run(&format!("{bench}-5")).is(2, "");
    let report = cluster.json(&Vec::from_iter(format!("{bench}0.3").split(' ')));
    for (index, name) in ["put-plain", "get-plain"].into_iter().enumerate() {
        let goal = &report["goals"][index];
        assert!(goal["name"] == name && goal["ours"].is_number(), "{report}");
    }
}
