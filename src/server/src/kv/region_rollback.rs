//! `KVPessimisticRollback` without keys: releases all pessimistic locks that a transaction holds in
//! the region.
//!
//! Clients send it when they resolve the locks of a transaction that has ended. The locks are
//! looked up first, then released like those of a request with keys, at most [`BATCH_OPS_MAX`] at
//! a time. A restricted client releases only those within its prefix.

use engine::KeyRange;
use proto::codec;
use proto::kvrpcpb::{
    LockInfo, Op, PessimisticRollbackRequest, PessimisticRollbackResponse, ScanLockRequest,
    ScanLockResponse,
};
use proto::limits::BATCH_OPS_MAX;
use tonic::Status;
use txn::read::{Read, ScanLock};

use super::context::parse_txn_context;
use super::handlers::{KvHandlers, RegionRead};
use super::origin::Origin;
use super::sink::{ResponseSink, unary_reply};
use super::txn_reads::{ReadFor, TxnRead};
use crate::backend::{ReadError, RegionReader};

impl KvHandlers {
    /// Must be called within the runtime of a network thread.
    pub(crate) fn pessimistic_rollback(
        &self,
        request: PessimisticRollbackRequest,
        sink: ResponseSink<PessimisticRollbackResponse>,
    ) {
        if !request.keys.is_empty() {
            return self.command(request, sink);
        }
        let handlers = self.clone();
        let origin = sink.origin().clone();
        tokio::spawn(async move {
            match handlers.release_all(&origin, &request).await {
                Ok(response) => sink.send(response),
                Err(stopped) => sink.end_call(stopped),
            }
        });
    }

    async fn release_all(
        &self,
        origin: &Origin,
        request: &PessimisticRollbackRequest,
    ) -> Result<PessimisticRollbackResponse, Status> {
        let context = request.context.as_ref();
        let header =
            match self.check_cluster(context).and_then(|()| parse_txn_context(context.cloned())) {
                Ok(header) => header,
                Err(invalid) => return Ok(self.reject(invalid)),
            };
        loop {
            let (sink, found) = unary_reply(origin.clone());
            self.read_granted(header.clone(), self.find_locks(origin, request), sink);
            let ScanLockResponse { region_error, error, locks } = found.await?.into_inner();
            if region_error.is_some() || error.is_some() || locks.is_empty() {
                let errors = error.into_iter().collect();
                return Ok(PessimisticRollbackResponse { region_error, errors });
            }

            let is_last = locks.len() < BATCH_OPS_MAX;
            let keys = locks.into_iter().map(|lock| lock.key).collect();
            let (sink, released) = unary_reply(origin.clone());
            self.command(PessimisticRollbackRequest { keys, ..request.clone() }, sink);
            let response = released.await?.into_inner();
            if is_last || response.region_error.is_some() || !response.errors.is_empty() {
                return Ok(response);
            }
        }
    }

    fn find_locks(&self, origin: &Origin, request: &PessimisticRollbackRequest) -> FindLocks {
        let PessimisticRollbackRequest { start_version, for_update_ts, .. } = *request;
        let range = permitted_range(origin);
        let scan = ScanLock { range, max_ts: start_version.into(), limit: usize::MAX };
        let read = TxnRead::new(Read::ScanLock(scan), self.counters.clone(), &*self.backend);
        FindLocks { read: read.for_request(), start_version, for_update_ts }
    }
}

/// The encoded keys that a caller may access.
fn permitted_range(origin: &Origin) -> KeyRange {
    let Some(rights) = origin.restricted().map(|caller| caller.rights()) else {
        return KeyRange::all();
    };
    let lower = codec::encode(rights.prefix.as_bytes());
    let upper = (!rights.prefix.is_empty()).then(|| codec::encode(&rights.prefix_end()));
    KeyRange { lower, upper }
}

/// Finds the pessimistic locks of one transaction. Locks in memory are not pessimistic.
struct FindLocks {
    read: ReadFor<ScanLockRequest>,
    start_version: u64,
    for_update_ts: u64,
}

impl FindLocks {
    fn matches(&self, lock: &LockInfo) -> bool {
        lock.lock_version == self.start_version
            && lock.lock_type() == Op::PessimisticLock
            && lock.lock_for_update_ts <= self.for_update_ts
    }
}

impl RegionRead for FindLocks {
    type Response = ScanLockResponse;

    fn run(&self, reader: &RegionReader<'_>) -> Result<ScanLockResponse, ReadError> {
        let mut found = self.read.run(reader)?;
        found.locks.retain(|lock| self.matches(lock));
        found.locks.truncate(BATCH_OPS_MAX);
        Ok(found)
    }
}
