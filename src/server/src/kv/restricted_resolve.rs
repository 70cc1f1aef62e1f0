//! `ResolveLock` of a restricted client.
//!
//! The request states the outcome of transactions, and may mean a whole region. A restricted client
//! is trusted with neither: the store finds the outcome itself, as garbage collection does. It
//! resolves one page of locks; the client asks again if it meets more.

use proto::kvrpcpb::{ResolveLockRequest, ResolveLockResponse, ScanLockRequest};
use proto::limits::SCAN_LIMIT_MAX;
use raftstore::RegionError;
use security::Rights;

use super::handlers::KvHandlers;
use super::sink::{ResponseSink, unary};
use crate::limits::InvalidRequest;

impl KvHandlers {
    pub(super) fn resolve_restricted(
        &self,
        request: ResolveLockRequest,
        rights: &Rights,
        sink: impl ResponseSink<ResolveLockResponse>,
    ) {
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
        tokio::spawn(async move { sink.send(handlers.resolve_from_first_lock(scan, &txns).await) });
    }

    async fn resolve_from_first_lock(
        &self,
        scan: ScanLockRequest,
        txns: &[u64],
    ) -> ResolveLockResponse {
        let Some(cluster) = &self.cluster else {
            let what = "ResolveLock of a restricted client on a standalone store";
            return self.reject(InvalidRequest::Unsupported { what });
        };
        let up_to = scan.max_version;
        let found = unary(tonic::Request::new(scan), |scan, sink| self.command(scan, sink)).await;
        let Ok(found) = found.map(tonic::Response::into_inner) else {
            return self.region_error(RegionError::StaleCommand);
        };
        if let Some(lock) = found.locks.iter().find(|lock| txns.contains(&lock.lock_version))
            && cluster.resolve_locks(lock.key.clone(), up_to).await.is_err()
        {
            return self.region_error(RegionError::StaleCommand);
        }
        ResolveLockResponse { region_error: found.region_error, error: found.error }
    }
}
