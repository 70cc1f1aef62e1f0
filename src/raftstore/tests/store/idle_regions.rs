//! The cost of many idle regions, for one tick and when a store fails.

use proto::ids::PeerId;
use raftstore::command::{RegionWrite, Request};
use raftstore::keys::RawCf;
use raftstore::raw_value::UnixMs;
use raftstore::summary::GarbageKind;
use raftstore::{RegionFilter, RequestHeader, StoreMsg, StoreStatus};

use super::cluster::{Cluster, Slot, put};
use super::failover::kill_first;
use super::key_space::region;

const REGIONS: u64 = 400;

/// Three stores on which all regions become idle.
fn all_idle(count: u64) -> Cluster {
    let mut cluster = Cluster::of(3, &[], |config| config.tick_ms = 50);
    cluster.bootstrap_regions(count);
    cluster.settle();
    for _ in 0..40 {
        cluster.tick(10);
        if (1..=3).all(|store| status(&cluster, store).idle == count as usize) {
            return cluster;
        }
    }
    let awake: Vec<_> = (1..=3).map(|store| status(&cluster, store).idle).collect();
    panic!("only {awake:?} of {count} regions become idle");
}

fn status(cluster: &Cluster, store: u64) -> StoreStatus {
    cluster.nodes[store as usize - 1].store.status()
}

fn leads(cluster: &Cluster, store: u64) -> usize {
    let regions = status(cluster, store).regions;
    regions.iter().filter(|region| region.raft.role == raft::Role::Leader).count()
}

#[test]
fn many_idle_regions_cost_as_much_as_one() {
    let mut cluster = all_idle(REGIONS);
    let before: Vec<_> = (1..=3).map(|store| status(&cluster, store).counters).collect();
    cluster.tick(60);
    for store in 1..=3 {
        let now = status(&cluster, store).counters;
        let before = &before[store as usize - 1];
        assert_eq!(now.messages_sent - before.messages_sent, 120, "pings and responses");
        assert_eq!(now.log_writes - before.log_writes, 0);
        assert_eq!(now.peer_ticks, before.peer_ticks);
        assert_eq!(status(&cluster, store).idle as u64, REGIONS);
    }
}

#[test]
fn each_idle_region_reports_once_a_minute_in_one_of_few_batches() {
    let mut cluster = all_idle(REGIONS);
    cluster.node(1).seen.heartbeats.clear();
    let mut batches = Vec::new();
    for _ in 0..cluster.config.sleeping_heartbeat_ticks {
        cluster.tick(1);
        batches.push(std::mem::take(&mut cluster.node(1).seen.heartbeats).len());
    }
    batches.retain(|reports| *reports > 0);
    assert_eq!(batches.iter().sum::<usize>(), leads(&cluster, 1));
    assert!((10..=60).contains(&batches.len()), "the batches have the sizes {batches:?}");
}

#[test]
fn upkeep_is_told_only_of_the_led_regions_whose_garbage_is_old_enough() {
    let mut cluster = all_idle(REGIONS);
    let led = cluster.regions(1).into_iter().find(|status| status.raft.role == raft::Role::Leader);
    let region = led.expect("store 1 leads a region").region;
    let expiring = RegionWrite::PutExpiring {
        cf: RawCf::Default,
        key: format!("{:06}x", region.id).into(),
        value: "v".into(),
        expires_at: UnixMs(1000),
    };
    let header = RequestHeader::new(region.id.into(), region.region_epoch.unwrap());
    cluster.write_with(1, header, Request::Mutate { mutations: vec![expiring], session: None });
    cluster.tick(100);

    let mut selected = |store, kind, now| {
        let status =
            cluster.node(store).store.status_of(RegionFilter::LedWithGarbage { kind, now });
        assert_eq!(status.region_count as u64, REGIONS);
        Vec::from_iter(status.regions.iter().map(|status| status.region.id))
    };
    assert_eq!(selected(1, GarbageKind::Expiries, 1000), [region.id]);
    assert_eq!(selected(1, GarbageKind::Expiries, 999), [0; 0], "the value is still valid");
    assert_eq!(selected(1, GarbageKind::Versions, 1000), [0; 0], "it is no old version");
    assert_eq!(selected(2, GarbageKind::Expiries, 1000), [0; 0], "this store follows");
}

#[test]
fn a_store_that_has_missed_little_in_many_regions_catches_up_in_many_at_once() {
    let mut cluster = all_idle(REGIONS);
    cluster.crash(3);
    cluster.tick(30);
    for status in cluster.regions(1).iter().filter(|status| status.raft.role == raft::Role::Leader)
    {
        let header =
            RequestHeader::new(status.region.id.into(), status.region.region_epoch.unwrap());
        cluster.write_with(1, header, put(&format!("{:06}x", status.region.id), "v"));
    }
    // Idle regions cache no entries.
    cluster.tick(100);
    cluster.node(1).stall_reads = true;
    cluster.restart(3);
    cluster.tick(10);
    assert_eq!(cluster.node(1).seen.log_reads.len(), 64, "4 MiB in reads of 64 KiB");
    cluster.node(1).stall_reads = false;
    cluster.until_equal();
}

#[test]
fn regions_of_a_lost_store_get_new_leaders_and_the_others_stay_idle() {
    let mut cluster = all_idle(REGIONS);
    let lost = leads(&cluster, 1);
    assert!(lost > 20, "store 1 leads {lost}");
    cluster.crash(1);
    cluster.tick(cluster.config.election_timeout_ticks as usize + 12);
    assert_eq!(leads(&cluster, 2) + leads(&cluster, 3), REGIONS as usize);
    let active = REGIONS as usize - status(&cluster, 2).idle;
    assert_eq!(active, lost, "those that store 1 led, and no other");
    // They also become idle while one store is down.
    cluster.tick(200);
    assert_eq!(status(&cluster, 2).idle as u64, REGIONS);
    let sent = status(&cluster, 2).counters.messages_sent;
    cluster.tick(20);
    assert_eq!(status(&cluster, 2).counters.messages_sent - sent, 30);
    cluster.restart(1);
    cluster.tick(200);
    assert!((1..=3).all(|store| status(&cluster, store).idle as u64 == REGIONS));
}

#[test]
fn the_elections_of_a_killed_store_share_one_tick_and_a_few_log_writes() {
    let mut cluster = all_idle(REGIONS);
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
fn regions_become_idle_again_after_an_isolated_store_returns() {
    let mut cluster = all_idle(REGIONS);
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
    let sleeping = |cluster: &Cluster| [1, 2].map(|store| status(cluster, store).idle as u64);
    assert_eq!(sleeping(&cluster), [REGIONS; 2]);
    let ticks = status(&cluster, 2).counters.peer_ticks;
    cluster.blocked_links.clear();
    cluster.tick(200);
    assert!((1..=3).all(|store| status(&cluster, store).idle as u64 == REGIONS));
    let one = status(&cluster, 3).regions.into_iter().find(|r| r.region.id == id).unwrap();
    assert_eq!(one.raft.leader.map(|leader| leader.0), Some(to.get()));
    // Each leader needs a few ticks to bind its peer on store 3 again.
    assert!(status(&cluster, 2).counters.peer_ticks - ticks <= 2 * REGIONS);
}

#[test]
fn many_leaders_that_wait_send_fewer_heartbeats() {
    const COUNT: u64 = 2000;
    let mut cluster = all_idle(COUNT);
    cluster.node(2).stall_log = true;
    for id in 1..=COUNT {
        let header = RequestHeader::new(id.into(), region(id, COUNT).region_epoch.unwrap());
        cluster.write_with(1, header, put(&format!("{id:06}/k"), "v"));
    }
    cluster.tick(6);
    let before = status(&cluster, 1).counters.peer_messages_sent;
    cluster.tick(12);
    let sent = status(&cluster, 1).counters.peer_messages_sent - before;
    let waiting = leads(&cluster, 1) as u64;
    assert!(waiting >= 512 && sent <= waiting * 2 * 3, "{waiting} leaders sent {sent} messages");
}
