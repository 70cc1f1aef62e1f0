//! The transport of a real client: its connections over gRPC, and the tasks that use them.

mod clock;
pub(crate) mod link;
#[cfg(test)]
mod own_node_tests;
pub mod scheduler;
pub(crate) mod status;
mod stores;
mod tso;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use proto::flotillapb::HistoryBreaks;

use crate::background::Background;
use crate::core::raw_extension::RawExtension;
use crate::core::{Attempt, Instant, LookupRange, RouteKey, StoreRequest};
use crate::error::Error;
use crate::grpc::clock::Clock;
use crate::grpc::link::{LinkResult, Pending};
use crate::grpc::scheduler::{Scheduler, SchedulerError};
use crate::grpc::stores::Stores;
use crate::grpc::tso::Tso;
use crate::readers::Readers;
use crate::region::{NoResponse, RegionAndLeader, Transport};

/// Most regions per lookup for a scan or a batch.
const REGIONS_PER_LOOKUP: u32 = 64;

/// The driver that all clones of a client share.
pub(crate) type Driver = crate::region::Driver<Connections>;

#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) stores: Stores,
    /// Other connections, for the requests of watches that wait. A store keeps the memory of a
    /// message until all of its requests are answered.
    pub(crate) waiting_links: Stores,
    pub(crate) tso: Tso,
    pub(crate) background: Arc<Background>,
    pub(crate) readers: Arc<Readers>,
    /// The latest record of breaks that was fetched. A fetch holds the lock.
    pub(crate) breaks: tokio::sync::Mutex<Arc<HistoryBreaks>>,
    clock: Clock,
}

impl Connections {
    /// Knows no store yet. Must be called within a tokio runtime.
    pub(crate) fn new(scheduler: Arc<Scheduler>) -> Connections {
        let clock = Clock::start();
        Connections {
            stores: Stores::new(Arc::clone(&scheduler)),
            waiting_links: Stores::new(Arc::clone(&scheduler)),
            tso: Tso::start(Arc::clone(&scheduler), clock),
            background: Arc::new(Background::new()),
            readers: Readers::new(Arc::clone(&scheduler), random()),
            breaks: tokio::sync::Mutex::default(),
            scheduler,
            clock,
        }
    }
}

impl Transport for Connections {
    type Sent = Pending;

    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn sleep_until(&self, until: Instant) -> impl Future<Output = ()> + Send {
        self.clock.sleep_until(until)
    }

    fn random(&self) -> u64 {
        random()
    }

    fn send(
        &self,
        request: &StoreRequest,
        extension: Option<&RawExtension>,
    ) -> impl Future<Output = Result<Pending, NoResponse>> + Send {
        self.stores.send(request, extension)
    }

    fn decode(
        &self,
        request: &StoreRequest,
        response: LinkResult,
        extension: Option<&mut RawExtension>,
    ) -> Attempt {
        self.stores.decode(request, response, extension)
    }

    fn note_failed_attempt(&self) {
        self.tso.doubt_revision(self.now());
    }

    async fn refresh_addresses(&self) -> bool {
        self.stores.refresh().await.is_ok()
    }

    async fn region(&self, route_key: &RouteKey) -> Result<Option<RegionAndLeader>, String> {
        self.scheduler.region(route_key).await.map_err(SchedulerError::into_reason)
    }

    async fn regions(&self, wanted: &LookupRange) -> Result<Vec<RegionAndLeader>, String> {
        self.scheduler
            .regions(wanted, REGIONS_PER_LOOKUP)
            .await
            .map_err(SchedulerError::into_reason)
    }

    async fn allocate_ids(&self, count: u32) -> Result<Vec<u64>, String> {
        let answers = join_all((0..count).map(|_| self.scheduler.alloc_id())).await;
        if answers.iter().any(Result::is_ok) {
            return Ok(answers.into_iter().flatten().collect());
        }
        answers.into_iter().map(|answer| answer.map_err(SchedulerError::into_reason)).collect()
    }

    fn timestamp(&self, budget: Duration) -> impl Future<Output = Result<u64, Error>> + Send {
        self.tso.next(budget)
    }
}

/// A random number, from the operating system by way of the standard hasher.
fn random() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    #[expect(clippy::disallowed_methods, reason = "the core needs random numbers from outside")]
    let state = std::collections::hash_map::RandomState::new();
    state.build_hasher().finish()
}
