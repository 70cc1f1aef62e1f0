//! The services `Lock` and `Election`. A lock is an election without values.
//!
//! Each candidate has the key `NAME/LEASE`, and the oldest key leads. etcd's Go library and
//! `etcdctl` use the same keys through the other services, so all of them exclude each other.

use bytes::Bytes;
use client::WatchRange;
use futures::stream::BoxStream;
use security::Rights;
use tonic::{Request, Response, Status};

use super::service::{Call, Service, in_time};
use crate::api::compare::Target;
use crate::api::election::election_server::Election;
use crate::api::election::{
    CampaignRequest, CampaignResponse, Candidate, ElectionName, LeaderChange, LeaderResponse,
};
use crate::api::lock::lock_server::Lock;
use crate::api::lock::{LockRequest, LockResponse, UnlockRequest};
use crate::api::{
    Acknowledgement, Answer, Compare, DeleteRequest, KeyValue, Op, PutRequest, RangeRequest,
    RequestOp, SortOrder, SortTarget, TxnRequest,
};
use crate::core::{self, Error};

/// The lease of a request that has none, as in etcd. Nobody renews it.
const LEASE_SECONDS: i64 = 60;

/// Finds the oldest candidate.
fn candidates(name: &[u8]) -> RangeRequest {
    let WatchRange { start: key, end: range_end } = WatchRange::prefix([name, b"/"].concat());
    let (sort_order, sort_target) =
        (SortOrder::Ascending.into(), SortTarget::ByCreateRevision.into());
    RangeRequest { key, range_end, sort_order, sort_target, limit: 1, ..Default::default() }
}

impl Candidate {
    fn put(&self, value: Bytes) -> Op {
        Op::Put(PutRequest {
            key: self.key.clone(),
            value,
            lease: self.lease,
            ..Default::default()
        })
    }

    fn delete(&self) -> Op {
        Op::Delete(DeleteRequest { key: self.key.clone(), ..Default::default() })
    }

    fn get(&self) -> RangeRequest {
        RangeRequest { key: self.key.clone(), ..Default::default() }
    }
}

/// Deletes the key of a candidate whose client has stopped waiting.
struct Withdrawal(Option<(Service, Candidate, Rights)>);

impl Drop for Withdrawal {
    fn drop(&mut self) {
        if let Some((service, own, rights)) = self.0.take() {
            // If this fails, the key ends with its lease.
            tokio::spawn(async move { service.write_if(&own, own.delete(), &rights).await });
        }
    }
}

impl Service {
    /// Returns the first key of a range, and the newest revision.
    async fn first(
        &self,
        range: RangeRequest,
        rights: &Rights,
    ) -> core::Result<(Option<KeyValue>, i64)> {
        let Answer::Range(found) = self.gateway.execute(Op::Range(range), rights).await? else {
            unreachable!("a range has its own answer")
        };
        Ok((found.kvs.into_iter().next(), found.header.unwrap_or_default().revision))
    }

    /// Writes if the key of a candidate has its revision, which is 0 if it does not exist. Returns
    /// whether it had, and the newest revision.
    async fn write_if(
        &self,
        own: &Candidate,
        op: Op,
        rights: &Rights,
    ) -> core::Result<(bool, i64)> {
        let (key, create_revision) = (own.key.clone(), own.create_revision);
        let target = Target::CreateRevision.into();
        let compare = vec![Compare { target, key, create_revision, ..Default::default() }];
        let txn =
            TxnRequest { compare, success: vec![RequestOp { op: Some(op) }], failure: vec![] };
        let Answer::Txn(done) = in_time(self.gateway.execute(Op::Txn(txn), rights)).await? else {
            unreachable!("a transaction has its own answer")
        };
        Ok((done.succeeded, done.header.unwrap_or_default().revision))
    }

    /// Creates the key of a candidate, or gives the value to the one that its lease has already.
    async fn enter(&self, request: CampaignRequest, rights: &Rights) -> core::Result<Candidate> {
        let CampaignRequest { name, mut lease, value } = request;
        if lease == 0 {
            lease = self.grant(0, LEASE_SECONDS, rights).await?.id;
        }
        let (sign, number) = (if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let key = [&name, format!("/{sign}{number:x}").as_bytes()].concat().into();
        let mut own = Candidate { name, key, create_revision: 0, lease };
        loop {
            let (is_written, revision) =
                self.write_if(&own, own.put(value.clone()), rights).await?;
            if is_written {
                let create_revision =
                    if own.create_revision == 0 { revision } else { own.create_revision };
                return Ok(Candidate { create_revision, ..own });
            }
            let found = self.first(own.get(), rights).await?.0;
            own.create_revision = found.as_ref().map_or(0, |kv| kv.create_revision);
            if found.is_some_and(|kv| kv.value == value) {
                return Ok(own);
            }
        }
    }

    /// Waits until no older candidate is left. Returns the revision at which this one leads.
    async fn await_lead(&self, own: &Candidate, rights: &Rights) -> core::Result<i64> {
        let _watching = self.count_watch();
        let (sort_order, max_create_revision) =
            (SortOrder::Descending.into(), own.create_revision - 1);
        let older = RangeRequest { sort_order, max_create_revision, ..candidates(&own.name) };
        while let (Some(last), revision) = self.first(older.clone(), rights).await? {
            self.gateway.next_change(&last.key, &Bytes::new(), revision).await?;
        }
        match self.first(own.get(), rights).await? {
            (Some(kv), revision) if kv.create_revision == own.create_revision => Ok(revision),
            _ => Err(Error::Election("mutex: session is expired")),
        }
    }

    async fn run_campaign(
        &self,
        call: &Call,
        request: CampaignRequest,
    ) -> Result<CampaignResponse, Status> {
        let rights = call.caller.rights();
        let campaign = async {
            let own = self.enter(request, rights).await?;
            let mut withdrawal = Withdrawal(Some((self.clone(), own.clone(), rights.clone())));
            let led = self.until_ended(call, self.await_lead(&own, rights)).await;
            // After an error the client may repeat the call, and must find its key.
            withdrawal.0 = None;
            Ok(CampaignResponse { header: self.header(led?), leader: Some(own) })
        };
        self.finish(call, Box::pin(campaign).await)
    }

    async fn change_leader(
        &self,
        method: &'static str,
        request: Request<LeaderChange>,
        op: impl FnOnce(&Candidate, Bytes) -> Op,
    ) -> Result<(bool, Response<Acknowledgement>), Status> {
        let (call, LeaderChange { leader, value }) = self.admit(method, request)?;
        let own = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
        let written = self.write_if(&own, op(&own, value), call.caller.rights()).await;
        let (is_written, revision) = self.finish(&call, written)?;
        Ok((is_written, Response::new(Acknowledgement { header: self.header(revision) })))
    }
}

#[tonic::async_trait]
impl Lock for Service {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let (call, LockRequest { name, lease }) = self.admit("Lock", request)?;
        let won =
            self.run_campaign(&call, CampaignRequest { name, lease, value: Bytes::new() }).await?;
        Ok(Response::new(LockResponse {
            header: won.header,
            key: won.leader.unwrap_or_default().key,
        }))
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
        let (call, request) = self.admit("Campaign", request)?;
        self.run_campaign(&call, request).await.map(Response::new)
    }

    async fn proclaim(
        &self,
        request: Request<LeaderChange>,
    ) -> Result<Response<Acknowledgement>, Status> {
        let (leads, response) = self.change_leader("Proclaim", request, Candidate::put).await?;
        if leads { Ok(response) } else { Err(Status::unknown("election: not leader")) }
    }

    async fn resign(
        &self,
        request: Request<LeaderChange>,
    ) -> Result<Response<Acknowledgement>, Status> {
        Ok(self.change_leader("Resign", request, |own, _| own.delete()).await?.1)
    }

    async fn leader(
        &self,
        request: Request<ElectionName>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let (call, ElectionName { name }) = self.admit("Leader", request)?;
        match self.finish(&call, self.first(candidates(&name), call.caller.rights()).await)? {
            (None, _) => Err(Status::unknown("election: no leader")),
            (kv, revision) => {
                Ok(Response::new(LeaderResponse { header: self.header(revision), kv }))
            }
        }
    }

    async fn observe(
        &self,
        request: Request<ElectionName>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (call, ElectionName { name }) = self.admit("Observe", request)?;
        Ok(Response::new(self.stream(call, |service, caller, responses| async move {
            let (_watching, mut range, mut last) = (service.count_watch(), candidates(&name), None);
            loop {
                let (kv, newest) = match service.first(range.clone(), caller.rights()).await {
                    Err(Error::Compacted) => {
                        range.revision = 0;
                        continue;
                    }
                    found => found?,
                };
                let revision = if range.revision == 0 { newest } else { range.revision };
                if kv.is_some() && kv != last {
                    last.clone_from(&kv);
                    let response = LeaderResponse { header: service.header(revision), kv };
                    responses.send(response).await.map_err(|_| Error::Stopped)?;
                }
                range.revision =
                    service.gateway.next_change(&range.key, &range.range_end, revision).await?;
            }
        })))
    }
}
