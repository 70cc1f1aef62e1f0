//! The core with its journal: bootstrap, restarts, and which data survive a crash.

use std::sync::Arc;

use engine::mem::MemEngine;
use engine::{Cf, Engine, KeyRange};

use super::*;

const NOW: u64 = 1_700_000_000_000;

/// A scheduler whose changes are committed before they are applied.
struct Fixture {
    engine: Arc<MemEngine>,
    core: Scheduler,
}

impl Fixture {
    fn open(engine: &Arc<MemEngine>, now_ms: u64) -> Self {
        let snapshot = engine.snapshot();
        let mut rows = snapshot.iter(Cf::Default, KeyRange::all());
        let mut records = Vec::new();
        let mut valid = rows.seek_to_first().unwrap();
        while valid {
            records.push(Record::decode(rows.key(), rows.value()).unwrap());
            valid = rows.next().unwrap();
        }
        let (core, change) = Scheduler::open(Config::default(), records, 77, now_ms).unwrap();
        let mut fixture = Self { engine: Arc::clone(engine), core };
        fixture.commit(change, now_ms);
        fixture
    }

    fn commit(&mut self, change: Change, now_ms: u64) {
        self.engine.write(&change.batch(Cf::Default)).unwrap();
        self.engine.sync().unwrap();
        self.core.apply(change, now_ms);
    }

    fn heartbeat(&mut self, meta: &metapb::Region) {
        let (change, _) = self.core.region_heartbeat(report(meta), NOW).unwrap();
        self.commit(change, NOW);
    }

    fn register(&mut self, id: u64) {
        let address = format!("127.0.0.1:{}", 20_160 + id);
        let store = metapb::Store { id, address, ..Default::default() };
        let change = self.core.put_store(store, NOW).unwrap();
        self.commit(change, NOW);
    }
}

fn report(meta: &metapb::Region) -> RegionInfo {
    RegionInfo { leader: Some(meta.peers[0]), meta: meta.clone(), ..Default::default() }
}

#[test]
fn the_first_regions_appear_with_the_last_of_the_stores_waited_for() {
    let mut fixture = Fixture::open(&Arc::new(MemEngine::new()), NOW);
    for id in [1, 2] {
        fixture.register(id);
        assert_eq!(fixture.core.initial_regions(id.into()), Ok(None));
        assert_eq!(fixture.core.region_by_key(b""), None);
    }
    assert_eq!(fixture.core.stores_awaited(), (2, 3));
    fixture.register(2); // again: still the same two stores
    assert!(!fixture.core.is_bootstrapped());
    fixture.register(3);
    assert!(fixture.core.is_bootstrapped());
    let regions = fixture.core.initial_regions(3.into()).unwrap().unwrap();
    assert_eq!(regions.len(), 2);
    assert_eq!(fixture.core.region_by_key(b"").unwrap().meta, regions[0]);
    assert_eq!(fixture.core.region_by_key(&sentinel()).unwrap().meta, regions[1]);
    assert_eq!(fixture.core.scan_regions(b"", b"", 9).len(), 2);

    // A store that registers later learns that the first regions are planned and that it has none
    // of them.
    fixture.register(4);
    assert_eq!(fixture.core.initial_regions(4.into()), Ok(Some(vec![])));
    assert_eq!(fixture.core.initial_regions(5.into()), Err(Error::StoreUnknown(5.into())));
    assert_eq!(fixture.core.initial_regions(1.into()).unwrap().unwrap(), regions);
}

#[test]
fn an_uncommitted_plan_has_no_effect() {
    let engine = Arc::new(MemEngine::new());
    let mut fixture = Fixture::open(&engine, NOW);
    fixture.register(1);
    fixture.register(2);
    let store = metapb::Store { id: 3, address: "c:1".into(), ..Default::default() };
    let change = fixture.core.put_store(store, NOW).unwrap();
    assert!(change.puts.iter().any(|record| matches!(record, Record::Plan(_))));
    assert!(!fixture.core.is_bootstrapped(), "decided, not durable");
    assert!(fixture.core.region_by_key(b"").is_none());
    drop(change);
    assert!(!Fixture::open(&engine, NOW).core.is_bootstrapped());
}

#[test]
fn a_restart_keeps_cluster_stores_plan_regions_and_safe_point() {
    let engine = Arc::new(MemEngine::new());
    let mut fixture = Fixture::open(&engine, NOW);
    (1..=3).for_each(|id| fixture.register(id));
    let mut left = fixture.core.region_by_key(b"").unwrap().meta.clone();
    let middle = proto::codec::encode(b"m");
    let mut right = metapb::Region { id: 900, start_key: middle.clone(), ..left.clone() };
    left.end_key = middle;
    for half in [&mut left, &mut right] {
        half.region_epoch = Some(metapb::RegionEpoch { conf_ver: 1, version: 2 });
    }
    let half_known = fixture.core.region_heartbeat(report(&left), NOW).unwrap().0;
    assert!(half_known.is_empty(), "not written before both halves are known");
    assert!(fixture.core.knows_region(&left));
    let whole = fixture.core.region_heartbeat(report(&right), NOW).unwrap().0;
    let regions = whole.puts.iter().filter(|record| matches!(record, Record::Region(_)));
    assert_eq!(regions.count(), 2, "both at once");
    fixture.commit(whole, NOW);
    for half in [&left, &right] {
        assert!(
            fixture.core.region_heartbeat(report(half), NOW).unwrap().0.is_empty(),
            "nothing new"
        );
    }
    fixture.core.timestamp(1, NOW).unwrap();
    let (change, reached) = fixture.core.update_safe_point(5, NOW).unwrap();
    fixture.commit(change, NOW);
    assert_eq!(reached, 5);

    let after = Fixture::open(&engine, NOW + 1).core;
    assert_eq!(after.cluster_id(), 77);
    assert_eq!(after.stores().count(), 3);
    assert_eq!(after.initial_regions(1.into()), fixture.core.initial_regions(1.into()));
    assert_eq!(after.safe_point(), 5);
    let metas = |core: &Scheduler| -> Vec<_> {
        core.scan_regions(b"", b"", 9).into_iter().map(|info| info.meta.clone()).collect()
    };
    assert_eq!(metas(&after), metas(&fixture.core));
    assert_eq!(metas(&after).len(), 3);
}

#[test]
fn a_crash_between_the_reports_of_two_halves_leaves_no_hole() {
    let engine = Arc::new(MemEngine::new());
    let mut fixture = Fixture::open(&engine, NOW);
    (1..=3).for_each(|id| fixture.register(id));
    let old = fixture.core.region_by_key(b"").unwrap().meta.clone();
    let right = metapb::Region {
        id: 900,
        start_key: proto::codec::encode(b"m"),
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 2 }),
        ..old.clone()
    };
    fixture.heartbeat(&right);
    assert_eq!(fixture.core.region_by_key(b"").unwrap().meta.end_key, right.start_key);
    let after = Fixture::open(&Arc::new(engine.crash(0)), NOW).core;
    assert_eq!(after.region_by_key(b"").unwrap().meta, old);
    assert_eq!(after.region_by_key(&right.start_key).unwrap().meta, old);
}

#[test]
fn ids_and_timestamps_are_never_repeated_by_a_crash_that_loses_what_was_not_synced() {
    let mut engine = Arc::new(MemEngine::new());
    let mut last_id = 0;
    let mut last_timestamp = 0;
    for life in 0..20u64 {
        // Every second time the clock is an hour behind.
        let now_ms = NOW - (life % 2) * 3_600_000;
        let mut fixture = Fixture::open(&engine, now_ms);
        for step in 0..300 {
            let ids = match fixture.core.try_alloc_ids(7) {
                Some(ids) => ids,
                None => {
                    let (change, ids) = fixture.core.alloc_ids(7);
                    fixture.commit(change, now_ms);
                    ids
                }
            };
            assert!(ids.start > last_id, "{ids:?} after {last_id}");
            last_id = ids.end - 1;
            let largest = match fixture.core.timestamp(3, now_ms + step * 50) {
                Err(TimestampError::WindowUsedUp) => {
                    let change = fixture.core.extend_timestamps(now_ms + step * 50).unwrap();
                    fixture.commit(change, now_ms);
                    fixture.core.timestamp(3, now_ms + step * 50).unwrap()
                }
                other => other.unwrap(),
            };
            assert!(largest.get() - 2 > last_timestamp);
            last_timestamp = largest.get();
        }
        // This change is written but not synced: the crash may keep or lose it, and no client has
        // the ids.
        let (change, _) = fixture.core.alloc_ids(ID_WINDOW * 2);
        engine.write(&change.batch(Cf::Default)).unwrap();
        engine = Arc::new(engine.crash((life % 3) as usize));
    }
}

#[test]
fn a_scheduler_restored_from_a_backup_repeats_no_id_in_use() {
    let engine = Arc::new(MemEngine::new());
    let mut fixture = Fixture::open(&engine, NOW);
    (1..=3).for_each(|id| fixture.register(id));
    let backup = Arc::new(engine.clone_durable());
    let (change, since) = fixture.core.alloc_ids(3 * ID_WINDOW);
    fixture.commit(change, NOW);

    let mut restored = Fixture::open(&backup, NOW);
    let mut meta = restored.core.region_by_key(b"").unwrap().meta.clone();
    meta.peers[0].id = since.end - 1;
    meta.region_epoch = Some(metapb::RegionEpoch { conf_ver: 3, version: 1 });
    restored.heartbeat(&meta);
    let (_, fresh) = restored.core.alloc_ids(1);
    assert!(fresh.start >= since.end, "{fresh:?} after {since:?}");
}

#[test]
fn a_split_reported_at_once_shows_both_halves_and_late_reports_do_no_harm() {
    let mut fixture = Fixture::open(&Arc::new(MemEngine::new()), NOW);
    (1..=3).for_each(|id| fixture.register(id));
    let old = fixture.core.region_by_key(b"").unwrap().meta.clone();
    fixture.heartbeat(&old);
    let (change, ids) = fixture.core.ask_split(&old, 1).unwrap();
    fixture.commit(change, NOW);
    assert_eq!(ids[0].new_peer_ids.len(), 3);
    let middle = proto::codec::encode(b"m");
    let epoch = Some(metapb::RegionEpoch { conf_ver: 1, version: 2 });
    let left = metapb::Region { end_key: middle.clone(), region_epoch: epoch, ..old.clone() };
    let right = metapb::Region {
        id: ids[0].new_region_id,
        start_key: middle,
        region_epoch: epoch,
        ..old.clone()
    };
    let change = fixture.core.report_split(vec![right.clone(), left.clone()]).unwrap();
    fixture.commit(change, NOW);
    assert_eq!(fixture.core.region_by_key(b"").unwrap().meta, left);
    let part = fixture.core.region_by_id(right.id.into()).unwrap();
    assert_eq!(part.meta, right);
    assert_eq!(part.leader, report(&right).leader, "until it says so itself");
    assert!(fixture.core.region_by_key(b"").unwrap().pending_peers.is_empty());
    let stale = fixture.core.region_heartbeat(report(&old), NOW).unwrap_err();
    assert!(matches!(stale, Error::RegionStale { .. }));
    let error = fixture.core.ask_split(&old, 0).unwrap_err();
    assert!(matches!(error, Error::Invalid { field: "split_count", .. }), "{error}");
}

/// A reported split can show a learner before any heartbeat does; only a heartbeat tells whether it
/// has the data.
#[test]
fn a_new_peer_in_a_reported_split_is_pending() {
    let mut fixture = Fixture::open(&Arc::new(MemEngine::new()), NOW);
    (1..=4).for_each(|id| fixture.register(id));
    let mut meta = fixture.core.region_by_key(b"").unwrap().meta.clone();
    fixture.heartbeat(&meta);
    let learner = metapb::Peer {
        id: 900,
        store_id: 4,
        role: metapb::PeerRole::Learner.into(),
        ..Default::default()
    };
    meta.peers.push(learner);
    meta.region_epoch = Some(metapb::RegionEpoch { conf_ver: 2, version: 2 });
    let change = fixture.core.report_split(vec![meta.clone()]).unwrap();
    fixture.commit(change, NOW);
    let pending =
        |fixture: &Fixture| fixture.core.region_by_key(b"").unwrap().pending_peers.clone();
    assert_eq!(pending(&fixture), vec![learner]);
    fixture.heartbeat(&meta);
    assert_eq!(pending(&fixture), vec![], "its leader says that it has the data");
}

#[test]
fn heartbeats_with_an_unknown_leader_or_store_are_refused() {
    let mut fixture = Fixture::open(&Arc::new(MemEngine::new()), NOW);
    (1..=3).for_each(|id| fixture.register(id));
    let meta = fixture.core.region_by_key(b"").unwrap().meta.clone();
    let leaderless = RegionInfo { leader: None, ..report(&meta) };
    let error = fixture.core.region_heartbeat(leaderless, NOW).unwrap_err();
    assert!(error.to_string().contains("leader: must be set"), "{error}");
    let mut non_member = report(&meta);
    non_member.leader = Some(metapb::Peer { id: 999, store_id: 1, ..Default::default() });
    let error = fixture.core.region_heartbeat(non_member, NOW).unwrap_err();
    assert!(error.to_string().contains("peer 999 is not a peer"), "{error}");
    let mut unknown_store = report(&meta);
    unknown_store.leader = Some(metapb::Peer { store_id: 9, ..meta.peers[0] });
    let refused = fixture.core.region_heartbeat(unknown_store, NOW);
    assert_eq!(refused.unwrap_err(), Error::StoreUnknown(9.into()));
}

#[test]
fn records_of_another_format_are_refused() {
    let open =
        |records| Scheduler::open(Config::default(), records, 1, NOW).unwrap_err().to_string();
    assert!(open(vec![Record::ClusterId(1)]).contains("which format"));
    assert!(open(vec![Record::Format(4), Record::ClusterId(1)]).contains("its format is 4"));
    assert!(open(vec![Record::Format(1)]).contains("no cluster id"));
    let config = Config { initial_stores: 1, replicas: 3, ..Config::default() };
    let error = Scheduler::open(config, vec![], 1, NOW).unwrap_err().to_string();
    assert_eq!(error, "configuration: replicas: 3 is not between 1 and 1");
}
