//! Checks of disks and logs during a run, and of the whole cluster at its end.

use super::Cluster;
use crate::invariants::disks::{self, is_tombstone};
use crate::invariants::{Failure, exactly_once, log_matching, structure};
use crate::layout::store_id;
use bytes::Bytes;
use proto::flotillapb::RegionLocalState;
use proto::metapb;
use std::collections::BTreeMap;

impl Cluster {
    /// Compares the disk of a store that is about to start with the model and with what the store
    /// told others before.
    pub(super) fn check_disk(&mut self, store: usize) -> Result<(), Failure> {
        let engine = self.processes[store].engine.clone();
        let states = disks::region_states(engine.as_ref());
        self.invariants.disks.check_regions(store, &states)?;
        for (region, state) in &states {
            if is_tombstone(state) {
                continue;
            }
            let view = self.view(store, *region);
            let pending = self.pending_snapshot(store, *region);
            let last = view.log.1.max(view.apply.truncated_index.0).max(pending);
            let peer = state.peer.as_ref().map_or(0, |peer| peer.id);
            self.invariants.promises.restarted(*region, peer, view.term, last)?;
            exactly_once::compare(&self.model, store, *region, engine.as_ref())?;
        }
        self.check_summaries(store)
    }

    /// Checks every Raft node, and the regions on every disk.
    pub fn check_nodes(&mut self) -> Result<(), Failure> {
        for store in 0..self.processes.len() {
            for status in self.statuses(store) {
                structure::check(store, status.region.id, &status.raft)?;
            }
            let states = disks::region_states(self.processes[store].engine.as_ref());
            self.invariants.disks.check_regions(store, &states)?;
            self.check_summaries(store)?;
        }
        Ok(())
    }

    /// Invariant I6: no peer is in an earlier term than one it has sent messages in.
    pub(super) fn check_terms(&self, store: usize) -> Result<(), Failure> {
        self.statuses(store).iter().try_for_each(|status| {
            let term = status.raft.term.0;
            self.invariants.promises.check_term(status.region.id, status.peer.id, term)
        })
    }

    /// Checks ids, timestamps and the region map of the scheduler (I13).
    pub fn check_scheduler(&mut self) -> Result<(), Failure> {
        self.check_scheduler_nodes();
        self.invariants.scheduling.check()?;
        self.invariants.expiry.check()?;
        self.invariants.unique.check_ids()
    }

    /// Number of changes that each kind of fault has coincided with.
    pub fn coverage(&self) -> &crate::coverage::Coverage {
        &self.coverage.coverage
    }

    /// Checks that the logs of each region match (I2).
    pub fn check_logs(&self) -> Result<(), Failure> {
        for region in self.regions() {
            let logs: Vec<_> =
                (0..self.processes.len()).map(|store| self.log(store, region.id)).collect();
            for (at, left) in logs.iter().enumerate() {
                log_matching::check_terms(region.id, left)?;
                for right in &logs[at + 1..] {
                    log_matching::check(region.id, left, right)?;
                }
            }
        }
        Ok(())
    }

    /// Whether every region has a leader, every member has applied all entries, and no other peers
    /// exist.
    pub fn has_converged(&self) -> bool {
        self.regions().iter().all(|region| {
            let applied = self.model.region(region.id).map_or(0, |model| model.applied);
            self.leader_of(region.id).is_some()
                && Self::stores_of(region)
                    .all(|store| self.apply_state(store, region.id).applied_index.0 == applied)
                && !self.is_damaged(region)
        }) && self.unexpected_peers().is_empty()
    }

    /// Whether a peer of the region still waits for its replacement, because its data are wrong.
    fn is_damaged(&self, region: &metapb::Region) -> bool {
        Self::stores_of(region).any(|store| {
            self.status(store, region.id).is_some_and(|status| status.damage.is_some())
        })
    }

    /// Peers on running stores that are not members of their region, with their stores.
    pub(super) fn unexpected_peers(&self) -> Vec<(usize, RegionLocalState)> {
        let stores = (0..self.store_count).filter(|store| self.processes[*store].is_member());
        let unexpected_peers = stores.flat_map(|store| {
            let states = disks::region_states(self.processes[store].engine.as_ref());
            let unexpected = move |(id, state): (u64, RegionLocalState)| {
                let member = self
                    .regions()
                    .iter()
                    .find(|region| region.id == id)
                    .and_then(|region| Self::peer_on(region, store));
                let here = member.map(|peer| peer.id) == state.peer.map(|peer| peer.id);
                (!is_tombstone(&state) && !here).then_some((store, state))
            };
            states.into_iter().filter_map(unexpected)
        });
        unexpected_peers.collect()
    }

    /// Checks that all replicas equal the model and that disks contain nothing else. Returns the
    /// data of the raw clients.
    pub fn audit(&self) -> Result<BTreeMap<Bytes, Bytes>, Failure> {
        self.model.check_tiling()?;
        for region in self.regions() {
            let mut states = Vec::new();
            for store in Self::stores_of(&region) {
                let engine = self.processes[store].engine.as_ref();
                exactly_once::compare(&self.model, store, region.id, engine)?;
                let state = self.apply_state(store, region.id);
                states.push((state.applied_index, state.state_hash));
            }
            states.dedup();
            if states.len() != 1 {
                let what = format!("region {}: applied states differ: {states:?}", region.id);
                return Err(Failure::new("I4 replicas are equal", what));
            }
        }
        for store in 0..self.store_count {
            let process = &self.processes[store];
            if process.is_member() {
                let id = store_id(store).get();
                disks::check_orphans(&self.model, store, id, process.engine.as_ref())?;
                let files = process.files().list().unwrap_or_default();
                if !files.is_empty() {
                    let what =
                        format!("store {} still has the snapshot files {files:?}", store + 1);
                    return Err(Failure::new("I9 no leftovers", what));
                }
            }
        }
        self.check_logs()?;
        let data = self.model.data().into_iter().filter(|((cf, _), _)| *cf == engine::Cf::Raw);
        Ok(data.map(|((_, key), value)| (key.slice(1..), value)).collect())
    }
}
