//! Connects a [`Client`] over gRPC, and has its calls for regions and stores.

use std::any::Any;
use std::sync::Arc;

use proto::flotillapb::RawCf;
use proto::ids::{RegionId, StoreId};
use proto::metapb::{Peer, Region, Store};
use security::Security;

use super::Connections;
use super::scheduler::{Scheduler, SchedulerError};
use super::stores::Stores;
use crate::client::Client;
use crate::core::Settings;
use crate::error::Result;

impl Client {
    /// Connects to the first scheduler in `endpoints` (host:port) that responds, and gets the
    /// addresses of the others from it.
    pub async fn connect(endpoints: &[String], settings: Settings) -> Result<Client> {
        Client::connect_with(endpoints, settings, &Security::default()).await
    }

    /// Like [`Client::connect`], with mutual TLS if `security` has certificates.
    pub async fn connect_with(
        endpoints: &[String],
        settings: Settings,
        security: &Security,
    ) -> Result<Client> {
        let scheduler = Arc::new(Scheduler::connect(endpoints, security, settings.budget).await?);
        tokio::spawn(Scheduler::follow_members(Arc::downgrade(&scheduler)));
        Ok(Client::over(Arc::new(Connections::new(scheduler)), settings, RawCf::Default))
    }

    /// A client of the same cluster, with connections of its own, whose raw calls use a column
    /// family. That holds for all calls but `append`, and only in the default write mode.
    #[doc(hidden)]
    pub fn in_column_family(&self, cf: RawCf) -> Client {
        let connections = Connections::new(Arc::clone(&self.connections().scheduler));
        Client::over(Arc::new(connections), self.settings, cf)
    }

    fn connections(&self) -> &Connections {
        let transport: &dyn Any = self.transport();
        transport.downcast_ref().expect("only tests give a client another transport")
    }

    /// The connection to the schedulers, for calls that this type does not offer.
    pub fn scheduler(&self) -> &Scheduler {
        &self.connections().scheduler
    }

    /// The addresses of the stores, as far as this client knows them.
    #[doc(hidden)]
    pub fn store_table(&self) -> &Stores {
        &self.connections().stores
    }

    /// The address of the store that leads the region of a transactional key, as far as earlier
    /// calls have shown. It makes no call.
    pub fn cached_leader_address(&self, key: &[u8]) -> Option<String> {
        let key = proto::codec::encode(key);
        let leader = self.with_core(|core| Some(core.regions.locate(&key)?.leader?.store_id))?;
        self.store_table().address(leader.into())
    }

    /// Gets the description of a store, with its address, from the scheduler.
    pub async fn store(&self, id: StoreId) -> Result<Option<Store>> {
        self.scheduler().store(id).await.map_err(SchedulerError::into_unreachable)
    }

    /// Gets the descriptions of all stores that have not been removed.
    pub async fn stores(&self) -> Result<Vec<Store>> {
        self.scheduler().stores().await.map_err(SchedulerError::into_unreachable)
    }

    /// Looks up a region and its leader by id at the scheduler.
    pub async fn region(&self, id: RegionId) -> Result<Option<(Region, Option<Peer>)>> {
        self.scheduler().region_by_id(id).await.map_err(SchedulerError::into_unreachable)
    }

    /// Gets all regions and their leaders from the scheduler, in key order.
    pub async fn regions(&self) -> Result<Vec<(Region, Option<Peer>)>> {
        self.scheduler().all_regions().await.map_err(SchedulerError::into_unreachable)
    }
}
