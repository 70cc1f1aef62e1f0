//! Checks the regions that a recovery creates, and adds them to the model.
//!
//! A recovery may lose committed entries and apply uncommitted ones, so the model cannot predict
//! its result. Instead, the only writes from before the loss on set *counters* to growing numbers.
//! Then:
//! 1. A new region has each key that a surviving peer had in its range, and no counter is lower.
//! 2. Every other key that it has is unchanged.
//! 3. It has an unused id, and takes no key from a region that has kept its majority.

use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::invariants::disks::{is_tombstone, overlap, region_states};
use crate::layout::{store_id, store_index};
use crate::model::{DataKey, contains};
use crate::time::Nanos;
use bytes::Bytes;
use engine::{Cf, Engine};
use prost::Message;
use proto::flotillapb::{RecoveryPlan, SessionRecord};
use proto::metapb::Region;
use proto::quorum::has_majority;
use raftstore::Reply;
use raftstore::command::{RegionWrite, Request};
use raftstore::keys::{self, Family, Key, RawCf};
use raftstore::msg::{StoreMsg, WriteRequest};
use std::collections::BTreeMap;

/// The counter of a region is its start key in this family, which the clients do not use.
const COUNTERS: RawCf = RawCf::Write;

type Data = BTreeMap<DataKey, Bytes>;

#[derive(Default)]
pub(crate) struct NewRegions {
    /// When the counters are written next; `None` while they are not written.
    next_write: Option<Nanos>,
    /// The data before the first counter was written.
    initial: Data,
    /// The highest value of each key on the surviving stores, before any has executed a plan.
    surviving: Option<Data>,
}

impl NewRegions {
    /// Begins to write counters. All replicas must be up to date, and the clients idle.
    pub(crate) fn begin_writes(&mut self, cluster: &Cluster) {
        self.initial = cluster.model.data();
        self.next_write = Some(cluster.now());
    }

    /// Proposes the current time as the counter of each region that has a leader.
    pub(crate) fn write_if_due(&mut self, cluster: &mut Cluster) {
        let now = cluster.now();
        if self.next_write.is_none_or(|due| now < due) {
            return;
        }
        self.next_write = Some(now + cluster.config.election_timeout());
        for region in cluster.regions() {
            let leader = cluster.leader_of(region.id);
            let Some(leader) = leader.filter(|at| !cluster.processes[*at].paused) else { continue };
            let put = RegionWrite::Put {
                cf: Family::Raw(COUNTERS),
                key: region.start_key.clone(),
                value: counter_value(now),
            };
            let request = Request::Mutate { mutations: vec![put], session: None };
            let write =
                WriteRequest { header: cluster.header(&region), request, reply: Reply::ignored() };
            cluster.handle_msg(leader, StoreMsg::Write(write));
        }
    }

    /// Must be called before a store executes a plan. Only the first call has an effect.
    pub(crate) fn note_surviving_data(&mut self, cluster: &Cluster) {
        self.surviving.get_or_insert_with(|| highest_values(cluster));
    }

    /// Must be called when a store has executed a plan, before it starts again.
    pub(crate) fn check_and_adopt(
        &self,
        cluster: &mut Cluster,
        store: usize,
        plan: &RecoveryPlan,
    ) -> Result<(), Failure> {
        adopt(cluster, store, plan, |region, data| self.check_data(region, data))
    }

    fn check_data(&self, region: &Region, data: &Data) -> Result<(), Failure> {
        let differs = |key: &DataKey, expected: Option<&Bytes>| {
            let found = data.get(key);
            let what = format!("region {} has {found:?} for {key:?}, not {expected:?}", region.id);
            Err(Failure::new("a recovery keeps what has survived", what))
        };
        for (key, value) in self.surviving.iter().flatten() {
            if contains(region, keys::position(key.0, &key.1)) && data.get(key) < Some(value) {
                return differs(key, Some(value));
            }
        }
        let counters = keys::raw_range(COUNTERS, b"", b"");
        for (key, value) in data {
            if !counters.contains(&key.1) && self.initial.get(key) != Some(value) {
                return differs(key, self.initial.get(key));
            }
        }
        Ok(())
    }
}

/// Adds the regions that a store has created for a plan to the model.
pub(crate) fn adopt(
    cluster: &mut Cluster,
    store: usize,
    plan: &RecoveryPlan,
    check_data: impl Fn(&Region, &Data) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let engine = cluster.processes[store].engine();
    let mut states = region_states(&*engine);
    for range in plan.ranges.iter().filter(|range| range.store_id == store_id(store).get()) {
        let id = range.created.unwrap_or_default().region_id;
        let region = states.remove(&id).and_then(|state| state.region);
        let Some(region) = region.filter(|_| cluster.model.region(id).is_none()) else {
            let what = format!("the new region {id} is missing, or its id was in use");
            return Err(Failure::new("I13 ids are unique", what));
        };
        let data = read(&*engine, &region);
        check_data(&region, &data)?;
        let replaced = replaced_by(cluster, &region)?;
        cluster.model.recover(region, data, read_sessions(&*engine, id), &replaced)?;
    }
    Ok(())
}

/// Whether every region has committed a counter that was proposed at `since` or later.
pub(crate) fn all_have_written(cluster: &Cluster, since: Nanos) -> bool {
    let data = cluster.model.data();
    cluster.regions().iter().all(|region| {
        let key = keys::raw(COUNTERS, &region.start_key);
        data.get(&(Cf::Raw, key)) >= Some(&counter_value(since))
    })
}

/// Later values are greater as bytes.
fn counter_value(time: Nanos) -> Bytes {
    format!("{:020}", time.0).into()
}

/// The ids of the regions from which a new one takes keys.
fn replaced_by(cluster: &Cluster, new: &Region) -> Result<Vec<u64>, Failure> {
    let mut replaced = Vec::new();
    for old in cluster.regions().iter().filter(|old| overlap(old, new)) {
        let has_quorum = has_majority(old, |peer| {
            let states = region_states(&*cluster.processes[store_index(peer.store_id)].engine);
            states.get(&old.id).is_some_and(|state| state.region.as_ref() == Some(&**old))
        });
        // A region that is frozen for a merge depends on its target, too.
        let is_frozen = cluster.model.region(old.id).is_some_and(|model| model.merging.is_some());
        if has_quorum && !is_frozen && !cluster.has_pending_change(old) {
            let what = format!("{new:?} takes keys of {old:?}");
            return Err(Failure::new("a region with a majority is not recovered", what));
        }
        replaced.push(old.id);
    }
    Ok(replaced)
}

fn highest_values(cluster: &Cluster) -> Data {
    let mut highest = Data::new();
    for process in &cluster.processes[..cluster.store_count] {
        let peers = region_states(&*process.engine).into_values();
        let regions = peers.filter(|state| !is_tombstone(state)).filter_map(|state| state.region);
        for region in regions.filter(|region| !region.peers.is_empty()) {
            for (key, value) in read(&*process.engine, &region) {
                if highest.get(&key) < Some(&value) {
                    highest.insert(key, value);
                }
            }
        }
    }
    highest
}

fn read(engine: &dyn Engine, region: &Region) -> Data {
    let snapshot = engine.snapshot();
    let mut data = Data::new();
    for (cf, range) in keys::data_ranges(region) {
        let mut iter = snapshot.iter(cf, range);
        let mut more = iter.seek_to_first().unwrap_or(false);
        while more {
            let key = Bytes::copy_from_slice(iter.key());
            data.insert((cf, key), Bytes::copy_from_slice(iter.value()));
            more = iter.next().unwrap_or(false);
        }
    }
    data
}

/// The last sequence number of each client whose session a new region has from its survivor.
fn read_sessions(engine: &dyn Engine, region: u64) -> BTreeMap<u64, u64> {
    let snapshot = engine.snapshot();
    let mut sessions = BTreeMap::new();
    let mut iter = snapshot.iter(Cf::Raft, keys::session_range(region.into()));
    let mut more = iter.seek_to_first().unwrap_or(false);
    while more {
        let Ok(Key::Session(_, client)) = Key::decode(Cf::Raft, iter.key()) else {
            panic!("the range of sessions has another key");
        };
        let record = SessionRecord::decode(iter.value()).expect("a stored session is valid");
        sessions.insert(client.0, record.sequence);
        more = iter.next().unwrap_or(false);
    }
    sessions
}
