//! Scenarios of leader transfers.

use super::script::{ELECTION, LEFT, REGION, Result, Scenario, TICK, led_term};
use crate::failure::Failure;
use crate::faults::Fault;
use crate::run::Run;

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "transfer-to-slow-disk", configure: |_| {}, script: transfer_to_slow_disk },
    Scenario {
        name: "transfer-to-stalled-disk",
        configure: |_| {},
        script: transfer_to_stalled_disk,
    },
];

/// Writes keep coming while the target needs more than an election timeout to catch up and vote.
fn transfer_to_slow_disk(run: &mut Run) -> Result {
    run.cluster.processes[1].sync_delay = TICK.times(8);
    transfer_under_writes(run)
}

/// The only other running voter stalls while it writes its vote.
fn transfer_to_stalled_disk(run: &mut Run) -> Result {
    run.cluster.stop_store(2);
    run.put(0, LEFT);
    run.run_for(ELECTION.times(3))?;
    run.cluster.processes[1].sync_delay = ELECTION.times(6);
    run.cluster.inject(Fault::Transfer(REGION, 1))?;
    run.run_for(TICK.times(2))?;
    transfer_under_writes(run)
}

fn transfer_under_writes(run: &mut Run) -> Result {
    let first = led_term(&run.cluster);
    run.repeat_until(
        "a later term has a leader",
        |cluster| led_term(cluster) > first,
        |run| {
            run.put(0, LEFT);
            run.cluster.inject(Fault::Transfer(REGION, 1))
        },
    )?;
    let elections = led_term(&run.cluster) - first;
    if elections > 1 {
        let what = format!("a transfer to a slow disk took {elections} elections");
        return Err(Failure::new("I14 liveness during a fault", what));
    }
    Ok(())
}
