//! A gateway refuses to start beside a running one that is older than version 0.1.4, and beside no
//! other. The test plays the other gateways, each on a prefix of its own.

use std::net::TcpListener;
use std::time::Duration;

use client::core::txn::physical_ms;
use client::{Client, TxnOptions};
use etcd::api::Member;
use prost::Message;
use proto::flotillapb::HistoryRequest;
use proto::flotillapb::history_request::GatewayReport;

use crate::harness::background::Background;
use crate::harness::{Cluster, patient};

/// The name of a gateway that listens on all interfaces, which is never dialed.
const NAME: &str = "0.0.0.0:1 (0000abcd)";
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// The row of a gateway of version 0.1.0.
#[derive(Message)]
struct Announcement {
    #[prost(message, required, tag = 1)]
    member: Member,
    #[prost(uint64, tag = 2)]
    unix_ms: u64,
    #[prost(uint64, tag = 3)]
    cluster_id: u64,
}

async fn announce(client: &Client, prefix: &str) {
    let mut txn = client.begin(TxnOptions::optimistic()).await.expect("it begins");
    let row = Announcement {
        member: Member { id: 1, name: NAME.to_owned(), ..Member::default() },
        unix_ms: physical_ms(txn.start_ts()),
        cluster_id: client.cluster_id(),
    };
    txn.put(format!("{prefix}m/0000000000000001"), row.encode_to_vec()).await.expect("it fits");
    txn.commit().await.expect("it commits");
}

async fn register(client: &Client, prefix: &'static str, name: &str) {
    let report =
        GatewayReport { prefix: prefix.into(), address: name.to_owned(), ..Default::default() };
    let request = HistoryRequest { gateway: Some(report), ..Default::default() };
    client.history(request).await.expect("it is registered");
}

/// The gateway at `starting` registers, but does not serve yet.
async fn renew_running(client: &Client, starting: &TcpListener) {
    announce(client, "announced/").await;
    register(client, "registered/", NAME).await;
    register(client, "starting/", &starting.local_addr().expect("it listens").to_string()).await;
}

fn start_gateway(cluster: &Cluster, prefix: &str) -> Background {
    let schedulers = cluster.endpoints.join(",");
    let args = ["etcd", "--listen=127.0.0.1:0", "--schedulers", &schedulers, "--prefix", prefix];
    Background::start(cluster, &args)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_running_gateway_of_an_earlier_release_prevents_a_start() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let starting = TcpListener::bind("127.0.0.1:0").expect("a port");
    announce(&client, "killed/").await;
    register(&client, "killed/", NAME).await;
    renew_running(&client, &starting).await;
    let renewals = tokio::spawn(async move {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            renew_running(&client, &starting).await;
        }
    });

    let mut refused = ["announced/", "registered/"].map(|prefix| start_gateway(&cluster, prefix));
    let admitted = ["killed/", "starting/"].map(|prefix| start_gateway(&cluster, prefix));
    for gateway in &mut refused {
        gateway.prints(&format!("the gateway at {NAME} is older"), 1);
        gateway.prints("upgrade it to 0.1.4 first, or stop all servers first", 1);
    }
    for mut gateway in admitted {
        gateway.prints("gateway listens", 1);
    }
    renewals.abort();
    for mut gateway in refused {
        gateway.prints("gateway listens", 1);
    }
}
