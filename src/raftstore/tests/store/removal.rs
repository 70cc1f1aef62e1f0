//! Destruction of peers: only the tombstone remains, whatever crashes in between, and the peer is
//! not created again.

use engine::{Cf, Engine};
use proto::metapb;
use proto::raft_serverpb::RaftMessage;
use raftstore::command::WriteResult;
use raftstore::keys::{self, Key};
use raftstore::{AdminCommand, RegionError, StoreMsg};

use super::cluster::{Cluster, put};
use super::members::{ID, gone, learner};
use super::merges::target;
use super::regions::split_key;
use super::splits::open_session;

/// All keys that a store holds for a region, except the region's record.
fn remaining_keys(cluster: &Cluster, store: u64, region: &metapb::Region) -> Vec<Key> {
    let engine = &cluster.nodes[store as usize - 1].engine;
    let snapshot = engine.snapshot();
    let mut found = Vec::new();
    let everything = engine::KeyRange { lower: bytes::Bytes::new(), upper: None };
    let mut iter = snapshot.iter(Cf::Raft, everything);
    let mut more = iter.seek_to_first().unwrap();
    while more {
        let key = Key::decode(Cf::Raft, iter.key()).unwrap();
        let of = match &key {
            Key::PendingSnapshot(id) | Key::ApplyState(id) | Key::HardState(id) => Some(*id),
            Key::LogEntry(id, _) | Key::Session(id, _) | Key::LostEntries(id) => Some(*id),
            Key::StoreIdent
            | Key::SchedulerCheckpoint
            | Key::Incarnation(_)
            | Key::Fence
            | Key::Recovery(_)
            | Key::RegionState(_)
            | Key::Data(..) => None,
        };
        if of.is_some_and(|id| id.get() == region.id) {
            found.push(key);
        }
        more = iter.next().unwrap();
    }
    for (cf, range) in keys::data_ranges(region) {
        let mut iter = snapshot.iter(cf, range);
        let mut more = iter.seek_to_first().unwrap();
        while more {
            found.push(Key::decode(cf, iter.key()).unwrap());
            more = iter.next().unwrap();
        }
    }
    found
}

fn has_record(cluster: &Cluster, store: u64) -> bool {
    let engine = &cluster.nodes[store as usize - 1].engine;
    engine.get(Cf::Raft, &Key::RegionState(ID.into()).encode()).unwrap().is_some()
}

impl Cluster {
    /// Waits until a store holds nothing of the first region but the tombstone.
    pub(crate) fn until_gone(&mut self, store: u64) {
        let whole = super::cluster::region();
        self.until(&format!("the end of the peer on store {store}"), |cluster| {
            cluster.region(store, ID).is_none() && remaining_keys(cluster, store, &whole).is_empty()
        });
        assert!(has_record(self, store), "a tombstone stays");
    }
}

#[test]
fn a_removed_peer_leaves_nothing_behind_but_a_tombstone() {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    cluster.put_anywhere("k", "v");
    cluster.write_applied(1, open_session(7));
    let slot = cluster.write(1, super::cluster::append("log", "x", 7, 1));
    cluster.settle();
    assert_eq!(slot.take(), Some(Ok(WriteResult::Appended { value_bytes: 1 })));
    cluster.remove_peer(30, 3);
    cluster.until_gone(3);
    assert_eq!(cluster.node(3).store.status().counters.peers_destroyed, 1);
    cluster.crash_and_restart(&[3]);
    cluster.until_gone(3);
}

#[test]
fn only_the_removed_regions_keys_are_deleted() {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    for key in ["a", "m", "z"] {
        cluster.put_anywhere(key, "v");
    }
    cluster.split(ID, &["g", "t"]);
    cluster.until_led();
    cluster.until_equal();
    for key in ["b", "n", "y"] {
        cluster.put_anywhere(key, "v");
    }
    let middle = cluster.region_with("m");
    let there = middle.peers.iter().find(|peer| peer.store_id == 3).unwrap();
    let change = AdminCommand::ChangePeers(vec![gone(there.id, 3)]);
    if cluster.leader_of(middle.id) == Some(3) {
        cluster.transfer_leader(middle.id, 1);
    }
    cluster.run_admin(middle.id, change).unwrap();
    cluster.until("the end of the middle", |cluster| cluster.region(3, middle.id).is_none());
    cluster.until("the deletion", |cluster| remaining_keys(cluster, 3, &middle).is_empty());
    cluster.tick(20);
    for key in ["a", "b", "y", "z"] {
        assert_eq!(cluster.stored(3, key).as_deref(), Some("v"), "{key} is a neighbour's");
    }
    assert_eq!(cluster.stored(3, "m"), None);
    assert_eq!(cluster.stored(1, "m").as_deref(), Some("v"));
}

#[test]
fn a_removed_peer_can_be_replaced_and_late_messages_change_nothing() {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    cluster.put_anywhere("k", "v");
    // Messages to the old peer that will arrive later.
    let mut late: Vec<RaftMessage> = Vec::new();
    cluster.isolate(3);
    for _ in 0..6 {
        cluster.put_anywhere("k", "w");
        // Two heartbeat intervals: there is no heartbeat in the first one after an append.
        (0..4).for_each(|_| cluster.keep_messages(3, &mut late));
    }
    cluster.remove_peer(30, 3);
    cluster.blocked_links.clear();
    cluster.until_gone(3);
    assert!(!late.is_empty());
    let deliver = |cluster: &mut Cluster| {
        for message in &late {
            cluster.send(3, StoreMsg::Raft(message.clone()));
        }
        cluster.settle();
    };
    deliver(&mut cluster);
    cluster.until_gone(3);
    // The same peer id cannot be used again.
    cluster.change_peers(&[learner(30, 3)]).unwrap();
    cluster.tick(60);
    assert!(cluster.region(3, ID).is_none());
    cluster.remove_peer(30, 3);
    cluster.add_peer(31, 3);
    deliver(&mut cluster);
    cluster.tick(20);
    assert_eq!(cluster.region(3, ID).unwrap().peer.id, 31);
    assert_eq!(cluster.stored(3, "k").as_deref(), Some("w"));
    cluster.remove_peer(31, 3);
    cluster.until_gone(3);
    deliver(&mut cluster);
    cluster.until_gone(3);
}

#[test]
fn a_pending_write_at_a_removed_leader_has_an_unknown_outcome() {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    // The others get the write and may commit it without this store.
    cluster.blocked_links.extend([(2, 1), (3, 1)]);
    let slot = cluster.write(1, put("k", "v"));
    cluster.settle();
    assert_eq!(slot.take(), None);
    let region = cluster.region(1, ID).unwrap().region;
    let region_epoch = region
        .region_epoch
        .map(|epoch| metapb::RegionEpoch { conf_ver: epoch.conf_ver + 1, ..epoch });
    let removed = RaftMessage {
        region_id: ID,
        from_peer: region.peers.iter().find(|peer| peer.store_id == 2).copied(),
        to_peer: region.peers.iter().find(|peer| peer.store_id == 1).copied(),
        region_epoch,
        is_tombstone: true,
        ..RaftMessage::default()
    };
    cluster.send(1, StoreMsg::Raft(removed));
    cluster.settle();
    assert!(cluster.region(1, ID).is_none());
    assert_eq!(slot.take(), Some(Err(RegionError::StaleCommand)));
}

#[test]
fn an_isolated_removed_peer_gives_way_to_its_replacement() {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    cluster.put_anywhere("k", "v");
    cluster.isolate(3);
    cluster.remove_peer(30, 3);
    cluster.change_peers(&[learner(31, 3)]).unwrap();
    assert_eq!(cluster.region(3, ID).unwrap().peer.id, 30, "it got no message");
    cluster.blocked_links.clear();
    cluster.until("the successor", |cluster| {
        cluster.region(3, ID).is_some_and(|status| status.peer.id == 31) && cluster.follows(3)
    });
    assert_eq!(cluster.stored(3, "k").as_deref(), Some("v"));
}

#[test]
fn an_isolated_voter_finds_out_from_the_others() {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    cluster.isolate(3);
    cluster.remove_peer(30, 3);
    cluster.tick(40);
    assert!(cluster.region(3, ID).is_some());
    cluster.blocked_links.clear();
    cluster.until_gone(3);
}

#[test]
fn an_isolated_learner_asks_the_others() {
    let mut cluster = Cluster::with_members(4, &[1, 2, 3]);
    cluster.change_peers(&[learner(40, 4)]).unwrap();
    cluster.until("the snapshot", |cluster| cluster.follows(4));
    cluster.isolate(4);
    cluster.remove_peer(40, 4);
    cluster.tick(40);
    assert!(cluster.region(4, ID).is_some());
    cluster.blocked_links.clear();
    cluster.until_gone(4);
}

#[test]
fn a_peer_whose_region_moved_away_asks_the_scheduler() {
    let mut cluster = Cluster::with_members(6, &[1, 2, 3]);
    cluster.isolate(3);
    for (old, new) in [(2, 4), (1, 5)] {
        cluster.add_peer(new * 10, new);
        if cluster.leader_of(ID) == Some(old) {
            cluster.transfer_leader(ID, new);
        }
        cluster.remove_peer(old * 10, old);
    }
    cluster.remove_peer(30, 3);
    cluster.tick(10);
    cluster.blocked_links.clear();
    cluster.until_gone(1);
    cluster.until_gone(2);
    // Stores 1 and 2 only have tombstones and know nothing newer.
    cluster.until("a question", |cluster| !cluster.nodes[2].seen.region_queries.is_empty());
    let question = cluster.nodes[2].seen.region_queries[0].clone();
    assert_eq!((question.region.id, question.peer.id), (ID, 30));
    let asked = question.region.id.into();
    // An answer that is not newer, or that still lists the peer, changes nothing.
    let old = metapb::Region::clone(&question.region);
    let mut listed = target(&cluster, ID);
    listed.peers.push(question.peer);
    for holder in [old, listed] {
        cluster.send(3, StoreMsg::RegionFound { asked, holder });
        cluster.settle();
        assert!(cluster.region(3, ID).is_some());
    }
    let holder = target(&cluster, ID);
    cluster.send(3, StoreMsg::RegionFound { asked, holder });
    cluster.until_gone(3);
}

#[test]
fn another_later_holder_of_the_start_key_proves_a_merge() {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    let mut holder = super::cluster::region();
    holder.id = 77;
    let answer = |holder: &metapb::Region| StoreMsg::RegionFound {
        asked: ID.into(),
        holder: holder.clone(),
    };
    cluster.send(3, answer(&holder));
    cluster.settle();
    assert!(cluster.region(3, ID).is_some(), "its version is not later");
    holder.region_epoch = Some(metapb::RegionEpoch { conf_ver: 9, version: 9 });
    holder.start_key = split_key("m");
    cluster.send(3, answer(&holder));
    cluster.settle();
    assert!(cluster.region(3, ID).is_some(), "it does not hold the start key");
    holder.start_key = bytes::Bytes::new();
    cluster.send(3, answer(&holder));
    cluster.until_gone(3);
}

/// Crashes a store after each number of rounds since `begin`, on a fresh cluster each time, and
/// checks that `end` is reached.
pub(crate) fn crash_at_every_step(
    begin: impl Fn() -> Cluster,
    victims: &[u64],
    end: impl Fn(&mut Cluster),
) {
    for rounds in 0..14 {
        let mut cluster = begin();
        for _ in 0..rounds {
            cluster.round();
        }
        cluster.crash_and_restart(victims);
        end(&mut cluster);
    }
}

#[test]
fn a_crash_at_any_step_of_a_removal_ends_in_a_tombstone() {
    let begin = || {
        let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
        cluster.put_anywhere("k", "v");
        cluster.tick(3);
        let leader = cluster.leader_of(ID).unwrap();
        let header = cluster.header_of(ID);
        let order = AdminCommand::ChangePeers(vec![gone(30, 3)]);
        assert_eq!(cluster.send_admin(leader, header, order).take(), Some(Ok(())));
        cluster
    };
    let end = |cluster: &mut Cluster| {
        cluster.until_led();
        // The command may be lost with its leader; then it is sent again.
        if cluster.roles().len() == 3 {
            if cluster.leader_of(ID) == Some(3) {
                cluster.transfer_leader(ID, 1);
            }
            cluster.tick(3);
            cluster.remove_peer(30, 3);
        }
        cluster.until_gone(3);
        cluster.put_anywhere("k", "w");
    };
    crash_at_every_step(begin, &[3], end);
    crash_at_every_step(begin, &[1], end);
    crash_at_every_step(begin, &[1, 2, 3], end);
}

#[test]
fn a_crash_at_any_step_of_a_destruction_ends_in_a_tombstone() {
    let begin = || {
        let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
        cluster.put_anywhere("k", "v");
        cluster.tick(3);
        let mut holder = super::cluster::region();
        holder.peers.retain(|peer| peer.store_id != 3);
        holder.region_epoch = Some(metapb::RegionEpoch { conf_ver: 2, version: 1 });
        cluster.isolate(3);
        cluster.remove_peer(30, 3);
        cluster.send(3, StoreMsg::RegionFound { asked: ID.into(), holder });
        cluster
    };
    let end = |cluster: &mut Cluster| {
        cluster.blocked_links.clear();
        cluster.until_gone(3);
        cluster.add_peer(31, 3);
        assert_eq!(cluster.stored(3, "k").as_deref(), Some("v"));
    };
    crash_at_every_step(begin, &[3], end);
}

/// The remaining peer of a group of two needs the vote of a destroyed one, because it does not know
/// that the removal is committed. The tombstone's store tells it.
#[test]
fn the_tombstone_of_a_removed_leader_unblocks_the_last_peer() {
    let mut cluster = removed_leader_of_two();
    cluster.until("peer 20 to lead alone", |cluster| cluster.leader_of(ID) == Some(2));
    assert_eq!(cluster.roles().len(), 1);
    cluster.put_anywhere("k", "v");
}

/// A group of two. One peer has led its own removal and is destroyed; the other does not know it.
pub(crate) fn removed_leader_of_two() -> Cluster {
    let mut cluster = Cluster::with_members(2, &[2, 1]);
    let header = cluster.header_of(ID);
    let order = AdminCommand::ChangePeers(vec![gone(10, 1)]);
    // The removal of peer 10 reaches the other peer, but its response does not arrive.
    cluster.blocked_links.insert((1, 2));
    assert_eq!(cluster.send_admin(2, header, order).take(), Some(Ok(())));
    cluster.settle();
    assert_eq!(cluster.region(2, ID).unwrap().region.peers.len(), 2);
    // The same peer becomes leader again: its partner was down for a while, and then unreachable
    // until its leader lease had ended.
    cluster.crash_and_restart(&[2]);
    cluster.isolate(2);
    cluster.tick(14);
    cluster.blocked_links.clear();
    // It commits its own removal. No other store learns of the commit.
    let committed = |cluster: &Cluster| {
        let raft = cluster.region(1, ID).unwrap().raft;
        raft.role == raft::Role::Leader && raft.commit == raft.last_index
    };
    for step in 0..2000 {
        if step % 10 == 0 {
            cluster.now = cluster.now + cluster.config.tick();
            cluster.send(1, StoreMsg::Tick);
        }
        cluster.round();
        if committed(&cluster) {
            break;
        }
    }
    assert!(committed(&cluster), "peer 10 did not become leader");
    cluster.blocked_links.insert((1, 2));
    cluster.settle();
    cluster.until_gone(1);
    assert_eq!(cluster.region(2, ID).unwrap().region.peers.len(), 2, "it does not know");
    cluster.blocked_links.clear();
    cluster
}

#[test]
fn requests_at_a_destroyed_peer_are_answered() {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    cluster.isolate(1);
    let write = cluster.write(1, put("k", "v"));
    let read = cluster.ask_read(1);
    cluster.settle();
    let mut holder = super::cluster::region();
    holder.peers.retain(|peer| peer.store_id != 1);
    holder.region_epoch = Some(metapb::RegionEpoch { conf_ver: 9, version: 1 });
    assert!(cluster.lease_read(1, "k").is_some(), "the lease lasts");
    cluster.send(1, StoreMsg::RegionFound { asked: ID.into(), holder });
    cluster.settle();
    assert_eq!(write.take(), Some(Err(RegionError::StaleCommand)));
    assert!(cluster.lease_read(1, "k").is_none(), "destroying the peer ends its read delegate");
    // A read that waits for pings notices that with the next response or tick.
    cluster.tick(1);
    assert_eq!(read.take().unwrap().err(), Some(RegionError::RegionNotFound { region: ID.into() }));
    assert!(cluster.region(1, ID).is_none());
}

/// In a crash, the only remaining voter has lost the information that the removal of the other one
/// is committed. It needs a vote that no peer can give any more, but the store with the tombstone
/// can tell it.
#[test]
fn a_leader_that_forgot_a_removal_learns_it_from_the_tombstone() {
    let mut cluster = Cluster::with_members(3, &[1, 2]);
    cluster.change_peers(&[learner(30, 3)]).unwrap();
    cluster.until("the snapshot", |cluster| cluster.follows(3));
    if cluster.leader_of(ID) != Some(1) {
        cluster.transfer_leader(ID, 1);
    }
    let header = cluster.header_of(ID);
    let slot = cluster.send_admin(1, header, AdminCommand::ChangePeers(vec![gone(20, 2)]));
    assert_eq!(slot.take(), Some(Ok(())));
    // Store 2 has the entry and gets no more messages. Store 1 tells the learner, but its own disk
    // writes are stalled.
    let acknowledged = |cluster: &Cluster| {
        let raft = cluster.region(1, ID).expect("there").raft;
        raft.commit == raft.last_index
    };
    while !acknowledged(&cluster) {
        cluster.round();
    }
    cluster.blocked_links.insert((1, 2));
    cluster.node(1).stall_log = true;
    cluster.until("the removal on the learner's store", |cluster| {
        cluster.region(3, ID).is_some_and(|status| status.region.peers.len() == 2)
    });
    cluster.crash(1);
    cluster.until("the end of the removed peer", |cluster| cluster.region(2, ID).is_none());
    cluster.blocked_links.clear();
    cluster.restart(1);
    let before = cluster.region(1, ID).expect("there").region.peers.len();
    assert_eq!(before, 3, "it has forgotten");
    cluster.until("a leader", |cluster| cluster.leader_of(ID) == Some(1));
    assert_eq!(cluster.region(1, ID).expect("there").region.peers.len(), 2);
}
