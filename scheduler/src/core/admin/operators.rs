//! Operators requested by an administrator, and the reasons for rejecting a request.

use bytes::Bytes;
use proto::boundary::BOUNDARY_BYTES_MAX;
use proto::flotillapb::add_operator_request::{
    Merge, MovePeer, Scatter, Split, TransferLeader, Wish as OperatorRequest,
};
use proto::flotillapb::{
    AddOperatorRequest, AddOperatorResponse, CancelOperatorRequest, CancelOperatorResponse,
    OperatorState,
};
use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb::PeerRole;
use proto::pdpb;

use crate::core::boundary_text::boundary_text;
use crate::core::cluster::region_info::{RegionInfo, can_lead, is_joint, region_stores};
use crate::core::error::refused;
use crate::core::operator::builder::{self, Goal};
use crate::core::operator::step::Step;
use crate::core::operator::{Operator, OperatorKind, OperatorPlan};
use crate::core::placement::scatter::SCATTER_ORIGIN;
use crate::core::placement::size_checkers::merge_direction;
use crate::core::{Change, Error, Scheduler};

/// Most split keys in one request.
const SPLIT_KEYS_MAX: usize = 256;
/// Most regions in one request to scatter.
const SCATTER_REGIONS_MAX: usize = 1024;

/// The description by which clients recognize the operator that they wait for.
const SCATTER: &str = "scatter-region";

fn no_ids() -> Error {
    Error::Refused("no ids are at hand this moment: ask again".into())
}

impl Scheduler {
    /// Starts the requested operators. Their instructions are sent with the next tick or heartbeat.
    pub fn add_operator(
        &mut self,
        request: AddOperatorRequest,
        unix_ms: u64,
    ) -> Result<(Change, AddOperatorResponse), Error> {
        let now_ms = self.time.observe(unix_ms);
        let plan = match request.wish {
            Some(OperatorRequest::Split(request)) => self.split(request)?,
            Some(OperatorRequest::Merge(request)) => self.merge(request, now_ms)?,
            Some(OperatorRequest::MovePeer(request)) => self.move_peer(request, now_ms)?,
            Some(OperatorRequest::TransferLeader(request)) => self.transfer_leader(request)?,
            Some(OperatorRequest::Scatter(request)) => return self.scatter(request, now_ms),
            None => return Err(Error::invalid("wish", "must be set")),
        };
        let region = plan.region;
        self.start_operator(plan, now_ms).ok_or_else(no_ids)?;
        let started = self.schedule.operators.of_region(region);
        let operators = started.iter().map(|operator| operator.to_proto(now_ms)).collect();
        Ok((Change::default(), AddOperatorResponse { header: None, operators }))
    }

    /// Starts the splits that are still needed so that a region starts at each of these ascending
    /// keys, and returns the regions that do already. A region that is busy is left to a later
    /// call.
    pub fn split_at_keys(&mut self, keys: &[Bytes], now_ms: u64) -> Vec<u64> {
        let mut done = Vec::new();
        let mut splits = Vec::<Split>::new();
        for key in keys {
            let Some(info) = self.reported_region_by_key(key) else { continue };
            let region_id = info.meta.id;
            if info.meta.start_key == key {
                done.push(region_id);
            } else if let Some(split) = splits.last_mut()
                && split.region_id == region_id
            {
                split.keys.push(key.clone());
            } else {
                splits.push(Split { region_id, keys: vec![key.clone()] });
            }
        }
        let now_ms = self.time.observe(now_ms);
        for mut split in splits {
            split.keys.truncate(SPLIT_KEYS_MAX);
            if let Ok(plan) = self.split(split) {
                self.start_operator(plan, now_ms);
            }
        }
        done
    }

    /// Cancels a region's operator; the checkers repair what it leaves half done.
    pub fn cancel_operator(
        &mut self,
        request: CancelOperatorRequest,
        unix_ms: u64,
    ) -> Result<(Change, CancelOperatorResponse), Error> {
        let now_ms = self.time.observe(unix_ms);
        let region = RegionId::new(request.region_id);
        self.regions.by_id(region).ok_or(Error::RegionUnknown(region))?;
        let Some(operator) = self.schedule.operators.of_region(region) else {
            return refused(format!("region {region} has no operator"));
        };
        let id = operator.id;
        let reason = "by request".to_owned();
        self.schedule.operators.end(id, OperatorState::Cancelled, reason, now_ms);
        let ended = self.schedule.operators.ended().next();
        let operator = ended.map(|(_, operator)| operator.to_proto(now_ms));
        Ok((Change::default(), CancelOperatorResponse { header: None, operator }))
    }

    /// Returns a region that has a leader and no operator of an administrator.
    pub(super) fn schedulable_region(&self, id: u64) -> Result<&RegionInfo, Error> {
        let id = RegionId::new(id);
        let info = self.regions.by_id(id).ok_or(Error::RegionUnknown(id))?;
        if info.leader.is_none() {
            return refused(format!("region {id} has no leader that has reported"));
        }
        if let Some(reason) = self.cluster_view(self.time.now_ms()).why_leaderless(info) {
            return refused(format!("region {id} cannot be changed: {reason}"));
        }
        match self.schedule.operators.of_region(id) {
            Some(busy) if busy.plan.kind == OperatorKind::Admin => refused(format!(
                "region {id} has operator {} under way ({}): cancel it first",
                busy.id, busy.plan.description
            )),
            _ => Ok(info),
        }
    }

    fn split(&self, request: Split) -> Result<OperatorPlan, Error> {
        let info = self.schedulable_region(request.region_id)?;
        let id = info.id();
        if request.keys.len() > SPLIT_KEYS_MAX {
            let reason = format!("{} keys, more than {SPLIT_KEYS_MAX}", request.keys.len());
            return Err(Error::invalid("keys", reason));
        }
        for key in &request.keys {
            let shown = boundary_text(key);
            if key.len() > BOUNDARY_BYTES_MAX {
                return refused(format!("a split key has more than {BOUNDARY_BYTES_MAX} bytes"));
            }
            if !info.meta.contains(key) {
                return refused(format!("split key {shown} lies outside of region {id}"));
            }
            if *key == info.meta.start_key {
                return refused(format!("region {id} begins at the split key {shown} already"));
            }
        }
        if !request.keys.is_sorted_by(|a, b| a < b) {
            return Err(Error::invalid("keys", "must ascend, each once"));
        }
        let description = match request.keys.len() {
            0 => format!("split region {id} in halves"),
            count => format!("split region {id} at {count} keys"),
        };
        let step = Step::SplitRegion { keys: request.keys, version: info.epoch().version };
        Ok(admin_plan(id, description, vec![step]))
    }

    /// The left region is the merge target, in whatever order the two are named.
    fn merge(&mut self, request: Merge, now_ms: u64) -> Result<OperatorPlan, Error> {
        let one = request.region_id;
        let other = request.neighbour_region_id;
        if one == other {
            return refused(format!("region {one} cannot be merged with itself"));
        }
        let one = self.schedulable_region(one)?;
        let other = self.schedulable_region(other)?;
        let (target, source) = merge_direction(one, other).map_err(Error::Refused)?;
        let view = self.cluster_view(now_ms);
        for info in [source, target] {
            let id = info.id();
            if !view.is_healthy(info) {
                return refused(format!(
                    "region {id} has a peer that is down, behind or a learner"
                ));
            }
            let have = info.meta.peers.len();
            let wanted = view.target_replicas();
            if have < wanted {
                return refused(format!("region {id} has {have} peers, {wanted} are wanted"));
            }
        }
        let target = target.clone();
        let source = source.clone();
        let plan = self.plan(now_ms, |view, alloc_peer| {
            view.merge_plan(&source, &target, OperatorKind::Admin, "admin", alloc_peer)
        });
        plan.ok_or_else(no_ids)
    }

    fn move_peer(&mut self, request: MovePeer, now_ms: u64) -> Result<OperatorPlan, Error> {
        let info = self.schedulable_region(request.region_id)?.clone();
        let id = info.id();
        let from = StoreId::new(request.from_store_id);
        let to = StoreId::new(request.to_store_id);
        for store in [from, to] {
            self.stores.get(store).ok_or(Error::StoreUnknown(store))?;
        }
        let held = region_stores(&info.meta);
        if !held.contains(&from) {
            return refused(format!("region {id} has no peer on store {from}"));
        }
        if held.contains(&to) {
            return refused(format!("region {id} has a peer on store {to} already"));
        }
        if is_joint(&info) {
            return refused(format!("region {id} is changing its peers: ask again"));
        }
        let view = self.cluster_view(now_ms);
        if let Err(rejection) = view.check_target(to) {
            return refused(format!("store {to} {rejection}"));
        }
        let mut others = held;
        others.remove(&from);
        if let Some(rejection) =
            self.stores.get(to).and_then(|store| view.isolation_conflict(from, store, &others))
        {
            return refused(format!("store {to} {rejection} of region {id}"));
        }
        let goal = Goal::of(&info).without(from).with(to);
        let steps = self.plan(now_ms, |_, alloc_peer| builder::steps(&info, &goal, alloc_peer));
        let description = format!("move peer of region {id} from store {from} to store {to}");
        Ok(admin_plan(id, description, steps.ok_or_else(no_ids)?))
    }

    fn transfer_leader(&self, request: TransferLeader) -> Result<OperatorPlan, Error> {
        let info = self.schedulable_region(request.region_id)?;
        let id = info.id();
        let to = StoreId::new(request.to_store_id);
        self.stores.get(to).ok_or(Error::StoreUnknown(to))?;
        let Some(peer) = info.meta.peers.iter().find(|peer| peer.store_id == to.get()) else {
            return refused(format!("region {id} has no peer on store {to}"));
        };
        if info.leader.is_some_and(|leader| leader.id == peer.id) {
            return refused(format!("store {to} leads region {id} already"));
        }
        if peer.role() == PeerRole::Learner {
            return refused(format!("the peer of region {id} on store {to} is a learner"));
        }
        if !can_lead(info, peer) {
            return refused(format!("the peer of region {id} on store {to} is down or behind"));
        }
        let description = format!("transfer leader of region {id} to store {to}");
        Ok(admin_plan(id, description, vec![Step::TransferLeader { to, leave: None }]))
    }

    /// Queues the operators of all regions, or of none. Their ids may lie beyond the persisted
    /// window: only a tick releases them, and it follows the commit of the returned change.
    fn scatter(
        &mut self,
        request: Scatter,
        now_ms: u64,
    ) -> Result<(Change, AddOperatorResponse), Error> {
        let count = request.region_ids.len();
        if count == 0 || count > SCATTER_REGIONS_MAX {
            let reason = format!("{count} regions, not between 1 and {SCATTER_REGIONS_MAX}");
            return Err(Error::invalid("region_ids", reason));
        }
        let mut region_ids = request.region_ids;
        region_ids.sort_unstable();
        region_ids.dedup();
        let mut regions = Vec::new();
        for region_id in region_ids {
            regions.push(self.schedulable_region(region_id)?.clone());
        }
        regions.sort_by(|one, other| one.meta.start_key.cmp(&other.meta.start_key));

        let mut change = Change::default();
        // Each region needs one id for its operator and one for each new peer.
        let id_count: usize = regions.iter().map(|info| 1 + info.meta.peers.len()).sum();
        let mut new_ids = self.ids.take(id_count as u64, &mut change);
        let mut alloc_peer = || new_ids.next().map(PeerId::new);
        let plans = self.cluster_view(now_ms).scatter(&regions, &mut alloc_peer);
        let expected = self.cluster_view(now_ms).expected_data();
        for info in regions.iter().filter(|info| info.is_empty()) {
            self.regions.expect_data(info.id(), expected);
        }

        let mut operators = Vec::new();
        for (plan, operator_id) in plans.into_iter().zip(new_ids) {
            self.schedule.operators.start(operator_id, plan, &self.regions, now_ms);
            if let Some(queued) = self.schedule.operators.queue(operator_id, &self.regions) {
                operators.push(queued.to_proto(now_ms));
            }
        }
        Ok((change, AddOperatorResponse { header: None, operators }))
    }
}

fn admin_plan(region: RegionId, description: String, steps: Vec<Step>) -> OperatorPlan {
    OperatorPlan::new(region, OperatorKind::Admin, "admin", description, steps)
}

impl Scheduler {
    /// Spreads several regions over the stores. A single one is left to the balancers.
    pub fn scatter_regions(
        &mut self,
        request: pdpb::ScatterRegionRequest,
        now_ms: u64,
    ) -> Result<(Change, pdpb::ScatterRegionResponse), Error> {
        let mut ids = request.regions_id;
        if ids.is_empty() {
            ids.push(request.region_id);
        }
        if let [id] = ids[..] {
            let id = RegionId::new(id);
            self.region_by_id(id).ok_or(Error::RegionUnknown(id))?;
            let response =
                pdpb::ScatterRegionResponse { finished_percentage: 100, ..Default::default() };
            return Ok((Change::default(), response));
        }
        let total = ids.len();
        let (region_ids, failed_regions_id): (Vec<u64>, Vec<u64>) =
            ids.into_iter().partition(|&id| self.schedulable_region(id).is_ok());
        let finished_percentage = (region_ids.len() * 100 / total) as u64;
        let mut change = Change::default();
        if !region_ids.is_empty() {
            let wish = Some(OperatorRequest::Scatter(Scatter { region_ids }));
            (change, _) = self.add_operator(AddOperatorRequest { header: None, wish }, now_ms)?;
        }
        let response =
            pdpb::ScatterRegionResponse { header: None, finished_percentage, failed_regions_id };
        Ok((change, response))
    }

    /// The running or else the last operator of a region.
    pub fn region_operator(&self, region: RegionId) -> Result<pdpb::GetOperatorResponse, Error> {
        let operators = &self.schedule.operators;
        if let Some(running) = operators.of_region(region) {
            return Ok(operator_response(running));
        }
        let mut ended = operators.ended().map(|(_, operator)| operator);
        let last = ended.find(|operator| operator.plan.region == region);
        last.map(operator_response).ok_or(Error::RegionUnknown(region))
    }
}

fn operator_response(operator: &Operator) -> pdpb::GetOperatorResponse {
    let desc = match operator.plan.origin {
        SCATTER_ORIGIN => SCATTER,
        origin => origin,
    };
    let status = match operator.state {
        OperatorState::Running => pdpb::OperatorStatus::Running,
        OperatorState::Finished => pdpb::OperatorStatus::Success,
        OperatorState::Cancelled => pdpb::OperatorStatus::Cancel,
        OperatorState::TimedOut => pdpb::OperatorStatus::Timeout,
        OperatorState::Overtaken => pdpb::OperatorStatus::Replace,
    };
    pdpb::GetOperatorResponse {
        header: None,
        region_id: operator.plan.region.get(),
        desc: desc.into(),
        status: status as i32,
    }
}
