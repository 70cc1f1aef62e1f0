//! Carries out the decisions of [`crate::core`]: sends requests to stores and to the scheduler,
//! waits, and passes the results back.
//!
//! It reaches the network and the clock only through a [`Transport`], and needs no runtime. So the
//! simulator runs it in virtual time. The module is public for that purpose alone.

mod attempt;
pub(crate) mod machine_run;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use proto::flotillapb::RawCf;

use self::attempt::Inquiries;
use crate::core::backoff::Backoff;
use crate::core::batch::{Batch, Next, PartOutput};
pub use crate::core::raw_extension::RawExtension;
use crate::core::scan::Missing;
use crate::core::{
    Attempt, Call, Core, Instant, LookupRange, Reply, Request, RouteKey, SchedulerRequest,
    Settings, Step,
};
use crate::error::{Error, Result};
pub use crate::transport::{NoResponse, RegionAndLeader, Response, SentRequest, Transport};
use crate::txn::{self, Task};

/// Most concurrent parts of one batch.
const CONCURRENT_PARTS_MAX: usize = 16;

/// Most client ids that are allocated at once.
const CLIENT_IDS_MAX: u32 = 16;

/// The core of a client and its transport.
#[derive(Debug)]
pub struct Driver<T> {
    /// The network and the clock.
    pub transport: T,
    /// The column family of the raw calls that name none.
    pub(crate) raw_cf: RawCf,
    core: Mutex<Core>,
    inquiries: Inquiries,
    /// How many client ids to allocate next time.
    client_id_count: AtomicU32,
}

/// A running call. If it is dropped before its end, its session is retired.
struct Running<'a> {
    core: &'a Mutex<Core>,
    call: Call,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.call.abandon(&mut self.core.lock());
    }
}

impl<T: Transport> Driver<T> {
    /// A driver with empty caches.
    pub fn new(transport: T, settings: Settings) -> Driver<T> {
        Driver {
            core: Mutex::new(Core::new(settings, transport.random())),
            transport,
            raw_cf: RawCf::Default,
            inquiries: Inquiries::default(),
            client_id_count: AtomicU32::new(1),
        }
    }

    pub(crate) fn now(&self) -> Instant {
        self.transport.now()
    }

    /// The deadline of a call that starts now.
    pub fn deadline(&self, settings: &Settings) -> Instant {
        self.now() + settings.budget
    }

    /// Runs `work` with the core locked. The lock is never held across an await.
    pub fn with_core<R>(&self, work: impl FnOnce(&mut Core) -> R) -> R {
        work(&mut self.core.lock())
    }

    /// Runs a request to a single region: one key, or one page of a scan. Returns `None` if the
    /// region has split, so that a page has to be clipped again.
    pub async fn run_single(
        &self,
        request: Request,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<Option<Reply>> {
        match self.run(Arc::new(request), settings, deadline).await? {
            PartOutput::Reply(reply) => Ok(Some(reply)),
            PartOutput::Regroup => Ok(None),
        }
    }

    async fn run(
        &self,
        request: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<PartOutput> {
        let mut extension = (self.raw_cf != RawCf::Default).then(|| RawExtension::new(self.raw_cf));
        self.run_call(request, settings, deadline, extension.as_mut()).await.0
    }

    /// Runs a raw request to a single region, in the column family of `extension`.
    pub(crate) async fn run_extended(
        &self,
        request: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
        extension: &mut RawExtension,
    ) -> Result<PartOutput> {
        self.run_call(request, settings, deadline, Some(extension)).await.0
    }

    /// Runs one call. Also returns whether one of its attempts may have been applied without a
    /// response; see [`Call::is_lost`].
    async fn run_call(
        &self,
        request: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
        mut extension: Option<&mut RawExtension>,
    ) -> (Result<PartOutput>, bool) {
        let call = Call::new(request, settings, self.now()).with_deadline(deadline);
        let mut running = Running { core: &self.core, call };
        let call = &mut running.call;
        loop {
            let step = call.poll(&mut self.core.lock(), self.now());
            match step {
                Step::Done(outcome) => return (outcome.map(PartOutput::Reply), call.is_lost()),
                Step::Regroup => return (Ok(PartOutput::Regroup), call.is_lost()),
                Step::Wait(until) => self.sleep_until(until).await,
                Step::Ask(SchedulerRequest::Region(route_key)) => {
                    let answer = self.transport.region(&route_key).await;
                    call.on_region(&mut self.core.lock(), self.now(), answer);
                }
                Step::Ask(SchedulerRequest::ClientIds) => {
                    let answer = self.client_ids().await;
                    call.on_client_ids(&mut self.core.lock(), self.now(), answer);
                }
                Step::Send(send) => {
                    let attempt = self.attempt(&send, deadline, extension.as_deref_mut()).await;
                    if !matches!(attempt, Attempt::Ok(_)) {
                        self.transport.note_failed_attempt();
                    }
                    call.on_attempt(&mut self.core.lock(), self.now(), attempt);
                }
            }
        }
    }

    /// Runs one task of a state machine.
    pub(crate) async fn task(
        &self,
        task: Task,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<txn::TaskOutput> {
        match task {
            Task::Run(request) => self.command(request, settings, deadline).await,
            Task::Learn(wanted) => {
                self.look_up(&wanted, settings, deadline).await.map(|()| txn::TaskOutput::Learned)
            }
            Task::LearnBelow(end) => {
                let missing = Missing::Below(end);
                let result = self.look_up_for_scan(&missing, settings, deadline).await;
                result.map(|()| txn::TaskOutput::Learned)
            }
            Task::Timestamp => {
                let left = deadline.since(self.now());
                self.transport.timestamp(left).await.map(txn::TaskOutput::Timestamp)
            }
        }
    }

    async fn command(
        &self,
        request: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<txn::TaskOutput> {
        let (result, lost) = self.run_call(request, settings, deadline, None).await;
        match result? {
            PartOutput::Reply(Reply::Txn(answer)) => Ok(txn::TaskOutput::Answer { answer, lost }),
            PartOutput::Reply(other) => Err(other.unexpected()),
            PartOutput::Regroup => Ok(txn::TaskOutput::Regroup { lost }),
        }
    }

    /// Allocates client ids for new sessions. The number doubles each time, so that a busy client
    /// has a reserve for the time that the scheduler is down.
    async fn client_ids(&self) -> std::result::Result<Vec<u64>, String> {
        let wanted = self.client_id_count.load(Ordering::Relaxed);
        let ids = self.transport.allocate_ids(wanted).await;
        self.client_id_count.store((wanted * 2).min(CLIENT_IDS_MAX), Ordering::Relaxed);
        // A scheduler that was restored from a backup hands its ids out again. A region would take
        // the writes for retries of the earlier session, and not execute them.
        Ok(ids?.into_iter().map(|id| id.wrapping_add(self.transport.random() >> 1)).collect())
    }

    /// Runs a request that may span regions, with its parts in parallel. The replies are in any
    /// order.
    pub async fn batch(
        &self,
        request: Request,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<Vec<Reply>> {
        let mut batch = Batch::new(request);
        let mut running = FuturesUnordered::new();
        loop {
            if running.len() < CONCURRENT_PARTS_MAX {
                let next = batch.next(&mut self.core.lock().regions);
                match next {
                    Next::Missing(wanted) => {
                        if let Err(error) = self.look_up(&wanted, settings, deadline).await {
                            batch.fail(error);
                        }
                        continue;
                    }
                    Next::Part(part) => {
                        running.push(self.part(part, settings, deadline));
                        continue;
                    }
                    Next::Running => {}
                    Next::Finished => return batch.finish(),
                }
            }
            let (part, result) = running.next().await.expect("a part is running");
            batch.on_part(part, result);
        }
    }

    async fn part(
        &self,
        part: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
    ) -> (Arc<Request>, Result<PartOutput>) {
        // A single value may be larger than the limit of a batched response.
        let Request::BatchGet { keys } = &*part else {
            let result = self.run(Arc::clone(&part), settings, deadline).await;
            return (part, result);
        };
        let [key] = &keys[..] else {
            let result = self.run(Arc::clone(&part), settings, deadline).await;
            return (part, result);
        };
        let get = Arc::new(Request::Get { key: key.clone() });
        let result = self.run(get, settings, deadline).await.map(|output| match output {
            PartOutput::Reply(Reply::Value(value)) => PartOutput::Reply(Reply::Pairs(
                value.map(|value| (key.clone(), value)).into_iter().collect(),
            )),
            other => other,
        });
        (part, result)
    }

    /// Looks up regions for a scan.
    pub(crate) async fn look_up_for_scan(
        &self,
        missing: &Missing,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<()> {
        match missing {
            Missing::Ahead(wanted) => self.look_up(wanted, settings, deadline).await,
            Missing::Below(end) => {
                let route_key = RouteKey::Before(end.clone());
                self.look_up_until_cached(&route_key, None, settings, deadline).await
            }
        }
    }

    /// Looks up the regions of a range and caches them, at least the first one.
    pub(crate) async fn look_up(
        &self,
        wanted: &LookupRange,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<()> {
        let route_key = RouteKey::At(wanted.from.clone());
        self.look_up_until_cached(&route_key, Some(wanted), settings, deadline).await
    }

    /// Asks the scheduler once, for the regions of `wanted` if there is one, else for the region of
    /// `route_key`.
    async fn ask_scheduler(
        &self,
        route_key: &RouteKey,
        wanted: Option<&LookupRange>,
    ) -> std::result::Result<Vec<RegionAndLeader>, String> {
        match wanted {
            Some(wanted) => self.transport.regions(wanted).await,
            None => Ok(self.transport.region(route_key).await?.into_iter().collect()),
        }
    }

    /// Asks the scheduler until the region of `route_key` is cached or the deadline has passed.
    async fn look_up_until_cached(
        &self,
        route_key: &RouteKey,
        wanted: Option<&LookupRange>,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<()> {
        let mut backoff = Backoff::new(settings.backoff_min, settings.backoff_max);
        loop {
            let failure = match self.ask_scheduler(route_key, wanted).await {
                Ok(regions) => {
                    let none = regions.is_empty();
                    let mut core = self.core.lock();
                    core.update_regions(regions);
                    if route_key.locate(&mut core.regions).is_some() {
                        return Ok(());
                    }
                    Ok(match none {
                        true => "the scheduler knows no region for the key",
                        false => "the scheduler's regions do not cover the key",
                    })
                }
                Err(reason) => Err(reason),
            };
            let now = self.now();
            if now >= deadline {
                return Err(match failure {
                    Ok(last) => Error::Timeout { budget: settings.budget, last: last.to_owned() },
                    Err(reason) => Error::Unreachable(reason),
                });
            }
            let delay = self.core.lock().delay(&mut backoff);
            self.sleep_until(now + delay).await;
        }
    }

    /// Waits until this time.
    pub(crate) fn sleep_until(&self, until: Instant) -> impl Future<Output = ()> + Send {
        self.transport.sleep_until(until)
    }
}
