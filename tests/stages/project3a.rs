//! Stage 3a: membership changes and leader transfer in the Raft core.
#![allow(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;
use raft::{ConfChangeKind, ConfChangeV2, MemStorage, MessageBody, NodeId, Role, wire};

use crate::raft_group::{ELECTION_TICKS, Group, Node, message, plain_raft, request_vote, vote};

/// Applies a membership change directly, as if its entry had been committed.
fn apply(member: &mut Node, kind: ConfChangeKind, id: u64) -> Result<Vec<u64>, raft::Error> {
    let change = ConfChangeV2::single(kind, NodeId(id));
    let state = member.raw.apply_conf_change(&change)?;
    Ok(state.voters.iter().map(|id| id.get()).collect())
}

fn check_leader(group: &Group, leader: u64) {
    for (id, member) in &group.nodes {
        if *id == leader {
            assert_eq!(member.role(), Role::Leader, "node {id}");
        } else {
            assert_eq!((member.role(), member.leader_id()), (Role::Follower, leader), "node {id}");
        }
    }
}

#[test]
fn add_node_3a() {
    let mut member = Node::with_empty_log(1, 1);
    assert_eq!(apply(&mut member, ConfChangeKind::AddVoter, 2).unwrap(), [1, 2]);
}

#[test]
fn remove_node_3a() {
    let mut member = Node::with_empty_log(1, 2);
    assert_eq!(apply(&mut member, ConfChangeKind::Remove, 2).unwrap(), [1]);
    // TinyKV allows removing the last voter. Here it is rejected, because a group without
    // voters can never commit anything.
    assert_eq!(
        apply(&mut member, ConfChangeKind::Remove, 1),
        Err(raft::ConfChangeError::NoVoters.into())
    );
}

#[test]
fn commit_after_remove_node_3a() {
    let mut leader = Node::leader(2);
    let change = ConfChangeV2::single(ConfChangeKind::Remove, NodeId(2));
    // Its own entry must be committed first.
    let accept = |index| {
        let response = raft::AppendResponse { index, ..Default::default() };
        MessageBody::AppendResponse(response)
    };
    let last = leader.raw.last_index();
    leader.step(message(2, 1, 1, accept(last)));
    leader.raw.propose_conf_change(Bytes::new(), &change).unwrap();
    leader.process_ready();
    let removal = leader.raw.last_index();
    leader.propose("hello");
    assert!(leader.applied.is_empty(), "the majority of two is two");
    // Node 2 acknowledges its own removal, but not the command. Once the removal is applied, one
    // node is the majority.
    leader.step(message(2, 1, 1, accept(removal)));
    assert_eq!(leader.applied_data(), ["hello"]);
}

#[test]
fn leader_transfer_to_up_to_date_node_3a() {
    let mut group = Group::elected(3);
    group.transfer(1, 2);
    check_leader(&group, 2);
    group.propose(2, "one");
    group.transfer(2, 1);
    check_leader(&group, 1);
}

#[test]
fn leader_transfer_to_up_to_date_node_from_follower_3a() {
    let mut group = Group::elected(3);
    // The request goes to the target, which forwards it to the leader.
    group.transfer(2, 2);
    check_leader(&group, 2);
    group.propose(2, "one");
    group.transfer(1, 1);
    check_leader(&group, 1);
}

#[test]
fn leader_transfer_to_slow_follower_3a() {
    let mut group = Group::elected(3);
    group.isolate(3);
    group.propose(1, "one");
    group.heal();
    group.transfer(1, 3);
    check_leader(&group, 3);
    assert_eq!(group.at(3).applied_data(), ["one"], "it was brought up to date first");
}

#[test]
fn leader_transfer_after_snapshot_3a() {
    let mut group = Group::elected(3);
    group.isolate(3);
    group.propose(1, "one");
    group.compact(1);
    group.heal();
    group.transfer(1, 3);
    // A heartbeat resumes replication if the first attempt was lost.
    group.send_heartbeats(1);
    check_leader(&group, 3);
    assert_eq!(group.at(3).snapshots, 1);
}

#[test]
fn leader_transfer_to_self_3a() {
    let mut group = Group::elected(3);
    group.transfer(1, 1);
    check_leader(&group, 1);
    assert_eq!(group.at(1).term(), 1);
}

#[test]
fn leader_transfer_to_non_existing_node_3a() {
    let mut group = Group::elected(3);
    group.transfer(1, 4);
    check_leader(&group, 1);
    group.propose(1, "one");
    assert_eq!(group.at(1).applied_data(), ["one"], "proposals continue");
}

#[test]
fn leader_transfer_receive_higher_term_vote_3a() {
    let mut group = Group::elected(3);
    group.isolate(3);
    group.transfer(1, 3);
    assert_eq!(group.at(1).role(), Role::Leader, "the transfer is pending");
    let term = group.at(1).term();
    group.campaign(2);
    assert_eq!((group.at(2).role(), group.at(2).term()), (Role::Leader, term + 1));
    assert_eq!(group.at(1).role(), Role::Follower);
}

#[test]
fn leader_transfer_remove_node_3a() {
    let mut group = Group::elected(3);
    group.drop_kind("TimeoutNow");
    group.transfer(1, 3);
    let refused = group.at(1).raw.propose(Bytes::new(), Bytes::from_static(b"x"));
    assert!(
        matches!(refused, Err(raft::Error::TransferInProgress { transferee: NodeId(3) })),
        "{refused:?}"
    );
    apply(group.at(1), ConfChangeKind::Remove, 3).unwrap();
    group.deliver_all();
    group.isolate(3);
    group.propose(1, "one");
    assert_eq!(group.at(1).role(), Role::Leader);
    assert_eq!(group.at(1).applied_data(), ["one"], "the target of the transfer was removed");
}

#[test]
fn leader_transfer_back_3a() {
    let mut group = Group::elected(3);
    group.isolate(3);
    group.transfer(1, 3);
    assert_eq!(group.at(1).role(), Role::Leader);
    // A transfer to the leader itself cancels the pending one.
    group.transfer(1, 1);
    group.nodes.remove(&3);
    check_leader(&group, 1);
}

#[test]
fn leader_transfer_second_transfer_to_another_node_3a() {
    let mut group = Group::elected(3);
    group.isolate(3);
    group.transfer(1, 3);
    assert_eq!(group.at(1).role(), Role::Leader);
    group.transfer(1, 2);
    group.nodes.remove(&3);
    check_leader(&group, 2);
}

#[test]
fn transfer_non_member_3a() {
    let mut member = Node::new(&plain_raft(1), MemStorage::with_voters([2, 3, 4]));
    member.step(message(2, 1, 1, MessageBody::TimeoutNow));
    member.step(message(2, 1, 1, vote(true)));
    member.step(message(3, 1, 1, vote(true)));
    assert_eq!(member.role(), Role::Follower, "it is no member and cannot lead");
}

#[test]
fn raw_node_propose_and_conf_change_3a() {
    let mut member = Node::leader(1);
    member.propose("somedata");
    let change = ConfChangeV2::single(ConfChangeKind::AddVoter, NodeId(2));
    let index = member.raw.propose_conf_change(Bytes::new(), &change).unwrap();
    member.process_ready();
    assert_eq!(member.applied_data(), ["somedata"]);
    assert_eq!(member.voters(), [1, 2]);
    let entry = member.raw.storage().entries.iter().find(|e| e.index == index).unwrap();
    assert_eq!(wire::decode_conf_change(entry).unwrap().changes, change.changes);
}

#[test]
fn raw_node_propose_add_duplicate_node_3a() {
    let mut group = Group::elected(1);
    group.change(1, ConfChangeKind::AddVoter, 1);
    group.change(1, ConfChangeKind::AddVoter, 1);
    assert_eq!(group.at(1).voters(), [1]);
    // The redundant change does not block the next one.
    group.change(1, ConfChangeKind::AddVoter, 2);
    assert_eq!(group.at(1).voters(), [1, 2]);
}

/// Not part of TinyKV: a removed node that campaigns does not disturb the group for long.
#[test]
fn removed_node_does_not_disturb_the_group_3a() {
    let mut group = Group::elected(3);
    group.change(1, ConfChangeKind::Remove, 3);
    let sent = group.at(3).tick(2 * ELECTION_TICKS);
    assert!(
        sent.iter().all(|m| !matches!(m.body, MessageBody::RequestVote(_))),
        "a removed node does not ask for votes"
    );
    group.at(1).step(message(3, 1, 2, request_vote((9, 9))));
    group.send_heartbeats(1);
    group.campaign(1);
    assert_eq!(group.at(1).role(), Role::Leader);
}
