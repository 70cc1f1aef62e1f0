//! A leader for tests of restored and lost records, which it commits to a map.

use std::collections::BTreeMap;

use proto::flotillapb::change_store_request::Change as StoreChange;
use proto::flotillapb::{ChangeStoreRequest, CheckpointReport, ConfigItem, ConfigRequest};
use proto::metapb;

use super::{Change, Config, Error, Key, Record, Scheduler, TimestampError};

pub(super) const NOW: u64 = 1_700_000_000_000;
pub(super) const HOUR_MS: u64 = 3_600_000;

pub(super) type Records = BTreeMap<Key, Record>;

pub(super) struct Leader {
    pub(super) core: Scheduler,
    pub(super) records: Records,
    pub(super) now_ms: u64,
}

impl Leader {
    /// The first leader after a start of all members. A new cluster gets the term as its id.
    pub(super) fn start(records: &Records, term: u64, now_ms: u64) -> Leader {
        Leader::start_with(Config::default(), records, term, now_ms)
    }

    pub(super) fn start_with(config: Config, records: &Records, term: u64, now_ms: u64) -> Leader {
        let loaded = records.values().cloned().collect();
        let (mut core, mut change) = Scheduler::open(config, loaded, term, now_ms).unwrap();
        core.begin_term(term, term, &mut change);
        let mut leader = Leader { core, records: records.clone(), now_ms };
        leader.decide(|_, _| Ok((change, ())));
        leader
    }

    /// Cluster 1, with the stores 1 to 3.
    pub(super) fn with_stores() -> Leader {
        let mut leader = Leader::start(&Records::new(), 1, NOW);
        leader.decide(|core, _| Ok(core.alloc_ids(9)));
        leader.merge(&CheckpointReport { store_id: 1, ..Default::default() });
        (1..=3).for_each(|id| leader.register(id, 100));
        leader
    }

    pub(super) fn decide<R>(
        &mut self,
        decide: impl FnOnce(&mut Scheduler, u64) -> Result<(Change, R), Error>,
    ) -> R {
        let (mut change, answer) = decide(&mut self.core, self.now_ms).unwrap();
        self.core.date(&mut change);
        self.records.retain(|key, _| change.removals.iter().all(|id| *key != Key::Region(*id)));
        self.records.extend(change.puts.iter().map(|record| (record.key(), record.clone())));
        self.core.apply(change, self.now_ms);
        answer
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.decide(|core, now_ms| Ok((core.maintain(now_ms)?, ())));
    }

    pub(super) fn register(&mut self, id: u64, incarnation: u64) {
        let store =
            metapb::Store { id, address: format!("s{id}:1"), incarnation, ..Default::default() };
        self.decide(|core, now_ms| Ok((core.put_store(store, now_ms)?, ())));
    }

    pub(super) fn change_store(&mut self, store_id: u64, change: StoreChange) {
        let request = ChangeStoreRequest { header: None, store_id, change: Some(change) };
        self.decide(|core, now_ms| core.change_store(request, now_ms));
    }

    pub(super) fn set_gc_life(&mut self, ms: u64) {
        let item =
            ConfigItem { name: "gc_life_ms".into(), value: ms.to_string(), ..Default::default() };
        self.decide(|core, _| core.configure(&ConfigRequest { header: None, set: vec![item] }));
    }

    /// The report of a store that has just got a checkpoint from this leader.
    pub(super) fn report(&self, store_id: u64) -> CheckpointReport {
        let cluster_id = self.core.cluster_id();
        let checkpoint = Some(self.core.checkpoint());
        CheckpointReport { cluster_id, store_id, checkpoint, ..Default::default() }
    }

    pub(super) fn merge(&mut self, report: &CheckpointReport) -> bool {
        self.decide(|core, now_ms| core.merge_checkpoint(report.clone(), now_ms))
    }

    /// The last of `count` new ids.
    pub(super) fn ids(&mut self, count: u64) -> u64 {
        self.decide(|core, _| Ok(core.alloc_ids(count))).end - 1
    }

    pub(super) fn timestamp(&mut self) -> Result<u64, TimestampError> {
        let mut allocated = self.core.timestamp(1, self.now_ms);
        if allocated == Err(TimestampError::WindowUsedUp) {
            self.pass(0);
            allocated = self.core.timestamp(1, self.now_ms);
        }
        Ok(allocated?.get())
    }
}
