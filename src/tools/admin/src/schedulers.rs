//! Client of the scheduler's admin service, `flotilla.Operations`.
//!
//! Calls go to the leader of the schedulers. A call that fails without an answer is retried at the
//! current leader until the timeout. An error returned by the scheduler is final.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::scheduler::{Retry, Rpc, Scheduler, SchedulerError};
use proto::channel::Channel;
use proto::flotillapb::add_operator_request::Wish as OperatorRequest;
use proto::flotillapb::change_store_request::Change as StoreChange;
use proto::flotillapb::gc_request::Change;
use proto::flotillapb::{
    AddOperatorRequest, ChangeStoreRequest, ConfigItem, ConfigRequest, GcRequest, GcResponse,
    HistoryRequest, HistoryResponse, ListOperatorsRequest, ListOperatorsResponse,
    ListRegionsRequest, ListStoresRequest, Operator, RegionView, StoreView,
};
use proto::metapb::Region;
use proto::pdpb::{AskBatchSplitRequest, GetMembersResponse, RequestHeader, SplitId};
use proto::scheduler_calls::{HasHeader, SchedulerCall, rpc};
use security::Security;

use crate::connection::CALL_TIMEOUT;
use crate::error::Error;

/// The regions that one call lists. It bounds the memory that a list takes in the scheduler.
const PAGE_REGIONS: u32 = 4096;

/// The schedulers of a cluster.
#[derive(Clone, Debug)]
pub struct Admin {
    /// This connection accepts responses of any cluster, because `scheduler recover` changes the
    /// id. The scheduler checks the id in each request.
    scheduler: Arc<Scheduler>,
    /// The id that the schedulers had when the connection was made.
    pub cluster_id: u64,
    timeout: Duration,
    /// The certificates for connections to schedulers and stores.
    pub security: Security,
}

impl Admin {
    /// Gets the cluster id and all scheduler addresses from the first endpoint that answers.
    pub async fn connect(
        endpoints: &[String],
        timeout: Duration,
        security: &Security,
    ) -> Result<Admin, Error> {
        let (scheduler, members) =
            Scheduler::reach(endpoints, security, |endpoint| endpoint, timeout).await?;
        let security = scheduler.security().clone();
        let cluster_id = members.header.map_or(0, |header| header.cluster_id);
        Ok(Admin { scheduler: scheduler.into(), cluster_id, timeout, security })
    }

    /// The schedulers of a known cluster, which need not answer yet.
    pub fn unconnected(
        endpoints: &[String],
        cluster_id: u64,
        timeout: Duration,
        security: &Security,
    ) -> Result<Admin, Error> {
        let scheduler = Scheduler::new(endpoints, security, |endpoint| endpoint)?.into();
        Ok(Admin { scheduler, cluster_id, timeout, security: security.clone() })
    }

    /// The header of every request.
    pub fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster_id, sender_id: 0 })
    }

    /// The schedulers and their leader, as known by the first one that answers.
    pub async fn members(&self) -> Result<GetMembersResponse, Error> {
        self.scheduler.members(CALL_TIMEOUT).await.map_err(Error::from)
    }

    /// Allocates the ids of `count` new regions, 1024 at most, as for a split of `region`.
    pub async fn allocate_regions(
        &self,
        region: Region,
        count: u32,
    ) -> Result<Vec<SplitId>, Error> {
        let request =
            AskBatchSplitRequest { region: Some(region), split_count: count, ..Default::default() };
        Ok(self.call(request).await?.ids)
    }

    /// Asks for the state of garbage collection, and for a change if there is one.
    pub async fn gc(&self, change: Option<Change>) -> Result<GcResponse, Error> {
        self.call(GcRequest { change, ..Default::default() }).await
    }

    /// Returns the records of breaks, backups and gateways, after the change that the request asks
    /// for.
    pub async fn history(&self, request: HistoryRequest) -> Result<HistoryResponse, Error> {
        let request = HistoryRequest { header: self.header(), ..request };
        Ok(self.scheduler.history(request, self.timeout).await?)
    }

    /// The same schedulers, with another time limit for the attempts of a call.
    pub fn with_time_limit(self, timeout: Duration) -> Admin {
        Admin { timeout, ..self }
    }

    /// Sends a request to the leader, and sets its header. Retries while there is no leader or it
    /// does not answer.
    pub async fn call<Q: SchedulerCall>(&self, request: Q) -> Result<Q::Response, Error> {
        Ok(self.call_leader(rpc(request, self.header())).await?)
    }

    /// Like [`Admin::call`], for any call, and with the cause of a failure.
    pub(crate) async fn call_leader<R: HasHeader, F: Rpc<R>>(
        &self,
        rpc: impl Fn(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        self.scheduler.send(Retry::Within(self.timeout), rpc).await
    }

    /// Changes the settings in `set`, and returns all settings.
    pub async fn config(&self, set: Vec<ConfigItem>) -> Result<Vec<ConfigItem>, Error> {
        Ok(self.call(ConfigRequest { set, ..Default::default() }).await?.items)
    }

    /// Lists the store with this id, or all stores if the id is 0.
    pub async fn stores(&self, store_id: u64) -> Result<Vec<StoreView>, Error> {
        let request = ListStoresRequest { store_id, ..Default::default() };
        Ok(self.call(request).await?.stores)
    }

    /// Changes a store, and returns its new state.
    pub async fn change_store(
        &self,
        store_id: u64,
        change: StoreChange,
    ) -> Result<StoreView, Error> {
        let request = ChangeStoreRequest { store_id, change: Some(change), ..Default::default() };
        Ok(self.call(request).await?.store.unwrap_or_default())
    }

    /// Lists the regions that match a filter. A range is read in pages, in key order: if regions
    /// merge meanwhile, the list may have both the result and one of its parts.
    pub async fn regions(&self, mut request: ListRegionsRequest) -> Result<Vec<RegionView>, Error> {
        let is_range = request.region_id == 0 && !request.by_key && request.store_id == 0;
        if !is_range || request.limit > 0 {
            return Ok(self.call(request).await?.regions);
        }
        request.limit = PAGE_REGIONS;
        let mut all = Vec::new();
        loop {
            let mut page = self.call(request.clone()).await?.regions;
            let last = page.get(PAGE_REGIONS as usize - 1).and_then(|view| view.region.as_ref());
            let next_key = last.map(|last| last.end_key.clone());
            all.append(&mut page);
            match next_key.filter(|key| *key > request.start_key) {
                Some(key) => request.start_key = key,
                None => return Ok(all),
            }
        }
    }

    /// The region with this id.
    pub async fn region_by_id(&self, region_id: u64) -> Result<RegionView, Error> {
        let found = self.regions(ListRegionsRequest { region_id, ..Default::default() }).await?;
        found
            .into_iter()
            .next()
            .ok_or_else(|| Error::NotFound(format!("there is no region {region_id}")))
    }

    /// The region that contains this key.
    pub async fn region_by_key(&self, key: Bytes) -> Result<RegionView, Error> {
        let filter = ListRegionsRequest { by_key: true, key, ..Default::default() };
        let missing = || "the scheduler knows no region that contains this key".to_owned();
        self.regions(filter).await?.into_iter().next().ok_or_else(|| Error::NotFound(missing()))
    }

    /// Lists the running operators, or with `history` the finished ones. A `limit` of 0 lists all.
    pub async fn operators(
        &self,
        history: bool,
        limit: u32,
    ) -> Result<ListOperatorsResponse, Error> {
        let request = ListOperatorsRequest { history, limit, ..Default::default() };
        self.call(request).await
    }

    /// Requests a change of regions, and returns the operators that carry it out.
    pub async fn add_operator(&self, wish: OperatorRequest) -> Result<Vec<Operator>, Error> {
        let request = AddOperatorRequest { wish: Some(wish), ..Default::default() };
        Ok(self.call(request).await?.operators)
    }
}

/// A setting for [`Admin::config`].
pub fn setting(name: &str, value: impl ToString) -> ConfigItem {
    ConfigItem { name: name.to_owned(), value: value.to_string(), ..ConfigItem::default() }
}
