//! A split creates a region of which a store already has a record: a tombstone, or a peer that was
//! created by a message and may have voted. Or the split region is being destroyed.

use engine::{Cf, Engine, WriteBatch};
use prost::Message as _;
use proto::flotillapb::{PeerState, RegionLocalState};
use proto::raft_serverpb::RaftMessage;
use proto::{eraftpb, metapb};
use raftstore::StoreMsg;
use raftstore::keys::Key;

use super::cluster::{Cluster, REGION};
use super::members::learner;
use super::regions::split_key;

const OLD_REGION: u64 = REGION.get();

/// Ids of the region that the first split creates, and of its peer on store 3.
pub(crate) const NEW_REGION: u64 = 101;
pub(crate) const NEW_PEER_ON_3: u64 = 104;

/// A cluster whose store 3 holds `record`, and optionally a hard state, for the region that the
/// first split creates.
pub(crate) fn with_record_on_3(
    record: RegionLocalState,
    hard_state: Option<eraftpb::HardState>,
) -> Cluster {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "apple", "1");
    cluster.put(1, "pear", "2");
    cluster.tick(3);
    cluster.crash(3);
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raft, Key::RegionState(NEW_REGION.into()).encode(), record.encode_to_vec());
    if let Some(state) = hard_state {
        batch.put(Cf::Raft, Key::HardState(NEW_REGION.into()).encode(), state.encode_to_vec());
    }
    let engine = cluster.node(3).engine.clone();
    engine.write(&batch).unwrap();
    engine.sync().unwrap();
    cluster.restart(3);
    cluster.tick(30);
    cluster
}

pub(crate) fn record(state: PeerState, peer: u64) -> RegionLocalState {
    let region = metapb::Region {
        id: NEW_REGION,
        start_key: split_key("m"),
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 2 }),
        ..Default::default()
    };
    RegionLocalState {
        state: state.into(),
        region: Some(region),
        peer: Some(metapb::Peer { id: peer, store_id: 3, ..Default::default() }),
        ..Default::default()
    }
}

fn split(cluster: &mut Cluster) {
    assert_eq!(cluster.split(OLD_REGION, &["m"]), [NEW_REGION]);
    cluster.until("a leader of the new region", |cluster| cluster.leader_of(NEW_REGION).is_some());
    cluster.put_anywhere("pear", "3");
    cluster.put_anywhere("apple", "3");
    cluster.tick(10);
    assert_eq!(cluster.stored(3, "apple").as_deref(), Some("3"));
    assert_eq!(cluster.stored(2, "pear").as_deref(), Some("3"));
}

#[test]
fn a_new_region_whose_peer_was_removed_here_is_not_created() {
    for peer in [NEW_PEER_ON_3, NEW_PEER_ON_3 + 1] {
        let mut cluster = with_record_on_3(record(PeerState::Tombstone, peer), None);
        split(&mut cluster);
        assert!(cluster.region(3, NEW_REGION).is_none());
        assert_eq!(cluster.stored(3, "pear"), None, "data without a region are deleted");
        cluster.crash_and_restart(&[3]);
        cluster.tick(10);
        assert!(cluster.region(3, NEW_REGION).is_none());
    }
}

#[test]
fn a_tombstone_of_an_earlier_peer_does_not_prevent_creation() {
    let mut cluster = with_record_on_3(record(PeerState::Tombstone, NEW_PEER_ON_3 - 50), None);
    split(&mut cluster);
    cluster.until_equal();
    assert_eq!(cluster.stored(3, "pear").as_deref(), Some("3"));
}

#[test]
fn a_newer_peer_that_waits_for_its_snapshot_is_not_replaced() {
    let later = record(PeerState::Normal, NEW_PEER_ON_3 + 1);
    let mut cluster = with_record_on_3(later, None);
    split(&mut cluster);
    let part = cluster.region(3, NEW_REGION).expect("it waits");
    assert_eq!((part.peer.id, part.region.peers.len()), (NEW_PEER_ON_3 + 1, 0));
    assert_eq!(cluster.stored(3, "pear"), None);
}

#[test]
fn snapshots_from_before_and_after_a_split_that_arrive_together_are_not_both_installed() {
    let mut cluster = Cluster::with_members(4, &[1, 2, 3]);
    cluster.put_anywhere("pear", "1");
    cluster.node(1).stall_snapshots = true;
    cluster.change_peers(&[learner(40, 4)]).unwrap();
    cluster.until("a snapshot of all keys", |cluster| cluster.nodes[0].seen.snapshots.len() == 1);
    assert_eq!(cluster.split(OLD_REGION, &["m"]), [NEW_REGION]);
    cluster.until("a snapshot of the part", |cluster| cluster.nodes[0].seen.snapshots.len() == 2);
    cluster.put_anywhere("pear", "2");

    cluster.node(1).stall_snapshots = false;
    cluster.node(4).stall_installs = true;
    cluster.turn_only(1);
    cluster.settle();
    let installed = cluster.node(4).seen.installs.iter().map(|install| install.region.get());
    assert_eq!(Vec::from_iter(installed), [OLD_REGION]);
    cluster.node(4).stall_installs = false;
    cluster.until("the last write", |cluster| cluster.stored(4, "pear").as_deref() == Some("2"));
}

#[test]
fn a_peer_that_voted_before_the_split_keeps_its_vote() {
    let voted = eraftpb::HardState { term: 9, vote: 103, commit: 0 };
    let mut cluster = with_record_on_3(record(PeerState::Normal, NEW_PEER_ON_3), Some(voted));
    let before = cluster.region(3, NEW_REGION).expect("uninitialised").raft;
    assert_eq!((before.term.0, before.vote.map(|id| id.0)), (9, Some(103)));
    // No message disturbs it when the split initialises it.
    cluster.commit_hidden = Some((3, NEW_REGION));
    cluster.request_split(OLD_REGION, &["m"]);
    cluster.answer_split_requests(1);
    cluster.settle();
    let after = cluster.region(3, NEW_REGION).expect("real");
    assert_eq!(after.region.peers.len(), 3);
    assert_eq!((after.raft.term.0, after.raft.vote.map(|id| id.0)), (9, Some(103)));
    // A crash does not either.
    cluster.crash_and_restart(&[3]);
    let again = cluster.region(3, NEW_REGION).expect("real").raft;
    assert_eq!((again.term.0, again.vote.map(|id| id.0)), (9, Some(103)));
    cluster.commit_hidden = None;
    cluster.until_led();
    cluster.put_anywhere("pear", "3");
    cluster.until_equal();
    assert!(
        cluster.region(1, NEW_REGION).expect("there").raft.term.0 > 9,
        "no leader was elected in term 9"
    );
}

#[test]
fn a_split_applied_while_the_region_is_destroyed_still_creates_new_regions() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "pear", "2");
    cluster.node(3).stall_apply = true;
    assert_eq!(cluster.split(OLD_REGION, &["m"]), [NEW_REGION]);
    cluster.tick(2);
    let whole = super::cluster::region();
    let epoch = metapb::RegionEpoch { conf_ver: 2, version: 2 };
    let notice = RaftMessage {
        region_id: OLD_REGION,
        from_peer: Some(whole.peers[0]),
        to_peer: Some(whole.peers[2]),
        region_epoch: Some(epoch),
        is_tombstone: true,
        ..RaftMessage::default()
    };
    cluster.send(3, StoreMsg::Raft(notice));
    cluster.settle();
    cluster.node(3).stall_apply = false;
    cluster.settle();
    assert!(cluster.region(3, OLD_REGION).is_none());
    cluster.until("the new region's peer", |cluster| cluster.region(3, NEW_REGION).is_some());
    cluster.until("a leader", |cluster| cluster.leader_of(NEW_REGION).is_some());
    cluster.put_anywhere("pear", "3");
    cluster.tick(10);
    assert_eq!(cluster.stored(3, "pear").as_deref(), Some("3"));
}
