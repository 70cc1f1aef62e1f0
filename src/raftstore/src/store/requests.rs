//! Reads and writes of clients, on the way to their peer.
//!
//! While a region replaces the leader of a failed store (`failover`), its requests wait here: the
//! answer "not leader" could name only the failed store, and the client would have to poll.
//!
//! Tests: `tests/store/failover.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::RegionId;

use super::Store;
use crate::error::RegionError;
use crate::msg::{ReadRequest, RequestHeader, WriteRequest};
use crate::peer::entry_bytes;
use crate::time::Instant;

/// The longest wait of a request for a leader: half of what clients give an attempt by default.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(1);

/// Memory of all requests that wait for a leader. Further ones are answered at once.
const WAITING_BYTES_MAX: usize = 8 << 20;

/// Larger writes do not wait: their client's stream starts no request, for any region, while a few
/// of them are unanswered.
const WRITE_BYTES_MAX: usize = 32 << 10;

/// Estimated memory of a request and its reply, without keys and values.
const REQUEST_BYTES: usize = 1 << 10;

#[derive(Debug)]
pub(super) enum ClientRequest {
    Read(ReadRequest),
    Write(WriteRequest),
}

impl ClientRequest {
    fn header(&self) -> &RequestHeader {
        match self {
            ClientRequest::Read(read) => &read.header,
            ClientRequest::Write(write) => &write.header,
        }
    }

    fn fail(self, error: RegionError) {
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
    fn has_room(&self, request: &ClientRequest) -> bool {
        let bytes = request.size_bytes();
        bytes <= WRITE_BYTES_MAX && self.bytes + bytes <= WAITING_BYTES_MAX
    }

    fn push(&mut self, request: ClientRequest, now: Instant) {
        self.bytes += request.size_bytes();
        self.regions.entry(request.header().region).or_insert((now, Vec::new())).1.push(request);
    }

    /// The regions with requests, and since when they wait.
    fn regions(&self) -> impl Iterator<Item = (RegionId, Instant)> {
        self.regions.iter().map(|(region, (since, _))| (*region, *since))
    }

    fn take(&mut self, region: RegionId) -> Vec<ClientRequest> {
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

impl Store {
    /// Passes a request to its peer, or holds it until the region has a new leader.
    pub(super) fn on_request(&mut self, request: ClientRequest) {
        let header = request.header();
        if !self.awaits_leader(header.region) {
            // Requests keep their order of arrival.
            self.release_region(header.region);
            return self.queue_request(request);
        }
        // A request for one term cannot succeed in the next.
        if header.term.is_none() && self.waiting_requests.has_room(&request) {
            self.waiting_requests.push(request, self.env.now);
        } else {
            self.queue_request(request);
        }
    }

    /// Passes on the requests whose wait is over. Their peer serves them or names the leader.
    pub(super) fn release_requests(&mut self) {
        let wait_max = self.env.config.election_timeout().min(REQUEST_WAIT_MAX);
        let due = self.waiting_requests.regions().filter(|(region, since)| {
            self.env.now.since(*since) >= wait_max || !self.awaits_leader(*region)
        });
        for (region, _) in due.collect::<Vec<_>>() {
            self.release_region(region);
        }
    }

    fn release_region(&mut self, region: RegionId) {
        for request in self.waiting_requests.take(region) {
            self.queue_request(request);
        }
    }

    fn queue_request(&mut self, request: ClientRequest) {
        let region = request.header().region;
        if !self.peers.contains(region) {
            let error = self.no_peer(request.header());
            return request.fail(error);
        }
        self.with_peer(region, |peer, context| match request {
            ClientRequest::Read(read) => peer.queue_read(read, context),
            ClientRequest::Write(write) => peer.queue_write(write, context),
        });
    }

    /// The error for a region without a peer on this store. The store is checked first: a client
    /// with a wrong address learns more from that.
    pub(super) fn no_peer(&self, header: &RequestHeader) -> RegionError {
        let wrong_store = header.check_store(self.env.config.store_id).err();
        wrong_store.unwrap_or(RegionError::RegionNotFound { region: header.region })
    }
}
