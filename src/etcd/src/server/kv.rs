//! The service `KV`.

use std::pin::pin;
use std::time::Duration;

use futures::stream::BoxStream;
use tonic::{Request, Response, Status};

use super::memory::PooledResult;
use super::safe_point;
use super::service::Service;
use crate::api::kv_server::Kv;
use crate::api::{
    Acknowledgement, Answer, CompactRequest, DeleteRequest, DeleteResponse, Op, PutRequest,
    PutResponse, RangeChunk, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use crate::cluster::PAGE_BYTES;
use crate::core::Error;

/// The size of a chunk of a streamed range.
const CHUNK_BYTES: usize = 1 << 20;
/// A stream holds garbage collection back, so it ends if its client takes no chunk for this long.
const CHUNK_TIME_MAX: Duration = Duration::from_secs(300);
/// `etcdctl endpoint health` and other tools read this key to learn whether a member has caught up.
const HEALTH_KEY: &[u8] = b"health";
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Service {
    /// In etcd, every linearizable read waits until its member has all data. A gateway reads those
    /// of other nodes meanwhile, so only the read that asks for its health has to wait.
    fn asks_for_health(&self, request: &RangeRequest) -> bool {
        request.key == HEALTH_KEY && !request.serializable && self.config.initial_cluster.is_some()
    }

    async fn await_replicas(&self) -> Result<(), Status> {
        while (self.has_replicas)().await.is_err() {
            tokio::select! {
                () = tokio::time::sleep(HEALTH_POLL_INTERVAL) => {}
                () = self.stopped() => return Err(Status::unavailable(Error::Stopped.to_string())),
            }
        }
        Ok(())
    }

    async fn execute(
        &self,
        method: &'static str,
        request: Request<Op>,
    ) -> Result<Response<Answer>, Status> {
        let (call, op) = self.admit(method, request).await?;
        let may_write = op.may_write();
        let memory = PooledResult::new(&call.caller);
        let executing = pin!(self.gateway.execute_within(op, &call.identity, memory.clone()));
        let outcome = if may_write { self.propose(executing).await } else { executing.await };
        let mut answer = self.finish(&call, outcome)?;
        self.sign(match &mut answer {
            Answer::Range(response) => &mut response.header,
            Answer::Put(response) => &mut response.header,
            Answer::Delete(response) => &mut response.header,
            Answer::Txn(response) => &mut response.header,
        });
        Ok(memory.respond(answer))
    }
}

const OTHER_ANSWER: &str = "an operation has an answer of its own kind";

#[tonic::async_trait]
impl Kv for Service {
    type RangeStreamStream = BoxStream<'static, Result<RangeChunk, Status>>;

    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        if safe_point::is_read_by(request.get_ref()) {
            return Box::pin(self.read_safe_point()).await;
        }
        if self.asks_for_health(request.get_ref()) {
            Box::pin(self.await_replicas()).await?;
        }
        let answered = self.execute("Range", request.map(Op::Range)).await?;
        Ok(answered.map(|answer| match answer {
            Answer::Range(response) => response,
            _ => unreachable!("{OTHER_ANSWER}"),
        }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let answered = self.execute("Put", request.map(Op::Put)).await?;
        Ok(answered.map(|answer| match answer {
            Answer::Put(response) => response,
            _ => unreachable!("{OTHER_ANSWER}"),
        }))
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        let answered = self.execute("DeleteRange", request.map(Op::Delete)).await?;
        Ok(answered.map(|answer| match answer {
            Answer::Delete(response) => response,
            _ => unreachable!("{OTHER_ANSWER}"),
        }))
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let answered = self.execute("Txn", request.map(Op::Txn)).await?;
        Ok(answered.map(|answer| match answer {
            Answer::Txn(response) => response,
            _ => unreachable!("{OTHER_ANSWER}"),
        }))
    }

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let (call, range) = self.admit("RangeStream", request).await?;
        // The reader holds one page of a scan. Its chunks count when they are encoded.
        let memory = call.caller.reserve_streamed_result(PAGE_BYTES).await;
        let opened = self.gateway.stream(&range, &call.identity).await;
        let mut reader = self.finish(&call, opened)?;
        Ok(Response::new(self.stream(call, |service, _, chunks| async move {
            let _memory = memory;
            loop {
                let mut part = reader.next_chunk(CHUNK_BYTES).await?;
                let is_last = part.header.is_some();
                if is_last {
                    service.sign(&mut part.header);
                }
                let sent = chunks.send_timeout(RangeChunk { part: Some(part) }, CHUNK_TIME_MAX);
                sent.await.map_err(|_| Error::Timeout)?;
                if is_last {
                    return Ok(());
                }
            }
        })))
    }

    async fn compact(
        &self,
        request: Request<CompactRequest>,
    ) -> Result<Response<Acknowledgement>, Status> {
        let (call, CompactRequest { revision }) = self.admit("Compact", request).await?;
        let compacting = pin!(self.gateway.compact(revision, &call.identity));
        let compacted = self.propose(compacting).await;
        Ok(Response::new(Acknowledgement { header: self.header(self.finish(&call, compacted)?) }))
    }
}
