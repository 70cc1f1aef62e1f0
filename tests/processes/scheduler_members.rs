//! All schedulers are replaced under a checked load; stores and clients keep their settings.
#![cfg(feature = "rocksdb")]

use crate::harness::bank::Bank;
use crate::harness::{Cluster, Commands, Layout, ServerProcess, free_ports, patient, wait_for};

/// Waits until these are the members, and all vote.
fn wait_for_voters(cluster: &Cluster, names: &[&str]) {
    wait_for("the expected members", || {
        let output = cluster.run_args(&["members", "-o", "json"]);
        let members: Vec<serde_json::Value> = serde_json::from_str(&output.stdout).ok()?;
        let votes =
            |name: &&str| members.iter().any(|m| m["name"] == *name && m["state"] == "voter");
        (members.len() == names.len() && names.iter().all(votes)).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_schedulers_are_replaced_under_load() {
    let layout = Layout { stores: 1, schedulers: 3, ..Layout::default() };
    let mut cluster = Cluster::start_with(layout).await;
    let client = cluster.client(patient()).await;
    let idle = cluster.client(patient()).await;
    let before = idle.timestamp().await.expect("it serves");
    let bank = Bank::create(&cluster, &client).await;
    let _load = bank.start_client(0);
    bank.check_continuously(&client);
    bank.wait_for_transfers(5, &cluster, "before the changes").await;

    let old = ["scheduler-1", "scheduler-2", "scheduler-3"];
    let new = ["d", "e", "f"];
    for (at, port) in free_ports(3).into_iter().enumerate() {
        let address = format!("127.0.0.1:{port}");
        let via = &cluster.endpoints[at];
        let args = ["scheduler", "--name", new[at], "--addr", &address, "--join", via];
        let mut scheduler = ServerProcess::new(new[at], cluster.dir.path(), &args);
        scheduler.start();
        cluster.schedulers.push(scheduler);
        cluster.endpoints.push(address);
    }
    let interrupted = &mut cluster.schedulers[5];
    wait_for("a join", || interrupted.log().find("joining the group"));
    interrupted.kill();
    interrupted.start();
    wait_for_voters(&cluster, &[old, new].concat());
    assert_eq!(cluster.run_args(&["scheduler", "remove", "x", "--yes"]).code, 3);
    for (at, name) in old.into_iter().enumerate() {
        // On a busy machine, running members may answer too late.
        let remove = || cluster.run_args(&["scheduler", "remove", name, "--yes"]);
        wait_for("a removal", || (remove().code == 0).then_some(()));
        let removed = &mut cluster.schedulers[at];
        wait_for("its end", || (!removed.is_running()).then_some(()));
        assert!(removed.log().contains("was removed from its group"), "{}", removed.log());
        bank.wait_for_transfers(5, &cluster, name).await;
    }
    wait_for_voters(&cluster, &new);
    assert!(idle.timestamp().await.expect("it has learned the members") > before);

    // No address in any command line leads to a scheduler now.
    cluster.schedulers.drain(..3);
    cluster.processes().for_each(ServerProcess::kill);
    let registrations = |cluster: &Cluster| -> usize {
        cluster.schedulers.iter().map(|s| s.log().matches("store registered").count()).sum()
    };
    let earlier = registrations(&cluster);
    cluster.processes().for_each(ServerProcess::start);
    wait_for("the store", || (registrations(&cluster) > earlier).then_some(()));
    bank.wait_for_transfers(5, &cluster, "after a restart").await;
    bank.verify(&client, &cluster).await;
    wait_for("health", || (cluster.run_args(&["status"]).code == 0).then_some(()));
}
