//! What TiKV's clients need from a scheduler when a machine falls silent.

use std::time::{Duration, Instant};

use proto::pdpb;
use proto::pdpb::pd_client::PdClient;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::group::{DEADLINE, Group};
use crate::service::Fixture;

#[tokio::test]
async fn both_other_members_list_a_silent_one_last() {
    let group = Group::start(3).await;
    let silent = group.members(1).await.unwrap().members.remove(0);
    let at = (0..3).find(|at| silent.client_urls[0].ends_with(&group.address(*at))).unwrap();
    group.isolate(at, true);
    let began = Instant::now();
    for other in (0..3).filter(|other| *other != at) {
        while !group.members(other).await.is_ok_and(|list| list.members[2].name == silent.name) {
            assert!(began.elapsed() < DEADLINE, "member {other} keeps its order");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test]
async fn the_python_client_never_gets_a_region_without_a_leader() {
    let mut fixture = Fixture::bootstrapped().await;
    let region = fixture.get_region(b"").await.region.unwrap();
    let header = fixture.header();
    let engine = fixture.engine.clone();
    fixture.stop().await;
    // A scheduler that starts knows the regions, but not their leaders.
    let mut fixture = Fixture::start(&engine).await;
    assert_eq!(fixture.get_region(b"").await.leader, None);

    let endpoint = Endpoint::from_shared(fixture.url.clone()).unwrap();
    let mut python = PdClient::new(endpoint.user_agent("tonic/0.10.2").unwrap().connect_lazy());
    let look_up = pdpb::GetRegionRequest { header, ..Default::default() };
    assert_eq!(python.get_region(look_up.clone()).await.unwrap_err().code(), Code::Unavailable);

    let leader = Some(region.peers[1]);
    let region = Some(region);
    let heartbeat =
        pdpb::RegionHeartbeatRequest { header, leader, region, term: 6, ..Default::default() };
    let answers = fixture.pd.region_heartbeat(tokio_stream::iter([heartbeat])).await.unwrap();
    assert_eq!(answers.into_inner().message().await.unwrap(), None);
    assert_eq!(python.get_region(look_up).await.unwrap().into_inner().leader, leader);
    fixture.stop().await;
}
