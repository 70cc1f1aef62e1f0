//! Scenarios in which the wall clock of one machine is wrong for long. The machine has the first
//! store, which leads the region, and the first scheduler node.

use super::script::{ELECTION, Result, Scenario};
use crate::cluster::Cluster;
use crate::faults::{Fault, Keep};
use crate::run::Run;
use crate::scheduler::SCHEDULER_REGION;

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "lasting-clock-step",
        configure: |config| config.schedulers = 3,
        script: lasting_step,
    },
    Scenario { name: "start-with-wrong-clock", configure: |_| {}, script: start_with_wrong_clock },
];

const STEP_MS: i64 = 3 * 3_600_000;

/// The clock steps ahead and then back, and meanwhile its node loses and regains the leadership.
fn lasting_step(run: &mut Run) -> Result {
    let node = run.cluster.store_count;
    run.until("the stores know the time", Cluster::stores_know_the_time)?;
    for step_ms in [STEP_MS, -2 * STEP_MS] {
        run.cluster.inject(Fault::Jump(node, step_ms))?;
        for leader in [node, node + 1, node] {
            run.transfer_leader(SCHEDULER_REGION, leader)?;
            run.run_for(ELECTION.times(8))?;
        }
    }
    Ok(())
}

/// All machines stop. The one with the wrong clock starts first, and the others one by one.
fn start_with_wrong_clock(run: &mut Run) -> Result {
    let node = run.cluster.store_count;
    for step_ms in [STEP_MS, -2 * STEP_MS] {
        run.until("the stores know the time", Cluster::stores_know_the_time)?;
        let processes = [node, 0, 1, 2];
        for process in processes {
            run.cluster.inject(Fault::Crash(process, Keep::All))?;
        }
        run.cluster.inject(Fault::Jump(node, step_ms))?;
        run.cluster.inject(Fault::Restart(node))?;
        for &store in &processes[1..] {
            run.cluster.inject(Fault::Restart(store))?;
            // A scheduler that starts waits up to 5 s for the checkpoints of the stores.
            run.run_for(ELECTION.times(if store == 0 { 60 } else { 10 }))?;
        }
    }
    Ok(())
}
