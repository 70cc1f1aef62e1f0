//! Active regions share messages between two stores.

use std::collections::BTreeMap;

use proto::metapb;
use proto::raft_serverpb::RaftMessage;
use raft::{LogIndex, Role};
use raftstore::command::WriteResult;
use raftstore::store::unpack;
use raftstore::{ReadRequest, RequestHeader, StoreMsg};

use super::cluster::{Cluster, Slot, put};
use super::key_space::region;

const REGIONS: u64 = 60;

/// Three stores with many regions that never become idle.
fn active_regions() -> Cluster {
    let mut cluster = Cluster::of(3, &[], |config| config.hibernate_ticks = 0);
    cluster.bootstrap_regions(REGIONS);
    cluster.tick(100);
    assert_eq!(leaders(&cluster).len() as u64, REGIONS);
    cluster
}

/// Region, store and term of every leader.
fn leaders(cluster: &Cluster) -> Vec<(u64, u64, u64)> {
    let mut leaders = Vec::new();
    for node in cluster.nodes.iter().filter(|node| !node.down) {
        let regions = node.store.status().regions.into_iter();
        let led = regions.filter(|status| status.raft.role == Role::Leader);
        leaders.extend(led.map(|s| (s.region.id, node.id.get(), s.raft.term.0)));
    }
    leaders.sort_unstable();
    leaders
}

fn messages_sent(cluster: &Cluster) -> u64 {
    cluster.nodes.iter().map(|node| node.store.status().counters.messages_sent).sum()
}

/// Writes to every region at once. Each write is answered without a tick.
fn put_everywhere(cluster: &mut Cluster, value: &str) {
    let mut slots = Vec::new();
    for (id, store, _) in leaders(cluster) {
        let epoch = region(id, REGIONS).region_epoch.unwrap();
        let request = put(&format!("{id:06}/k"), value);
        let header = RequestHeader::new(id.into(), epoch);
        slots.push(cluster.write_with(store, header, request));
    }
    cluster.settle();
    for slot in slots {
        assert_eq!(slot.take(), Some(Ok(WriteResult::Applied)));
    }
}

/// The leaders on stores 1 and 3 wait for store 2 from now on, and send heartbeats.
fn leave_appends_unanswered(cluster: &mut Cluster) {
    cluster.entries_blocked = Some(2);
    for (id, store, _) in leaders(cluster).into_iter().filter(|(_, store, _)| *store != 2) {
        let header = RequestHeader::new(id.into(), region(id, REGIONS).region_epoch.unwrap());
        cluster.write_with(store, header, put(&format!("{id:06}/k"), "v"));
    }
}

/// Applied index and state hash of each region on a store.
fn applied(cluster: &Cluster, store: u64) -> BTreeMap<u64, (LogIndex, u64)> {
    let regions = cluster.nodes[store as usize - 1].store.status().regions.into_iter();
    regions.map(|s| (s.region.id, (s.applied_index, s.state_hash))).collect()
}

#[test]
fn one_message_per_store_pair_carries_all_heartbeats() {
    let mut cluster = active_regions();
    let before = leaders(&cluster);
    leave_appends_unanswered(&mut cluster);
    cluster.settle();
    let mut said = Vec::new();
    (0..2).for_each(|_| cluster.keep_messages(2, &mut said));
    said.retain(|message| message.ping.is_none());
    let heartbeats: usize = said.iter().map(|message| message.briefs.len()).sum();
    let waiting = before.iter().filter(|(_, store, _)| *store != 2).count();
    assert_eq!((said.len(), heartbeats), (2, waiting));
    assert_eq!(leaders(&cluster), before);
}

#[test]
fn with_many_regions_busy_and_idle_leaders_keep_their_leadership() {
    let mut cluster = active_regions();
    let before = leaders(&cluster);
    let mut random = 1_u64;
    for _ in 0..400 {
        for _ in 0..6 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let (id, store, _) = before[(random >> 33) as usize % before.len()];
            let header = RequestHeader::new(id.into(), region(id, REGIONS).region_epoch.unwrap());
            if random >> 63 == 0 {
                cluster.write_with(store, header, put(&format!("{id:06}/k"), "v"));
            } else {
                let (_slot, reply) = Slot::new();
                cluster.send(store, StoreMsg::Read(ReadRequest { header, reply }));
            }
        }
        cluster.tick(1);
    }
    assert_eq!(leaders(&cluster), before);
}

#[test]
fn isolated_leaders_step_down_and_are_replaced() {
    let mut cluster = active_regions();
    cluster.isolate(1);
    cluster.tick(3 * cluster.config.election_timeout_ticks as usize);
    let leaders = leaders(&cluster);
    assert!(leaders.iter().all(|(_, store, _)| *store != 1));
    assert_eq!(leaders.len() as u64, REGIONS);
}

#[test]
fn a_compact_heartbeat_equals_a_full_one() {
    let mut cluster = active_regions();
    leave_appends_unanswered(&mut cluster);
    let mut said = Vec::new();
    (0..4).for_each(|_| cluster.keep_messages(2, &mut said));
    let packed: Vec<&RaftMessage> = said.iter().filter(|m| !m.briefs.is_empty()).collect();
    assert!(!packed.is_empty());
    for whole in packed.into_iter().flat_map(unpack) {
        let home = |peer: Option<metapb::Peer>| peer.map(|peer| (peer.id % 10, peer.store_id));
        assert!(home(whole.from_peer).is_some_and(|(number, store)| number == store));
        assert_eq!(home(whole.to_peer), Some((2, 2)));
        let inner = whole.message.expect("a Raft message");
        assert_eq!((inner.from / 10, inner.to / 10), (whole.region_id, whole.region_id));
        assert!(inner.term > 0 && inner.commit > 0);
    }
}

#[test]
fn with_many_regions_writes_share_messages() {
    let mut cluster = active_regions();
    put_everywhere(&mut cluster, "first");
    let messages = messages_sent(&cluster);
    put_everywhere(&mut cluster, "second");
    let sent = messages_sent(&cluster) - messages;
    assert!(sent < REGIONS, "{sent} messages for {REGIONS} puts on three stores");
}

#[test]
fn with_many_regions_followers_apply_at_their_next_visit() {
    let mut cluster = active_regions();
    for value in ["a", "b", "c", "d"] {
        put_everywhere(&mut cluster, value);
    }
    let behind = |cluster: &Cluster| {
        let all: Vec<_> = (1..=3).map(|store| applied(cluster, store)).collect();
        (1..=REGIONS).filter(|id| all.iter().any(|store| store[id] != all[0][id])).count()
    };
    assert!(behind(&cluster) > 0, "followers defer entries");
    cluster.tick(40);
    assert_eq!(behind(&cluster), 0);
}

#[test]
fn with_hundreds_of_regions_followers_gather_entries_for_an_election_timeout() {
    let mut cluster = Cluster::of(3, &[], |config| config.hibernate_ticks = 0);
    cluster.bootstrap_regions(400);
    cluster.tick(100);
    put_everywhere(&mut cluster, "a");
    let is_applied_everywhere =
        |cluster: &Cluster| (2..=3).all(|store| applied(cluster, store) == applied(cluster, 1));
    let timeout_ticks = cluster.config.election_timeout_ticks as usize;
    cluster.tick(timeout_ticks / 2);
    assert!(!is_applied_everywhere(&cluster), "the commit notices have ended the wait");
    cluster.tick(timeout_ticks);
    assert!(is_applied_everywhere(&cluster));
}

#[test]
fn a_new_leader_applies_deferred_entries() {
    let mut cluster = active_regions();
    let led: Vec<u64> =
        leaders(&cluster).iter().filter(|(_, store, _)| *store == 1).map(|(id, ..)| *id).collect();
    assert!(!led.is_empty());
    for value in ["a", "b", "c", "d"] {
        put_everywhere(&mut cluster, value);
    }
    let acknowledged = applied(&cluster, 1);
    cluster.isolate(1);
    cluster.tick(3 * cluster.config.election_timeout_ticks as usize);
    for (id, store, _) in leaders(&cluster).iter().filter(|(id, ..)| led.contains(id)) {
        assert_ne!(*store, 1, "region {id}");
        let (index, _) = applied(&cluster, *store)[id];
        assert!(index > acknowledged[id].0, "region {id} stands at {index}");
    }
}
