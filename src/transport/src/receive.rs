//! The receiving half of the transport: the gRPC service to which other stores send.
//!
//! The cluster and store id of each batch are checked, then the batch is passed on. There is no
//! queue here: if the handler is slow, the stream is not read, flow control stops the sender, and
//! the sender's bounded mailbox drops messages.
//!
//! Tests: `tests/loopback`.

use std::sync::Arc;

use proto::flotillapb::transport_server::{Transport, TransportServer};
use proto::flotillapb::{Incarnations, RaftBatch, RaftDone, SnapshotChunk, SnapshotDone};
use proto::limits::GRPC_REQUEST_BYTES_MAX;
use proto::raft_serverpb::RaftMessage;
use raftstore::StoreMsg;
use raftstore::snapshot::{ReceiveLimits, ReceivedSnapshot, SnapshotFiles};
use raftstore::worker::{Router, SendError};
use tonic::{Request, Response, Status, Streaming};

use crate::link::BATCH_BYTES_MAX;
use crate::shared::Counters;
use crate::{Identity, IncarnationCheck, RateLimiter, Slots};

/// Handles received messages and snapshots.
pub trait MessageHandler: Send + Sync + 'static {
    /// Handles the messages of one batch, in order. Must not block for long. Returns `false` if the
    /// store is shutting down, which ends the stream.
    fn on_messages(&self, messages: Vec<RaftMessage>) -> bool;

    /// Handles a verified and durable snapshot with its Raft message. Returns `false` if the store
    /// is shutting down.
    fn on_snapshot(&self, message: RaftMessage, file: ReceivedSnapshot) -> bool;
}

/// Passes everything to the store loop. If its queue is full, Raft messages are dropped.
impl MessageHandler for Router {
    fn on_messages(&self, messages: Vec<RaftMessage>) -> bool {
        self.send_raft(messages) != Err(SendError::Stopped)
    }

    fn on_snapshot(&self, message: RaftMessage, file: ReceivedSnapshot) -> bool {
        self.send(StoreMsg::SnapshotReceived { message, file }).is_ok()
    }
}

/// How snapshots are received.
#[derive(Clone)]
pub struct SnapshotReceiveOptions {
    /// Where received snapshots are stored.
    pub files: Arc<dyn SnapshotFiles>,
    /// Limits for each snapshot.
    pub limits: ReceiveLimits,
    /// Limits how many snapshots are received at the same time.
    pub slots: Slots,
    /// Limits the rate of all received snapshots together.
    pub rate_limiter: RateLimiter,
}

/// The service `flotilla.Transport`.
#[derive(Clone)]
pub struct Receiver {
    identity: Identity,
    incarnations: Option<Arc<dyn IncarnationCheck>>,
    pub(crate) handler: Arc<dyn MessageHandler>,
    pub(crate) snapshots: SnapshotReceiveOptions,
    pub(crate) counters: Arc<Counters>,
    pub(crate) log: slog::Logger,
}

impl Receiver {
    /// Creates a receiver for the store `identity`.
    pub fn new(
        identity: Identity,
        handler: Arc<dyn MessageHandler>,
        snapshots: SnapshotReceiveOptions,
        counters: Arc<Counters>,
        log: slog::Logger,
    ) -> Receiver {
        Receiver { identity, incarnations: None, handler, snapshots, counters, log }
    }

    /// Refuses the Raft streams of stores that `check` does not admit.
    pub fn with_incarnation_check(self, check: Arc<dyn IncarnationCheck>) -> Receiver {
        Receiver { incarnations: Some(check), ..self }
    }

    /// Creates the gRPC service, with its message size limit.
    pub fn into_service(self) -> TransportServer<Receiver> {
        TransportServer::new(self).max_decoding_message_size(GRPC_REQUEST_BYTES_MAX)
    }

    pub(crate) fn admit(&self, cluster_id: u64, from: u64, to: u64) -> Result<(), Status> {
        let refusal = self.identity.refusal_of_messages(cluster_id, from, to);
        refusal.map_or(Ok(()), |refusal| self.refuse(refusal))
    }

    async fn check_incarnations(&self, from: u64, theirs: Incarnations) -> Result<(), Status> {
        let Some(check) = self.incarnations.clone() else { return Ok(()) };
        match tokio::task::spawn_blocking(move || check.refusal(from.into(), &theirs)).await {
            Ok(None) => Ok(()),
            Ok(Some(refusal)) => self.refuse(refusal),
            Err(_) => Err(Status::unavailable("the store is shutting down")),
        }
    }

    fn refuse(&self, refusal: String) -> Result<(), Status> {
        self.counters.streams_refused.increment();
        slog::warn!(self.log, "stream of another store refused"; "reason" => &refusal);
        Err(Status::failed_precondition(refusal))
    }
}

/// Copies the entries and keys of a message out of the buffer in which its batch has arrived.
///
/// A decoded field shares that buffer, and keeps all of it in memory, while the store counts only
/// the size of the field. The keys of a split would keep it as long as their regions exist. An
/// entry that fills a batch by itself needs no copy.
fn detach_from_buffer(message: &mut RaftMessage) {
    let entries = message.message.iter_mut().flat_map(|inner| &mut inner.entries);
    let of_entries = entries.flat_map(|entry| [&mut entry.data, &mut entry.context]);
    let commands = message.briefs.iter_mut().flat_map(|brief| &mut brief.commands);
    let keys = [&mut message.start_key, &mut message.end_key];
    for field in of_entries.chain(commands).chain(keys) {
        if (1..BATCH_BYTES_MAX).contains(&field.len()) {
            *field = field.to_vec().into();
        }
    }
}

#[tonic::async_trait]
impl Transport for Receiver {
    async fn raft(
        &self,
        request: Request<Streaming<RaftBatch>>,
    ) -> Result<Response<RaftDone>, Status> {
        let foreign_calls = request.extensions().get::<admission::ForeignCalls>().cloned();
        let mut batches = request.into_inner();
        while let Some(batch) = batches.message().await? {
            let RaftBatch { cluster_id, from_store_id, to_store_id, mut messages, incarnations } =
                batch;
            if let Some(foreign_calls) = &foreign_calls {
                foreign_calls.note_messages(cluster_id, self.identity.cluster_id);
            }
            self.admit(cluster_id, from_store_id, to_store_id)?;
            if let Some(theirs) = incarnations {
                self.check_incarnations(from_store_id, theirs).await?;
            }
            self.counters.messages_received.add(messages.len() as u64);
            // What they report about their sender, such as a full disk, would never be revoked.
            messages.retain(|m| m.from_peer.is_none_or(|from| from.store_id != to_store_id));
            messages.iter_mut().for_each(detach_from_buffer);
            if !self.handler.on_messages(messages) {
                return Err(Status::unavailable("the store is shutting down"));
            }
        }
        Ok(Response::new(RaftDone {}))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotDone>, Status> {
        self.receive_snapshot(request.into_inner()).await
    }
}
