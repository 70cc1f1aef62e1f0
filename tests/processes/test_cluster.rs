//! The crate and the Python recipe that start clusters for the tests of other projects.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use client::Client;
use flotilla_test_cluster::{Builder, Cluster};

use crate::harness::machine::is_installed;
use crate::harness::{binary, command, patient, wait_for};

fn builder(stores: usize) -> Builder {
    Cluster::builder(stores).binary(binary())
}

/// The number of processes with data in `dir`.
fn processes_in(dir: &Path) -> usize {
    let all = std::fs::read_dir("/proc").expect("Linux").flatten();
    let lines = all.filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok());
    lines.filter(|line| line.contains(&format!("{}/", dir.display()))).count()
}

fn succeeds(cluster: &Cluster, args: &[&str]) {
    let output = cluster.command().args(args).arg("--timeout=1m").output().expect("it runs");
    assert!(output.status.success(), "{args:?}: {output:?}");
}

#[tokio::test]
async fn clusters_are_separate_and_end_on_drop() {
    let clusters = [1, 4].map(|stores| (stores, builder(stores).start().unwrap()));
    for (stores, cluster) in clusters {
        let client = Client::connect(cluster.endpoints(), patient()).await.unwrap();
        assert_eq!(client.get("key").await.unwrap(), None);
        client.put("key", "value").await.unwrap();
        let dir = cluster.data_dir().to_owned();
        assert_eq!(processes_in(&dir), stores + 1);
        succeeds(&cluster, &["playground", "pause", "store-1"]);
        drop(cluster);
        assert_eq!((processes_in(&dir), dir.exists()), (0, false));
    }
}

#[test]
fn a_cluster_of_nodes_has_one_process_for_each_and_ends_on_drop() {
    let cluster = builder(3).nodes().start().unwrap();
    let dir = cluster.data_dir().to_owned();
    assert_eq!((processes_in(&dir), cluster.endpoints().len()), (3, 3));
    succeeds(&cluster, &["playground", "pause", "node-1"]);
    succeeds(&cluster, &["put", "key", "value"]);
    drop(cluster);
    assert_eq!((processes_in(&dir), dir.exists()), (0, false));
}

#[test]
fn a_new_cluster_does_not_wait_for_an_election_timeout() {
    // The election timeout is 50 seconds, longer than a playground may take to start.
    let cluster =
        builder(3).args(["--tls", "--store-setting=election_ticks=1000"]).start().unwrap();
    succeeds(&cluster, &["put", "key", "value"]);
}

#[test]
fn a_failed_start_names_the_cause() {
    for (builder, cause) in [
        (builder(0), "--stores"),
        (builder(1).args(["--store-setting=tick_ms=0"]), "tick_ms"),
        (builder(1).binary("/nonexistent/flotilla"), "FLOTILLA_BIN"),
    ] {
        let error = builder.start().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn the_exit_code_and_not_the_message_decides_whether_a_start_is_repeated() {
    for (code, message, attempts) in [(1, "no", 3), (2, "port 1 is in use", 1)] {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("flotilla");
        let script = format!("#!/bin/sh\necho >>\"$0.runs\"\necho {message} >&2\nexit {code}");
        // If this process wrote the file, the child of another test could inherit it while it is
        // open, and then it could not be run.
        let write = ["-c", r#"echo "$0" >"$1" && chmod +x "$1""#, &script];
        assert!(Command::new("sh").args(write).arg(&program).status().unwrap().success());
        let error = builder(1).binary(&program).start().unwrap_err().to_string();
        assert!(error.ends_with(message), "{error}");
        let runs = std::fs::read_to_string(program.with_extension("runs")).unwrap();
        assert_eq!(runs.lines().count(), attempts);
    }
}

/// Starts a program that prints the directory of its cluster and then waits for stdin.
fn start_owner(program: &mut Command) -> (Child, PathBuf) {
    program.env("FLOTILLA_BIN", binary()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut owner = program.spawn().expect("it runs");
    let mut lines = BufReader::new(owner.stdout.as_mut().expect("a pipe")).lines();
    let dir = lines.find_map(|line| Some(line.ok()?.split_once("data in ")?.1.into()));
    (owner, dir.expect("it has started a cluster"))
}

fn kill_owner((mut owner, dir): (Child, PathBuf)) {
    assert_eq!(processes_in(&dir), 4);
    owner.kill().expect("it runs");
    owner.wait().expect("it has ended");
    wait_for("the end of the cluster", || (processes_in(&dir) == 0 && !dir.exists()).then_some(()));
}

#[test]
fn a_killed_test_leaves_nothing() {
    if std::env::var_os("OWNS_CLUSTER").is_some() {
        let cluster = Cluster::start(3).unwrap();
        println!("data in {}", cluster.data_dir().display());
        std::io::stdin().read_line(&mut String::new()).unwrap();
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut test = Command::new(std::env::current_exe().unwrap());
    test.args(["--nocapture", "a_killed_test_leaves_nothing"]);
    let owner = start_owner(test.env("OWNS_CLUSTER", "1").env("XDG_STATE_HOME", home.path()));
    let kill = command(home.path()).args(["playground", "kill", "store-1"]).output().unwrap();
    assert_eq!(kill.status.code(), Some(3), "the user's commands do not find a test's cluster");
    kill_owner(owner);
}

const PYTHON_TEST: &str = r#"
import os, subprocess
from flotilla_cluster import Cluster

with Cluster(1) as cluster:
    flotilla = [os.environ["FLOTILLA_BIN"], "--timeout=1m", "--endpoints", cluster.endpoint]
    subprocess.check_call([*flotilla, "put", "key", "value"])
    assert subprocess.check_output([*flotilla, "get", "key"]) == b"value\n"
assert not os.path.exists(cluster.data_dir)
assert not os.path.exists(Cluster(1).data_dir), "it ends with the object"
try:
    Cluster(0)
    assert False
except RuntimeError as error:
    assert "--stores" in str(error), error
cluster = Cluster()
input(f"data in {cluster.data_dir}\n")
"#;

#[test]
fn the_python_recipe_starts_and_ends_clusters() {
    if !is_installed("python3") {
        return;
    }
    let recipe = concat!(env!("CARGO_MANIFEST_DIR"), "/../test-cluster");
    let mut python = Command::new("python3");
    kill_owner(start_owner(python.args(["-B", "-c", PYTHON_TEST]).env("PYTHONPATH", recipe)));
}

#[test]
fn a_process_starts_again_after_the_binary_was_replaced() {
    let dir = tempfile::tempdir_in(binary().parent().unwrap()).unwrap();
    let installed = dir.path().join("flotilla");
    std::fs::hard_link(binary(), &installed).unwrap();
    let cluster = builder(1).binary(&installed).start().unwrap();
    std::fs::remove_file(&installed).unwrap();
    std::fs::hard_link(binary(), &installed).unwrap();
    succeeds(&cluster, &["playground", "kill", "store-1"]);
    succeeds(&cluster, &["playground", "start", "store-1"]);
}

#[test]
fn processes_that_have_the_ids_of_a_killed_playground_get_no_signal() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("flotilla/playgrounds");
    let pid = std::process::id();
    std::fs::create_dir_all(&dir).unwrap();
    let store = serde_json::json!({"name": "store-1", "pid": pid, "address": "", "log": ""});
    let left =
        serde_json::json!({"pid": pid, "endpoints": [], "data_dir": "", "processes": [store]});
    std::fs::write(dir.join(format!("{pid}.json")), left.to_string()).unwrap();
    let socket = tokio::net::UnixSocket::new_stream().unwrap();
    socket.bind(dir.join(format!("{pid}.sock"))).unwrap();
    let resume = command(home.path()).args(["playground", "resume", "store-1"]).output().unwrap();
    assert_eq!(resume.status.code(), Some(3), "{resume:?}");
}
