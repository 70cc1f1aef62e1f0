//! The scheduler's records are lost while clients work and regions split and move: first they are
//! put back from an older copy, then emptied and recovered from the stores.
//!
//! Each time all nodes start anew with all clocks an hour behind, and in half of the cases the
//! stores crash, too. Ids and timestamps must stay above all earlier ones. Watchers and snapshots
//! from before the loss must fail, because the schedulers may have forgotten a break in history.

use super::commands::Commands;
use crate::cluster::{Cluster, SchedulerRecords};
use crate::console::link::Link;
use crate::invariants::Failure;
use crate::layout::{store_address, store_id};
use crate::rng::{Rng, Stream};
use crate::run::Run;
use crate::time::Nanos;
use recovery::schedulers::{Options, Outcome, Report, recover};

/// Election timeouts of work before each loss.
const WORK_ELECTIONS: u64 = 8;
/// Election timeouts within which each step must succeed.
const STEP_ELECTIONS_MAX: u64 = 200;
/// The most commands that meet faults.
const FAULTY_COMMANDS_MAX: u64 = 6;

impl Run {
    pub(crate) fn lose_schedulers(&mut self, election: Nanos) -> Result<(), Failure> {
        let mut rng = Rng::new(self.cluster.store_config.seed, Stream::Commands);
        let copy = self.cluster.copy_scheduler_records();
        self.cluster.resume_operations();
        for records in [copy, SchedulerRecords::default()] {
            self.cluster.move_all_clocks(2 * 60);
            self.run_for(Nanos::millis(self.cluster.clock_delays().step_ms) + election.times(3))?;
            self.allocate(election)?;
            self.run_for(election.times(WORK_ELECTIONS))?;
            let before_loss = self.cluster.latest_timestamp();
            self.repeat("the records are replaced", election, |cluster| {
                cluster.replace_scheduler_records(&records)
            })?;
            self.cluster.move_all_clocks(-60);
            let stopped = self.cluster.stop_after_loss();
            // No message outlives a restore: a real one ends with the connection of its sender.
            self.run_for(election)?;
            self.cluster.start_after_loss(stopped)?;
            self.recover_schedulers(election, &mut rng, records.is_empty())?;
            self.repeat("the scheduler is recovered", election, |cluster| {
                cluster.has_own_scheduler() == Some(true)
            })?;
            self.allocate(election)?;
            self.cluster.note_lost_records(before_loss)?;
        }
        self.cluster.operation_driver.stop();
        Ok(())
    }

    /// Repeats `scheduler recover`, first as a dry run, until it says that the schedulers serve.
    fn recover_schedulers(
        &mut self,
        election: Nanos,
        rng: &mut Rng,
        is_empty: bool,
    ) -> Result<(), Failure> {
        let link = Link::new(&self.cluster, rng);
        let faulty_commands = rng.between(1, FAULTY_COMMANDS_MAX);
        let first_store = rng.below(self.cluster.config().stores as u64) as usize;
        let mut options = Options {
            stores: vec![store_address(first_store)],
            allow_missing: false,
            dry_run: true,
        };
        let end = self.cluster.now() + election.times(STEP_ELECTIONS_MAX);
        let mut commands = Commands::new(self, &link);
        while commands.run.cluster.now() < end {
            link.set_faulty(commands.started < faulty_commands);
            let Some(Ok(report)) = commands.run("scheduler recover", recover(&link, &options))?
            else {
                continue;
            };
            let cluster = &commands.run.cluster;
            check_report(cluster, &report, &options, is_empty)?;
            match report.outcome {
                Outcome::NotNeeded | Outcome::Written => return commands.finish(),
                Outcome::DryRun => options.dry_run = false,
                Outcome::StoresMissing => {
                    let members =
                        (0..cluster.store_count).filter(|at| cluster.processes[*at].joined);
                    options.stores = members.map(store_address).collect();
                }
            }
        }
        let what = format!("`scheduler recover` has not succeeded: {}", commands.last_result);
        Err(Failure::new("I14 liveness after lost schedulers", what))
    }

    /// Asks for ids until the scheduler has handed out some, and timestamps.
    fn allocate(&mut self, election: Nanos) -> Result<(), Failure> {
        let id = self.cluster.invariants.unique.id_max();
        let timestamps = self.cluster.counts.timestamps;
        self.repeat("ids and timestamps are allocated", election, |cluster| {
            let has_ids = cluster.invariants.unique.id_max() > id;
            if !has_ids {
                cluster.request_ids();
            }
            has_ids && cluster.counts.timestamps > timestamps
        })
    }

    /// Repeats a step every tick until it returns true.
    fn repeat(
        &mut self,
        what: &str,
        election: Nanos,
        step: impl Fn(&mut Cluster) -> bool,
    ) -> Result<(), Failure> {
        let end = self.cluster.now() + election.times(STEP_ELECTIONS_MAX);
        while !step(&mut self.cluster) {
            if self.cluster.now() >= end {
                let what = format!("not within {STEP_ELECTIONS_MAX} election timeouts: {what}");
                return Err(Failure::new("I14 liveness after lost schedulers", what));
            }
            self.run_for(self.cluster.config().tick)?;
        }
        Ok(())
    }
}

/// Compares what a command says with the cluster. `is_empty` tells how the schedulers were started.
fn check_report(
    cluster: &Cluster,
    report: &Report,
    options: &Options,
    is_empty: bool,
) -> Result<(), Failure> {
    let recorded = report.plan.request.checkpoint.iter().flat_map(|all| &all.stores);
    let answered: Vec<u64> = recorded
        .map(|store| store.id)
        .filter(|id| !report.plan.missing_stores.contains(id))
        .collect();
    let all_answered =
        (0..cluster.config().stores).all(|store| answered.contains(&store_id(store).get()));
    let problem = if !is_empty && report.outcome != Outcome::NotNeeded {
        "schedulers with records were taken for empty"
    } else if is_empty && options.dry_run && cluster.has_own_scheduler() == Some(true) {
        "a dry run has written the records"
    } else if report.outcome == Outcome::Written && !all_answered {
        "the records were written without the inventory of a store"
    } else {
        return Ok(());
    };
    Err(Failure::new("`scheduler recover` does what it says", problem))
}
