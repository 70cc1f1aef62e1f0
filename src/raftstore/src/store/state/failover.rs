//! What a store keeps while regions replace the leaders of a failed store.

use std::collections::BTreeMap;

use proto::ids::RegionId;

use crate::error::RegionError;
use crate::msg::{ReadRequest, RequestHeader, WriteRequest};
use crate::peer::entry_bytes;
use crate::time::Instant;

/// Memory of all requests that wait for a leader. Further ones are answered at once.
const WAITING_BYTES_MAX: usize = 8 << 20;

/// Larger writes do not wait: their client's stream starts no request, for any region, while a few
/// of them are unanswered.
const WRITE_BYTES_MAX: usize = 32 << 10;

/// Estimated memory of a request and its reply, without keys and values.
const REQUEST_BYTES: usize = 1 << 10;

#[derive(Debug, Default)]
pub(crate) struct Failover {
    /// Regions that have given up their leader, each with the tick until which a new one is
    /// expected.
    pub(crate) elections: BTreeMap<RegionId, u64>,
    /// For regions whose leader's store is suspected, the last request for a pre-vote.
    pub(crate) pre_votes: BTreeMap<RegionId, raft::Message>,
    pub(crate) requests: WaitingRequests,
    /// Regions whose leader here has waited for a commit, until there is one.
    pub(crate) commit_waits: BTreeMap<RegionId, CommitWait>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CommitWait {
    pub(crate) commit: raft::LogIndex,
    /// Election timeouts for which it has waited, and after which it resigns.
    pub(crate) timeouts: u64,
    pub(crate) timeouts_max: u64,
}

#[derive(Debug)]
pub(crate) enum ClientRequest {
    Read(ReadRequest),
    Write(WriteRequest),
}

impl ClientRequest {
    pub(crate) fn header(&self) -> &RequestHeader {
        match self {
            ClientRequest::Read(read) => &read.header,
            ClientRequest::Write(write) => &write.header,
        }
    }

    pub(crate) fn fail(self, error: RegionError) {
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
pub(crate) struct WaitingRequests {
    /// In order of arrival, with the time of the first.
    regions: BTreeMap<RegionId, (Instant, Vec<ClientRequest>)>,
    bytes: usize,
}

impl WaitingRequests {
    pub(crate) fn has_room(&self, request: &ClientRequest) -> bool {
        let bytes = request.size_bytes();
        bytes <= WRITE_BYTES_MAX && self.bytes + bytes <= WAITING_BYTES_MAX
    }

    pub(crate) fn push(&mut self, request: ClientRequest, now: Instant) {
        self.bytes += request.size_bytes();
        self.regions.entry(request.header().region).or_insert((now, Vec::new())).1.push(request);
    }

    /// The regions with requests, and since when they wait.
    pub(crate) fn regions(&self) -> impl Iterator<Item = (RegionId, Instant)> {
        self.regions.iter().map(|(region, (since, _))| (*region, *since))
    }

    pub(crate) fn take(&mut self, region: RegionId) -> Vec<ClientRequest> {
        let Some((_, requests)) = self.regions.remove(&region) else { return Vec::new() };
        self.bytes -= requests.iter().map(ClientRequest::size_bytes).sum::<usize>();
        requests
    }

    pub(crate) fn fail_all(&mut self, error: &RegionError) {
        for (_, requests) in std::mem::take(self).regions.into_values() {
            requests.into_iter().for_each(|request| request.fail(error.clone()));
        }
    }
}
