//! `KVPessimisticRollback` without keys: releases all pessimistic locks that a transaction holds in
//! the region.
//!
//! Clients send it when they resolve the locks of a transaction that has ended. The locks are
//! looked up first, then released like those of a request with keys, at most [`BATCH_OPS_MAX`] at
//! a time. A restricted client releases only those within its prefix.

use admission::Reservation;
use engine::KeyRange;
use proto::codec;
use proto::kvrpcpb::{
    LockInfo, Op, PessimisticRollbackRequest, PessimisticRollbackResponse, ScanLockRequest,
    ScanLockResponse,
};
use proto::limits::BATCH_OPS_MAX;
use tokio::runtime::Handle;
use txn::read::{Read, ScanLock};

use super::context::parse_txn_context;
use super::handlers::{KvHandlers, RegionRead};
use super::origin::Origin;
use super::sink::ResponseSink;
use super::txn_reads::TxnRead;
use crate::backend::{ReadError, RegionReader};

impl KvHandlers {
    /// Must be called within the runtime of a network thread.
    pub(crate) fn pessimistic_rollback(
        &self,
        request: PessimisticRollbackRequest,
        sink: impl ResponseSink<PessimisticRollbackResponse>,
    ) {
        let Some(rights) = sink.origin().restricted().map(|caller| caller.rights()) else {
            return self.release_within(request, KeyRange::all(), sink);
        };
        let lower = codec::encode(rights.prefix.as_bytes());
        let upper = (!rights.prefix.is_empty()).then(|| codec::encode(&rights.prefix_end()));
        self.release_within(request, KeyRange { lower, upper }, sink);
    }

    fn release_within(
        &self,
        request: PessimisticRollbackRequest,
        range: KeyRange,
        sink: impl ResponseSink<PessimisticRollbackResponse>,
    ) {
        if !request.keys.is_empty() {
            return self.command(request, sink);
        }
        let context = request.context.as_ref();
        let header =
            match self.check_cluster(context).and_then(|()| parse_txn_context(context.cloned())) {
                Ok(header) => header,
                Err(invalid) => return sink.send(self.reject(invalid)),
            };
        let PessimisticRollbackRequest { start_version, for_update_ts, .. } = request;
        let max_ts = start_version.into();
        let scan = Read::ScanLock(ScanLock { range: range.clone(), max_ts, limit: usize::MAX });
        let read = TxnRead::new(scan, self.counters.clone(), &*self.backend);
        let find = FindLocks { read, start_version, for_update_ts };
        let handlers = self.clone();
        let runtime = Handle::current();
        let origin = sink.origin().clone();
        let then = {
            let runtime = runtime.clone();
            move |found| handlers.release_found(request, range, found, runtime, sink)
        };
        self.read_granted(header, find, Step { origin, runtime, then });
    }

    fn release_found(
        &self,
        request: PessimisticRollbackRequest,
        range: KeyRange,
        found: ScanLockResponse,
        runtime: Handle,
        sink: impl ResponseSink<PessimisticRollbackResponse>,
    ) {
        let ScanLockResponse { region_error, error, locks } = found;
        if region_error.is_some() || error.is_some() || locks.is_empty() {
            let errors = error.into_iter().collect();
            return sink.send(PessimisticRollbackResponse { region_error, errors });
        }
        let is_last = locks.len() < BATCH_OPS_MAX;
        let keys = locks.into_iter().map(|lock| lock.key).collect();
        let release = PessimisticRollbackRequest { keys, ..request.clone() };
        if is_last {
            return self.handle_txn(release, sink);
        }
        let handlers = self.clone();
        let origin = sink.origin().clone();
        let later = runtime.clone();
        let then = move |response: PessimisticRollbackResponse| {
            if response.region_error.is_some() || !response.errors.is_empty() {
                return sink.send(response);
            }
            // This is a thread of the store, which must not read.
            later.spawn(async move { handlers.release_within(request, range, sink) });
        };
        self.handle_txn(release, Step { origin, runtime, then });
    }
}

/// Finds the pessimistic locks of one transaction. Locks in memory are not pessimistic.
struct FindLocks {
    read: TxnRead<ScanLockRequest>,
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

/// Passes the response to one step of a request to the next step.
struct Step<F> {
    origin: Origin,
    /// Runs reads that had to wait for their permit.
    runtime: Handle,
    then: F,
}

impl<R, F> ResponseSink<R> for Step<F>
where
    R: Send + 'static,
    F: FnOnce(R) + Send + 'static,
{
    fn origin(&self) -> &Origin {
        &self.origin
    }

    fn send_counted(self, response: R, _: Option<Reservation>) {
        (self.then)(response);
    }

    fn end_call(self, status: tonic::Status) {
        unreachable!("no step of a rollback commits: {status}");
    }

    fn defer(self, work: impl FnOnce(Self) + Send + 'static) {
        let runtime = self.runtime.clone();
        runtime.spawn(async move { work(self) });
    }
}
