//! The service `flotilla.Operations`: requests of administrators.

use proto::flotillapb::add_operator_request::Wish as OperatorRequest;
use proto::flotillapb::operations_server::Operations;
use proto::flotillapb::{
    AddOperatorRequest, AddOperatorResponse, BalanceRequest, BalanceResponse,
    CancelOperatorRequest, CancelOperatorResponse, ChangeStoreRequest, ChangeStoreResponse,
    ConfigRequest, ConfigResponse, GcRequest, GcResponse, HistoryRequest, HistoryResponse,
    ListOperatorsRequest, ListOperatorsResponse, ListRegionsRequest, ListRegionsResponse,
    ListStoresRequest, ListStoresResponse, RecoverSchedulerRequest, RecoverSchedulerResponse,
    RemoveMemberRequest, RemoveMemberResponse,
};
use tonic::{Request, Response, Status};

use super::Service;
use crate::core::{Scheduler, restrict_history};
use crate::server::error_map::header_error;
use crate::server::middleware::access::restricted_prefix;

#[tonic::async_trait]
impl Operations for Service {
    async fn list_regions(
        &self,
        request: Request<ListRegionsRequest>,
    ) -> Result<Response<ListRegionsResponse>, Status> {
        let request = request.into_inner();
        self.read(request.header, |core, now_ms| core.list_regions(&request, now_ms)).await
    }

    async fn list_stores(
        &self,
        request: Request<ListStoresRequest>,
    ) -> Result<Response<ListStoresResponse>, Status> {
        let request = request.into_inner();
        self.read(request.header, |core, now_ms| core.list_stores(&request, now_ms)).await
    }

    async fn recover_scheduler(
        &self,
        request: Request<RecoverSchedulerRequest>,
    ) -> Result<Response<RecoverSchedulerResponse>, Status> {
        let request = request.into_inner();
        let cluster_id = request.cluster_id;
        let dry_run = request.dry_run;
        let recover = move |core: &mut Scheduler, now_ms| core.recover(request, now_ms);
        let outcome = match self.member_changes.check_no_other_group(cluster_id) {
            Ok(()) => self.driver.change(recover).await,
            Err(refusal) => Err(refusal),
        };
        let (was_recovered, error) = match outcome {
            Ok(was_recovered) => (was_recovered, None),
            Err(refusal) => (false, Some(header_error(refusal)?)),
        };
        if !dry_run && !was_recovered && error.is_none() {
            slog::warn!(self.logger, "recovered from the stores"; "cluster_id" => cluster_id);
        }
        Ok(Response::new(RecoverSchedulerResponse { header: self.header(error), was_recovered }))
    }

    async fn list_operators(
        &self,
        request: Request<ListOperatorsRequest>,
    ) -> Result<Response<ListOperatorsResponse>, Status> {
        let request = request.into_inner();
        self.read(request.header, |core, _| core.list_operators(&request)).await
    }

    async fn add_operator(
        &self,
        request: Request<AddOperatorRequest>,
    ) -> Result<Response<AddOperatorResponse>, Status> {
        let request = request.into_inner();
        let header = request.header;
        let work = async {
            if let Some(OperatorRequest::Split(split)) = &request.wish {
                self.allow_boundaries(&split.keys).await?;
            }
            let change = move |core: &mut Scheduler, now_ms| core.add_operator(request, now_ms);
            Ok(self.driver.change(change).await?)
        };
        self.respond(header.as_ref(), work).await
    }

    async fn cancel_operator(
        &self,
        request: Request<CancelOperatorRequest>,
    ) -> Result<Response<CancelOperatorResponse>, Status> {
        let request = request.into_inner();
        self.change(request.header, move |core, now_ms| core.cancel_operator(request, now_ms)).await
    }

    async fn change_store(
        &self,
        request: Request<ChangeStoreRequest>,
    ) -> Result<Response<ChangeStoreResponse>, Status> {
        let request = request.into_inner();
        self.change(request.header, move |core, now_ms| core.change_store(request, now_ms)).await
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Result<Response<RemoveMemberResponse>, Status> {
        let RemoveMemberRequest { header, member_id } = request.into_inner();
        let work = async {
            self.member_changes.remove(member_id).await?;
            Ok(RemoveMemberResponse::default())
        };
        self.respond(header.as_ref(), work).await
    }

    async fn balance(
        &self,
        request: Request<BalanceRequest>,
    ) -> Result<Response<BalanceResponse>, Status> {
        let request = request.into_inner();
        self.change(request.header, move |core, now_ms| core.balance(&request, now_ms)).await
    }

    async fn config(
        &self,
        request: Request<ConfigRequest>,
    ) -> Result<Response<ConfigResponse>, Status> {
        let request = request.into_inner();
        self.change(request.header, move |core, _| core.configure(&request)).await
    }

    async fn gc(&self, request: Request<GcRequest>) -> Result<Response<GcResponse>, Status> {
        let is_restricted = restricted_prefix(request.metadata()).is_some();
        let request = request.into_inner();
        let mut response =
            self.change(request.header, move |core, now_ms| core.gc(&request, now_ms)).await?;
        if is_restricted {
            response.get_mut().followed_prefixes.clear();
        }
        Ok(response)
    }

    async fn history(
        &self,
        request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let prefix = restricted_prefix(request.metadata());
        let request = request.into_inner();
        let mut response =
            self.change(request.header, move |core, now_ms| core.history(&request, now_ms)).await?;
        if let Some(prefix) = prefix {
            restrict_history(response.get_mut(), &prefix);
        }
        Ok(response)
    }
}
