//! `doctor`, `why` and `top`. Each rule's situation is brought about, its command is run, and the
//! finding ends.

#![allow(clippy::print_stdout, reason = "the output belongs to the test")]
#![cfg(feature = "rocksdb")]

use std::path::PathBuf;
use std::time::{Duration, Instant};

use client::TxnOptions;
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};

use crate::harness::commands::{list, number, text};
use crate::harness::machine::{self, Disk, WallClock};
use crate::harness::write_load::WriteLoad;
use crate::harness::{
    Cluster, Commands, Layout, Playground, ServerProcess, command_in, patient, wait_for,
};

/// The documented limit is 34 seconds.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(40);

/// Runs commands in `sh`, as a user would type or paste them.
struct User {
    home: PathBuf,
    /// The flags that reach the cluster.
    flags: String,
    doctor: &'static str,
    /// If this is false, the stores share the machine's disk, which may really lack space.
    has_own_disk: bool,
}

impl User {
    fn of(cluster: &Cluster) -> User {
        let flags = format!("-e {}", cluster.endpoints.join(","));
        User { home: cluster.dir.path().to_owned(), flags, doctor: "doctor", has_own_disk: false }
    }

    /// Runs a line, and returns its exit code and stdout.
    fn sh(&self, line: &str) -> (i32, String) {
        let script = format!("flotilla() {{ \"$0\" \"$@\"; }}; {line}");
        let mut command = command_in(&["sh".to_owned(), "-c".to_owned(), script], &self.home);
        let output = command.current_dir(&self.home).output().expect("there is a shell");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        println!("$ {line}\n{stdout}{}", String::from_utf8_lossy(&output.stderr));
        (output.status.code().expect("no signal"), stdout)
    }

    fn run(&self, args: &str) -> (i32, String) {
        self.sh(&format!("flotilla {args} {}", self.flags))
    }

    /// Repeats a line until it succeeds.
    fn paste(&self, line: &str) -> String {
        wait_for(line, || Some(self.sh(line)).filter(|(code, _)| *code == 0)).1
    }

    fn ok(&self, args: &str) -> String {
        self.paste(&format!("flotilla {args} {}", self.flags))
    }

    fn json(&self, args: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{args} -o json"))).expect("JSON")
    }

    fn json_when(&self, args: &str, is_ready: impl Fn(&Value) -> bool) -> Value {
        wait_for(args, || {
            std::thread::sleep(Duration::from_millis(100));
            Some(if args == "doctor" { self.doctor() } else { self.json(args) }).filter(&is_ready)
        })
    }

    fn doctor(&self) -> Value {
        let started = Instant::now();
        let (code, report) = self.run(&format!("{} -o json", self.doctor));
        assert!(started.elapsed() < ANSWER_TIME_MAX);
        let mut report: Value = serde_json::from_str(&report).expect("JSON");
        match report["findings"][0]["rule"].as_str() {
            None => assert_eq!((code, &report["healthy"]), (0, &json!(true))),
            Some("unreachable") => assert!([4, 7].contains(&code)),
            Some(_) => assert_eq!((code, &report["healthy"]), (7, &json!(false))),
        }
        let findings = report["findings"].as_array_mut().expect("a list");
        findings.retain(|found| self.has_own_disk || found["rule"] != "low-space");
        report
    }

    /// Waits for exactly these findings: each a rule, and a part of what it says.
    fn finds(&self, expected: &[(&str, &str)]) -> Value {
        wait_for(&format!("the findings {expected:?}"), || {
            let report = self.doctor();
            let found = list(&report["findings"]);
            let is_expected = |(found, (rule, what)): (&Value, &(&str, &str))| {
                found["rule"] == *rule && text(&found["what"]).contains(what)
            };
            if found.len() != expected.len() || !found.iter().zip(expected).all(is_expected) {
                std::thread::sleep(Duration::from_millis(200));
                return None;
            }
            for finding in found {
                let fields = ["since", "why", "remedy", "next"];
                assert!(fields.iter().all(|field| !text(&finding[field]).is_empty()));
                assert!(number(&finding["age_ms"]) < 900_000, "it began in this test");
            }
            Some(report)
        })
    }

    /// Also runs the next command of each finding, and returns their output.
    fn follows(&self, expected: &[(&str, &str)]) -> String {
        let report = self.finds(expected);
        list(&report["findings"]).iter().map(|found| self.paste(text(&found["next"]))).collect()
    }

    /// Checks once, without waiting, that there is no finding.
    fn assert_healthy(&self) {
        assert_eq!(self.doctor()["findings"], json!([]));
    }
}

#[test]
fn failures_of_a_playground_with_tls_are_found_and_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let playground = Playground::start(dir.path(), &["--schedulers=3", "--tls"]);
    let flags = format!(
        "-e {} --ca-path {1}/ca.pem --cert-path {1}/admin.pem --key-path {1}/admin.key",
        playground.endpoints.join(","),
        "data/certs"
    );
    let user = User { home: dir.path().to_owned(), flags, doctor: "doctor", has_own_disk: false };
    user.assert_healthy();
    user.json_when("doctor", |report| report["not_checked"] == json!([]));
    let shell =
        user.paste(&format!("printf 'doctor\\ntop; why k\\n' | flotilla shell {}", user.flags));
    assert!(shell.contains("store\t1\t") && shell.contains("leader change\t"));

    user.ok("playground kill store-1");
    user.ok("playground pause store-2");
    let silent = ("silent-store", "does not answer: ");
    let report = user.finds(&[("no-quorum", "no majority in "), silent, silent]);
    // On a busy machine, the time may pass before the command has connected (4).
    let ask = || Some(user.run("why k --timeout 500ms")).filter(|(code, _)| *code != 4);
    let (code, why) = wait_for("a connection", ask);
    assert!(code == 7 && why.contains("does not respond") && why.contains("lock\tunknown"));
    assert!(why.contains("Connection refused"));
    for finding in &list(&report["findings"])[1..] {
        assert!(number(&finding["age_ms"]) >= 2500);
        let causes = ["Connection refused", "no answer within 1s"];
        assert!(causes.iter().any(|cause| text(&finding["what"]).contains(cause)));
        user.paste(text(&finding["next"]));
    }
    user.json_when("doctor", |report| {
        let is_back = |note: &&Value| {
            ["was lost at", "is back since"].iter().all(|part| text(note).contains(part))
        };
        list(&report["notes"]).iter().filter(is_back).count() >= 2
    });

    user.ok("playground pause scheduler-1");
    user.ok("playground kill scheduler-2");
    let report = wait_for("schedulers without a quorum", || {
        let (code, report) = user.sh(&format!("echo doctor | flotilla shell {}", user.flags));
        report.starts_with("no-quorum\t").then(|| assert_eq!(code, 7)).and(Some(report))
    });
    assert!(report.contains("1 of 3 running") && report.contains(" s ago)"));
    user.paste(report.lines().next().unwrap().rsplit('\t').next().unwrap());
    let silent = wait_for("a silent scheduler", || {
        Some(user.doctor()["findings"][0].take())
            .filter(|first| first["rule"] == "silent-scheduler")
    });
    user.paste(text(&silent["next"]));
    user.finds(&[]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_low_file_limit_plaintext_and_a_slow_disk_are_found() {
    let store_args = &["--store-heartbeat-ms=200", "--log-sync-delay-ms=150"];
    let mut cluster = Cluster::prepare(&Layout { stores: 1, store_args, ..Layout::separate() });
    let user = User::of(&cluster);
    let loopback = cluster.stores[0].address().to_owned();
    cluster.stores[0].set_address(&loopback.replace("127.0.0.1", "0.0.0.0"));
    cluster.stores[0].add_arg("--insecure");
    cluster.stores[0].launcher = machine::after("ulimit -n 512");
    cluster.processes().for_each(ServerProcess::start);
    let load = WriteLoad::start(&cluster.client(patient()).await, 1, 0);
    user.follows(&[
        ("slow-disk", "for a sync"),
        ("file-limit", "only 512 files"),
        ("plaintext", "store 1"),
    ]);
    let (_, paragraphs) = user.run("doctor -o table");
    assert!(paragraphs.contains("file-limit\n  what    store 1 at"));
    load.stop().await;

    let store = &mut cluster.stores[0];
    store.kill();
    store.launcher.clear();
    store.set_address(&loopback);
    store.set_flag("log-sync-delay-ms", "0");
    store.start();
    user.finds(&[]);
    cluster.schedulers[0].kill();
    assert_eq!(user.run("doctor").0, 4);
}

#[test]
fn clocks_that_run_or_ran_ahead_are_found() {
    let (Some(of_scheduler), Some(of_store)) = (WallClock::new(), WallClock::new()) else { return };
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::separate() });
    cluster.schedulers[0].launcher = of_scheduler.launcher();
    cluster.stores[0].launcher = of_store.launcher();
    let user = User::of(&cluster);
    cluster.schedulers[0].start();
    user.follows(&[("no-regions", "0 stores")]);
    cluster.stores[0].start();
    user.finds(&[]);
    let set = Instant::now();
    of_store.set_ahead(true);
    let report = user.finds(&[("clock", "clock of store 1")]);
    assert!(u128::from(number(&report["findings"][0]["age_ms"])) <= set.elapsed().as_millis());
    of_store.set_ahead(false);
    user.finds(&[]);
    of_scheduler.set_ahead(true);
    user.follows(&[("clock", "min ahead of the others")]);
    of_scheduler.set_ahead(false);
    user.finds(&[]);
    assert!(cluster.schedulers[0].log().contains("the clock differs from the cluster's time"));
    // Timestamps follow at once only if all clocks are ahead when a leader begins.
    cluster.schedulers[0].kill();
    of_store.set_ahead(true);
    of_scheduler.set_ahead(true);
    cluster.schedulers[0].start();
    wait_for("a timestamp", || (cluster.run("tso").code == 0).then_some(()));
    of_store.set_ahead(false);
    of_scheduler.set_ahead(false);
    user.follows(&[("clock", "ran ahead earlier")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_fills_up_or_hangs_is_found() {
    let Some(disk) = Disk::new() else { return };
    let store_args = &["--memory-budget-bytes=33554432", "--reserve-disk-bytes=67108864"];
    let mut cluster = Cluster::prepare(&Layout { stores: 1, store_args, ..Layout::default() });
    cluster.stores[0].data_dir = disk.data_dir();
    disk.fill(200 << 20);
    cluster.processes().for_each(ServerProcess::start);
    let user = User { has_own_disk: true, ..User::of(&cluster) };
    let client = cluster.client(patient()).await;
    user.follows(&[("low-space", " MiB of ")]);
    disk.empty();
    disk.fill(40 << 20);
    user.finds(&[("low-space", "has 0 B of")]);
    disk.empty();
    let frozen = disk.freeze();
    let write = tokio::spawn(async move { client.delete("k").await });
    user.follows(&[("slow-disk", "does not respond")]);
    drop(frozen);
    write.await.unwrap().unwrap();
    user.finds(&[]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_transaction_and_its_locks_are_found_and_explained() {
    let cluster = Cluster::start(3).await;
    let mut user = User::of(&cluster);
    let client = cluster.client(patient()).await;
    user.ok("region split key/0600");
    let key = "-a 'b' $(c)\x1b";
    for version in 0..7 {
        let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
        txn.put(key, version.to_string()).await.unwrap();
        txn.commit().await.unwrap();
    }
    client.put(key, "raw").await.unwrap();
    let mut txn = client.begin(TxnOptions::pessimistic()).await.unwrap();
    txn.put(key, "new").await.unwrap();
    txn.lock_keys((1..1200).map(|n| format!("key/{n:04}").into()).collect()).await.unwrap();
    user.doctor = "doctor --stuck-after 1h";
    user.assert_healthy();

    user.doctor = "doctor --stuck-after 1s";
    user.ok("gc set-life 1s");
    let start_ts = txn.start_ts().to_string();
    let report = user.finds(&[("long-transaction", &start_ts), ("lock-pile", "1,200 locks of 1")]);
    let long = &report["findings"][0];
    let why = user.paste(text(&long["next"]));
    assert!(why.contains(&format!("lock\ttransaction {start_ts}")) && !why.contains('\x1b'));
    assert!(why.contains("raw value\t'raw'") && why.contains("version\tput\t"));
    user.paste(text(&report["findings"][1]["next"]));
    let remedy = text(&long["remedy"]).split('`').nth(1).unwrap();
    assert!(remedy.contains(&cluster.endpoints[0]), "{remedy} would go to another cluster");
    user.paste(remedy);
    user.finds(&[]);
    // Without a conflict, the commit fails only if versions were removed at the new safe point.
    let hex: String = key.bytes().map(|byte| format!("{byte:02x}")).collect();
    user.ok(&format!("txn --hex 'put {hex} 00'"));
    let commit = txn.commit().await;
    // It is too old unless the collection had removed the old versions before the remedy.
    let has_ended = matches!(commit, Err(client::Error::TooOld(_) | client::Error::RolledBack(_)));
    assert!(has_ended, "{commit:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_or_hibernated_cluster_is_healthy_and_shown_by_top_and_why() {
    let store_args = &["--region-heartbeat-ticks=20", "--region-max-bytes=262144"];
    let cluster = Cluster::start_with(Layout { store_args, ..Layout::default() }).await;
    let user = User::of(&cluster);
    let client = cluster.client(patient()).await;
    let load = WriteLoad::start(&client, 2, 500);
    let top = user.json_when("top --limit 3", |top| {
        user.assert_healthy();
        list(&top["stores"]).iter().any(|store| number(&store["writes"]["per_second"]) > 0)
            && list(&top["regions"]).len() == 3
            && number(&top["regions"][0]["write_ops_per_second"]) > 0
    });
    assert_eq!(list(&top["stores"]).len(), 3);
    load.stop().await;
    assert_eq!(user.ok("top -n 3 -i 10ms -o jsonl").lines().count(), 3);

    // The encoding of a key is above the key itself.
    user.ok(r"region split --at 'k\0\0\0\0\0\0\0\xf8'");
    (1..=7).for_each(|version| drop(user.ok(&format!("txn 'put k {version}'"))));
    let why = user.json_when("why k", |why| list(&why["regions"]).len() == 2);
    assert_eq!(why["regions"][1]["holds"], json!(["transactional"]));
    let values: Vec<_> = list(&why["versions"]).iter().map(|put| text(&put["value"])).collect();
    assert_eq!(values, ["7", "6", "5", "4", "3"]);
    assert_eq!(user.run("why ''").0, 2);

    user.ok("balance pause");
    let is_hibernated = |status: &Value| status["totals"]["asleep"] == status["totals"]["regions"];
    wait_for("regions that stay hibernated", || {
        user.json_when("status", is_hibernated);
        user.assert_healthy();
        is_hibernated(&user.json("status")).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_operator_and_a_region_without_leader_are_found_and_explained() {
    // With this rate no snapshot arrives that exceeds the first 4 MiB.
    let store_args = &["--snapshot-bytes-per-second=100"];
    let mut cluster =
        Cluster::start_with(Layout { stores: 4, store_args, ..Layout::default() }).await;
    let user = User { doctor: "doctor --stuck-after 1s", ..User::of(&cluster) };
    user.ok("balance pause");
    user.ok("config set low_space_percent=0");
    cluster.load("bulk/", 6000);
    let region = user.json_when("region of-key k", |region| !region["leader_store"].is_null());
    let stores = user.json("status")["stores"].take();
    let has_peer =
        |store: &&Value| list(&region["peers"]).iter().any(|peer| peer["store"] == store["id"]);
    let (mut followers, spare): (Vec<_>, Vec<_>) = list(&stores).iter().partition(has_peer);
    followers.retain(|store| store["id"] != region["leader_store"]);
    let [id, first, second, spare] =
        [&region, followers[0], followers[1], spare[0]].map(|item| text(&item["id"]));

    wait_for("a transfer that is shown", || {
        user.run(&format!("region transfer-leader {id} {first}"));
        (user.json("why k")["regions"][0]["leader_change"]["store"] == first).then_some(())
    });
    let lagging = cluster.stores.iter().find(|store| followers[1]["address"] == store.address());
    wait_for("a peer that is behind", || {
        user.ok("put k 1");
        kill(lagging?.pid(), Signal::SIGSTOP).unwrap();
        user.ok("put k 2");
        let peers = user.json("why k")["regions"][0]["on_stores"].take();
        kill(lagging?.pid(), Signal::SIGCONT).unwrap();
        let behind =
            list(&peers).iter().find(|peer| peer["store"] == second)?["behind"].as_str()?;
        (behind != "0").then_some(())
    });

    user.ok(&format!("region move {id} --from {second} --to {spare} --no-wait"));
    assert_eq!(user.json("why k")["regions"][0]["operator"]["origin"], "admin");
    user.follows(&[("stuck-operator", &format!("to store {spare}"))]);
    user.finds(&[]);

    let mut restart_with_tick = |ms| {
        cluster.stores.iter_mut().for_each(ServerProcess::kill);
        cluster.stores.iter_mut().for_each(|store| store.set_flag("tick-ms", ms));
        cluster.stores.iter_mut().for_each(ServerProcess::start);
    };
    restart_with_tick("60000");
    user.follows(&[("no-leader", &format!("({id}"))]);
    restart_with_tick("50");
    user.finds(&[]);
}

#[test]
fn stores_are_checked_while_the_schedulers_have_no_leader() {
    let mut cluster = Cluster::prepare(&Layout { stores: 2, schedulers: 3, ..Layout::default() });
    cluster.stores[1].launcher = machine::after("ulimit -n 512");
    // With two of three members, each has every committed record.
    cluster.processes().skip(1).for_each(ServerProcess::start);
    let user = User::of(&cluster);
    user.finds(&[("silent-scheduler", "scheduler-1"), ("file-limit", "512")]);
    cluster.schedulers[1].kill();
    cluster.stores[0].kill();
    let report = user.json_when("doctor", |report| {
        let rules = list(&report["findings"]).iter().map(|found| text(&found["rule"]));
        rules.eq(["no-quorum", "silent-store", "file-limit"])
    });
    assert!(text(&report["findings"][1]["what"]).contains(cluster.stores[0].address()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_one_row_fills_is_found_until_the_row_is_deleted() {
    let store_args = &["--region-heartbeat-ticks=20", "--region-max-bytes=262144"];
    let cluster = Cluster::start_with(Layout { stores: 1, store_args, ..Layout::default() }).await;
    let mut user = User::of(&cluster);
    let client = cluster.client(patient()).await;
    user.doctor = "doctor --stuck-after 1s";
    client.put("row", vec![b'v'; 1 << 20]).await.unwrap();
    let report = user.finds(&[("stuck-work", "the limit is 262144; its leader finds no key")]);
    user.paste(text(&report["findings"][0]["next"]));
    client.delete("row").await.unwrap();
    user.finds(&[]);
}

#[test]
fn a_store_without_room_for_its_share_of_the_regions_is_found() {
    let Some(disk) = Disk::new() else { return };
    let store_args = &["--memory-budget-bytes=16777216", "--reserve-disk-bytes=16777216"];
    let mut cluster = Cluster::prepare(&Layout { stores: 2, store_args, ..Layout::separate() });
    cluster.schedulers[0].set_flag("replicas", "1");
    cluster.stores[0].data_dir = disk.data_dir().join("1");
    cluster.stores[1].data_dir = disk.data_dir().join("2");
    cluster.processes().for_each(ServerProcess::start);
    let user = User { doctor: "doctor --stuck-after 1s", has_own_disk: true, ..User::of(&cluster) };
    user.ok("config set max_replicas=1 low_space_percent=50");
    // The free space is now above the reserve and within the headroom.
    disk.fill(1050 << 20);
    // Until both stores have reported that, the scheduler would move the new regions.
    let is_filled = |store: &&Value| (1..=1050 << 20).contains(&number(&store["available_bytes"]));
    user.json_when("store ls", |all| list(all).iter().filter(is_filled).count() == 2);
    let keys: Vec<_> = (0..12).map(|number| format!("--at k{number}")).collect();
    user.ok("balance pause");
    user.ok(&format!("region split {}", keys.join(" ")));
    user.ok("balance resume");
    user.follows(&[("stuck-work", "is not moved: no room to move peer from store")]);
    user.ok("config set low_space_percent=5");
    user.finds(&[]);
}
