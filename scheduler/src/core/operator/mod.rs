//! An operator: a change of one region in several steps.

pub(super) mod builder;
pub(super) mod controller;
pub(super) mod step;

use std::collections::BTreeSet;
use std::ops::{AddAssign, Neg};

use proto::flotillapb::{self, OperatorState};
use proto::ids::{RegionId, StoreId};
use proto::pdpb;
use raftstore::config::REPORT_TIMEOUT_MS;

use self::step::Step;
use super::cluster::region_info::RegionInfo;
use super::cluster::regions::RegionTree;

/// An instruction without effect is repeated after this time.
const REPEAT_MS: u64 = 2000;
/// Longest wait for a region heartbeat after an instruction; an active leader sends one every 10 s.
const ANSWER_TIMEOUT_MS: u64 = 15_000;

/// Determines an operator's limit and its priority: a later kind replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OperatorKind {
    /// Transfers a leader for balance.
    Leader,
    /// Moves a peer for balance.
    Region,
    Merge,
    Split,
    /// Repairs a region's peers.
    Replica,
    /// Requested by an administrator.
    Admin,
}

/// An operator that has not started yet.
#[derive(Clone, Debug)]
pub(crate) struct OperatorPlan {
    pub(super) region: RegionId,
    /// The other region of a merge, which must not change in the meantime.
    pub(super) partner: Option<RegionId>,
    pub(super) kind: OperatorKind,
    /// The name of the checker, balancer or kind of request that has made the plan.
    pub(super) origin: &'static str,
    pub(super) description: String,
    pub(super) steps: Vec<Step>,
}

impl OperatorPlan {
    /// A plan that concerns one region.
    pub(super) fn new(
        region: RegionId,
        kind: OperatorKind,
        origin: &'static str,
        description: String,
        steps: Vec<Step>,
    ) -> Self {
        Self { region, partner: None, kind, origin, description, steps }
    }

    pub(super) fn removes_peer_from(&self, store: StoreId) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::RemovePeer(old) if old.store == store))
    }
}

/// A running or finished operator.
#[derive(Clone, Debug)]
pub(super) struct Operator {
    pub(super) id: u64,
    pub(super) plan: OperatorPlan,
    pub(super) state: OperatorState,
    pub(super) reason: String,
    /// A queued operator holds its region, but sends no instruction and uses no slot of a store
    /// yet.
    pub(super) is_queued: bool,
    region_at_start: RegionInfo,
    /// What the controller has added to its sums for this operator.
    counted: Vec<(StoreId, StoreInfluence)>,
    /// Index of the current step.
    at: usize,
    started_ms: u64,
    step_started_ms: u64,
    instructed_ms: Option<u64>,
    /// The time of the first instruction since the region's last heartbeat.
    pub(super) unanswered_ms: Option<u64>,
    /// For the source of a merge: its version when the merge was sent, and when the region was
    /// frozen.
    merge_sent_version: Option<u64>,
    frozen_version: Option<u64>,
    /// Whether the operator has ended because the stores rolled its merge back.
    is_rolled_back: bool,
}

/// The result of advancing an operator.
#[derive(Debug, PartialEq)]
pub(super) enum Progress {
    /// The operator is not finished. Its instruction, if there is one, must be sent.
    Running(Option<Box<pdpb::RegionHeartbeatResponse>>),
    /// The operator has ended in this state, for this reason.
    Ended(OperatorState, String),
}

/// The effect of an operator's unfinished steps on a store (PD: `StoreInfluence`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StoreInfluence {
    pub(super) score: i64,
    pub(super) leaders: i64,
    pub(super) work: i64,
    pub(super) recent_work: i64,
    /// The peers that are being added or removed. Those of queued operators do not count.
    moves: i64,
    /// The bytes that have yet to be copied to the store.
    incoming_bytes: i128,
}

impl AddAssign for StoreInfluence {
    fn add_assign(&mut self, more: Self) {
        self.score += more.score;
        self.leaders += more.leaders;
        self.work += more.work;
        self.recent_work += more.recent_work;
        self.moves += more.moves;
        self.incoming_bytes += more.incoming_bytes;
    }
}

impl Neg for StoreInfluence {
    type Output = Self;

    fn neg(self) -> Self {
        Self {
            score: -self.score,
            leaders: -self.leaders,
            work: -self.work,
            recent_work: -self.recent_work,
            moves: -self.moves,
            incoming_bytes: -self.incoming_bytes,
        }
    }
}

impl Operator {
    pub(super) fn new(
        id: u64,
        plan: OperatorPlan,
        region_at_start: RegionInfo,
        now_ms: u64,
    ) -> Self {
        assert!(!plan.steps.is_empty(), "an operator does something");
        Self {
            id,
            plan,
            state: OperatorState::Running,
            reason: String::new(),
            is_queued: false,
            region_at_start,
            counted: Vec::new(),
            at: 0,
            started_ms: now_ms,
            step_started_ms: now_ms,
            instructed_ms: None,
            unanswered_ms: None,
            merge_sent_version: None,
            frozen_version: None,
            is_rolled_back: false,
        }
    }

    pub(super) fn regions(&self) -> impl Iterator<Item = RegionId> {
        std::iter::once(self.plan.region).chain(self.plan.partner)
    }

    /// Whether this is a merge whose source is not known to be frozen, so that it can be cancelled.
    pub(super) fn is_unfrozen_merge(&self) -> bool {
        self.plan.partner.is_some() && self.frozen_version.is_none()
    }

    /// Whether the stores did not carry the operator out. Other operators end because the cluster
    /// changed.
    pub(super) fn has_failed(&self) -> bool {
        self.state == OperatorState::TimedOut || self.is_rolled_back
    }

    fn step(&self) -> Option<&Step> {
        self.plan.steps.get(self.at)
    }

    /// Whether a heartbeat of the region is overdue.
    pub(super) fn is_unanswered(&self, info: &RegionInfo, now_ms: u64) -> bool {
        let due_ms = match self.unanswered_ms {
            Some(sent_ms) => sent_ms + ANSWER_TIMEOUT_MS,
            None => info.last_heartbeat_ms.max(self.step_started_ms) + REPORT_TIMEOUT_MS,
        };
        now_ms >= due_ms
    }

    /// Stores that the remaining steps need.
    pub(super) fn required_stores(&self) -> BTreeSet<StoreId> {
        self.plan.steps[self.at..].iter().flat_map(Step::required_stores).collect()
    }

    /// Advances the operator by the region's reported state; with `instruct`, returns the next
    /// instruction.
    pub(super) fn progress(&mut self, tree: &RegionTree, instruct: bool, now_ms: u64) -> Progress {
        let Some(info) = tree.by_id(self.plan.region) else { return self.on_region_gone(tree) };
        while let Some(step) = self.step()
            && step.is_finished(info)
        {
            self.at += 1;
            self.step_started_ms = now_ms;
            self.instructed_ms = None;
        }
        let merging = matches!(self.step(), Some(Step::MergeRegion { .. }));
        if merging && self.was_merge_rolled_back(info.epoch().version) {
            self.is_rolled_back = true;
            let reason = "the stores gave the merge up".to_owned();
            return Progress::Ended(OperatorState::Cancelled, reason);
        }
        let Some(step) = self.step() else {
            return Progress::Ended(OperatorState::Finished, String::new());
        };
        if let Some(reason) = self.overtaken_by(info, tree) {
            return Progress::Ended(OperatorState::Overtaken, reason);
        }
        if self.is_queued {
            self.step_started_ms = now_ms;
            return Progress::Running(None);
        }
        let waited_ms = now_ms.saturating_sub(self.step_started_ms);
        if waited_ms >= step.timeout_ms() {
            let reason = format!("not done after {} s: {step}", waited_ms / 1000);
            return Progress::Ended(OperatorState::TimedOut, reason);
        }
        let was_just_sent =
            self.instructed_ms.is_some_and(|sent_ms| now_ms.saturating_sub(sent_ms) < REPEAT_MS);
        if !instruct || was_just_sent {
            return Progress::Running(None);
        }
        if self.frozen_version.is_some() {
            // Sending the merge again would freeze the region again after its stores have rolled
            // the merge back.
            return Progress::Running(None);
        }
        let instruction = step.instruction(info, tree);
        if instruction.is_some() {
            self.instructed_ms = Some(now_ms);
            self.unanswered_ms.get_or_insert(now_ms);
            if merging {
                self.merge_sent_version.get_or_insert(info.epoch().version);
            }
        }
        Progress::Running(instruction.map(Box::new))
    }

    /// A region's version grows when it is frozen for a merge, and again when the merge is rolled
    /// back.
    fn was_merge_rolled_back(&mut self, version: u64) -> bool {
        match (self.merge_sent_version, self.frozen_version) {
            (Some(sent), None) if version > sent => {
                self.frozen_version = Some(version);
                false
            }
            (_, Some(frozen)) => version > frozen,
            _ => false,
        }
    }

    fn on_region_gone(&self, tree: &RegionTree) -> Progress {
        let target = match self.step() {
            Some(Step::MergeRegion { target }) => tree.by_id(*target),
            _ => None,
        };
        match target {
            Some(target) if target.meta.contains(&self.region_at_start.meta.start_key) => {
                Progress::Ended(OperatorState::Finished, String::new())
            }
            _ => Progress::Ended(OperatorState::Overtaken, "the region is gone".into()),
        }
    }

    /// Why the plan no longer fits, if the region has changed in a way that no step explains.
    fn overtaken_by(&self, info: &RegionInfo, tree: &RegionTree) -> Option<String> {
        let before = self.region_at_start.epoch();
        let now = info.epoch();
        let step = self.step()?;
        if let Step::MergeRegion { target } = step {
            // The merge itself changes the region's epoch.
            let [left, _] = tree.neighbours(info);
            let near = left.is_some_and(|left| left.id() == *target);
            return (!near).then(|| format!("region {target} is not its left neighbour any more"));
        }
        let explained: u64 = self.plan.steps[..=self.at].iter().map(Step::conf_changes).sum();
        if now.conf_ver > before.conf_ver.saturating_add(explained) {
            return Some(format!(
                "its peers changed in another way: conf_ver {} after {}, {explained} explained",
                now.conf_ver, before.conf_ver
            ));
        }
        if let Some(reason) = step.conflict(info) {
            return Some(reason);
        }
        let depends_on_range = matches!(self.plan.kind, OperatorKind::Merge)
            || matches!(step, Step::SplitRegion { .. });
        if depends_on_range && now.version != before.version {
            return Some(format!(
                "its range changed: version {} after {}",
                now.version, before.version
            ));
        }
        None
    }

    /// The effects of the remaining steps. A store may have several.
    fn influence(&self, info: &RegionInfo) -> Vec<(StoreId, StoreInfluence)> {
        let none = StoreInfluence::default();
        let with_work = |work: u64, recent_work: u64| StoreInfluence {
            work: work as i64,
            recent_work: recent_work as i64,
            ..none
        };
        let peer_work = with_work(info.work.of_each_peer, info.work.recent().of_each_peer);
        let leader_work = with_work(info.work.of_leader, info.work.recent().of_leader);
        let peer = StoreInfluence { score: info.score() as i64, ..peer_work };
        let leadership = StoreInfluence { leaders: 1, ..leader_work };
        let removal = StoreInfluence { moves: (!self.is_queued).into(), ..none };
        let incoming_bytes = self.region_at_start.approximate_size.into();
        let copy = StoreInfluence { incoming_bytes, ..removal };

        let mut effects = Vec::new();
        let mut leader = info.leader_store();
        for step in &self.plan.steps[self.at..] {
            match step {
                Step::AddLearner(new) => {
                    effects.push((new.store, copy));
                    if new.find(info).is_none() {
                        effects.push((new.store, peer));
                    }
                }
                Step::RemovePeer(old) => {
                    effects.push((old.store, removal));
                    if old.find(info).is_some() {
                        effects.push((old.store, -peer));
                    }
                }
                Step::TransferLeader { to, leave } => {
                    let has_left = leave.is_some() && leader != *leave;
                    if leader == Some(*to) || has_left {
                        continue;
                    }
                    effects.extend(leader.map(|from| (from, -leadership)));
                    effects.push((*to, leadership));
                    leader = Some(*to);
                }
                _ => {}
            }
        }
        effects
    }

    /// Stores to which a remaining step adds a peer, or from which it removes one.
    pub(super) fn stores_moved(&self) -> impl Iterator<Item = StoreId> {
        let moved = |step: &Step| match step {
            Step::AddLearner(location) | Step::RemovePeer(location) => Some(location.store),
            _ => None,
        };
        self.plan.steps[self.at..].iter().filter_map(moved)
    }

    pub(super) fn to_proto(&self, now_ms: u64) -> flotillapb::Operator {
        flotillapb::Operator {
            operator_id: self.id,
            region_id: self.plan.region.get(),
            origin: self.plan.origin.into(),
            description: self.plan.description.clone(),
            steps: self.plan.steps.iter().map(Step::to_string).collect(),
            step: self.at as u32,
            state: self.state as i32,
            reason: self.reason.clone(),
            age_ms: now_ms.saturating_sub(self.started_ms),
            step_age_ms: Some(now_ms.saturating_sub(self.step_started_ms)),
        }
    }
}
