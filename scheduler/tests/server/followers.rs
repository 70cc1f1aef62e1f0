//! Requests to members that do not lead.

use proto::flotillapb::bootstrap_client::BootstrapClient;
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{ConfigRequest, InitialRegionsRequest};
use proto::keyspacepb::LoadKeyspaceRequest;
use proto::keyspacepb::keyspace_client::KeyspaceClient;
use proto::pdpb;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::group::{DEADLINE, Group, number, store};

#[tokio::test]
async fn every_member_names_the_same_leader_and_members() {
    let group = Group::start(3).await;
    let leader = group.leader().await;
    let expected = group.members(leader).await.unwrap();
    assert_eq!(expected.members.len(), 3);
    let url = format!("http://{}", group.address(leader));
    assert_eq!(expected.leader.as_ref().unwrap().client_urls, [url]);
    for at in 0..3 {
        let shown = group.members(at).await.unwrap();
        // Peer URLs differ between members in this test: each connects through its own proxies.
        assert_eq!(
            shown.leader.unwrap().client_urls,
            expected.leader.as_ref().unwrap().client_urls
        );
        assert_eq!(shown.header, expected.header);
        let names = |members: &[pdpb::Member]| -> Vec<_> {
            members.iter().map(|m| (m.name.clone(), m.member_id, m.client_urls.clone())).collect()
        };
        assert_eq!(names(&shown.members), names(&expected.members));
    }
}

#[tokio::test]
async fn a_follower_forwards_all_requests_to_the_leader() {
    let group = Group::start(3).await;
    let header = group.header().await;
    let follower = group.followers().await[0];
    let mut pd = group.pd(follower);
    for id in 1..=3 {
        let request = pdpb::PutStoreRequest { header, store: store(id) };
        let put = pd.put_store(request).await.unwrap().into_inner();
        assert_eq!(put.header.unwrap().error, None);
    }
    let region = pd.get_region(pdpb::GetRegionRequest { header, ..Default::default() }).await;
    assert!(region.unwrap().into_inner().region.is_some());
    let id = pd.alloc_id(pdpb::AllocIdRequest { header }).await.unwrap().into_inner().id;
    assert!(id > 0);
    let channel = group.channel(follower);
    let plan = InitialRegionsRequest { header, store_id: 1 };
    let plan = BootstrapClient::new(channel.clone()).initial_regions(plan).await.unwrap();
    assert!(plan.into_inner().planned);
    let keyspace = LoadKeyspaceRequest { header, name: "DEFAULT".into() };
    let keyspace = KeyspaceClient::new(channel.clone()).load_keyspace(keyspace).await.unwrap();
    assert!(keyspace.into_inner().keyspace.is_some());
    let config = ConfigRequest { header, set: vec![] };
    let config = OperationsClient::new(channel).config(config).await.unwrap();
    assert_eq!(config.into_inner().header.unwrap().cluster_id, header.unwrap().cluster_id);
    // A refusal comes through as it is.
    let foreign = Some(pdpb::RequestHeader { cluster_id: 5, sender_id: 0 });
    let refused = pd.alloc_id(pdpb::AllocIdRequest { header: foreign }).await.unwrap().into_inner();
    assert!(refused.header.unwrap().error.unwrap().message.contains("cluster 5"));
}

/// Otherwise each would take a second file descriptor there, and a share of the leader's memory.
#[tokio::test]
async fn the_connections_of_a_client_share_one_to_the_leader() {
    const CONNECTIONS: usize = 100;
    let group = Group::start(3).await;
    let header = group.header().await;
    let follower = group.followers().await[0];
    let before = group.connections_from(follower);
    let mut clients: Vec<_> = (0..CONNECTIONS).map(|_| group.pd(follower)).collect();
    for client in &mut clients {
        assert!(
            client.alloc_id(pdpb::AllocIdRequest { header }).await.unwrap().into_inner().id > 0
        );
    }
    // Members also connect for their own calls.
    let made = group.connections_from(follower) - before;
    assert!(made < CONNECTIONS / 2, "{made} connections");
}

#[tokio::test]
async fn a_stream_through_a_follower_works_and_ends_with_the_leader() {
    let mut group = Group::start(3).await;
    let header = group.header().await;
    let leader = group.leader().await;
    let follower = group.followers().await[0];
    let (sender, requests) = tokio::sync::mpsc::channel(4);
    let request = pdpb::TsoRequest { header, count: 1, ..Default::default() };
    sender.send(request.clone()).await.unwrap();
    let mut stream =
        group.pd(follower).tso(ReceiverStream::new(requests)).await.unwrap().into_inner();
    let first = number(&stream.message().await.unwrap().unwrap());
    sender.send(request).await.unwrap();
    let second = number(&stream.message().await.unwrap().unwrap());
    assert!(second > first);
    group.kill(leader);
    let ended = tokio::time::timeout(DEADLINE, stream.message()).await;
    let status = ended.expect("it ends by itself").unwrap_err();
    // The follower ends the stream, or resets it if it first sees its connection break.
    assert!(matches!(status.code(), Code::Unavailable | Code::Internal), "{status}");
    assert!(group.any_timestamp(header).await > second);
}

#[tokio::test]
async fn calls_to_a_follower_survive_a_failover() {
    let mut group = Group::start(3).await;
    let header = group.header().await;
    let leader = group.leader().await;
    let follower = group.followers().await[0];
    group.kill(leader);
    // The call is sent while the follower still regards the killed member as leader. The follower
    // waits rather than refuse it.
    let mut pd = group.pd(follower);
    let mut tries = 0;
    let id = loop {
        tries += 1;
        match pd.alloc_id(pdpb::AllocIdRequest { header }).await {
            Ok(answer) => break answer.into_inner().id,
            // The limit is three seconds, but a busy machine may be slower.
            Err(status) => assert!(status.code() == Code::Unavailable && tries < 10, "{status}"),
        }
    };
    assert!(id > 0);
}

#[tokio::test]
async fn pipelined_requests_for_timestamps_are_answered_in_order() {
    let group = Group::start(3).await;
    let header = group.header().await;
    let mut last = group.any_timestamp(header).await;
    let follower = group.followers().await[0];
    // They fill more than one batch, and the last one is invalid.
    let counts: Vec<u32> = (0..=1500).rev().collect();
    let request = |count: &u32| pdpb::TsoRequest { header, count: *count, ..Default::default() };
    let requests: Vec<_> = counts.iter().map(request).collect();
    let mut stream =
        group.pd(follower).tso(tokio_stream::iter(requests)).await.unwrap().into_inner();
    for count in counts.into_iter().filter(|count| *count > 0) {
        let answer = stream.message().await.unwrap().unwrap();
        assert_eq!(answer.count, count);
        assert!(number(&answer) >= last + u64::from(count));
        last = number(&answer);
    }
    assert_eq!(stream.message().await.unwrap_err().code(), Code::InvalidArgument);
}
