//! Checks of leases: none coexists with a later leader, and each rests on bound voters.

use super::Cluster;
use super::quorum_checks::has_majority;
use crate::invariants::{Failure, one_lease};
use proto::metapb;
use raft::Term;
use raftstore::PingNumber;
use std::sync::Arc;

/// With more regions, a store's leases are checked only at its ticks and when a leader appears.
const REGIONS_FOR_EACH_EVENT_MAX: usize = 64;

impl Cluster {
    /// The regions from which a store would serve a local read now, each with its leader's term.
    pub(crate) fn leases(&self, store: usize) -> Vec<(Arc<metapb::Region>, Term)> {
        self.leases_after(store, None)
    }

    /// Also counts the leases that the pings after `last_ping` have confirmed.
    pub(super) fn leases_after(
        &self,
        store: usize,
        last_ping: Option<PingNumber>,
    ) -> Vec<(Arc<metapb::Region>, Term)> {
        let process = &self.processes[store];
        let Some(running) = &process.running else { return Vec::new() };
        running.reader.leases(last_ping, process.clock.read(self.now()))
    }

    pub(crate) fn has_lease(&self, store: usize, region: u64) -> bool {
        self.leases(store).iter().any(|(held, _)| held.id == region)
    }

    /// Invariant I8 after an event of a store, because only those can give it a lease.
    pub(super) fn check_leases_after_event(
        &mut self,
        store: usize,
        is_tick: bool,
    ) -> Result<(), Failure> {
        let is_small = self.invariants.one_lease.region_count() <= REGIONS_FOR_EACH_EVENT_MAX;
        if is_small || is_tick { self.check_leases(store, None) } else { Ok(()) }
    }

    /// `last_ping` must be of this very moment.
    pub(super) fn check_leases(
        &mut self,
        store: usize,
        last_ping: Option<PingNumber>,
    ) -> Result<(), Failure> {
        for (region, term) in self.leases_after(store, last_ping) {
            self.invariants.one_lease.check_term(store, region.id, term.0)?;
            if !self.is_scheduler_node(store) {
                self.invariants.one_lease.check_keys(store, &region)?;
            }
        }
        Ok(())
    }

    /// Invariant I8 for all stores, when a later leader has appeared.
    pub(super) fn check_all_leases(&mut self) -> Result<(), Failure> {
        (0..self.processes.len()).try_for_each(|store| self.check_leases(store, None))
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
