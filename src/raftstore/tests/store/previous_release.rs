//! Regions with peers on stores that give no support.

use proto::raft_serverpb::{ExtraMessage, ExtraMessageType, RaftMessage};
use raftstore::StoreMsg;

use super::cluster::Cluster;
use super::leases::envelope;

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

#[test]
fn a_request_to_hibernate_is_refused_at_once() {
    let mut cluster = mixed();
    let extra =
        |kind: ExtraMessageType| Some(ExtraMessage { r#type: kind.into(), ..Default::default() });
    let extra_msg = extra(ExtraMessageType::MsgHibernateRequest);
    cluster.send(2, StoreMsg::Raft(RaftMessage { extra_msg, ..envelope(1, 2) }));
    cluster.turn_only(2);
    let sent: Vec<_> = cluster.wire.iter().map(|(_, message)| message.extra_msg).collect();
    assert_eq!(sent, [extra(ExtraMessageType::MsgRegionWakeUp)]);
}
