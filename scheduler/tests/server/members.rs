//! Members are added, removed and replaced while the group runs.

use std::time::{Duration, Instant};

use proto::cluster_version::VersionReport;
use proto::flotillapb::members_client::MembersClient;
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{
    JoinRequest, MemberView, RecoverSchedulerRequest, RemoveMemberRequest, SchedulerMember,
};
use proto::pdpb::{Member, MemberState};
use tonic::Code;

use crate::group::{DEADLINE, Group};

/// Waits until the list of member `at` satisfies `is_expected`.
async fn wait_for_list(group: &Group, at: usize, is_expected: impl Fn(&[Member]) -> bool) {
    let start = Instant::now();
    loop {
        let answer = group.members(at).await;
        if answer.as_ref().is_ok_and(|answer| is_expected(&answer.members)) {
            return;
        }
        assert!(start.elapsed() < DEADLINE, "member {at}: {answer:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The order of the list does not matter: a member that does not run soon moves to its end.
async fn wait_for_voters(group: &Group, at: usize, ids: &[u64]) {
    wait_for_list(group, at, |members| {
        let listed = members.iter().map(|member| (member.member_id, member.state()));
        let mut listed = Vec::from_iter(listed);
        listed.sort_unstable();
        listed.into_iter().eq(ids.iter().map(|id| (*id, MemberState::Voter)))
    })
    .await;
}

/// Starts a new member that joins through member `via`, and waits until it votes.
async fn join(group: &mut Group, via: usize) {
    let at = group.add(via);
    group.run(at).await;
    wait_for_list(group, at, |all| all.iter().all(|m| m.state() == MemberState::Voter)).await;
}

/// Returns the reason of a refusal.
async fn request_removal(group: &Group, member_id: u64) -> Option<String> {
    let start = Instant::now();
    let header = group.header().await;
    loop {
        let mut client = OperationsClient::new(group.channel(group.leader().await));
        match client.remove_member(RemoveMemberRequest { header, member_id }).await {
            Ok(answer) => return answer.into_inner().header?.error.map(|error| error.message),
            Err(status) => assert!(start.elapsed() < DEADLINE, "{status}"),
        }
    }
}

/// Repeats the request: on a busy machine a running member may answer too late.
async fn remove(group: &Group, member_id: u64) {
    let start = Instant::now();
    while let Some(refusal) = request_removal(group, member_id).await {
        assert!(refusal.contains("no majority") && start.elapsed() < DEADLINE, "{refusal}");
    }
}

async fn assert_ends(group: &mut Group, at: usize, reason: &str) {
    let error = group.ended(at).await.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

async fn assert_refused(group: &mut Group, at: usize, reason: &str) {
    group.run(at).await;
    assert_ends(group, at, reason).await;
}

#[tokio::test]
async fn one_member_of_an_earlier_version_grows_to_five_that_restart_with_their_settings() {
    let mut group = Group::prepare(1).await;
    group.without_peers(0);
    // Earlier versions stored only the digest of the name and the member's number.
    raftstore::store::format(group.engine(0), 0x15b9_f38e_01f4_d1ea, 1.into()).unwrap();
    group.run(0).await;
    let header = group.header().await;
    let before = group.any_timestamp(header).await;
    assert!(request_removal(&group, 1).await.unwrap().contains("the last voting member"));
    for via in 0..4 {
        join(&mut group, via).await;
    }
    for at in 0..5 {
        group.stop(at).await;
    }
    for at in 2..5 {
        group.run(at).await;
    }
    assert!(group.any_timestamp(header).await > before);
    group.run(0).await;
    wait_for_voters(&group, 0, &[1, 2, 3, 4, 5]).await;
}

#[tokio::test]
async fn the_leader_is_removed_and_cannot_return() {
    let mut group = Group::start(3).await;
    let header = group.header().await;
    let mut last = group.any_timestamp(header).await;
    for _ in 0..2 {
        let leader = group.leader().await;
        remove(&group, leader as u64 + 1).await;
        assert_ends(&mut group, leader, "was removed from its group").await;
        assert_refused(&mut group, leader, "was removed from its group").await;
        let timestamp = group.any_timestamp(header).await;
        assert!(timestamp > last);
        last = timestamp;
    }
}

#[tokio::test]
async fn a_member_without_its_disk_is_replaced_under_its_name_and_address() {
    let mut group = Group::start(3).await;
    let header = group.header().await;
    group.stop(2).await;
    group.empty(2);
    let refusal = request_removal(&group, 1).await.unwrap();
    assert!(refusal.contains("no majority") && refusal.contains("member-2"), "{refusal}");
    group.set_join(2, Some(0));
    assert_refused(&mut group, 2, "flotilla scheduler remove member-2").await;
    remove(&group, 3).await;
    group.run(2).await;
    wait_for_voters(&group, 2, &[1, 2, 4]).await;
    // With its first settings the process is still the new member, and it is needed for the
    // majority.
    group.stop(2).await;
    group.set_join(2, None);
    group.run(2).await;
    group.kill(0);
    group.any_timestamp(header).await;
}

#[tokio::test]
async fn a_member_that_was_down_while_all_others_were_replaced_finds_the_group() {
    let mut group = Group::start(3).await;
    let header = group.header().await;
    group.wait_until_all_registered().await;
    group.stop(2).await;
    for old in 0..2 {
        join(&mut group, old).await;
    }
    for old in 0..2 {
        remove(&group, old as u64 + 1).await;
        assert_ends(&mut group, old, "was removed").await;
    }
    let disk = group.take_disk(2);
    assert_refused(&mut group, 2, "it is empty, but member").await;
    group.put_disk(2, disk);
    group.run(2).await;
    wait_for_voters(&group, 2, &[3, 4, 5]).await;
    group.kill(3);
    group.any_timestamp(header).await;
    // A member that is removed while it is down learns that at its next start.
    remove(&group, 4).await;
    wait_for_voters(&group, 2, &[3, 5]).await;
    assert_refused(&mut group, 3, "was removed").await;
}

fn join_request(name: &str, address: &str, join_token: u64) -> JoinRequest {
    let name = name.to_owned();
    let peer_address = address.to_owned();
    let client_url = format!("http://{address}");
    let member = SchedulerMember { name, peer_address, client_url, join_token, id: 0, state: 0 };
    JoinRequest { member: Some(member), used_address: address.to_owned(), version: None }
}

#[tokio::test]
async fn an_interrupted_join_is_repeated_or_removed() {
    let mut group = Group::start(1).await;
    // Two processes end before they have stored the answer.
    for at in [group.add(0), group.add(0)] {
        let request = join_request(&format!("member-{at}"), &group.address(at), at as u64);
        MembersClient::new(group.channel(0))
            .join(VersionReport::own(None).attach_to(request))
            .await
            .unwrap();
    }
    group.stop(0).await;
    group.run(1).await;
    group.run(0).await;
    remove(&group, 3).await;
    wait_for_voters(&group, 1, &[1, 4]).await;
}

#[tokio::test]
async fn invalid_joins_change_nothing() {
    let mut group = Group::start(1).await;
    let other = group.add(0);
    let address = group.address(other);
    let mut client = MembersClient::new(group.channel(0));
    for (request, reason) in [
        (JoinRequest::default(), "is needed"),
        (join_request("x", &address, 0), "is needed"),
        (join_request("x y", &address, 1), "is not a name"),
        (join_request("x", "", 1), "is not host:port"),
        (join_request("x", &address.replace("127.0.0.1", "0.0.0.0"), 1), "--advertise-url"),
        (join_request("x", &group.address(0), 1), "has this address"),
        (join_request("member-0", &address, 1), "is running"),
    ] {
        let status = client.join(VersionReport::own(None).attach_to(request)).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().contains(reason), "{status}");
    }
    let status = client.exchange(MemberView::default()).await.unwrap_err();
    assert_eq!(status.message(), "the sender is not of this group");
    // The directory of a scheduler that has created a cluster of its own.
    group.set_join(other, None);
    group.run(other).await;
    wait_for_voters(&group, other, &[1]).await;
    group.stop(other).await;
    group.set_join(other, Some(0));
    assert_refused(&mut group, other, "started without --join").await;
    wait_for_voters(&group, 0, &[1]).await;
}

#[tokio::test]
async fn a_member_that_has_joined_moves_to_another_address() {
    let mut group = Group::start(1).await;
    let header = group.header().await;
    join(&mut group, 0).await;
    group.stop(1).await;
    group.change_port(1);
    group.run(1).await;
    let url = format!("http://{}", group.address(1));
    wait_for_list(&group, 0, |members| members[1].client_urls == [url.as_str()]).await;
    group.any_timestamp(header).await;
}

#[tokio::test]
async fn a_single_member_that_starts_empty_again_is_of_another_group() {
    let mut group = Group::start(1).await;
    let ident = |group: &Group| raftstore::store::read_ident(group.engine(0)).unwrap().unwrap();
    let first = ident(&group);
    group.stop(0).await;
    group.empty(0);
    group.run(0).await;
    group.leader().await;
    assert_ne!(ident(&group).cluster_id, first.cluster_id);
}

#[tokio::test]
async fn a_backup_from_before_a_join_does_not_lead_beside_the_later_members() {
    let mut group = Group::start(1).await;
    group.stop(0).await;
    let backup = group.copy_disk(0);
    group.run(0).await;
    join(&mut group, 0).await;
    group.stop(1).await;
    group.stop(0).await;
    group.put_disk(0, backup);
    group.run(0).await;
    group.leader().await;
    group.run(1).await;
    assert_ends(&mut group, 0, "a copy from before a change of the members").await;
}

#[tokio::test]
async fn a_cluster_is_not_recovered_beside_its_running_members() {
    let mut group = Group::start(1).await;
    let cluster_id = group.header().await.unwrap().cluster_id;
    join(&mut group, 0).await;
    group.stop(0).await;
    group.empty(0);
    group.change_cluster_id_seed(0);
    group.run(0).await;
    wait_for_recovery_refusal(&group, cluster_id, "member-1 of cluster").await;
    group.stop(1).await;
    // Now the request itself is examined.
    wait_for_recovery_refusal(&group, cluster_id, "must be set").await;
}

/// Asks member 0 to recover without a checkpoint, until the answer contains `reason`.
async fn wait_for_recovery_refusal(group: &Group, cluster_id: u64, reason: &str) {
    let start = Instant::now();
    let mut client = OperationsClient::new(group.channel(0));
    loop {
        let request = RecoverSchedulerRequest { cluster_id, ..Default::default() };
        let answer = format!("{:?}", client.recover_scheduler(request).await);
        if answer.contains(reason) {
            return;
        }
        assert!(start.elapsed() < DEADLINE, "{answer}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_member_on_all_interfaces_that_is_alone_again_may_change_its_address() {
    let mut group = Group::prepare(1).await;
    group.without_peers(0);
    group.listen_on_all_interfaces(0);
    group.run(0).await;
    join(&mut group, 0).await;
    remove(&group, 2).await;
    wait_for_voters(&group, 0, &[1]).await;
    group.stop(0).await;
    group.change_port(0);
    group.run(0).await;
    let url = format!("http://{}", group.address(0));
    wait_for_list(&group, 0, |members| members[0].client_urls == [url.as_str()]).await;
    join(&mut group, 0).await;
    wait_for_list(&group, 2, |members| members[0].client_urls == [url.as_str()]).await;
}
