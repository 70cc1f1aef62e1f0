//! The requests by which a restricted client gets past locks.
//!
//! `ResolveLock` states the outcome of transactions, and may mean a whole region. A restricted
//! client is trusted with neither: the store finds the outcome itself, as garbage collection does.
//! It resolves one page of locks; the client asks again if it meets more.
//!
//! `CheckTxnStatus` and `Cleanup` could roll back a committed write: on a secondary key, or forced
//! on an async commit. For a read-only client the store excludes both. They also get a client past
//! [foreign locks](super::foreign_locks).

use bytes::Bytes;
use client::LockStatus;
use proto::keys::successor;
use proto::kvrpcpb::{
    CheckTxnStatusRequest, CheckTxnStatusResponse, CleanupRequest, CleanupResponse, KeyError,
    ResolveLockRequest, ResolveLockResponse, ScanLockRequest,
};
use proto::limits::SCAN_LIMIT_MAX;
use raftstore::RegionError;

use super::foreign_locks::{is_foreign, locked_key, status_response};
use super::handlers::{ClusterOperations, KvHandlers};
use super::origin::{ClientKind, Origin};
use super::sink::{KvResponse, ResponseSink, unary_reply};
use crate::limits::InvalidRequest;

impl KvHandlers {
    pub(super) fn resolve_lock(
        &self,
        request: ResolveLockRequest,
        sink: ResponseSink<ResolveLockResponse>,
    ) {
        let Some(caller) = sink.origin().restricted() else { return self.command(request, sink) };
        let rights = caller.rights();
        let ResolveLockRequest { context, start_version, txn_infos, keys, .. } = request;
        let txns: Vec<u64> = txn_infos.iter().map(|info| info.txn).chain([start_version]).collect();
        let scan = ScanLockRequest {
            context,
            max_version: txns.iter().copied().fold(0, u64::max),
            start_key: keys.into_iter().min().unwrap_or_else(|| rights.prefix.clone().into()),
            end_key: rights.prefix_end().into(),
            limit: SCAN_LIMIT_MAX,
        };
        let handlers = self.clone();
        let origin = sink.origin().clone();
        tokio::spawn(async move {
            let response = handlers.resolve_from_first_lock(&origin, scan, &txns).await;
            sink.send(response);
        });
    }

    pub(super) fn check_txn_status(
        &self,
        request: CheckTxnStatusRequest,
        sink: ResponseSink<CheckTxnStatusResponse>,
    ) {
        let foreign = locked_key(sink.origin(), &request.primary_key, request.lock_ts);
        if foreign.is_none() && sink.origin().restricted().is_none() {
            return self.command(request, sink);
        }
        let handlers = self.clone();
        let origin = sink.origin().clone();
        tokio::spawn(async move {
            let response = match foreign {
                Some(key) => handlers.resolve_foreign_lock(key, &request).await,
                None => handlers.check_own_primary(&origin, request).await,
            };
            sink.send(response);
        });
    }

    /// Checks a transaction whose primary lies within the rights of a restricted client.
    async fn check_own_primary(
        &self,
        origin: &Origin,
        mut request: CheckTxnStatusRequest,
    ) -> CheckTxnStatusResponse {
        let is_read_only = origin.read_only().is_some();
        request.verify_is_primary |= is_read_only;
        if is_read_only && request.force_sync_commit {
            // The store finds out itself whether the transaction fell back to two phases.
            request.force_sync_commit = false;
            let scan = ScanLockRequest {
                context: request.context.clone(),
                max_version: request.lock_ts,
                start_key: request.primary_key.clone(),
                end_key: successor(&request.primary_key),
                limit: SCAN_LIMIT_MAX,
            };
            let ResolveLockResponse { region_error, error } =
                self.resolve_from_first_lock(origin, scan, &[request.lock_ts]).await;
            if region_error.is_some() || error.is_some() {
                return CheckTxnStatusResponse { region_error, error, ..Default::default() };
            }
        }
        let status = self.response_to(origin, |sink| self.command(request.clone(), sink)).await;
        match (&status.lock_info, origin.restricted()) {
            // The client could not check the secondaries of this async commit.
            (Some(lock), Some(caller)) if is_foreign(lock, caller.rights()) => {
                self.resolve_foreign_lock(lock.key.clone(), &request).await
            }
            _ => status,
        }
    }

    /// Resolves the lock of `key` with the store's rights, and answers `request` with the result.
    async fn resolve_foreign_lock(
        &self,
        key: Bytes,
        request: &CheckTxnStatusRequest,
    ) -> CheckTxnStatusResponse {
        if let Err(invalid) = self.check_cluster(request.context.as_ref()) {
            return self.reject(invalid);
        }
        let cluster = match self.cluster_for_locks() {
            Ok(cluster) => cluster,
            Err(invalid) => return self.reject(invalid),
        };
        let reader_ts = Some(request.caller_start_ts).filter(|timestamp| *timestamp != 0);
        let status = cluster.resolve_lock(key.clone(), request.lock_ts, reader_ts);
        // After a failure the lock is still there. The error may name a foreign key.
        status_response(status.await.unwrap_or(LockStatus::Unknown), key, request)
    }

    pub(super) fn cleanup(&self, request: CleanupRequest, sink: ResponseSink<CleanupResponse>) {
        let foreign = locked_key(sink.origin(), &request.key, request.start_version);
        if foreign.is_none() && sink.origin().read_only().is_none() {
            return self.command(request, sink);
        }
        let check = CheckTxnStatusRequest {
            context: request.context,
            primary_key: request.key,
            lock_ts: request.start_version,
            current_ts: if request.current_ts == 0 { u64::MAX } else { request.current_ts },
            rollback_if_not_exist: true,
            verify_is_primary: true,
            ..Default::default()
        };
        let handlers = self.clone();
        let origin = sink.origin().clone();
        tokio::spawn(async move {
            let CheckTxnStatusResponse { region_error, error, commit_version, lock_info, .. } =
                handlers.response_to(&origin, |sink| handlers.check_txn_status(check, sink)).await;
            let alive = lock_info.map(|lock| KeyError { locked: Some(lock), ..Default::default() });
            sink.send(CleanupResponse { region_error, error: error.or(alive), commit_version });
        });
    }

    async fn response_to<R: KvResponse>(
        &self,
        origin: &Origin,
        start: impl FnOnce(ResponseSink<R>),
    ) -> R {
        let (sink, response) = unary_reply(origin.clone());
        start(sink);
        match response.await {
            Ok(response) => response.into_inner(),
            Err(_) => self.region_error(RegionError::StaleCommand),
        }
    }

    fn cluster_for_locks(&self) -> Result<&dyn ClusterOperations, InvalidRequest> {
        let what = "ResolveLock of a restricted client on a standalone store";
        self.cluster.as_deref().ok_or(InvalidRequest::Unsupported { what })
    }

    /// Scans for the first lock of one of `txns`, and resolves a page of locks from there on.
    async fn resolve_from_first_lock(
        &self,
        origin: &Origin,
        mut scan: ScanLockRequest,
        txns: &[u64],
    ) -> ResolveLockResponse {
        let cluster = match self.cluster_for_locks() {
            Ok(cluster) => cluster,
            Err(invalid) => return self.reject(invalid),
        };
        let origin = &Origin { client: ClientKind::Tikv, ..origin.clone() };
        loop {
            let found = self.response_to(origin, |sink| self.txn_read(scan.clone(), sink)).await;
            if let Some(lock) = found.locks.iter().find(|lock| txns.contains(&lock.lock_version)) {
                return match cluster.resolve_locks(lock.key.clone(), scan.max_version).await {
                    Ok(()) => ResolveLockResponse::default(),
                    Err(_) => self.region_error(RegionError::StaleCommand),
                };
            }
            // A prewrite is under way. Clients take a key error of this request as final.
            if found.error.as_ref().is_some_and(|error| error.locked.is_some()) {
                return self.region_error(RegionError::StaleCommand);
            }
            let Some(last) = found.locks.last() else {
                return ResolveLockResponse {
                    region_error: found.region_error,
                    error: found.error,
                };
            };
            scan.start_key = successor(&last.key);
        }
    }
}
