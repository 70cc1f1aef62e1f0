//! The services of gRPC and HTTP. [`Service`] checks the header of every request and sets the
//! header of every response.

mod bootstrap;
mod certificates;
mod etcd;
mod format;
pub(super) mod http;
pub(super) mod member_changes;
mod member_exchange;
mod nodes;
mod operations;
mod pd;
mod placement;
mod regions;
mod streams;
mod upgrade;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use proto::pdpb;
use slog::{Logger, debug};
use tonic::{Response, Status};

use self::member_changes::MemberChanges;
use super::driver::{Driver, Refusal};
use super::error_map::header_error;
use crate::core::walk::Walk;
use crate::core::{self, Change, Scheduler};

/// Implements the gRPC services.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) driver: Arc<Driver>,
    pub(super) member_changes: Arc<MemberChanges>,
    pub(super) logger: Logger,
    /// The greatest safe point that a caller has asked this member for. It is only a hint to the
    /// stores, which `gc run` repeats.
    pub(super) requested_safe_point: Arc<AtomicU64>,
}

pub(super) trait WithHeader: Default {
    const PATH: &str;

    fn header_mut(&mut self) -> &mut Option<pdpb::ResponseHeader>;
}

macro_rules! with_header {
    ($($response:path),+ $(,)?) => {
        $(impl WithHeader for $response {
            const PATH: &str = stringify!($response);

            fn header_mut(&mut self) -> &mut Option<pdpb::ResponseHeader> {
                &mut self.header
            }
        })+
    };
}

with_header!(
    proto::internalpb::ClusterOpening,
    proto::internalpb::Machines,
    proto::internalpb::NodeOrders,
    proto::internalpb::RevokeResponse,
    proto::internalpb::UpgradeStatus,
    pdpb::AdvanceGcSafePointResponse,
    pdpb::AdvanceTxnSafePointResponse,
    pdpb::AllocIdResponse,
    pdpb::AskBatchSplitResponse,
    pdpb::BatchScanRegionsResponse,
    pdpb::BootstrapResponse,
    pdpb::DeleteGcBarrierResponse,
    pdpb::GetAllKeyspacesGcStatesResponse,
    pdpb::GetAllStoresResponse,
    pdpb::GetGcSafePointResponse,
    pdpb::GetGcStateResponse,
    pdpb::GetMinTsResponse,
    pdpb::GetOperatorResponse,
    pdpb::GetRegionResponse,
    pdpb::GetStoreResponse,
    pdpb::IsBootstrappedResponse,
    pdpb::PutStoreResponse,
    pdpb::ReportBatchSplitResponse,
    pdpb::ScanRegionsResponse,
    pdpb::ScatterRegionResponse,
    pdpb::SetGcBarrierResponse,
    pdpb::SplitRegionsResponse,
    pdpb::StoreHeartbeatResponse,
    pdpb::UpdateGcSafePointResponse,
    pdpb::UpdateServiceGcSafePointResponse,
    proto::flotillapb::AddOperatorResponse,
    proto::flotillapb::BalanceResponse,
    proto::flotillapb::CancelOperatorResponse,
    proto::flotillapb::ChangeStoreResponse,
    proto::flotillapb::CheckDirectoryResponse,
    proto::flotillapb::ConfigResponse,
    proto::flotillapb::ExchangeCheckpointResponse,
    proto::flotillapb::GcResponse,
    proto::flotillapb::HistoryResponse,
    proto::flotillapb::InitialRegionsResponse,
    proto::flotillapb::ListOperatorsResponse,
    proto::flotillapb::ListRegionsResponse,
    proto::flotillapb::ListStoresResponse,
    proto::flotillapb::RemoveMemberResponse,
    proto::keyspacepb::LoadKeyspaceResponse,
);

/// Checks that a request is meant for this cluster and returns the cluster id.
pub(super) fn check_cluster(
    driver: &Driver,
    header: Option<&pdpb::RequestHeader>,
) -> Result<u64, pdpb::Error> {
    check_cluster_id(driver.known_cluster_id(), header)
}

fn check_cluster_id(ours: u64, header: Option<&pdpb::RequestHeader>) -> Result<u64, pdpb::Error> {
    let asked = header.map_or(0, |header| header.cluster_id);
    if asked == ours {
        return Ok(ours);
    }
    Err(core::Error::OtherCluster { asked, ours }.into())
}

/// An error for the response header, or one for the gRPC status.
pub(super) enum ResponseError {
    Header(pdpb::Error),
    Transport(Status),
}

impl From<Refusal> for ResponseError {
    fn from(refusal: Refusal) -> Self {
        header_error(refusal).map_or_else(Self::Transport, Self::Header)
    }
}

impl From<core::Error> for ResponseError {
    fn from(error: core::Error) -> Self {
        Refusal::from(error).into()
    }
}

impl From<pdpb::Error> for ResponseError {
    fn from(error: pdpb::Error) -> Self {
        Self::Header(error)
    }
}

impl Service {
    pub(super) fn new(driver: Arc<Driver>, logger: Logger) -> Self {
        let member_changes = Arc::new(MemberChanges::new(Arc::clone(&driver), logger.clone()));
        Self { driver, member_changes, logger, requested_safe_point: Arc::default() }
    }

    pub(super) fn header(&self, error: Option<pdpb::Error>) -> Option<pdpb::ResponseHeader> {
        let cluster_id = self.driver.known_cluster_id();
        Some(pdpb::ResponseHeader { cluster_id, error })
    }

    /// Responds with the result of a step that persists nothing.
    pub(super) async fn read<R: WithHeader>(
        &self,
        header: Option<pdpb::RequestHeader>,
        read: impl FnOnce(&mut Scheduler, u64) -> Result<R, core::Error>,
    ) -> Result<Response<R>, Status> {
        self.respond(header.as_ref(), async { Ok(self.driver.with_core(read).await??) }).await
    }

    /// Responds with the result of a walk.
    pub(super) async fn walk<W: Walk<Output: WithHeader>>(
        &self,
        header: Option<pdpb::RequestHeader>,
        begin: impl FnOnce(&Scheduler, u64) -> Result<W, core::Error>,
    ) -> Result<Response<W::Output>, Status> {
        self.respond(header.as_ref(), async { Ok(self.driver.walk(begin).await?) }).await
    }

    /// Responds with the answer of a decision, once its change is committed.
    pub(super) async fn change<R: WithHeader + Send + 'static>(
        &self,
        header: Option<pdpb::RequestHeader>,
        decide: impl FnOnce(&mut Scheduler, u64) -> Result<(Change, R), core::Error> + Send + 'static,
    ) -> Result<Response<R>, Status> {
        self.respond(header.as_ref(), async { Ok(self.driver.change(decide).await?) }).await
    }

    /// Checks the request's header, runs `work` and adds a header to its response.
    pub(super) async fn respond<R: WithHeader>(
        &self,
        header: Option<&pdpb::RequestHeader>,
        work: impl Future<Output = Result<R, ResponseError>>,
    ) -> Result<Response<R>, Status> {
        let started = Instant::now();
        // The id is read once: a recovery changes it, and a store ends if its own cluster refuses
        // it.
        let cluster_id = self.driver.known_cluster_id();
        let worked = match check_cluster_id(cluster_id, header) {
            Ok(_) => work.await,
            Err(error) => Err(error.into()),
        };
        self.driver.metrics.record_call(R::PATH, started.elapsed());
        let (mut response, error) = match worked {
            Ok(response) => (response, None),
            Err(ResponseError::Header(error)) => {
                debug!(self.logger, "request refused"; "reason" => &error.message);
                (R::default(), Some(error))
            }
            Err(ResponseError::Transport(status)) => return Err(status),
        };
        *response.header_mut() = Some(pdpb::ResponseHeader { cluster_id, error });
        Ok(Response::new(response))
    }
}
