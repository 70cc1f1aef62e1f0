//! The service `flotilla.Operations`: requests of administrators.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use proto::cluster_version::VersionReport;
use proto::flotillapb::change_store_request::Change as StoreChange;
use proto::flotillapb::gc_request::Change as GcChange;
use proto::flotillapb::operations_server::Operations;
use proto::flotillapb::{
    AddOperatorRequest, AddOperatorResponse, BalanceRequest, BalanceResponse,
    CancelOperatorRequest, CancelOperatorResponse, ChangeStoreRequest, ChangeStoreResponse,
    ConfigRequest, ConfigResponse, GcRequest, GcResponse, HistoryRequest, HistoryResponse,
    ListOperatorsRequest, ListOperatorsResponse, ListRegionsRequest, ListRegionsResponse,
    ListStoresRequest, ListStoresResponse, RecoverSchedulerRequest, RecoverSchedulerResponse,
    RemoveMemberRequest, RemoveMemberResponse,
};
use proto::ids::StoreId;
use proto::old_records;
use tonic::{Request, Response, Status};

use super::{ResponseError, Service};
use crate::core::{Change, Scheduler, ServerId, restrict_history};
use crate::server::error_map::header_error;
use crate::server::middleware::access::restricted_prefix;

impl Service {
    /// Takes all steps of [`Scheduler::forget_epochs`].
    async fn forget_epochs(&self, restored: StoreId) -> Result<(), ResponseError> {
        let mut next_key = Some(Bytes::new());
        while let Some(from) = next_key {
            let step =
                move |core: &mut Scheduler, now_ms| core.forget_epochs(restored, &from, now_ms);
            next_key = self.driver.change(step).await?;
        }
        Ok(())
    }

    /// Returns the records. The report of a running gateway also tells its version.
    async fn history_for(
        &self,
        caller: VersionReport,
        request: HistoryRequest,
    ) -> Result<HistoryResponse, ResponseError> {
        let decide = move |core: &mut Scheduler, now_ms| {
            let running = request.gateway.as_ref().filter(|own| !own.is_leaving && !own.is_deleted);
            if running.is_some()
                && let Err(too_old) = core.admit_version("this gateway", caller.version)
            {
                return Ok((Change::default(), Err(too_old)));
            }
            let (change, records) = core.history(&request, now_ms)?;
            if let Some(gateway) = running {
                core.note_version(ServerId::Gateway(gateway.address.clone()), caller, now_ms);
            } else if let Some(gone) = &request.gateway {
                core.forget_version(&ServerId::Gateway(gone.address.clone()));
            }
            Ok((change, Ok(records)))
        };
        // A gateway starts in spite of a refusal in the header, but not without an answer.
        let admitted = self.driver.change(decide).await?;
        admitted
            .map_err(|too_old| ResponseError::Transport(Status::unavailable(too_old.to_string())))
    }
}

#[tonic::async_trait]
impl Operations for Service {
    async fn list_regions(
        &self,
        request: Request<ListRegionsRequest>,
    ) -> Result<Response<ListRegionsResponse>, Status> {
        let request = request.into_inner();
        self.walk(request.header, |core, now_ms| core.begin_region_listing(&request, now_ms)).await
    }

    async fn list_stores(
        &self,
        request: Request<ListStoresRequest>,
    ) -> Result<Response<ListStoresResponse>, Status> {
        let ListStoresRequest { header, store_id } = request.into_inner();
        self.walk(header, |core, now_ms| core.begin_store_listing(store_id.into(), now_ms)).await
    }

    async fn recover_scheduler(
        &self,
        request: Request<RecoverSchedulerRequest>,
    ) -> Result<Response<RecoverSchedulerResponse>, Status> {
        let mut request = request.into_inner();
        request.checkpoint.iter_mut().for_each(old_records::read_checkpoint);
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
        self.change(request.header, move |core, now_ms| core.add_operator(request, now_ms)).await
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
        let store = request.store_id.into();
        let header = request.header;
        let work = async {
            if matches!(request.change, Some(StoreChange::Restore(_))) {
                self.forget_epochs(store).await?;
            }
            Ok(self.driver.change(move |core, now_ms| core.change_store(request, now_ms)).await?)
        };
        let mut response = self.respond(header.as_ref(), work).await?;
        // The change is made, so it is confirmed even if the regions cannot be listed any more.
        if let Some(view) = &mut response.get_mut().store
            && let Ok(mut listed) =
                self.driver.walk(|core, now_ms| core.begin_store_listing(store, now_ms)).await
            && let Some(with_problems) = listed.stores.pop()
        {
            view.lacking_copies_count = with_problems.lacking_copies_count;
            view.lacking_copies = with_problems.lacking_copies;
            view.blockers = with_problems.blockers;
        }
        Ok(response)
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
        let is_request = matches!(request.change, Some(GcChange::SafePoint(_)));
        let mut response =
            self.change(request.header, move |core, now_ms| core.gc(&request, now_ms)).await?;
        let granted = if is_request { response.get_ref().safe_point } else { 0 };
        let requested =
            self.requested_safe_point.fetch_max(granted, Ordering::Relaxed).max(granted);
        response.metadata_mut().insert(proto::REQUESTED_SAFE_POINT_KEY, requested.into());
        if is_restricted {
            response.get_mut().followed_prefixes.clear();
        }
        Ok(response)
    }

    async fn history(
        &self,
        mut request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let prefix = restricted_prefix(request.metadata());
        let caller = VersionReport::take_from(&mut request);
        let request = request.into_inner();
        let header = request.header;
        let mut response = self.respond(header.as_ref(), self.history_for(caller, request)).await?;
        response.get_mut().authorities = self.driver.replica.security.authorities();
        if let Some(prefix) = prefix {
            restrict_history(response.get_mut(), &prefix);
        }
        Ok(response)
    }
}
