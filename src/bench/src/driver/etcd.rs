//! The driver for etcd. It has no transactions that read and then write; instead, a write has the
//! condition that no key has changed since the read.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::Pair;
use proto::etcdserverpb::compare::{Figure, Relation, Target};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{self as pb, request_op::Request, response_op::Response};
use tonic::transport::Channel;

use super::{Change, Driver};
use crate::cluster::endpoint;
use crate::error::{Result, failed};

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
    members: Vec<KvClient<Channel>>,
    /// The member that gets the requests: the leader, and after a failed put the next one.
    current: AtomicUsize,
}

impl Etcd {
    pub(crate) fn new(addresses: &[String], leader: usize, timeout: Duration) -> Result<Self> {
        let connect =
            |at: &String| Ok(KvClient::new(endpoint(at)?.timeout(timeout).connect_lazy()));
        let members = addresses.iter().map(connect).collect::<Result<_>>()?;
        Ok(Self { members, current: AtomicUsize::new(leader) })
    }

    fn member(&self) -> KvClient<Channel> {
        self.members[self.current.load(Ordering::Relaxed)].clone()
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
        const TXN_OPS_MAX: usize = 128;
        for pairs in pairs.chunks(TXN_OPS_MAX) {
            self.txn(Vec::new(), pairs.iter().cloned().map(put).collect()).await?;
        }
        Ok(())
    }

    async fn overwrite(&self, key: Bytes, value: Bytes) -> Result {
        let exists = revision_is(&key, Relation::Greater, 0);
        let response = self.txn(vec![exists], vec![put((key, value))]).await?;
        if response.succeeded { Ok(()) } else { Err(failed("a key is missing")) }
    }

    async fn read(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        Ok(self.read_revisions(&keys).await?.into_iter().map(|kv| (kv.key, kv.value)).collect())
    }

    async fn update(&self, keys: Vec<Bytes>, change: Change) -> Result {
        loop {
            let found = self.read_revisions(&keys).await?;
            let (mut unchanged, mut puts) = (Vec::new(), Vec::new());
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
