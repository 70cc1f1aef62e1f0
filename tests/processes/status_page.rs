//! The findings that a scheduler serves for its status page. `tests/monitoring` tests the page.

#![cfg(feature = "rocksdb")]

use client::TxnOptions;
use futures::future::join_all;
use nix::sys::signal::{Signal, kill};
use security::Security;
use serde_json::Value;

use crate::harness::certificates::Certificates;
use crate::harness::{Cluster, Layout, Playground, ServerProcess, command, wait_for_async};

async fn findings(security: &Security, address: &str, query: &str) -> Option<Value> {
    let page = security.get(address, &format!("/api/v1/findings{query}")).await.ok()?;
    Some(serde_json::from_str(&page).expect("JSON"))
}

/// The stores share the machine's disk, which may really lack space.
fn rules(report: &Value) -> Vec<&str> {
    let found = report["findings"].as_array().expect("a list").iter();
    found
        .filter_map(|finding| finding["rule"].as_str())
        .filter(|rule| *rule != "low-space")
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_tells_a_caller_what_doctor_finds_with_its_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certificates(dir.path().join("data/certs"));
    std::fs::create_dir_all(&certs.0).unwrap();
    let access = "servers = ['store', 'scheduler']\nadmins = ['admin']\nread_write = ['client']\n\
                  clients.shop.prefix = 'shop/'\n";
    std::fs::write(certs.0.join("access.toml"), access).unwrap();
    let playground = Playground::start(dir.path(), &["--tls", "--nodes=3"]);
    assert_eq!(certs.run("", "", "cert create . --client shop").0, 0);
    let client = certs.client("client", &playground.endpoints).await;
    let mut txn = client.begin(TxnOptions::pessimistic()).await.unwrap();
    txn.put("payroll", "v").await.unwrap();
    assert_eq!(certs.run("admin", &playground.endpoints[0], "gc set-life 1s").0, 0);

    for address in &playground.endpoints {
        let report = wait_for_async("a long transaction", async || {
            let report = findings(&certs.security("client"), address, "?fresh").await?;
            (rules(&report) == ["long-transaction"]).then_some(report)
        });
        let next = format!("flotilla why payroll --endpoints={address}");
        assert!(report.await.to_string().contains(&next));
        let shop = certs.security("shop");
        let report = wait_for_async("findings", async || findings(&shop, address, "").await).await;
        assert!(!report.to_string().contains("payroll") && rules(&report).is_empty(), "{report}");
        assert!(report["not_checked"].to_string().contains("locks"), "{report}");
    }
    let told = |name| certs.run(name, &playground.endpoints[0], "doctor").1.contains("payroll");
    assert_eq!(["client", "shop"].map(told), [true, false]);
    txn.rollback().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_finds_a_leader_that_has_just_hung_through_one_follower() {
    let layout = Layout { stores: 1, schedulers: 3, ..Layout::default() };
    let cluster = Cluster::start_with(layout).await;
    let security = Security::default();
    let leader = wait_for_async("a leader", async || {
        let page = security.get(&cluster.endpoints[0], "/pd/api/v1/members").await.ok()?;
        let members: Value = serde_json::from_str(&page).ok()?;
        let url = members["leader"]["client_urls"][0].as_str()?;
        cluster.endpoints.iter().position(|address| url.ends_with(address))
    })
    .await;
    let home = tempfile::tempdir().unwrap();
    let follower = &cluster.endpoints[(leader + 1) % 3];
    kill(cluster.schedulers[leader].pid(), Signal::SIGSTOP).unwrap();
    let output = command(home.path()).args(["doctor", "--endpoints", follower]).output().unwrap();
    kill(cluster.schedulers[leader].pid(), Signal::SIGCONT).unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains(&cluster.endpoints[leader]), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_share_an_examination_even_on_all_interfaces() {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::separate() });
    let address = cluster.endpoints[0].clone();
    cluster.schedulers[0].set_address(&address.replace("127.0.0.1", "0.0.0.0"));
    cluster.schedulers[0].add_arg("--insecure");
    cluster.processes().for_each(ServerProcess::start);
    let security = Security::default();
    wait_for_async("twenty answers from one examination", async || {
        let first = findings(&security, &address, "?fresh").await?;
        (rules(&first) == ["plaintext"]).then_some(())?;
        let time_ms = first["time_ms"].as_u64().expect("a number");
        let later = join_all((0..20).map(|_| findings(&security, &address, ""))).await;
        let is_shared = |report: &Option<Value>| {
            report.as_ref().is_some_and(|report| report["time_ms"].as_u64() == Some(time_ms))
        };
        later.iter().all(is_shared).then_some(())
    })
    .await;
}
