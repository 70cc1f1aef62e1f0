//! The scheduler's records are lost while clients work and regions split and move: first they are
//! put back from an older copy, then emptied and recovered from the stores.
//!
//! Each time all nodes start anew with their clocks an hour behind, and in half of the cases the
//! stores crash, too. Ids and timestamps must stay above all earlier ones.

use super::cluster::{Cluster, SchedulerRecords};
use super::invariants::Failure;
use super::run::Run;
use super::time::Nanos;

/// Election timeouts of work before each loss.
const WORK_ELECTIONS: u64 = 8;
/// Election timeouts within which each step must succeed.
const STEP_ELECTIONS_MAX: u64 = 200;

impl Run {
    pub(super) fn lose_schedulers(&mut self, election: Nanos) -> Result<(), Failure> {
        let copy = self.cluster.copy_scheduler_records();
        self.cluster.resume_operations();
        for records in [copy, SchedulerRecords::default()] {
            self.cluster.move_scheduler_clocks(2 * 60);
            self.allocate(election)?;
            self.run_for(election.times(WORK_ELECTIONS))?;
            self.repeat("the records are replaced", election, |cluster| {
                cluster.replace_scheduler_records(&records)
            })?;
            self.cluster.move_scheduler_clocks(-60);
            let stopped = self.cluster.stop_after_loss();
            // No message outlives a restore: a real one ends with the connection of its sender.
            self.run_for(election)?;
            self.cluster.start_after_loss(stopped)?;
            self.repeat("the scheduler is recovered", election, Cluster::recover_scheduler)?;
            self.allocate(election)?;
        }
        self.cluster.operation_driver.stop();
        Ok(())
    }

    /// Asks for ids until the scheduler has handed out some, and timestamps.
    fn allocate(&mut self, election: Nanos) -> Result<(), Failure> {
        let (id, timestamps) =
            (self.cluster.invariants.unique.id_max(), self.cluster.counts.timestamps);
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
