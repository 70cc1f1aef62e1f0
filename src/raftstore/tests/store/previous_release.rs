//! Regions with peers on stores that give no support.

use proto::raft_serverpb::{ExtraMessage, ExtraMessageType, RaftMessage};
use raftstore::StoreMsg;

use super::cluster::Cluster;
use super::leases::envelope;

const REPORT_TICKS: usize = 100;

/// Store 1 leads. It and the two others take each other for the previous release.
fn mixed() -> Cluster {
    let mut cluster = Cluster::new(|_| {});
    cluster.earlier_version = Some(1);
    cluster.elect();
    cluster.move_lead(1);
    cluster.put(1, "k", "v");
    cluster
}

#[test]
fn without_support_a_quorum_confirms_each_read() {
    let mut cluster = mixed();
    let read = cluster.ask_read(1);
    cluster.settle();
    assert!(matches!(read.take(), Some(Ok(_))));
    assert_eq!(cluster.lease_read(1, "k"), None);
    cluster.earlier_version = None;
    cluster.tick(6);
    assert_eq!(cluster.lease_read(1, "k"), Some(Some("v".to_owned())), "all are upgraded");
}

#[test]
fn without_support_heartbeats_are_rare_and_cause_no_election() {
    let mut cluster = mixed();
    cluster.tick(2);
    let term = cluster.status(1).raft.term;
    let before = [1, 2].map(|store| cluster.node(store).store.status().counters);
    cluster.tick(200);
    let after = [1, 2].map(|store| cluster.node(store).store.status().counters);
    assert_eq!(after[0].peer_messages_sent - before[0].peer_messages_sent, 2 * 20);
    assert_eq!(after[1].peer_ticks, before[1].peer_ticks);
    assert_eq!(cluster.status(1).raft.term, term);
    assert_eq!(cluster.stored(2, "k").as_deref(), Some("v"));
}

#[test]
fn the_pings_of_a_store_do_not_stand_in_for_its_leader_for_long() {
    let mut cluster = mixed();
    cluster.region_blocked = Some((2, super::members::ID));
    cluster.tick(2 * cluster.config.election_timeout_ticks as usize);
    assert!(cluster.status(2).ticked);
}

#[test]
fn a_restarted_leader_says_that_it_leads_no_more() {
    let mut cluster = mixed();
    cluster.crash_and_restart(&[1]);
    cluster.tick(6);
    assert!(cluster.status(2).ticked);
}

fn extra(kind: ExtraMessageType) -> Option<ExtraMessage> {
    Some(ExtraMessage { r#type: kind.into(), index: 7, ..Default::default() })
}

/// Store `from` asks store 2 to hibernate. Returns the responses.
fn ask_to_hibernate(cluster: &mut Cluster, from: usize) -> Vec<Option<ExtraMessage>> {
    let extra_msg = extra(ExtraMessageType::MsgHibernateRequest);
    cluster.send(2, StoreMsg::Raft(RaftMessage { extra_msg, ..envelope(from, 2) }));
    cluster.turn_only(2);
    cluster.wire.drain(..).map(|(_, message)| message.extra_msg).collect()
}

/// Store 2 has agreed to hibernate, and gets no more messages of the region.
fn hibernated() -> Cluster {
    let mut cluster = mixed();
    cluster.config.sleeping_heartbeat_ticks = REPORT_TICKS as u32;
    cluster.crash_and_restart(&[2]);
    cluster.tick(30);
    let responses = ask_to_hibernate(&mut cluster, 1);
    assert_eq!(responses, [extra(ExtraMessageType::MsgHibernateResponse)]);
    cluster.region_blocked = Some((2, super::members::ID));
    cluster
}

#[test]
fn a_hibernated_leader_is_trusted_for_long_and_then_woken() {
    let mut cluster = hibernated();
    let ticks_before = cluster.node(2).store.status().counters.peer_ticks;
    cluster.tick(5 * REPORT_TICKS);
    assert_eq!(cluster.node(2).store.status().counters.peer_ticks, ticks_before);
    let mut to_leader = Vec::new();
    (0..10).for_each(|_| cluster.keep_messages(1, &mut to_leader));
    let kinds = to_leader.iter().filter_map(|message| Some(message.extra_msg?.r#type()));
    assert_eq!(kinds.filter(|kind| *kind == ExtraMessageType::MsgRegionWakeUp).count(), 1);
}

#[test]
fn only_the_leader_can_ask_to_hibernate() {
    let mut cluster = mixed();
    assert_eq!(ask_to_hibernate(&mut cluster, 3), []);
}

#[test]
fn a_hibernated_leader_is_replaced_when_its_store_fails() {
    let mut cluster = hibernated();
    cluster.crash(1);
    cluster.tick(cluster.config.election_timeout_ticks as usize);
    assert_eq!(cluster.status(2).raft.leader, None);
}

#[test]
fn another_campaign_ends_the_trust_in_a_hibernated_leader() {
    let mut cluster = hibernated();
    // The leader restarts, and its wake-up is lost.
    cluster.crash(3);
    cluster.crash_and_restart(&[1]);
    cluster.tick(6);
    cluster.region_blocked = None;
    cluster.tick(4 * cluster.config.election_timeout_ticks as usize);
    assert!(cluster.leader_of(super::members::ID).is_some());
}
