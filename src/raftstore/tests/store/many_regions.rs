//! Many regions on one store share its log writes and its engine.

use std::sync::Arc;

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine};
use proto::ids::StoreId;
use proto::metapb;
use raftstore::command::WriteResult;
use raftstore::keys::{self, RawCf};
use raftstore::store::format;
use raftstore::{
    Applier, Config, Instant, MemFiles, RegionError, RequestHeader, Store, StoreMsg, StoreReady,
    WriteRequest,
};

use super::cluster::{CLUSTER, Slot};

const REGIONS: u64 = 20;

/// One store that leads all its regions: each has a single peer.
struct SingleStore {
    store: Store,
    applier: Applier,
    engine: Arc<MemEngine>,
    now: Instant,
    config: Config,
}

fn epoch() -> metapb::RegionEpoch {
    metapb::RegionEpoch { conf_ver: 1, version: 1 }
}

/// Region `id` of [1, REGIONS]; each holds the keys of one letter.
fn region(id: u64) -> metapb::Region {
    let boundary = |id: u64| Bytes::from(format!("{id:04}"));
    metapb::Region {
        id,
        start_key: if id == 1 { Bytes::new() } else { boundary(id) },
        end_key: if id == REGIONS { Bytes::new() } else { boundary(id + 1) },
        region_epoch: Some(epoch()),
        peers: vec![metapb::Peer { id: id + 1000, store_id: 1, ..Default::default() }],
    }
}

impl SingleStore {
    fn open(engine: Arc<MemEngine>) -> SingleStore {
        let config = Config::new(CLUSTER, StoreId::from(1));
        format(engine.as_ref(), CLUSTER, StoreId::from(1)).unwrap();
        let store = Store::open(config.clone(), engine.clone(), &MemFiles::new()).unwrap();
        let applier = Applier::new(engine.clone());
        SingleStore { store, applier, engine, now: Instant::ZERO, config }
    }

    fn ready(&mut self) -> StoreReady {
        self.store.ready(self.now)
    }

    /// Executes the store's output, and what follows from it.
    fn carry_out(&mut self, mut ready: StoreReady) {
        while !ready.is_empty() {
            if let Some(write) = ready.log_write {
                self.engine.write(&write.batch).unwrap();
                self.engine.sync().unwrap();
                self.store.handle(StoreMsg::Persisted { number: write.number }, self.now);
            }
            let applied = self.applier.handle(ready.apply).unwrap();
            applied.replies.into_iter().for_each(|(reply, outcome)| reply.send(outcome));
            self.store.handle(StoreMsg::Applied(applied.results), self.now);
            ready = self.ready();
        }
    }

    fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.now = self.now + self.config.tick();
            self.store.handle(StoreMsg::Tick, self.now);
            let ready = self.ready();
            self.carry_out(ready);
        }
    }

    fn bootstrap(&mut self, region: metapb::Region) -> Option<Result<(), RegionError>> {
        let (slot, reply) = Slot::new();
        self.store.handle(StoreMsg::Bootstrap { region, reply }, self.now);
        let ready = self.ready();
        self.carry_out(ready);
        slot.take()
    }

    fn put(&mut self, id: u64, key: &str) -> Slot<WriteResult> {
        let (slot, reply) = Slot::new();
        let request = super::cluster::put(key, key);
        let header = RequestHeader::new(id.into(), epoch());
        let msg = StoreMsg::Write(WriteRequest { header, request, reply });
        self.store.handle(msg, self.now);
        slot
    }
}

fn all_regions() -> SingleStore {
    let mut lone = SingleStore::open(Arc::default());
    for id in 1..=REGIONS {
        assert_eq!(lone.bootstrap(region(id)), Some(Ok(())));
    }
    lone.run(60);
    lone
}

#[test]
fn one_log_write_serves_all_regions() {
    let mut lone = all_regions();
    let slots: Vec<_> = (1..=REGIONS).map(|id| lone.put(id, &format!("{id:04}x"))).collect();
    let ready = lone.ready();
    let write = ready.log_write.as_ref().expect("there is something to write");
    let in_log = |op: &&engine::Op| matches!(op, engine::Op::Put { cf: Cf::Raft, .. });
    assert!(write.sync && write.batch.ops().iter().filter(in_log).count() as u64 >= REGIONS);
    lone.carry_out(ready);
    assert!(slots.iter().all(|slot| slot.take() == Some(Ok(WriteResult::Applied))));
    assert!(lone.ready().is_empty(), "at rest");
}

#[test]
fn a_key_of_another_region_is_refused() {
    let mut lone = all_regions();
    let slot = lone.put(3, "0004x");
    assert!(matches!(slot.take(), Some(Err(RegionError::KeyNotInRegion { .. }))));
}

#[test]
fn all_regions_exist_after_a_restart() {
    let mut lone = all_regions();
    for id in 1..=REGIONS {
        lone.put(id, &format!("{id:04}x"));
    }
    let ready = lone.ready();
    lone.carry_out(ready);
    let mut lone = SingleStore::open(Arc::new(lone.engine.crash(0)));
    lone.run(60);
    assert_eq!(lone.store.status().regions.len() as u64, REGIONS);
    for id in 1..=REGIONS {
        let key = format!("{id:04}x");
        let stored = lone.engine.get(Cf::Raw, &keys::raw(RawCf::Default, key.as_bytes()));
        assert_eq!(stored, Ok(Some(key.clone().into())), "its log was applied again");
        let slot = lone.put(id, &key);
        let ready = lone.ready();
        lone.carry_out(ready);
        assert_eq!(slot.take(), Some(Ok(WriteResult::Applied)));
    }
}

#[test]
fn a_region_is_created_once_and_never_over_another() {
    let mut lone = all_regions();
    assert_eq!(lone.bootstrap(region(7)), Some(Ok(())), "again changes nothing");
    let mut over = region(7);
    over.id = 99;
    assert!(matches!(lone.bootstrap(over), Some(Err(RegionError::RegionNotFound { .. }))));
    let mut elsewhere = region(7);
    elsewhere.id = 99;
    elsewhere.peers[0].store_id = 5;
    assert!(matches!(lone.bootstrap(elsewhere), Some(Err(RegionError::RegionNotFound { .. }))));
}
