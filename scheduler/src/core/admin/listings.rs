//! Lists regions and stores for administrators. Both lists are a [`Walk`].
//!
//! The list of stores looks only at the regions that may have a problem, so in a healthy cluster it
//! takes one step.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::errorpb::Cause;
use proto::flotillapb::{
    DrainBlocker, ListRegionsRequest, ListRegionsResponse, ListStoresRequest, ListStoresResponse,
    RegionProblem, RegionView, StoreView,
};
use proto::ids::{RegionId, StoreId};

use super::limit;
use crate::core::boundary_text::boundary_text;
use crate::core::cluster::region_info::{RegionInfo, region_stores};
use crate::core::cluster::regions::StoreLoad;
use crate::core::cluster::store::StoreInfo;
use crate::core::operator::controller::OperatorController;
use crate::core::placement::{Blocked, ClusterView};
use crate::core::settings::Settings;
use crate::core::walk::{REGIONS_PER_STEP, RangeScan, Walk};
use crate::core::{Error, Scheduler};

/// A store's view lists at most this many drain blockers, and as many regions that lack copies.
const PROBLEMS_MAX: usize = 32;
/// At most this many regions of a draining store are examined for blockers, since each needs a
/// search for a target. Later regions get their turn when earlier ones have left.
const EXAMINED_MAX: u64 = 256;
/// A step ends once it has searched for the cause of a problem in this many regions.
const EXPLAINED_PER_STEP: usize = 16;
/// While more repairs than this are queued, the view of a region does not name its best target.
/// Ranking all stores for each of them would make a list take minutes.
const NAMED_REPAIRS_MAX: usize = 256;

/// A list of regions that is being made.
pub(crate) enum RegionListing {
    Complete(Box<RegionView>),
    /// The regions of a store, by id.
    OfStore {
        store: StoreId,
        limit: usize,
        next_id: RegionId,
        found: Vec<RegionView>,
    },
    /// The regions up to the key `end`.
    OfRange {
        scan: RangeScan<RegionView>,
        end: Bytes,
    },
}

/// A list of stores, to which the problems of their regions are being added.
pub(crate) struct StoreListing {
    response: ListStoresResponse,
    next_id: RegionId,
    /// For each leaving store, the number of its regions so far.
    leaving_regions: BTreeMap<StoreId, u64>,
}

impl Scheduler {
    /// Lists regions at once.
    pub fn list_regions(
        &self,
        request: &ListRegionsRequest,
        unix_ms: u64,
    ) -> Result<ListRegionsResponse, Error> {
        self.complete(self.begin_region_listing(request, unix_ms)?, unix_ms)
    }

    pub(crate) fn begin_region_listing(
        &self,
        request: &ListRegionsRequest,
        unix_ms: u64,
    ) -> Result<RegionListing, Error> {
        let limit = limit(request.limit);
        let only =
            |info| RegionListing::Complete(self.region_view(info, self.time.at(unix_ms)).into());
        if request.region_id != 0 {
            let id = RegionId::new(request.region_id);
            self.regions.by_id(id).map(only).ok_or(Error::RegionUnknown(id))
        } else if request.by_key {
            let unknown = || Error::KeyUnknown(boundary_text(&request.key));
            self.regions.by_key(&request.key).map(only).ok_or_else(unknown)
        } else if request.store_id != 0 {
            let store = StoreId::new(request.store_id);
            self.stores.get(store).ok_or(Error::StoreUnknown(store))?;
            let next_id = RegionId::default();
            Ok(RegionListing::OfStore { store, limit, next_id, found: Vec::new() })
        } else {
            let scan = RangeScan::new(request.start_key.clone(), limit);
            Ok(RegionListing::OfRange { scan, end: request.end_key.clone() })
        }
    }

    /// Lists stores with their condition and load, at once.
    pub fn list_stores(
        &self,
        request: &ListStoresRequest,
        unix_ms: u64,
    ) -> Result<ListStoresResponse, Error> {
        self.complete(self.begin_store_listing(request.store_id.into(), unix_ms)?, unix_ms)
    }

    /// Begins a list of one store, or of all if the id is 0.
    pub(crate) fn begin_store_listing(
        &self,
        id: StoreId,
        unix_ms: u64,
    ) -> Result<StoreListing, Error> {
        let now_ms = self.time.at(unix_ms);
        let mut response = ListStoresResponse::default();
        if id.is_none() {
            response.stores.extend(self.stores.iter().map(|store| self.store_view(store, now_ms)));
            response.recovery_advice = self.recovery_advice().unwrap_or_default();
            response.awaits_restore = self.awaits_restore();
            response.is_second_copy_undelayed = Some(self.settings.second_copy_delay_ms == 0);
        } else {
            let store = self.stores.get(id).ok_or(Error::StoreUnknown(id))?;
            response.stores.push(self.store_view(store, now_ms));
        }
        Ok(StoreListing {
            response,
            next_id: RegionId::default(),
            leaving_regions: BTreeMap::new(),
        })
    }

    fn region_view(&self, info: &RegionInfo, now_ms: u64) -> RegionView {
        let operator = self.schedule.operators.of_region(info.id());
        let cluster = self.cluster_view(now_ms);
        let known = cluster.with_store_reports(info);
        RegionView {
            region: Some(info.meta.clone()),
            leader: info.leader.filter(|_| cluster.why_leaderless(info).is_none()),
            down_peers: info.down_peers.clone(),
            pending_peers: info.pending_peers.clone(),
            approximate_bytes: info.approximate_size,
            approximate_keys: info.approximate_keys,
            write_bytes_rate: info.flow.write_bytes,
            read_bytes_rate: info.flow.read_bytes,
            write_ops_rate: info.flow.write_keys,
            read_ops_rate: info.flow.read_keys,
            term: info.term,
            heard_ms_ago: info.heartbeat_age_ms(now_ms).unwrap_or_default(),
            operator: operator.map(|operator| operator.to_proto(now_ms)),
            damaged_peers: self.stores.damaged_peers(&info.meta).collect(),
            placement: describe_placement(self, &known, now_ms),
            lacks_copies: cluster.live_copies(&known) < cluster.target_replicas(),
        }
    }

    /// The view of a store, without the problems of its regions.
    pub(super) fn store_view(&self, store: &StoreInfo, now_ms: u64) -> StoreView {
        let id = store.id();
        let no_load = StoreLoad::default();
        let load = self.regions.load(id).unwrap_or(&no_load);
        let mut view = StoreView {
            store: Some(store.meta.clone()),
            leader_count: load.led.len() as u64,
            region_count: load.regions.len() as u64,
            region_bytes: load.region_bytes,
            leader_bytes: load.leader_bytes,
            pending_peer_count: load.pending,
            stats: store.stats.clone(),
            heard_ms_ago: store.heartbeat_age_ms(now_ms),
            ..StoreView::default()
        };
        view.set_life(store.condition(&self.settings, now_ms));
        view.problem = self.store_problem(store, now_ms);
        if self.cluster_view(now_ms).is_disconnected(id) {
            view.leader_count = 0;
            view.leader_bytes = 0;
        }
        if store.is_leaving() {
            view.drain_peers_left = view.region_count;
            let total = self.schedule.drains.get(&id).copied().unwrap_or_default();
            view.drain_peers_total = total.max(view.region_count);
        }
        view
    }

    /// Why a store does not start, or cannot be reached; empty if there is no such reason.
    pub(in crate::core) fn store_problem(&self, store: &StoreInfo, now_ms: u64) -> String {
        if let Some(reason) = store.copy_problem(now_ms, self.settings.store_disconnect_ms) {
            return reason.to_owned();
        }
        let is_left_over = store.is_replaced() && self.regions.peer_count(store.id()) == 0;
        if !store.meta.address.is_empty() || store.is_tombstone() || is_left_over {
            return String::new();
        }
        let lost = "it has no address: another store was started at the one it had";
        match store.is_replaced() {
            true => format!("{lost}, and replaces it. If its data still exist, start it soon"),
            false => format!("{lost}. Start it at an address of its own"),
        }
    }

    /// Why a region cannot leave a draining store, if there is a reason.
    fn drain_blocker(&self, info: &RegionInfo, now_ms: u64) -> Option<DrainBlocker> {
        if self.schedule.operators.of_region(info.id()).is_some() {
            return None;
        }
        let blocked = match self.cluster_view(now_ms).needed_repair(info) {
            Err(blocked) => blocked,
            Ok(Some(_)) if !self.has_repair_slot() => Blocked::Limits,
            Ok(_) => return None,
        };
        let cause = match blocked {
            Blocked::Limits => Cause::WaitingForLimits,
            Blocked::Reason(_) => Cause::Other,
        };
        let region_id = info.meta.id;
        Some(DrainBlocker { region_id, reason: blocked.to_string(), cause: cause.into() })
    }
}

impl Walk for RegionListing {
    type Output = ListRegionsResponse;

    fn step(&mut self, core: &Scheduler, unix_ms: u64) -> Result<bool, Error> {
        let view_of = |info| core.region_view(info, core.time.at(unix_ms));
        match self {
            Self::Complete(_) => Ok(false),
            Self::OfStore { store, limit, next_id, found } => {
                let Some(load) = core.regions.load(*store) else { return Ok(false) };
                let mut ids = load.regions.range(*next_id..).copied();
                let of_step = ids.by_ref().take((*limit - found.len()).min(REGIONS_PER_STEP));
                found.extend(of_step.filter_map(|id| core.regions.by_id(id)).map(view_of));
                let Some(following) = ids.next() else { return Ok(false) };
                *next_id = following;
                Ok(found.len() < *limit)
            }
            Self::OfRange { scan, end } => scan.step(|from, count| {
                Ok(core.regions.scan(from, end, count).into_iter().map(view_of).collect())
            }),
        }
    }

    fn finish(self) -> ListRegionsResponse {
        let regions = match self {
            Self::Complete(view) => vec![*view],
            Self::OfStore { found, .. } => found,
            Self::OfRange { scan, .. } => scan.finish(),
        };
        ListRegionsResponse { header: None, regions }
    }
}

impl Walk for StoreListing {
    type Output = ListStoresResponse;

    fn step(&mut self, core: &Scheduler, unix_ms: u64) -> Result<bool, Error> {
        let now_ms = core.time.at(unix_ms);
        let cluster = core.cluster_view(now_ms);
        let doubtful = cluster.doubtful_regions(self.next_id, REGIONS_PER_STEP + 1);
        let mut explained = 0;
        for (counted, region) in doubtful.into_iter().enumerate() {
            if counted == REGIONS_PER_STEP || explained == EXPLAINED_PER_STEP {
                self.next_id = region;
                return Ok(true);
            }
            let info = core.regions.by_id(region).ok_or(Error::RegionUnknown(region))?;
            explained += usize::from(self.add_problems(core, info, now_ms));
        }
        Ok(false)
    }

    fn finish(self) -> ListStoresResponse {
        self.response
    }
}

impl StoreListing {
    /// Adds the problems of a region to the views of its stores. Returns whether it has searched
    /// for their cause, which takes far longer than counting them.
    fn add_problems(&mut self, core: &Scheduler, info: &RegionInfo, now_ms: u64) -> bool {
        let cluster = core.cluster_view(now_ms);
        let known = cluster.with_store_reports(info);
        let lacks_copies = cluster.live_copies(&known) < cluster.target_replicas();
        let mut reason = None;
        let mut is_examined = false;
        for store in region_stores(&info.meta) {
            let may_block = self.is_examined_for_blockers(core, store);
            let Some(view) = self.view_of(store) else { continue };
            view.lacking_copies_count += u64::from(lacks_copies);
            if lacks_copies && view.lacking_copies.len() < PROBLEMS_MAX {
                let reason = reason.get_or_insert_with(|| describe_placement(core, &known, now_ms));
                let reason = reason.clone();
                view.lacking_copies.push(RegionProblem { region_id: info.meta.id, reason });
            }
            if may_block && view.blockers.len() < PROBLEMS_MAX {
                view.blockers.extend(core.drain_blocker(info, now_ms));
                is_examined = true;
            }
        }
        is_examined || reason.is_some()
    }

    /// Counts a region of a store, and returns whether it is among the first of a leaving one.
    fn is_examined_for_blockers(&mut self, core: &Scheduler, store: StoreId) -> bool {
        if !core.stores.get(store).is_some_and(StoreInfo::is_leaving) {
            return false;
        }
        let count = self.leaving_regions.entry(store).or_default();
        *count += 1;
        *count <= EXAMINED_MAX
    }

    fn view_of(&mut self, store: StoreId) -> Option<&mut StoreView> {
        let id_of = |view: &StoreView| view.store.as_ref().map(|meta| meta.id);
        let index = self.response.stores.binary_search_by_key(&Some(store.get()), id_of).ok()?;
        self.response.stores.get_mut(index)
    }
}

/// What is wrong with a region's peers, and what the repair waits for; empty if nothing is.
fn describe_placement(core: &Scheduler, info: &RegionInfo, now_ms: u64) -> String {
    let cluster = core.cluster_view(now_ms);
    let copies = cluster.live_copies(info);
    let wanted = cluster.target_replicas();
    let lacks_copies = copies < wanted;
    let reason = if let Some(reason) = cluster.why_unreachable(info) {
        reason.to_owned()
    } else if let Some(operator) = cluster.operators.of_region(info.id()) {
        if !lacks_copies {
            return String::new();
        }
        format!("operator {} is running", operator.id)
    } else {
        match awaited_repair(core, info, now_ms) {
            Err(blocked) => blocked.to_string(),
            Ok(Some(repair)) => format!("waiting to {repair}"),
            Ok(None) if lacks_copies => "waiting for a peer to return or catch up".to_owned(),
            Ok(None) => return String::new(),
        }
    };
    if lacks_copies { format!("{copies} of {wanted} copies: {reason}") } else { reason }
}

/// The repair that a region without an operator waits for.
fn awaited_repair(
    core: &Scheduler,
    info: &RegionInfo,
    now_ms: u64,
) -> Result<Option<String>, Blocked> {
    // Without the running operators, the answer names the repair and not the limits.
    let operators = &OperatorController::default();
    let idle = ClusterView { operators, ..core.cluster_view(now_ms) };
    if core.schedule.queued_repairs() <= NAMED_REPAIRS_MAX {
        return idle.needed_repair(info);
    }
    // With all stores at their limit, the search ends at the first possible target.
    let settings = &Settings { store_operator_limit: 0, ..core.settings.clone() };
    ClusterView { settings, ..idle }.needed_repair(info)
}
