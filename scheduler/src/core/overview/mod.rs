//! Builds the [`Overview`], in one [`Walk`] over the regions that allocates only for each segment.
//!
//! A region that splits or merges at the position of the walk is missing from this one answer.

pub(super) mod history;
mod hot_spots;
mod problem_requests;
pub(super) mod work_history;

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::ids::RegionId;
use proto::metapb::Peer;
use proto::{codec, flotillapb};

use self::history::{RegionEvent, events_between};
use self::work_history::WorkHistory;
use super::boundary_text::boundary_text;
use super::cluster::bootstrap::sentinel;
use super::cluster::region_info::{RegionInfo, is_down};
use super::cluster::store::{StoreCondition, StoreInfo, StoreRates, condition_name};
use super::operator::step::Step;
use super::placement::has_majority;
use super::walk::{REGIONS_PER_STEP, Walk};
use super::{Error, Scheduler};
use crate::overview::{
    Gateway, KeyLocation, Operator, Overview, RegionTotals, SEGMENTS_MAX, Segment, Selection, Store,
};

const OPERATORS_MAX: usize = 50;
const REFRESH_MS_MIN: u64 = 100;
const REFRESH_MS_MAX: u64 = 1000;

/// An overview to which the regions are being added.
pub(crate) struct OverviewBuilder {
    overview: Overview,
    selection: Selection,
    /// The selected key as transactions store it.
    encoded_key: Option<Bytes>,
    per_segment: usize,
    replicas: usize,
    /// The ids of the stores whose heartbeats are on time, in ascending order.
    live_stores: Vec<u64>,
    damaged_peers: BTreeSet<u64>,
    work_history: WorkHistory,
    /// The start of each segment of the band, and the end of the last.
    segment_starts: Vec<Bytes>,
    band_end: Bytes,
    /// Where the next step starts.
    next_key: Bytes,
}

/// The state of a region, judged by its last report and by the heartbeats of its stores.
#[derive(Clone, Copy)]
struct RegionHealth {
    /// The reported leader, if its store and a majority of the voters are live.
    leader: Option<Peer>,
    lacks_copies: bool,
}

impl Scheduler {
    /// Builds the whole overview at once, without what depends on the group of schedulers.
    pub fn overview(&self, selection: Selection, time_ms: u64) -> Overview {
        let builder = self.begin_overview(selection, time_ms);
        self.complete(builder, time_ms).expect("no step of an overview fails")
    }

    pub(crate) fn begin_overview(&self, selection: Selection, time_ms: u64) -> OverviewBuilder {
        let now_ms = self.time.at(time_ms);
        let members = || self.stores.iter().filter(|store| !store.is_tombstone());
        let stores: Vec<_> = members().map(|store| self.store_overview(store, now_ms)).collect();
        let live_stores = stores.iter().filter(|s| !s.is_silent).map(|store| store.id).collect();
        let deadlines =
            members().map(|store| self.history.overdue_in_ms(store, &self.settings, now_ms));
        let refresh_ms = deadlines.filter(|ms| *ms > 0).fold(REFRESH_MS_MAX, u64::min);
        let operators = self.schedule.operators.list_running(OPERATORS_MAX, now_ms);
        let overview = Overview {
            cluster_id: self.cluster_id.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            time_ms,
            leader_since_ms: self.history.since_ms,
            refresh_ms: refresh_ms.max(REFRESH_MS_MIN),
            notice: self.notice(),
            machines: Vec::new(),
            domains: Vec::new(),
            schedulers: Vec::new(),
            stores,
            gateways: self.gateway_overviews(),
            regions: RegionTotals::default(),
            band: Vec::new(),
            end_of_keys: boundary_text(&sentinel()),
            raw_key: None,
            txn_key: None,
            operator_count: self.schedule.operators.running().count(),
            operators: operators.into_iter().map(operator).collect(),
            events: self.history.events(selection.region.map(RegionId::new)),
            event_groups: self.history.event_groups(),
            history: self.history.samples.iter().copied().collect(),
            work_history: Vec::new(),
            hot_spots: self.hot_spots(now_ms),
            problem_requests: self.problem_requests(now_ms, time_ms),
        };
        let rest = self.regions.len().saturating_sub(selection.first);
        let in_band = selection.count.unwrap_or(rest).min(rest);
        let stats = members().filter_map(|store| store.stats.as_ref());
        let damaged = stats.flat_map(|stats| &stats.damaged_peers).filter_map(|d| Some(d.peer?.id));
        OverviewBuilder {
            overview,
            encoded_key: selection.key.as_deref().map(codec::encode),
            per_segment: in_band.div_ceil(SEGMENTS_MAX).max(1),
            selection,
            replicas: self.cluster_view(now_ms).target_replicas(),
            live_stores,
            damaged_peers: damaged.collect(),
            work_history: self.work_history.clone(),
            segment_starts: Vec::new(),
            band_end: Bytes::new(),
            next_key: Bytes::new(),
        }
    }

    /// Why the cluster has no regions; empty if it has some.
    fn notice(&self) -> String {
        if let Some(advice) = self.recovery_advice() {
            return advice;
        }
        if self.is_bootstrapped() {
            return String::new();
        }
        let (started, wanted) = self.stores_awaited();
        format!("waiting for stores: {started} of {wanted} have started")
    }

    fn gateway_overviews(&self) -> Vec<Gateway> {
        let gateway = |address: &String, is_silent| Gateway { address: address.clone(), is_silent };
        let mut gateways = Vec::new();
        for registered in &self.registrations.gateways {
            gateways.extend(registered.running.iter().map(|address| gateway(address, false)));
            gateways.extend(registered.silent.iter().map(|address| gateway(address, true)));
        }
        gateways.sort_by(|one, other| one.address.cmp(&other.address));
        gateways
    }

    fn store_overview(&self, store: &StoreInfo, now_ms: u64) -> Store {
        let is_silent = self.history.overdue_in_ms(store, &self.settings, now_ms) == 0;
        let state = match store.condition(&self.settings, now_ms) {
            StoreCondition::Up if is_silent => "silent",
            StoreCondition::Up if store.stats.is_none() => "waiting",
            condition => condition_name(condition),
        };
        let stats = store.stats.clone().unwrap_or_default();
        let StoreRates { reads, writes, syncs } =
            if is_silent { StoreRates::default() } else { store.rates() };
        Store {
            id: store.meta.id,
            address: store.meta.address.clone(),
            labels: store.meta.labels.iter().map(|l| (l.key.clone(), l.value.clone())).collect(),
            state: state.to_owned(),
            is_silent,
            is_busy: stats.is_busy && !is_silent,
            problem: self.store_problem(store, now_ms),
            heard_ms_ago: store.heartbeat_age_ms(now_ms),
            leaders: 0,
            peers: self.regions.peer_count(store.id()),
            disk_capacity_bytes: stats.capacity,
            disk_available_bytes: stats.available,
            disk_used_bytes: stats.used_size,
            memory_bytes: stats.activity.map_or(0, |activity| activity.memory_bytes),
            reads,
            writes,
            syncs,
            work: self.regions.load(store.id()).filter(|_| !is_silent).map_or(0, |load| load.work),
        }
    }

    /// The events that a report shows, if it is accepted.
    pub(super) fn events_of(&self, report: &RegionInfo) -> Vec<RegionEvent> {
        let Some(before) = self.regions.by_key(&report.meta.start_key) else { return Vec::new() };
        let operator = self.schedule.operators.of_region(report.id());
        let mut steps = operator.into_iter().flat_map(|operator| &operator.plan.steps);
        let transfers = steps.any(|step| matches!(step, Step::TransferLeader { .. }));
        events_between(before, report, transfers)
    }

    /// Records the events of an accepted report. A region that is not new has absorbed the regions
    /// that it displaces.
    pub(super) fn record_events(
        &mut self,
        id: RegionId,
        events: &[RegionEvent],
        gone: &[RegionId],
    ) {
        for &event in events {
            self.history.record(self.time, id, event);
        }
        let is_new = matches!(events, [RegionEvent::Split { .. }]);
        if !is_new {
            for &source in gone {
                self.history.record(self.time, id, RegionEvent::Merge { source });
            }
        }
    }
}

impl Walk for OverviewBuilder {
    type Output = Overview;

    fn step(&mut self, core: &Scheduler, _: u64) -> Result<bool, Error> {
        let from = std::mem::take(&mut self.next_key);
        let mut regions = core.regions.entries_from(&from, REGIONS_PER_STEP).peekable();
        while let Some(info) = regions.next() {
            let ends_step = regions.peek().is_none();
            self.add_region(info, ends_step);
            if ends_step {
                self.next_key = info.meta.end_key.clone();
            }
        }
        Ok(!self.next_key.is_empty())
    }

    fn finish(self) -> Overview {
        let work_history = self.work_history.in_columns(&self.segment_starts, &self.band_end);
        Overview { work_history, ..self.overview }
    }
}

impl OverviewBuilder {
    fn add_region(&mut self, info: &RegionInfo, ends_step: bool) {
        let health = self.health_of(info);
        let position = self.overview.regions.count;
        add_to_totals(&mut self.overview.regions, info, health);
        let stores = &mut self.overview.stores;
        if let Some(leader) = health.leader
            && let Ok(index) = stores.binary_search_by_key(&leader.store_id, |store| store.id)
        {
            stores[index].leaders += 1;
        }
        self.locate_selected_key(info, position);
        self.add_to_band(info, health, position, ends_step);
    }

    fn health_of(&self, info: &RegionInfo) -> RegionHealth {
        let is_live = |peer: &Peer| self.live_stores.binary_search(&peer.store_id).is_ok();
        let leader = info.leader.filter(|peer| is_live(peer) && has_majority(info, is_live));
        let copies = info.voters().filter(|peer| {
            is_live(peer) && !is_down(info, peer.id) && !self.damaged_peers.contains(&peer.id)
        });
        RegionHealth { leader, lacks_copies: copies.count() < self.replicas }
    }

    /// Notes the region if it contains the selected key, as a raw or as a transactional key.
    fn locate_selected_key(&mut self, info: &RegionInfo, position: usize) {
        let location = KeyLocation { region: info.meta.id, position };
        if self.selection.key.as_ref().is_some_and(|key| info.meta.contains(key)) {
            self.overview.raw_key = Some(location);
        }
        if self.encoded_key.as_ref().is_some_and(|key| info.meta.contains(key)) {
            self.overview.txn_key = Some(location);
        }
    }

    /// Adds the region to its segment, if its position in key order is among the selected ones.
    fn add_to_band(
        &mut self,
        info: &RegionInfo,
        health: RegionHealth,
        position: usize,
        ends_step: bool,
    ) {
        let Selection { first, count, .. } = self.selection;
        let end = first.saturating_add(count.unwrap_or(usize::MAX));
        if !(first..end).contains(&position) {
            return;
        }
        let band = &mut self.overview.band;
        // Splits during the walk may make the last segment longer.
        let index = ((position - first) / self.per_segment).min(SEGMENTS_MAX - 1);
        if index == band.len() {
            self.segment_starts.push(info.meta.start_key.clone());
            band.push(Segment {
                first: position,
                id: info.meta.id,
                start: boundary_text(&info.meta.start_key),
                peers: info.meta.peers.iter().map(|peer| peer.store_id).collect(),
                ..Segment::default()
            });
        }
        let segment = &mut band[index];
        add_to_totals(&mut segment.regions, info, health);
        if let Some(leader) = health.leader {
            *segment.leaders.entry(leader.store_id).or_default() += 1;
        }
        // The text allocates, so it is made only for a region that may be the segment's last.
        if ends_step || segment.regions.count == self.per_segment || position + 1 == end {
            segment.end = boundary_text(&info.meta.end_key);
            self.band_end = info.meta.end_key.clone();
        }
    }
}

fn add_to_totals(totals: &mut RegionTotals, info: &RegionInfo, health: RegionHealth) {
    let has_leader = health.leader.is_some();
    let add = |sum: &mut u64, value| *sum = sum.saturating_add(value);
    totals.count += 1;
    totals.without_leader += usize::from(!has_leader);
    totals.lacking_copies += usize::from(health.lacks_copies);
    add(&mut totals.bytes, info.approximate_size);
    add(&mut totals.keys, info.approximate_keys);
    if has_leader {
        add(&mut totals.keys_read_per_second, info.flow.read_keys);
        add(&mut totals.keys_written_per_second, info.flow.write_keys);
    }
}

fn operator(operator: flotillapb::Operator) -> Operator {
    let flotillapb::Operator { origin, description, steps, step, age_ms, .. } = operator;
    let id = operator.operator_id;
    let region = operator.region_id;
    Operator { id, region, origin, description, steps, step, age_ms }
}

#[cfg(test)]
mod tests;
