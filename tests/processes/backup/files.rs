//! Files and directories of backups: what is refused, a full disk, a loss of power.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use client::ScanOptions;

use super::start;
use crate::harness::machine::Disk;
use crate::harness::{Cluster, Commands, patient};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_files_and_wrong_clusters_are_refused_before_anything_is_written() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let dir = source.dir.path();
    let client = target.client(patient()).await;
    let on_source = |line| start(&source, dir, line);
    let on_target = |line| start(&target, dir, line);
    source.load("k", 800);
    on_source("put a saved").ok();
    let spool = dir.join("b.spool.partial");
    fs::write(&spool, "").unwrap();
    fs::hard_link(&spool, dir.join("kept")).unwrap();
    let saved = on_source("backup save b").ok();
    assert_eq!(on_source("backup verify b").ok(), saved);
    assert_eq!(fs::metadata(dir.join("b")).unwrap().permissions().mode() & 0o777, 0o600);
    let good = fs::read(dir.join("b")).unwrap();
    let mut flipped = good.clone();
    flipped[good.len() - 200] ^= 1;
    let cut = &good[..good.len() - 1];
    for (bad, cause) in [(cut, "incomplete"), (&flipped, "damaged"), (b"notes", "not a backup")] {
        fs::write(dir.join("bad"), bad).unwrap();
        on_target("backup verify bad").ends(1, cause);
        on_target("backup restore bad").ends(1, cause);
    }
    on_target("backup restore none").ends(3, "no backup at none");
    on_target("backup save none/b").ends(1, "No such file");
    on_target("backup save local:///backups/").ends(2, "not by a URL of this kind: use /backups/");
    on_target("backup save gcs://bucket/").ends(2, "not by a URL");
    on_target("backup verify file:///b").ends(2, "use /b");
    on_target("backup restore gcs://bucket/b").ends(2, "not by a URL");
    on_target("backup save /dev/null").ends(2, "neither a file");
    on_target("backup save bad").ends(2, "--overwrite");
    on_target("backup save b").ends(2, "another cluster");
    assert!(!dir.join("b.partial").exists() && !spool.exists());
    assert_eq!(on_target("backup save bad --overwrite").ok()["raw"]["keys"], 0);
    on_target("backup restore bad").ok();

    on_target("mput a mine b mine").ok();
    on_target("backup restore b").ends(2, "not empty");
    assert_eq!(client.scan(ScanOptions::default()).collect().await.unwrap().len(), 2);
    on_target("backup restore b --overwrite").ok();
    assert_eq!(client.get("a").await.unwrap().unwrap(), "saved");
    assert_eq!(client.get("b").await.unwrap().unwrap(), "mine");

    for bytes in [good.len() * 2 / 3, good.len()] {
        fs::write(dir.join("b.partial"), &good[..bytes]).unwrap();
        fs::copy(dir.join("kept"), &spool).unwrap();
        on_target("backup save b --resume --overwrite").ends(2, "another cluster");
        assert_eq!(on_source("backup save b --resume").ends(0, "continuing")["raw"], saved["raw"]);
        assert_eq!(on_source("backup verify b").ok()["timestamp"], saved["timestamp"]);
    }

    fs::write(dir.join("b.partial"), &good[..good.len() * 2 / 3]).unwrap();
    let later = on_source("backup save b --resume").ends(0, "starting anew");
    fs::write(dir.join("b.partial"), &good[..good.len() * 2 / 3]).unwrap();
    fs::copy(dir.join("kept"), &spool).unwrap();
    on_source("backup save b --resume").ends(2, "a later backup");
    assert_eq!(on_source("backup verify b").ok(), later);

    let first = on_source("backup save all/new/").ok();
    let second = on_source("backup save all/new").ok();
    assert!(first["file"] != second["file"] && dir.join(first["file"].as_str().unwrap()).exists());
    assert_eq!(on_target("backup verify all/new").ok(), second);
    on_target("backup save all/new").ok();
    on_target("backup restore all/new").ends(2, "several clusters");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_passes_through_pipes_and_a_prefix_is_restored_out_of_it() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    source.run("mput a/1 raw b/1 raw").ends(0);
    source.run("mput a/2 txn b/2 txn --txn").ends(0);
    let saved = source.run("backup save -");
    let backup = &saved.ends(0).says("2 keys").bytes;
    target.feed("backup restore -", &backup[..backup.len() - 1]).ends(1).says("incomplete");
    target.feed("backup restore - --prefix c/", backup).ends(0).says("no key has the prefix 'c/'");
    target
        .feed("backup restore - --at 2020-01-01T00:00:00Z", backup)
        .ends(2)
        .says("only the data as of");
    target.run("put b/own kept").ends(0);
    target.feed("backup restore - --prefix b/", backup).ends(2).says("not empty");
    target.feed("backup restore - --prefix a/", backup).ends(0);
    target.run("scan").is(0, "a/1\traw\nb/own\tkept\n");
    target.run("scan --txn").is(0, "a/2\ttxn\n");
    source.run("backup save - --prefix c/").ends(0).says("no key has the prefix 'c/'");

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let unread = source.command().args(["backup", "save", "-"]).stdout(writer).output().unwrap();
    assert_eq!(unread.status.code(), Some(1), "a backup that nobody has got is a failure");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_survives_a_loss_of_power_and_a_save_that_fills_the_disk() {
    let Some(disk) = Disk::new() else { return };
    let source = Cluster::start(1).await;
    let dir = &disk.data_dir();
    fs::create_dir(dir).unwrap();
    source.load("k", 2000);
    let saved = start(&source, dir, "backup save b").ok();
    disk.cut_power();
    // Also takes the blocks that are reserved for root, and fails when none is left.
    let fill = "head -c 32K /dev/zero > spare; fallocate -l 2G all; cat /dev/zero > rest; rm spare";
    std::process::Command::new("sh").args(["-c", fill]).current_dir(dir).output().unwrap();
    start(&source, dir, "backup save b").ends(1, "No space left");
    assert!(!dir.join("b.partial").exists());
    assert_eq!(start(&source, dir, "backup verify b").ok(), saved);
}
