//! The calls of a recovery to real servers.

use std::time::Duration;

use futures::TryFutureExt;
use futures::future::LocalBoxFuture;
use proto::cluster_version::ClusterVersion;
use proto::flotillapb::change_store_request::{Change, Exclude};
use proto::flotillapb::majority_recovery_client::MajorityRecoveryClient;
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::store_inventory_client::StoreInventoryClient;
use proto::flotillapb::{
    ExecuteRecoveryRequest, FenceRequest, HistoryRequest, HistoryResponse, InventoryRequest,
    InventoryResponse, RecoverSchedulerRequest, RecoveryFence, RecoveryPlan, RegionView, StoreView,
    SurvivorReport, SurvivorRequest,
};
use proto::metapb::{Region, Store};
use proto::pdpb::SplitId;
use proto::version::Version;
use tonic::Status;
use tonic::transport::Channel;

use super::cluster::{Cluster, SchedulerAnswer, StoreAnswer};
use crate::connection::{RESPONSE_BYTES_MAX, connect_lazily, is_store_at, within};
use crate::error::Error;
use crate::schedulers::Admin;

/// Time for a surviving store to answer. It reads the logs of all its regions for that.
const SURVIVOR_TIMEOUT: Duration = Duration::from_secs(30);
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster for Admin {
    fn all_stores(&self) -> SchedulerAnswer<'_, Vec<StoreView>> {
        Box::pin(self.stores(0))
    }

    fn all_regions(&self) -> SchedulerAnswer<'_, Vec<RegionView>> {
        Box::pin(self.regions(Default::default()))
    }

    fn exclude_store(&self, store_id: u64) -> SchedulerAnswer<'_, ()> {
        Box::pin(self.change_store(store_id, Change::Exclude(Exclude {})).map_ok(drop))
    }

    fn allocate_ids(&self, like: Region, count: u32) -> SchedulerAnswer<'_, Vec<SplitId>> {
        Box::pin(self.allocate_regions(like, count))
    }

    fn change_history(&self, request: HistoryRequest) -> SchedulerAnswer<'_, HistoryResponse> {
        Box::pin(self.history(request))
    }

    fn recover_scheduler(&self, request: RecoverSchedulerRequest) -> SchedulerAnswer<'_, bool> {
        Box::pin(async move {
            // An older scheduler would take the records, and then refuse to lead with them.
            let settings = request.checkpoint.as_ref().map(|own| own.cluster_settings());
            let required = ClusterVersion::recorded_in(&settings.unwrap_or_default()).required;
            let offered = self.members().await?.leader.unwrap_or_default().binary_version;
            if Version::parse(&offered) < Some(required) {
                return Err(Error::refused(format!(
                    "the cluster needs Flotilla {required} or later, but the new schedulers run \
                     {offered}"
                )));
            }
            // This request has no header, because the schedulers are of another cluster yet.
            let request = &request;
            let rpc = |channel| async move {
                OperationsClient::new(channel).recover_scheduler(request.clone()).await
            };
            Ok(self.call_leader(rpc).await?.was_recovered)
        })
    }

    fn answers<'a>(&'a self, store: &'a Store) -> LocalBoxFuture<'a, bool> {
        Box::pin(is_store_at(&store.address, self.cluster_id, store.id, &self.security))
    }

    fn report<'a>(&'a self, store: &'a Store) -> StoreAnswer<'a, SurvivorReport> {
        Box::pin(async move {
            within(SURVIVOR_TIMEOUT, self.survivor(store)?.report(self.addressee(store))).await
        })
    }

    fn fence<'a>(&'a self, store: &'a Store, fence: RecoveryFence) -> StoreAnswer<'a, ()> {
        Box::pin(async move {
            let request = FenceRequest { to: Some(self.addressee(store)), fence: Some(fence) };
            within(SURVIVOR_TIMEOUT, self.survivor(store)?.fence(request)).await.map(drop)
        })
    }

    fn execute<'a>(&'a self, store: &'a Store, plan: RecoveryPlan) -> StoreAnswer<'a, bool> {
        Box::pin(async move {
            let request =
                ExecuteRecoveryRequest { to: Some(self.addressee(store)), plan: Some(plan) };
            Ok(within(SURVIVOR_TIMEOUT, self.survivor(store)?.execute(request)).await?.done)
        })
    }

    fn inventory<'a>(&'a self, address: &'a str) -> StoreAnswer<'a, InventoryResponse> {
        Box::pin(async move {
            let client = StoreInventoryClient::new(self.channel(address)?);
            let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
            within(INVENTORY_TIMEOUT, client.inventory(InventoryRequest {})).await
        })
    }
}

impl Admin {
    fn channel(&self, address: &str) -> Result<Channel, Status> {
        connect_lazily(address, &self.security).map_err(Status::unavailable)
    }

    fn survivor(&self, store: &Store) -> Result<MajorityRecoveryClient<Channel>, Status> {
        let client = MajorityRecoveryClient::new(self.channel(&store.address)?);
        Ok(client.max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    fn addressee(&self, store: &Store) -> SurvivorRequest {
        SurvivorRequest { cluster_id: self.cluster_id, store_id: store.id }
    }
}
