//! The requests with which a cluster is examined. None of them changes data or settings.

use admin::Error;
use client::{ClusterStatus, MemberStatus, Settings};
use futures::future::LocalBoxFuture;
use proto::flotillapb::{CountLocksResponse, GcResponse, HistoryResponse, StoreStatusResponse};
use proto::metapb::Store;
use scheduler::overview::Overview;
use tonic::Status;

use crate::summary::SchedulerView;

/// The pending answer to a request. An error of type `String` is a reason to show to the user.
pub type Answer<'a, T, E = Error> = LocalBoxFuture<'a, Result<T, E>>;

/// Requests to single servers, which work without a leading scheduler.
pub trait Servers {
    /// Reads an HTTP page of a server. It must fail after about a second without an answer.
    fn page<'a>(&'a self, address: &'a str, path: &'a str) -> Answer<'a, String, String>;

    /// Asks a store for its status. It must fail after about a second without an answer.
    fn store_status<'a>(&'a self, address: &'a str) -> Answer<'a, StoreStatusResponse, String>;

    /// Asks a store for the locks of each transaction. The caller limits the time.
    fn count_locks<'a>(
        &'a self,
        cluster_id: u64,
        store: &'a Store,
    ) -> Answer<'a, CountLocksResponse, Status>;

    /// Opens a session through the scheduler at `address`. The caller limits the time.
    fn connect<'a>(&'a self, address: &'a str, settings: Settings) -> Answer<'a, Box<dyn Session>>;

    /// Unix time in seconds at which the certificate for these requests expires, if there is one.
    fn certificate_end(&self) -> Option<u64>;
}

/// Requests to the cluster as a whole, which need a leading scheduler.
pub trait Session {
    /// The id of the cluster.
    fn cluster_id(&self) -> u64;

    /// Lists the stores, regions and operators that the leader knows.
    fn scheduler_view(&self) -> Answer<'_, SchedulerView>;

    /// Asks each scheduler whether it runs.
    fn members(&self) -> Answer<'_, Vec<MemberStatus>>;

    /// Asks all schedulers and stores for their state. The regions are those of `view`, so that a
    /// large cluster is listed only once.
    fn status<'a>(&'a self, view: &'a SchedulerView) -> Answer<'a, ClusterStatus>;

    /// Allocates a timestamp.
    fn timestamp(&self) -> Answer<'_, u64>;

    /// Reads the state and the barriers of garbage collection.
    fn gc(&self) -> Answer<'_, GcResponse>;

    /// Reads the breaks in history, and the registered backups.
    fn history(&self) -> Answer<'_, HistoryResponse>;

    /// Reads the leader's status page, which has the recent events.
    fn overview(&self) -> Answer<'_, Overview>;
}
