//! Stores are lost for good, amid faults, writes, splits, merges and moves. The user runs `recover
//! plan` and `recover apply` until they succeed, and adds new stores.
//!
//! All invariants of a run go on being checked. What a command says must be true, and in the end
//! every region commits writes, no fence is left, and the audit of every run passes. No watcher
//! or snapshot of a recovered range goes on silently.
//!
//! The majority is lost after the clients' histories have been checked, because its recovery may
//! lose acknowledged writes. Lost stores that return are tested in the crate `raftstore`.

use super::commands::Commands;
use crate::cluster::Cluster;
use crate::console::link::Link;
use crate::console::new_regions::all_have_written;
use crate::failure::Failure;
use crate::faults::{Fault, Keep, Nemesis};
use crate::layout::{store_id, store_index};
use crate::rng::{Rng, Stream};
use crate::run::{FAILED_OPERATORS_MAX, Run};
use admin::Clock;
use proto::flotillapb::RecoveryPlan;
use recovery::majority::{self, ApplyError, Recovery, Survey};
use std::cell::Cell;
use std::time::Duration;

/// The most commands that meet faults.
const FAULTY_COMMANDS_MAX: u64 = 40;
/// Commands within which the recovery must succeed once the faults have ended.
const FAULT_FREE_COMMANDS_MAX: u64 = 40;
/// Election timeouts after the recovery within which every region must commit a write.
const SERVICE_ELECTIONS_MAX: u64 = 40;

const LIVENESS: &str = "I14 liveness after a lost majority";
const TRUTH: &str = "`recover` does what it says";

impl Run {
    pub(crate) fn lose_majority(&mut self) -> Result<(), Failure> {
        let mut rng = Rng::new(self.cluster.store_config.seed, Stream::Commands);
        let link = Link::new(&self.cluster, &mut rng);
        let lost = draw_lost_stores(&self.cluster, &mut rng);
        let recovery = Recovery { cluster: &link, clock: &link.clock, lost: &lost };
        let mut user = User { commands: Commands::new(self, &link), link: &link, recovery, rng };
        if user.plan()?.is_some() {
            return Err(Failure::new(TRUTH, "stores that run were accepted as lost"));
        }
        user.lose_stores()?;
        user.recover()?;
        user.wait_for_writes()?;
        user.check_records()?;
        self.cluster.end_watches();

        for spare in self.cluster.config.stores..self.cluster.store_count {
            self.cluster.processes[spare].joined = true;
            self.cluster.inject(Fault::Restart(spare))?;
        }
        self.wait_until(
            "every region has all its copies again",
            FAILED_OPERATORS_MAX,
            is_repaired,
        )?;
        self.cluster.audit().map(drop)
    }
}

/// The ids of two or more stores. At least one store is left.
fn draw_lost_stores(cluster: &Cluster, rng: &mut Rng) -> Vec<u64> {
    let mut ids: Vec<u64> = (0..cluster.config.stores).map(|store| store_id(store).get()).collect();
    rng.shuffle(&mut ids);
    let count = rng.between(2, 3) as usize;
    ids.truncate(count.min(ids.len() - 1));
    ids
}

fn is_repaired(cluster: &Cluster) -> bool {
    cluster.regions().iter().all(|region| region.peers.len() >= cluster.config.replicas)
        && cluster.has_converged()
        && cluster.check_agreement().is_ok()
}

/// The administrator of the cluster.
struct User<'a> {
    commands: Commands<'a>,
    link: &'a Link,
    recovery: Recovery<'a>,
    rng: Rng,
}

/// How `recover apply` has ended.
enum Applied {
    Completely,
    Outdated,
    /// The command has failed, or was killed.
    Interrupted,
}

impl User<'_> {
    /// Begins faults, operations and writes again, and wipes the lost stores some time later.
    fn lose_stores(&mut self) -> Result<(), Failure> {
        let election = self.commands.election();
        let cluster = &mut self.commands.run.cluster;
        let config = cluster.config.clone();
        let faults = Rng::new(self.rng.below(u64::MAX), Stream::Faults);
        // A command needs all survivors at once, which dense faults would hardly ever allow.
        cluster.nemesis = Nemesis::new(config.faults, config.fault_interval.times(3), faults);
        cluster.network.set_config(config.network);
        cluster.disk = config.disk;
        cluster.operation_driver.resume(config.operations);
        cluster.begin_faults();
        self.commands.new_regions.begin_writes(cluster);
        let bounds = cluster.regions().iter().map(|region| region.start_key.clone()).collect();
        cluster.begin_idle_watches(bounds);
        // The stores are lost one after the other, so that the survivors differ.
        for id in self.recovery.lost {
            self.commands.wait(self.rng.span(election, election.times(8)))?;
            let cluster = &mut self.commands.run.cluster;
            cluster.inject(Fault::Crash(store_index(*id), Keep::None))?;
            cluster.processes[store_index(*id)].wipe();
            cluster.counts.stores_lost += 1;
            self.commands.trace(&format!("s{id} is lost"));
        }
        self.commands.run.cluster.operation_driver.stop();
        self.commands.wait(election.times(6))
    }

    /// Repeats an interrupted `apply`, and plans again if it is refused, or out of impatience.
    fn recover(&mut self) -> Result<(), Failure> {
        let faulty_commands = self.rng.between(1, FAULTY_COMMANDS_MAX);
        let mut plan_id = None;
        self.commands.before_loss = self.commands.run.cluster.latest_timestamp();
        self.link.set_faulty(true);
        self.commands.kill_when_accepted = self.rng.chance(600);
        for number in 0..faulty_commands + FAULT_FREE_COMMANDS_MAX {
            if number == faulty_commands {
                self.end_faults()?;
            }
            match plan_id.filter(|_| !self.rng.chance(150)) {
                Some(id) => match self.apply(id)? {
                    Applied::Completely => return self.end_faults(),
                    Applied::Outdated => plan_id = None,
                    Applied::Interrupted => {}
                },
                None => match self.plan()? {
                    Some(plan) if !majority::is_empty(&plan) => plan_id = Some(plan.id),
                    Some(_) if plan_id.is_none() => return self.end_faults(),
                    Some(_) | None => {}
                },
            }
        }
        let state = self.commands.run.cluster.describe();
        Err(Failure::new(LIVENESS, format!("{}; {state}", self.commands.last_result)))
    }

    fn end_faults(&mut self) -> Result<(), Failure> {
        self.commands.run.cluster.heal()?;
        self.commands.finish()
    }

    /// Runs `recover plan`.
    fn plan(&mut self) -> Result<Option<RecoveryPlan>, Failure> {
        let recovery = self.recovery;
        let command = async { recovery.plan(&recovery.survey().await?) };
        Ok(self.commands.run("recover plan", command)?.and_then(Result::ok))
    }

    /// Runs `recover apply`.
    fn apply(&mut self, id: u32) -> Result<Applied, Failure> {
        let recovery = self.recovery;
        let hesitation = self.commands.election().times(self.rng.below(2));
        let command = async {
            let prepared = recovery.prepare(id).await?;
            self.link.clock.sleep(Duration::from_nanos(hesitation.0)).await;
            let plan = recovery.apply(prepared, &|_| {}).await?;
            recovery.wait_until_served(&plan).await?;
            Ok(plan)
        };
        match self.commands.run(&format!("recover apply --plan {id:08x}"), command)? {
            Some(Ok(plan)) => self.check_complete(&plan).map(|()| Applied::Completely),
            Some(Err(ApplyError::Outdated { .. })) => {
                self.check_not_begun(id).map(|()| Applied::Outdated)
            }
            Some(Err(ApplyError::Failed(error))) => {
                self.check_error(&error).map(|()| Applied::Interrupted)
            }
            None => Ok(Applied::Interrupted),
        }
    }

    /// After a success, all stores have executed the plan, the history was broken after that, and
    /// each region that the command names exists.
    fn check_complete(&self, plan: &RecoveryPlan) -> Result<(), Failure> {
        for id in &plan.surviving_store_ids {
            let Some(at) = self.commands.executions.get(&(plan.id, store_index(*id))) else {
                return Err(Failure::new(TRUTH, format!("store {id} has not executed the plan")));
            };
            if !plan.ranges.is_empty() && self.link.break_closed_at.get() < Some(*at) {
                let what = format!("store {id} has executed the plan after the last break");
                return Err(Failure::new("a recovery breaks the history", what));
            }
        }
        let cluster = &self.commands.run.cluster;
        for created in plan.ranges.iter().filter_map(|range| range.created) {
            if cluster.model.region(created.region_id).is_none() {
                let what = format!("no store has created region {}", created.region_id);
                return Err(Failure::new(TRUTH, what));
            }
        }
        cluster.model.check_tiling()
    }

    fn check_not_begun(&self, id: u32) -> Result<(), Failure> {
        if self.commands.executions.keys().any(|(plan_id, _)| *plan_id == id) {
            let what = format!("a store has executed the plan, but {}", self.commands.last_result);
            return Err(Failure::new(TRUTH, what));
        }
        Ok(())
    }

    /// A command must not fail because its own request has removed a store.
    fn check_error(&self, error: &admin::Error) -> Result<(), Failure> {
        for id in self.recovery.lost {
            let removed = scheduler::core::Error::StoreTombstone((*id).into());
            if *error == admin::Error::from_refusal(removed) {
                return Err(Failure::new("a request may be repeated", error.to_string()));
            }
        }
        Ok(())
    }

    fn wait_for_writes(&mut self) -> Result<(), Failure> {
        let since = self.commands.run.cluster.now();
        for _ in 0..SERVICE_ELECTIONS_MAX {
            self.commands.wait(self.commands.election())?;
            if all_have_written(&self.commands.run.cluster, since) {
                return self.commands.run.cluster.model.check_tiling();
            }
        }
        let state = self.commands.run.cluster.describe();
        Err(Failure::new(LIVENESS, format!("not every region commits writes: {state}")))
    }

    /// `recover show` lists each executed plan once, and no recovery as unfinished.
    fn check_records(&mut self) -> Result<(), Failure> {
        let survey = self.show()?;
        let mut shown: Vec<u32> = survey.executed().iter().map(|plan| plan.id).collect();
        shown.sort_unstable();
        let mut executed: Vec<u32> = self.commands.executions.keys().map(|(id, _)| *id).collect();
        executed.dedup();
        if shown != executed {
            return Err(Failure::new(TRUTH, format!("it shows {shown:x?}, not {executed:x?}")));
        }
        match survey.unfinished().first_key_value() {
            Some((store, fence)) => {
                Err(Failure::new("a recovery leaves no fence", format!("store {store}: {fence:?}")))
            }
            None => Ok(()),
        }
    }

    /// Runs `recover show` until all survivors have answered.
    fn show(&mut self) -> Result<Survey, Failure> {
        for _ in 0..FAULT_FREE_COMMANDS_MAX {
            let silent = Cell::new(0);
            let count_silent = |_| silent.set(silent.get() + 1);
            let command = Survey::of_reachable(self.link, &count_silent);
            // Without an executed plan, the lost stores may still be members.
            if let Some(Ok(survey)) = self.commands.run("recover show", command)?
                && (silent.get() == 0 || self.commands.executions.is_empty())
            {
                return Ok(survey);
            }
        }
        Err(Failure::new(LIVENESS, self.commands.last_result.clone()))
    }
}
