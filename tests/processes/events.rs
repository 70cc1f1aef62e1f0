//! The events of the status page after a change of the scheduler's leader.

#![cfg(feature = "rocksdb")]

use proto::flotillapb::StoreStatusRequest;
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use scheduler::overview::{self, Overview};
use security::Security;

use crate::harness::{Cluster, Commands, wait_for_async};

async fn overview(cluster: &Cluster) -> Option<Overview> {
    let page = Security::default().get(&cluster.endpoints[0], overview::PATH).await.ok()?;
    serde_json::from_str(&page).ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_scheduler_does_not_report_old_changes_of_leader_as_elections() {
    let mut cluster = Cluster::start_separate(3).await;
    cluster.run("balance pause");
    let first = wait_for_async("an overview", async || overview(&cluster).await).await;
    // The regions swap their leaders: whichever store reports first has a stale heartbeat.
    for (at, store) in [(0, 0), (1, 1), (0, 1), (1, 0)] {
        let region = first.band[at].id;
        let store = first.stores[store].id;
        wait_for_async("a transfer", async || {
            cluster.run(&format!("region transfer-leader {region} {store}"));
            overview(&cluster).await?.band[at].leaders.contains_key(&store).then_some(())
        })
        .await;
    }
    let terms = sum_of_terms(&cluster).await;
    cluster.schedulers[0].kill();
    cluster.schedulers[0].start();
    let seen = wait_for_async("the reports of all stores", async || {
        let seen = overview(&cluster).await?;
        let has_all = seen.stores.iter().all(|store| store.state == "up");
        (has_all && seen.regions.without_leader == 0 && seen.history.len() > 2).then_some(seen)
    })
    .await;
    // A busy machine may cause real elections.
    let has_election = seen.events.iter().any(|event| event.kind == "election");
    assert!(!has_election || sum_of_terms(&cluster).await > terms, "{:?}", seen.events);
}

/// The sum of the Raft terms of all peers.
async fn sum_of_terms(cluster: &Cluster) -> u64 {
    let mut sum = 0;
    for store in &cluster.stores {
        let client = DiagnosticsClient::connect(format!("http://{}", store.address())).await;
        let status = client.expect("connected").store_status(StoreStatusRequest::default()).await;
        let regions = status.expect("an answer").into_inner().regions;
        sum += regions.iter().map(|region| region.term).sum::<u64>();
    }
    sum
}
