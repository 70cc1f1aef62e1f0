//! Checks of leases: none coexists with a later leader, and each rests on bound voters.

use super::Cluster;
use super::quorum_checks::has_majority;
use crate::invariants::{Failure, one_lease};
use proto::metapb;
use raft::Term;
use std::sync::Arc;

impl Cluster {
    /// The regions from which a store would serve a local read now, each with its leader's term.
    pub(crate) fn leases(&self, store: usize) -> Vec<(Arc<metapb::Region>, Term)> {
        let process = &self.processes[store];
        let Some(running) = &process.running else { return Vec::new() };
        running.reader.leases(process.clock.read(self.now()))
    }

    pub(crate) fn has_lease(&self, store: usize, region: u64) -> bool {
        self.leases(store).iter().any(|(held, _)| held.id == region)
    }

    /// Invariant I8 for one store. It is checked after each of the store's events, because only
    /// those can give it a lease.
    pub(super) fn check_leases(&self, store: usize) -> Result<(), Failure> {
        for (region, term) in self.leases(store) {
            self.invariants.one_lease.check_term(store, region.id, term.0)?;
            if !self.is_scheduler_node(store) {
                self.invariants.one_lease.check_keys(store, &region)?;
            }
        }
        Ok(())
    }

    /// Invariant I8 for all stores, when a later leader has appeared.
    pub(super) fn check_all_leases(&self) -> Result<(), Failure> {
        (0..self.processes.len()).try_for_each(|store| self.check_leases(store))
    }

    /// While a store holds a lease, a majority must be unable to vote against it. This finds an
    /// unsafe lease even if no election happens to make use of it.
    pub fn check_bindings(&self) -> Result<(), Failure> {
        for store in 0..self.processes.len() {
            for (region, _) in self.leases(store) {
                if !has_majority(&region, |other| other == store || !self.may_vote(other, &region))
                {
                    return Err(one_lease::failure(store, region.id, "no majority is bound"));
                }
            }
        }
        Ok(())
    }

    fn may_vote(&self, store: usize, region: &metapb::Region) -> bool {
        let may_have_restarted =
            self.now() < self.processes[store].state_since + self.config.election_timeout();
        !may_have_restarted && self.status(store, region.id).is_some_and(|status| !status.bound)
    }
}
