//! The leader's store fails, or only seems to: when the others elect a leader, and what becomes of
//! requests meanwhile.

use raftstore::command::WriteResult;
use raftstore::{AdminCommand, RegionError, StoreMsg};

use super::cluster::{Cluster, put};
use super::members::{ID, learner, voter};

const ELECTION_TICKS: usize = 20;
/// A lease of 300 ms with the allowed clock drift.
const PROMISE_TICKS: usize = 8;

/// Store 1 leads and has just renewed its lease.
fn serving() -> Cluster {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.election_timeout_ticks = ELECTION_TICKS as u32;
        config.lease_ms = 300;
    });
    cluster.tick(ELECTION_TICKS);
    cluster.put(1, "k", "v");
    until_pinged(&mut cluster);
    cluster
}

/// Ticks until store 1 has just sent its pings.
fn until_pinged(cluster: &mut Cluster) {
    let period = u64::from(cluster.config.heartbeat_ticks);
    while !cluster.node(1).store.status().counters.ticks.is_multiple_of(period) {
        cluster.tick(1);
    }
}

fn close_connections(cluster: &mut Cluster) {
    for store in [2, 3] {
        cluster.send(store, StoreMsg::Unreachable { store: 1.into() });
    }
}

pub(crate) fn kill_first(cluster: &mut Cluster) {
    cluster.crash(1);
    close_connections(cluster);
}

/// Cuts off store 1, which goes on running. Returns the ticks until another store leads.
fn disconnect_first(cluster: &mut Cluster) -> usize {
    cluster.isolate(1);
    close_connections(cluster);
    ticks_to_new_leader(cluster)
}

fn ticks_to_new_leader(cluster: &mut Cluster) -> usize {
    let ticks = (1..100).find(|_| {
        cluster.tick(1);
        (2..=3).any(|store| cluster.status(store).raft.role == raft::Role::Leader)
    });
    assert_eq!(cluster.lease_read(1, "k"), None, "two leaders serve");
    ticks.expect("another store leads")
}

/// Restarts store 1 with other settings, and makes it the leader again.
fn reconfigure_first(cluster: &mut Cluster, election_ticks: u32, lease_ms: u64) {
    cluster.move_lead(2);
    cluster.config.election_timeout_ticks = election_ticks;
    cluster.config.lease_ms = lease_ms;
    cluster.crash_and_restart(&[1]);
    cluster.tick(4);
    cluster.move_lead(1);
    cluster.put(1, "k", "v");
    until_pinged(cluster);
    assert!(cluster.lease_read(1, "k").is_some());
}

#[test]
fn after_a_closed_connection_a_leader_is_elected_when_the_promise_ends() {
    assert_eq!(disconnect_first(&mut serving()), PROMISE_TICKS);
}

#[test]
fn a_store_that_answers_no_ping_for_a_lease_is_replaced() {
    let mut cluster = serving();
    cluster.isolate(1);
    assert_eq!(ticks_to_new_leader(&mut cluster), ELECTION_TICKS / 2 + 7);
}

#[test]
fn a_follower_that_heard_the_leader_later_keeps_its_promise_and_loses_no_time() {
    for (early, is_behind) in [(2, false), (3, false), (2, true), (3, true)] {
        let mut cluster = serving();
        cluster.blocked_links.insert((1, early));
        cluster.send(early, StoreMsg::Unreachable { store: 1.into() });
        cluster.tick(5);
        if is_behind {
            cluster.put(1, "k", "w");
        }
        until_pinged(&mut cluster);
        assert_eq!(disconnect_first(&mut cluster), PROMISE_TICKS, "{early} {is_behind}");
    }
}

#[test]
fn a_candidate_with_a_shorter_log_costs_no_time() {
    for behind in [2, 3] {
        let mut cluster = serving();
        cluster.blocked_links.insert((1, behind));
        cluster.put(1, "k", "w");
        assert_eq!(disconnect_first(&mut cluster), PROMISE_TICKS);
    }
}

#[test]
fn a_restarted_follower_waits_for_the_election_timeout() {
    let mut cluster = serving();
    cluster.isolate(1);
    cluster.crash_and_restart(&[2]);
    assert!(disconnect_first(&mut cluster) >= ELECTION_TICKS);
}

#[test]
fn the_shorter_lease_of_two_stores_counts() {
    let mut cluster = serving();
    reconfigure_first(&mut cluster, 100, 4000);
    assert_eq!(disconnect_first(&mut cluster), PROMISE_TICKS);
}

#[test]
fn reconnections_and_short_stalls_cause_no_election() {
    for idle_ticks in [0, 100] {
        let mut cluster = serving();
        let term = cluster.status(1).raft.term;
        for (closes, ticks) in [(true, 0), (true, 4), (false, 13)] {
            cluster.put(1, "k", "v");
            cluster.tick(idle_ticks);
            cluster.node(1).down = true;
            if closes {
                close_connections(&mut cluster);
            }
            cluster.tick(ticks);
            cluster.node(1).down = false;
            cluster.tick(ELECTION_TICKS);
            assert_eq!(cluster.status(2).raft.term, term);
            assert_eq!(cluster.status(2).idle, idle_ticks > 0);
        }
    }
}

#[test]
fn an_idle_leader_with_rare_heartbeats_answers_pings_and_stays() {
    let mut cluster = serving();
    cluster.config.heartbeat_ticks = 19;
    reconfigure_first(&mut cluster, 40, 300);
    let term = cluster.status(2).raft.term;
    cluster.tick(200);
    assert!(cluster.status(2).idle);
    assert_eq!(cluster.status(2).raft.term, term);
}

#[test]
fn the_voters_of_a_joint_membership_campaign_one_after_the_other() {
    // The order depends on the ids.
    for incoming in 40..48 {
        let mut cluster = Cluster::of(4, &[1, 2, 3], |config| {
            config.election_timeout_ticks = ELECTION_TICKS as u32;
            config.lease_ms = 300;
        });
        cluster.until_led();
        cluster.transfer_leader(ID, 1);
        cluster.change_peers(&[learner(incoming, 4)]).unwrap();
        cluster.until("the snapshot", |cluster| cluster.follows(4));
        // The leader leaves the joint membership only when it has applied it.
        cluster.node(1).stall_apply = true;
        let joint = AdminCommand::ChangePeers(vec![voter(incoming, 4), learner(30, 3)]);
        let _pending = cluster.send_admin(1, cluster.header_of(ID), joint);
        cluster.tick(4);
        assert_eq!(cluster.status(4).region.peers.len(), 4);
        cluster.crash(1);
        for store in 2..=4 {
            cluster.send(store, StoreMsg::Unreachable { store: 1.into() });
        }
        cluster.tick(PROMISE_TICKS);
        assert!(cluster.leader_of(ID).is_some(), "peer {incoming}");
    }
}

fn named_leader<T>(outcome: Option<Result<T, RegionError>>) -> Option<u64> {
    match outcome.expect("answered").err() {
        Some(RegionError::NotLeader { leader, .. }) => leader.map(|peer| peer.store_id),
        other => panic!("expected `NotLeader`, got {other:?}"),
    }
}

#[test]
fn requests_wait_and_are_served_or_told_the_new_leader() {
    let mut cluster = serving();
    kill_first(&mut cluster);
    let asked =
        [2, 3].map(|store| (store, cluster.write(store, put("k", "w")), cluster.ask_read(store)));
    cluster.tick(PROMISE_TICKS);
    let leader = cluster.leader();
    for (store, write, read) in asked {
        if store == leader {
            assert_eq!(write.take(), Some(Ok(WriteResult::Applied)));
            assert!(matches!(read.take(), Some(Ok(_))));
        } else {
            assert_eq!([named_leader(write.take()), named_leader(read.take())], [Some(leader); 2]);
        }
    }
}

#[test]
fn the_wait_ends_when_the_leader_answers_or_the_store_stops() {
    let mut cluster = serving();
    close_connections(&mut cluster);
    let read = cluster.ask_read(2);
    cluster.tick(1);
    assert_eq!(named_leader(read.take()), Some(1));
    kill_first(&mut cluster);
    let [drained, failed] = [2, 3].map(|store| cluster.ask_read(store));
    cluster.send(2, StoreMsg::Drain);
    cluster.send(3, StoreMsg::WriteFailed { reason: "the disk is gone".to_owned() });
    cluster.settle();
    assert_eq!(named_leader(drained.take()), Some(1));
    assert!(matches!(failed.take(), Some(Err(RegionError::StoreStopped { .. }))));
}

#[test]
fn without_a_majority_the_wait_is_bounded_in_time_and_memory() {
    let mut cluster = serving();
    kill_first(&mut cluster);
    cluster.crash(3);
    let large = cluster.write(2, put("k", &"v".repeat(64 << 10)));
    assert_eq!(named_leader(large.take()), Some(1));
    let value = "v".repeat(30 << 10);
    let [first, .., last] = [(); 280].map(|()| cluster.write(2, put("k", &value)));
    assert_eq!(named_leader(last.take()), Some(1));
    cluster.tick(ELECTION_TICKS - 1);
    assert_eq!(first.take(), None);
    cluster.tick(1);
    assert_eq!(named_leader(first.take()), None);
    cluster.tick(PROMISE_TICKS);
    assert_eq!(named_leader(cluster.ask_read(2).take()), None, "no leader is expected any more");
}

#[test]
fn no_request_overtakes_one_that_waited() {
    let mut cluster = serving();
    kill_first(&mut cluster);
    let earlier = cluster.write(2, put("k", "1"));
    assert_eq!(earlier.take(), None);
    // The wait ends and the next request arrives before the same `StoreReady`.
    cluster.send(2, StoreMsg::Drain);
    let later = cluster.write(2, put("k", "2"));
    assert_eq!([later.take(), earlier.take()].map(named_leader), [Some(1); 2]);
}

#[test]
fn followers_report_that_they_do_not_reach_each_other() {
    let mut cluster = serving();
    let silent = |cluster: &mut Cluster| {
        [1, 2, 3].map(|store| {
            let reported = cluster.node(store).store.silent_stores();
            Vec::from_iter(reported.iter().map(|silent| silent.store_id))
        })
    };
    cluster.blocked_links.insert((2, 3));
    cluster.tick(2 * ELECTION_TICKS);
    assert_eq!(silent(&mut cluster), [vec![], vec![3], vec![2]]);
    cluster.blocked_links.clear();
    cluster.tick(ELECTION_TICKS);
    assert!(silent(&mut cluster).iter().all(Vec::is_empty));
}
