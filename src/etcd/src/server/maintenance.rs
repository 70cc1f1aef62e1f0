//! The service `Maintenance`.

use futures::stream::BoxStream;
use security::Role;
use tonic::{Request, Response, Status};

use super::link::ask_to_take_over;
use super::service::{Call, Service, TERM};
use super::snapshot::send_snapshot;
use crate::api::alarm_request::Action;
use crate::api::maintenance_server::Maintenance;
use crate::api::{
    Acknowledgement, AlarmKind, AlarmRequest, AlarmResponse, ETCD_VERSION, Empty, HashRequest,
    HashResponse, MoveLeaderRequest, RaisedAlarm, SnapshotChunk, StatusResponse,
};
use crate::core::{self, Error, MemberError};

impl Service {
    /// Returns whether the response lists the alarm.
    async fn handle_alarm(&self, call: &Call, request: AlarmRequest) -> core::Result<bool> {
        let is_meant = request.kind() != AlarmKind::Corrupt;
        match Action::try_from(request.action) {
            Ok(Action::Get) => {
                self.gateway.sync().await?;
                self.gateway.require_known_user(&call.identity)?;
                Ok(is_meant && self.gateway.has_alarm())
            }
            Ok(Action::Deactivate) => {
                self.gateway.require_root(&call.identity, Role::Restricted).await?;
                Ok(is_meant && self.gateway.disarm())
            }
            Ok(Action::Activate) | Err(_) => {
                Err(Error::Unsupported("a gateway raises its alarms only by itself".to_owned()))
            }
        }
    }

    /// Makes a member the writer. Unlike in etcd, any member may be asked for that.
    async fn move_writer(&self, call: &Call, target: u64) -> core::Result<i64> {
        self.gateway.require_root(&call.identity, Role::Admin).await?;
        let known = self.members.refresh().await?;
        let entry = known.roster.get(target).ok();
        let entry = entry.filter(|entry| known.presence.has(entry) && !entry.member.is_learner);
        let address = &entry.ok_or(MemberError::BadTransferee)?.address;
        let asked =
            ask_to_take_over(address, &self.config.security, self.gateway.handover().await?);
        asked.await.map_err(|status| Error::Refused(format!("{address}: {}", status.message())))?;
        Ok(self.gateway.sync().await?.revision)
    }
}

#[tonic::async_trait]
impl Maintenance for Service {
    type SnapshotStream = BoxStream<'static, Result<SnapshotChunk, Status>>;

    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let (call, request) = self.admit("Alarm", request).await?;
        let is_listed = self.finish(&call, self.handle_alarm(&call, request).await)?;
        let alarm =
            RaisedAlarm { member_id: self.members.own_id(), kind: AlarmKind::Nospace.into() };
        let alarms = if is_listed { vec![alarm] } else { Vec::new() };
        Ok(Response::new(AlarmResponse { header: self.known_header(), alarms }))
    }

    async fn status(&self, request: Request<Empty>) -> Result<Response<StatusResponse>, Status> {
        let (call, _) = self.admit("Status", request).await?;
        let known = self.finish(&call, self.observe_cluster(&call).await)?;
        let (head, _) = self.gateway.heads();
        let own_id = self.members.own_id();
        let leader = self.members.leader(&known);
        let mut errors = Vec::new();
        if leader == 0 {
            errors.push(Error::NoLeader.to_string());
        }
        if self.gateway.has_alarm() {
            errors.push(format!("memberID:{own_id} alarm:NOSPACE"));
        }
        Ok(Response::new(StatusResponse {
            header: self.header(head.revision),
            version: ETCD_VERSION.to_owned(),
            // `etcdctl` divides by the size.
            db_size: head.bytes.max(1).cast_signed(),
            db_size_in_use: head.bytes.max(1).cast_signed(),
            db_size_quota: self.config.quota_bytes.cast_signed(),
            leader,
            raft_index: head.sequence,
            raft_applied_index: head.sequence,
            raft_term: TERM,
            errors,
            is_learner: known.roster.get(own_id).is_ok_and(|own| own.member.is_learner),
        }))
    }

    /// The stores free space by themselves, so there is nothing to do.
    async fn defragment(
        &self,
        request: Request<Empty>,
    ) -> Result<Response<Acknowledgement>, Status> {
        let (call, _) = self.admit("Defragment", request).await?;
        let head =
            self.finish(&call, self.gateway.require_root(&call.identity, Role::Client).await)?;
        Ok(Response::new(Acknowledgement { header: self.header(head.revision) }))
    }

    async fn hash(&self, request: Request<Empty>) -> Result<Response<HashResponse>, Status> {
        let hashed = self.hash_kv(request.map(|_| HashRequest::default())).await?;
        Ok(hashed.map(|all| HashResponse { compact_revision: 0, hash_revision: 0, ..all }))
    }

    async fn hash_kv(
        &self,
        request: Request<HashRequest>,
    ) -> Result<Response<HashResponse>, Status> {
        let (call, HashRequest { revision }) = self.admit("HashKV", request).await?;
        let _memory = call.caller.reserve_streamed_result(crate::cluster::PAGE_BYTES).await;
        let mut response = self.finish(&call, self.gateway.hash(revision, &call.identity).await)?;
        self.sign(&mut response.header);
        Ok(Response::new(response))
    }

    async fn snapshot(
        &self,
        request: Request<Empty>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let (call, _) = self.admit("Snapshot", request).await?;
        Ok(Response::new(self.stream(call, |service, call, chunks| async move {
            send_snapshot(&service, &call.identity, &chunks).await
        })))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<Acknowledgement>, Status> {
        let (call, MoveLeaderRequest { target_id }) = self.admit("MoveLeader", request).await?;
        let revision = self.finish(&call, self.move_writer(&call, target_id).await)?;
        Ok(Response::new(Acknowledgement { header: self.header(revision) }))
    }
}
