//! When a follower is bound and when it is free again, with messages that arrive late.

use proto::eraftpb::{self, MessageType};
use proto::flotillapb::{RecoveryFence, RegionPeer};
use proto::internalpb::notice::{Action, Release};
use proto::internalpb::ping::Kind as PingKind;
use proto::internalpb::{Notice, SupportRequest, SupportResponse};
use proto::metapb;
use proto::raft_serverpb::RaftMessage;
use raftstore::store::ping_message;
use raftstore::{Reply, StoreMsg};

use super::cluster::{Cluster, region};
use super::members::{ID, gone};

fn term(cluster: &Cluster) -> u64 {
    cluster.status(1).raft.term.0
}

fn notice(term: u64, action: Action) -> Notice {
    Notice { region_id: ID, peer_id: 20, term, action: Some(action) }
}

fn response_in(message: &RaftMessage) -> Option<SupportResponse> {
    match message.ping.clone()?.kind? {
        PingKind::Response(response) => Some(response),
        _ => None,
    }
}

/// Pings store 2 as another holder on store 1 would, with notices from number 0 on.
fn ping_second(cluster: &mut Cluster, notices: Vec<Notice>) -> SupportResponse {
    let request = SupportRequest { holder_id: 7, lease_ms: 100, notices, ..Default::default() };
    let ping = ping_message(1.into(), 2.into(), PingKind::Request(request));
    cluster.send(2, StoreMsg::Raft(ping));
    cluster.turn_only(2);
    cluster.wire.drain(..).find_map(|(_, message)| response_in(&message)).expect("a response")
}

/// An empty message between the peers on two stores.
pub(crate) fn envelope(from: usize, to: usize) -> RaftMessage {
    let metapb::Region { peers, region_epoch, .. } = region();
    let from_peer = Some(peers[from - 1]);
    let to_peer = Some(peers[to - 1]);
    RaftMessage { region_id: ID, from_peer, to_peer, region_epoch, ..Default::default() }
}

#[test]
fn a_follower_binds_only_in_its_term_and_under_the_current_support_id() {
    let mut cluster = Cluster::led_by(1);
    let term = term(&cluster);
    let id = ping_second(&mut cluster, Vec::new()).support_id;
    let right = notice(term, Action::Bind(id));
    let notices = vec![
        notice(term - 1, Action::Bind(id)),
        notice(term, Action::Bind(id - 1)),
        Notice { peer_id: 19, ..right },
        right,
    ];
    assert_eq!(ping_second(&mut cluster, notices).confirmed, [right]);
}

#[test]
fn the_release_of_an_earlier_leader_ends_no_later_binding() {
    let mut cluster = Cluster::led_by(1);
    let [earlier, current] =
        [1, 0].map(|age| notice(term(&cluster) - age, Action::Release(Release {})));
    ping_second(&mut cluster, vec![earlier]);
    assert!(cluster.status(2).bound);
    ping_second(&mut cluster, vec![earlier, current]);
    assert!(!cluster.status(2).bound);
}

#[test]
fn a_higher_term_without_a_leader_ends_no_binding() {
    let mut cluster = Cluster::led_by(1);
    let term = term(&cluster) + 1;
    let mut refusal =
        eraftpb::Message { from: 30, to: 20, term, reject: true, ..Default::default() };
    refusal.set_msg_type(MessageType::MsgRequestPreVoteResponse);
    cluster.send(
        2,
        StoreMsg::Raft(RaftMessage { message: Some(Box::new(refusal)), ..envelope(3, 2) }),
    );
    cluster.send(2, StoreMsg::Campaign { region: ID.into() });
    cluster.tick(40);
    let status = cluster.status(2);
    assert_eq!((status.raft.term.0, status.bound), (term, true));
}

#[test]
fn a_confirmation_of_an_earlier_term_gives_no_lease() {
    let mut cluster = Cluster::led_by(2);
    cluster.isolate(3);
    cluster.ask_transfer(2, 10);
    let mut confirmation = None;
    while confirmation.is_none() {
        assert!(cluster.round(), "store 2 is asked to bind");
        cluster.turn_only(2);
        let mut responses = cluster.wire.iter().filter_map(|(_, message)| response_in(message));
        confirmation = responses.find(|response| !response.confirmed.is_empty());
    }
    cluster.wire.clear();
    for (age, has_lease) in [(1, false), (0, true)] {
        let mut response = confirmation.clone().unwrap();
        response.confirmed[0].term -= age;
        let ping = ping_message(2.into(), 1.into(), PingKind::Response(response));
        cluster.send(1, StoreMsg::Raft(ping));
        cluster.settle();
        assert_eq!(cluster.lease_read(1, "k").is_some(), has_lease);
    }
}

#[test]
fn a_lease_comes_back_without_a_message_of_its_region() {
    let mut cluster = Cluster::led_by(1);
    let before = cluster.node(1).store.status().counters.peer_messages_sent;
    cluster.blocked_links.extend([(2, 1), (3, 1)]);
    cluster.tick(8);
    assert_eq!(cluster.lease_read(1, "k"), None);
    cluster.blocked_links.clear();
    cluster.tick(2);
    assert_eq!(cluster.lease_read(1, "k"), Some(None));
    assert_eq!(cluster.node(1).store.status().counters.peer_messages_sent, before);
}

#[test]
fn a_restarted_follower_keeps_its_promise_although_a_leader_releases_it() {
    let mut cluster = Cluster::led_by(1);
    cluster.crash_and_restart(&[2]);
    cluster.until("the binding", |cluster| cluster.status(2).bound);
    let release = notice(term(&cluster), Action::Release(Release {}));
    ping_second(&mut cluster, vec![release]);
    cluster.send(2, StoreMsg::Campaign { region: ID.into() });
    assert_eq!(cluster.status(2).raft.role, raft::Role::Follower);
}

#[test]
fn a_removed_follower_is_released() {
    let mut cluster = Cluster::led_by(1);
    cluster.region_blocked = Some((3, ID));
    cluster.change_peers(&[gone(30, 3)]).unwrap();
    cluster.settle();
    assert!(!cluster.status(3).bound);
}

#[test]
fn the_only_voter_regains_its_lease_after_a_failed_transfer() {
    let mut cluster = Cluster::led_by(1);
    cluster.begin_transfer(2);
    cluster.isolate(2);
    let timeout_ticks = cluster.config.election_timeout_ticks as usize;
    cluster.tick(timeout_ticks + 1);
    cluster.change_peers(&[gone(20, 2)]).unwrap();
    cluster.change_peers(&[gone(30, 3)]).unwrap();
    assert_eq!(cluster.lease_read(1, "k"), None);
    cluster.tick(16 * timeout_ticks);
    assert_eq!(cluster.lease_read(1, "k"), Some(None));
    assert!(!cluster.status(1).ticked);
}

#[test]
fn a_destroyed_leader_releases_its_followers() {
    let mut cluster = Cluster::led_by(1);
    let region_epoch = Some(metapb::RegionEpoch { conf_ver: 9, version: 1 });
    cluster.send(
        1,
        StoreMsg::Raft(RaftMessage { is_tombstone: true, region_epoch, ..envelope(2, 1) }),
    );
    cluster.settle();
    assert!(cluster.region(1, ID).is_none());
    assert!(!cluster.status(2).bound && !cluster.status(3).bound);
}

#[test]
fn a_suspended_leader_loses_its_lease_and_releases_its_followers() {
    let mut cluster = Cluster::led_by(1);
    let suspended = vec![RegionPeer { region_id: ID, peer_id: 0 }];
    let fence = RecoveryFence { plan_id: 1, suspended, ..Default::default() };
    cluster.send(1, StoreMsg::Fence { fence, reply: Reply::ignored() });
    assert_eq!(cluster.lease_read(1, "k"), None);
    cluster.settle();
    assert!(!cluster.status(2).bound);
}

#[test]
fn a_binding_outlasts_a_snapshot() {
    let mut cluster = Cluster::with_members(4, &[1, 2, 3]);
    cluster.node(1).stall_snapshots = true;
    cluster.change_peers(&[super::members::learner(40, 4)]).unwrap();
    cluster.until("the binding", |cluster| cluster.region(4, ID).is_some_and(|peer| peer.bound));
    cluster.node(1).stall_snapshots = false;
    cluster.until("the snapshot", |cluster| cluster.follows(4));
    assert!(cluster.status(4).bound);
}
