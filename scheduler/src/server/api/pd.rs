//! The service `pdpb.PD`. Lookups and splits of regions are in `regions.rs`.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use proto::ids::StoreId;
use proto::internalpb::RegionReport;
use proto::pdpb::pd_server::Pd;
use proto::pdpb::{self, ErrorType};
use slog::info;
use tonic::{Request, Response, Status, Streaming};

use super::regions::{asked_version, await_leader, region_response};
use super::{ResponseError, Service, streams};
use crate::core::{self, AskedKeys, Scheduler};
use crate::server::driver::Role;
use crate::server::error_map::pd_error;
use crate::server::middleware::caller_view::{CallerView, WithoutLeader};
use crate::server::middleware::forward::LEADER_TIMEOUT;
use crate::server::middleware::forwarded_port::{is_port_forwarded, relay_address};
use crate::server::middleware::used_address::reachable;

/// Interval of checking whether the leader and the cluster id are known.
const MEMBERS_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Service {
    /// Waits until the leader and the cluster id are known.
    pub(crate) async fn leader(&self) -> Result<(pdpb::ResponseHeader, pdpb::Member), Status> {
        let mut role = self.driver.role();
        let known = async {
            loop {
                let now = role.borrow_and_update().clone();
                let id = match now {
                    // An isolated leader may not have noticed yet that it was replaced.
                    Role::Serving(term) => {
                        let leads = self.driver.replica.confirm(term).await.is_ok();
                        leads.then(|| self.driver.members.me())
                    }
                    Role::Follower(leader) => Some(leader),
                    Role::Stopped(reason) => return Err(Status::unavailable(reason)),
                    Role::Loading(_) | Role::NoLeader => None,
                };
                let cluster_id = self.driver.cluster_id();
                let cluster_id = cluster_id.map_err(|error| Status::internal(error.to_string()))?;
                if let (Some(leader), Some(cluster_id)) =
                    (id.and_then(|id| self.driver.members.to_proto(id)), cluster_id)
                {
                    return Ok((pdpb::ResponseHeader { cluster_id, error: None }, leader));
                }
                // A follower reads the cluster id from its own data, which change without
                // notification.
                let _ = tokio::time::timeout(MEMBERS_POLL_INTERVAL, role.changed()).await;
            }
        };
        tokio::time::timeout(LEADER_TIMEOUT, known).await.unwrap_or_else(|_| {
            Err(Status::unavailable("no member leads the scheduler: too few of them are up"))
        })
    }

    pub(super) async fn check_bootstrapped(&self) -> Result<(), ResponseError> {
        let read = |core: &mut Scheduler, _| (core.is_bootstrapped(), core.stores_awaited());
        let (done, (have, want)) = self.driver.with_core(read).await?;
        if done {
            return Ok(());
        }
        let message = format!(
            "the cluster has no regions yet: {have} of {want} stores registered; start more, or \
             start the scheduler with a lower --initial-stores"
        );
        let advice = self.driver.with_core(|core, _| core.recovery_advice()).await?;
        Err(pd_error(ErrorType::NotBootstrapped, advice.unwrap_or(message)).into())
    }

    async fn put_store(
        &self,
        request: pdpb::PutStoreRequest,
    ) -> Result<pdpb::PutStoreResponse, ResponseError> {
        let missing = || core::Error::Invalid { field: "store", reason: "must be set".into() };
        let store = request.store.ok_or_else(missing)?;
        let id = store.id;
        let address = store.address.clone();
        let put = self.driver.change(move |core, now_ms| {
            let planned_before = core.is_bootstrapped();
            let change = core.put_store(store, now_ms)?;
            Ok((change, planned_before))
        });
        let planned_before = put.await?;
        info!(self.logger, "store registered"; "store_id" => id, "address" => address);
        let planned = self.driver.with_core(|core, _| core.is_bootstrapped()).await;
        if !planned_before && planned.unwrap_or(false) {
            info!(self.logger, "first regions planned");
        }
        Ok(Default::default())
    }
}

#[tonic::async_trait]
impl Pd for Service {
    type TsoStream = BoxStream<'static, Result<pdpb::TsoResponse, Status>>;
    type RegionHeartbeatStream = BoxStream<'static, Result<pdpb::RegionHeartbeatResponse, Status>>;
    type QueryRegionStream = BoxStream<'static, Result<pdpb::QueryRegionResponse, Status>>;

    async fn get_members(
        &self,
        request: Request<pdpb::GetMembersRequest>,
    ) -> Result<Response<pdpb::GetMembersResponse>, Status> {
        let (header, leader) = self.leader().await?;
        let leader = reachable(leader, &request);
        let mut all: Vec<_> = self.driver.members.all_to_proto().collect();
        if relay_address(request.metadata(), None).is_some() {
            all.retain(|member| member.member_id == leader.member_id);
        } else if !CallerView::of(request.metadata()).is_own_library() {
            // Other clients try the members in the order of the list, some without a time limit.
            all.sort_by_cached_key(|member| self.driver.members.is_silent(member.member_id));
        }
        Ok(Response::new(pdpb::GetMembersResponse {
            header: Some(header),
            members: all.into_iter().map(|member| reachable(member, &request)).collect(),
            etcd_leader: Some(leader.clone()),
            leader: Some(leader),
            is_port_forwarded: is_port_forwarded(request.metadata()),
            ..Default::default()
        }))
    }

    async fn get_cluster_info(
        &self,
        _: Request<pdpb::GetClusterInfoRequest>,
    ) -> Result<Response<pdpb::GetClusterInfoResponse>, Status> {
        Ok(Response::new(pdpb::GetClusterInfoResponse {
            header: self.header(None),
            service_modes: vec![pdpb::ServiceMode::PdSvcMode as i32],
            tso_urls: vec![],
        }))
    }

    async fn tso(
        &self,
        request: Request<Streaming<pdpb::TsoRequest>>,
    ) -> Result<Response<Self::TsoStream>, Status> {
        let driver = Arc::clone(&self.driver);
        Ok(Response::new(streams::timestamps(driver, request)?))
    }

    async fn query_region(
        &self,
        request: Request<Streaming<pdpb::QueryRegionRequest>>,
    ) -> Result<Response<Self::QueryRegionStream>, Status> {
        let driver = Arc::clone(&self.driver);
        let caller = CallerView::of(request.metadata());
        Ok(Response::new(streams::region_queries(driver, caller, request.into_inner())?))
    }

    async fn region_heartbeat(
        &self,
        request: Request<Streaming<pdpb::RegionHeartbeatRequest>>,
    ) -> Result<Response<Self::RegionHeartbeatStream>, Status> {
        let driver = Arc::clone(&self.driver);
        let without_work =
            |heartbeat| RegionReport { heartbeat: Some(heartbeat), ..RegionReport::default() };
        Ok(Response::new(streams::region_heartbeats(driver, request.into_inner(), without_work)?))
    }

    async fn get_min_ts(
        &self,
        request: Request<pdpb::GetMinTsRequest>,
    ) -> Result<Response<pdpb::GetMinTsResponse>, Status> {
        let work = async {
            let timestamp = Some(self.driver.timestamp().await?.into());
            Ok(pdpb::GetMinTsResponse { timestamp, header: None })
        };
        self.respond(request.get_ref().header.as_ref(), work).await
    }

    async fn alloc_id(
        &self,
        request: Request<pdpb::AllocIdRequest>,
    ) -> Result<Response<pdpb::AllocIdResponse>, Status> {
        let work = async {
            let id = self.driver.alloc_id().await?;
            Ok(pdpb::AllocIdResponse { id, header: None })
        };
        self.respond(request.get_ref().header.as_ref(), work).await
    }

    async fn bootstrap(
        &self,
        request: Request<pdpb::BootstrapRequest>,
    ) -> Result<Response<pdpb::BootstrapResponse>, Status> {
        let work = async {
            self.check_bootstrapped().await?;
            let message = "the cluster is bootstrapped";
            Err(pd_error(ErrorType::AlreadyBootstrapped, message).into())
        };
        self.respond(request.get_ref().header.as_ref(), work).await
    }

    async fn is_bootstrapped(
        &self,
        request: Request<pdpb::IsBootstrappedRequest>,
    ) -> Result<Response<pdpb::IsBootstrappedResponse>, Status> {
        let work = async {
            let bootstrapped = self.driver.with_core(|core, _| core.is_bootstrapped()).await?;
            Ok(pdpb::IsBootstrappedResponse { bootstrapped, header: None })
        };
        self.respond(request.get_ref().header.as_ref(), work).await
    }

    async fn put_store(
        &self,
        request: Request<pdpb::PutStoreRequest>,
    ) -> Result<Response<pdpb::PutStoreResponse>, Status> {
        let request = request.into_inner();
        self.respond(request.header.clone().as_ref(), self.put_store(request)).await
    }

    async fn get_store(
        &self,
        request: Request<pdpb::GetStoreRequest>,
    ) -> Result<Response<pdpb::GetStoreResponse>, Status> {
        let relay = relay_address(request.metadata(), request.get_ref().header);
        let request = request.into_inner();
        let id = StoreId::new(request.store_id);
        let work = async {
            let store = self.driver.with_core(|core, _| core.store(id).cloned()).await?;
            let store = store.ok_or_else(|| store_unknown(id))?;
            let stats = store.stats.clone();
            let store = Some(client_record(store, relay));
            Ok(pdpb::GetStoreResponse { header: None, store, stats })
        };
        self.respond(request.header.as_ref(), work).await
    }

    async fn get_all_stores(
        &self,
        request: Request<pdpb::GetAllStoresRequest>,
    ) -> Result<Response<pdpb::GetAllStoresResponse>, Status> {
        let relay = relay_address(request.metadata(), request.get_ref().header);
        let request = request.into_inner();
        let tombstone = proto::metapb::StoreState::Tombstone as i32;
        let work = async {
            let stores: Vec<_> =
                self.driver.with_core(|core, _| core.stores().cloned().collect()).await?;
            let wanted = |store: &core::StoreInfo| {
                !request.exclude_tombstone_stores || store.meta.state != tombstone
            };
            let stores = stores
                .into_iter()
                .filter(wanted)
                .map(|store| client_record(store, relay.clone()))
                .collect();
            Ok(pdpb::GetAllStoresResponse { header: None, stores })
        };
        self.respond(request.header.as_ref(), work).await
    }

    async fn store_heartbeat(
        &self,
        request: Request<pdpb::StoreHeartbeatRequest>,
    ) -> Result<Response<pdpb::StoreHeartbeatResponse>, Status> {
        let request = request.into_inner();
        let stats = request.stats.unwrap_or_default();
        let problems = request.problem_requests;
        let work = async {
            let (state, version) = self
                .driver
                .with_core(|core, now_ms| {
                    let store = stats.store_id.into();
                    let state = core.store_heartbeat(stats, now_ms);
                    if state.is_ok() {
                        core.report_problem_requests(store, problems);
                    }
                    (state, core.cluster_version())
                })
                .await?;
            let state = state?;
            let cluster_version = version.active.to_string();
            let time = self.driver.with_time(|leadership, _| leadership.time_for_stores());
            Ok(pdpb::StoreHeartbeatResponse {
                cluster_version,
                state: state as i32,
                cluster_time: Some(time),
                header: None,
            })
        };
        self.respond(request.header.as_ref(), work).await
    }

    async fn get_region(
        &self,
        request: Request<pdpb::GetRegionRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let mut caller = CallerView::of(request.metadata());
        let pdpb::GetRegionRequest { header, region_key, .. } = request.into_inner();
        let view = caller.ask([AskedKeys::key(&region_key)]);
        let find = |core: &Scheduler| match caller.without_leader {
            WithoutLeader::HoldOrFail => core.lookup(view).by_key_with_reported_leader(&region_key),
            WithoutLeader::Answer | WithoutLeader::Hold => core.lookup(view).by_key(&region_key),
        };
        let look_up = || self.find_region(find);
        let work = await_leader(caller.without_leader, look_up);
        Ok(caller.remember(self.respond(header.as_ref(), work).await?))
    }

    async fn get_prev_region(
        &self,
        request: Request<pdpb::GetRegionRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let mut caller = CallerView::of(request.metadata());
        let pdpb::GetRegionRequest { header, region_key, .. } = request.into_inner();
        let view = caller.ask([AskedKeys::key(&region_key)]);
        let work = async {
            let find = |core: &mut Scheduler, _| core.lookup(view).previous(&region_key);
            let found = self.driver.with_core(find).await?;
            self.check_bootstrapped().await?;
            Ok(region_response(found))
        };
        Ok(caller.remember(self.respond(header.as_ref(), work).await?))
    }

    async fn get_region_by_id(
        &self,
        request: Request<pdpb::GetRegionByIdRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let mut caller = CallerView::of(request.metadata());
        let view = caller.ask([]);
        let version = asked_version(request.metadata())?;
        let request = request.into_inner();
        let id = request.region_id.into();
        let find = |core: &mut Scheduler, _| match version {
            Some(version) => core.lookup(view).at_version(id, version),
            None => core.lookup(view).by_id(id),
        };
        let look_up = || async {
            let found = self.driver.with_core(find).await?;
            self.check_bootstrapped().await?;
            Ok(region_response(found))
        };
        self.respond(request.header.as_ref(), await_leader(caller.without_leader, look_up)).await
    }

    async fn scan_regions(
        &self,
        request: Request<pdpb::ScanRegionsRequest>,
    ) -> Result<Response<pdpb::ScanRegionsResponse>, Status> {
        let mut caller = CallerView::of(request.metadata());
        let request = request.into_inner();
        let header = request.header;
        let view = caller.ask([AskedKeys::start(&request.start_key)]);
        Ok(caller.remember(self.respond(header.as_ref(), self.scan_regions(request, view)).await?))
    }

    async fn batch_scan_regions(
        &self,
        request: Request<pdpb::BatchScanRegionsRequest>,
    ) -> Result<Response<pdpb::BatchScanRegionsResponse>, Status> {
        let mut caller = CallerView::of(request.metadata());
        let request = request.into_inner();
        let view = caller.ask(request.ranges.iter().map(|one| AskedKeys::start(&one.start_key)));
        let work = self.batch_scan_regions(&request, view);
        Ok(caller.remember(self.respond(request.header.as_ref(), work).await?))
    }

    async fn split_regions(
        &self,
        request: Request<pdpb::SplitRegionsRequest>,
    ) -> Result<Response<pdpb::SplitRegionsResponse>, Status> {
        let pdpb::SplitRegionsRequest { header, split_keys, .. } = request.into_inner();
        self.respond(header.as_ref(), self.split_regions(split_keys)).await
    }

    async fn scatter_region(
        &self,
        request: Request<pdpb::ScatterRegionRequest>,
    ) -> Result<Response<pdpb::ScatterRegionResponse>, Status> {
        let request = request.into_inner();
        self.change(request.header, move |core, now_ms| core.scatter_regions(request, now_ms)).await
    }

    async fn get_operator(
        &self,
        request: Request<pdpb::GetOperatorRequest>,
    ) -> Result<Response<pdpb::GetOperatorResponse>, Status> {
        let pdpb::GetOperatorRequest { header, region_id } = request.into_inner();
        self.read(header, |core, _| core.region_operator(region_id.into())).await
    }

    async fn ask_batch_split(
        &self,
        request: Request<pdpb::AskBatchSplitRequest>,
    ) -> Result<Response<pdpb::AskBatchSplitResponse>, Status> {
        let request = request.into_inner();
        self.respond(request.header.clone().as_ref(), self.ask_batch_split(request)).await
    }

    async fn report_batch_split(
        &self,
        request: Request<pdpb::ReportBatchSplitRequest>,
    ) -> Result<Response<pdpb::ReportBatchSplitResponse>, Status> {
        let pdpb::ReportBatchSplitRequest { header, regions } = request.into_inner();
        self.change(header, |core, _| Ok((core.report_split(regions)?, Default::default()))).await
    }

    async fn get_gc_safe_point(
        &self,
        request: Request<pdpb::GetGcSafePointRequest>,
    ) -> Result<Response<pdpb::GetGcSafePointResponse>, Status> {
        self.driver.await_stores().await;
        let work = async {
            let safe_point = self.driver.with_core(|core, _| core.safe_point()).await?;
            Ok(pdpb::GetGcSafePointResponse { safe_point, header: None })
        };
        self.respond(request.get_ref().header.as_ref(), work).await
    }

    async fn update_gc_safe_point(
        &self,
        request: Request<pdpb::UpdateGcSafePointRequest>,
    ) -> Result<Response<pdpb::UpdateGcSafePointResponse>, Status> {
        let pdpb::UpdateGcSafePointRequest { header, safe_point } = request.into_inner();
        let work = async {
            let update = move |core: &mut Scheduler, now_ms| core.collect_up_to(safe_point, now_ms);
            let new_safe_point = self.driver.change(update).await?;
            Ok(pdpb::UpdateGcSafePointResponse { new_safe_point, header: None })
        };
        self.respond(header.as_ref(), work).await
    }

    async fn update_service_gc_safe_point(
        &self,
        request: Request<pdpb::UpdateServiceGcSafePointRequest>,
    ) -> Result<Response<pdpb::UpdateServiceGcSafePointResponse>, Status> {
        let request = request.into_inner();
        self.change(request.header, move |core, now_ms| {
            core.update_service_safe_point(request, now_ms)
        })
        .await
    }

    async fn get_gc_state(
        &self,
        request: Request<pdpb::GetGcStateRequest>,
    ) -> Result<Response<pdpb::GetGcStateResponse>, Status> {
        self.driver.await_stores().await;
        let request = request.into_inner();
        self.read(request.header, |core, now_ms| core.get_gc_state(&request, now_ms)).await
    }

    async fn get_all_keyspaces_gc_states(
        &self,
        request: Request<pdpb::GetAllKeyspacesGcStatesRequest>,
    ) -> Result<Response<pdpb::GetAllKeyspacesGcStatesResponse>, Status> {
        self.driver.await_stores().await;
        let pdpb::GetAllKeyspacesGcStatesRequest { header, exclude_gc_barriers } =
            request.into_inner();
        self.read(header, |core, now_ms| Ok(core.all_gc_states(exclude_gc_barriers, now_ms))).await
    }

    async fn advance_txn_safe_point(
        &self,
        request: Request<pdpb::AdvanceTxnSafePointRequest>,
    ) -> Result<Response<pdpb::AdvanceTxnSafePointResponse>, Status> {
        let request = request.into_inner();
        self.change(request.header, move |core, now_ms| {
            core.advance_txn_safe_point(&request, now_ms)
        })
        .await
    }

    async fn advance_gc_safe_point(
        &self,
        request: Request<pdpb::AdvanceGcSafePointRequest>,
    ) -> Result<Response<pdpb::AdvanceGcSafePointResponse>, Status> {
        self.driver.await_stores().await;
        let request = request.into_inner();
        self.read(request.header, |core, _| core.advance_gc_safe_point(&request)).await
    }

    async fn set_gc_barrier(
        &self,
        request: Request<pdpb::SetGcBarrierRequest>,
    ) -> Result<Response<pdpb::SetGcBarrierResponse>, Status> {
        let request = request.into_inner();
        self.change(request.header, move |core, now_ms| core.set_gc_barrier(&request, now_ms)).await
    }

    async fn delete_gc_barrier(
        &self,
        request: Request<pdpb::DeleteGcBarrierRequest>,
    ) -> Result<Response<pdpb::DeleteGcBarrierResponse>, Status> {
        let request = request.into_inner();
        self.change(request.header, move |core, now_ms| core.delete_gc_barrier(&request, now_ms))
            .await
    }
}

/// The error has PD's text, by which client-go recognizes a store that is gone.
fn store_unknown(id: StoreId) -> pdpb::Error {
    let message = format!("{} (invalid store ID {id}, not found)", core::Error::StoreUnknown(id));
    pd_error(ErrorType::EntryNotFound, message)
}

/// The record of a store for clients, with the time of its last heartbeat in nanoseconds.
fn client_record(store: core::StoreInfo, relay: Option<String>) -> proto::metapb::Store {
    let heartbeat_ns = store.last_heartbeat_ms.saturating_mul(1_000_000);
    let mut record = proto::metapb::Store {
        last_heartbeat: i64::try_from(heartbeat_ns).unwrap_or(i64::MAX),
        ..store.meta.with_valid_address().with_tikv_version()
    };
    if let Some(relay) = relay {
        record.address.clone_from(&relay);
        record.status_address = relay;
    }
    record
}
