//! `backup follow`, and the moments that it covers.
#![cfg(feature = "rocksdb")]

use std::fs;
use std::path::{Path, PathBuf};

use client::Client;
use client::timestamp::physical_ms;
use nix::sys::signal::Signal;
use security::Security;
use serde_json::Value;

use crate::harness::background::Background;
use crate::harness::bank::Bank;
use crate::harness::operations::Operations;
use crate::harness::random::SeededRng;
use crate::harness::{Cluster, Commands, Layout, patient, wait_for};

struct Followed<'a> {
    cluster: &'a Cluster,
    dir: &'a str,
}

impl Followed<'_> {
    fn follow(&self, options: &[&str]) -> Background {
        let mut follower =
            Background::start(self.cluster, &[&["backup", "follow", self.dir], options].concat());
        follower.prints("following from", 1);
        follower
    }

    /// Waits until the backup covers `at`, and returns the totals of its transactional data.
    #[expect(clippy::print_stdout, reason = "a failed test shows why it has waited")]
    fn totals(&self, at: u64) -> Value {
        let mut last_refusal = String::new();
        wait_for("the backup of a moment", || {
            let outcome =
                self.cluster.run(&format!("backup verify {} --at {at} -o json", self.dir));
            if outcome.stderr != last_refusal {
                println!("at {at}: {}", outcome.stderr);
                last_refusal.clone_from(&outcome.stderr);
            }
            serde_json::from_str::<Value>(&outcome.stdout)
                .ok()
                .map(|found| found["transactional"].clone())
        })
    }

    /// Checks the backup of a moment against a save of it.
    fn check(&self, at: u64) {
        let saved = self.cluster.json(&[
            "backup",
            "save",
            &format!("{}.save", self.dir),
            "--at",
            &at.to_string(),
            "--current-raw-data",
        ]);
        assert_eq!(self.totals(at), saved["transactional"], "at {at}");
    }

    async fn check_now(&self, client: &Client) -> u64 {
        let now = client.timestamp().await.expect("the cluster serves");
        self.check(now);
        now
    }

    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let all =
            fs::read_dir(self.dir).expect("a directory").map(|entry| entry.expect("a file").path());
        let mut files: Vec<_> =
            all.filter(|path| path.extension().is_some_and(|own| own == extension)).collect();
        files.sort();
        files
    }
}

fn directory(cluster: &Cluster) -> String {
    cluster.dir.path().join("followed").to_str().expect("UTF-8").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_moment_equals_a_save_while_processes_are_killed_and_regions_change() {
    // The probe of `Cluster::start` is a raw write. After one, a merge may hide further ones.
    let mut cluster = Cluster::prepare(&Layout { stores: 3, ..Layout::default() });
    cluster.restart_all();
    cluster.await_nodes().await;
    let client = Client::connect(&cluster.endpoints, patient()).await.unwrap();
    let dir = &directory(&cluster);
    let operations = Operations::new(&client, &cluster.endpoints);
    operations.split_until(4).await;
    let bank = Bank::create(&cluster, &client).await;
    bank.check_continuously(&client);
    let mut follower = Followed { cluster: &cluster, dir }.follow(&[]);
    let mut rng = SeededRng::new(1);
    let mut moments = Vec::new();
    for cycle in 0..4 {
        // The client is killed in the middle of its transfers.
        let _writer = bank.start_client(cycle);
        for _ in 0..3 {
            operations.change_random_region(&mut rng).await;
            bank.wait_for_transfers(20, &cluster, "before the kill").await;
            moments.push(client.timestamp().await.unwrap() - rng.next_u64() % 4);
        }
        let process = if cycle == 2 {
            cluster.leading_scheduler()
        } else {
            &mut cluster.stores[rng.index(3)]
        };
        process.kill();
        process.start();
        if cycle == 1 {
            drop(follower);
            follower = Followed { cluster: &cluster, dir }.follow(&[]);
        }
    }
    let followed = Followed { cluster: &cluster, dir };
    moments.iter().for_each(|at| followed.check(*at));
    assert_eq!(followed.files("base").len(), 1, "the chain has outlasted the follower");

    let target = Cluster::start(1).await;
    target.ok(&["backup", "restore", dir, "--at", &moments[7].to_string()]);
    assert_eq!(
        target.ok(&["export", "--txn"]),
        cluster.ok(&["export", "--at", &moments[7].to_string()])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_option_for_a_moment_takes_the_at_of_a_program() {
    let cluster = Cluster::start(1).await;
    let target = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let dir = &directory(&cluster);
    let followed = Followed { cluster: &cluster, dir };
    let _follower = followed.follow(&["--prefix", "k/"]);
    let version = cluster.run("put k/a 1 --if-version 0").ends(0).text();
    let version = version.trim();
    let at = format!("{version}@{}", client.cluster_id());
    let foreign = format!("{version}@{}", target.client(patient()).await.cluster_id());
    cluster.run("put k/a 2 --txn").ends(0);
    followed.totals(client.timestamp().await.unwrap());

    assert_eq!(target.json(&["tso", &at])["timestamp"], version);
    for (servers, line) in [
        (&cluster, "gc barriers set feed --at".to_owned()),
        (&cluster, format!("backup save {dir}.save --prefix k/ --at")),
        (&target, format!("backup verify {dir}.save --at")),
        (&target, format!("backup restore {dir} --at")),
        (&cluster, "gc run --no-wait --safe-point".to_owned()),
    ] {
        servers.run(&format!("{line} {foreign}")).ends(2).says("another cluster");
        servers.run(&format!("{line} {at}")).ends(0);
    }
    target.run("get k/a --txn").is(0, "1\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_destroyed_range_nor_a_stop_needs_a_new_base() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let dir = &directory(&cluster);
    let followed = Followed { cluster: &cluster, dir };
    cluster.run("mput k/a 1 k/b 2 other 3 --txn").ends(0);
    let follower = followed.follow(&["--prefix", "k/"]);
    cluster.run(&format!("backup follow {dir}")).ends(1).says("another backup process");
    client.destroy_range("other", "").await.unwrap();
    let before = followed.check_now(&client).await;
    client.destroy_range("k/b", "k/c").await.unwrap();
    followed.check_now(&client).await;
    assert_eq!(followed.totals(before)["keys"], 2);

    cluster.run("put k/c 4 --txn").ends(0);
    follower.stop(Signal::SIGTERM).ends(0).says("the backup reaches until");
    assert_eq!(cluster.json(&["backup", "verify", dir])["transactional"]["keys"], 2);
    cluster.run("doctor --stuck-after 1ms").says("a stopped backup").omits("stale-backup");
    let barriers = cluster.json(&["gc", "barriers", "ls"]);
    let mut barriers = barriers.as_array().unwrap().iter();
    let barrier = barriers.find(|one| one["name"].as_str().unwrap().starts_with("follow/"));
    let until_ms: u64 = barrier.unwrap()["until_ms"].as_str().unwrap().parse().unwrap();
    assert!(until_ms > physical_ms(before) + 24 * 3_600_000, "it holds as long as after a crash");
    cluster.run(&format!("backup follow {dir}")).ends(2).says("another cluster or prefix");
    cluster.run("put k/d 5 --txn").ends(0);
    let stopped_at = client.timestamp().await.unwrap();
    let follower = followed.follow(&["--prefix", "k/"]);
    followed.check(stopped_at);
    drop(follower);
    assert_eq!(followed.files("base").len(), 1);
    let doctor = cluster.run("doctor --stuck-after 1ms");
    assert!(
        doctor.ends(7).stdout.contains("stale-backup") && doctor.stdout.contains("would be lost")
    );
    cluster.run(&format!("backup end {dir}")).ends(0);
    assert!(!cluster.run("doctor --stuck-after 1ms").stdout.contains("backup"));
    cluster.run(&format!("backup end {dir}")).ends(3).says("no continuous backup");

    let newest = followed.files("changes").split_off(followed.files("changes").len() - 2);
    newest.iter().for_each(|path| fs::remove_file(path).unwrap());
    cluster.run(&format!("backup restore {dir} --overwrite")).ends(1).says("are missing");
    cluster.run(&format!("backup verify {dir} --at now")).ends(1).says("are missing");
    cluster.run(&format!("backup verify {dir} --at 2020-01-01T00:00:00Z")).ends(1).says("covered:");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_files_are_folded_into_a_new_base() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let dir = &directory(&cluster);
    let followed = Followed { cluster: &cluster, dir };
    cluster.run("put raw 0").ends(0);
    cluster.run("backup follow - --keep 7").ends(2).says("the unit is missing");
    let mut follower = followed.follow(&["--keep", "1s"]);
    let first = followed.files("base").remove(0);
    cluster.run("put k 1 --txn").ends(0);
    let written = client.timestamp().await.unwrap();
    follower.prints(&format!("removed {}", first.display()), 1);
    wait_for("the end of the moment", || {
        cluster
            .run(&format!("backup verify {dir} --at {written}"))
            .stderr
            .contains("not covered")
            .then_some(())
    });
    let last = cluster.run(&format!("backup verify {dir} -o json"));
    let found: Value = serde_json::from_str(&last.ends(0).omits("warning").stdout).unwrap();
    assert_eq!([&found["transactional"]["keys"], &found["raw"]["keys"]], [1, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_replaces_a_base_that_was_removed() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let dir = &directory(&cluster);
    let followed = Followed { cluster: &cluster, dir };
    let mut follower = followed.follow(&["--keep", "8s"]);
    fs::remove_file(followed.files("base").remove(0)).unwrap();
    follower.prints("following from", 2);
    followed.check_now(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_follower_of_a_copy_leaves_the_chain_of_the_original_alone() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let dir = &directory(&cluster);
    let original = Followed { cluster: &cluster, dir };
    let copy = Followed { cluster: &cluster, dir: &format!("{dir}.copy") };
    original.follow(&[]).stop(Signal::SIGTERM).ends(0);
    fs::create_dir(copy.dir).unwrap();
    for file in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), Path::new(copy.dir).join(file.file_name())).unwrap();
    }
    original.follow(&[]).stop(Signal::SIGTERM).ends(0);
    copy.follow(&[]).stop(Signal::SIGTERM).ends(0);
    let between = client.timestamp().await.unwrap();
    original.follow(&[]).stop(Signal::SIGTERM).ends(0).omits("not covered");
    original.check(between);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_loss_the_earlier_backups_stay_and_a_restore_asks_which_is_meant() {
    let mut cluster = Cluster::start_separate(1).await;
    let client = cluster.client(patient()).await;
    let dir = &directory(&cluster);
    let store = cluster.store_ids(&client).await[0];
    cluster.run("put k before").ends(0);
    let [to_file, to_directory] =
        [".save", ".saves/"].map(|name| format!("backup save {dir}{name}"));
    cluster.run(&to_file).ends(0);
    cluster.run(&to_directory).ends(0);
    let follower = Followed { cluster: &cluster, dir }.follow(&[]);
    cluster.stores[0].stop();
    cluster.run(&format!("store restore {store} --yes")).ends(0);
    cluster.stores[0].start();
    follower.stop(Signal::SIGTERM);
    let followed = Followed { cluster: &cluster, dir };
    client.put("k", "after").await.unwrap();
    followed.follow(&[]).stop(Signal::SIGTERM).ends(0);
    assert_eq!(followed.files("base").len(), 2);

    let nightly = fs::read(format!("{dir}.save")).unwrap();
    let warning = cluster.run(&to_file).ends(0).says("a recovery").stderr.clone();
    assert_eq!(fs::read(warning.split_whitespace().last().unwrap()).unwrap(), nightly);
    cluster.run(&to_directory).ends(0).says("a recovery");
    cluster.run(&format!("backup restore {dir}.saves --overwrite")).ends(2).says("a recovery");

    let spans = cluster.json(&["backup", "list", dir]);
    assert!(spans[0]["ended_because"].as_str().unwrap().contains("a recovery"), "{spans}");
    let before = spans[0]["last_timestamp"].as_str().unwrap();
    let save = format!("backup save {dir}.save --at {before} --current-raw-data");
    cluster.run(&save).ends(7).says("a recovery");
    let restore = format!("backup restore {dir} --overwrite");
    cluster.run(&restore).ends(2).says(&format!("--at {before}"));
    for (at, value) in [(before, "before"), ("now", "after")] {
        cluster.run(&format!("{restore} --at {at}")).ends(0);
        assert_eq!(client.get("k").await.unwrap().unwrap(), value);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_data_are_followed_from_their_first_key_and_across_a_restart() {
    let cluster = Cluster::start(1).await;
    let dir = &directory(&cluster);
    let followed = Followed { cluster: &cluster, dir };
    let rounds = [["mput a 1 b 2 c 3 d 4", "put e 5 --ttl 1h"], ["del a", "del-range c e --yes"]];
    for (keys, commands) in [6, 3].into_iter().zip(rounds) {
        let follower = followed.follow(&[]);
        for command in commands.into_iter().chain(["put z 0"]) {
            cluster.run(command).ends(0);
        }
        follower.stop(Signal::SIGTERM).ends(0).says("the backup reaches until");
        let saved = cluster.json(&["backup", "save", &format!("{dir}.save")]);
        assert_eq!(saved["raw"]["keys"], keys);
        assert_eq!(cluster.json(&["backup", "verify", dir])["raw"], saved["raw"]);
        cluster.run("put b unfollowed").ends(0);
    }
    assert_eq!(followed.files("base").len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_copies_a_backlog_in_pieces_and_no_unchanged_raw_data() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let dir = &directory(&cluster);
    let followed = Followed { cluster: &cluster, dir };
    cluster.run("load --generate 100 --value-bytes 20000").ends(0);
    followed.follow(&[]).stop(Signal::SIGTERM).ends(0);
    assert!(followed.files("piece").is_empty(), "a small base is one file");
    cluster.run("load --generate 1600 --value-bytes 20000 --txn").ends(0);
    cluster.run("put changed value").ends(0);

    let mut follower = followed.follow(&[]);
    follower.prints("reading the backlog", 1);
    let now = client.timestamp().await.unwrap();
    followed.totals(now);
    follower.stop(Signal::SIGTERM).ends(0).says("the backup reaches until");
    assert!(followed.files("piece").len() >= 4);
    assert_eq!(cluster.json(&["backup", "verify", dir])["raw"]["keys"], 101);
    // The backlog has outgrown the base, so the chain may have got a second one.
    let chain = |path: &PathBuf| Some(path.file_name()?.to_str()?.split_once('-')?.0.to_owned());
    let bases = followed.files("base");
    assert!(bases.iter().all(|base| chain(base) == chain(&bases[0])), "{bases:?}");
    let metrics = Security::default().get(cluster.stores[0].address(), "/metrics").await.unwrap();
    assert!(metrics.contains("flotilla_raw_rescan_keys_total 0\n"), "{metrics}");
    // A save counts as a rescan, so this comes last.
    followed.check(now);
}

#[test]
fn a_follower_waits_at_its_start_for_the_cluster() {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::default() });
    let args = ["backup", "follow", &directory(&cluster), "--wait"];
    let mut follower = Background::start(&cluster, &args);
    let mut stopped_early = Background::start(&cluster, &args);
    stopped_early.prints("waiting to start", 1);
    stopped_early.stop(Signal::SIGTERM).ends(0).says("stopped before");

    follower.prints("waiting to start", 1);
    cluster.restart_all();
    follower.prints("following from", 1);
    follower.stop(Signal::SIGTERM).ends(0);
}
