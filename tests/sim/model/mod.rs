//! The model: the expected state of every region after each log entry, computed from the entries by
//! an implementation independent of the stores.
//!
//! [`ClusterModel::committed`] receives every entry that a store applies and executes it the first
//! time. The model is therefore as far as the fastest store, and the state of any store can be
//! compared with the model at the same index. Merged regions are kept, because slow stores still
//! apply their entries.
//!
//! The live regions always cover the key space without overlaps. An entry that would violate this
//! is reported as a failure. Only an unfinished recovery leaves gaps.
//!
//! Files: `region` (a region and its data), `versions` (committed versions of transactions),
//! `admin` (splits, merges and membership changes), `members` (peer lists).

mod admin;
mod members;
mod region;
#[cfg(test)]
mod tests;
mod versions;

use super::failure::Failure;
use bytes::Bytes;
use engine::{Cf, KeyRange, Op, WriteBatch};
use prost::Message;
use proto::{flotillapb, metapb};
use raft::{Entry, EntryKind};
use raftstore::keys::Key;
use raftstore::raw_value;
use std::collections::BTreeMap;
use std::rc::Rc;

pub use members::{is_joint, joint_after};
pub use region::{AppliedState, DataKey, RegionLife, RegionModel, contains, digest_of};
pub use versions::{Removal, Versions};

/// Applied index of a new region.
pub const FIRST_APPLIED: u64 = raftstore::INITIAL_INDEX.0;

/// Number of changes that took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub splits: u64,
    /// Regions created by splits.
    pub parts: u64,
    /// Prepared merges.
    pub prepared: u64,
    /// Committed merges.
    pub merges: u64,
    /// Merges rolled back.
    pub rollbacks: u64,
    /// Membership changes; a joint one counts twice.
    pub conf_changes: u64,
    /// Consistency checks started.
    pub hash_checks: u64,
}

impl Changes {
    pub fn merge_steps(&self) -> u64 {
        self.prepared + self.merges + self.rollbacks
    }
}

/// The expected state of all regions.
#[derive(Debug, Default)]
pub struct ClusterModel {
    regions: BTreeMap<u64, RegionModel>,
    /// The region of the scheduler's records, which is outside the stores' key space.
    scheduler_region: u64,
    versions: Versions,
    pub changes: Changes,
    /// The number of writes and recoveries that took effect.
    pub writes: u64,
    /// The removals of versions that nobody has taken yet.
    removals: Vec<Removal>,
}

impl ClusterModel {
    /// Creates a model of these empty regions.
    pub fn new(regions: &[metapb::Region], scheduler_region: &metapb::Region) -> ClusterModel {
        let all = regions.iter().chain([scheduler_region]);
        let models = all.map(|region| (region.id, RegionModel::new(region.clone(), FIRST_APPLIED)));
        ClusterModel {
            regions: models.collect(),
            scheduler_region: scheduler_region.id,
            ..ClusterModel::default()
        }
    }

    /// Adds initial data to a region.
    pub fn preload(&mut self, id: u64, batch: &WriteBatch) {
        let pairs = batch.ops().iter().filter_map(|op| match op {
            Op::Put { cf, key, value } => Some(((*cf, key.clone()), value.clone())),
            Op::Delete { .. } | Op::DeleteRange { .. } => None,
        });
        let model = self.model(id);
        model.fill(pairs.collect());
        model.record_state();
    }

    /// Adds a region that a recovery has created with these data and sessions, in place of those in
    /// `replaced`.
    pub fn recover(
        &mut self,
        region: metapb::Region,
        data: BTreeMap<DataKey, Bytes>,
        sessions: BTreeMap<u64, u64>,
        replaced: &[u64],
    ) -> Result<(), Failure> {
        self.writes += 1;
        self.removals.push(self.versions.delete_range(KeyRange::all(), Rc::new(region.clone())));
        for ((cf, key), value) in &data {
            if matches!(cf, Cf::Write | Cf::Default) {
                self.versions.add(*cf, key, value.clone())?;
            }
        }
        for id in replaced {
            self.model(*id).life = RegionLife::Replaced;
        }
        let mut model = RegionModel::new(region, FIRST_APPLIED);
        model.fill(data);
        model.sessions = sessions;
        model.record_state();
        self.regions.insert(model.region.id, model);
        Ok(())
    }

    /// A region, live or merged.
    pub fn region(&self, id: u64) -> Option<&RegionModel> {
        self.regions.get(&id)
    }

    fn models(&self) -> impl Iterator<Item = &RegionModel> {
        let is_active = |model: &&RegionModel| {
            model.life == RegionLife::Active && model.region.id != self.scheduler_region
        };
        self.regions.values().filter(is_active)
    }

    /// Live regions in key order.
    pub fn live_regions(&self) -> Vec<Rc<metapb::Region>> {
        let mut live_regions: Vec<_> = self.models().map(|model| model.region.clone()).collect();
        live_regions.sort_by(|a, b| a.start_key.cmp(&b.start_key));
        live_regions
    }

    /// The live region that contains `key`.
    pub fn region_of(&self, key: &[u8]) -> Option<Rc<metapb::Region>> {
        let mut live_regions = self.models().map(|model| &model.region);
        live_regions.find(|region| contains(region, key)).cloned()
    }

    /// All regions, live or merged.
    pub fn all(&self) -> impl Iterator<Item = (&u64, &RegionModel)> {
        self.regions.iter()
    }

    /// A store applies an entry.
    pub fn committed(&mut self, id: u64, entry: &Entry) -> Result<(), Failure> {
        let Some(model) = self.regions.get_mut(&id) else {
            let what = format!("a store applies an entry of region {id}, which does not exist");
            return Err(Failure::new("I8 regions come from splits", what));
        };
        let index = entry.index.0;
        if index <= model.applied {
            return Ok(());
        }
        if model.life == RegionLife::Replaced {
            let what = format!("region {id} commits index {index} after it was recovered");
            return Err(Failure::new("I8 a key belongs to one region", what));
        }
        if index != model.applied + 1 {
            let what = format!("region {id} applies index {index} before {}", model.applied + 1);
            return Err(Failure::new("I10 exactly once", what));
        }
        match entry.kind {
            EntryKind::Normal if entry.data.is_empty() => {}
            EntryKind::Normal => {
                let command = flotillapb::Command::decode(entry.data.clone());
                let command = command.map_err(|error| {
                    Failure::new(
                        "I10 exactly once",
                        format!("entry {index} of region {id}: {error}"),
                    )
                })?;
                self.execute(id, entry, command)?;
            }
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => self.change_peers(id, entry)?,
        }
        if let Some(model) = self.regions.get_mut(&id) {
            model.advance(index);
        }
        Ok(())
    }

    fn execute(
        &mut self,
        id: u64,
        entry: &Entry,
        command: flotillapb::Command,
    ) -> Result<(), Failure> {
        let epoch = metapb::RegionEpoch { conf_ver: command.conf_ver, version: command.version };
        match command.admin.and_then(|admin| admin.cmd) {
            None => {
                let mut records = versions::records(&command.requests);
                let stored = &self.regions[&id].data;
                records.retain(|record| !self.versions.is_rollback_after_gc(record, stored));
                let deleted = versions::deleted_ranges(&command.requests);
                if self.model(id).write(epoch, command.requests)? {
                    self.writes += 1;
                    let region = self.model(id);
                    let bounds = region.region.clone();
                    let data = &region.data;
                    versions::check_values(&records, data)?;
                    for range in deleted {
                        self.removals.push(self.versions.delete_range(range, bounds.clone()));
                    }
                    for (cf, key, value) in records {
                        self.versions.add(cf, &key, value)?;
                    }
                }
                Ok(())
            }
            Some(admin) => self.apply_admin(id, entry, epoch, admin),
        }
    }

    /// All versions committed by transactions.
    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    /// The removals of versions since the last call.
    pub fn take_removals(&mut self) -> Vec<Removal> {
        std::mem::take(&mut self.removals)
    }

    /// The raw values of all live regions by user key, for runs that use one column family.
    pub fn raw_values(&self) -> BTreeMap<Bytes, Bytes> {
        let mut values = BTreeMap::new();
        for model in self.models() {
            let rest = model.data.range((Cf::Raw, Bytes::new())..);
            for ((_, key), stored) in rest.take_while(|((cf, _), _)| *cf == Cf::Raw) {
                if let Ok(Key::Data(_, key)) = Key::decode(Cf::Raw, key)
                    && let Ok(raw) = raw_value::decode(stored.clone())
                {
                    values.insert(key, raw.value);
                }
            }
        }
        values
    }

    fn model(&mut self, id: u64) -> &mut RegionModel {
        self.regions.get_mut(&id).expect("looked up before")
    }

    /// The data of all live regions.
    pub fn data(&self) -> BTreeMap<DataKey, Bytes> {
        self.models().flat_map(|model| model.data.clone()).collect()
    }

    /// Checks that the live regions cover every key once.
    pub fn check_tiling(&self) -> Result<(), Failure> {
        let live_regions = self.live_regions();
        let mut expected = Bytes::new();
        for (at, region) in live_regions.iter().enumerate() {
            let last = at + 1 == live_regions.len();
            if region.start_key != expected || region.end_key.is_empty() != last {
                let what = format!("regions do not tile the key space: {live_regions:?}");
                return Err(Failure::new("I8 regions cover the key space", what));
            }
            expected = region.end_key.clone();
        }
        Ok(())
    }
}
