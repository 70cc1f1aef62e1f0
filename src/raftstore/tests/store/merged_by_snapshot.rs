//! A snapshot contains the keys of other regions of its store. If they were merged away while the
//! store was unreachable, they end with the installation; if they still exist, the snapshot has to
//! wait.

use std::sync::Arc;

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine, WriteBatch};
use proto::ids::PeerId;
use proto::metapb;
use proto::raft_serverpb::RaftMessage;
use raft::{LogIndex, Message, MessageBody, NodeId, Snapshot};
use raftstore::StoreMsg;
use raftstore::apply::{SnapshotMeta, SnapshotReady};
use raftstore::keys::{self, RawCf};
use raftstore::membership::conf_state;
use raftstore::snapshot::{
    ReceiveLimits, SnapshotFiles, SnapshotReceiver, SnapshotSource, encode_meta,
};

use super::cluster::Cluster;
use super::members::ID;
use super::regions::split_key;

/// Three regions, split at "g" and "t", on three stores, of which the third is unreachable. Returns
/// the ids of the second and third region.
fn three_regions() -> (Cluster, u64, u64) {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    for key in ["a", "m", "z"] {
        cluster.put_anywhere(key, "old");
    }
    cluster.split(ID, &["g", "t"]);
    cluster.until_led();
    cluster.until_equal();
    let middle = cluster.region_with("m").id;
    let right = cluster.region_with("z").id;
    cluster.isolate(3);
    (cluster, middle, right)
}

/// Sends store 3 a snapshot of the first region with another end and version, as the leader would.
fn receive_snapshot(cluster: &mut Cluster, end: Bytes, version: u64) {
    let here = cluster.region(3, ID).expect("the store has a peer");
    let mut region = metapb::Region::clone(&here.region);
    region.end_key = end;
    region.region_epoch = Some(metapb::RegionEpoch { conf_ver: 1, version });
    let engine = MemEngine::new();
    let mut batch = WriteBatch::new();
    for key in ["a", "m"] {
        if region.end_key.is_empty() || split_key(key) < region.end_key {
            batch.put(Cf::Raw, keys::raw(RawCf::Default, key.as_bytes()), "new");
        }
    }
    engine.write(&batch).unwrap();
    let meta = SnapshotMeta {
        index: LogIndex(here.raft.last_index.0 + 100),
        term: here.raft.term,
        conf_state: conf_state(&region),
        region: region.clone(),
        state_hash: 7,
        gc_safe_point: 0,
        merging: None,
        term_starts: Vec::new(),
    };
    let from = *region.peers.iter().find(|peer| peer.id != here.peer.id).unwrap();
    let leader = here.raft.leader.filter(|leader| leader.0 != here.peer.id);
    let from = leader
        .and_then(|id| region.peers.iter().find(|peer| peer.id == id.0).copied())
        .unwrap_or(from);
    let snapshot = Snapshot {
        index: meta.index,
        term: meta.term,
        conf_state: meta.conf_state.clone(),
        data: encode_meta(&meta),
    };
    let body = MessageBody::Snapshot(snapshot);
    let inner =
        Message { from: NodeId(from.id), to: NodeId(here.peer.id), term: here.raft.term, body };
    let message = RaftMessage {
        region_id: ID,
        from_peer: Some(from),
        to_peer: Some(here.peer),
        region_epoch: region.region_epoch,
        message: Some(Box::new(raft::wire::message_to_proto(inner))),
        ..Default::default()
    };
    let to = PeerId::from(here.peer.id);
    let engine = engine.snapshot();
    let ready = SnapshotReady { region: ID.into(), to, meta, summary: Default::default(), engine };
    let mut source = SnapshotSource::new(ready);
    let files: Arc<dyn SnapshotFiles> = Arc::new(cluster.node(3).files.clone());
    let mut receiver = SnapshotReceiver::begin(files, ReceiveLimits::default(), &message).unwrap();
    let mut file = None;
    while let Some(part) = source.next_part().unwrap() {
        file = receiver.take(part).unwrap();
    }
    let file = file.expect("the footer ends it").claim();
    cluster.send(3, StoreMsg::SnapshotReceived { message, file });
}

#[test]
fn installing_a_snapshot_destroys_the_merged_regions_it_contains() {
    let (mut cluster, middle, right) = three_regions();
    receive_snapshot(&mut cluster, split_key("t"), 9);
    cluster.settle();
    assert!(cluster.region(3, middle).is_none(), "merged away");
    assert!(cluster.region(3, right).is_some(), "its keys are not in the snapshot");
    assert_eq!(cluster.stored(3, "m").as_deref(), Some("new"));
    assert_eq!(cluster.stored(3, "a").as_deref(), Some("new"));
    assert_eq!(cluster.stored(3, "z").as_deref(), Some("old"));
    cluster.check_disjoint(3);
    cluster.crash_and_restart(&[3]);
    assert!(cluster.region(3, middle).is_none());
    assert_eq!(cluster.stored(3, "m").as_deref(), Some("new"));
}

#[test]
fn a_snapshot_does_not_overwrite_an_existing_region() {
    // The same version, then an earlier one: the snapshot may be older than the split.
    for version in [1, 3] {
        let (mut cluster, middle, _) = three_regions();
        receive_snapshot(&mut cluster, split_key("t"), version);
        cluster.settle();
        assert!(cluster.region(3, middle).is_some());
        assert_eq!(cluster.stored(3, "m").as_deref(), Some("old"));
        assert_eq!(cluster.stored(3, "a").as_deref(), Some("old"));
    }
}

#[test]
fn a_crash_at_any_step_leaves_the_complete_old_or_new_state() {
    for rounds in 0..10 {
        let (mut cluster, middle, right) = three_regions();
        receive_snapshot(&mut cluster, split_key("t"), 9);
        for _ in 0..rounds {
            cluster.turn_only(3);
        }
        cluster.crash_and_restart(&[3]);
        cluster.check_disjoint(3);
        let value = cluster.stored(3, "m");
        let lives = cluster.region(3, middle).is_some();
        assert_eq!(value.as_deref(), Some(if lives { "old" } else { "new" }), "{rounds} rounds");
        assert_eq!(cluster.stored(3, "a"), value);
        assert!(cluster.region(3, right).is_some());
        assert_eq!(cluster.stored(3, "z").as_deref(), Some("old"));
        assert!(rounds > 0 || lives, "nothing has happened yet");
        assert!(rounds < 9 || !lives, "it was over by then");
    }
}

#[test]
fn the_merged_region_may_still_be_applying() {
    let (mut cluster, middle, _) = three_regions();
    cluster.node(3).stall_apply = true;
    receive_snapshot(&mut cluster, split_key("t"), 9);
    cluster.settle();
    assert_eq!(
        cluster.stored(3, "a").as_deref(),
        Some("old"),
        "not before the merged region is destroyed"
    );
    cluster.node(3).stall_apply = false;
    cluster.settle();
    assert!(cluster.region(3, middle).is_none());
    assert_eq!(cluster.stored(3, "m").as_deref(), Some("new"));
}
