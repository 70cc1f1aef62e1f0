//! The services `Cluster` and `Maintenance`, as far as they only tell something.

use axum::http::Uri;
use security::Address;
use tonic::{Request, Response, Status};

use super::service::{Service, TERM};
use crate::api::alarm_request::Action;
use crate::api::cluster_server::Cluster;
use crate::api::maintenance_server::Maintenance;
use crate::api::{
    AlarmKind, AlarmRequest, AlarmResponse, Empty, Member, MembersResponse, RaisedAlarm,
    StatusResponse,
};
use crate::core::{self, Head};

/// The release whose API is served. Kubernetes decides by it whether to use progress requests.
pub(super) const ETCD_VERSION: &str = "3.7.0";

impl Service {
    fn raised_alarm(&self) -> Option<RaisedAlarm> {
        let alarm =
            RaisedAlarm { member_id: self.membership.own.id, kind: AlarmKind::Nospace.into() };
        self.gateway.lacks_space().then_some(alarm)
    }

    async fn state(&self) -> core::Result<(Head, Vec<Member>)> {
        tokio::try_join!(self.gateway.sync(), self.membership.list())
    }
}

/// The URL at which a client has reached this gateway. Some clients do not name the port.
fn dialed_url(uri: &Uri, own: &Member) -> Option<String> {
    let port = uri.port_u16().or_else(|| own.name.rsplit(':').next()?.parse().ok())?;
    Some(format!("{}://{}:{port}", uri.scheme()?, uri.host()?))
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
    async fn member_list(
        &self,
        request: Request<Empty>,
    ) -> Result<Response<MembersResponse>, Status> {
        let dialed =
            request.extensions().get().and_then(|uri| dialed_url(uri, &self.membership.own));
        let (call, _) = self.admit("MemberList", request)?;
        let (head, mut members) = self.finish(&call, self.state().await)?;
        // Clients that sync their endpoints take this list even if they reach nothing in it.
        let own = members.iter_mut().find(|member| member.id == self.membership.own.id);
        if let (Some(own), Some(dialed)) = (own, dialed)
            && own.client_urls.iter().all(|url| is_forwarded_port(&dialed, url))
        {
            own.client_urls.push(dialed);
        }
        Ok(Response::new(MembersResponse { header: self.header(head.revision), members }))
    }
}

#[tonic::async_trait]
impl Maintenance for Service {
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let (call, request) = self.admit("Alarm", request)?;
        let is_listed = match Action::try_from(request.action) {
            Ok(Action::Get) => request.kind() != AlarmKind::Corrupt,
            // Scripts for etcd disarm the alarm after they have made space. It clears by itself.
            Ok(Action::Deactivate) => false,
            Ok(Action::Activate) | Err(_) => {
                return Err(Status::unimplemented("a gateway raises its alarms only by itself"));
            }
        };
        let head = self.finish(&call, self.gateway.sync().await)?;
        let alarms = self.raised_alarm().filter(|_| is_listed).into_iter().collect();
        Ok(Response::new(AlarmResponse { header: self.header(head.revision), alarms }))
    }

    async fn status(&self, request: Request<Empty>) -> Result<Response<StatusResponse>, Status> {
        let (call, _) = self.admit("Status", request)?;
        let (head, members) = self.finish(&call, self.state().await)?;
        let describe = |alarm: RaisedAlarm| format!("memberID:{} alarm:NOSPACE", alarm.member_id);
        Ok(Response::new(StatusResponse {
            header: self.header(head.revision),
            version: ETCD_VERSION.to_owned(),
            // `etcdctl` divides by the size.
            db_size: head.bytes.max(1).cast_signed(),
            db_size_in_use: head.bytes.max(1).cast_signed(),
            // The writer may be gone, and tools expect all to name the same running member.
            leader: members[0].id,
            raft_index: head.sequence,
            raft_applied_index: head.sequence,
            raft_term: TERM,
            errors: self.raised_alarm().map(describe).into_iter().collect(),
        }))
    }
}
