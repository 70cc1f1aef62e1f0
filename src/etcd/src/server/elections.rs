//! The services `Lock` and `Election`.

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use super::encoding::{Frames, respond};
use super::service::{Call, OpenWatch, Service};
use crate::api::election::election_server::Election;
use crate::api::election::{
    CampaignRequest, CampaignResponse, Candidate, ElectionName, LeaderChange, LeaderResponse,
};
use crate::api::lock::lock_server::Lock;
use crate::api::lock::{LockRequest, LockResponse, UnlockRequest};
use crate::api::{Acknowledgement, DeleteRequest};
use crate::core::Error;

/// The lease of a request that has none, as in etcd. Nobody renews it.
const LEASE_SECONDS: i64 = 60;

impl Service {
    /// The campaign has a task of its own, which outlives a call that is given up.
    async fn run_campaign(
        &self,
        call: &Call,
        name: Bytes,
        mut lease: i64,
        value: Option<Bytes>,
    ) -> Result<CampaignResponse, Status> {
        let open = self.count_watch();
        let caller = call.identity.clone();
        // The sender is dropped with the call, which tells the task that its client has left.
        let (_waiting, has_left) = oneshot::channel::<()>();
        let campaign = tokio::spawn(async move {
            let OpenWatch(service) = &open;
            if lease == 0 {
                lease = service.grant(0, LEASE_SECONDS, &caller).await?.id;
            }
            let given_up = async {
                tokio::select! {
                    _ = has_left => {}
                    () = service.stopped() => {}
                }
            };
            service.gateway.campaign(Candidate::new(name, lease), value, &caller, given_up).await
        });
        let mut won = self.finish(call, campaign.await.unwrap_or(Err(Error::Stopped)))?;
        self.sign(&mut won.header);
        Ok(won)
    }
}

fn given(leader: Option<Candidate>) -> Result<Candidate, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

#[tonic::async_trait]
impl Lock for Service {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let (call, LockRequest { name, lease }) = self.admit("Lock", request).await?;
        let CampaignResponse { header, leader } =
            self.run_campaign(&call, name, lease, None).await?;
        Ok(Response::new(LockResponse { header, key: leader.unwrap_or_default().key }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<Acknowledgement>, Status> {
        let delete = |UnlockRequest { key }| DeleteRequest { key, ..Default::default() };
        let deleted = crate::api::kv_server::Kv::delete_range(self, request.map(delete)).await?;
        Ok(deleted.map(|deleted| Acknowledgement { header: deleted.header }))
    }
}

#[tonic::async_trait]
impl Election for Service {
    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let (call, CampaignRequest { name, lease, value }) =
            self.admit("Campaign", request).await?;
        self.run_campaign(&call, name, lease, Some(value)).await.map(Response::new)
    }

    async fn proclaim(
        &self,
        request: Request<LeaderChange>,
    ) -> Result<Response<Acknowledgement>, Status> {
        let (call, LeaderChange { leader, value }) = self.admit("Proclaim", request).await?;
        let written = self.gateway.proclaim(&given(leader)?, value, &call.identity).await;
        Ok(Response::new(Acknowledgement { header: self.header(self.finish(&call, written)?) }))
    }

    async fn resign(
        &self,
        request: Request<LeaderChange>,
    ) -> Result<Response<Acknowledgement>, Status> {
        let (call, LeaderChange { leader, .. }) = self.admit("Resign", request).await?;
        let deleted = self.gateway.resign(&given(leader)?, &call.identity).await;
        Ok(Response::new(Acknowledgement { header: self.header(self.finish(&call, deleted)?) }))
    }

    async fn leader(
        &self,
        request: Request<ElectionName>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let (call, ElectionName { name }) = self.admit("Leader", request).await?;
        let mut found = self.finish(&call, self.gateway.leader(&name, &call.identity).await)?;
        self.sign(&mut found.header);
        Ok(Response::new(found))
    }

    async fn observe(
        &self,
        request: Request<ElectionName>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (call, ElectionName { name }) = self.admit("Observe", request).await?;
        let responses = self.stream(call, |service, call, responses| async move {
            service.gateway.observe(&name, &call.identity, &responses).await
        });
        let open = self.count_watch();
        let encode = move |mut response: LeaderResponse| {
            let OpenWatch(service) = &open;
            service.sign(&mut response.header);
            Frames::of_message(&response)
        };
        Ok(respond(responses.map_ok(encode)))
    }
}
