//! Decides when to check and balance: each region heartbeat triggers the checks of its region, and
//! each tick gives free slots to queued repairs, a slice of all regions, queued requests and the
//! balancer, in this order.
//!
//! Timestamps wait for a tick, so each of its parts looks at a bounded number of regions.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::flotillapb::OperatorState;
use proto::ids::{RegionId, StoreId};
use proto::pdpb;

use super::balance::{Changes, Motive, Overloads, Search, Slices};
use super::blocked_moves::BlockedMoves;
use super::checkers::AllocPeerId;
use super::load_splits::LoadSplits;
use super::repair_queue::{QueuedRepair, RepairQueue};
use super::scatter::SCATTER_ORIGIN;
use super::size_checkers::DueSplits;
use super::{Blocked, ClusterView};
use crate::core::Scheduler;
use crate::core::cluster::region_info::RegionInfo;
use crate::core::cluster::store::{StateChange, condition_name, with_state};
use crate::core::operator::controller::OperatorController;
use crate::core::operator::{Operator, OperatorKind, OperatorPlan};
use crate::core::record::{Change, Record};

/// Number of regions checked in one tick.
const PATROL_REGIONS: usize = 64;
/// A tick stops reading the repair queue after this many regions whose target stores are busy.
const DEFERRED_REPAIRS_MAX: usize = 32;
/// Most regions that one tick takes from the repair queue; bounds the time of a tick.
const QUEUED_REPAIRS_MAX: usize = 64;
/// Most rounds for one motive in one tick; bounds the time of a tick.
const ROUNDS_MAX: usize = 64;
/// The time between two searches for a motive that has running operators.
const INTERVAL_MS: u64 = 50;
/// Without operators, the interval grows by a third each time, up to this.
const INTERVAL_MS_MAX: u64 = 5000;
/// The same for an overload, which slows clients down while it lasts.
const WORK_INTERVAL_MS_MAX: u64 = 500;

/// Balancers and checkers that can be paused; the names are the origins of their operators.
pub(crate) const BALANCERS: [&str; 6] =
    ["balance-leader", "balance-region", "balance-hot", "merge-small", "split-large", "spread"];

/// The recorded end of a pause that lasts until an administrator resumes the balancer.
pub(crate) const UNTIL_RESUMED: u64 = 0;

/// What causes the check of a region.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    /// A heartbeat comes between ticks, so the queued repairs have not been offered the free slots.
    Heartbeat,
    RepairQueue,
    Patrol,
}

/// The kinds of operators that the check of a region may plan.
#[derive(Clone, Copy)]
struct Allowed {
    repair: bool,
    spread: bool,
    split: bool,
    merge: bool,
}

/// When the balancer next searches for one of its motives, and what it saw last.
#[derive(Debug, Default)]
struct BalancerState {
    slices: Slices,
    next_ms: u64,
    interval_ms: u64,
    view: String,
    changes: Changes,
}

impl BalancerState {
    fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.next_ms
    }

    fn finish_search(&mut self, motive: Motive, busy: bool, view: String, now_ms: u64) {
        let longest_ms = match motive {
            Motive::Work => WORK_INTERVAL_MS_MAX,
            Motive::Leaders | Motive::Data => INTERVAL_MS_MAX,
        };
        self.slices.advance();
        self.view = view;
        self.interval_ms = match busy {
            true => INTERVAL_MS,
            false => (self.interval_ms.max(INTERVAL_MS) * 4 / 3).min(longest_ms),
        };
        self.next_ms = now_ms + self.interval_ms;
    }
}

/// Scheduling state that is not persisted.
#[derive(Debug)]
pub(crate) struct ScheduleState {
    pub(crate) operators: OperatorController,
    /// For each draining or lost store, the number of peers when that began.
    pub(crate) drains: BTreeMap<StoreId, u64>,
    pub(super) due_splits: DueSplits,
    pub(super) load_splits: LoadSplits,
    pub(super) blocked_moves: BlockedMoves,
    repairs: RepairQueue,
    opened_ms: u64,
    /// Whether enough regions have reported; never reset.
    prepared: bool,
    /// Where the next slice of the patrol starts.
    patrol: Bytes,
    overloads: Overloads,
    balancers: BTreeMap<&'static str, BalancerState>,
}

impl ScheduleState {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            operators: OperatorController::default(),
            drains: BTreeMap::new(),
            due_splits: DueSplits::default(),
            load_splits: LoadSplits::default(),
            blocked_moves: BlockedMoves::default(),
            repairs: RepairQueue::default(),
            opened_ms: now_ms,
            prepared: false,
            patrol: Bytes::new(),
            overloads: Overloads::default(),
            balancers: BTreeMap::new(),
        }
    }

    /// Waits anew for the regions to report.
    pub(crate) fn restart_preparation(&mut self, now_ms: u64) {
        self.opened_ms = now_ms;
    }

    pub(crate) fn queued_repairs(&self) -> usize {
        self.repairs.len()
    }

    /// What a balancer saw in its last round.
    pub(crate) fn last_view(&self, balancer: &str) -> &str {
        self.balancers.get(balancer).map_or("", |balancer| &balancer.view)
    }
}

impl Scheduler {
    pub(crate) fn cluster_view(&self, now_ms: u64) -> ClusterView<'_> {
        ClusterView {
            settings: &self.settings,
            stores: &self.stores,
            tree: &self.regions,
            operators: &self.schedule.operators,
            load_splits: &self.schedule.load_splits,
            first_replicas: self.config.replicas as usize,
            now_ms,
        }
    }

    /// Makes a plan. Ids of new peers come from the persisted window, so that nothing has to be
    /// committed first.
    pub(crate) fn plan<R>(
        &mut self,
        now_ms: u64,
        decide: impl FnOnce(ClusterView<'_>, AllocPeerId<'_>) -> R,
    ) -> R {
        let view = ClusterView {
            settings: &self.settings,
            stores: &self.stores,
            tree: &self.regions,
            operators: &self.schedule.operators,
            load_splits: &self.schedule.load_splits,
            first_replicas: self.config.replicas as usize,
            now_ms,
        };
        let ids = &mut self.ids;
        decide(view, &mut || Some(ids.try_take(1)?.start.into()))
    }

    /// Starts an operator and returns its id; `None` if one of its regions is busy or no id is
    /// available.
    pub(crate) fn start_operator(&mut self, mut plan: OperatorPlan, now_ms: u64) -> Option<u64> {
        self.cluster_view(now_ms).choose_successor_with_space(&mut plan);
        let id = self.ids.try_take(1)?.start;
        self.schedule.operators.start(id, plan, &self.regions, now_ms).then_some(id)
    }

    /// Does the periodic work; call it every 100 ms to 1 s while leading. Each instruction is sent
    /// to the store of its `target_peer`; a lost one is repeated after the region's next heartbeat.
    pub fn tick(&mut self, unix_ms: u64) -> (Change, Vec<pdpb::RegionHeartbeatResponse>) {
        let now_ms = self.time.observe(unix_ms);
        let mut change = Change::default();
        self.history.tick(&self.stores, &self.settings, unix_ms, now_ms);
        self.work_history.tick(&self.regions, unix_ms, now_ms);
        self.cancel_stuck_operators(now_ms);
        let prepared = self.is_prepared(now_ms);
        if prepared {
            self.start_queued_repairs(unix_ms, now_ms);
            self.patrol(unix_ms, now_ms);
        }
        self.schedule.operators.release_queued(self.settings.store_operator_limit, &self.regions);
        if prepared {
            self.balance_all(unix_ms, now_ms);
            self.refresh_blocked_moves(unix_ms, now_ms);
            self.update_leaving_stores(&mut change, now_ms);
        }
        (change, self.schedule.operators.advance_all(&self.regions, now_ms))
    }

    /// Cancels operators whose region or target store cannot execute them.
    fn cancel_stuck_operators(&mut self, now_ms: u64) {
        let view = self.cluster_view(now_ms);
        let mut stuck = Vec::new();
        for operator in view.operators.running() {
            if let Some(reason) = view.why_stuck(operator) {
                stuck.push((operator.id, reason));
            }
        }
        for (id, reason) in stuck {
            self.schedule.operators.end(id, OperatorState::Cancelled, reason, now_ms);
        }
    }

    /// Whether enough is known to schedule: four regions of five have reported, or `prepare_ms` is
    /// over.
    fn is_prepared(&mut self, now_ms: u64) -> bool {
        if self.awaits_stores() {
            return false;
        }
        let led = self.regions.led_count();
        let all = self.regions.len();
        let most_have_reported = all > 0 && led * 5 >= all * 4;
        let waited_ms = now_ms.saturating_sub(self.schedule.opened_ms);
        let is_wait_over = self.is_bootstrapped() && waited_ms >= self.settings.prepare_ms;
        if most_have_reported || is_wait_over {
            self.schedule.prepared = true;
        }
        self.schedule.prepared
    }

    /// Checks a region after its heartbeat; returns the instruction for its leader.
    pub(crate) fn schedule_region(
        &mut self,
        region: RegionId,
        unix_ms: u64,
        now_ms: u64,
    ) -> Option<pdpb::RegionHeartbeatResponse> {
        self.watch_size(region, now_ms);
        self.schedule.operators.on_report(region);
        let instruction = self.schedule.operators.advance(region, &self.regions, now_ms);
        if instruction.is_none() && self.is_prepared(now_ms) {
            self.refresh_repairs(RepairQueue::on_heartbeat, now_ms);
            self.check_region(region, Trigger::Heartbeat, unix_ms, now_ms);
            return self.schedule.operators.advance(region, &self.regions, now_ms);
        }
        instruction
    }

    /// Forgets a region that others have replaced, and ends its operator.
    pub(crate) fn on_region_displaced(&mut self, region: RegionId, now_ms: u64) {
        self.schedule.due_splits.forget(region);
        self.schedule.load_splits.forget(region);
        self.schedule.operators.on_report(region);
        let _ = self.schedule.operators.advance(region, &self.regions, now_ms);
    }

    /// Checks the next slice of regions, in key order. After the last slice it begins again.
    fn patrol(&mut self, unix_ms: u64, now_ms: u64) {
        let from = self.schedule.patrol.clone();
        let slice: Vec<(RegionId, Bytes)> = self
            .regions
            .entries_from(&from, PATROL_REGIONS)
            .map(|info| (info.id(), info.meta.end_key.clone()))
            .collect();
        self.schedule.patrol = match slice.last() {
            Some((_, end)) if slice.len() == PATROL_REGIONS => end.clone(),
            _ => Bytes::new(),
        };
        for (region, _) in slice {
            self.check_region(region, Trigger::Patrol, unix_ms, now_ms);
        }
    }

    fn refresh_repairs(&mut self, refresh: fn(&mut RepairQueue, ClusterView<'_>), now_ms: u64) {
        let mut repairs = std::mem::take(&mut self.schedule.repairs);
        refresh(&mut repairs, self.cluster_view(now_ms));
        self.schedule.repairs = repairs;
    }

    fn refresh_blocked_moves(&mut self, unix_ms: u64, now_ms: u64) {
        let mut blocked = std::mem::take(&mut self.schedule.blocked_moves);
        blocked.refresh(self.cluster_view(now_ms), |name| self.is_paused(name, unix_ms));
        self.schedule.blocked_moves = blocked;
    }

    pub(crate) fn has_repair_slot(&self) -> bool {
        self.schedule.operators.count(OperatorKind::Replica) < self.settings.replica_schedule_limit
    }

    /// Gives the free repair slots to the regions with the fewest live copies.
    fn start_queued_repairs(&mut self, unix_ms: u64, now_ms: u64) {
        self.refresh_repairs(RepairQueue::on_tick, now_ms);
        let mut last = None;
        let mut taken = 0;
        let mut deferred = 0;
        while taken < QUEUED_REPAIRS_MAX
            && deferred < DEFERRED_REPAIRS_MAX
            && self.has_repair_slot()
            && let Some(entry) = self.schedule.repairs.take_after(last)
        {
            let is_queued_again =
                self.check_region(entry.region, Trigger::RepairQueue, unix_ms, now_ms);
            if is_queued_again {
                deferred += 1;
            }
            taken += 1;
            last = Some(entry);
        }
    }

    /// Starts the operator that a region needs most, if it has none; returns whether a repair was
    /// queued instead.
    fn check_region(
        &mut self,
        region: RegionId,
        trigger: Trigger,
        unix_ms: u64,
        now_ms: u64,
    ) -> bool {
        let view = self.cluster_view(now_ms);
        let Some(info) = self.regions.by_id(region) else { return false };
        let info = view.with_store_reports(info);
        let entry = QueuedRepair { live_copies: view.live_copies(&info), region };
        self.cancel_for_repair(&info, now_ms);
        if self.schedule.operators.of_region(region).is_some() {
            return false;
        }
        let yields = trigger == Trigger::Heartbeat && self.schedule.repairs.has_more_urgent(entry);
        let has_slot = !yields && self.has_repair_slot();
        let allowed = Allowed {
            repair: has_slot,
            spread: has_slot && trigger == Trigger::Patrol && !self.is_paused("spread", unix_ms),
            split: !self.is_paused("split-large", unix_ms),
            merge: !self.is_paused("merge-small", unix_ms),
        };
        match self.plan(now_ms, |view, alloc_peer| view.run_checkers(&info, allowed, alloc_peer)) {
            Ok(Some(plan)) => {
                self.start_operator(plan, now_ms);
                false
            }
            Err(Blocked::Limits) => {
                self.schedule.repairs.push(entry);
                true
            }
            Ok(None) | Err(Blocked::Reason(_)) => false,
        }
    }

    /// Cancels a merge if the region has lost a peer: a region freezes only when all its peers
    /// follow, so the merge could not succeed and would block the repair of both regions. Other
    /// repairs do not count, since a merge itself adds learners and joint memberships. A queued
    /// operator is cancelled as well.
    fn cancel_for_repair(&mut self, info: &RegionInfo, now_ms: u64) {
        let busy = self.schedule.operators.of_region(info.id());
        let Some(operator) = busy.filter(|busy| busy.is_unfrozen_merge() || busy.is_queued) else {
            return;
        };
        if self.cluster_view(now_ms).has_lost_peer(info) {
            let id = operator.id;
            let region = info.id();
            let reason = format!("region {region} has lost a peer: its repair comes first");
            self.schedule.operators.end(id, OperatorState::Cancelled, reason, now_ms);
        }
    }

    fn balance_all(&mut self, unix_ms: u64, now_ms: u64) {
        let mut overloads = std::mem::take(&mut self.schedule.overloads);
        overloads.observe(self.cluster_view(now_ms));
        for motive in Motive::ALL {
            let mut state = self.schedule.balancers.remove(motive.name()).unwrap_or_default();
            if state.is_due(now_ms) && !self.is_paused(motive.name(), unix_ms) {
                self.balance_for(motive, &mut state, &mut overloads, now_ms);
            }
            self.schedule.balancers.insert(motive.name(), state);
        }
        self.schedule.overloads = overloads;
    }

    /// Runs rounds until one starts nothing. The view of the first is kept.
    fn balance_for(
        &mut self,
        motive: Motive,
        state: &mut BalancerState,
        overloads: &mut Overloads,
        now_ms: u64,
    ) {
        let mut search = Search {
            slices: std::mem::take(&mut state.slices),
            is_at_rest: state.changes.is_at_rest(self.cluster_view(now_ms)),
            gateway_prefixes: self.gateway_prefixes(),
            ..Search::default()
        };
        let mut first_view = None;
        for _ in 0..ROUNDS_MAX {
            let round = self.plan(now_ms, |view, alloc_peer| {
                view.balance(motive, overloads, &mut search, alloc_peer)
            });
            first_view.get_or_insert(round.view);
            if !self.start_operators(round.plans, now_ms) {
                break;
            }
            if let Some(store) = round.relieved {
                overloads.note_relief(store, now_ms);
            }
        }
        state.slices = search.slices;
        let busy = self.schedule.operators.count_by_origin(motive.name()) > 0;
        state.finish_search(motive, busy, first_view.unwrap_or_default(), now_ms);
    }

    pub(crate) fn gateway_prefixes(&self) -> Vec<Bytes> {
        self.registrations.gateways.iter().map(|gateway| gateway.prefix.clone()).collect()
    }

    /// Tries to start each plan; returns whether any has started.
    fn start_operators(&mut self, plans: Vec<OperatorPlan>, now_ms: u64) -> bool {
        let mut has_started = false;
        for plan in plans {
            has_started |= self.start_operator(plan, now_ms).is_some();
        }
        has_started
    }

    /// Updates the progress of draining stores; a lost store without peers becomes a tombstone.
    /// One that no administrator gave up has `max_store_down_ms` to return.
    fn update_leaving_stores(&mut self, change: &mut Change, now_ms: u64) {
        let leaving: Vec<StoreId> = self
            .stores
            .iter()
            .filter(|store| store.is_leaving() && !store.is_tombstone())
            .map(|store| store.id())
            .collect();
        self.schedule.drains.retain(|store, _| leaving.contains(store));
        for store in leaving {
            let peers = self.regions.peer_count(store) as u64;
            let total = self.schedule.drains.entry(store).or_default();
            *total = (*total).max(peers);
            let lost = self.stores.get(store).filter(|info| info.is_lost());
            if let Some(info) = lost
                && (info.is_given_up() || !info.is_alive(now_ms, self.settings.max_store_down_ms))
                && self.why_not_empty(store).is_none()
            {
                change.put(Record::Store(with_state(info.meta.clone(), StateChange::Remove)));
            }
        }
    }

    /// Why a store may still have peers; `None` if it certainly has none.
    pub(crate) fn why_not_empty(&self, store: StoreId) -> Option<String> {
        let peers = self.regions.peer_count(store);
        let unheard = self.regions.len() - self.regions.led_count();
        let coming = self.schedule.operators.count_on(store);
        let reports_empty = self.stores.get(store).is_some_and(|store| {
            !store.is_disconnected(&self.settings, self.time.now_ms())
                && store.stats.as_ref().is_some_and(|stats| stats.is_empty)
        });
        if peers > 0 {
            Some(format!("store {store} still has {peers} peers"))
        } else if coming > 0 {
            Some(format!("{coming} operators still move peers to or from store {store}"))
        } else if !reports_empty && (unheard > 0 || !self.regions.is_whole()) {
            let what = "have not reported since the scheduler started";
            Some(format!("{} regions {what}: they may have peers on store {store}", unheard.max(1)))
        } else {
            None
        }
    }

    pub(super) fn is_paused(&self, balancer: &str, unix_ms: u64) -> bool {
        self.pauses
            .get(balancer)
            .is_some_and(|&until_ms| until_ms == UNTIL_RESUMED || unix_ms < until_ms)
    }
}

impl ClusterView<'_> {
    /// Runs the allowed checkers, the most urgent first, until one has a plan. A needed repair that
    /// is not allowed blocks all the others.
    fn run_checkers(
        &self,
        info: &RegionInfo,
        allowed: Allowed,
        alloc_peer: AllocPeerId<'_>,
    ) -> Result<Option<OperatorPlan>, Blocked> {
        if !allowed.repair && self.needed_repair(info)?.is_some() {
            return Err(Blocked::Limits);
        }
        if allowed.repair
            && let Some(plan) = self.check_peers(info, alloc_peer)?
        {
            return Ok(Some(plan));
        }
        if allowed.spread
            && let Some(plan) = self.check_isolation(info, alloc_peer)
        {
            return Ok(Some(plan));
        }
        if allowed.split
            && let Some(plan) = self.check_split(info)
        {
            return Ok(Some(plan));
        }
        if allowed.merge {
            return Ok(self.check_merge(info, alloc_peer));
        }
        Ok(None)
    }

    /// Why an operator cannot go on; `None` if it can. It waits for a disconnected store only if
    /// an administrator has chosen that store, and then until it is down.
    fn why_stuck(&self, operator: &Operator) -> Option<String> {
        let OperatorPlan { kind, origin, .. } = operator.plan;
        let is_automatic = kind != OperatorKind::Admin || origin == SCATTER_ORIGIN;
        for store in operator.required_stores() {
            if self.is_dead(store) || (is_automatic && self.is_disconnected(store)) {
                return Some(format!("store {store} is {}", condition_name(self.condition(store))));
            }
        }
        let info = self.tree.by_id(operator.plan.region)?;
        self.why_leaderless(info).map(str::to_owned)
    }
}
