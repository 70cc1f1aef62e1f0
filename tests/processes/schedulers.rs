//! Three schedulers as real processes: leaders are killed, stopped or frozen. Timestamps stay
//! monotonic, ids stay unique, clients and stores continue, and a scheduler without a majority
//! returns errors.
//!
//! Needs RocksDB: a member that has lost its data must not rejoin.
#![cfg(feature = "rocksdb")]

use std::collections::BTreeSet;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    AllocIdRequest, GetMembersRequest, GetMembersResponse, RequestHeader, TsoRequest,
};

use crate::harness::{Cluster, Layout, patient, wait_for, wait_for_async};

/// Number of leaders that are killed or stopped.
const FAILOVERS: usize = 4;

async fn start() -> Cluster {
    Cluster::start_with(Layout { schedulers: 3, ..Layout::default() }).await
}

impl Cluster {
    async fn members(&self, at: usize) -> Option<GetMembersResponse> {
        let ask = async {
            let mut pd = PdClient::connect(format!("http://{}", self.endpoints[at])).await.ok()?;
            pd.get_members(GetMembersRequest::default()).await.ok()
        };
        Some(tokio::time::timeout(Duration::from_secs(5), ask).await.ok()??.into_inner())
    }

    /// The index of the scheduler that considers itself the leader, and the header of requests to
    /// it.
    async fn leader(&self) -> (usize, Option<RequestHeader>) {
        wait_for_async("a leading scheduler", async || {
            for at in 0..self.endpoints.len() {
                let Some(members) = self.members(at).await else { continue };
                let cluster_id = members.header?.cluster_id;
                if members.leader?.client_urls == [format!("http://{}", self.endpoints[at])] {
                    return Some((at, Some(RequestHeader { cluster_id, sender_id: 0 })));
                }
            }
            None
        })
        .await
    }

    /// Gets a timestamp and an id from the leader.
    async fn timestamp_and_id(&self) -> (u64, u64) {
        wait_for_async("a timestamp and an id", async || {
            let (at, header) = self.leader().await;
            let mut pd = PdClient::connect(format!("http://{}", self.endpoints[at])).await.ok()?;
            let request = TsoRequest { header, count: 1, ..Default::default() };
            let answers = pd.tso(futures::stream::iter([request])).await.ok()?;
            let timestamp = answers.into_inner().message().await.ok()??.timestamp?;
            let id = pd.alloc_id(AllocIdRequest { header }).await.ok()?.into_inner().id;
            Some(((timestamp.physical as u64) << 18 | timestamp.logical as u64, id))
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn timestamps_and_ids_stay_unique_when_leaders_end() {
    let mut cluster = start().await;
    let client = cluster.client(patient()).await;
    let mut last = 0;
    let mut ids = BTreeSet::new();
    for round in 0..FAILOVERS {
        for _ in 0..3 {
            let (timestamp, id) = cluster.timestamp_and_id().await;
            assert!(timestamp > last, "round {round}: {timestamp} after {last}");
            assert!(ids.insert(id), "round {round}: id {id} was allocated twice");
            last = timestamp;
        }
        let (leader, _) = cluster.leader().await;
        match round % 2 {
            0 => cluster.schedulers[leader].kill(),
            _ => assert_eq!(cluster.schedulers[leader].stop(), Some(0), "it crashed at its end"),
        }
        // A client with cached routes does not need the scheduler; a new one waits for the next
        // leader.
        client.put(format!("round/{round}"), "old client").await.expect("stores serve");
        cluster.client(patient()).await;
        let (timestamp, id) = cluster.timestamp_and_id().await;
        assert!(timestamp > last && ids.insert(id), "round {round}, after the end of a leader");
        last = timestamp;
        let members = client.members().await.expect("two schedulers are running");
        let silent = members.iter().filter(|member| member.silence.is_some());
        let silent: Vec<String> = silent.map(|member| member.name.clone()).collect();
        assert_eq!(silent, [format!("scheduler-{}", leader + 1)], "{members:?}");
        cluster.schedulers[leader].start();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_frozen_leader_is_replaced_and_becomes_a_follower() {
    let mut cluster = start().await;
    let (before, _) = cluster.timestamp_and_id().await;
    let (leader, _) = cluster.leader().await;
    let frozen = cluster.schedulers[leader].pid();
    kill(frozen, Signal::SIGSTOP).expect("it is running");
    let next = wait_for_async("another leader", async || {
        let other = (leader + 1) % 3;
        let leader_urls = cluster.members(other).await?.leader?.client_urls;
        (leader_urls != [format!("http://{}", cluster.endpoints[leader])]).then_some(other)
    })
    .await;
    kill(frozen, Signal::SIGCONT).expect("it is running");
    let (after, _) = cluster.timestamp_and_id().await;
    assert!(after > before, "{after} after {before}");
    wait_for_async("all schedulers agree on the leader", async || {
        let urls = cluster.members(leader).await?.leader?.client_urls;
        (cluster.members(next).await?.leader?.client_urls == urls).then_some(())
    })
    .await;
    assert!(cluster.schedulers[leader].is_running());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stores_serve_without_a_majority_of_schedulers() {
    let mut cluster = start().await;
    let client = cluster.client(patient()).await;
    client.put("k", "v").await.expect("it serves");
    let (before, _) = cluster.timestamp_and_id().await;
    let (leader, header) = cluster.leader().await;
    for store in &cluster.stores {
        wait_for("the addresses of all stores", || {
            let known = std::fs::read_to_string(store.data_dir.join("neighbours")).ok()?;
            (known.lines().count() == cluster.stores.len()).then_some(())
        });
    }
    let killed: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    killed.iter().for_each(|at| cluster.schedulers[*at].kill());
    wait_for_async("the remaining scheduler stops serving", async || {
        cluster.members(leader).await.is_none().then_some(())
    })
    .await;
    // The routes are cached, so no scheduler is needed.
    client.put("k", "w").await.expect("stores serve without a scheduler");
    let read = client.get("k").await.expect("stores serve without a scheduler");
    assert_eq!(read.as_deref(), Some(&b"w"[..]));
    // Restarted stores find each other without a scheduler, because they store the addresses.
    for store in &mut cluster.stores {
        store.kill();
        store.start();
        client.put("k", "w").await.expect("stores serve without a scheduler");
    }
    cluster.schedulers[killed[0]].start();
    let (after, _) = cluster.timestamp_and_id().await;
    assert!(after > before, "{after} after {before}");
    assert_eq!(cluster.leader().await.1, header, "the cluster id has changed");
    assert_eq!(
        cluster.client(patient()).await.get("k").await.expect("it serves").as_deref(),
        Some(&b"w"[..])
    );
}
