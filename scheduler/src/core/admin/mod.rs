//! Requests of administrators: lists regions, stores and operators, pauses balancers, changes
//! settings.
//!
//! Requests for operators are in [`operators`], changes of stores in [`stores`].

mod operators;
mod stores;

use proto::errorpb::Cause;
use proto::flotillapb::balance_request::Action;
use proto::flotillapb::pauses::Pause;
use proto::flotillapb::{
    BalanceRequest, BalanceResponse, Balancer, ConfigRequest, ConfigResponse, DrainBlocker,
    ListOperatorsRequest, ListOperatorsResponse, ListRegionsRequest, ListRegionsResponse,
    ListStoresRequest, ListStoresResponse, Pauses, RegionProblem, RegionView, StoreView,
};
use proto::ids::{RegionId, StoreId};

use super::cluster::region_info::RegionInfo;
use super::cluster::store::StoreInfo;
use super::operator::controller::OperatorController;
use super::placement::schedule::{BALANCERS, UNTIL_RESUMED};
use super::placement::{Blocked, ClusterView};
use super::record::Record;
use super::settings::nearest;
use super::{Change, Error, Scheduler};

/// In a request, a limit of 0 means no limit.
fn limit(asked: u32) -> usize {
    if asked == 0 { usize::MAX } else { asked as usize }
}

impl Scheduler {
    pub fn list_regions(
        &self,
        request: &ListRegionsRequest,
        unix_ms: u64,
    ) -> Result<ListRegionsResponse, Error> {
        let now_ms = self.time.at(unix_ms);
        let limit = limit(request.limit);
        let found: Vec<&RegionInfo> = if request.region_id != 0 {
            let id = RegionId::new(request.region_id);
            vec![self.regions.by_id(id).ok_or(Error::RegionUnknown(id))?]
        } else if request.by_key {
            let unknown = || Error::KeyUnknown(request.key.escape_ascii().to_string());
            vec![self.regions.by_key(&request.key).ok_or_else(unknown)?]
        } else if request.store_id != 0 {
            let id = StoreId::new(request.store_id);
            self.stores.get(id).ok_or(Error::StoreUnknown(id))?;
            let ids = self.regions.load(id).into_iter().flat_map(|load| &load.regions);
            ids.filter_map(|&id| self.regions.by_id(id)).take(limit).collect()
        } else {
            self.regions.scan(&request.start_key, &request.end_key, limit)
        };
        let regions = found.into_iter().map(|info| self.region_view(info, now_ms)).collect();
        Ok(ListRegionsResponse { header: None, regions })
    }

    /// Lists stores with their condition and load.
    pub fn list_stores(
        &self,
        request: &ListStoresRequest,
        unix_ms: u64,
    ) -> Result<ListStoresResponse, Error> {
        let now_ms = self.time.at(unix_ms);
        if request.store_id != 0 {
            let id = StoreId::new(request.store_id);
            let store = self.stores.get(id).ok_or(Error::StoreUnknown(id))?;
            return Ok(ListStoresResponse {
                stores: vec![self.store_view(store, now_ms)],
                ..ListStoresResponse::default()
            });
        }
        let stores = self.stores.iter().map(|store| self.store_view(store, now_ms)).collect();
        let recovery_advice = self.recovery_advice().unwrap_or_default();
        Ok(ListStoresResponse { header: None, stores, recovery_advice })
    }

    /// Lists the running operators, or the finished ones from the newest on; the age of a finished
    /// operator is how long it took.
    pub fn list_operators(
        &self,
        request: &ListOperatorsRequest,
    ) -> Result<ListOperatorsResponse, Error> {
        let limit = limit(request.limit);
        let now_ms = self.time.now_ms();
        let operators = if request.history {
            self.schedule.operators.list_ended(limit)
        } else {
            self.schedule.operators.list_running(limit, now_ms)
        };
        Ok(ListOperatorsResponse { header: None, operators, stuck_work: self.stuck_work(now_ms) })
    }

    /// Shows, pauses or resumes the named balancer, or all of them if the request names none.
    pub fn balance(
        &mut self,
        request: &BalanceRequest,
        now_ms: u64,
    ) -> Result<(Change, BalanceResponse), Error> {
        self.time.observe(now_ms);
        let name = &request.balancer;
        if !name.is_empty() && !BALANCERS.contains(&name.as_str()) {
            let near = nearest(name, BALANCERS.into_iter());
            return Err(Error::Refused(format!("there is no balancer {name:?}{near}")));
        }
        let selected = BALANCERS.into_iter().filter(|known| name.is_empty() || name == known);
        let mut pauses = self.pauses.clone();
        pauses.retain(|_, until_ms| *until_ms == UNTIL_RESUMED || *until_ms > now_ms);
        let mut change = Change::default();
        let action = Action::try_from(request.action)
            .map_err(|_| Error::invalid("action", "is none that this version knows"))?;
        match action {
            Action::Show => {}
            Action::Pause => {
                let until_ms = match request.pause_ms {
                    0 => UNTIL_RESUMED,
                    pause_ms => self.latest_time_ms(now_ms).saturating_add(pause_ms),
                };
                for balancer in selected.clone() {
                    pauses.insert(balancer.to_owned(), until_ms);
                }
            }
            Action::Resume => {
                for balancer in selected.clone() {
                    pauses.remove(balancer);
                }
            }
        }
        if action != Action::Show {
            let mut record = Pauses::default();
            for (balancer, &until_ms) in &pauses {
                record.pauses.push(Pause { balancer: balancer.clone(), until_ms });
            }
            change.put(Record::Pauses(record));
        }
        let show = |name: &'static str| Balancer {
            name: name.into(),
            paused: pauses.contains_key(name),
            paused_ms_left: pauses.get(name).map_or(0, |until_ms| until_ms.saturating_sub(now_ms)),
            operators_running: self.schedule.operators.count_by_origin(name),
            operators_made: self.schedule.operators.started(name),
            view: self.schedule.last_view(name).to_owned(),
        };
        let balancers = selected.map(show).collect();
        Ok((change, BalanceResponse { header: None, balancers }))
    }

    /// Changes settings, all of those requested or none, and returns the settings in force.
    pub fn configure(
        &mut self,
        request: &ConfigRequest,
    ) -> Result<(Change, ConfigResponse), Error> {
        let mut settings = self.settings.clone();
        for item in &request.set {
            settings.set(&item.name, &item.value)?;
        }
        let mut change = Change::default();
        if settings != self.settings {
            change.put(Record::Settings(self.record_of(&settings)));
        }
        let items = settings.to_proto(&self.config);
        Ok((change, ConfigResponse { header: None, items }))
    }
}

/// A store's view lists at most this many drain blockers, and as many regions that lack copies.
const BLOCKERS: usize = 32;

impl Scheduler {
    pub(super) fn region_view(&self, info: &RegionInfo, now_ms: u64) -> RegionView {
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
            placement: describe_placement(cluster, &known),
            lacks_copies: cluster.live_copies(&known) < cluster.target_replicas(),
        }
    }

    pub(super) fn store_view(&self, store: &StoreInfo, now_ms: u64) -> StoreView {
        let id = store.id();
        let load = self.regions.load(id).cloned().unwrap_or_default();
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
        let cluster = self.cluster_view(now_ms);
        if cluster.is_disconnected(id) {
            view.leader_count = 0;
            view.leader_bytes = 0;
        }
        let wanted = cluster.target_replicas();
        let regions = load.regions.iter().filter_map(|&region| self.regions.by_id(region));
        let regions = regions.map(|info| cluster.with_store_reports(info));
        for info in regions.filter(|info| cluster.live_copies(info) < wanted) {
            view.lacking_copies_count += 1;
            if view.lacking_copies.len() < BLOCKERS {
                let reason = describe_placement(cluster, &info);
                view.lacking_copies.push(RegionProblem { region_id: info.meta.id, reason });
            }
        }
        if store.is_leaving() && !store.is_tombstone() {
            view.drain_peers_left = view.region_count;
            let total = self.schedule.drains.get(&id).copied().unwrap_or_default();
            view.drain_peers_total = total.max(view.region_count);
            view.blockers = self.blockers(load.regions.iter().copied(), now_ms);
        }
        view
    }

    /// Why a store does not start, or cannot be reached; empty if there is no such reason.
    pub(super) fn store_problem(&self, store: &StoreInfo, now_ms: u64) -> String {
        if let Some(reason) = store.copy_problem(now_ms, self.settings.store_disconnect_ms) {
            return reason.to_owned();
        }
        if !store.meta.address.is_empty() || store.is_tombstone() {
            return String::new();
        }
        let lost = "it has no address: another store was started at the one it had";
        match store.is_replaced() {
            true => format!("{lost}, and replaces it. If its data still exist, start it soon"),
            false => format!("{lost}. Start it at an address of its own"),
        }
    }

    /// The regions that cannot leave a draining store, with the reasons.
    fn blockers(&self, regions: impl Iterator<Item = RegionId>, now_ms: u64) -> Vec<DrainBlocker> {
        let view = self.cluster_view(now_ms);
        let has_slot = self.has_repair_slot();
        let blocker_of = |region: RegionId| {
            let info = self.regions.by_id(region)?;
            if self.schedule.operators.of_region(region).is_some() {
                return None;
            }
            let blocked = match view.needed_repair(info) {
                Err(blocked) => blocked,
                Ok(Some(_)) if !has_slot => Blocked::Limits,
                Ok(_) => return None,
            };
            let cause = match blocked {
                Blocked::Limits => Cause::WaitingForLimits,
                Blocked::Reason(_) => Cause::Other,
            };
            Some(DrainBlocker {
                region_id: region.get(),
                reason: blocked.to_string(),
                cause: cause.into(),
            })
        };
        regions.filter_map(blocker_of).take(BLOCKERS).collect()
    }
}

/// What is wrong with a region's peers, and what the repair waits for; empty if nothing is.
fn describe_placement(cluster: ClusterView<'_>, info: &RegionInfo) -> String {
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
        // Leaves the running operators out, which would be summed up for each region of a list.
        let idle = ClusterView { operators: &OperatorController::default(), ..cluster };
        match idle.needed_repair(info) {
            Err(blocked) => blocked.to_string(),
            Ok(Some(repair)) => format!("waiting to {repair}"),
            Ok(None) if lacks_copies => "waiting for a peer to return or catch up".to_owned(),
            Ok(None) => return String::new(),
        }
    };
    if lacks_copies { format!("{copies} of {wanted} copies: {reason}") } else { reason }
}
