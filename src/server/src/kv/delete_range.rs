//! Deletes ranges of transactional keys without a transaction: `KvDeleteRange` in one region,
//! `UnsafeDestroyRange` in all.
//!
//! TiKV destroys a range in each store's files, outside of Raft. Here replicas must stay identical,
//! so the deletion goes through the log of every region that overlaps the range, and any store can
//! do it for the whole cluster. Clients send the request to all stores: a region without data in
//! the range gets no log entry.
//!
//! A deletion leaves no versions, so continuous backups learn of it from the scheduler. The report
//! before it keeps them from relying on versions that may be gone. The report after it ends a
//! backup that has begun in between.

use bytes::Bytes;
use engine::KeyRange;
use proto::boundary::View;
use proto::codec;
use proto::kvrpcpb::{
    DeleteRangeRequest, DeleteRangeResponse, UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
};
use raftstore::{RegionError, RequestHeader};
use tokio::sync::oneshot;
use tonic::{Response, Status};
use txn::command::{Command, DeleteRange};
use txn::executor::{CommandResult, Unavailable};

use super::context::parse_txn_context;
use super::handlers::KvHandlers;
use super::origin::ClientKind;
use super::sink::{KvResponse, ResponseSink, unary};
use crate::limits::{InvalidRequest, check_bounds};

impl KvHandlers {
    /// `KvDeleteRange`: deletes all versions and locks in the part of the range that the region
    /// holds.
    pub(crate) fn delete_range(
        &self,
        request: DeleteRangeRequest,
        sink: impl ResponseSink<DeleteRangeResponse>,
    ) {
        let (start, end) = (request.start_key.clone(), request.end_key.clone());
        let parsed = self.check_cluster(request.context.as_ref()).and_then(|()| parse(request));
        let (header, range) = match parsed {
            Ok(parsed) => parsed,
            Err(invalid) => return sink.send(self.reject(invalid)),
        };
        let (handlers, client) = (self.clone(), sink.client());
        let Some(cluster) = self.cluster.clone() else {
            return self.submit_deletion(header, range, move |result| {
                sink.send(handlers.deletion_response(result, client));
            });
        };
        // The task continues if the caller stops waiting.
        tokio::spawn(async move {
            let report = async || cluster.report_history_break(start.clone(), end.clone()).await;
            let deletion = async {
                report().await.ok()?;
                let (sender, result) = oneshot::channel();
                handlers.submit_deletion(header, range, |result| drop(sender.send(result)));
                let result = result.await.ok()?;
                report().await.ok().map(|()| result)
            };
            let no_scheduler = CommandResult::Unavailable(Unavailable::NoTimestamp);
            let result = deletion.await.unwrap_or(no_scheduler);
            sink.send(handlers.deletion_response(result, client));
        });
    }

    fn submit_deletion(
        &self,
        header: RequestHeader,
        range: KeyRange,
        on_result: impl FnOnce(CommandResult<RegionError>) + Send + 'static,
    ) {
        let command = Command::DeleteRange(DeleteRange { range });
        self.txn_runner.submit((header, None), command, 0, Box::new(on_result));
    }

    fn deletion_response(
        &self,
        result: CommandResult<RegionError>,
        client: ClientKind,
    ) -> DeleteRangeResponse {
        match result {
            CommandResult::Reply(_) => DeleteRangeResponse::default(),
            CommandResult::Corrupt(error) => {
                self.counters.report_corruption(&error);
                DeleteRangeResponse { error: format!("{error:?}"), ..Default::default() }
            }
            CommandResult::StoreError(error) | CommandResult::WriteFailed(error) => {
                self.region_error(error.in_view(View::Rounded))
            }
            CommandResult::Unavailable(why) => self.unavailable(why, client),
        }
    }

    /// `UnsafeDestroyRange`. Failures are reported as a status, because clients retry transport
    /// errors but take region errors as final.
    pub(crate) async fn destroy_range(
        &self,
        request: UnsafeDestroyRangeRequest,
    ) -> Result<Response<UnsafeDestroyRangeResponse>, Status> {
        let UnsafeDestroyRangeRequest { context, start_key, end_key } = request;
        let checked = self.check_cluster(context.as_ref());
        if let Err(invalid) = checked.and_then(|()| check_bounds(&start_key, &end_key)) {
            // The call names no region, so its callers expect no region error.
            self.counters.requests_refused.increment();
            return Ok(Response::new(KvResponse::from_invalid_request(invalid)));
        }
        let Some(cluster) = &self.cluster else {
            // The only region of a standalone store holds all keys.
            let all = DeleteRangeRequest { start_key, end_key, ..DeleteRangeRequest::default() };
            let all = tonic::Request::new(all);
            let response = unary(all, |all, sink| self.delete_range(all, sink)).await?.into_inner();
            let DeleteRangeResponse { region_error, error } = response;
            return Ok(Response::new(UnsafeDestroyRangeResponse { region_error, error }));
        };
        match cluster.destroy(start_key, end_key).await {
            Ok(()) => Ok(Response::new(UnsafeDestroyRangeResponse::default())),
            Err(reason) => Err(Status::unavailable(format!("a part may be left: {reason}"))),
        }
    }
}

fn parse(request: DeleteRangeRequest) -> Result<(RequestHeader, KeyRange), InvalidRequest> {
    let DeleteRangeRequest { context, start_key, end_key, notify_only } = request;
    if notify_only {
        return Err(InvalidRequest::Unsupported { what: "notify_only" });
    }
    check_bounds(&start_key, &end_key)?;
    let bound = |key: &Bytes| (!key.is_empty()).then(|| codec::encode(key));
    let range = KeyRange { lower: bound(&start_key).unwrap_or_default(), upper: bound(&end_key) };
    Ok((parse_txn_context(context)?, range))
}
