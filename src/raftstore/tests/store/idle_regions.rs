//! The cost of many idle regions, for one tick and when a store fails.

use proto::ids::PeerId;
use raftstore::{RequestHeader, StoreMsg, StoreStatus};

use super::cluster::{Cluster, Slot};
use super::failover::kill_first;
use super::key_space::region;

const REGIONS: u64 = 400;

/// Three stores on which all regions hibernate.
fn all_hibernated(count: u64) -> Cluster {
    let mut cluster = Cluster::of(3, &[], |config| config.tick_ms = 50);
    cluster.bootstrap_regions(count);
    cluster.settle();
    for _ in 0..40 {
        cluster.tick(10);
        if (1..=3).all(|store| status(&cluster, store).hibernated == count as usize) {
            return cluster;
        }
    }
    let awake: Vec<_> = (1..=3).map(|store| status(&cluster, store).hibernated).collect();
    panic!("only {awake:?} of {count} regions hibernate");
}

fn status(cluster: &Cluster, store: u64) -> StoreStatus {
    cluster.nodes[store as usize - 1].store.status()
}

fn leads(cluster: &Cluster, store: u64) -> usize {
    let regions = status(cluster, store).regions;
    regions.iter().filter(|region| region.raft.role == raft::Role::Leader).count()
}

#[test]
fn many_hibernated_regions_cost_as_much_as_one() {
    let mut cluster = all_hibernated(REGIONS);
    let before: Vec<_> = (1..=3).map(|store| status(&cluster, store).counters).collect();
    cluster.tick(60);
    for store in 1..=3 {
        let now = status(&cluster, store).counters;
        let before = &before[store as usize - 1];
        assert_eq!(now.messages_sent - before.messages_sent, 60, "pings to two stores");
        assert_eq!(now.log_writes - before.log_writes, 0);
        assert_eq!(now.wakes, before.wakes);
        assert_eq!(status(&cluster, store).hibernated as u64, REGIONS);
    }
}

#[test]
fn regions_of_a_lost_store_get_new_leaders_and_the_others_stay_hibernated() {
    let mut cluster = all_hibernated(REGIONS);
    let lost = leads(&cluster, 1);
    assert!(lost > 20, "store 1 leads {lost}");
    let wakes = status(&cluster, 2).counters.wakes;
    cluster.crash(1);
    cluster.tick(cluster.config.election_timeout_ticks as usize + 12);
    assert_eq!(leads(&cluster, 2) + leads(&cluster, 3), REGIONS as usize);
    let woken = status(&cluster, 2).counters.wakes - wakes;
    assert_eq!(woken as usize, lost, "those that store 1 led, and no other");
    // They also hibernate while one store is down.
    cluster.tick(200);
    assert_eq!(status(&cluster, 2).hibernated as u64, REGIONS);
    let sent = status(&cluster, 2).counters.messages_sent;
    cluster.tick(20);
    assert_eq!(status(&cluster, 2).counters.messages_sent - sent, 20);
    // The writes that the store missed wake all regions; then they hibernate again.
    cluster.restart(1);
    cluster.tick(200);
    assert!((1..=3).all(|store| status(&cluster, store).hibernated as u64 == REGIONS));
}

#[test]
fn the_elections_of_a_killed_store_share_one_tick_and_a_few_log_writes() {
    let mut cluster = all_hibernated(REGIONS);
    let led = |cluster: &Cluster| leads(cluster, 2) + leads(cluster, 3);
    let before = led(&cluster);
    let log_writes = status(&cluster, 2).counters.log_writes;
    kill_first(&mut cluster);
    let ticks = (1..cluster.config.election_timeout_ticks).find(|_| {
        cluster.tick(1);
        led(&cluster) > before
    });
    assert_eq!(led(&cluster), REGIONS as usize, "after {ticks:?} ticks");
    let log_writes = status(&cluster, 2).counters.log_writes - log_writes;
    assert!(log_writes <= 6, "{log_writes} log writes");
}

#[test]
fn regions_hibernate_again_after_an_isolated_store_returns() {
    let mut cluster = all_hibernated(REGIONS);
    cluster.isolate(3);
    cluster.tick(100);
    let id = (1..=REGIONS)
        .find(|id| {
            let regions = status(&cluster, 1).regions;
            regions.iter().any(|r| r.region.id == *id && r.raft.role == raft::Role::Leader)
        })
        .expect("store 1 leads some region");
    // A region that store 3 follows changes meanwhile.
    let to = PeerId::from(10 * id + 2);
    let header = RequestHeader::new(id.into(), region(id, REGIONS).region_epoch.unwrap());
    let (slot, reply) = Slot::new();
    cluster.send(1, StoreMsg::TransferLeader { header, to, reply });
    cluster.settle();
    assert_eq!(slot.take(), Some(Ok(())));
    cluster.tick(150);
    let sleeping = |cluster: &Cluster| [1, 2].map(|store| status(cluster, store).hibernated as u64);
    assert_eq!(sleeping(&cluster), [REGIONS; 2]);
    let wakes = status(&cluster, 2).counters.wakes;
    cluster.blocked_links.clear();
    cluster.tick(200);
    assert!((1..=3).all(|store| status(&cluster, store).hibernated as u64 == REGIONS));
    let one = status(&cluster, 3).regions.into_iter().find(|r| r.region.id == id).unwrap();
    assert_eq!(one.raft.leader.map(|leader| leader.0), Some(to.get()));
    // The peers of store 3 had lost their leaders and ask all others. This does not wake the others
    // again and again.
    assert!(status(&cluster, 2).counters.wakes - wakes <= 2 * REGIONS);
}

/// Messages that the first store sends during `ticks`.
fn sent_in(cluster: &mut Cluster, ticks: usize) -> u64 {
    let before = status(cluster, 1).counters.messages_sent;
    cluster.tick(ticks);
    status(cluster, 1).counters.messages_sent - before
}

#[test]
fn with_many_regions_heartbeats_are_rare_and_cause_no_elections() {
    let with_many_regions_min = |many_regions_min, rest: usize| {
        let mut cluster = Cluster::led_by_with(1, |config| {
            config.many_regions_min = many_regions_min;
            config.hibernate_ticks = 0;
        });
        cluster.put(1, "k", "v");
        cluster.tick(40 + rest);
        cluster
    };
    let alone = sent_in(&mut with_many_regions_min(64, 0), 80);
    let many = sent_in(&mut with_many_regions_min(1, 0), 80);
    assert_eq!(alone, 80, "two followers, a heartbeat every 2 ticks");
    assert_eq!(many, 80 + 14, "two stores, a ping every 2 ticks and all heartbeats every 12");
    // The leader is cut off at every phase of the followers' visits.
    for rest in 0..24 {
        let mut cluster = with_many_regions_min(1, rest);
        cluster.isolate(1);
        let mut ticks = 0;
        let leads = |cluster: &Cluster, store| leads(cluster, store) > 0;
        while !leads(&cluster, 2) && !leads(&cluster, 3) {
            cluster.tick(1);
            ticks += 1;
            assert!(ticks < 80, "no other store becomes leader");
        }
        assert!(ticks >= 12, "an election timeout has not passed after {ticks} ticks");
        assert_eq!(cluster.lease_read(1, "k"), None, "two leaders would serve");
    }
}
