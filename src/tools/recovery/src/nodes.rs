//! Recovery of a cluster of nodes that has lost most of its machines. It puts the recovery of the
//! [`schedulers`] and that of the [`majority`] of regions behind one plan.
//!
//! # Life of a recovery
//! 1. [`Loss::survey`] asks the survivors, which needs no scheduler, and makes the plan. It
//!    refuses if the given endpoints know no leading scheduler, but another survivor does.
//! 2. If the schedulers have no leader, [`Loss::replace_schedulers`] makes the surviving nodes
//!    discard theirs. One of them begins a new group, which gets its records from the stores.
//! 3. [`Loss::recover_regions`] removes the lost stores, and recovers the regions.
//!
//! The founder of the new group is told last. So once that group exists, no survivor has a member
//! of the old one, and a repeated command goes on from there.

use std::time::Duration;

use admin::nodes::control::Control;
use admin::recover::Cluster;
use admin::{Admin, CALL_TIMEOUT, Clock, Deadline, Error, describe};
use futures::future::{join_all, try_join_all};
use proto::flotillapb::{RecoveryPlan, StoreLife};
use proto::internalpb::{LeaveLostGroupRequest, Opening};
use proto::metapb::{Store, StoreState};
use security::{Security, host_port};

use crate::majority::{self, ApplyError, Recovery, Survey};
use crate::schedulers::{self, Answers, Options};

/// Schedulers that have a majority elect a leader within this time.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(8);
/// A leader that has just lost its majority answers for less than this.
const STEP_DOWN_TIME: Duration = Duration::from_secs(3);
/// Time for a node to restart, and for the scheduler to miss a store.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// For this long, a plan that has become out of date is made again.
const REPLAN_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a cluster's schedulers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedulers {
    /// They serve the cluster.
    Serving,
    /// They have no leader.
    Lost,
    /// A new group has no records yet.
    Replaced,
}

/// What a cluster has lost, and the plan for its regions.
pub struct Loss {
    /// The state of the schedulers.
    pub schedulers: Schedulers,
    /// The stores that answer.
    pub survivors: Vec<Store>,
    /// The stores that do not.
    pub lost: Vec<Store>,
    /// The plan for the regions. It is made again once there are schedulers.
    pub plan: RecoveryPlan,
    /// Whether an earlier command has begun to carry the plan out.
    pub is_begun: bool,
    /// The cluster as the stores know it. Calls to its schedulers may fail.
    admin: Admin,
}

impl Loss {
    /// Asks the servers at `endpoints`, and all that they know. Changes nothing.
    pub async fn survey(
        endpoints: &[String],
        security: &Security,
        clock: &dyn Clock,
    ) -> Result<Loss, Error> {
        let leader = await_leader(endpoints, security, clock).await?;
        let (schedulers, admin, stores) = match leader {
            Some((admin, Opening::Open | Opening::AwaitsRestore)) => {
                let stores = admin.stores(0).await?.into_iter().filter_map(|view| view.store);
                (Schedulers::Serving, admin, stores.collect())
            }
            Some((_, Opening::AwaitsRecovery)) | None => {
                let (admin, stores) = ask_stores(endpoints, security).await?;
                (leader.map_or(Schedulers::Lost, |_| Schedulers::Replaced), admin, stores)
            }
        };
        let mut members: Vec<Store> = stores.clone();
        members.retain(|store| store.state() != StoreState::Tombstone);
        let found = join_all(members.iter().map(|store| find(&admin, store, endpoints))).await;
        let plan = RecoveryPlan::default();
        let survivors = Vec::new();
        let lost = Vec::new();
        let mut loss = Loss { schedulers, survivors, lost, plan, is_begun: false, admin };
        for (store, found) in members.into_iter().zip(found) {
            match found {
                Some(survivor) => loss.survivors.push(survivor),
                None => loss.lost.push(store),
            }
        }
        loss.make_plan(&stores).await?;
        Ok(loss)
    }

    async fn make_plan(&mut self, stores: &[Store]) -> Result<(), Error> {
        let report = async |store: &Store| {
            let failed =
                |status| Error::refused(format!("{}: {}", store.address, describe(&status)));
            self.admin.report(store).await.map_err(failed)
        };
        let reports = try_join_all(self.survivors.iter().map(report)).await?;
        // An interrupted command may have removed stores that the regions still count on.
        let peers = reports.iter().flat_map(|report| &report.peers).flat_map(|peer| &peer.region);
        let holders: Vec<u64> =
            peers.flat_map(|region| &region.peers).map(|peer| peer.store_id).collect();
        let removed = stores.iter().filter(|store| store.state() == StoreState::Tombstone);
        self.lost.extend(removed.filter(|store| holders.contains(&store.id)).cloned());

        let known = match self.schedulers {
            Schedulers::Serving => self.admin.all_regions().await?,
            Schedulers::Lost | Schedulers::Replaced => Vec::new(),
        };
        let survey = Survey::of(reports, known);
        if let Some(begun) = survey.begun_plan() {
            let lost = [self.lost_ids(), begun.lost_store_ids.clone()].concat();
            self.lost = stores.iter().filter(|store| lost.contains(&store.id)).cloned().collect();
            self.plan = begun;
            self.is_begun = true;
        } else if !self.lost.is_empty() {
            self.plan = survey.plan(&self.lost_ids())?;
        }
        Ok(())
    }

    /// The ids of the lost stores.
    pub fn lost_ids(&self) -> Vec<u64> {
        self.lost.iter().map(|store| store.id).collect()
    }

    /// Whether the cluster needs a recovery. If not, it repairs itself.
    pub fn is_disaster(&self) -> bool {
        self.schedulers != Schedulers::Serving || !majority::is_empty(&self.plan)
    }

    /// Gives the cluster a new group of schedulers, unless its own serves.
    pub async fn replace_schedulers(&self, clock: &dyn Clock) -> Result<(), Error> {
        if self.schedulers == Schedulers::Serving {
            return Ok(());
        }
        if self.schedulers == Schedulers::Lost {
            self.leave_lost_group(clock).await?;
        }
        let stores = self.addresses();
        let options = Options { stores, allow_missing: true, dry_run: false };
        let deadline = Deadline::after(clock, STEP_TIMEOUT);
        // The stores of the restarted nodes take some time to answer.
        for store in &self.survivors {
            while !self.admin.answers(store).await {
                deadline.next_poll(|| format!("the store at {} starts", store.address)).await?;
            }
        }
        let admin = self.connect(&deadline).await?;
        schedulers::recover(&admin, &options).await.map(drop)
    }

    async fn leave_lost_group(&self, clock: &dyn Clock) -> Result<(), Error> {
        let security = &self.admin.security;
        let mut nodes = Vec::new();
        for store in &self.survivors {
            let node = Control { address: &store.address, security };
            match node.describe().await {
                Ok(Some(_)) => nodes.push((store.id, node)),
                Ok(None) => {
                    return Err(Error::refused(format!(
                        "{} is a separate store; nothing was changed. `flotilla scheduler \
                         recover` recovers separate schedulers",
                        store.address
                    )));
                }
                Err(status) => return Err(client::Error::Unreachable(describe(&status)).into()),
            }
        }
        let survivors = self.addresses();
        for (position, (store_id, node)) in nodes.into_iter().enumerate().rev() {
            let request = LeaveLostGroupRequest {
                cluster_id: self.admin.cluster_id,
                store_id,
                survivors: survivors.clone(),
                founds: position == 0,
            };
            node.leave_lost_group(request, &Deadline::after(clock, STEP_TIMEOUT)).await?;
        }
        Ok(())
    }

    /// Removes the lost stores, and makes all regions serve. Returns the plan as it was executed.
    pub async fn recover_regions(
        &self,
        clock: &dyn Clock,
        on_executed: &dyn Fn(u64),
    ) -> Result<RecoveryPlan, ApplyError> {
        let deadline = Deadline::after(clock, STEP_TIMEOUT);
        let admin = self.connect(&deadline).await?;
        let lost = self.lost_ids();
        if lost.is_empty() {
            return Ok(RecoveryPlan::default());
        }
        let is_expected = |id| lost.contains(&id);
        while admin.stores(0).await?.iter().any(|view| {
            view.life() == StoreLife::Up && view.store.as_ref().is_some_and(|it| is_expected(it.id))
        }) {
            deadline.next_poll(|| "the scheduler still expects a lost store".to_owned()).await?;
        }

        // Empty nodes may join meanwhile, and each changes the plan without changing the loss.
        let recovery = Recovery { cluster: &admin, clock, lost: &lost };
        let deadline = Deadline::after(clock, REPLAN_TIMEOUT);
        loop {
            match self.plan_and_apply(recovery, on_executed).await {
                Err(ApplyError::Outdated { .. })
                    if deadline.next_poll(String::new).await.is_ok() => {}
                outcome => return outcome,
            }
        }
    }

    async fn plan_and_apply(
        &self,
        recovery: Recovery<'_>,
        on_executed: &dyn Fn(u64),
    ) -> Result<RecoveryPlan, ApplyError> {
        let plan = match self.is_begun {
            true => self.plan.clone(),
            false => recovery.plan(&recovery.survey().await?)?,
        };
        if majority::is_empty(&plan) {
            recovery.exclude_lost_stores().await?;
            return Ok(plan);
        }
        if emptied_ranges(&plan) > emptied_ranges(&self.plan) {
            let reason = "more ranges would lose their data than the plan has shown; none were \
                          changed: repeat the command";
            return Err(Error::refused(reason).into());
        }
        let plan = recovery.apply(recovery.prepare(plan.id).await?, on_executed).await?;
        recovery.wait_until_served(&plan).await?;
        Ok(plan)
    }

    fn addresses(&self) -> Vec<String> {
        self.survivors.iter().map(|store| store.address.clone()).collect()
    }

    async fn connect(&self, deadline: &Deadline<'_>) -> Result<Admin, Error> {
        if self.schedulers == Schedulers::Serving {
            return Ok(self.admin.clone());
        }
        loop {
            match Admin::connect(&self.addresses(), ELECTION_TIMEOUT, &self.admin.security).await {
                Ok(admin) => return Ok(admin),
                Err(error) => deadline.next_poll(|| error.to_string()).await?,
            }
        }
    }
}

/// The store with the address at which it answers. No scheduler may have heard of a new one yet.
async fn find(admin: &Admin, store: &Store, endpoints: &[String]) -> Option<Store> {
    let given = endpoints.iter().map(|url| host_port(url));
    for address in [store.address.clone()].into_iter().chain(given) {
        let store = Store { address, ..store.clone() };
        if admin.answers(&store).await {
            return Some(store);
        }
    }
    None
}

fn emptied_ranges(plan: &RecoveryPlan) -> usize {
    plan.ranges.iter().filter(|range| range.survivor.is_none()).count()
}

/// The schedulers and whom they serve, unless they stay without a leader.
async fn await_leader(
    endpoints: &[String],
    security: &Security,
    clock: &dyn Clock,
) -> Result<Option<(Admin, Opening)>, Error> {
    let deadline = Deadline::after(clock, ELECTION_TIMEOUT);
    loop {
        let asked = async {
            let admin = Admin::connect(endpoints, CALL_TIMEOUT, security).await?;
            admin.opening(false).await?;
            clock.sleep(STEP_DOWN_TIME).await;
            let opening = admin.opening(false).await?.opening();
            Ok((admin.with_time_limit(ELECTION_TIMEOUT), opening))
        };
        match asked.await {
            Ok(found) => return Ok(Some(found)),
            Err(denied @ Error::PermissionDenied(_)) => return Err(denied),
            Err(_) if deadline.next_poll(String::new).await.is_ok() => {}
            Err(_) => return Ok(None),
        }
    }
}

/// The cluster of the stores at `endpoints`, and all stores that their checkpoints name. Fails if
/// its schedulers serve any of them.
async fn ask_stores(
    endpoints: &[String],
    security: &Security,
) -> Result<(Admin, Vec<Store>), Error> {
    let unknown = Admin::unconnected(endpoints, 0, CALL_TIMEOUT, security)?;
    let answers = Answers::collect(&unknown, endpoints).await?;
    answers.check_schedulers_lost()?;
    let request = answers.plan()?.request;
    let admin = Admin::unconnected(endpoints, request.cluster_id, CALL_TIMEOUT, security)?;
    Ok((admin, request.checkpoint.unwrap_or_default().stores))
}
