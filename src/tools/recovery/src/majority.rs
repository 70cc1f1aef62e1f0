//! Recovery from a lost majority: leads the stores through the steps of [`raftstore::recovery`].
//!
//! # Life of a recovery
//! 1. [`Recovery::survey`] asks the surviving stores, and [`Recovery::plan`] makes a plan.
//! 2. [`Recovery::prepare`] finds the plan again by its id, so that the user can confirm it.
//! 3. [`Recovery::apply`] removes the lost stores, fences the others and lets them execute it.
//! 4. [`Recovery::wait_until_served`] waits for the leaders of the new regions.
//!
//! # Invariants
//! 1. No store executes a plan before all are fenced for it and it was made again under the fences.
//! 2. A plan that a store reports as executed is completed from that record, and never abandoned.
//!    Before that, the same reports give the same plan.
//! 3. The breaks in the history of the recovered ranges are opened before the first store executes
//!    the plan, and closed after the last.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin::recover::Cluster;
use admin::{Clock, Deadline, Error, text};
use proto::flotillapb::{RecoveryFence, RecoveryPlan, RegionPeer, RegionView, SurvivorReport};
use proto::metapb::{Peer, Region};
use raftstore::recovery::{self, fence_of};

use crate::breaks;
use crate::stores::Stores;

/// Time for a store to restart, and for the regions to elect leaders.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// New regions whose ids are allocated with one call.
const REGIONS_PER_CALL: usize = 1024;

/// Why a plan was not carried out to its end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// No store has executed the plan, and a new one is needed.
    #[error(
        "plan {id:08x} is out of date, or was made for other stores; no data were changed. See \
         `flotilla recover plan --lost {}`",
        text::ids(lost)
    )]
    Outdated {
        /// The id of the plan.
        id: u32,
        /// The stores that were named as lost.
        lost: Vec<u64>,
    },
    /// A step has failed. Some stores may have executed the plan.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// What stores have reported of their peers and of earlier recoveries.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    reports: Vec<SurvivorReport>,
    /// The regions that the scheduler knew before the stores were asked. Later ones could result
    /// from an execution that the reports do not show, and would make its plan look out of date.
    known: Vec<Region>,
}

impl Survey {
    /// Asks all stores, and passes the error of each that does not report to `on_failure`. Fails if
    /// none reports.
    pub async fn of_reachable(
        cluster: &dyn Cluster,
        on_failure: &dyn Fn(Error),
    ) -> Result<Survey, Error> {
        let mut reports = Vec::new();
        for store in Stores::without(cluster, &[]).await?.surviving {
            match store.report().await {
                Ok(report) => reports.push(report),
                Err(error) => on_failure(error),
            }
        }
        if reports.is_empty() {
            return Err(client::Error::Unreachable("no store shows its records".to_owned()).into());
        }
        Ok(Survey { reports, known: Vec::new() })
    }

    pub(crate) fn of(reports: Vec<SurvivorReport>, known: Vec<RegionView>) -> Survey {
        Survey { reports, known: known.into_iter().filter_map(|view| view.region).collect() }
    }

    pub(crate) fn plan(&self, lost: &[u64]) -> Result<RecoveryPlan, Error> {
        let plan = recovery::plan(lost, &self.reports, &self.known);
        plan.map_err(|error| Error::refused(error.to_string()))
    }

    /// The plan that some stores have executed, and others not yet.
    pub(crate) fn begun_plan(&self) -> Option<RecoveryPlan> {
        self.unfinished().values().find_map(|fence| self.executed_plan(fence.plan_id))
    }

    /// The fences that wait for the execution of their plan, by store id.
    pub fn unfinished(&self) -> BTreeMap<u64, &RecoveryFence> {
        let fences = self
            .reports
            .iter()
            .filter_map(|report| Some((report.store_id, report.fence.as_ref()?)));
        fences.filter(|(_, fence)| fence.plan_id != 0).collect()
    }

    /// The plans that some store has executed, the oldest first.
    pub fn executed(&self) -> Vec<RecoveryPlan> {
        let mut by_id = BTreeMap::new();
        for report in &self.reports {
            for record in &report.executed {
                let plan = by_id.entry(record.id).or_insert_with(|| record.clone());
                // Each run of the command allocates ids until it sees an execution, so the records
                // of one plan may differ. The store that has created a region knows its id.
                for (range, own) in plan.ranges.iter_mut().zip(&record.ranges) {
                    if own.store_id == report.store_id {
                        range.created = own.created;
                    }
                }
            }
        }
        let mut plans: Vec<RecoveryPlan> = by_id.into_values().collect();
        plans.sort_by_key(|plan| plan.applied_at_ms);
        plans
    }

    fn executed_plan(&self, id: u32) -> Option<RecoveryPlan> {
        self.executed().into_iter().find(|plan| plan.id == id)
    }

    fn highest_peer_id(&self) -> Option<u64> {
        let peers = self.reports.iter().flat_map(|report| &report.peers);
        let members = peers.flat_map(|peer| &peer.region).flat_map(|region| &region.peers);
        members.map(|member| member.id).max()
    }
}

/// Whether a plan changes nothing, because every region has a majority.
pub fn is_empty(plan: &RecoveryPlan) -> bool {
    plan.ranges.is_empty() && plan.discarded.is_empty()
}

/// A plan that waits for the user's confirmation.
pub struct Prepared<'a> {
    /// What will be done.
    pub plan: RecoveryPlan,
    /// Whether some store has executed the plan already.
    pub is_begun: bool,
    stores: Stores<'a>,
}

/// The recovery of a cluster from the loss of some stores.
#[derive(Clone, Copy)]
pub struct Recovery<'a> {
    /// The schedulers and the stores.
    pub cluster: &'a dyn Cluster,
    /// The clock for time limits, and for the time in the record of the recovery.
    pub clock: &'a dyn Clock,
    /// The ids of the stores that will never return.
    pub lost: &'a [u64],
}

impl<'a> Recovery<'a> {
    /// Asks the surviving stores. Fails unless all of them answer, and none of the lost ones.
    pub async fn survey(&self) -> Result<Survey, Error> {
        self.survey_of(&self.stores().await?).await
    }

    /// Decides which peer is kept for each range without a majority. Changes nothing.
    pub fn plan(&self, survey: &Survey) -> Result<RecoveryPlan, Error> {
        survey.plan(self.lost)
    }

    /// Finds the plan with this id. If it is out of date, its fences are removed.
    pub async fn prepare(&self, id: u32) -> Result<Prepared<'a>, ApplyError> {
        let stores = self.stores().await?;
        let survey = self.survey_of(&stores).await?;
        if let Some(plan) = survey.executed_plan(id) {
            return Ok(Prepared { plan, is_begun: true, stores });
        }
        let plan = self.plan(&survey)?;
        if plan.id != id || is_empty(&plan) {
            return self.abandon(&stores, &survey, id).await;
        }
        Ok(Prepared { plan, is_begun: false, stores })
    }

    /// Carries a plan out, and returns it with the ids of the new regions. `on_executed` gets the
    /// id of each store that has done its part.
    pub async fn apply(
        &self,
        prepared: Prepared<'_>,
        on_executed: &dyn Fn(u64),
    ) -> Result<RecoveryPlan, ApplyError> {
        let Prepared { mut plan, is_begun, stores } = prepared;
        if !is_begun {
            self.exclude_lost_stores().await?;
            plan = self.fence(&stores, &plan).await?;
        }
        breaks::open(self.cluster, &plan).await?;
        let mut executing: Vec<_> = stores.surviving.iter().collect();
        executing.retain(|store| plan.surviving_store_ids.contains(&store.id()));
        for store in &executing {
            store.execute(&plan, Deadline::after(self.clock, STEP_TIMEOUT)).await?;
            on_executed(store.id());
        }
        breaks::close(self.cluster, &plan).await?;
        // The recovery is complete. Only the stores' records tell the ids of the new regions.
        let mut records = Survey::default();
        for store in &executing {
            records.reports.push(store.report().await?);
        }
        Ok(records.executed_plan(plan.id).unwrap_or(plan))
    }

    /// Waits until the scheduler knows a leader for every key, after `plan` was applied.
    pub async fn wait_until_served(&self, plan: &RecoveryPlan) -> Result<(), Error> {
        let deadline = Deadline::after(self.clock, STEP_TIMEOUT);
        while let Some(id) = first_unserved(plan, &self.cluster.all_regions().await?) {
            if deadline.next_poll(String::new).await.is_err() {
                return Err(Error::Unhealthy(format!(
                    "the plan was executed, but region {id} has no leader: see `flotilla recover \
                     plan --lost {}`",
                    text::ids(self.lost)
                )));
            }
        }
        Ok(())
    }

    async fn stores(&self) -> Result<Stores<'a>, Error> {
        Stores::without(self.cluster, self.lost).await
    }

    async fn survey_of(&self, stores: &Stores<'_>) -> Result<Survey, Error> {
        let views = self.cluster.all_regions().await?;
        Ok(Survey::of(stores.reports().await?, views))
    }

    /// Checks again that the stores are silent, because the user may have taken long to confirm.
    pub(crate) async fn exclude_lost_stores(&self) -> Result<(), Error> {
        for id in self.stores().await?.to_exclude {
            // After a lost answer the request is repeated, and refused because the store is gone.
            if let Err(error) = self.cluster.exclude_store(id).await
                && self.stores().await?.to_exclude.contains(&id)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Fences all stores, and returns the plan as they are to execute it.
    async fn fence(
        &self,
        stores: &Stores<'_>,
        confirmed: &RecoveryPlan,
    ) -> Result<RecoveryPlan, ApplyError> {
        for store in &stores.surviving {
            store.fence(fence_of(confirmed)).await?;
        }
        let survey = self.survey_of(stores).await?;
        // A store may have accepted the plan from an interrupted command, and executed it by now.
        if let Some(begun) = survey.executed_plan(confirmed.id) {
            return Ok(begun);
        }
        let mut plan = self.plan(&survey)?;
        let is_fenced = plan.discarded.iter().all(|peer| confirmed.discarded.contains(peer));
        if plan.id != confirmed.id || !is_fenced {
            return self.abandon(stores, &survey, confirmed.id).await;
        }
        self.assign_ids(&mut plan, &survey).await?;
        plan.applied_at_ms = self.clock.wall_ms();
        Ok(plan)
    }

    /// Releases the peers that were suspended for a plan that is out of date, and fails.
    async fn abandon<T>(
        &self,
        stores: &Stores<'_>,
        survey: &Survey,
        id: u32,
    ) -> Result<T, ApplyError> {
        let fences = survey.unfinished();
        for store in &stores.surviving {
            if fences.get(&store.id()).is_some_and(|fence| fence.plan_id == id) {
                store.fence(RecoveryFence::default()).await?;
            }
        }
        Err(ApplyError::Outdated { id, lost: self.lost.to_vec() })
    }

    async fn assign_ids(&self, plan: &mut RecoveryPlan, survey: &Survey) -> Result<(), Error> {
        // A scheduler that was restored from a backup does not know the ids of leaderless regions.
        let used = survey.highest_peer_id().unwrap_or(1);
        let like = Region { id: used, peers: vec![Peer::default()], ..Region::default() };
        for ranges in plan.ranges.chunks_mut(REGIONS_PER_CALL) {
            let ids = self.cluster.allocate_ids(like.clone(), ranges.len() as u32).await?;
            for (range, ids) in ranges.iter_mut().zip(ids) {
                let created = |&peer_id| RegionPeer { region_id: ids.new_region_id, peer_id };
                range.created = ids.new_peer_ids.first().map(created);
            }
        }
        Ok(())
    }
}

/// The id of the first region whose requests the scheduler would not route to a leader.
fn first_unserved(plan: &RecoveryPlan, views: &[RegionView]) -> Option<u64> {
    let ended = plan.discarded.iter().filter(|peer| peer.peer_id == 0);
    let ended: BTreeSet<u64> = ended.map(|peer| peer.region_id).collect();
    views.iter().find_map(|view| {
        let id = view.region.as_ref()?.id;
        (view.leader.is_none() || ended.contains(&id)).then_some(id)
    })
}
