//! The version of a new cluster, and servers that are too old. The test plays the old servers;
//! `tests/upgrade` runs those of the previous release.

#[path = "../../src/client/src/test_server.rs"]
#[expect(dead_code, reason = "these tests serve no stream")]
mod test_server;

use client::Security;
use proto::flotillapb::history_request::GatewayReport;
use proto::flotillapb::members_client::MembersClient;
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{HistoryRequest, JoinRequest};
use proto::internalpb::{ServerVersion, UpgradeStatus};
use proto::metapb::Store;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    GetMembersResponse, IsBootstrappedResponse, Member, PutStoreRequest, ResponseHeader,
};
use proto::version::Version;

use self::test_server::{Call, Reply, listen, serve, unary};
use crate::harness::{Cluster, Commands, Outcome, command, patient};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_the_newest_version_and_refuses_old_servers() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(patient()).await;
    let status = cluster.json(&["upgrade", "status"]);
    assert_eq!(status["cluster_version"], Version::CURRENT.to_string());
    assert_eq!(status["state"], "finished");
    cluster.run("upgrade finish").is(0, &format!("the cluster has version {}\n", Version::CURRENT));
    let history = client.history(HistoryRequest::default()).await.unwrap();
    assert_eq!(history.cluster_version, Version::CURRENT.to_string());

    let channel = admin::connect_lazily(&cluster.endpoints[0], &Security::default()).unwrap();
    let header = client.scheduler().header();
    let address = "127.0.0.1:1".to_owned();
    let store =
        Store { id: 9, address: address.clone(), version: "0.2.0".into(), ..Store::default() };
    let request = PutStoreRequest { header, store: Some(store) };
    let answer = PdClient::new(channel.clone()).put_store(request).await.unwrap().into_inner();
    let of_store = answer.header.unwrap().error.unwrap().message;
    let gateway = GatewayReport { prefix: "e/".into(), address, ..GatewayReport::default() };
    let request = HistoryRequest { header, gateway: Some(gateway), ..HistoryRequest::default() };
    let of_gateway = OperationsClient::new(channel.clone()).history(request).await.unwrap_err();
    let of_scheduler = MembersClient::new(channel).join(JoinRequest::default()).await.unwrap_err();
    for refusal in [&of_store, of_gateway.message(), of_scheduler.message()] {
        assert!(refusal.contains("is too old: this cluster needs Flotilla"), "{refusal}");
    }
}

/// Plays the leading scheduler of an old cluster. Without a status, it lacks that call.
/// Returns its address.
async fn old_scheduler(status: Option<UpgradeStatus>) -> String {
    let (listener, address) = listen().await;
    let header = Some(ResponseHeader { cluster_id: 7, error: None });
    let member = Member {
        name: "a".to_owned(),
        member_id: 1,
        client_urls: vec![format!("http://{address}")],
        ..Member::default()
    };
    let leader = Some(member.clone());
    let members = GetMembersResponse {
        header: header.clone(),
        members: vec![member],
        leader,
        ..Default::default()
    };
    let bootstrapped = IsBootstrappedResponse { header: header.clone(), bootstrapped: true };
    let status = status.map(|status| UpgradeStatus { header, ..status });
    serve(listener, move |call| match call.uri().path() {
        "/pdpb.PD/GetMembers" => answer(call, members.clone()),
        "/pdpb.PD/IsBootstrapped" => answer(call, bootstrapped.clone()),
        "/internalpb.Upgrade/Status" => {
            let status = status.clone();
            unary(call, move |()| status.clone().ok_or_else(|| tonic::Status::unimplemented("")))
        }
        _ => Box::pin(std::future::pending()),
    });
    address
}

fn answer(call: Call, response: impl prost::Message + Clone + 'static) -> Reply {
    unary(call, move |()| Ok(response.clone()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_server_ends_in_a_cluster_before_the_previous_release() {
    let scheduler =
        ServerVersion { name: "a".into(), version: "0.2.0".into(), ..ServerVersion::default() };
    let unfinished = UpgradeStatus {
        cluster_version: "0.1.5".into(),
        servers: vec![scheduler],
        ..UpgradeStatus::default()
    };
    let old = old_scheduler(Some(unfinished)).await;
    all_servers_end(&old, "this cluster has version 0.1.5, and scheduler a is an older server");
    all_servers_end(&old_scheduler(None).await, "is older than that. Upgrade");
}

fn all_servers_end(old: &str, reason: &str) {
    for line in [
        "store --addr 127.0.0.1:0 --data-dir data --schedulers",
        "scheduler --addr 127.0.0.1:0 --data-dir data --join",
        "node --addr 127.0.0.1:0 --data-dir data --join",
        "etcd --listen 127.0.0.1:0 --schedulers",
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut server = command(dir.path());
        server.current_dir(dir.path()).args(line.split(' ')).arg(old);
        Outcome::of(&mut server).ends(1).says(reason);
    }
}
