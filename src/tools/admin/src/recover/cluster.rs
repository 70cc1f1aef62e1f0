//! The calls that a recovery makes to schedulers and stores.

use futures::future::LocalBoxFuture;
use proto::flotillapb::{
    HistoryRequest, HistoryResponse, InventoryResponse, RecoverSchedulerRequest, RecoveryFence,
    RecoveryPlan, RegionView, StoreView, SurvivorReport,
};
use proto::metapb::{Region, Store};
use proto::pdpb::SplitId;
use tonic::Status;

use crate::error::Error;

/// The answer of the leading scheduler. The request is repeated for some time while there is none,
/// so it may take effect more than once.
pub type SchedulerAnswer<'a, T> = LocalBoxFuture<'a, Result<T, Error>>;

/// The answer of a store. The request is sent once, and may take effect after the call has failed.
pub type StoreAnswer<'a, T> = LocalBoxFuture<'a, Result<T, Status>>;

/// The servers of a cluster. [`crate::Admin`] calls real ones. Every call has a time limit.
pub trait Cluster {
    /// All stores that the scheduler knows, including removed ones.
    fn all_stores(&self) -> SchedulerAnswer<'_, Vec<StoreView>>;

    /// All regions that the scheduler knows, in key order.
    fn all_regions(&self) -> SchedulerAnswer<'_, Vec<RegionView>>;

    /// Removes a disconnected store for good, although it has peers.
    fn exclude_store(&self, store_id: u64) -> SchedulerAnswer<'_, ()>;

    /// Allocates ids for `count` regions with as many peers as `like`, above all ids of `like`.
    fn allocate_ids(&self, like: Region, count: u32) -> SchedulerAnswer<'_, Vec<SplitId>>;

    /// Opens or closes a break in history, and returns the records after that.
    fn change_history(&self, request: HistoryRequest) -> SchedulerAnswer<'_, HistoryResponse>;

    /// Fills empty schedulers. Returns whether they served the request's cluster before.
    fn recover_scheduler(&self, request: RecoverSchedulerRequest) -> SchedulerAnswer<'_, bool>;

    /// Whether this store, and no other, answers at its address.
    fn answers<'a>(&'a self, store: &'a Store) -> LocalBoxFuture<'a, bool>;

    /// The peers, the fence and the executed plans on a store's disk.
    fn report<'a>(&'a self, store: &'a Store) -> StoreAnswer<'a, SurvivorReport>;

    /// Replaces a store's fence durably.
    fn fence<'a>(&'a self, store: &'a Store, fence: RecoveryFence) -> StoreAnswer<'a, ()>;

    /// Returns whether a store has executed the plan. If not, the store restarts to do so.
    fn execute<'a>(&'a self, store: &'a Store, plan: RecoveryPlan) -> StoreAnswer<'a, bool>;

    /// The regions and the scheduler's checkpoint of the store at this address.
    fn inventory<'a>(&'a self, address: &'a str) -> StoreAnswer<'a, InventoryResponse>;
}
