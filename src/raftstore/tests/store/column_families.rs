//! Transactional data beside raw data: they are replicated, measured, split, moved and destroyed
//! with their region.

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange, WriteBatch};
use proto::codec;
use raftstore::command::{RegionWrite, Request, WriteResult};
use raftstore::keys::{Family, Key, RawCf};
use raftstore::{RegionError, StoreMsg};

use super::cluster::{Cluster, Slot, header, put};
use super::members::ID;
use super::regions::split_key;
use super::snapshots::small_log;

/// The engine key of a version or a lock.
fn key(family: Family, user: &str, timestamp: u64) -> Bytes {
    let mut key = codec::encode(user.as_bytes()).to_vec();
    if family != Family::Lock {
        key.extend_from_slice(&(!timestamp).to_be_bytes());
    }
    key.into()
}

fn set(cf: Family, user: &str, timestamp: u64, value_bytes: usize) -> RegionWrite {
    let value = Bytes::from(vec![timestamp as u8; value_bytes]);
    RegionWrite::Put { cf, key: key(cf, user, timestamp), value }
}

/// The writes of a transaction for one version of `user`, and a lock for the next one.
fn version(user: &str, timestamp: u64, value_bytes: usize) -> Request {
    let mutations = vec![
        set(Family::Default, user, timestamp, value_bytes),
        set(Family::Write, user, timestamp + 1, 20),
        set(Family::Lock, user, timestamp + 2, 30),
    ];
    Request::Mutate { mutations, session: None }
}

/// All transactional keys in a store's engine.
fn stored(cluster: &Cluster, store: u64) -> Vec<(Cf, Bytes)> {
    let snapshot = cluster.nodes[store as usize - 1].engine.snapshot();
    let mut found = Vec::new();
    for cf in [Cf::Default, Cf::Lock, Cf::Write] {
        let mut iter = snapshot.iter(cf, KeyRange::all());
        let mut more = iter.seek_to_first().unwrap();
        while more {
            assert!(Key::decode(cf, iter.key()).is_ok(), "{cf}: {:?}", iter.key());
            found.push((cf, Bytes::copy_from_slice(iter.key())));
            more = iter.next().unwrap();
        }
    }
    found
}

fn write(cluster: &mut Cluster, request: Request) {
    let leader = cluster.leader();
    cluster.write_applied(leader, request);
}

#[test]
fn all_families_of_a_request_reach_every_peer() {
    let mut cluster = Cluster::led_by(1);
    write(&mut cluster, version("k", 7, 300));
    cluster.put(1, "k", "raw");
    cluster.tick(4);
    let expected = [
        (Cf::Default, key(Family::Default, "k", 7)),
        (Cf::Lock, key(Family::Lock, "k", 0)),
        (Cf::Write, key(Family::Write, "k", 8)),
    ];
    for store in 1..=3 {
        assert_eq!(stored(&cluster, store), expected, "store {store}");
        assert_eq!(cluster.stored(store, "k").as_deref(), Some("raw"));
    }
    let delete = RegionWrite::Delete { cf: Family::Lock, key: key(Family::Lock, "k", 0) };
    let range =
        RegionWrite::DeleteRange { cf: Family::Write, start: split_key("a"), end: Bytes::new() };
    write(&mut cluster, Request::Mutate { mutations: vec![delete, range], session: None });
    assert_eq!(stored(&cluster, 1), expected[..1]);
    assert_eq!(cluster.stored(1, "k").as_deref(), Some("raw"));
}

#[test]
fn keys_outside_the_region_are_refused() {
    let mut cluster = Cluster::led_by(1);
    cluster.split(ID, &["m"]);
    cluster.until_led();
    let leader = cluster.leader_of(ID).unwrap();
    for family in [Family::Default, Family::Lock, Family::Write] {
        for (user, inside) in [("lzzz", true), ("m", false), ("z", false)] {
            let mutations = vec![set(family, user, u64::MAX, 1)];
            let request = Request::Mutate { mutations, session: None };
            let header = cluster.header_of(ID);
            let slot = cluster.write_with(leader, header, request);
            cluster.settle();
            let outcome = slot.take().unwrap();
            if inside {
                assert_eq!(outcome, Ok(WriteResult::Applied));
            } else {
                let refused = matches!(outcome, Err(RegionError::KeyNotInRegion { .. }));
                assert!(refused, "{family:?} {user}");
            }
        }
    }
}

#[test]
fn a_snapshot_contains_all_families() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    write(&mut cluster, version("gone", 1, 300));
    cluster.isolate(3);
    for i in 0..100 {
        write(&mut cluster, version(&format!("k{i:03}"), i, 300));
    }
    let everything =
        RegionWrite::DeleteRange { cf: Family::Write, start: split_key("a"), end: split_key("k") };
    write(&mut cluster, Request::Mutate { mutations: vec![everything], session: None });
    cluster.tick(30);
    assert!(cluster.status(1).raft.first_index > cluster.status(3).raft.last_index);
    cluster.blocked_links.clear();
    cluster.tick(20);
    assert_eq!(cluster.node(3).store.status().counters.snapshots_installed, 1);
    assert_eq!(stored(&cluster, 1).len(), 302, "100 versions, and what is left of one");
    assert_eq!(stored(&cluster, 3), stored(&cluster, 1));
    assert_eq!(cluster.status(3).state_hash, cluster.status(1).state_hash);
}

#[test]
fn destroying_a_peer_deletes_all_families() {
    let mut cluster = Cluster::with_members(3, &[1, 2, 3]);
    for user in ["", "k", "\u{7f}\u{7f}"] {
        write(&mut cluster, version(user, 1, 300));
    }
    cluster.tick(4);
    assert_eq!(stored(&cluster, 3).len(), 9);
    cluster.remove_peer(30, 3);
    cluster.until_gone(3);
    assert_eq!(stored(&cluster, 3), []);
    assert_eq!(stored(&cluster, 1).len(), 9);
}

#[test]
fn a_difference_in_any_family_stops_the_peer() {
    for family in [Family::Default, Family::Lock, Family::Write] {
        let mut cluster = Cluster::led_by(1);
        write(&mut cluster, version("k", 7, 300));
        cluster.tick(4);
        let mut batch = WriteBatch::new();
        batch.put(family.cf(), key(family, "k", 100), "x");
        cluster.node(3).engine.write(&batch).unwrap();
        let (slot, reply) = Slot::new();
        cluster.send(1, StoreMsg::CheckConsistency { header: header(), reply });
        cluster.tick(4);
        assert!(slot.take().unwrap().is_ok());
        cluster.tick(4);
        assert!(cluster.status(3).damage.is_some(), "{family:?}");
    }
}

#[test]
fn a_region_with_many_versions_is_split_between_keys() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.region_max_bytes = 20_000;
        config.region_part_bytes = 10_000;
    });
    // Few raw data, and many versions of each key, so that most positions are inside a key's
    // versions.
    cluster.put(1, "account-0003x", "raw");
    for timestamp in 0..20 {
        for account in 0..8 {
            write(&mut cluster, version(&format!("account-{account:04}"), 10 * timestamp, 200));
        }
    }
    let before = stored(&cluster, 1);
    cluster.tick(25);
    let created = cluster.answer_split_requests(1);
    assert!(created.len() >= 3, "about 45 000 bytes in regions of 10 000: {created:?}");
    cluster.until_led();
    cluster.until_equal();
    let regions: Vec<_> = cluster.regions(1).into_iter().map(|status| status.region).collect();
    for region in &regions {
        assert!(region.start_key.is_empty() || codec::decode(&region.start_key).is_ok());
        // The second measurement finds everything, and nothing twice.
        let inside = |key: &Bytes| region.contains(key);
        for account in 0..8 {
            let user = format!("account-{account:04}");
            let lock = inside(&key(Family::Lock, &user, 0));
            let all =
                before.iter().filter(|(_, key)| key.starts_with(&codec::encode(user.as_bytes())));
            assert!(all.clone().count() == 41 && all.clone().all(|(_, key)| inside(key) == lock));
        }
    }
    assert_eq!(stored(&cluster, 1), before, "a split moves no data");
    cluster.tick(41);
    let total: u64 = cluster.regions(1).iter().map(|status| status.approximate_keys).sum();
    assert_eq!(total, before.len() as u64 + 1);
}

#[test]
fn a_region_busy_with_reads_of_versions_is_split_between_keys() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.split_check_ticks = 4;
        config.split_requests_per_second = 200;
    });
    for second in 0..20_u64 {
        for i in 0..50 {
            let user = format!("account-{:04}", (second * 50 + i) % 100);
            let read = |grant: raftstore::Grant<'_>| {
                grant.meter.count(&key(Family::Write, &user, second), 20);
            };
            assert_eq!(cluster.reader(1).read_granted(&header(), || cluster.now, read), Ok(()));
        }
        cluster.tick(4);
    }
    let asked = std::mem::take(&mut cluster.node(1).seen.split_requests);
    assert!(!asked.is_empty(), "250 reads per second");
    let user = codec::decode(&asked[0].keys[0]).expect("an encoded key, without a timestamp");
    assert!(user[..] > b"account-0025"[..] && user[..] < b"account-0075"[..], "{user:?}");
}

#[test]
fn a_write_of_another_term_is_not_proposed() {
    let mut cluster = Cluster::led_by(1);
    let term = cluster.status(1).raft.term;
    let last_index = cluster.status(1).raft.last_index;
    let with = |term| raftstore::RequestHeader { term: Some(term), ..header() };
    for wrong in [raft::Term(term.0 - 1), raft::Term(term.0 + 1)] {
        let slot = cluster.write_with(1, with(wrong), put("k", "v"));
        assert_eq!(slot.take(), Some(Err(RegionError::StaleCommand)));
    }
    cluster.settle();
    assert_eq!(cluster.status(1).raft.last_index, last_index);
    let slot = cluster.write_with(1, with(term), put("k", "v"));
    cluster.settle();
    assert_eq!(slot.take(), Some(Ok(WriteResult::Applied)));
    // The same peer leads again, in a later term.
    cluster.move_lead(2);
    cluster.move_lead(1);
    let slot = cluster.write_with(1, with(term), put("k", "w"));
    cluster.settle();
    assert_eq!(slot.take(), Some(Err(RegionError::StaleCommand)));
    assert_eq!(cluster.stored(1, "k").as_deref(), Some("v"));
}

#[test]
fn a_queued_write_is_not_proposed_in_a_later_term() {
    let mut cluster = Cluster::led_by_with(1, |config| config.uncommitted_bytes_max = 1);
    let term = cluster.status(1).raft.term;
    let with = raftstore::RequestHeader { term: Some(term), ..header() };
    cluster.isolate(1);
    let first = cluster.write(1, put("a", "v"));
    cluster.settle();
    let second = cluster.write_with(1, with, put("b", "v"));
    cluster.settle();
    assert!(first.take().is_none() && second.take().is_none(), "one is uncommitted, one waits");
    cluster.tick(60);
    cluster.blocked_links.clear();
    cluster.tick(60);
    cluster.move_lead(1);
    assert!(matches!(second.take(), Some(Err(RegionError::NotLeader { .. }))));
    assert_eq!(cluster.stored(1, "b"), None);
}

#[test]
fn raw_and_transactional_families_of_the_same_name_are_separate() {
    let mut cluster = Cluster::led_by(1);
    let encoded = key(Family::Lock, "k", 0);
    let raw =
        RegionWrite::Put { cf: RawCf::Lock.into(), key: encoded.clone(), value: "raw".into() };
    let txn = RegionWrite::Put { cf: Family::Lock, key: encoded.clone(), value: "txn".into() };
    write(&mut cluster, Request::Mutate { mutations: vec![raw, txn], session: None });
    let get = |cf, key: &[u8]| cluster.nodes[0].engine.get(cf, key).unwrap();
    assert_eq!(get(Cf::Lock, &encoded).as_deref(), Some(&b"txn"[..]));
    let raw_key = Family::Raw(RawCf::Lock).engine_key(&encoded);
    assert_eq!(get(Cf::Raw, &raw_key).as_deref(), Some(&b"raw"[..]));
}
