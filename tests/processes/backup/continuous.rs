//! `backup follow`, and the moments that it covers.
#![cfg(feature = "rocksdb")]

use std::fs;
use std::path::{Path, PathBuf};

use client::Client;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::background::Background;
use crate::harness::bank::Bank;
use crate::harness::operations::Operations;
use crate::harness::random::SeededRng;
use crate::harness::{Cluster, Commands, patient, wait_for};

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
    fn totals(&self, at: u64) -> Value {
        wait_for("the backup of a moment", || {
            let outcome =
                self.cluster.run(&format!("backup verify {} --at {at} -o json", self.dir));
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
    let mut cluster = Cluster::start(3).await;
    let (client, dir) = (cluster.client(patient()).await, &directory(&cluster));
    let operations = Operations::new(&client, &cluster.endpoints);
    operations.split_until(4).await;
    let bank = Bank::create(&cluster, &client).await;
    bank.check_continuously(&client);
    let mut follower = Followed { cluster: &cluster, dir }.follow(&[]);
    let (mut rng, mut moments) = (SeededRng::new(1), Vec::new());
    for cycle in 0..4 {
        // The client is killed in the middle of its transfers.
        let _writer = bank.start_client(cycle);
        for _ in 0..3 {
            operations.change_random_region(&mut rng).await;
            bank.wait_for_transfers(20, &cluster, "before the kill").await;
            moments.push(client.timestamp().await.unwrap() - rng.next_u64() % 4);
        }
        let process =
            if cycle == 2 { &mut cluster.schedulers[0] } else { &mut cluster.stores[rng.index(3)] };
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
async fn a_range_deletion_begins_a_new_base_and_a_stop_does_not() {
    let cluster = Cluster::start(1).await;
    let (client, dir) = (cluster.client(patient()).await, &directory(&cluster));
    let followed = Followed { cluster: &cluster, dir };
    cluster.run("mput k/a 1 k/b 2 other 3 --txn").ends(0);
    let mut follower = followed.follow(&["--prefix", "k/"]);
    cluster.run(&format!("backup follow {dir}")).ends(1).says("another follower");
    client.destroy_range("other", "").await.unwrap();
    let before = followed.check_now(&client).await;
    assert_eq!(followed.files("base").len(), 1, "the deletion was outside of the prefix");
    client.destroy_range("k/b", "k/c").await.unwrap();
    follower.prints("following from", 2);
    followed.check_now(&client).await;
    assert_eq!(followed.totals(before)["keys"], 2);

    cluster.run("put k/c 4 --txn").ends(0);
    follower.stop(Signal::SIGTERM).ends(0).says("the backup reaches until");
    assert_eq!(cluster.json(&["backup", "verify", dir])["transactional"]["keys"], 2);
    cluster.run("doctor --stuck-after 1ms").says("a stopped backup").omits("stale-backup");
    cluster.run(&format!("backup follow {dir}")).ends(2).says("another cluster or prefix");
    cluster.run("put k/d 5 --txn").ends(0);
    let stopped_at = client.timestamp().await.unwrap();
    let follower = followed.follow(&["--prefix", "k/"]);
    followed.check(stopped_at);
    drop(follower);
    let doctor = cluster.run("doctor --stuck-after 1ms");
    assert!(
        doctor.ends(7).stdout.contains("stale-backup") && doctor.stdout.contains("would be lost")
    );

    let newest = followed.files("changes").split_off(followed.files("changes").len() - 2);
    newest.iter().for_each(|path| fs::remove_file(path).unwrap());
    cluster.run(&format!("backup restore {dir} --overwrite")).ends(1).says("are missing");
    cluster.run(&format!("backup verify {dir} --at now")).ends(1).says("are missing");
    cluster.run(&format!("backup verify {dir} --at 2020-01-01T00:00:00Z")).ends(1).says("covered:");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_files_are_folded_into_a_new_base() {
    let cluster = Cluster::start(1).await;
    let (client, dir) = (cluster.client(patient()).await, &directory(&cluster));
    let followed = Followed { cluster: &cluster, dir };
    cluster.run("put raw 0").ends(0);
    cluster.run("backup follow - --keep 7").ends(2).says("the unit is missing");
    let _follower = followed.follow(&["--keep", "1s"]);
    let first = followed.files("base").remove(0);
    cluster.run("put k 1 --txn").ends(0);
    let written = client.timestamp().await.unwrap();
    wait_for("a new base", || (!first.exists()).then_some(()));
    wait_for("the end of the moment", || {
        cluster
            .run(&format!("backup verify {dir} --at {written}"))
            .stderr
            .contains("not covered")
            .then_some(())
    });
    let last = cluster.run(&format!("backup verify {dir} -o json"));
    let found: Value = serde_json::from_str(&last.says("raw data have no history").stdout).unwrap();
    assert_eq!([&found["transactional"]["keys"], &found["raw"]["keys"]], [1, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_replaces_a_base_that_was_removed() {
    let cluster = Cluster::start(1).await;
    let (client, dir) = (cluster.client(patient()).await, &directory(&cluster));
    let followed = Followed { cluster: &cluster, dir };
    let mut follower = followed.follow(&["--keep", "8s"]);
    fs::remove_file(followed.files("base").remove(0)).unwrap();
    follower.prints("following from", 2);
    followed.check_now(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_follower_of_a_copy_leaves_the_chain_of_the_original_alone() {
    let cluster = Cluster::start(1).await;
    let (client, dir) = (cluster.client(patient()).await, &directory(&cluster));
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
async fn a_restored_store_ends_the_chain() {
    let mut cluster = Cluster::start(1).await;
    let (client, dir) = (cluster.client(patient()).await, &directory(&cluster));
    let store = cluster.store_ids(&client).await[0];
    let follower = Followed { cluster: &cluster, dir }.follow(&[]);
    cluster.stores[0].stop();
    cluster.run(&format!("store restore {store} --yes")).ends(0);
    cluster.stores[0].start();
    follower.stop(Signal::SIGTERM);
    let followed = Followed { cluster: &cluster, dir };
    followed.follow(&[]).stop(Signal::SIGTERM).ends(0);
    assert_eq!(followed.files("base").len(), 2);
}
