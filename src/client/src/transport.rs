//! All that a client needs from outside: time, tasks, random numbers, the stores and the scheduler.
//!
//! A real client has the transport of [`crate::grpc`]. The simulator has one in virtual time, so it
//! runs all other code of this crate as it is. The module is public for that purpose alone.

use std::any::Any;
use std::fmt::Debug;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use proto::flotillapb::{
    GcResponse, HistoryRequest, HistoryResponse, WaitForWriteRequest, gc_request,
};
use proto::ids::StoreId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use proto::metapb::{Peer, Region};
use tokio::sync::oneshot;

pub use crate::core::raw_extension::RawExtension;
use crate::core::{Attempt, Instant, LookupRange, RouteKey, StoreRequest};
use crate::error::Error;

/// A region, and its leader if the scheduler knows one.
pub type RegionAndLeader = (Region, Option<Peer>);

/// A timestamp, and what the scheduler tells with each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timestamp {
    /// The upper bits are milliseconds since 1970; see [`crate::timestamp`].
    pub value: u64,
    /// The revision of the record of breaks in history.
    pub breaks_revision: u64,
    /// Whether the cluster has its first regions.
    pub is_bootstrapped: bool,
    /// Whether the stores have [`proto::cluster_version::Feature::BoundWithReads`].
    pub allows_bound_with_reads: bool,
}

/// Why a store has not told which ranges have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFailure {
    /// The store has not answered, or is busy.
    Unavailable,
    /// The store does not allow the call.
    Refused,
    /// The store does not serve the call.
    Unserved,
}

/// The surroundings of a client. A call with a `budget` is repeated until that time has passed.
/// The others are made once, and the client decides whether to repeat them.
pub trait Transport: Any + Debug + Send + Sync {
    /// The monotonic time.
    fn now(&self) -> Instant;

    /// Waits until this time.
    fn sleep_until(&self, until: Instant) -> BoxFuture<'static, ()>;

    /// Starts a task, which ends at the latest with the process.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Like [`Transport::spawn`], for a future that the current task has begun.
    fn resume(&self, task: BoxFuture<'static, ()>) {
        self.spawn(task);
    }

    /// A random number.
    fn random(&self) -> u64;

    /// The cluster's id.
    fn cluster_id(&self) -> u64;

    /// Sends a request to its store, and waits until the store can count as silent, but no longer
    /// than the request's timeout. The response leaves its part of the extension there.
    fn send<'a>(
        &'a self,
        request: &'a StoreRequest,
        extension: Option<&'a mut RawExtension>,
    ) -> BoxFuture<'a, Response<'a>>;

    /// Waits until a store may have had a write in a range, and returns its new mark. Returns
    /// `None` if the store fails.
    fn wait_for_write(
        &self,
        store: StoreId,
        request: WaitForWriteRequest,
    ) -> BoxFuture<'_, Option<u64>>;

    /// Asks a store which ranges have changed, and waits for at most `timeout`.
    fn changed_ranges(
        &self,
        store: StoreId,
        request: ChangedRangesRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ChangedRangesResponse, StoreFailure>>;

    /// The stores of the scheduler's last list.
    fn known_stores(&self) -> Vec<StoreId>;

    /// Asks the scheduler for all stores and their addresses, even if the future is dropped.
    /// Returns whether it has answered.
    fn refresh_stores(&self) -> BoxFuture<'static, bool>;

    /// Asks the scheduler for the region of a key.
    fn region<'a>(
        &'a self,
        route_key: &'a RouteKey,
    ) -> BoxFuture<'a, Result<Option<RegionAndLeader>, String>>;

    /// Asks the scheduler for the first regions of a range.
    fn regions<'a>(
        &'a self,
        wanted: &'a LookupRange,
    ) -> BoxFuture<'a, Result<Vec<RegionAndLeader>, String>>;

    /// Asks the scheduler for `count` unused ids. It may return fewer, but at least one.
    fn allocate_ids(&self, count: u32) -> BoxFuture<'_, Result<Vec<u64>, String>>;

    /// Asks the scheduler for `count` consecutive timestamps, and returns the last.
    fn timestamps(&self, count: u16, budget: Duration) -> BoxFuture<'_, Result<Timestamp, Error>>;

    /// Asks the scheduler for its records of breaks, backups and gateways.
    fn history(
        &self,
        request: HistoryRequest,
        budget: Duration,
    ) -> BoxFuture<'_, Result<HistoryResponse, Error>>;

    /// Asks the scheduler for the state of garbage collection, and for a change if there is one.
    fn gc(
        &self,
        change: Option<gc_request::Change>,
        budget: Duration,
    ) -> BoxFuture<'_, Result<GcResponse, Error>>;
}

/// How the first wait for a response has ended.
pub enum Response<'a> {
    /// The response has come, or will never come.
    InTime(Attempt),
    /// The request was sent at this time, and still waits.
    Late(Box<dyn LateRequest + 'a>, Instant),
}

impl Debug for Response<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Response::InTime(attempt) => attempt.fmt(f),
            Response::Late(_, sent_at) => write!(f, "late since {sent_at:?}"),
        }
    }
}

/// A request that waits for its response.
pub trait LateRequest: Send {
    /// Is ready with the response, or when the connection breaks.
    fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<Attempt>;

    /// Ends when the store has answered no request for a short silence.
    fn until_silent(&self) -> BoxFuture<'static, ()>;

    /// Whether the request has not left this process yet.
    fn is_unsent(&self) -> bool;

    /// Stops waiting, and withdraws the request if it is unsent. Returns whether it may have
    /// reached the store.
    fn give_up(self: Box<Self>) -> bool;
}

/// The output of a task. Dropping it cancels the task.
pub(crate) type TaskHandle<T> = oneshot::Receiver<T>;

impl dyn Transport {
    /// Waits for this long.
    pub fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.sleep_until(self.now() + time)
    }

    /// Returns `None`, and drops `work`, if that has not ended by the deadline.
    pub async fn before<F: Future>(&self, deadline: Instant, work: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = work => Some(output),
            () = async { self.sleep_until(deadline).await } => None,
        }
    }

    /// Returns `None`, and drops `work`, if that takes longer than `time`.
    pub fn within<F: Future>(
        &self,
        time: Duration,
        work: F,
    ) -> impl Future<Output = Option<F::Output>> {
        self.before(self.now() + time, work)
    }

    /// Runs `work` in a task for as long as the handle lives, whether or not that is polled.
    pub(crate) fn spawn_owned<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> TaskHandle<T> {
        let (mut sender, handle) = oneshot::channel();
        let work = Box::pin(work);
        self.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                // Sending fails if the handle was dropped meanwhile.
                output = work => drop(sender.send(output)),
            }
        }));
        handle
    }
}
