//! Replacing the leaders of a store that has failed ([`crate::store_liveness`]).
//!
//! All regions give up their leader in the same tick, so the elections that have a turn
//! (`election_turns`) share each log write and each batch of messages. Meanwhile requests wait
//! here: the answer "not leader" could name only the failed store, and the client would have to
//! poll.
//!
//! Tests: `tests/store/failover.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::{RegionId, StoreId};

use super::{Drain, Store};
use crate::error::RegionError;
use crate::msg::{ReadRequest, RequestHeader, WriteRequest};
use crate::peer::entry_bytes;
use crate::support::SupportId;
use crate::time::Instant;

/// Memory of all requests that wait for a leader. Further ones are answered at once.
const WAITING_BYTES_MAX: usize = 8 << 20;

/// Larger writes do not wait: their client's stream starts no request, for any region, while a few
/// of them are unanswered.
const WRITE_BYTES_MAX: usize = 32 << 10;

/// Estimated memory of a request and its reply, without keys and values.
const REQUEST_BYTES: usize = 1 << 10;

/// What a store keeps while regions replace the leaders of a failed store.
#[derive(Debug, Default)]
pub(super) struct Failover {
    /// Regions that have given up their leader, each with the tick until which a new one is
    /// expected.
    pub(super) elections: BTreeMap<RegionId, u64>,
    /// The last request for a pre-vote in each region whose leader's store is suspected.
    pub(super) pre_votes: BTreeMap<RegionId, raft::Message>,
    pub(super) requests: WaitingRequests,
}

#[derive(Debug)]
pub(super) enum ClientRequest {
    Read(ReadRequest),
    Write(WriteRequest),
}

impl ClientRequest {
    pub(super) fn header(&self) -> &RequestHeader {
        match self {
            ClientRequest::Read(read) => &read.header,
            ClientRequest::Write(write) => &write.header,
        }
    }

    pub(super) fn fail(self, error: RegionError) {
        match self {
            ClientRequest::Read(read) => read.reply.fail(error),
            ClientRequest::Write(write) => write.reply.fail(error),
        }
    }

    fn size_bytes(&self) -> usize {
        match self {
            ClientRequest::Read(_) => REQUEST_BYTES,
            ClientRequest::Write(write) => REQUEST_BYTES + entry_bytes(&write.request),
        }
    }
}

/// Requests that wait for their region's next leader.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests {
    /// The requests of each region in order of arrival, with the time of the first.
    regions: BTreeMap<RegionId, (Instant, Vec<ClientRequest>)>,
    bytes: usize,
}

impl WaitingRequests {
    pub(super) fn has_room(&self, request: &ClientRequest) -> bool {
        let bytes = request.size_bytes();
        bytes <= WRITE_BYTES_MAX && self.bytes + bytes <= WAITING_BYTES_MAX
    }

    pub(super) fn push(&mut self, request: ClientRequest, now: Instant) {
        self.bytes += request.size_bytes();
        self.regions.entry(request.header().region).or_insert((now, Vec::new())).1.push(request);
    }

    /// The regions with requests, and since when they wait.
    pub(super) fn regions(&self) -> impl Iterator<Item = (RegionId, Instant)> {
        self.regions.iter().map(|(region, (since, _))| (*region, *since))
    }

    pub(super) fn take(&mut self, region: RegionId) -> Vec<ClientRequest> {
        let Some((_, requests)) = self.regions.remove(&region) else { return Vec::new() };
        self.bytes -= requests.iter().map(ClientRequest::size_bytes).sum::<usize>();
        requests
    }

    pub(super) fn fail_all(&mut self, error: &RegionError) {
        for (_, requests) in std::mem::take(self).regions.into_values() {
            requests.into_iter().for_each(|request| request.fail(error.clone()));
        }
    }
}

/// The longest wait of a request for a leader: half of what clients give an attempt by default.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(1);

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
    fn awaits_leader(&self, region: RegionId) -> bool {
        let Some(peer) = self.peers.get(region) else { return false };
        if peer.is_leader() || self.drain != Drain::No {
            return false;
        }
        match peer.leader_store() {
            Some(store) => self.suspects(store),
            None => self.failover.elections.contains_key(&region),
        }
    }

    pub(super) fn on_request(&mut self, request: ClientRequest) {
        let header = request.header();
        if !self.awaits_leader(header.region) {
            // Requests keep their order of arrival.
            self.release_region(header.region);
            return self.queue_request(request);
        }
        // A request for one term cannot succeed in the next.
        if header.term.is_none() && self.failover.requests.has_room(&request) {
            self.failover.requests.push(request, self.env.now);
        } else {
            self.queue_request(request);
        }
    }

    /// Passes on the requests whose wait is over. Their peer serves them or names the leader.
    pub(super) fn release_requests(&mut self) {
        let wait_max = self.env.config.election_timeout().min(REQUEST_WAIT_MAX);
        let due = self.failover.requests.regions().filter(|(region, since)| {
            self.env.now.since(*since) >= wait_max || !self.awaits_leader(*region)
        });
        for (region, _) in due.collect::<Vec<_>>() {
            self.release_region(region);
        }
    }

    fn release_region(&mut self, region: RegionId) {
        for request in self.failover.requests.take(region) {
            self.queue_request(request);
        }
    }
}
