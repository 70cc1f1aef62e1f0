//! Scenarios of leader transfers.

use super::script::{LEFT, REGION, Result, Scenario, TICK, led_term};
use crate::failure::Failure;
use crate::faults::Fault;
use crate::run::Run;

pub(super) const ALL: &[Scenario] =
    &[Scenario { name: "transfer-to-slow-disk", configure: |_| {}, script: transfer_to_slow_disk }];

/// Writes keep coming while the target needs more than an election timeout to catch up and vote.
fn transfer_to_slow_disk(run: &mut Run) -> Result {
    let first = led_term(&run.cluster);
    run.cluster.processes[1].sync_delay = TICK.times(8);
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
