//! The network and the clock of a simulated client. Its requests wait at a [`Port`] until the
//! cluster makes messages of them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::core::silence::SHORT_SILENCE_MIN;
use client::core::{Attempt, Instant, LookupRange, Reply, RouteKey, Settings, StoreRequest};
use client::region::{NoResponse, RawExtension, RegionAndLeader, Response, SentRequest, Transport};
use client::scheduler::TIMESTAMP_RETRY_PAUSE;
use client::{Error, RawCf, RawChanges};
use futures::channel::oneshot;
use futures::future::BoxFuture;
use proto::kvrpcpb::RawChangesQuery;

use crate::executor::{Clock, lock};
use crate::rng::{Rng, Stream};

/// Why a request to the scheduler has failed.
pub const NO_SCHEDULER: &str = "the scheduler does not answer";

/// Time must pass in every sleep, because a real clock never stands still.
const SLEEP_MIN: Duration = Duration::from_micros(1);

pub type Driver = client::region::Driver<VirtualTransport>;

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
    Timestamp(Option<u64>),
    /// The ids, or why there are none.
    ClientIds(Result<Vec<u64>, String>),
    /// A timer has expired.
    Time,
}

/// Identifies a request among those of one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(u64);

impl RequestId {
    pub const FIRST: RequestId = RequestId(0);
}

#[derive(Debug, Default)]
struct Requests {
    count: u64,
    untaken: Vec<(RequestId, IoRequest)>,
    unanswered: BTreeMap<RequestId, oneshot::Sender<IoEvent>>,
}

/// Where drivers leave their requests, and get the results.
#[derive(Clone, Debug, Default)]
pub struct Port(Arc<Mutex<Requests>>);

impl Port {
    /// A driver with empty caches and default settings, whose requests go to this port.
    pub(crate) fn driver(&self, clock: &Clock, seed: u64) -> Arc<Driver> {
        let rng = Mutex::new(Rng::new(seed, Stream::Library));
        let transport = VirtualTransport { port: self.clone(), clock: clock.clone(), rng };
        Arc::new(Driver::new(transport, Settings::default()))
    }

    /// The requests since the last call.
    pub fn take_requests(&self) -> Vec<(RequestId, IoRequest)> {
        std::mem::take(&mut lock(&self.0).untaken)
    }

    /// Whether a driver still waits for the result of a request.
    pub fn is_awaited(&self, request: RequestId) -> bool {
        lock(&self.0).unanswered.get(&request).is_some_and(|caller| !caller.is_canceled())
    }

    /// Wakes the future that has made a request.
    pub fn answer(&self, request: RequestId, result: IoEvent) {
        let caller = lock(&self.0).unanswered.remove(&request);
        if let Some(caller) = caller {
            // The driver may have given the request up.
            let _ = caller.send(result);
        }
    }

    fn ask(&self, request: IoRequest) -> Pending {
        let (caller, result) = oneshot::channel();
        let mut requests = lock(&self.0);
        let id = RequestId(requests.count);
        requests.count += 1;
        requests.untaken.push((id, request));
        requests.unanswered.insert(id, caller);
        Pending(result)
    }
}

/// A request whose result has not come yet.
pub struct Pending(oneshot::Receiver<IoEvent>);

impl Pending {
    async fn result(&mut self) -> IoEvent {
        (&mut self.0).await.expect("the port outlives the futures of its drivers")
    }
}

/// Each request has a connection of its own, and leaves at once. So a store counts as silent as
/// soon as one answer is late.
impl SentRequest for Pending {
    type Response = IoEvent;

    async fn response(&mut self) -> Result<IoEvent, NoResponse> {
        Ok(self.result().await)
    }

    fn time_to_silence(&self) -> Duration {
        SHORT_SILENCE_MIN
    }

    fn until_silent(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    fn is_unsent(&self) -> bool {
        false
    }

    fn give_up(self, reason: String) -> NoResponse {
        NoResponse { sent: true, reason }
    }
}

pub struct VirtualTransport {
    port: Port,
    clock: Clock,
    rng: Mutex<Rng>,
}

impl Transport for VirtualTransport {
    type Sent = Pending;

    fn now(&self) -> Instant {
        Instant(0) + self.clock.now()
    }

    async fn sleep_until(&self, until: Instant) {
        self.clock.sleep(until.since(self.now()).max(SLEEP_MIN)).await;
    }

    fn random(&self) -> u64 {
        lock(&self.rng).below(u64::MAX)
    }

    async fn send(
        &self,
        request: &StoreRequest,
        extension: Option<&RawExtension>,
    ) -> Result<Pending, NoResponse> {
        let request = Box::new(request.clone());
        Ok(self.port.ask(match extension {
            Some(RawExtension { cf, query: Some(query), .. }) => {
                IoRequest::AskForChanges(request, *cf, query.clone())
            }
            _ => IoRequest::Send(request),
        }))
    }

    fn decode(
        &self,
        _: &StoreRequest,
        response: Response<Self>,
        extension: Option<&mut RawExtension>,
    ) -> Attempt {
        match (response, extension) {
            (Ok(IoEvent::Attempt(attempt)), _) => attempt,
            (Ok(IoEvent::Changes(changes)), Some(extension)) => {
                let RawChanges { entries, page, .. } = *changes;
                extension.changes = Some(Box::new(page));
                extension.expiries = entries.iter().map(|entry| entry.expires_at_ms).collect();
                let pairs = entries.into_iter().map(|entry| (entry.key, entry.value));
                Attempt::Ok(Reply::Pairs(pairs.collect()))
            }
            (Ok(other), _) => panic!("{other:?} is no response of a store"),
            (Err(NoResponse { sent, reason }), _) => Attempt::Lost { sent, reason },
        }
    }

    /// Simulated clients are told the record of breaks, and cache none.
    fn note_failed_attempt(&self) {}

    /// Simulated stores keep their addresses, so nobody is asked.
    async fn refresh_addresses(&self) -> bool {
        false
    }

    async fn region(&self, route_key: &RouteKey) -> Result<Option<RegionAndLeader>, String> {
        match self.port.ask(IoRequest::Locate(route_key.clone())).result().await {
            IoEvent::Region(found) => found,
            other => panic!("{other:?} is no region"),
        }
    }

    /// It finds one region at a time, so that the others can change between two look-ups.
    async fn regions(&self, wanted: &LookupRange) -> Result<Vec<RegionAndLeader>, String> {
        let first = self.region(&RouteKey::At(wanted.from.clone())).await?;
        Ok(first.into_iter().collect())
    }

    async fn allocate_ids(&self, count: u32) -> Result<Vec<u64>, String> {
        match self.port.ask(IoRequest::ClientIds(count)).result().await {
            IoEvent::ClientIds(ids) => ids,
            other => panic!("{other:?} are no ids"),
        }
    }

    async fn timestamp(&self, budget: Duration) -> Result<u64, Error> {
        let deadline = self.now() + budget;
        while self.now() < deadline {
            match self.port.ask(IoRequest::Timestamp).result().await {
                IoEvent::Timestamp(Some(timestamp)) => return Ok(timestamp),
                IoEvent::Timestamp(None) => self.clock.sleep(TIMESTAMP_RETRY_PAUSE).await,
                other => panic!("{other:?} is no timestamp"),
            }
        }
        Err(Error::Timeout { budget, last: NO_SCHEDULER.to_owned() })
    }
}
