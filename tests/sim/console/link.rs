//! The network and the clock of commands: [`admin::recover::Cluster`] as messages that may be lost
//! or late.

use super::servers::{Request, StoreCaller, StoreRequest};
use crate::cluster::Cluster;
use crate::rng::{Rng, Stream};
use crate::scheduler::AdminCall;
use crate::time::Nanos;
use admin::Clock;
use admin::recover::{SchedulerAnswer, StoreAnswer};
use futures::future::{BoxFuture, LocalBoxFuture};
use futures::{FutureExt, TryFutureExt};
use proto::flotillapb::{
    ChangeStoreRequest, HistoryBreaks, HistoryRequest, HistoryResponse, InventoryResponse,
    RecoverSchedulerRequest, RecoveryFence, RecoveryPlan, RegionView, StoreView, SurvivorReport,
    change_store_request,
};
use proto::metapb::{Region, Store};
use proto::pdpb::SplitId;
use scheduler::core::{self, Change, Scheduler};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, TryRecvError, channel};
use std::task::Poll;
use std::time::Duration;
use tonic::Status;

/// Election timeouts that a request waits for its answer.
const ANSWER_ELECTIONS: u64 = 3;
/// Attempts of a call to the scheduler.
const SCHEDULER_ATTEMPTS: u32 = 5;

/// The cluster's time. Commands are polled whenever it is set, so it wakes nobody.
#[derive(Clone, Default)]
pub(crate) struct VirtualClock(Arc<AtomicU64>);

impl VirtualClock {
    fn get(&self) -> Nanos {
        Nanos(self.0.load(Ordering::Relaxed))
    }

    pub(crate) fn set(&self, now: Nanos) {
        self.0.store(now.0, Ordering::Relaxed);
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> Duration {
        Duration::from_nanos(self.get().0)
    }

    fn wall_ms(&self) -> u64 {
        self.now().as_millis() as u64
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let clock = self.clone();
        let end = self.now() + duration;
        Box::pin(poll_fn(move |_| if clock.now() < end { Poll::Pending } else { Poll::Ready(()) }))
    }
}

pub(crate) struct Link {
    pub(crate) clock: VirtualClock,
    /// When the last acknowledged call began that has closed a break in history.
    pub(crate) break_closed_at: Cell<Option<Nanos>>,
    /// The record of breaks in the last answer of the scheduler.
    pub(crate) breaks: RefCell<HistoryBreaks>,
    election: Nanos,
    rng: RefCell<Rng>,
    /// The chance of each kind of fault for one request, while faults last.
    fault_per_mille: u64,
    is_faulty: Cell<bool>,
    /// Requests with the times of their arrival. They outlive the command that has sent them.
    in_flight: RefCell<Vec<(Nanos, Request)>>,
}

impl Link {
    /// A link that has no faults yet.
    pub(crate) fn new(cluster: &Cluster, rng: &mut Rng) -> Link {
        Link {
            clock: VirtualClock::default(),
            break_closed_at: Cell::new(None),
            breaks: RefCell::default(),
            election: cluster.config().election_timeout(),
            rng: RefCell::new(Rng::new(rng.below(u64::MAX), Stream::Commands)),
            fault_per_mille: *rng.pick(&[5, 15, 40]),
            is_faulty: Cell::new(false),
            in_flight: RefCell::default(),
        }
    }

    pub(crate) fn set_faulty(&self, is_faulty: bool) {
        self.is_faulty.set(is_faulty);
    }

    /// Draws whether a fault occurs that is `weight` times as likely as the usual ones.
    pub(crate) fn draw_fault(&self, weight: u64) -> bool {
        self.is_faulty.get() && self.rng.borrow_mut().chance(weight * self.fault_per_mille)
    }

    pub(crate) fn draw_delay(&self, max: Nanos) -> Nanos {
        self.rng.borrow_mut().span(Nanos::ZERO, max)
    }

    /// Removes the requests that are due, unless `must_wait` holds for them.
    pub(crate) fn arrivals(&self, must_wait: impl Fn(&Request) -> bool) -> Vec<Request> {
        let now = self.clock.get();
        let mut in_flight = self.in_flight.borrow_mut();
        let due = in_flight.extract_if(.., |(at, request)| *at <= now && !must_wait(request));
        due.map(|(_, request)| request).collect()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.borrow().is_empty()
    }

    /// Sends a request once. Returns `None` if the connection breaks, or no answer comes in time.
    async fn exchange<T>(&self, request: impl FnOnce(Sender<T>) -> Request) -> Option<T> {
        let (caller, answers) = channel();
        let request = request(caller);
        // Calls to the scheduler are repeated, so a command gets past more of their faults.
        let weight = if matches!(request, Request::Scheduler(_)) { 5 } else { 1 };
        if self.draw_fault(1) {
            return None;
        }
        let sent = self.clock.get();
        let timeout = self.election.times(ANSWER_ELECTIONS);
        let delay_max = if self.draw_fault(1) { timeout.times(3) } else { Nanos::millis(1) };
        self.in_flight.borrow_mut().push((sent + self.draw_delay(delay_max), request));
        let answer = poll_fn(|_| match answers.try_recv() {
            Err(TryRecvError::Empty) if self.clock.get() < sent + timeout => Poll::Pending,
            received => Poll::Ready(received.ok()),
        });
        answer.await.filter(|_| !self.draw_fault(weight))
    }

    fn call_scheduler<T: Clone + 'static>(
        &self,
        decide: impl Fn(&mut Scheduler, u64) -> Result<(Change, T), core::Error> + Clone + 'static,
    ) -> SchedulerAnswer<'_, T> {
        Box::pin(async move {
            for _ in 0..SCHEDULER_ATTEMPTS {
                let request = |caller| Request::Scheduler(AdminCall::new(decide.clone(), caller));
                if let Some(answer) = self.exchange(request).await {
                    return answer.map_err(admin::Error::from_refusal);
                }
                self.clock.sleep(Duration::from_nanos(self.election.0 / 2)).await;
            }
            Err(client::Error::Unreachable("no scheduler answers".to_owned()).into())
        })
    }

    fn call_store<'a, T: 'a>(
        &'a self,
        address: &'a str,
        request: impl FnOnce(StoreCaller<T>) -> StoreRequest + 'a,
    ) -> StoreAnswer<'a, T> {
        Box::pin(async move {
            let answer =
                self.exchange(|caller| Request::Store(address.to_owned(), request(caller)));
            answer.await.unwrap_or_else(|| Err(Status::unavailable("no answer")))
        })
    }
}

impl admin::recover::Cluster for Link {
    fn all_stores(&self) -> SchedulerAnswer<'_, Vec<StoreView>> {
        self.call_scheduler(|core, now_ms| {
            Ok((Change::default(), core.list_stores(&Default::default(), now_ms)?.stores))
        })
    }

    fn all_regions(&self) -> SchedulerAnswer<'_, Vec<RegionView>> {
        self.call_scheduler(|core, now_ms| {
            Ok((Change::default(), core.list_regions(&Default::default(), now_ms)?.regions))
        })
    }

    fn exclude_store(&self, store_id: u64) -> SchedulerAnswer<'_, ()> {
        let answer = self.call_scheduler(move |core, now_ms| {
            let change = Some(change_store_request::Change::Exclude(Default::default()));
            core.change_store(ChangeStoreRequest { header: None, store_id, change }, now_ms)
        });
        Box::pin(answer.map_ok(drop))
    }

    fn allocate_ids(&self, like: Region, count: u32) -> SchedulerAnswer<'_, Vec<SplitId>> {
        self.call_scheduler(move |core, _| core.ask_split(&like, count))
    }

    fn change_history(&self, request: HistoryRequest) -> SchedulerAnswer<'_, HistoryResponse> {
        let began = self.clock.get();
        let closes = request.close.is_some();
        let answer = self.call_scheduler(move |core, now_ms| core.history(&request, now_ms));
        Box::pin(answer.inspect_ok(move |response| {
            self.breaks.replace(response.breaks.clone().unwrap_or_default());
            if closes {
                self.break_closed_at.set(Some(began));
            }
        }))
    }

    fn recover_scheduler(&self, request: RecoverSchedulerRequest) -> SchedulerAnswer<'_, bool> {
        self.call_scheduler(move |core, now_ms| core.recover(request.clone(), now_ms))
    }

    fn answers<'a>(&'a self, store: &'a Store) -> LocalBoxFuture<'a, bool> {
        Box::pin(self.call_store(&store.address, StoreRequest::Probe).map(|answer| answer.is_ok()))
    }

    fn report<'a>(&'a self, store: &'a Store) -> StoreAnswer<'a, SurvivorReport> {
        self.call_store(&store.address, StoreRequest::Report)
    }

    fn fence<'a>(&'a self, store: &'a Store, fence: RecoveryFence) -> StoreAnswer<'a, ()> {
        self.call_store(&store.address, |caller| StoreRequest::Fence(fence, caller))
    }

    fn execute<'a>(&'a self, store: &'a Store, plan: RecoveryPlan) -> StoreAnswer<'a, bool> {
        self.call_store(&store.address, |caller| StoreRequest::Execute(plan, caller))
    }

    fn inventory<'a>(&'a self, address: &'a str) -> StoreAnswer<'a, InventoryResponse> {
        self.call_store(address, StoreRequest::Inventory)
    }
}
