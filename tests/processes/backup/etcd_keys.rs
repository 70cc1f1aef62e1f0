//! Backups of a cluster that has keys of etcd's API.

use client::TxnOptions;
use nix::sys::signal::Signal;
use proto::flotillapb::HistoryRequest;
use proto::flotillapb::history_request::GatewayReport;
use proto::limits::LOGICAL_BITS;

use super::start;
use crate::harness::background::Background;
use crate::harness::certificates::Certificates;
use crate::harness::{Cluster, Commands, Layout, Playground, patient, wait_for, wait_for_async};

const REFUSAL: &str = "such as \"shop/order\"";

#[test]
fn a_prefix_with_keys_of_etcds_api_is_refused_unless_they_are_not_meant() {
    let cluster = Playground::new(&["--nodes=1", "--etcd"]);
    let dir = tempfile::tempdir().unwrap();
    let run = |line: &str| cluster.run(&line.replace("DIR", dir.path().to_str().unwrap()));
    run("put shop/note 1 --txn").ends(0);
    run("put other 1 --etcd").ends(0);
    run("backup save DIR/shop --prefix shop/").ends(0);

    // The key is probably only in the log at the first save, and in its row at the later ones.
    run("put shop/order paid --etcd").ends(0);
    run("backup save DIR/shop --prefix shop/").ends(2).says(REFUSAL).says("--prefix etcd/");
    run("backup save DIR/shop --prefix shop/ --without-etcd").ends(0);
    run("backup save DIR/etcd --prefix etcd/").ends(0);
    run("backup save DIR/all").ends(0);
    run("backup restore DIR/all --prefix shop/").ends(2).says(REFUSAL);
    run("backup verify DIR/all --prefix shop/ --without-etcd").ends(0);
    run("backup follow DIR/followed --prefix shop/").ends(2).says(REFUSAL);
    run("backup restore DIR/shop --replace").ends(2).says("add --without-etcd");
    run("backup restore DIR/shop --replace --without-etcd").ends(0);

    run("del shop/order --etcd").ends(0);
    run("backup save DIR/shop --prefix shop/").ends(0);
}

#[test]
fn a_restricted_client_asks_its_node_for_keys_of_etcds_api() {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::default() });
    let address = cluster.endpoints[0].clone();
    let rules = "servers = ['store']\nadmins = ['admin']\nclients.client.prefix = 'shop/'\n";
    let certificates = Certificates::for_cluster(&mut cluster, rules);
    cluster.stores[0].start();
    let run = |line| certificates.run("client", &address, line);
    wait_for("a first save", || (run("backup save b --prefix shop/").0 == 0).then_some(()));

    assert_eq!(run("put shop/order paid --etcd"), (0, String::new()));
    let (code, text) = run("backup save b --prefix shop/");
    assert!(code == 2 && text.contains(REFUSAL), "{text}");
    assert_eq!(run("backup save b --prefix shop/ --without-etcd").0, 0);
}

#[test]
fn a_backup_process_ends_when_its_prefix_gets_a_key_of_etcds_api() {
    let cluster = Playground::new(&["--nodes=1", "--etcd"]);
    let dir = tempfile::tempdir().unwrap();
    let follow = ["backup", "follow", dir.path().to_str().unwrap(), "--prefix", "shop/"];
    let mut follower = Background::start(&cluster, &follow);
    follower.prints("following from", 1);
    cluster.run("put shop/order paid --etcd").ends(0);
    follower.prints(REFUSAL, 1);
    drop(follower);

    let mut follower = Background::start(&cluster, &[&follow[..], &["--without-etcd"]].concat());
    follower.prints("following from", 1);
    follower.stop(Signal::SIGTERM).ends(0).omits("saving a base");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_of_a_time_has_no_record_that_was_made_later() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let report =
        GatewayReport { prefix: "etcd/".into(), address: "a".into(), ..Default::default() };
    client.history(HistoryRequest { gateway: Some(report), ..Default::default() }).await.unwrap();

    // The second record is made a day after its commit, so no delay of this test matters.
    let mut commits = Vec::new();
    for (sequence, made) in [(1, 0), (2, 86_400_000 << LOGICAL_BITS)] {
        let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
        let mut head = Vec::new();
        // These fields are the format, the revision and the time.
        for (tag, number) in [(1, 1), (4, 1), (6, txn.start_ts() + made)] {
            prost::encoding::uint64::encode(tag, &number, &mut head);
        }
        txn.put(format!("etcd/l/{:016x}/{sequence:016x}/s", 1), head).await.unwrap();
        commits.push(txn.commit().await.unwrap());
    }
    let time = commits[1] + (100 << LOGICAL_BITS);
    wait_for_async("that time", async || client.timestamp().await.ok().filter(|now| *now > time))
        .await;

    let line = format!("backup save b --at {}", admin::text::time(time));
    let saved = start(&cluster, cluster.dir.path(), &line).ok();
    assert_eq!(saved["transactional"]["keys"], 1);
    assert_eq!(saved["timestamp"], (commits[1] - 1).to_string());
}

#[test]
fn the_data_of_stopped_gateways_are_replaced_and_then_repaired() {
    let cluster = Playground::new(&["--stores=1", "--etcd"]);
    let dir = tempfile::tempdir().unwrap();
    let run = |line: &str| cluster.run(&line.replace("DIR", dir.path().to_str().unwrap()));
    run("put a saved --etcd").ends(0);
    run("backup save DIR/b --prefix etcd/").ends(0);
    cluster.feed("shell --etcd", "put a later; put b later").ends(0);
    run("playground stop etcd-1").ends(0);
    run("backup restore DIR/b --overwrite").ends(2).says("--replace");
    run("backup restore DIR/b --replace").ends(0);
    run("playground start etcd-1").ends(0);
    let scan = || Some(run("scan --etcd")).filter(|outcome| outcome.code == 0);
    wait_for("the gateway", scan).is(0, "a\tsaved\n");

    // A repair puts the revision far above those that were handed out.
    let log = run("scan --txn --keys-only --prefix etcd/l/0").stdout;
    let first_revision = |key: &str| u64::from_str_radix(&key[7..23], 16).unwrap();
    assert!(log.lines().any(|key| first_revision(key) > 1_000), "{log}");
}
