//! Deletes ranges of transactional keys without a transaction: `KvDeleteRange` in one region,
//! `UnsafeDestroyRange` in all.
//!
//! TiKV destroys a range in each store's files, outside of Raft. Here replicas must stay identical,
//! so the deletion goes through the log of every region that overlaps the range, and any store can
//! do it for the whole cluster. Clients send the request to all stores: a region without data in
//! the range gets no log entry.
//!
//! A deletion leaves no versions, so it is recorded at the scheduler as a break in history. The
//! break is opened before the deletion, and closed after it.

use bytes::Bytes;
use engine::KeyRange;
use proto::boundary::View;
use proto::codec;
use proto::flotillapb::HistoryRequest;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::OpenBreak;
use proto::kvrpcpb::{
    DeleteRangeRequest, DeleteRangeResponse, UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
};
use raftstore::{RegionError, RequestHeader};
use tokio::sync::oneshot;
use tonic::{Response, Status};
use txn::command::{Command, DeleteRange};
use txn::executor::{CommandResult, Unavailable};

use super::context::parse_txn_context;
use super::handlers::{ClusterOperations, KvHandlers};
use super::origin::ClientKind;
use super::sink::{KvResponse, ResponseSink, unary};
use super::txn::Target;
use crate::limits::{InvalidRequest, check_bounds};

/// The break of a deletion whose end is unknown closes by itself after this time.
const BREAK_TTL_SECONDS: u64 = 20;

impl KvHandlers {
    /// `KvDeleteRange`: deletes all versions and locks in the part of the range that the region
    /// holds.
    pub(crate) fn delete_range(
        &self,
        request: DeleteRangeRequest,
        sink: ResponseSink<DeleteRangeResponse>,
    ) {
        let history_break = break_of(&request);
        let parsed = self.check_cluster(request.context.as_ref()).and_then(|()| parse(request));
        let (header, range) = match parsed {
            Ok(parsed) => parsed,
            Err(invalid) => return sink.send(self.reject(invalid)),
        };
        let handlers = self.clone();
        let client = sink.client();
        let Some((cluster, history_break)) = self.cluster.clone().zip(history_break) else {
            // A standalone store has no scheduler to tell, and an empty range causes no break.
            return self.submit_deletion(header, range, move |result| {
                sink.send(handlers.deletion_response(result, client));
            });
        };
        // The task continues if the caller stops waiting.
        tokio::spawn(async move {
            let deletion = handlers.delete_within_break(&*cluster, history_break, header, range);
            let no_scheduler = CommandResult::Unavailable(Unavailable::NoTimestamp);
            let result = deletion.await.unwrap_or(no_scheduler);
            sink.send(handlers.deletion_response(result, client));
        });
    }

    /// Returns `None` if the scheduler cannot be told, or the store stops.
    async fn delete_within_break(
        &self,
        cluster: &dyn ClusterOperations,
        history_break: OpenBreak,
        header: RequestHeader,
        range: KeyRange,
    ) -> Option<CommandResult<RegionError>> {
        let open = HistoryRequest { open: Some(history_break.clone()), ..Default::default() };
        cluster.report_break(open).await.ok()?;
        let (sender, result) = oneshot::channel();
        self.submit_deletion(header, range, |result| drop(sender.send(result)));
        let result = result.await.ok()?;
        // The next leader may still apply a write that has failed here, so its break stays open.
        if !matches!(result, CommandResult::WriteFailed(_)) {
            let close = HistoryRequest { close: Some(history_break), ..Default::default() };
            cluster.report_break(close).await.ok()?;
        }
        Some(result)
    }

    fn submit_deletion(
        &self,
        header: RequestHeader,
        range: KeyRange,
        on_result: impl FnOnce(CommandResult<RegionError>) + Send + 'static,
    ) {
        let command = Command::DeleteRange(DeleteRange { range });
        self.txn_runner.submit(Target::internal(header), command, 0, Box::new(on_result));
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
            let deletion = DeleteRangeRequest { start_key, end_key, ..Default::default() };
            let call = tonic::Request::new(deletion);
            let response = unary(call, self.counters.clone(), |request, sink| {
                self.delete_range(request, sink)
            })
            .await?;
            let DeleteRangeResponse { region_error, error } = response.into_inner();
            return Ok(Response::new(UnsafeDestroyRangeResponse { region_error, error }));
        };
        match cluster.destroy(start_key, end_key).await {
            Ok(()) => Ok(Response::new(UnsafeDestroyRangeResponse::default())),
            Err(reason) => Err(Status::unavailable(format!("a part may be left: {reason}"))),
        }
    }
}

/// The break that a deletion causes; `None` if its range is empty.
fn break_of(request: &DeleteRangeRequest) -> Option<OpenBreak> {
    let DeleteRangeRequest { start_key, end_key, .. } = request;
    let id = getrandom::u64().expect("the operating system provides randomness");
    if !end_key.is_empty() && start_key >= end_key {
        return None;
    }
    Some(OpenBreak {
        name: format!("destroy/{id:016x}"),
        cause: Cause::DestroyedRange.into(),
        start_key: start_key.clone(),
        end_key: end_key.clone(),
        ttl_seconds: BREAK_TTL_SECONDS,
        gateway_prefixes: Vec::new(),
    })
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
