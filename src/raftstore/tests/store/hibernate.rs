//! Regions without activity hibernate, cost nothing, and are woken by any activity.

use raftstore::StoreMsg;

use super::cluster::{Cluster, Slot, header};

/// Enough ticks for an idle region to hibernate.
const HIBERNATE_TICKS: usize = 80;

fn hibernated_stores(cluster: &Cluster) -> Vec<u64> {
    let hibernates = |store: &u64| cluster.status(*store).hibernating;
    let up = |store: &u64| !cluster.nodes[*store as usize - 1].down;
    (1..=3).filter(up).filter(hibernates).collect()
}

/// A region led by store 1 that hibernates on all three stores.
pub(crate) fn hibernated() -> Cluster {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "v");
    cluster.tick(HIBERNATE_TICKS);
    assert_eq!(hibernated_stores(&cluster), [1, 2, 3]);
    cluster
}

fn messages_sent(cluster: &Cluster) -> Vec<u64> {
    cluster.nodes.iter().map(|node| node.store.status().counters.messages_sent).collect()
}

/// Number of ticks until another store than `old` leads and serves.
fn ticks_to_new_leader(cluster: &mut Cluster, old: u64) -> usize {
    for ticks in 0..200 {
        let serving = |store: &u64| {
            let status = cluster.status(*store);
            !cluster.nodes[*store as usize - 1].down
                && status.raft.role == raft::Role::Leader
                && status.applied_index == status.raft.last_index
        };
        if (1..=3).filter(|store| *store != old).any(|store| serving(&store)) {
            return ticks;
        }
        cluster.tick(1);
    }
    panic!("no other store became leader");
}

#[test]
fn an_idle_region_hibernates_and_sends_nothing_but_store_heartbeats() {
    let mut cluster = hibernated();
    let before = messages_sent(&cluster);
    cluster.tick(100);
    let sent: Vec<u64> =
        messages_sent(&cluster).iter().zip(before).map(|(now, before)| now - before).collect();
    assert_eq!(sent, [100, 100, 100], "two pings every two ticks");
    assert_eq!(hibernated_stores(&cluster), [1, 2, 3]);
    assert!(cluster.nodes.iter().all(|node| node.store.status().hibernated == 1));
}

#[test]
fn a_write_wakes_all_peers_and_they_hibernate_again() {
    let mut cluster = hibernated();
    cluster.put(1, "k", "w");
    cluster.tick(1);
    assert_eq!(hibernated_stores(&cluster), []);
    cluster.tick(HIBERNATE_TICKS);
    assert_eq!(hibernated_stores(&cluster), [1, 2, 3]);
    assert!((1..=3).all(|store| cluster.stored(store, "k").as_deref() == Some("w")));
}

#[test]
fn a_hibernated_leader_has_no_lease_and_a_read_asks_a_quorum() {
    let mut cluster = hibernated();
    assert_eq!(cluster.lease_read(1, "k"), None);
    let read = cluster.ask_read(1);
    assert!(read.take().is_none(), "not before a follower has confirmed the leader");
    cluster.settle();
    let permit = read.take().expect("answered").expect("confirmed");
    assert_eq!(permit.read(|_| cluster.stored(1, "k")), Ok(Some("v".to_owned())));
    assert!(cluster.lease_read(1, "k").is_some(), "the round began a lease");
    assert_eq!(hibernated_stores(&cluster), []);
}

#[test]
fn reads_by_lease_keep_a_region_active() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "v");
    for _ in 0..200 {
        cluster.tick(1);
        assert!(cluster.lease_read(1, "k").is_some());
    }
    assert_eq!(hibernated_stores(&cluster), []);
}

#[test]
fn a_leader_transfer_and_a_consistency_check_wake_the_region() {
    let mut cluster = hibernated();
    let slot = cluster.ask_transfer(1, 20);
    cluster.settle();
    assert_eq!(slot.take(), Some(Ok(())));
    cluster.tick(1);
    assert_eq!(cluster.leader(), 2);
    cluster.tick(HIBERNATE_TICKS);
    assert_eq!(hibernated_stores(&cluster), [1, 2, 3]);
    let (slot, reply) = Slot::new();
    cluster.send(2, StoreMsg::CheckConsistency { header: header(), reply });
    cluster.tick(4);
    assert!(matches!(slot.take(), Some(Ok(_))));
}

#[test]
fn hibernated_followers_notice_the_loss_of_the_leaders_store() {
    let mut cluster = hibernated();
    cluster.crash(1);
    let ticks = ticks_to_new_leader(&mut cluster, 1);
    let election_ticks = cluster.config.election_timeout_ticks as usize;
    assert!(ticks <= election_ticks + 6, "{ticks} ticks");
    let leader = cluster.leader();
    cluster.put(leader, "k", "w");
}

#[test]
fn an_isolated_hibernated_leader_serves_no_stale_reads() {
    let mut cluster = hibernated();
    cluster.isolate(1);
    // The store is paused as well, or it would notice the silence and wake its leader.
    cluster.node(1).down = true;
    ticks_to_new_leader(&mut cluster, 1);
    let leader = if cluster.status(2).raft.role == raft::Role::Leader { 2 } else { 3 };
    cluster.put(leader, "k", "new");
    cluster.node(1).down = false;
    assert!(cluster.status(1).hibernating, "nothing has reached it");
    assert_eq!(cluster.lease_read(1, "k"), None);
    let read = cluster.ask_read(1);
    cluster.tick(60);
    assert!(matches!(read.take(), Some(Err(_))), "no quorum confirms it");
    cluster.blocked_links.clear();
    cluster.tick(HIBERNATE_TICKS + 20);
    assert_eq!(hibernated_stores(&cluster), [1, 2, 3]);
    assert_eq!(cluster.stored(1, "k").as_deref(), Some("new"));
    assert_eq!(cluster.leader(), leader);
}

#[test]
fn regions_hibernate_with_one_store_down_and_update_it_when_it_returns() {
    for dies in [false, true] {
        let mut cluster = hibernated();
        if dies {
            cluster.crash(3)
        } else {
            cluster.isolate(3)
        }
        cluster.tick(30);
        cluster.put(1, "k", "w");
        cluster.tick(HIBERNATE_TICKS);
        assert!(cluster.status(1).hibernating && cluster.status(2).hibernating, "dies: {dies}");
        assert_ne!(cluster.stored(3, "k").as_deref(), Some("w"));
        if dies {
            cluster.restart(3)
        } else {
            cluster.blocked_links.clear()
        }
        cluster.tick(40);
        assert_eq!(cluster.stored(3, "k").as_deref(), Some("w"), "dies: {dies}");
        assert_eq!(cluster.leader(), 1, "without an election");
        cluster.tick(HIBERNATE_TICKS);
        assert_eq!(hibernated_stores(&cluster), [1, 2, 3]);
    }
}

#[test]
fn a_follower_that_has_not_applied_everything_keeps_the_region_active() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(3).stall_apply = true;
    cluster.put(1, "k", "v");
    cluster.tick(HIBERNATE_TICKS);
    let status = cluster.status(3);
    assert!(status.applied_index < status.raft.last_index);
    assert!(!status.hibernating && !cluster.status(1).hibernating);
}

#[test]
fn a_lagging_follower_keeps_the_region_active() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(3).stall_log = true;
    cluster.put(1, "k", "v");
    cluster.tick(2 * HIBERNATE_TICKS);
    assert_eq!(hibernated_stores(&cluster), [], "store 3 is live and lacks an entry");
    cluster.node(3).stall_log = false;
    cluster.tick(2 * HIBERNATE_TICKS);
    assert_eq!(hibernated_stores(&cluster), [1, 2, 3]);
}

#[test]
fn a_lost_response_causes_no_election() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "v");
    let term = cluster.status(1).raft.term;
    cluster.tick(30);
    // In some ticks of each round, all messages from store 3 are lost.
    for _ in 0..20 {
        cluster.blocked_links.insert((3, 1));
        cluster.tick(8);
        cluster.blocked_links.remove(&(3, 1));
        cluster.tick(8);
    }
    cluster.tick(2 * HIBERNATE_TICKS);
    assert_eq!(hibernated_stores(&cluster), [1, 2, 3]);
    assert_eq!(cluster.status(1).raft.term, term);
}

#[test]
fn a_restarted_store_finds_its_hibernated_leader() {
    let mut cluster = hibernated();
    let term = cluster.status(1).raft.term;
    cluster.crash_and_restart(&[2]);
    cluster.tick(4);
    assert_eq!(cluster.status(2).raft.leader, cluster.status(1).raft.leader);
    assert_eq!(cluster.status(1).raft.term, term, "without an election");
    cluster.tick(HIBERNATE_TICKS);
    assert_eq!(hibernated_stores(&cluster), [1, 2, 3]);
}

#[test]
fn the_messages_of_a_restarted_store_do_not_stand_in_for_its_lost_leader() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.many_regions_min = 1;
        config.hibernate_ticks = 0;
    });
    cluster.put(1, "k", "v");
    cluster.tick(HIBERNATE_TICKS);
    // The store is back before the others can notice its silence.
    cluster.crash(1);
    cluster.restart(1);
    let is_led_soon = (0..60).any(|_| {
        cluster.tick(1);
        (1..=3).any(|store| cluster.status(store).raft.role == raft::Role::Leader)
    });
    assert!(is_led_soon);
}

#[test]
fn a_leader_restarted_during_hibernation_is_replaced_or_leads_again() {
    let mut cluster = hibernated();
    cluster.crash_and_restart(&[1]);
    let leader = cluster.elect();
    cluster.put(leader, "k", "w");
}

#[test]
fn a_hibernated_leader_sends_region_heartbeats_rarely_and_on_request() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.region_heartbeat_ticks = 20;
        config.sleeping_heartbeat_ticks = 300;
    });
    cluster.put(1, "k", "v");
    cluster.tick(HIBERNATE_TICKS + 20);
    cluster.node(1).seen.heartbeats.clear();
    cluster.tick(600);
    assert_eq!(cluster.node(1).seen.heartbeats.len(), 2);
    assert!(cluster.node(1).seen.heartbeats[0].down_peers.is_empty());
    cluster.node(1).seen.heartbeats.clear();
    cluster.send(1, StoreMsg::ReportRegions);
    cluster.tick(30);
    assert_eq!(cluster.node(1).seen.heartbeats.len(), 1);
    assert_eq!(hibernated_stores(&cluster), [1, 2, 3], "to report is not to wake");
}

#[test]
fn a_draining_leader_that_prepares_hibernation_still_gets_ticks() {
    for rested in 30..46 {
        let mut cluster = Cluster::led_by(1);
        cluster.put(1, "k", "v");
        cluster.tick(rested);
        cluster.isolate(1);
        cluster.tick(1);
        cluster.send(1, StoreMsg::Drain);
        cluster.tick(60);
        let role = cluster.status(1).raft.role;
        assert_ne!(
            role,
            raft::Role::Leader,
            "after {rested} ticks it asked to hibernate and got no answer"
        );
    }
}

#[test]
fn hibernation_can_be_disabled() {
    let mut cluster = Cluster::led_by_with(1, |config| config.hibernate_ticks = 0);
    cluster.put(1, "k", "v");
    cluster.tick(4 * HIBERNATE_TICKS);
    assert_eq!(hibernated_stores(&cluster), []);
}

#[test]
fn lost_requests_to_hibernate_do_not_keep_a_leader_without_a_quorum() {
    let mut cluster = Cluster::led_by_with(1, |config| config.hibernate_ticks = 1);
    cluster.put(1, "k", "v");
    cluster.tick(2);
    // The stores stay in contact, but the leader hears nothing from its followers.
    cluster.region_blocked = Some((1, header().region.get()));
    let ticks_max = 3 * cluster.config.election_timeout_ticks;
    let has_stepped_down = |_| {
        cluster.tick(1);
        cluster.status(1).raft.role != raft::Role::Leader
    };
    assert!((0..ticks_max).any(has_stepped_down));
}
