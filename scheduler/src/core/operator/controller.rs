//! Running operators, at most one per region, and a history of finished ones.
//!
//! They are kept in memory only. A new leader of the scheduler starts without any: whatever an
//! abandoned operator left half done is visible in its region, and the checkers repair it.
//!
//! What the operators mean for each store is kept as running sums, so that no decision has to look
//! at all of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proto::flotillapb::{self, OperatorState};
use proto::ids::{RegionId, StoreId};
use proto::pdpb;

use super::{Operator, OperatorKind, OperatorPlan, Progress, StoreInfluence};
use crate::core::cluster::regions::RegionTree;

/// Size of the history: twice the operators of the largest request, whose client looks them up.
const HISTORY_MAX: usize = 2048;

#[derive(Debug, Default)]
pub(crate) struct OperatorController {
    running: BTreeMap<u64, Operator>,
    by_region: BTreeMap<RegionId, u64>,
    ended: VecDeque<(u64, Operator)>,
    /// Number of operators ever started, by origin.
    started: BTreeMap<&'static str, u64>,
    /// Regions whose operator ended for lack of a heartbeat, until they send one.
    unanswered: BTreeSet<RegionId>,
    /// The number of running operators of each kind.
    counts: BTreeMap<OperatorKind, u64>,
    /// For each store, the sum of what the running operators have `counted` for it.
    influence: BTreeMap<StoreId, StoreInfluence>,
}

impl OperatorController {
    pub(crate) fn of_region(&self, region: RegionId) -> Option<&Operator> {
        self.running.get(self.by_region.get(&region)?)
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Operator> {
        self.running.values()
    }

    /// Finished operators with the time of their end, newest first.
    pub(crate) fn ended(&self) -> impl DoubleEndedIterator<Item = &(u64, Operator)> {
        self.ended.iter().rev()
    }

    pub(crate) fn count(&self, kind: OperatorKind) -> u64 {
        self.counts.get(&kind).copied().unwrap_or(0)
    }

    pub(crate) fn count_by_origin(&self, origin: &str) -> u64 {
        self.running().filter(|operator| operator.plan.origin == origin).count() as u64
    }

    pub(crate) fn started(&self, origin: &str) -> u64 {
        self.started.get(origin).copied().unwrap_or(0)
    }

    /// Operators that still add a peer to this store or remove one from it.
    pub(crate) fn count_on(&self, store: StoreId) -> u64 {
        self.influence(store).moves.unsigned_abs()
    }

    /// The bytes that operators have yet to copy to a store.
    pub(crate) fn incoming_bytes(&self, store: StoreId) -> i128 {
        self.influence(store).incoming_bytes
    }

    pub(crate) fn is_unanswered(&self, region: RegionId) -> bool {
        self.unanswered.contains(&region)
    }

    /// Notes that a region has sent a heartbeat, or is gone.
    pub(crate) fn on_report(&mut self, region: RegionId) {
        self.unanswered.remove(&region);
        let operator = self.by_region.get(&region).and_then(|id| self.running.get_mut(id));
        if let Some(operator) = operator.filter(|operator| operator.plan.region == region) {
            operator.unanswered_ms = None;
        }
    }

    /// Makes an operator wait for [`Self::release_queued`].
    pub(crate) fn queue(&mut self, id: u64, tree: &RegionTree) -> Option<&Operator> {
        self.running.get_mut(&id)?.is_queued = true;
        self.recount(id, tree);
        self.running.get(&id)
    }

    /// Lets queued operators begin whose stores have fewer than `store_limit` operators.
    pub(crate) fn release_queued(&mut self, store_limit: u64, tree: &RegionTree) {
        let queued = self.running().filter(|operator| operator.is_queued);
        for id in Vec::from_iter(queued.map(|operator| operator.id)) {
            if self.running[&id].stores_moved().all(|store| self.count_on(store) < store_limit) {
                self.running.entry(id).and_modify(|operator| operator.is_queued = false);
                self.recount(id, tree);
            }
        }
    }

    /// The effect of all unfinished steps on a store.
    pub(crate) fn influence(&self, store: StoreId) -> StoreInfluence {
        self.influence.get(&store).copied().unwrap_or_default()
    }

    /// Brings the sums up to date with an operator and its region.
    fn recount(&mut self, id: u64, tree: &RegionTree) {
        let Some(operator) = self.running.get_mut(&id) else { return };
        let current = tree.by_id(operator.plan.region).map(|info| operator.influence(info));
        let earlier = std::mem::replace(&mut operator.counted, current.unwrap_or_default());
        for &(store, more) in &operator.counted {
            *self.influence.entry(store).or_default() += more;
        }
        self.subtract(earlier);
    }

    fn subtract(&mut self, counted: Vec<(StoreId, StoreInfluence)>) {
        for (store, less) in counted {
            *self.influence.entry(store).or_default() += -less;
        }
    }

    /// Starts an operator; false if one of its regions has an operator of the same or higher
    /// priority.
    pub(crate) fn start(
        &mut self,
        id: u64,
        plan: OperatorPlan,
        tree: &RegionTree,
        now_ms: u64,
    ) -> bool {
        let Some(info) = tree.by_id(plan.region).cloned() else { return false };
        let regions: Vec<RegionId> =
            [Some(plan.region), plan.partner].into_iter().flatten().collect();
        let holders: Vec<u64> =
            regions.iter().filter_map(|region| self.by_region.get(region)).copied().collect();
        if holders.iter().any(|holder| self.running[holder].plan.kind >= plan.kind) {
            return false;
        }
        for holder in holders {
            let reason = format!("gives way to operator {id}");
            self.end(holder, OperatorState::Cancelled, reason, now_ms);
        }
        *self.started.entry(plan.origin).or_default() += 1;
        for region in regions {
            self.by_region.insert(region, id);
        }
        *self.counts.entry(plan.kind).or_default() += 1;
        self.running.insert(id, Operator::new(id, plan, info, now_ms));
        self.recount(id, tree);
        true
    }

    pub(crate) fn end(&mut self, id: u64, state: OperatorState, reason: String, now_ms: u64) {
        let Some(mut operator) = self.running.remove(&id) else { return };
        for region in operator.regions() {
            self.by_region.remove(&region);
        }
        *self.counts.entry(operator.plan.kind).or_default() -= 1;
        self.subtract(std::mem::take(&mut operator.counted));
        operator.state = state;
        operator.reason = reason;
        if self.ended.len() == HISTORY_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back((now_ms, operator));
    }

    /// Advances the region's operator; returns the next instruction for the region's leader.
    pub(crate) fn advance(
        &mut self,
        region: RegionId,
        tree: &RegionTree,
        now_ms: u64,
    ) -> Option<pdpb::RegionHeartbeatResponse> {
        let id = *self.by_region.get(&region)?;
        let operator = self.running.get_mut(&id)?;
        // The target of a merge is checked as well, but its leader gets no instruction.
        let instruct = operator.plan.region == region;
        match operator.progress(tree, instruct, now_ms) {
            Progress::Running(instruction) => {
                self.recount(id, tree);
                instruction.map(|instruction| *instruction)
            }
            Progress::Ended(state, reason) => {
                self.end(id, state, reason, now_ms);
                None
            }
        }
    }

    /// Advances all operators, and ends automatic ones whose leader does not answer.
    pub(crate) fn advance_all(
        &mut self,
        tree: &RegionTree,
        now_ms: u64,
    ) -> Vec<pdpb::RegionHeartbeatResponse> {
        let ids: Vec<(u64, RegionId)> =
            self.running().map(|operator| (operator.id, operator.plan.region)).collect();
        let mut instructions = Vec::new();
        for (id, region) in ids {
            let operator = &self.running[&id];
            if operator.plan.kind != OperatorKind::Admin
                && tree.by_id(region).is_some_and(|info| operator.is_unanswered(info, now_ms))
            {
                self.unanswered.insert(region);
                let reason = "the region's leader does not answer".to_owned();
                self.end(id, OperatorState::TimedOut, reason, now_ms);
            } else if let Some(instruction) = self.advance(region, tree, now_ms) {
                instructions.push(instruction);
            }
        }
        instructions
    }

    pub(crate) fn list_running(&self, limit: usize, now_ms: u64) -> Vec<flotillapb::Operator> {
        self.running().take(limit).map(|operator| operator.to_proto(now_ms)).collect()
    }

    /// The finished operators, newest first. The age of each is how long it took.
    pub(crate) fn list_ended(&self, limit: usize) -> Vec<flotillapb::Operator> {
        self.ended().take(limit).map(|(ended_ms, operator)| operator.to_proto(*ended_ms)).collect()
    }
}
