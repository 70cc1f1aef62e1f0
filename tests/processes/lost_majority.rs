//! `flotilla recover` after a majority of the stores was killed for good.
#![cfg(feature = "rocksdb")]

use std::process::Stdio;

use client::Client;
use serde_json::Value;

use crate::harness::invariants::{check_invariants, wait_until};
use crate::harness::{Cluster, Commands, DEADLINE, Layout, Outcome, patient, wait_for};

/// A cluster, its client, and the store id of each process.
async fn start(stores: usize) -> (Cluster, Client, Vec<u64>) {
    let layout = Layout {
        stores,
        store_args: &["--store-heartbeat-ms=200", "--drain-ms=200"],
        scheduler_args: &["--store-down-ms=1500"],
        ..Layout::separate()
    };
    let cluster = Cluster::start_with(layout).await;
    let client = cluster.client(patient()).await;
    let ids = cluster.store_ids(&client).await;
    (cluster, client, ids)
}

/// The output of a command, or its error message.
fn run(cluster: &Cluster, line: &str) -> Result<Value, String> {
    let Outcome { code, stdout, stderr, .. } = cluster.run(&format!("-o json {line}"));
    if code == 0 { Ok(serde_json::from_str(&stdout).unwrap_or_default()) } else { Err(stderr) }
}

async fn until_refused(cluster: &Cluster, line: &str, reason: &str) {
    wait_until(cluster, reason, async || match run(cluster, line) {
        Err(message) if message.contains(reason) => Ok(()),
        Err(message) => Err(message),
        Ok(output) => panic!("{line}: {output}"),
    })
    .await;
}

/// The plan, and the command that applies it.
async fn plan(cluster: &Cluster, lost: &str) -> (Value, String) {
    let line = format!("recover plan --lost {lost}");
    let plan = wait_until(cluster, "a plan", async || run(cluster, &line)).await;
    let apply =
        format!("recover apply --lost {lost} --plan {}", plan["id"].as_str().expect("an id"));
    (plan, apply)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_stores_are_lost_and_replaced() {
    let (mut cluster, client, ids) = start(3).await;
    let lost = format!("{},{}", ids[1].min(ids[2]), ids[1].max(ids[2]));
    client.put("k", "v").await.expect("it serves");
    check_invariants(&cluster, &client, 3).await;
    until_refused(&cluster, &format!("recover plan --lost {lost}"), "it is not lost").await;
    until_refused(&cluster, "recover plan --lost 999", "there is no store 999").await;
    cluster.stores[1..].iter_mut().for_each(|store| store.kill());
    until_refused(&cluster, "status", &format!("flotilla recover plan --lost {lost}`")).await;
    until_refused(&cluster, &format!("recover plan --lost {}", ids[1]), "does not answer").await;
    let (_, outdated) = plan(&cluster, &lost).await;
    until_refused(&cluster, &outdated, "Confirm with --yes").await;

    cluster.stores[1].start();
    client.put("later", "w").await.expect("nothing was changed, so it serves");
    cluster.stores[1].kill();
    until_refused(&cluster, &format!("{outdated} --yes"), "is out of date").await;
    let (_, apply) = plan(&cluster, &lost).await;
    let record = run(&cluster, &format!("{apply} --yes")).expect("it recovers");
    assert_eq!(client.get("k").await.expect("it serves").as_deref(), Some(&b"v"[..]));
    client.put("k", "new").await.expect("it serves");
    assert_eq!(run(&cluster, &format!("{apply} --yes")).as_ref(), Ok(&record));

    for store in &mut cluster.stores[1..] {
        let before = store.log().len();
        store.start();
        wait_for("the end of a lost store", || (!store.is_running()).then_some(()));
        assert!(store.log()[before..].contains("removed from the cluster"), "{}", store.log());
        store.data_dir.set_extension("empty");
    }
    cluster.restart_all();
    check_invariants(&cluster, &client, 3).await;
    assert_eq!(client.get("k").await.expect("it serves").as_deref(), Some(&b"new"[..]));
    assert_eq!(client.get("later").await.expect("it serves").as_deref(), Some(&b"w"[..]));
    assert_eq!(run(&cluster, "recover show"), Ok(Value::Array(vec![record])));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_loss_of_all_stores_a_new_one_keeps_its_port_and_gets_both_first_regions() {
    let (mut cluster, client, ids) = start(1).await;
    client.put("k", "v").await.expect("it serves");
    let end_keys = async || {
        let regions = client.regions().await.expect("it answers");
        regions.into_iter().map(|(region, _)| region.end_key.clone()).collect::<Vec<_>>()
    };
    let before = end_keys().await;
    let store = &mut cluster.stores[0];
    store.kill();
    store.data_dir.set_extension("empty");
    store.set_address("127.0.0.1:0");
    store.start();
    let (_, apply) = plan(&cluster, &ids[0].to_string()).await;
    run(&cluster, &format!("{apply} --yes")).expect("it recovers");
    assert_eq!(client.get("k").await.expect("it serves"), None);
    assert_eq!(end_keys().await, before);
}

/// Moves the peers of the region at this position to `stores`.
async fn place(cluster: &Cluster, client: &Client, at: usize, stores: &[u64]) {
    wait_until(cluster, "a region is moved", async || {
        let (region, _) = client.regions().await.map_err(|error| error.to_string())?.remove(at);
        let now: Vec<u64> = region.peers.iter().map(|peer| peer.store_id).collect();
        let Some(from) = now.iter().find(|store| !stores.contains(store)) else { return Ok(()) };
        if let Some(to) = stores.iter().find(|store| !now.contains(store)) {
            run(cluster, &format!("region move {} --from {from} --to {to}", region.id))?;
        }
        Err(format!("it is on {now:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_of_five_stores_are_lost_with_a_whole_range_and_the_recovery_is_interrupted() {
    let (mut cluster, client, ids) = start(5).await;
    for line in ["balance pause", "region split h", "region split p"] {
        wait_until(&cluster, line, async || run(&cluster, line)).await;
    }
    // Of these three regions two peers, one peer and no peer survive.
    let keys = ["a", "k", "x"];
    let mut txn = client.begin(Default::default()).await.expect("it serves");
    for (at, key) in keys.into_iter().enumerate() {
        place(&cluster, &client, at, &ids[at..at + 3]).await;
        client.put(key, "v").await.expect("it serves");
        txn.put(key, "t").await.expect("it is buffered");
    }
    txn.commit().await.expect("it serves");
    client.wait_for_background_tasks(DEADLINE).await;
    check_invariants(&cluster, &client, 3).await;
    cluster.stores[2..].iter_mut().for_each(|store| store.kill());
    let (plan, apply) = plan(&cluster, &format!("{},{},{}", ids[2], ids[3], ids[4])).await;
    assert_eq!(plan["ranges"][0]["store"], ids[1].to_string(), "{plan}");
    assert_eq!([0, 1].map(|at| &plan["ranges"][at]["lost"]), ["latest_writes", "everything"]);

    let apply = format!("{apply} --yes");
    for moment in ["restarting for a recovery", "executed a recovery plan"] {
        let mut command = cluster.command();
        command.args(apply.split(' ')).stdin(Stdio::null());
        let mut child = command.stdout(Stdio::null()).spawn().expect("the binary starts");
        let at = wait_for(moment, || {
            cluster.stores.iter().position(|store| store.log().contains(moment))
        });
        cluster.stores[at].kill();
        child.kill().and_then(|()| child.wait()).expect("it ends");
        cluster.stores[at].start();
        wait_until(&cluster, "both stores answer", async || {
            let status = client.status().await.map_err(|error| error.to_string())?;
            status.stores.into_iter().try_for_each(|row| row.answer.map(drop))
        })
        .await;
    }
    wait_until(&cluster, "the recovery", async || run(&cluster, &apply)).await;

    let txn = client.begin(Default::default()).await.expect("it serves");
    for key in keys {
        assert_eq!(client.get(key).await.expect("it serves").is_some(), key != "x", "{key}");
        assert_eq!(txn.get(key).await.expect("it serves").is_some(), key != "x", "{key}");
        client.put(key, "w").await.expect("it serves");
    }
    check_invariants(&cluster, &client, 2).await;
}
