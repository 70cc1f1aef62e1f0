//! `flotilla watch`, and the watches of the client library on real stores.

use std::time::{Duration, Instant};

use client::{KeyRange, Settings, TxnOptions};
use nix::sys::signal::Signal;
use proto::flotillapb::HistoryRequest;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::OpenBreak;
use serde_json::Value;

use crate::harness::background::Background;
use crate::harness::commands::text;
use crate::harness::{Cluster, Commands, patient, wait_for};

/// The kind, the key and the value of each change in JSON lines, and the last cursor.
fn parse(lines: &str) -> (Vec<String>, String) {
    let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let (cursors, changes): (Vec<_>, Vec<_>) = records.partition(|one| one["op"] == "cursor");
    let shown =
        |one: &Value| format!("{} {} {}", text(&one["op"]), text(&one["key"]), one["value"]);
    let cursor = cursors.last().map_or("", |last| text(&last["cursor"]));
    (changes.iter().map(shown).collect(), cursor.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactional_changes_are_printed_in_order_and_a_cursor_resumes_them() {
    let cluster = Cluster::start(1).await;
    cluster.run("region split --txn k/m").ends(0);
    cluster.run("put k/before 0 --txn").ends(0);
    let mut watch = Background::start(&cluster, &["watch", "-p", "k/", "--txn", "-o", "jsonl"]);
    watch.prints("cursor", 2);
    cluster.ok(&["txn", "put k/z 1", "put other 2", "put k/a ''"]);
    cluster.run("put k/raw 3").ends(0);
    cluster.run("del k/z --txn").ends(0);
    watch.prints("delete", 1);
    let stopped = watch.stop(Signal::SIGINT);
    let (changes, cursor) = parse(&stopped.ends(130).stdout);
    assert_eq!(changes, [r#"put k/a """#, r#"put k/z "1""#, "delete k/z null"]);

    cluster.ok(&["txn", "put k/a 4", "put k/b 5"]);
    cluster.run("put k/c 6 --txn").ends(0);
    let from = |rest: &str| cluster.run(&format!("watch --from {cursor} {rest}"));
    let (changes, next) = parse(&from("-p k/ -l 1 -o jsonl").ends(0).stdout);
    assert_eq!(changes, [r#"put k/a "4""#, r#"put k/b "5""#], "the transaction is whole");
    let rest = cluster.run(&format!("watch --from {next} -l 1 -o csv"));
    assert!(rest.ends(0).stdout.contains("\nput,k/c,6,"), "{rest:?}");

    let script = r#"echo "$WATCH_OP $WATCH_KEY $(cat)"; [ "$WATCH_KEY" != k/c ] || exit 42"#;
    let failed = cluster.run_args(&["watch", "--from", &cursor, "--", "sh", "-c", script]);
    failed.is(42, "put k/a 4\nput k/b 5\nput k/c 6\n").says(&format!("resume with --from {next}"));
    from("k/c -l 1 -- no-such-program").ends(1).says("no-such-program");

    let timestamp = cursor.split('@').next().unwrap();
    cluster.run(&format!("watch --from {timestamp}@1")).ends(2).says("another cluster");
    cluster.run("watch --from 2999-01-01T00:00:00Z").ends(2).says("in the future");
    cluster.run("gc run --safe-point now").ends(0);
    from("-p k/").ends(1).says("garbage-collected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_of_raw_data_follows_the_newest_state() {
    let cluster = Cluster::start(1).await;
    cluster.run("mput k/a 1 k/b 2 other 3").ends(0);
    let mut watch = Background::start(&cluster, &["watch", "--prefix", "k/"]);
    watch.prints("put\tk/a\t1\nput\tk/b\t2\n", 1);
    for (line, printed) in [
        ("append k/a 1", "put\tk/a\t11\n"),
        ("del k/b", "delete\tk/b\t\n"),
        ("expire k/a 1s", "delete\tk/a\t\n"),
        ("put k/c 4", "put\tk/c\t4\n"),
        ("del-range k/c k/d --yes", "delete\tk/c\t\n"),
    ] {
        cluster.run(line).ends(0);
        watch.prints(printed, 1);
    }
    let stopped = watch.stop(Signal::SIGINT);
    assert_eq!(
        (stopped.stdout.lines().count(), stopped.stderr.matches("no history").count()),
        (7, 1)
    );
    cluster.load("many/", 10_001);
    cluster.run("watch --prefix many/").ends(1).says("10000 keys");
}

/// The idle intervals are beyond the test's time, so only a store can end each wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_wakes_its_watch_and_a_running_watch_outlasts_garbage_collection() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    cluster.run("gc set-life 1s").ends(0);
    let mut watch = client.watch(KeyRange::key("k"), client.timestamp().await.unwrap());
    let started = Instant::now();
    for number in 0..30 {
        let writer = client.clone();
        tokio::spawn(async move {
            let mut txn = writer.begin(Default::default()).await?;
            txn.put("k", number.to_string()).await?;
            txn.commit().await
        });
        while watch.next().await.unwrap().is_empty() {}
    }
    assert!(started.elapsed() < Duration::from_secs(100), "each round has waited for the timer");
    wait_for("a barrier", || {
        cluster.run("gc barriers ls").stdout.contains("reader/").then_some(())
    });
    cluster.run("put k unread --txn").ends(0);
    cluster.run("del k --txn").ends(0);
    cluster.run("gc run --safe-point now");
    let mut values = Vec::new();
    while values.len() < 2 {
        values.extend(watch.next().await.unwrap().into_iter().map(|change| change.value));
    }
    assert_eq!(values, [Some("unread".into()), None]);
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_region_is_named_and_the_watch_goes_on_afterwards() {
    let mut cluster = Cluster::start_separate(1).await;
    let client = cluster.client(patient()).await;
    let (region, _) = client.regions().await.unwrap().remove(0);
    let hasty = client.with_settings(Settings { budget: Duration::from_secs(2), ..patient() });
    let mut watch = hasty.watch(KeyRange::default(), client.timestamp().await.unwrap());
    cluster.run("put k v --txn").ends(0);
    cluster.stores[0].kill();
    let name = format!("region {} holds the watch back", region.id);
    while !watch.next().await.unwrap_err().to_string().contains(&name) {}
    cluster.stores[0].start();
    let changes = loop {
        match watch.next().await {
            Err(error) => assert!(error.is_retryable(), "{error}"),
            Ok(changes) => break changes,
        }
    };
    assert_eq!(Vec::from_iter(changes.iter().map(|change| &change.key)), ["k"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cursor_of_a_terminated_watch_resumes_at_the_change_whose_command_was_running() {
    let cluster = Cluster::start(1).await;
    let start = cluster.client(patient()).await.timestamp().await.unwrap();
    for value in 1..=3 {
        cluster.run(&format!("put k {value} --txn")).ends(0);
    }
    let script = r#"[ "$(cat)" = 1 ] || { echo running; exec sleep 600; }"#;
    let from = start.to_string();
    let mut watch =
        Background::start(&cluster, &["watch", "--from", &from, "--", "sh", "-c", script]);
    watch.prints("running", 1);
    cluster.run("gc set-life 1s").ends(0);
    let held = wait_for("a barrier", || {
        let barriers = cluster.json(&["gc", "barriers"]);
        barriers[0]["timestamp"].as_str().map(str::to_owned)
    });
    assert_eq!(held, from, "the changes that were read are not all delivered");
    let stopped = watch.stop(Signal::SIGTERM);
    let (_, cursor) = stopped.ends(143).stderr.split_once("resume with --from ").unwrap();
    cluster.run_args(&["watch", "--from", cursor, "-l", "2", "--", "cat"]).is(0, "23");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_break_in_history_ends_a_pessimistic_transaction_only_after_its_lock() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    cluster.run("put k/a 1 --txn").ends(0);
    let mut locks_before = client.begin(TxnOptions::pessimistic()).await.unwrap();
    let mut locks_after = client.begin(TxnOptions::pessimistic()).await.unwrap();
    let destroyed = locks_before.get_for_update("k/a").await.unwrap().unwrap();
    locks_before.put("k/a", destroyed).await.unwrap();

    client.destroy_range("k/", "k0").await.unwrap();
    assert!(locks_before.commit().await.unwrap_err().is_history_break());
    assert_eq!(locks_after.get_for_update("k/a").await, Ok(None));
    locks_after.put("k/a", "2").await.unwrap();
    locks_after.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_break_in_history_ends_the_watches_snapshots_and_transactions_of_its_keys() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    cluster.run("mput k/a 1 other 2 --txn").ends(0);
    let before = client.timestamp().await.unwrap();
    let mut running = client.watch(KeyRange::prefix("k/"), before);
    running.next().await.unwrap();
    let mut transactions = Vec::new();
    for read in ["k/a", "other"] {
        let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
        txn.put(format!("copy of {read}"), txn.get(read).await.unwrap().unwrap()).await.unwrap();
        transactions.push(txn);
    }
    client.destroy_range("k/", "k0").await.unwrap();
    transactions.pop().unwrap().commit().await.unwrap();
    assert!(transactions.pop().unwrap().commit().await.unwrap_err().is_history_break());

    let mut snapshot = client.snapshot(before);
    assert!(snapshot.get("k/a").await.unwrap_err().is_history_break());
    assert_eq!(snapshot.get("other").await, Ok(Some("2".into())));
    snapshot.ignore_breaks();
    assert_eq!(snapshot.get("k/a").await, Ok(None));
    running.read_now();
    for _ in 0..2 {
        assert!(running.next().await.unwrap_err().is_history_break());
    }
    running.ignore_breaks();
    running.next().await.unwrap();
    client.watch(KeyRange::key("other"), before).next().await.unwrap();
    for verb in ["watch --from", "scan --at", "scan -p k/ --reverse --at", "mget other k/a --at"] {
        cluster.run(&format!("{verb} {before}")).ends(1).says("broken by a destroyed range");
    }

    let import =
        OpenBreak { name: "import/1".into(), cause: Cause::Import.into(), ..Default::default() };
    client.history(HistoryRequest { open: Some(import), ..Default::default() }).await.unwrap();
    cluster.run("get other --txn").ends(0);
    cluster.run("watch --txn").ends(1).says("an unfinished import");
    cluster.run("status").says("`flotilla gc barriers rm import/1`");
    cluster.run("gc barriers rm import/1").ends(0);
    client.watch(KeyRange::default(), client.timestamp().await.unwrap()).next().await.unwrap();
}
