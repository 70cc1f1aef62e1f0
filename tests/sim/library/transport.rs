//! The network, the clock and the tasks of a simulated client.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use client::core::silence::SHORT_SILENCE_MIN;
use client::core::{Attempt, Instant, LookupRange, Reply, RouteKey, Settings, StoreRequest};
use client::scheduler::TIMESTAMP_RETRY_PAUSE;
use client::transport::{
    LateRequest, RawExtension, RegionAndLeader, Response, StoreFailure, Timestamp, Transport,
};
use client::{Client, Error, RawCf, RawChanges};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, ready, select};
use proto::flotillapb::{
    GcResponse, HistoryRequest, HistoryResponse, WaitForWriteRequest, gc_request,
};
use proto::ids::StoreId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};

use super::port::{IoEvent, IoRequest, Port, Surroundings};
use crate::executor::{Clock, Executor, Spawner, lock};
use crate::layout::store_id;
use crate::rng::{Rng, Stream};

/// Why a request to the scheduler has failed.
pub const NO_SCHEDULER: &str = "the scheduler does not answer";

/// Time must pass in every sleep, because a real clock never stands still.
const SLEEP_MIN: Duration = Duration::from_micros(1);
/// Simulated requests do not name their cluster, so the id appears only in cursors.
pub(crate) const CLUSTER_ID: u64 = 1;
const PORT_LIVES: &str = "the port outlives the futures of its clients";

/// A client with empty caches, whose requests go to `port`, and whose tasks run in `process`.
pub(crate) fn new_client(
    port: &Port,
    (executor, process): (&Executor, usize),
    seed: u64,
    settings: Settings,
) -> Client {
    let transport = VirtualTransport {
        port: port.clone(),
        clock: executor.clock.clone(),
        spawner: executor.spawner(process),
        rng: Mutex::new(Rng::new(seed, Stream::Library)),
    };
    let client = Client::over(Arc::new(transport), settings, RawCf::Default);
    // Transactions are dropped on purpose.
    client.on_notice(|_| {});
    client
}

struct VirtualTransport {
    port: Port,
    clock: Clock,
    spawner: Spawner,
    rng: Mutex<Rng>,
}

impl fmt::Debug for VirtualTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VirtualTransport").finish_non_exhaustive()
    }
}

impl VirtualTransport {
    async fn ask(&self, request: IoRequest) -> IoEvent {
        self.port.ask(request).await.expect(PORT_LIVES)
    }

    /// Repeats a request until `answer` finds an answer in its result, or the budget is used up.
    async fn ask_scheduler<T>(
        &self,
        request: IoRequest,
        budget: Duration,
        answer: fn(IoEvent) -> Option<T>,
    ) -> Result<T, Error> {
        let deadline = self.now() + budget;
        while self.now() < deadline {
            if let Some(answer) = answer(self.ask(request.clone()).await) {
                return Ok(answer);
            }
            self.clock.sleep(TIMESTAMP_RETRY_PAUSE).await;
        }
        Err(Error::Timeout { budget, last: NO_SCHEDULER.to_owned() })
    }
}

impl Transport for VirtualTransport {
    fn now(&self) -> Instant {
        Instant(0) + self.clock.now()
    }

    fn sleep_until(&self, until: Instant) -> BoxFuture<'static, ()> {
        self.clock.sleep(until.since(self.now()).max(SLEEP_MIN))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.spawner.spawn(task);
    }

    fn random(&self) -> u64 {
        lock(&self.rng).below(u64::MAX)
    }

    fn cluster_id(&self) -> u64 {
        CLUSTER_ID
    }

    fn send<'a>(
        &'a self,
        request: &'a StoreRequest,
        extension: Option<&'a mut RawExtension>,
    ) -> BoxFuture<'a, Response<'a>> {
        let silence = self.clock.sleep(SHORT_SILENCE_MIN.min(request.timeout).max(SLEEP_MIN));
        let sent_at = self.now();
        let request = Box::new(request.clone());
        let response = self.port.ask(match &extension {
            Some(RawExtension { cf, query: Some(query), .. }) => {
                IoRequest::AskForChanges(request, *cf, query.clone())
            }
            _ => IoRequest::Send(request),
        });
        let mut sent = Sent { response, extension };
        Box::pin(async move {
            match select(poll_fn(|context| sent.poll_response(context)), silence).await {
                Either::Left((attempt, _)) => Response::InTime(attempt),
                Either::Right(_) => Response::Late(Box::new(sent), sent_at),
            }
        })
    }

    /// A store may wake a watch without a write, and these always do.
    fn wait_for_write(
        &self,
        _: StoreId,
        request: WaitForWriteRequest,
    ) -> BoxFuture<'_, Option<u64>> {
        let Surroundings { store_count, wakeup_interval } = self.port.surroundings();
        let longest_us = 2 * store_count as u64 * wakeup_interval.as_micros() as u64;
        let wait = Duration::from_micros(lock(&self.rng).between(1, longest_us));
        self.clock.sleep(wait).map(move |()| Some(request.mark + 1)).boxed()
    }

    fn changed_ranges(
        &self,
        store: StoreId,
        request: ChangedRangesRequest,
        _: Duration,
    ) -> BoxFuture<'_, Result<ChangedRangesResponse, StoreFailure>> {
        let answer = |event| match event {
            IoEvent::ChangedRanges(answer) => answer.map(|answer| *answer),
            other => panic!("{other:?} are no ranges"),
        };
        self.ask(IoRequest::ChangedRanges(store, Box::new(request))).map(answer).boxed()
    }

    fn known_stores(&self) -> Vec<StoreId> {
        (0..self.port.surroundings().store_count).map(store_id).collect()
    }

    /// Simulated stores keep their addresses, so nobody is asked.
    fn refresh_stores(&self) -> BoxFuture<'static, bool> {
        ready(false).boxed()
    }

    fn region<'a>(
        &'a self,
        route_key: &'a RouteKey,
    ) -> BoxFuture<'a, Result<Option<RegionAndLeader>, String>> {
        let found = |event| match event {
            IoEvent::Region(found) => found,
            other => panic!("{other:?} is no region"),
        };
        self.ask(IoRequest::Locate(route_key.clone())).map(found).boxed()
    }

    /// It finds one region at a time, so that the others can change between two look-ups.
    fn regions<'a>(
        &'a self,
        wanted: &'a LookupRange,
    ) -> BoxFuture<'a, Result<Vec<RegionAndLeader>, String>> {
        let first = RouteKey::At(wanted.from.clone());
        async move { Ok(Vec::from_iter(self.region(&first).await?)) }.boxed()
    }

    fn allocate_ids(&self, count: u32) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        let ids = |event| match event {
            IoEvent::ClientIds(ids) => ids,
            other => panic!("{other:?} are no ids"),
        };
        self.ask(IoRequest::ClientIds(count)).map(ids).boxed()
    }

    fn timestamps(&self, count: u16, budget: Duration) -> BoxFuture<'_, Result<Timestamp, Error>> {
        assert_eq!(count, 1, "no simulated client reserves timestamps");
        let timestamp = |event| match event {
            IoEvent::Timestamp(timestamp) => timestamp,
            other => panic!("{other:?} is no timestamp"),
        };
        self.ask_scheduler(IoRequest::Timestamp, budget, timestamp).boxed()
    }

    fn history(
        &self,
        request: HistoryRequest,
        budget: Duration,
    ) -> BoxFuture<'_, Result<HistoryResponse, Error>> {
        let record = |event| match event {
            IoEvent::History(record) => record.map(|record| *record),
            other => panic!("{other:?} is no record of breaks"),
        };
        self.ask_scheduler(IoRequest::History(Box::new(request)), budget, record).boxed()
    }

    /// The barriers of readers have no effect, so that garbage collection can pass any reader.
    fn gc(
        &self,
        _: Option<gc_request::Change>,
        _: Duration,
    ) -> BoxFuture<'_, Result<GcResponse, Error>> {
        ready(Ok(GcResponse::default())).boxed()
    }
}

/// A request whose response has not come yet.
struct Sent<'a> {
    response: oneshot::Receiver<IoEvent>,
    extension: Option<&'a mut RawExtension>,
}

/// Each request has a connection of its own, and leaves at once. So a store counts as silent as
/// soon as one answer is late.
impl LateRequest for Sent<'_> {
    fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<Attempt> {
        let response = ready!(self.response.poll_unpin(context)).expect(PORT_LIVES);
        Poll::Ready(match (response, &mut self.extension) {
            (IoEvent::Attempt(attempt), _) => attempt,
            (IoEvent::Changes(changes), Some(extension)) => {
                let RawChanges { entries, page, .. } = *changes;
                extension.changes = Some(Box::new(page));
                extension.expiries = entries.iter().map(|entry| entry.expires_at_ms).collect();
                let pairs = entries.into_iter().map(|entry| (entry.key, entry.value));
                Attempt::Ok(Reply::Pairs(pairs.collect()))
            }
            (other, _) => panic!("{other:?} is no response of a store"),
        })
    }

    fn until_silent(&self) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }

    fn is_unsent(&self) -> bool {
        false
    }

    fn give_up(self: Box<Self>) -> bool {
        true
    }
}
