//! Peers get ticks only while they wait, and do periodic work only while they are active.

use raftstore::{RegionError, StoreMsg};

use super::cluster::{Cluster, Slot, header};

/// Enough ticks for a region to become idle.
const IDLE_TICKS: usize = 80;

fn idle_stores(cluster: &Cluster) -> Vec<u64> {
    let is_idle = |store: &u64| cluster.status(*store).idle;
    let up = |store: &u64| !cluster.nodes[*store as usize - 1].down;
    (1..=3).filter(up).filter(is_idle).collect()
}

/// A region led by store 1 that is idle on all three stores.
pub(crate) fn idle_region() -> Cluster {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "k", "v");
    cluster.tick(IDLE_TICKS);
    assert_eq!(idle_stores(&cluster), [1, 2, 3]);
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
fn stores_with_an_idle_region_send_nothing_but_pings() {
    let mut cluster = idle_region();
    let before = messages_sent(&cluster);
    cluster.tick(100);
    let sent: Vec<u64> =
        messages_sent(&cluster).iter().zip(before).map(|(now, before)| now - before).collect();
    assert_eq!(sent, [200, 200, 200], "two pings and two responses every two ticks");
    assert_eq!(idle_stores(&cluster), [1, 2, 3]);
    assert!(cluster.nodes.iter().all(|node| node.store.status().idle == 1));
}

#[test]
fn a_write_wakes_all_peers_and_they_become_idle_again() {
    let mut cluster = idle_region();
    cluster.put(1, "k", "w");
    cluster.tick(1);
    assert_eq!(idle_stores(&cluster), []);
    cluster.tick(IDLE_TICKS);
    assert_eq!(idle_stores(&cluster), [1, 2, 3]);
    assert!((1..=3).all(|store| cluster.stored(store, "k").as_deref() == Some("w")));
}

/// The ticks that all peers have got, and the messages that they have sent.
fn work_of_peers(cluster: &Cluster) -> (u64, u64) {
    let counters = || cluster.nodes.iter().map(|node| node.store.status().counters);
    (counters().map(|c| c.peer_ticks).sum(), counters().map(|c| c.peer_messages_sent).sum())
}

#[test]
fn reads_cause_no_tick_and_no_message_but_are_reported() {
    let mut cluster = idle_region();
    let before = work_of_peers(&cluster);
    cluster.node(1).seen.heartbeats.clear();
    for _ in 0..=cluster.config.region_heartbeat_ticks {
        assert_eq!(cluster.lease_read(1, "k"), Some(Some("v".to_owned())));
        cluster.tick(1);
    }
    assert_eq!(work_of_peers(&cluster), before);
    assert_eq!(idle_stores(&cluster), [2, 3]);
    assert_eq!(cluster.node(1).seen.heartbeats.len(), 1);
}

#[test]
fn a_put_costs_four_messages_and_no_tick_and_all_peers_apply_it() {
    let mut cluster = idle_region();
    let (ticks, messages) = work_of_peers(&cluster);
    cluster.put(1, "k", "w");
    cluster.tick(2);
    assert!((1..=3).all(|store| cluster.stored(store, "k").as_deref() == Some("w")));
    cluster.tick(IDLE_TICKS);
    assert_eq!(work_of_peers(&cluster), (ticks, messages + 4));
}

#[test]
fn a_lost_commit_notice_is_sent_again() {
    let mut cluster = idle_region();
    cluster.put(1, "k", "w");
    cluster.blocked_links.insert((1, 3));
    cluster.tick(3);
    assert_eq!(cluster.stored(3, "k").as_deref(), Some("v"));
    cluster.blocked_links.clear();
    cluster.tick(2);
    assert_eq!(cluster.stored(3, "k").as_deref(), Some("w"));
}

#[test]
fn a_leader_transfer_and_a_consistency_check_wake_the_region() {
    let mut cluster = idle_region();
    let slot = cluster.ask_transfer(1, 20);
    cluster.settle();
    assert_eq!(slot.take(), Some(Ok(())));
    cluster.tick(1);
    assert_eq!(cluster.leader(), 2);
    cluster.tick(IDLE_TICKS);
    assert_eq!(idle_stores(&cluster), [1, 2, 3]);
    let (slot, reply) = Slot::new();
    cluster.send(2, StoreMsg::CheckConsistency { header: header(), reply });
    cluster.tick(4);
    assert!(matches!(slot.take(), Some(Ok(_))));
}

#[test]
fn idle_followers_notice_the_loss_of_the_leaders_store() {
    let mut cluster = idle_region();
    cluster.crash(1);
    let ticks = ticks_to_new_leader(&mut cluster, 1);
    let election_ticks = cluster.config.election_timeout_ticks as usize;
    assert!(ticks <= election_ticks + 6, "{ticks} ticks");
    let leader = cluster.leader();
    cluster.put(leader, "k", "w");
}

#[test]
fn an_isolated_idle_leader_serves_no_stale_reads() {
    let mut cluster = idle_region();
    cluster.isolate(1);
    // The store is paused as well, or it would notice the silence and wake its leader.
    cluster.node(1).down = true;
    ticks_to_new_leader(&mut cluster, 1);
    let leader = if cluster.status(2).raft.role == raft::Role::Leader { 2 } else { 3 };
    cluster.put(leader, "k", "new");
    cluster.node(1).down = false;
    assert!(cluster.status(1).idle, "nothing has reached it");
    assert_eq!(cluster.lease_read(1, "k"), None);
    let read = cluster.ask_read(1);
    cluster.tick(60);
    let error = read.take().unwrap().err();
    assert!(
        matches!(error, Some(RegionError::NotLeader { .. })),
        "no quorum confirms it: {error:?}"
    );
    cluster.blocked_links.clear();
    cluster.tick(IDLE_TICKS + 20);
    assert_eq!(idle_stores(&cluster), [1, 2, 3]);
    assert_eq!(cluster.stored(1, "k").as_deref(), Some("new"));
    assert_eq!(cluster.leader(), leader);
}

#[test]
fn regions_become_idle_with_one_store_down_and_update_it_when_it_returns() {
    for dies in [false, true] {
        let mut cluster = idle_region();
        if dies {
            cluster.crash(3)
        } else {
            cluster.isolate(3)
        }
        cluster.tick(30);
        cluster.put(1, "k", "w");
        cluster.tick(IDLE_TICKS);
        assert!(cluster.status(1).idle && cluster.status(2).idle, "dies: {dies}");
        assert_ne!(cluster.stored(3, "k").as_deref(), Some("w"));
        if dies {
            cluster.restart(3)
        } else {
            cluster.blocked_links.clear()
        }
        cluster.tick(40);
        assert_eq!(cluster.stored(3, "k").as_deref(), Some("w"), "dies: {dies}");
        assert_eq!(cluster.leader(), 1, "without an election");
        cluster.tick(IDLE_TICKS);
        assert_eq!(idle_stores(&cluster), [1, 2, 3]);
    }
}

#[test]
fn a_lagging_follower_keeps_the_region_active() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(3).stall_log = true;
    cluster.put(1, "k", "v");
    cluster.tick(2 * IDLE_TICKS);
    assert_eq!(idle_stores(&cluster), [], "store 3 is live and lacks an entry");
    cluster.node(3).stall_log = false;
    cluster.tick(2 * IDLE_TICKS);
    assert_eq!(idle_stores(&cluster), [1, 2, 3]);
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
    cluster.tick(2 * IDLE_TICKS);
    assert_eq!(idle_stores(&cluster), [1, 2, 3]);
    assert_eq!(cluster.status(1).raft.term, term);
}

#[test]
fn a_restarted_store_finds_its_idle_leader() {
    let mut cluster = idle_region();
    let term = cluster.status(1).raft.term;
    cluster.crash_and_restart(&[2]);
    cluster.tick(4);
    assert_eq!(cluster.status(2).raft.leader, cluster.status(1).raft.leader);
    assert_eq!(cluster.status(1).raft.term, term, "without an election");
    cluster.tick(IDLE_TICKS);
    assert_eq!(idle_stores(&cluster), [1, 2, 3]);
}

#[test]
fn the_messages_of_a_restarted_store_do_not_stand_in_for_its_lost_leader() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.hibernate_ticks = 0;
    });
    cluster.put(1, "k", "v");
    cluster.tick(IDLE_TICKS);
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
fn a_leader_restarted_while_idle_is_replaced_or_leads_again() {
    let mut cluster = idle_region();
    cluster.crash_and_restart(&[1]);
    let leader = cluster.elect();
    cluster.put(leader, "k", "w");
}

#[test]
fn an_idle_leader_sends_region_heartbeats_rarely_and_on_request() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.region_heartbeat_ticks = 20;
        config.sleeping_heartbeat_ticks = 300;
    });
    cluster.put(1, "k", "v");
    cluster.tick(IDLE_TICKS + 20);
    cluster.node(1).seen.heartbeats.clear();
    cluster.tick(600);
    assert_eq!(cluster.node(1).seen.heartbeats.len(), 2);
    assert!(cluster.node(1).seen.heartbeats[0].down_peers.is_empty());
    cluster.node(1).seen.heartbeats.clear();
    cluster.send(1, StoreMsg::ReportRegions);
    cluster.tick(30);
    assert_eq!(cluster.node(1).seen.heartbeats.len(), 1);
    assert_eq!(idle_stores(&cluster), [1, 2, 3], "to report is not to wake");
}

#[test]
fn an_isolated_leader_that_drains_steps_down() {
    let mut cluster = idle_region();
    cluster.isolate(1);
    cluster.send(1, StoreMsg::Drain);
    cluster.tick(60);
    assert_ne!(cluster.status(1).raft.role, raft::Role::Leader);
}

#[test]
fn with_zero_ticks_no_region_counts_as_idle() {
    let mut cluster = Cluster::led_by_with(1, |config| config.hibernate_ticks = 0);
    cluster.put(1, "k", "v");
    cluster.tick(4 * IDLE_TICKS);
    assert_eq!(idle_stores(&cluster), []);
}
