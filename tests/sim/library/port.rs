//! The requests of simulated clients, which wait at a [`Port`] until the cluster makes messages of
//! them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::core::{Attempt, Instant, RouteKey, StoreRequest};
use client::transport::{RegionAndLeader, StoreFailure, Timestamp};
use client::{RawCf, RawChanges};
use futures::channel::oneshot;
use proto::flotillapb::{HistoryRequest, HistoryResponse};
use proto::ids::StoreId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use proto::kvrpcpb::RawChangesQuery;

use crate::executor::lock;

/// What a client needs from the network, the scheduler or the clock.
#[derive(Clone, Debug)]
pub enum IoRequest {
    Send(Box<StoreRequest>),
    /// Send a scan of this column family that asks only for changes.
    AskForChanges(Box<StoreRequest>, RawCf, Box<RawChangesQuery>),
    /// Ask the scheduler for a region.
    Locate(RouteKey),
    /// Ask the scheduler for a timestamp.
    Timestamp,
    /// Ask the scheduler for the ids of this many new sessions.
    ClientIds(u32),
    /// Ask the scheduler for its record of breaks in history.
    History(Box<HistoryRequest>),
    /// Ask a store which ranges have changed.
    ChangedRanges(StoreId, Box<ChangedRangesRequest>),
    /// Wake the requester at this time.
    Sleep(Instant),
}

/// The result of an [`IoRequest`].
#[derive(Clone, Debug)]
pub enum IoEvent {
    /// The response to a message, or its failure.
    Attempt(Attempt),
    /// The response to a scan for changes that has succeeded.
    Changes(Box<RawChanges>),
    /// The scheduler's reply, or why there is none.
    Region(Result<Option<RegionAndLeader>, String>),
    /// The timestamp, or `None` if the scheduler did not reply.
    Timestamp(Option<Timestamp>),
    /// The ids, or why there are none.
    ClientIds(Result<Vec<u64>, String>),
    /// The record, or `None` if the scheduler did not reply.
    History(Option<Box<HistoryResponse>>),
    ChangedRanges(Result<Box<ChangedRangesResponse>, StoreFailure>),
    /// A timer has expired.
    Time,
}

/// Identifies a request among those of one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(u64);

impl RequestId {
    pub const FIRST: RequestId = RequestId(0);
}

/// What clients know of their cluster without a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Surroundings {
    pub store_count: usize,
    /// The mean time after which a watch is woken. Simulated stores do not tell of their writes.
    pub wakeup_interval: Duration,
}

#[derive(Debug, Default)]
struct Requests {
    surroundings: Surroundings,
    count: u64,
    untaken: Vec<(RequestId, IoRequest)>,
    unanswered: BTreeMap<RequestId, oneshot::Sender<IoEvent>>,
}

/// Where clients leave their requests, and get the results.
#[derive(Clone, Debug, Default)]
pub struct Port(Arc<Mutex<Requests>>);

impl Port {
    /// Tells the clients of this port about their cluster.
    pub fn set_surroundings(&self, surroundings: Surroundings) {
        lock(&self.0).surroundings = surroundings;
    }

    pub(super) fn surroundings(&self) -> Surroundings {
        lock(&self.0).surroundings
    }

    /// The requests since the last call.
    pub fn take_requests(&self) -> Vec<(RequestId, IoRequest)> {
        std::mem::take(&mut lock(&self.0).untaken)
    }

    /// Whether a client still waits for the result of a request.
    pub fn is_awaited(&self, request: RequestId) -> bool {
        lock(&self.0).unanswered.get(&request).is_some_and(|caller| !caller.is_canceled())
    }

    /// Wakes the future that has made a request.
    pub fn answer(&self, request: RequestId, result: IoEvent) {
        let caller = lock(&self.0).unanswered.remove(&request);
        if let Some(caller) = caller {
            // The client may have given the request up.
            let _ = caller.send(result);
        }
    }

    pub(super) fn ask(&self, request: IoRequest) -> oneshot::Receiver<IoEvent> {
        let (caller, result) = oneshot::channel();
        let mut requests = lock(&self.0);
        let id = RequestId(requests.count);
        requests.count += 1;
        requests.untaken.push((id, request));
        requests.unanswered.insert(id, caller);
        result
    }
}
