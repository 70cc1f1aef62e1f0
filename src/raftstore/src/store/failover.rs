//! Replacing the leaders of a store that has failed ([`crate::store_liveness`]).
//!
//! All regions give up their leader in the same tick, so the elections that have a turn
//! (`election_turns`) share each log write and each batch of messages. Meanwhile requests wait
//! (`requests`).
//!
//! Tests: `tests/store/failover.rs`.

use std::collections::BTreeMap;

use proto::ids::{RegionId, StoreId};

use super::{Drain, Store};
use crate::store_leases::SupportId;

/// What a store keeps while regions replace the leaders of a failed store.
#[derive(Debug, Default)]
pub(super) struct Failover {
    /// Regions that have given up their leader, each with the tick until which a new one is
    /// expected.
    pub(super) elections: BTreeMap<RegionId, u64>,
    /// The last request for a pre-vote in each region whose leader's store is suspected.
    pub(super) pre_votes: BTreeMap<RegionId, raft::Message>,
}

/// What has failed with one tick.
pub(super) struct Failures {
    withdrawn: Vec<SupportId>,
    stores: Vec<StoreId>,
}

impl Store {
    pub(super) fn detect_failures(&mut self) -> Failures {
        let tick = self.env.clock.count();
        Failures {
            withdrawn: self.given_support.tick(tick, self.env.now, &self.env.config),
            stores: self.env.liveness.tick(tick, self.env.now, &self.env.config),
        }
    }

    pub(super) fn tick_failover(&mut self, failures: &Failures) {
        let tick = self.env.clock.count();
        self.failover.elections.retain(|_, until| tick < *until);
        if !failures.withdrawn.is_empty() || !failures.stores.is_empty() {
            self.replace_leaders(&failures.withdrawn, &failures.stores);
            self.check_reachability();
        }
        let mut pre_votes = std::mem::take(&mut self.failover.pre_votes);
        pre_votes.retain(|region, _| self.suspects_leader(*region));
        self.failover.pre_votes = pre_votes;
    }

    /// Whether the leaders on `store` may be about to be replaced.
    pub(super) fn suspects(&self, store: StoreId) -> bool {
        self.env.liveness.is_suspected(store) || self.given_support.is_suspected(store)
    }

    fn leader_store(&self, region: RegionId) -> Option<StoreId> {
        self.peers.get(region)?.leader_store()
    }

    fn suspects_leader(&self, region: RegionId) -> bool {
        self.leader_store(region).is_some_and(|store| self.suspects(store))
    }

    /// Makes the followers campaign that were bound under a `withdrawn` id, and the unbound ones
    /// whose leader is on a `failed` store.
    fn replace_leaders(&mut self, withdrawn: &[SupportId], failed: &[StoreId]) {
        let leaderless = self.peers.regions_where(|peer| match peer.bound_under() {
            Some(id) => withdrawn.contains(&id),
            None => peer.leader_store().is_some_and(|store| failed.contains(&store)),
        });
        let until = self.env.clock.count() + u64::from(self.env.config.election_timeout_ticks);
        for region in leaderless {
            self.failover.elections.insert(region, until);
            let pre_vote = self.failover.pre_votes.remove(&region);
            self.with_peer(region, |peer, context| peer.forget_leader(pre_vote, context));
        }
    }

    /// A peer has stepped a request for a pre-vote. The promises of two followers end at different
    /// times, so a request that was too early is stepped again when the promise here has ended.
    pub(super) fn after_pre_vote(&mut self, region: RegionId, pre_vote: raft::Message) {
        if self.suspects_leader(region) {
            self.failover.pre_votes.insert(region, pre_vote);
        } else if self.failover.elections.contains_key(&region) {
            self.with_peer(region, |peer, context| peer.campaign_if_ahead(&pre_vote, context));
        }
    }

    /// Whether the region may be about to get a new leader.
    pub(super) fn awaits_leader(&self, region: RegionId) -> bool {
        let Some(peer) = self.peers.get(region) else { return false };
        if peer.is_leader() || self.drain != Drain::No {
            return false;
        }
        match peer.leader_store() {
            Some(store) => self.suspects(store),
            None => self.failover.elections.contains_key(&region),
        }
    }
}
