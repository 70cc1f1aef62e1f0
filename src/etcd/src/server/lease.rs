//! The service `Lease`.

use std::pin::pin;

use futures::StreamExt;
use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::service::{Call, Service};
use crate::api::lease_server::Lease;
use crate::api::{
    Acknowledgement, Empty, GrantRequest, LeaseId, LeaseResponse, LeasesResponse,
    TimeToLiveRequest, TimeToLiveResponse,
};
use crate::cluster::random;
use crate::core::{self, Error, Identity};

/// The renewals of one stream that may be under way, so that they share calls.
const RENEWALS_MAX: usize = 1024;
/// A renewal that is under way takes about this much memory.
const RENEWAL_BYTES: usize = 1 << 10;

fn random_positive_id() -> i64 {
    let without_sign_bit = random() >> 1;
    without_sign_bit.max(1).cast_signed()
}

impl Service {
    pub(super) async fn grant(
        &self,
        id: i64,
        ttl: i64,
        caller: &Identity,
    ) -> core::Result<LeaseResponse> {
        let id = if id == 0 { random_positive_id() } else { id };
        self.change_lease(id, core::Request::Grant { id, ttl }, caller).await
    }

    /// Answers one request of a stream of renewals.
    async fn renew(
        &self,
        call: &Call,
        request: Result<LeaseId, Status>,
    ) -> core::Result<LeaseResponse> {
        let LeaseId { id } = request.map_err(|status| Error::Limit(status.message().to_owned()))?;
        let mut memory = call.caller.reservation();
        memory.resize(RENEWAL_BYTES);
        self.change_lease(id, core::Request::Renew { id }, &call.identity).await
    }

    async fn change_lease(
        &self,
        id: i64,
        request: core::Request,
        caller: &Identity,
    ) -> core::Result<LeaseResponse> {
        let reply = self.propose(pin!(self.gateway.change_lease(request, caller))).await?;
        Ok(LeaseResponse { header: self.header(reply.revision), id, ttl: reply.ttl })
    }
}

#[tonic::async_trait]
impl Lease for Service {
    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseResponse, Status>>;

    async fn lease_grant(
        &self,
        request: Request<GrantRequest>,
    ) -> Result<Response<LeaseResponse>, Status> {
        let (call, GrantRequest { ttl, id }) = self.admit("LeaseGrant", request).await?;
        self.finish(&call, self.grant(id, ttl, &call.identity).await).map(Response::new)
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseId>,
    ) -> Result<Response<Acknowledgement>, Status> {
        let (call, LeaseId { id }) = self.admit("LeaseRevoke", request).await?;
        let caller = &call.identity;
        let revoke = core::Request::Revoke { id };
        let header = self.finish(&call, self.change_lease(id, revoke, caller).await)?.header;
        Ok(Response::new(Acknowledgement { header }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseId>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (call, requests) = self.admit("LeaseKeepAlive", request).await?;
        Ok(Response::new(self.stream(call, |service, call, responses| async move {
            let mut renewals =
                requests.map(|request| service.renew(&call, request)).buffered(RENEWALS_MAX);
            while let Some(renewal) = renewals.next().await {
                responses.send(renewal?).await.map_err(|_| Error::Stopped)?;
            }
            Ok(())
        })))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<TimeToLiveRequest>,
    ) -> Result<Response<TimeToLiveResponse>, Status> {
        let (call, request) = self.admit("LeaseTimeToLive", request).await?;
        let found = self.gateway.time_to_live(request, &call.identity).await;
        let mut response = self.finish(&call, found)?;
        self.sign(&mut response.header);
        Ok(Response::new(response))
    }

    async fn lease_leases(
        &self,
        request: Request<Empty>,
    ) -> Result<Response<LeasesResponse>, Status> {
        let (call, _) = self.admit("LeaseLeases", request).await?;
        let mut response = self.finish(&call, self.gateway.leases(&call.identity).await)?;
        self.sign(&mut response.header);
        Ok(Response::new(response))
    }
}
