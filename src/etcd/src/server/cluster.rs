//! The service `Cluster`.

use axum::http::Uri;
use axum::http::uri::Authority;
use security::{Address, Role};
use tonic::{Request, Response, Status};

use super::heartbeat::Known;
use super::service::{Call, Service};
use crate::api::cluster_server::Cluster;
use crate::api::{
    Member, MemberId, MemberMove, MembersRequest, MembersResponse, NewMember, NewMemberResponse,
};
use crate::core::{self, Error};

type Listed = Result<Response<MembersResponse>, Status>;

impl Service {
    /// The URL at which a client has reached the main port. Some clients do not name the port.
    fn dialed_url<R>(&self, request: &Request<R>) -> Option<String> {
        let authority: Authority = match request.extensions().get::<Uri>()?.authority() {
            Some(authority) => authority.clone(),
            // A call that has arrived as JSON names the host in a header.
            None => request.metadata().get("host")?.to_str().ok()?.parse().ok()?,
        };
        // An authority that was invalid has been replaced by underscores.
        if authority.host().starts_with('_') || !self.config.listen_client_urls.is_empty() {
            return None;
        }
        let port = authority.port_u16().or_else(|| self.advertised_port())?;
        Some(format!("{}://{}:{port}", self.config.main_scheme(), authority.host()))
    }

    fn advertised_port(&self) -> Option<u16> {
        let address = self.members.registration.member(&self.members.own.address).name;
        address.rsplit(':').next()?.parse().ok()
    }

    async fn admit_root<R>(
        &self,
        method: &'static str,
        request: Request<R>,
    ) -> Result<(Call, R), Status> {
        let (call, request) = self.admit(method, request).await?;
        let allowed = self.gateway.require_root(&call.identity, Role::Admin).await;
        allowed.map_err(|error| call.status(&error))?;
        Ok((call, request))
    }

    fn listed(&self, call: &Call, known: core::Result<Known>) -> Listed {
        let members = self.finish(call, known)?.list();
        Ok(Response::new(MembersResponse { header: self.known_header(), members }))
    }

    async fn list_members(&self, call: &Call, is_linearizable: bool) -> core::Result<Known> {
        if !is_linearizable {
            return self.observe_cluster(call).await;
        }
        self.gateway.sync().await?;
        self.gateway.require_known_user(&call.identity)?;
        self.members.refresh().await
    }
}

/// Whether a client has dialed a port of its own machine that is not the gateway's.
fn is_forwarded_port(dialed: &str, own: &str) -> bool {
    match (Address::parse_url(dialed), Address::parse_url(own)) {
        (Ok(dialed), Ok(own)) => dialed.is_loopback() && !dialed.is_same_port(&own),
        _ => false,
    }
}

#[tonic::async_trait]
impl Cluster for Service {
    async fn member_list(&self, request: Request<MembersRequest>) -> Listed {
        let dialed = self.dialed_url(&request);
        let (call, MembersRequest { linearizable }) = self.admit("MemberList", request).await?;
        let mut listed = self.listed(&call, self.list_members(&call, linearizable).await)?;
        // Clients that sync their endpoints take this list even if they reach nothing in it.
        let own = listed.get_mut().members.iter_mut().find(|own| own.id == self.members.own_id());
        if let (Some(own), Some(dialed)) = (own, dialed)
            && own.client_urls.iter().all(|url| is_forwarded_port(&dialed, url))
        {
            own.client_urls.push(dialed);
        }
        Ok(listed)
    }

    async fn member_add(
        &self,
        request: Request<NewMember>,
    ) -> Result<Response<NewMemberResponse>, Status> {
        let (call, NewMember { peer_urls, is_learner }) =
            self.admit_root("MemberAdd", request).await?;
        // With a new id, a repeated removal of its predecessor cannot hit this member.
        let id = crate::cluster::random().max(1);
        let added =
            self.members.add(Member { id, peer_urls, is_learner, ..Member::default() }).await;
        let (member, known) = self.finish(&call, added)?;
        let header = self.known_header();
        Ok(Response::new(NewMemberResponse { header, member: Some(member), members: known.list() }))
    }

    async fn member_promote(&self, request: Request<MemberId>) -> Listed {
        let (call, MemberId { id }) = self.admit_root("MemberPromote", request).await?;
        self.listed(&call, self.members.promote(id).await)
    }

    async fn member_update(&self, request: Request<MemberMove>) -> Listed {
        let (call, MemberMove { id, peer_urls }) = self.admit_root("MemberUpdate", request).await?;
        let updated = self.members.change(&|roster, _| roster.update(id, &peer_urls)).await;
        self.listed(&call, updated.map(|((), known)| known))
    }

    async fn member_remove(&self, request: Request<MemberId>) -> Listed {
        let (call, MemberId { id }) = self.admit_root("MemberRemove", request).await?;
        // The removal goes on if the client does not wait for the data to move.
        let service = self.clone();
        let removal = tokio::spawn(async move { service.members.remove(id).await });
        self.listed(&call, removal.await.unwrap_or(Err(Error::Stopped)))
    }
}
