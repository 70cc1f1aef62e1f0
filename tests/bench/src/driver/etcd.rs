//! The driver for etcd. It has no transactions that read and then write; instead, a write has the
//! condition that no key has changed since the read.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::{KeyRange, Pair};
use futures::{StreamExt, TryStreamExt, future, stream};
use proto::etcdserverpb::compare::{Figure, Relation, Target};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{self as pb, request_op::Request, response_op::Response};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;

use super::{Change, Changes, Driver, Listing};
use crate::cluster::endpoint;
use crate::error::{Result, failed};

/// Most operations in one transaction, by default.
const TXN_OPS_MAX: usize = 128;

/// The size of a page of Kubernetes' lists.
const PAGE_KEYS: i64 = 500;

/// Lists, deletions, leases and watches, with etcd's field numbers. `proto` lacks them.
mod wire {
    use bytes::Bytes;

    #[derive(prost::Message)]
    pub(super) struct Txn {
        #[prost(message, repeated, tag = 2)]
        pub(super) success: Vec<Op>,
    }

    #[derive(Clone, prost::Message)]
    pub(super) struct List {
        #[prost(bytes = "bytes", tag = 1)]
        pub(super) key: Bytes,
        #[prost(bytes = "bytes", tag = 2)]
        pub(super) range_end: Bytes,
        #[prost(int64, tag = 3)]
        pub(super) limit: i64,
        #[prost(int64, tag = 4)]
        pub(super) revision: i64,
        #[prost(bool, tag = 8)]
        pub(super) keys_only: bool,
        #[prost(bool, tag = 9)]
        pub(super) count_only: bool,
    }

    /// Exactly one field is set.
    #[derive(Clone, prost::Message)]
    pub(super) struct Op {
        #[prost(message, optional, tag = 2)]
        pub(super) put: Option<Put>,
        #[prost(message, optional, tag = 3)]
        pub(super) delete: Option<Delete>,
    }

    #[derive(Clone, prost::Message)]
    pub(super) struct Put {
        #[prost(bytes = "bytes", tag = 1)]
        pub(super) key: Bytes,
        #[prost(bytes = "bytes", tag = 2)]
        pub(super) value: Bytes,
        #[prost(int64, tag = 3)]
        pub(super) lease: i64,
    }

    #[derive(Clone, prost::Message)]
    pub(super) struct Delete {
        #[prost(bytes = "bytes", tag = 1)]
        pub(super) key: Bytes,
        #[prost(bytes = "bytes", tag = 2)]
        pub(super) range_end: Bytes,
    }

    /// The request to create a watch begins with the same fields as a deletion.
    #[derive(prost::Message)]
    pub(super) struct Watch {
        #[prost(message, optional, tag = 1)]
        pub(super) create: Option<Delete>,
    }

    #[derive(prost::Message)]
    pub(super) struct Events {
        #[prost(bytes = "bytes", repeated, tag = 11)]
        pub(super) events: Vec<Bytes>,
    }

    #[derive(prost::Message)]
    pub(super) struct LeaseGrant {
        #[prost(uint64, tag = 1)]
        pub(super) ttl_seconds: u64,
    }

    #[derive(prost::Message)]
    pub(super) struct Lease {
        #[prost(int64, tag = 2)]
        pub(super) id: i64,
    }
}

/// The index of the leader among the members, and its version.
pub(crate) async fn leader(addresses: &[String]) -> Result<(usize, String)> {
    for (index, address) in addresses.iter().enumerate() {
        let mut member = MaintenanceClient::new(endpoint(address)?.connect().await?);
        let status = member.status(pb::StatusRequest {}).await?.into_inner();
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok((index, status.version));
        }
    }
    Err(failed("etcd has no leader"))
}

pub(crate) struct Etcd {
    members: Vec<Channel>,
    /// The member that gets the requests: the leader, and after a failed put the next one.
    current: AtomicUsize,
}

impl Etcd {
    pub(crate) fn new(addresses: &[String], leader: usize, timeout: Duration) -> Result<Self> {
        let connect = |at: &String| Ok(endpoint(at)?.timeout(timeout).connect_lazy());
        let members = addresses.iter().map(connect).collect::<Result<_>>()?;
        Ok(Self { members, current: AtomicUsize::new(leader) })
    }

    fn channel(&self) -> Channel {
        self.members[self.current.load(Ordering::Relaxed)].clone()
    }

    fn member(&self) -> KvClient<Channel> {
        KvClient::new(self.channel())
    }

    async fn call<R: prost::Message + Default + 'static>(
        &self,
        path: &'static str,
        request: impl prost::Message + 'static,
    ) -> Result<R> {
        let mut grpc =
            tonic::client::Grpc::new(self.channel()).max_decoding_message_size(usize::MAX);
        let path = PathAndQuery::from_static(path);
        grpc.ready().await?;
        let codec = tonic_prost::ProstCodec::default();
        Ok(grpc.unary(tonic::Request::new(request), path, codec).await?.into_inner())
    }

    async fn apply(&self, ops: Vec<wire::Op>) -> Result {
        for ops in ops.chunks(TXN_OPS_MAX) {
            self.call::<()>("/etcdserverpb.KV/Txn", wire::Txn { success: ops.to_vec() }).await?;
        }
        Ok(())
    }

    async fn range(&self, key: Bytes, range_end: Bytes) -> Result<Vec<pb::KeyValue>> {
        let request = pb::RangeRequest { key, range_end, ..Default::default() };
        Ok(self.member().range(request).await?.into_inner().kvs)
    }

    async fn txn(&self, compare: Vec<pb::Compare>, ops: Vec<Request>) -> Result<pb::TxnResponse> {
        let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
        let request = pb::TxnRequest { compare, success, ..Default::default() };
        Ok(self.member().txn(request).await?.into_inner())
    }

    async fn read_revisions(&self, keys: &[Bytes]) -> Result<Vec<pb::KeyValue>> {
        if let [key] = keys {
            return self.range(key.clone(), Bytes::new()).await;
        }
        let get = |key| Request::Range(pb::RangeRequest { key, ..Default::default() });
        let gets = keys.iter().cloned().map(get).collect();
        let responses = self.txn(Vec::new(), gets).await?.responses.into_iter();
        let found = responses.flat_map(|op| match op.response {
            Some(Response::Range(range)) => range.kvs,
            _ => Vec::new(),
        });
        Ok(found.collect())
    }
}

fn put((key, value): Pair) -> Request {
    Request::Put(pb::PutRequest { key, value })
}

fn delete(key: Bytes, range_end: Bytes) -> wire::Op {
    wire::Op { put: None, delete: Some(wire::Delete { key, range_end }) }
}

fn revision_is(key: &Bytes, relation: Relation, revision: i64) -> pb::Compare {
    let figure = Some(Figure::ModRevision(revision));
    pb::Compare { result: relation.into(), target: Target::Mod.into(), key: key.clone(), figure }
}

#[tonic::async_trait]
impl Driver for Etcd {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        Ok(self.range(key, Bytes::new()).await?.pop().map(|found| found.value))
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result {
        let tried = self.current.load(Ordering::Relaxed);
        let response = self.member().put(pb::PutRequest { key, value }).await;
        if response.is_err() && self.current.load(Ordering::Relaxed) == tried {
            self.current.store((tried + 1) % self.members.len(), Ordering::Relaxed);
        }
        Ok(response.map(drop)?)
    }

    async fn scan(&self, start: Bytes, end: Bytes) -> Result<usize> {
        Ok(self.range(start, end).await?.len())
    }

    async fn write(&self, pairs: Vec<Pair>) -> Result {
        for pairs in pairs.chunks(TXN_OPS_MAX) {
            self.txn(Vec::new(), pairs.iter().cloned().map(put).collect()).await?;
        }
        Ok(())
    }

    async fn first_rows(&self, key: Bytes, range_end: Bytes, limit: u64) -> Result<Vec<Pair>> {
        let limit = limit.cast_signed();
        let request = pb::RangeRequest { key, range_end, limit, ..Default::default() };
        let rows = self.member().range(request).await?.into_inner().kvs;
        Ok(rows.into_iter().map(|kv| (kv.key, kv.value)).collect())
    }

    /// All pairs share one lease.
    async fn write_expiring(&self, pairs: Vec<Pair>, ttl_seconds: u64) -> Result {
        let grant = wire::LeaseGrant { ttl_seconds };
        let wire::Lease { id: lease } = self.call("/etcdserverpb.Lease/LeaseGrant", grant).await?;
        let put =
            |(key, value)| wire::Op { put: Some(wire::Put { key, value, lease }), delete: None };
        self.apply(pairs.into_iter().map(put).collect()).await
    }

    async fn delete(&self, keys: Vec<Bytes>) -> Result {
        self.apply(keys.into_iter().map(|key| delete(key, Bytes::new())).collect()).await
    }

    async fn delete_range(&self, start: Bytes, end: Bytes) -> Result {
        self.apply(vec![delete(start, end)]).await
    }

    async fn watch(&self, KeyRange { start: key, end: range_end }: KeyRange) -> Result<Changes> {
        let mut grpc = tonic::client::Grpc::new(self.channel());
        grpc.ready().await?;
        let create = wire::Watch { create: Some(wire::Delete { key, range_end }) };
        let requests = tonic::Request::new(stream::iter([create]).chain(stream::pending()));
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let codec = tonic_prost::ProstCodec::<wire::Watch, wire::Events>::default();
        let mut responses = grpc.streaming(requests, path, codec).await?.into_inner();
        // The first response confirms the watch.
        responses.message().await?;
        let counts = responses.map_ok(|response| response.events.len()).err_into();
        Ok(counts.try_filter(|count| future::ready(*count > 0)).boxed())
    }

    async fn overwrite(&self, key: Bytes, value: Bytes) -> Result {
        let exists = revision_is(&key, Relation::Greater, 0);
        let response = self.txn(vec![exists], vec![put((key, value))]).await?;
        if response.succeeded { Ok(()) } else { Err(failed("a key is missing")) }
    }

    async fn create(&self, key: Bytes, value: Bytes) -> Result {
        let is_absent = revision_is(&key, Relation::Equal, 0);
        let response = self.txn(vec![is_absent], vec![put((key, value))]).await?;
        if response.succeeded { Ok(()) } else { Err(failed("a new key exists already")) }
    }

    async fn list_all(&self, listing: Listing) -> Result<u64> {
        let unbounded = Bytes::from_static(&[0]);
        let mut request = wire::List {
            key: unbounded.clone(),
            range_end: unbounded,
            limit: if listing == Listing::Pages { PAGE_KEYS } else { 0 },
            revision: 0,
            keys_only: listing == Listing::KeysOnly,
            count_only: listing == Listing::CountOnly,
        };
        let mut found = 0;
        loop {
            let page: pb::RangeResponse =
                self.call("/etcdserverpb.KV/Range", request.clone()).await?;
            if request.count_only {
                return Ok(page.count.cast_unsigned());
            }
            found += page.kvs.len() as u64;
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(found) };
            request.key = [&last.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
        }
    }

    async fn read(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        Ok(self.read_revisions(&keys).await?.into_iter().map(|kv| (kv.key, kv.value)).collect())
    }

    async fn update(&self, keys: Vec<Bytes>, change: Change) -> Result {
        loop {
            let found = self.read_revisions(&keys).await?;
            let mut unchanged = Vec::new();
            let mut puts = Vec::new();
            for key in &keys {
                let old = found.iter().find(|old| old.key == *key);
                let revision = old.map_or(0, |old| old.mod_revision);
                unchanged.push(revision_is(key, Relation::Equal, revision));
                puts.push(put((key.clone(), change(old.map(|old| &old.value))?)));
            }
            if self.txn(unchanged, puts).await?.succeeded {
                return Ok(());
            }
        }
    }
}
