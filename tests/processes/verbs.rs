//! The verbs for data, run as a user does: one process per command, on a playground.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};

use crate::harness::{Commands, Outcome, Playground, command, pid_of, wait_for};

#[test]
fn a_command_that_waits_for_stdin_can_be_interrupted() {
    let dir = tempfile::tempdir().unwrap();
    let mut waiting = Vec::new();
    for _ in 0..8 {
        let mut command = command(dir.path());
        command.args(["put", "k", "--file", "-"]).stdin(Stdio::piped()).stderr(Stdio::null());
        waiting.push(command.spawn().expect("the binary starts"));
    }
    // Nothing shows that a process reads stdin.
    std::thread::sleep(std::time::Duration::from_secs(1));
    for mut command in waiting {
        kill(pid_of(&command), Signal::SIGINT).expect("it is running");
        let status = wait_for("a command that ends", || command.try_wait().expect("a child"));
        // The signal itself ends the process if it comes before the process listens for it.
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        assert_eq!(code, Some(130), "{status}");
    }
}

#[test]
fn verbs_for_data() {
    let playground = Playground::new(&["--nodes=3"]);

    // One key.
    assert_eq!(playground.ok(&["put", "a", "1"]), "");
    assert_eq!(playground.ok(&["get", "a"]), "1\n");
    assert_eq!(playground.ok(&["get", "a", "-o", "json"]), "{\"key\":\"a\",\"value\":\"1\"}\n");
    assert_eq!(playground.ok(&["append", "a", "23"]), "3\n");
    assert_eq!(playground.ok(&["--plain-writes", "append", "new", "x"]), "1\n");
    assert_eq!(playground.ok(&["get", "a", "-o", "raw"]), "123");
    assert_eq!(playground.ok(&["del", "a", "new", "never-there"]), "");
    playground.run_args(&["get", "a"]).is(3, "").says("not found");

    // Many keys and ranges.
    playground.ok(&["mput", "--escaped", "k1", "v1", "k2", "v2", "k3", "v3", "\\xff\\xff", "end"]);
    assert_eq!(playground.ok(&["mget", "k3", "k1"]), "k3\tv3\nk1\tv1\n");
    assert_eq!(playground.run_args(&["mget", "k1", "nope"]).code, 3);
    assert_eq!(playground.ok(&["scan", "k1", "k3"]), "k1\tv1\nk2\tv2\n");
    assert_eq!(playground.ok(&["scan", "--prefix", "k", "--keys-only"]), "k1\nk2\nk3\n");
    assert_eq!(playground.ok(&["rscan", "--limit", "2"]), "\\xff\\xff\tend\nk3\tv3\n");
    assert_eq!(playground.ok(&["scan", "--reverse", "k1", "k3"]), "k2\tv2\nk1\tv1\n");
    assert_eq!(playground.ok(&["scan", "--hex", "--prefix", "6b", "-l", "1"]), "k1\tv1\n");

    // `del-range` needs a confirmation, which is impossible without a terminal.
    playground.run_args(&["del-range", "--prefix", "k"]).ends(2);
    assert_eq!(playground.run_args(&["del-range", "--yes"]).code, 2, "a range is required");
    playground.run_args(&["del-range", "--yes", "--prefix", ""]).ends(2);
    playground.ok(&["del-range", "--prefix", "k", "--yes"]);
    assert_eq!(
        playground.ok(&["scan", "-o", "json"]),
        "[{\"key_b64\":\"//8=\",\"value\":\"end\"}]\n"
    );
    playground.ok(&["del-range", "--all", "--yes"]);
    assert_eq!(playground.ok(&["scan"]), "");

    bytes_survive(&playground);
    large_values_are_read_back(&playground);
    errors_are_reported(&playground);
    load_and_export(&playground);
    status_is_healthy_until_a_store_dies(&playground);
    assert_eq!(playground.stop(), Some(0));
}

fn bytes_survive(playground: &Playground) {
    let value: Vec<u8> = (0..=255).collect();
    playground.feed_args(&["put", "--escaped", "x'00ff0a'", "--file", "-"], &value).ends(0);
    assert_eq!(playground.run_args(&["get", "--escaped", "\\0\\xff\\n"]).bytes, value);
    let shown = playground.ok(&["get", "--hex", "00ff0a", "-o", "plain"]);
    playground.ok(&["put", "--escaped", "copy", shown.trim_end_matches('\n')]);
    assert_eq!(playground.run_args(&["get", "copy", "-o", "raw"]).bytes, value);
    playground.ok(&["del", "--escaped", "copy", "x'00ff0a'"]);
}

/// Values whose total size exceeds the limit of one scan response, one of them by itself.
fn large_values_are_read_back(playground: &Playground) {
    let sizes = [1_500_000, 1_500_000, 5_500_000, 1_500_000, 10];
    let keys = ["big0", "big1", "big2", "big3", "big4"];
    for (key, size) in keys.iter().zip(sizes) {
        let value = vec![key.as_bytes()[3]; size];
        playground.feed_args(&["put", key, "--file", "-"], &value).ends(0);
    }
    let expected: String = keys
        .iter()
        .zip(sizes)
        .map(|(key, size)| format!("{key}\t{}\n", key[3..].repeat(size)))
        .collect();
    let same = |args: &[&str]| assert!(playground.ok(args) == expected, "{args:?} differs");
    same(&["scan", "--prefix", "big"]);
    same(&["mget", "big0", "big1", "big2", "big3", "big4"]);
    let reverse = playground.ok(&["rscan", "--prefix", "big"]);
    let reversed: String = expected.lines().rev().map(|line| format!("{line}\n")).collect();
    assert!(reverse == reversed, "rscan differs");
    playground.ok(&["del-range", "--prefix", "big", "--yes"]);
}

fn errors_are_reported(playground: &Playground) {
    playground.fails(&["scan", "--revers"], 2, &["--reverse"]);
    playground.fails(&["gett", "k"], 2, &["get"]);
    playground.fails(&["put", "", "v"], 1, &["key", "empty"]);
    playground.fails(&["put", &"k".repeat(9_000), "v"], 1, &["key", "9000", "8192"]);
    playground.fails(&["get", "--escaped", "\\q"], 2, &["\\q"]);
    playground.fails(&["put", "k", "--file", "/no/such/file"], 1, &["/no/such/file"]);
    playground.fails(&["mput", "a", "b", "c"], 2, &["c"]);
    playground.fails(&["playground", "--schedulers", "2"], 2, &["even"]);
    let big = vec![b'v'; (6 << 20) + 1];
    let output = playground.feed_args(&["put", "big", "--file", "-"], &big);
    output.ends(1).says("6291456");
    playground.run_args(&["get", "k", "--endpoints", "127.0.0.1:1"]).ends(4);
}

fn load_and_export(playground: &Playground) {
    let stanza =
        |n: usize| format!("Package: pkg{n:04}\nVersion: {n}\nDescription: the {n}th\n .\n more\n");
    let input: String = (0..500).map(|n| stanza(n) + "\n").collect();
    let args = ["load", "--format", "debian-stanzas", "--batch", "7"];
    playground.feed_args(&args, input.as_bytes()).ends(0).says("500 records");
    assert_eq!(playground.run_args(&["get", "pkg0123", "-o", "raw"]).bytes, stanza(123).as_bytes());
    assert_eq!(playground.ok(&["scan", "--prefix", "pkg049", "-k"]).lines().count(), 10);

    let exported = playground.ok(&["export"]);
    assert_eq!(exported.lines().count(), 500);
    let plain = playground.ok(&["scan"]);
    playground.ok(&["del-range", "--all", "--yes"]);
    playground.feed_args(&["load"], exported.as_bytes()).ends(0);
    assert_eq!(playground.ok(&["export"]), exported);
    playground.ok(&["del-range", "--all", "--yes"]);
    playground.feed_args(&["load", "--format", "tsv"], plain.as_bytes()).ends(0);
    assert_eq!(playground.ok(&["export"]), exported);

    playground.ok(&["put", "pkg0000", "short-lived", "--ttl", "1h"]);
    let exported = playground.ok(&["export", "--prefix", "pkg000"]);
    assert_eq!(exported.matches("ttl_seconds").count(), 1, "{exported}");
    playground.ok(&["del-range", "--all", "--yes"]);
    playground.feed_args(&["load"], exported.as_bytes()).ends(0);
    let left: u64 = playground.ok(&["ttl", "pkg0000"]).trim().parse().expect("seconds");
    assert!((1..=3600).contains(&left), "{left}");
    assert_eq!(playground.ok(&["ttl", "pkg0001"]), "never\n");

    let bad = playground.feed_args(&["load"], b"{\"key\":\"a\",\"value\":\"1\"}\nnonsense\n");
    bad.ends(1).says("stdin: line 2");

    // As saved on Windows, with a key that is too long.
    let file = playground.dir.join("windows.tsv");
    let lines = format!("\u{feff}first\t1\r\n{}\t2\r\nlast\t3\r\n\r\n", "k".repeat(9_000));
    std::fs::write(&file, lines).expect("the directory exists");
    let file = file.to_str().expect("UTF-8");
    playground
        .run_args(&["load", "--skip-bad", file])
        .ends(0)
        .says("windows.tsv: line 2: the key has 9000");
    assert_eq!(playground.ok(&["mget", "first", "last"]), "first\t1\nlast\t3\n");
}

/// The listener never accepts a connection, so it is as silent as a paused server.
#[test]
fn the_timeout_bounds_the_first_connection() {
    let dir = tempfile::tempdir().expect("a directory");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    for verb in ["count", "members", "doctor"] {
        let mut command = command(dir.path());
        let outcome = Outcome::of(command.args([verb, "--timeout=50ms", "-e", &address]));
        outcome.ends(4).says(&format!("{address}: no answer within 50ms"));
    }
}

/// All stores are paused, and a separate scheduler answers. A write that was sent has an unknown
/// outcome (9); everything else can be retried (5).
#[test]
fn timeouts_have_exit_codes() {
    let playground = Playground::new(&[]);
    // On a busy machine, the time may pass before the command has connected.
    let run = |args: &[&str]| {
        wait_for("a connection", || {
            let output = playground.run_args(&[args, &["--timeout", "700ms"]].concat());
            let has_connected = !output.stderr.contains("or raise --timeout");
            has_connected.then_some((output.code, output.stderr))
        })
    };
    playground.ok(&["put", "k", "before"]);
    // A write is sent only on a stream that the store has accepted, so this shell reads first.
    let mut shell = playground.command();
    shell.args(["shell", "--plain-writes"]);
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut shell = shell.spawn().expect("the binary starts");
    let mut input = shell.stdin.take().expect("piped");
    let mut lines = BufReader::new(shell.stdout.take().expect("piped")).lines();
    writeln!(input, "get k").expect("the shell reads");
    assert_eq!(lines.next().and_then(Result::ok).as_deref(), Some("before"));

    playground.signal_stores(Signal::SIGSTOP);
    writeln!(input, "put k during --timeout 700ms").expect("the shell reads");
    drop(input);
    let sent = Outcome::from(shell.wait_with_output().expect("it ends"));
    let get = run(&["get", "k"]);
    let put = run(&["put", "k", "unsent"]);
    let plain = run(&["put", "k", "unsent", "--plain-writes"]);
    let load = run(&["load", "--generate", "1"]);
    playground.signal_stores(Signal::SIGCONT);
    assert_eq!(get.0, 5, "{}", get.1);
    assert_eq!(put.0, 5, "the session was not opened, so nothing was written: {}", put.1);
    assert_eq!(plain.0, 5, "no stream was accepted, so nothing was sent: {}", plain.1);
    assert!(load.0 != 0 && load.1.contains("repeat the whole load"), "{load:?}");
    sent.ends(9).says("undetermined");
    let value = playground.ok(&["get", "k"]);
    assert!(value == "before\n" || value == "during\n", "{value}");
}

fn status_is_healthy_until_a_store_dies(playground: &Playground) {
    let status: serde_json::Value = wait_for("a healthy cluster", || {
        let output = playground.run_args(&["status", "-o", "json"]);
        (output.code == 0).then(|| serde_json::from_str(&output.stdout).expect("JSON"))
    });
    assert_eq!(status["stores"].as_array().map(Vec::len), Some(3));
    assert_eq!(status["healthy"], true);
    assert!(status["cluster_id"].is_string(), "a u64 is a string in JSON");
    kill(playground.store_pids()[0], Signal::SIGKILL).expect("it is running");
    let output = playground.run_args(&["status"]);
    output.ends(7);
    assert!(output.stdout.contains("unreachable"), "{}", output.stdout);
    // The cluster continues to serve.
    playground.ok(&["put", "after", "the kill"]);
    assert_eq!(playground.ok(&["get", "after"]), "the kill\n");
}

/// Only RocksDB keeps data.
#[cfg(feature = "rocksdb")]
#[test]
fn playground_exec_runs_a_command_and_the_data_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let run = |script: &str, place: &[&str]| {
        let exec = format!("{} {script}", crate::harness::binary().display());
        let mut command = command(dir.path());
        command.args(["playground", "--port", "0", "--exec", &exec]).args(place);
        Outcome::of(&mut command)
    };
    let data = dir.path().join("kept");
    let kept = ["--data-dir", data.to_str().expect("UTF-8")];
    run("put stays here", &kept).ends(0);
    run("get stays", &kept).is(0, "here\n");
    let ephemeral = run("get stays", &["--ephemeral"]);
    assert_eq!(ephemeral.code, 3, "the exit code of the command: {}", ephemeral.stderr);
}

/// Only RocksDB keeps data.
#[cfg(feature = "rocksdb")]
#[test]
fn a_playground_continues_an_existing_cluster_of_another_size() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let run = |counts: &[&str], script: &str| {
        let exec = format!("{} {script}", crate::harness::binary().display());
        let mut command = command(dir.path());
        command.args(["playground", "--port", "0", "--exec", &exec, "--data-dir"]).arg(&data);
        Outcome::of(command.args(counts))
    };
    run(&["--stores", "3"], "put kept yes").ends(0);

    // The number of schedulers is fixed. An additional store joins.
    run(&["--stores", "4", "--schedulers", "3"], "get kept")
        .is(0, "yes\n")
        .says("starting 1, not 3")
        .says("store-4");

    // All stores are started, because each may have data that the others need for a majority.
    run(&["--stores", "1"], "get kept").is(0, "yes\n").says("starting 4, not 1");
}

#[test]
fn commands_find_the_running_playground() {
    let dir = tempfile::tempdir().unwrap();
    let playground = Playground::start(dir.path(), &["--nodes", "1"]);
    let run = |args: &[&str]| Outcome::of(command(dir.path()).args(args));
    run(&["put", "found", "yes"]).ends(0);
    assert_eq!(playground.stop(), Some(0));
    let stopped = run(&["get", "found", "--endpoints", ""]);
    assert_ne!(stopped.code, 0);
}
