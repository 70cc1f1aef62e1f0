//! The rules: pure functions from facts to findings. `finding.rs` has their names.

mod availability;
mod clocks;
mod contention;
mod divergence;
mod history;
mod hosts;
mod hot_spots;
mod links;
mod machines;
mod memory;
mod nodes;
mod notes;
mod progress;

pub(crate) use self::availability::time_until_stores_are_down;
pub(crate) use self::history::history_warnings;
pub(crate) use self::hosts::shared_host_notes;
pub use self::notes::certificate_expiry;
pub(crate) use self::notes::{notes, security_warnings};
use crate::facts::Facts;
use crate::finding::Finding;

/// The default age from which locks, steps of operators and automatic work count as stuck.
pub const STUCK_AFTER_SECONDS: u64 = 30;

/// Returns all findings, the most urgent first. Locks, operators and automatic work are stuck from
/// the age `stuck_ms`.
pub(crate) fn findings(facts: &Facts, stuck_ms: u64) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(availability::schedulers(facts));
    found.extend(machines::file_limit(facts));
    found.extend(machines::plaintext(facts));
    found.extend(clocks::wrong_clocks(facts));
    if let Ok(cluster) = &facts.cluster {
        found.extend(availability::no_quorum(facts, cluster));
        found.extend(availability::no_regions(facts, cluster));
        found.extend(availability::awaits_restore(cluster));
        found.extend(availability::no_leader(facts, cluster));
        found.extend(divergence::diverged(cluster));
        found.extend(links::broken_links(cluster));
        found.extend(availability::replicas(facts, cluster));
        found.extend(clocks::timestamps_ahead(facts, cluster));
        found.extend(progress::stuck_operator(cluster, stuck_ms));
        found.extend(progress::stuck_work(cluster, stuck_ms));
        found.extend(history::unfinished_restore(cluster));
        found.extend(history::stale_backup(cluster, stuck_ms));
        found.extend(history::open_break(cluster, stuck_ms));
        found.extend(progress::long_transaction(cluster));
        found.extend(progress::lock_pile(cluster, stuck_ms));
        for row in &cluster.summary.status.stores {
            let view = cluster.summary.view(row);
            found.extend(availability::silent_store(facts, row, Some(&view)));
            found.extend(machines::slow_disk(row, &view));
            let full = machines::full_disk(row, Some(&view));
            found.extend(full.or_else(|| machines::low_space(row, &view)));
        }
    }
    for (row, _) in &facts.recorded {
        found.extend(availability::silent_store(facts, row, None));
        found.extend(machines::full_disk(row, None));
    }
    found.sort_by_key(|finding| finding.rule);
    found
}

#[cfg(test)]
mod tests;
