//! A simulated cluster that executes the scheduler's instructions: peers catch up after a few steps
//! and leader transfers succeed at once. It panics on instructions that a real store could not
//! execute, so the tests check the instructions as well as the resulting placement.

mod changing_load;
mod convergence;
mod directories;
mod garbage;
mod instructions;
mod many_regions;
mod merging;
mod operators;
mod refusals;
mod repair;
mod stability;
mod store_reports;
mod store_states;
mod stuck_work;
mod work;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::flotillapb::add_operator_request::Wish as OperatorRequest;
use proto::flotillapb::change_store_request::{Change as StoreChange, Drain};
use proto::flotillapb::{self, OperatorState, add_operator_request as add};
use proto::metapb::{self, PeerRole};
use proto::{codec, pdpb};

use self::workload::Workload;
use super::{Config, FORMAT, Record, RegionInfo, Scheduler};

const START_MS: u64 = 1_700_000_000_000;
const STEP_MS: u64 = 100;

/// A reproducible pseudo-random generator.
pub(super) struct SeededRng(u64);

impl SeededRng {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % end
    }
}

#[derive(Clone, Debug, Default)]
struct ModelRegion {
    meta: metapb::Region,
    /// Peer id of the leader; 0 while there is none.
    leader: u64,
    term: u64,
    /// Peers without the data, with the number of steps until they have it.
    pending: BTreeMap<u64, u64>,
    bytes: u64,
    /// Overwritten bytes, which the leader takes for growth.
    overwritten: u64,
    /// Until this step the leader has not measured the region.
    measured_step: u64,
    /// Neither heartbeats nor instructions get through, although the stores are alive.
    cut_off: bool,
    /// The leader reports, but neither executes instructions nor splits.
    is_stuck: bool,
    flow: u64,
    /// The keys that are read in a second.
    read_keys: u64,
    /// The step from which on the next measurement of the work is due.
    work_step: u64,
}

/// The simulated cluster and its scheduler.
pub(super) struct Model {
    pub(super) core: Scheduler,
    now_ms: u64,
    alive: BTreeSet<u64>,
    regions: BTreeMap<u64, ModelRegion>,
    next_id: u64,
    steps: u64,
    /// Number of steps until a new peer has caught up.
    catch_up_steps: u64,
    /// Stores freeze a merge source but never merge it.
    rolls_merges_back: bool,
    /// Number of steps until a new leader or a merged region knows its size.
    measure_steps: u64,
    /// For stores that report a disk: its size, and the bytes of other files on it.
    disks: BTreeMap<u64, (u64, u64)>,
    /// `None`: the stores do not split, and report like those of earlier versions.
    split_limits: Option<pdpb::SplitLimits>,
    workload: Workload,
    /// Number of instructions executed and of splits by stores.
    changes: u64,
    /// The step in which the last instruction was executed.
    instruction_step: u64,
}

impl Model {
    pub(super) fn new(stores: u64) -> Self {
        let config = Config { max_store_down_ms: 30_000, ..Config::default() };
        let (core, change) = Scheduler::open(config, vec![], 7, START_MS).unwrap();
        let mut model = Self {
            core,
            now_ms: START_MS,
            alive: BTreeSet::new(),
            regions: BTreeMap::new(),
            next_id: 1_000_000,
            steps: 0,
            catch_up_steps: 2,
            rolls_merges_back: false,
            measure_steps: 0,
            disks: BTreeMap::new(),
            split_limits: None,
            workload: Workload::default(),
            changes: 0,
            instruction_step: 0,
        };
        model.core.apply(change, START_MS);
        (1..=stores).for_each(|id| model.add_store(id, &[]));
        model
    }

    /// A balanced cluster whose regions of 20 MiB began with this placement.
    fn balanced(stores: u64, placement: &[Vec<u64>]) -> Self {
        let mut model = Self::new(stores);
        model.create_regions(placement, 20 << 20);
        model.run_until_idle(200);
        model
    }

    fn add_store(&mut self, id: u64, labels: &[(&str, &str)]) {
        self.add_store_at(id, &format!("store-{id}:1"), labels);
    }

    fn add_store_at(&mut self, id: u64, address: &str, labels: &[(&str, &str)]) {
        let label = |&(key, value): &(&str, &str)| metapb::StoreLabel {
            key: key.into(),
            value: value.into(),
        };
        let store = metapb::Store {
            id,
            address: address.to_owned(),
            labels: labels.iter().map(label).collect(),
            ..Default::default()
        };
        // Registered directly, so that no first regions are planned.
        let mut change = crate::core::Change::default();
        for record in self.core.stores.register(store, self.now_ms, 1).unwrap() {
            change.put(Record::Store(record));
        }
        self.core.apply(change, self.now_ms);
        self.alive.insert(id);
    }

    fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Creates adjacent regions, each with peers on the given stores; the first peer leads.
    fn create_regions(&mut self, placement: &[Vec<u64>], bytes: u64) {
        let bound = |at: usize| match at {
            0 => Bytes::new(),
            at if at == placement.len() => Bytes::new(),
            at => codec::encode(format!("{at:06}").as_bytes()),
        };
        for (at, stores) in placement.iter().enumerate() {
            let peers: Vec<_> = stores
                .iter()
                .map(|&store_id| metapb::Peer { id: self.id(), store_id, ..Default::default() })
                .collect();
            let meta = metapb::Region {
                id: at as u64 + 1,
                start_key: bound(at),
                end_key: bound(at + 1),
                region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }),
                peers,
            };
            let leader = meta.peers[0].id;
            let region = ModelRegion { leader, term: 5, bytes, meta, ..ModelRegion::default() };
            self.regions.insert(region.meta.id, region);
        }
    }

    fn is_alive(&self, peer: &metapb::Peer) -> bool {
        self.alive.contains(&peer.store_id)
    }

    /// Replaces leaders on dead stores; a region without a live majority has no leader.
    fn elect(&mut self) {
        let alive = self.alive.clone();
        for region in self.regions.values_mut() {
            let lives = |peer: &metapb::Peer| alive.contains(&peer.store_id);
            if region.leader != 0 && region.meta.peers.iter().all(lives) {
                continue;
            }
            let voters: Vec<_> =
                region.meta.peers.iter().filter(|peer| peer.role() != PeerRole::Learner).collect();
            let living = voters.iter().filter(|peer| lives(peer)).count();
            let leads = region.meta.peers.iter().find(|peer| peer.id == region.leader);
            if leads.is_some_and(lives) && living * 2 > voters.len() {
                continue;
            }
            let candidate = voters
                .iter()
                .find(|peer| lives(peer) && !region.pending.contains_key(&peer.id))
                .filter(|_| living * 2 > voters.len());
            region.leader = candidate.map_or(0, |peer| peer.id);
            region.term += 1;
        }
    }

    fn report(&self, region: &ModelRegion) -> Option<RegionInfo> {
        let leader = region.meta.peers.iter().find(|peer| peer.id == region.leader)?;
        let down = region.meta.peers.iter().filter(|peer| !self.is_alive(peer));
        let down = down.map(|peer| pdpb::PeerStats { peer: Some(*peer), down_seconds: 1 });
        let pending =
            region.meta.peers.iter().filter(|peer| region.pending.contains_key(&peer.id)).copied();
        let size_unknown = self.steps < region.measured_step;
        let measured = if size_unknown { 0 } else { region.bytes };
        let request = pdpb::RegionHeartbeatRequest {
            region: Some(region.meta.clone()),
            leader: Some(*leader),
            term: region.term,
            down_peers: down.collect(),
            pending_peers: pending.collect(),
            approximate_size: measured + region.overwritten,
            unmeasured_size: region.overwritten,
            size_unknown,
            approximate_keys: measured / 100,
            bytes_written: region.flow,
            keys_read: region.read_keys,
            interval: Some(pdpb::TimeInterval { start_timestamp: 1, end_timestamp: 2 }),
            ..Default::default()
        };
        (!region.cut_off).then(|| request.into())
    }

    fn heartbeat(&mut self, region: u64) {
        let Some(region) = self.regions.get(&region) else { return };
        let Some(report) = self.report(region) else { return };
        let work = self.measure_work(report.meta.id);
        let report = report.with_work(work);
        let known = self.core.knows_region(&report.meta);
        let (change, instruction) = self.core.region_heartbeat(report, self.now_ms).unwrap();
        assert!(!known || change.is_empty(), "what is known as it stands changes nothing");
        self.core.apply(change, self.now_ms);
        if let Some(instruction) = instruction {
            self.execute(instruction);
        }
    }

    /// Advances the time by 100 ms.
    fn step(&mut self) {
        self.now_ms += STEP_MS;
        self.steps += 1;
        let change = self.core.maintain(self.now_ms).unwrap();
        self.core.apply(change, self.now_ms);
        self.elect();
        for region in self.regions.values_mut() {
            region.pending.retain(|_, left| {
                *left = left.saturating_sub(1);
                *left > 0
            });
        }
        if self.steps.is_multiple_of(5) {
            for &store_id in &self.alive.clone() {
                let stats = self.store_stats(store_id);
                // A tombstone's heartbeat is refused.
                let _ = self.core.store_heartbeat(stats, self.now_ms);
            }
        }
        let turn = |region: &u64| (region + self.steps).is_multiple_of(10);
        let regions: Vec<u64> = self.regions.keys().copied().filter(turn).collect();
        for region in regions {
            self.split_if_too_large(region);
            self.heartbeat(region);
        }
        let (change, instruction) = self.core.tick(self.now_ms);
        self.core.apply(change, self.now_ms);
        for instruction in instruction {
            self.execute(instruction);
        }
    }

    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 1000 / STEP_MS {
            self.step();
        }
    }

    /// Runs until no operator has run for 20 seconds; returns the seconds before that.
    pub(super) fn run_until_idle(&mut self, seconds_max: u64) -> u64 {
        let mut quiet = 0;
        for second in 0..seconds_max {
            let before = self.changes;
            self.run(1);
            let stuck = self.core.stuck_work(self.now_ms);
            assert!(stuck.iter().all(|work| work.age_ms < 30_000), "a false alarm: {stuck:?}");
            let idle = self.core.schedule.operators.running().next().is_none();
            quiet = if idle && self.changes == before { quiet + 1 } else { 0 };
            if quiet == 20 {
                return second + 1 - quiet;
            }
        }
        let running: Vec<_> = self.core.schedule.operators.list_running(9, self.now_ms);
        panic!("still busy after {seconds_max} s: {running:#?}");
    }

    /// The numbers of leaders and peers on each live store.
    fn counts(&self) -> BTreeMap<u64, (u64, u64)> {
        let mut counts: BTreeMap<u64, (u64, u64)> =
            self.alive.iter().map(|&store| (store, (0, 0))).collect();
        for region in self.regions.values() {
            for peer in &region.meta.peers {
                let Some(count) = counts.get_mut(&peer.store_id) else { continue };
                count.0 += u64::from(peer.id == region.leader);
                count.1 += 1;
            }
        }
        counts
    }

    fn operator_count(&self) -> usize {
        self.core.schedule.operators.ended().count()
            + self.core.schedule.operators.running().count()
    }

    fn set(&mut self, name: &str, value: &str) {
        let item =
            flotillapb::ConfigItem { name: name.into(), value: value.into(), ..Default::default() };
        let request = flotillapb::ConfigRequest { set: vec![item], ..Default::default() };
        let (change, _) = self.core.configure(&request).unwrap();
        self.core.apply(change, self.now_ms);
    }

    fn pause(&mut self, balancer: &str) {
        let request = flotillapb::BalanceRequest {
            action: 1,
            balancer: balancer.into(),
            ..Default::default()
        };
        let (change, _) = self.core.balance(&request, self.now_ms).unwrap();
        self.core.apply(change, self.now_ms);
    }

    /// The records of the scheduler's journal.
    fn backup(&mut self) -> Vec<Record> {
        let window = Record::IdWindow(self.core.try_alloc_ids(1).unwrap().end);
        let settings = Record::Settings(self.core.settings.record(&self.core.config));
        let mut records = vec![Record::Format(FORMAT), Record::ClusterId(7), window, settings];
        records.extend(self.core.stores().map(|store| Record::Store(store.meta.clone())));
        records.extend(self.regions.values().map(|region| Record::Region(region.meta.clone())));
        records
    }

    fn restore(&mut self, records: Vec<Record>) {
        let config = self.core.config.clone();
        let (core, change) = Scheduler::open(config, records, 7, self.now_ms).unwrap();
        self.core = core;
        self.core.apply(change, self.now_ms);
    }

    fn region_views(&self) -> Vec<flotillapb::RegionView> {
        self.core.list_regions(&Default::default(), self.now_ms).unwrap().regions
    }

    fn change_store(&mut self, id: u64, change: StoreChange) {
        let request = flotillapb::ChangeStoreRequest {
            store_id: id,
            change: Some(change),
            ..Default::default()
        };
        let (change, _) = self.core.change_store(request, self.now_ms).unwrap();
        self.core.apply(change, self.now_ms);
    }

    fn drain(&mut self, id: u64) {
        self.change_store(id, StoreChange::Drain(Drain { cancel: false }));
    }

    /// Registers a store as its process does, and lets it run.
    fn put_store(&mut self, store: metapb::Store) {
        self.alive.insert(store.id);
        let change = self.core.put_store(store, self.now_ms).unwrap();
        self.core.apply(change, self.now_ms);
    }

    /// Returns the first operator of a request, or the text of its refusal.
    fn add_operator(&mut self, request: OperatorRequest) -> Result<flotillapb::Operator, String> {
        let is_scatter = matches!(request, OperatorRequest::Scatter(_));
        let request = flotillapb::AddOperatorRequest { header: None, wish: Some(request) };
        let (change, response) =
            self.core.add_operator(request, self.now_ms).map_err(|error| error.to_string())?;
        assert!(is_scatter || change.is_empty(), "operators are not persisted");
        Ok(response.operators.into_iter().next().unwrap_or_default())
    }

    /// The state and the reason of an operator that has ended.
    fn ended(&self, id: u64) -> (OperatorState, String) {
        let found = self.finished_operators().into_iter().find(|ended| ended.operator_id == id);
        let found = found.expect("it ended");
        (found.state(), found.reason)
    }

    fn store_view(&self, id: u64) -> flotillapb::StoreView {
        let request = flotillapb::ListStoresRequest { store_id: id, ..Default::default() };
        self.core.list_stores(&request, self.now_ms).unwrap().stores.remove(0)
    }

    fn finished_operators(&self) -> Vec<flotillapb::Operator> {
        self.core.schedule.operators.list_ended(usize::MAX)
    }

    /// Checks that every region has `wanted` voters, each on its own live store.
    fn assert_replicated(&self, wanted: usize) {
        for region in self.regions.values() {
            let meta = &region.meta;
            assert_eq!(meta.peers.len(), wanted, "{meta:?}");
            assert!(meta.peers.iter().all(|peer| peer.role() == PeerRole::Voter), "{meta:?}");
            assert!(meta.peers.iter().all(|peer| self.is_alive(peer)), "{meta:?}");
            assert_eq!(
                crate::core::cluster::region_info::region_stores(meta).len(),
                wanted,
                "{meta:?}"
            );
        }
    }

    /// Leaders may differ by `within`, peers by twice as much.
    fn assert_even(&self, stores: impl Fn(u64) -> bool, within: u64) {
        let counts: Vec<_> =
            self.counts().into_iter().filter(|(store, _)| stores(*store)).map(|(_, n)| n).collect();
        let spread = |of: fn(&(u64, u64)) -> u64| {
            counts.iter().map(of).max().unwrap() - counts.iter().map(of).min().unwrap()
        };
        assert!(spread(|n| n.0) <= within, "leaders and peers {:?}", self.counts());
        assert!(spread(|n| n.1) <= 2 * within, "leaders and peers {:?}", self.counts());
    }
}

fn split(region_id: u64, keys: Vec<Bytes>) -> OperatorRequest {
    OperatorRequest::Split(add::Split { region_id, keys })
}

fn merge(region_id: u64, neighbour_region_id: u64) -> OperatorRequest {
    OperatorRequest::Merge(add::Merge { region_id, neighbour_region_id })
}

fn move_peer(region_id: u64, from_store_id: u64, to_store_id: u64) -> OperatorRequest {
    OperatorRequest::MovePeer(add::MovePeer { region_id, from_store_id, to_store_id })
}

fn transfer(region_id: u64, to_store_id: u64) -> OperatorRequest {
    OperatorRequest::TransferLeader(add::TransferLeader { region_id, to_store_id })
}
