//! The transport of a real client: its connections over gRPC, and tokio's clock and tasks.
//!
//! `stores` has the addresses of the stores and a `link` to each. `tso` gets timestamps, and
//! [`scheduler`] makes all other calls of the scheduler. `cluster` and `status` add the calls of
//! [`crate::Client`] that need these connections.

mod clock;
mod cluster;
mod link;
#[cfg(test)]
mod own_node_tests;
pub mod scheduler;
pub mod shared_task;
pub(crate) mod status;
pub(crate) mod stores;
mod tso;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, TryFutureExt, join_all};
use proto::flotillapb::{
    GcRequest, GcResponse, HistoryRequest, HistoryResponse, WaitForWriteRequest, gc_request,
};
use proto::ids::StoreId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use tokio::runtime::Handle;

use self::clock::Clock;
use self::scheduler::{Retry, Scheduler, SchedulerError};
use self::stores::Stores;
use self::tso::Tso;
use crate::core::{Instant, LookupRange, RouteKey, StoreRequest};
use crate::error::Error;
use crate::transport::{
    RawExtension, RegionAndLeader, Response, StoreFailure, Timestamp, Transport,
};

/// Most regions per lookup for a scan or a batch.
const REGIONS_PER_LOOKUP: u32 = 64;

#[derive(Debug)]
struct Connections {
    scheduler: Arc<Scheduler>,
    stores: Stores,
    tso: Tso,
    /// The runtime in which the client was created. A transaction may be dropped outside of any.
    runtime: Handle,
    clock: Clock,
}

impl Connections {
    /// Knows no store yet. Must be called within a tokio runtime.
    fn new(scheduler: Arc<Scheduler>) -> Connections {
        Connections {
            stores: Stores::new(Arc::clone(&scheduler)),
            tso: Tso::start(Arc::clone(&scheduler)),
            scheduler,
            runtime: Handle::current(),
            clock: Clock::start(),
        }
    }
}

impl Transport for Connections {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn sleep_until(&self, until: Instant) -> BoxFuture<'static, ()> {
        self.clock.sleep_until(until).boxed()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.runtime.spawn(task);
    }

    /// Its timers belong to the runtime that has polled it so far, and end with that.
    fn resume(&self, task: BoxFuture<'static, ()>) {
        Handle::try_current().as_ref().unwrap_or(&self.runtime).spawn(task);
    }

    /// It comes from the operating system, by way of the standard hasher.
    fn random(&self) -> u64 {
        use std::hash::{BuildHasher, Hasher};
        #[expect(clippy::disallowed_methods, reason = "the core needs random numbers from outside")]
        let state = std::collections::hash_map::RandomState::new();
        state.build_hasher().finish()
    }

    fn cluster_id(&self) -> u64 {
        self.scheduler.cluster_id()
    }

    fn send<'a>(
        &'a self,
        request: &'a StoreRequest,
        extension: Option<&'a mut RawExtension>,
    ) -> BoxFuture<'a, Response<'a>> {
        self.stores.send(request, extension, self.clock).boxed()
    }

    fn wait_for_write(
        &self,
        store: StoreId,
        request: WaitForWriteRequest,
    ) -> BoxFuture<'_, Option<u64>> {
        self.stores.wait_for_write(store, request).boxed()
    }

    fn changed_ranges(
        &self,
        store: StoreId,
        request: ChangedRangesRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ChangedRangesResponse, StoreFailure>> {
        self.stores.changed_ranges(store, request, timeout).boxed()
    }

    fn known_stores(&self) -> Vec<StoreId> {
        self.stores.ids()
    }

    fn refresh_stores(&self) -> BoxFuture<'static, bool> {
        self.stores.refresh().map(|refreshed| refreshed.is_ok()).boxed()
    }

    fn region<'a>(
        &'a self,
        route_key: &'a RouteKey,
    ) -> BoxFuture<'a, Result<Option<RegionAndLeader>, String>> {
        self.scheduler.region(route_key).map_err(SchedulerError::into_reason).boxed()
    }

    fn regions<'a>(
        &'a self,
        wanted: &'a LookupRange,
    ) -> BoxFuture<'a, Result<Vec<RegionAndLeader>, String>> {
        let regions = self.scheduler.regions(wanted, REGIONS_PER_LOOKUP);
        regions.map_err(SchedulerError::into_reason).boxed()
    }

    fn allocate_ids(&self, count: u32) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        Box::pin(async move {
            let answers = join_all((0..count).map(|_| self.scheduler.alloc_id())).await;
            if answers.iter().any(Result::is_ok) {
                return Ok(answers.into_iter().flatten().collect());
            }
            answers.into_iter().map(|answer| answer.map_err(SchedulerError::into_reason)).collect()
        })
    }

    fn timestamps(&self, count: u16, budget: Duration) -> BoxFuture<'_, Result<Timestamp, Error>> {
        self.tso.last_of(count, budget).boxed()
    }

    fn history(
        &self,
        request: HistoryRequest,
        budget: Duration,
    ) -> BoxFuture<'_, Result<HistoryResponse, Error>> {
        let request = HistoryRequest { header: self.scheduler.header(), ..request };
        self.scheduler.history(request, budget).err_into().boxed()
    }

    fn gc(
        &self,
        change: Option<gc_request::Change>,
        budget: Duration,
    ) -> BoxFuture<'_, Result<GcResponse, Error>> {
        let request = GcRequest { change, ..GcRequest::default() };
        self.scheduler.call_with(Retry::Within(budget), request).err_into().boxed()
    }
}

#[cfg(test)]
mod tests {
    use proto::flotillapb::RawCf;
    use security::Security;
    use tokio::runtime::Builder;

    use super::*;
    use crate::{Client, Settings};

    /// On another runtime, the work would panic at its timer.
    #[test]
    fn work_that_has_begun_ends_with_its_runtime() {
        let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
        let [of_client, of_call] = [runtime(), runtime()];
        let scheduler = Scheduler::new(&["a:1".to_owned()], &Security::default(), |it| it).unwrap();
        let connections = of_client.block_on(async { Connections::new(scheduler.into()) });
        let client = Client::over(Arc::new(connections), Settings::default(), RawCf::Default);
        let caller = client.clone();
        of_call.spawn(async move {
            caller.shared.background.run_to_end(tokio::time::sleep(Duration::MAX)).await;
        });
        of_call.block_on(tokio::task::yield_now());
        of_call.shutdown_background();
        assert!(client.shared.background.until_idle().now_or_never().is_some());
    }
}
