//! A transport for tests, in virtual time. Its requests go to [`Servers`] in the same thread.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use proto::flotillapb::{
    GcResponse, HistoryRequest, HistoryResponse, WaitForWriteRequest, gc_request,
};
use proto::ids::StoreId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};

use crate::library::core::backoff::Jitter;
use crate::library::core::{Attempt, Instant, LookupRange, RouteKey, StoreRequest};
use crate::library::transport::{
    RawExtension, RegionAndLeader, Response, StoreFailure, Timestamp, Transport,
};
use crate::library::{Client, Error, RawCf, Settings};

/// The stores and the scheduler.
pub(crate) trait Servers {
    fn set_time(&mut self, now: Instant);
    /// How long the next request takes to arrive. Its response takes no time.
    fn latency(&mut self) -> Duration;
    fn serve(&mut self, request: &StoreRequest) -> Attempt;
    fn region(&mut self, key: &RouteKey) -> Option<RegionAndLeader>;
    fn regions(&mut self, wanted: &LookupRange) -> Vec<RegionAndLeader>;
    fn timestamp(&mut self) -> u64;
    /// Whether no store is of the previous release.
    fn is_upgraded(&self) -> bool;
}

type Delivery = Box<dyn FnOnce(&mut dyn Servers) + Send>;

#[derive(Default)]
struct State {
    now: Instant,
    unsent: Vec<Delivery>,
    /// Requests and timers by their time, and then in the order of their making.
    events: BTreeMap<Instant, Vec<Delivery>>,
    /// The tasks of clients, each with whether its client has crashed.
    tasks: Vec<(Arc<AtomicBool>, BoxFuture<'static, ()>)>,
}

/// Runs the futures of its clients, and carries their requests.
#[derive(Clone, Default)]
pub(crate) struct Network(Arc<Mutex<State>>);

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Network {
    /// A client with empty caches. Once the flag is set it has crashed, and its tasks never run.
    pub(crate) fn client(&self, settings: Settings, seed: u64) -> (Client, Arc<AtomicBool>) {
        let has_crashed = Arc::new(AtomicBool::new(false));
        let rng = Mutex::new(Jitter::new(seed));
        let transport = Link { network: self.clone(), has_crashed: Arc::clone(&has_crashed), rng };
        let client = Client::over(Arc::new(transport), settings, RawCf::Default);
        client.on_notice(|_| {});
        (client, has_crashed)
    }

    /// Runs `main` to its end. Time passes only while nothing else can go on.
    pub(crate) fn run<T>(&self, servers: &mut dyn Servers, main: impl Future<Output = T>) -> T {
        let mut main = pin!(main);
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let waker = Waker::from(Arc::clone(&woken));
        let context = &mut Context::from_waker(&waker);
        for _ in 0..2_000_000 {
            if let Poll::Ready(output) = main.as_mut().poll(context) {
                return output;
            }
            let mut tasks = std::mem::take(&mut self.0.lock().tasks);
            tasks.retain_mut(|(has_crashed, task)| {
                !has_crashed.load(Ordering::Relaxed) && task.poll_unpin(context).is_pending()
            });
            let mut state = self.0.lock();
            let has_new_tasks = !state.tasks.is_empty();
            state.tasks.splice(..0, tasks);
            if woken.0.swap(false, Ordering::Relaxed) || has_new_tasks {
                continue;
            }
            for request in std::mem::take(&mut state.unsent) {
                let arrival = state.now + servers.latency();
                state.events.entry(arrival).or_default().push(request);
            }
            let (time, due) = state.events.pop_first().expect("a future waits for nothing");
            state.now = time;
            drop(state);
            servers.set_time(time);
            due.into_iter().for_each(|deliver| deliver(servers));
        }
        panic!("the test does not end");
    }
}

struct Link {
    network: Network,
    has_crashed: Arc<AtomicBool>,
    rng: Mutex<Jitter>,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Link").finish_non_exhaustive()
    }
}

impl Link {
    fn ask<T: Send + 'static>(
        &self,
        serve: impl FnOnce(&mut dyn Servers) -> T + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let (sender, response) = oneshot::channel();
        self.network.0.lock().unsent.push(Box::new(|servers| _ = sender.send(serve(servers))));
        response.map(|response| response.expect("every request is served")).boxed()
    }
}

impl Transport for Link {
    fn now(&self) -> Instant {
        self.network.0.lock().now
    }

    fn sleep_until(&self, until: Instant) -> BoxFuture<'static, ()> {
        // Time must pass in every sleep, because a real clock never stands still.
        let until = until.max(self.now() + Duration::from_nanos(1));
        let network = self.network.clone();
        let mut is_set = false;
        Box::pin(poll_fn(move |context| {
            let mut state = network.0.lock();
            if state.now >= until {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut is_set, true) {
                let waker = context.waker().clone();
                state.events.entry(until).or_default().push(Box::new(|_| waker.wake()));
            }
            Poll::Pending
        }))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.network.0.lock().tasks.push((Arc::clone(&self.has_crashed), task));
    }

    fn random(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    fn cluster_id(&self) -> u64 {
        1
    }

    fn send<'a>(
        &'a self,
        request: &'a StoreRequest,
        _: Option<&'a mut RawExtension>,
    ) -> BoxFuture<'a, Response<'a>> {
        let request = request.clone();
        self.ask(move |servers| servers.serve(&request)).map(Response::InTime).boxed()
    }

    fn wait_for_write(&self, _: StoreId, _: WaitForWriteRequest) -> BoxFuture<'_, Option<u64>> {
        pending().boxed()
    }

    fn changed_ranges(
        &self,
        _: StoreId,
        _: ChangedRangesRequest,
        _: Duration,
    ) -> BoxFuture<'_, Result<ChangedRangesResponse, StoreFailure>> {
        ready(Err(StoreFailure::Unserved)).boxed()
    }

    fn known_stores(&self) -> Vec<StoreId> {
        Vec::new()
    }

    fn refresh_stores(&self) -> BoxFuture<'static, bool> {
        ready(false).boxed()
    }

    fn region<'a>(
        &'a self,
        key: &'a RouteKey,
    ) -> BoxFuture<'a, Result<Option<RegionAndLeader>, String>> {
        let key = key.clone();
        self.ask(move |servers| Ok(servers.region(&key)))
    }

    fn regions<'a>(
        &'a self,
        wanted: &'a LookupRange,
    ) -> BoxFuture<'a, Result<Vec<RegionAndLeader>, String>> {
        let wanted = wanted.clone();
        self.ask(move |servers| Ok(servers.regions(&wanted)))
    }

    fn allocate_ids(&self, _: u32) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        ready(Ok(vec![self.random()])).boxed()
    }

    fn timestamps(&self, _: u16, _: Duration) -> BoxFuture<'_, Result<Timestamp, Error>> {
        self.ask(|servers| {
            Ok(Timestamp {
                value: servers.timestamp(),
                breaks_revision: 0,
                is_bootstrapped: true,
                allows_bound_with_reads: servers.is_upgraded(),
            })
        })
    }

    fn history(
        &self,
        _: HistoryRequest,
        _: Duration,
    ) -> BoxFuture<'_, Result<HistoryResponse, Error>> {
        ready(Ok(HistoryResponse::default())).boxed()
    }

    fn gc(
        &self,
        _: Option<gc_request::Change>,
        _: Duration,
    ) -> BoxFuture<'_, Result<GcResponse, Error>> {
        ready(Ok(GcResponse::default())).boxed()
    }
}
