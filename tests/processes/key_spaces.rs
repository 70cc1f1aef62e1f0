//! `--etcd` as the third key space of commands, and the notes about keys in other spaces.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use client::Security;
use serde_json::{Value, json};

use crate::harness::background::Background;
use crate::harness::certificates::Certificates;
use crate::harness::commands::list;
use crate::harness::forwarded_port::forward;
use crate::harness::{Cluster, Commands, Outcome, Playground, patient, wait_for};

/// Repeats the command, because on a busy machine the search may reach its time limit.
fn await_note(servers: &impl Commands, args: &[&str], note: &str) {
    wait_for(&args.join(" "), || servers.run_args(args).stderr.contains(note).then_some(()));
}

#[test]
fn verbs_use_the_keys_of_a_gateway() {
    let cluster = Playground::new(&["--nodes=1", "--etcd"]);
    cluster.run("put a 1 --etcd").is(0, "");
    cluster.run("--etcd put b 2").is(0, "");
    cluster.run("put r raw").is(0, "");
    cluster.run("get a --etcd").is(0, "1\n");
    cluster.run("scan --etcd").is(0, "a\t1\nb\t2\n");
    cluster.run("scan --etcd --limit 1 --keys-only").is(0, "a\n");
    cluster.run("scan --etcd --limit 0").is(0, "");
    cluster.run("rscan --etcd --limit 1").is(0, "b\t2\n");
    cluster.feed("shell", "get a --etcd; get r").is(0, "1\nraw\n");
    cluster.feed("shell --etcd", "put t 3 --txn; del b b; scan").is(0, "a\t1\n");
    for (line, refused) in [
        ("get a --etcd --txn", "--txn"),
        ("get a --etcd --at now", "--at"),
        ("put a 2 --etcd --ttl 1h", "--ttl"),
        ("watch a --etcd --from now", "--from"),
        ("--etcd incr a", "--etcd works only"),
    ] {
        cluster.run(line).is(2, "").says(refused);
    }
    cluster.feed("shell", "begin; put a 2 --etcd").ends(2).says("a transaction cannot");

    await_note(&cluster, &["get", "a"], "etcd's API has the key 'a'");
    await_note(&cluster, &["txn", "lock a"], "etcd's API has the key 'a'");
    await_note(&cluster, &["get", "r", "--etcd"], "raw data has the key 'r'");
    await_note(&cluster, &["get", "t", "--etcd"], "transactional data has the key 't'");
    await_note(&cluster, &["scan", "--txn", "--prefix", "etcd/"], "--etcd shows its keys");
    for operation in ["if r absent", "insert r 1", "incr r", "put r 1", "mput r 1", "del r"] {
        await_note(&cluster, &["txn", operation], "raw data has the key 'r'");
    }
}

#[test]
fn why_explains_a_key_of_the_gateways() {
    let cluster = Playground::new(&["--stores=1", "--etcd"]);
    cluster.run("put order paid --etcd").is(0, "");
    cluster.run("region split --txn etcd/k/order").ends(0);
    cluster.run("region split --txn etcd/l/").ends(0);
    // On a busy machine the reads may reach their time limit.
    let explain = |key: &str, regions: usize| {
        wait_for("all regions, and the gateway's answer", || {
            let printed = cluster.run_args(&["why", key, "-o", "json"]).stdout;
            let why: Value = serde_json::from_str(&printed).ok()?;
            (why["etcd"]["error"].is_null() && list(&why["regions"]).len() == regions)
                .then_some(why)
        })
    };
    let why = explain("order", 2);
    assert_eq!([&why["etcd"]["value"], &why["etcd"]["version"]], ["paid", "1"]);
    assert_eq!(why["regions"][0]["holds"], json!(["raw", "transactional", "etcd log"]));
    assert_eq!(why["regions"][1]["holds"], json!(["etcd"]));
    let absent = explain("other", 1);
    assert_eq!(absent["etcd"], Value::Null);
    assert_eq!(absent["regions"][0]["holds"], json!(["raw", "transactional"]));

    let prints = |line: &str, code: i32, text: &str| {
        wait_for(text, || {
            let outcome = cluster.run(line);
            (outcome.code == code && outcome.text().contains(text)).then_some(())
        });
    };
    prints("why order", 0, "etcd value\t'paid'\n");
    cluster.run("playground stop etcd-1").ends(0);
    prints("why order", 0, "etcd value\tunknown: ");
    prints("why order --etcd", 7, "needs a gateway");
}

#[test]
fn the_option_needs_a_gateway_beside_separate_servers() {
    let cluster = Playground::new(&["--stores=1", "--etcd"]);
    cluster.run("put a 1 --etcd").is(0, "");
    cluster.run("playground stop etcd-1").ends(0);
    cluster.run("get a --etcd").is(4, "").says("--etcd needs a gateway");
}

#[test]
fn a_descending_scan_in_pages_reads_one_revision() {
    let cluster = Playground::new(&["--nodes=1", "--etcd"]);
    let value = "v".repeat(4 << 10);
    let puts: Vec<_> = (0..1_100).map(|number| format!("put k{number:04} {value}")).collect();
    cluster.feed("shell --etcd", puts.join("\n")).ends(0);
    let ascending = cluster.run("scan --etcd").stdout;
    let expected: Vec<_> = ascending.lines().rev().collect();
    assert_eq!(expected.len(), puts.len());
    let limited = cluster.run("rscan --etcd --limit 1050").stdout;
    assert!(Vec::from_iter(limited.lines()) == expected[..1_050]);
    cluster.run("rscan --etcd --prefix none").is(0, "");

    // The first page is larger than a pipe, so the scan waits while the keys change.
    let mut command = cluster.command();
    let mut scan = command.args(["rscan", "--etcd"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(scan.stdout.take().unwrap());
    output.fill_buf().unwrap();
    cluster.feed("shell --etcd", "del k0000; put k0001 changed; put k0002a new").ends(0);
    let found: Vec<_> = output.lines().map(Result::unwrap).collect();
    assert!(scan.wait().unwrap().success());
    assert!(found == expected);
}

#[test]
fn a_watch_outlasts_its_gateway() {
    let cluster = Playground::new(&["--nodes=1", "--etcd"]);
    let mut command = cluster.command();
    command.args(["watch", "k", "--etcd", "--limit=2"]);
    let mut watch = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    BufReader::new(watch.stderr.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
    cluster.feed("shell --etcd", "put k 1; put other 2").ends(0);
    cluster.run("playground kill node-1").ends(0);
    cluster.run("playground start node-1").ends(0);
    wait_for("a deletion", || (cluster.run("del k --etcd").code == 0).then_some(()));
    wait_for("the end of the watch", || watch.try_wait().unwrap());
    Outcome::from(watch.wait_with_output().unwrap()).is(0, "put\tk\t1\ndelete\tk\t\n");
}

#[test]
fn a_watch_leaves_a_paused_gateway_within_seconds() {
    let cluster = Playground::new(&["--nodes=1", "--etcd"]);
    let mut watch = Background::start(&cluster, &["watch", "k", "--etcd"]);
    watch.prints("watching", 1);
    cluster.run("playground pause node-1").ends(0);
    let paused = Instant::now();
    watch.prints("waits for a gateway", 1);
    let waited = paused.elapsed();
    cluster.run("playground resume node-1").ends(0);
    assert!(waited < Duration::from_secs(10), "{waited:?}");
    wait_for("a write", || (cluster.run("put k 1 --etcd").code == 0).then_some(()));
    watch.prints("put\tk\t1", 1);
}

#[test]
fn a_gateway_is_called_with_the_certificate_of_the_command() {
    let cluster = Playground::new(&["--nodes=1", "--etcd", "--tls"]);
    let certificates = Certificates(cluster.dir.join("data/certs"));
    let run = |line| certificates.run("admin", &cluster.endpoints[0], line);
    assert_eq!(run("put k 1 --etcd"), (0, String::new()));
    assert_eq!(run("get k --etcd"), (0, "1\n".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gateway_of_a_node_starts_for_the_option_but_not_for_a_note() {
    let mut cluster = Cluster::start(1).await;
    let address = cluster.endpoints[0].clone();
    cluster.endpoints[0] = forward(&address).await;
    cluster.client(patient()).await.put("r", "raw").await.unwrap();
    await_note(&cluster, &["get", "r", "--txn"], "raw data has the key 'r'");
    cluster.run("count --txn").is(0, "0\n");
    let metrics = Security::default().get(&address, "/metrics").await.unwrap();
    assert!(!metrics.contains("\nflotilla_etcd_"));

    cluster.run("put k 1 --etcd").is(0, "");
    cluster.run("get k --etcd").is(0, "1\n");
}
