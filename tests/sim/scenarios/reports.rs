//! Scenarios in which regions change faster than the scheduler commits their reports.

use super::script::{NOT_REACHED, Result, Scenario, TICK};
use crate::cluster::Cluster;
use crate::config::SimConfig;
use crate::failure::Failure;
use crate::layout::GROUPS_MAX;
use crate::run::Run;

pub(super) const ALL: &[Scenario] =
    &[Scenario { name: "backlog-of-reports", configure, script: backlog_of_reports }];

const LIVENESS: &str = "I14 liveness during a fault";

fn configure(config: &mut SimConfig) {
    config.regions = GROUPS_MAX;
    config.groups = GROUPS_MAX;
}

/// All regions change at once, as in the repair of a lost store, and the scheduler has a slow disk.
/// A look-up waits for no commit, and no other request waits for the whole backlog.
fn backlog_of_reports(run: &mut Run) -> Result {
    let scheduler = run.cluster.store_count;
    run.cluster.processes[scheduler].sync_delay = TICK.times(8);
    let remove_peers = |run: &mut Run| {
        for region in run.cluster.regions() {
            run.cluster.request_peer_change(region.id, 2, false);
        }
        Ok(())
    };
    let has_changed = |cluster: &Cluster| cluster.regions().iter().all(|it| it.peers.len() == 2);
    run.repeat_until("all regions have changed", has_changed, remove_peers)?;
    run.run_for(TICK.times(2))?;
    if uncommitted_reports(&run.cluster) < GROUPS_MAX - 1 {
        return Err(Failure::new(NOT_REACHED, "the reports have no backlog"));
    }

    let asked = run.cluster.now();
    run.cluster.request_scripted_region();
    run.await_reply()?;
    let waited = run.cluster.now().saturating_sub(asked);
    if waited > TICK {
        return Err(Failure::new(LIVENESS, format!("a look-up has waited for {waited}")));
    }
    run.timestamp()?;
    if uncommitted_reports(&run.cluster) == 0 {
        return Err(Failure::new(LIVENESS, "a timestamp has waited for all reports"));
    }
    Ok(())
}

/// The number of regions whose last change the scheduler has not committed.
fn uncommitted_reports(cluster: &Cluster) -> usize {
    let core = cluster.processes[cluster.store_count].scheduler_node.core();
    let regions = cluster.regions();
    regions.iter().filter(|region| core.is_some_and(|(_, core)| !core.knows_region(region))).count()
}
