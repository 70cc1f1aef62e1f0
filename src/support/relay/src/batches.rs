//! Relays a `BatchCommands` stream whose commands are for several stores.
//!
//! The commands of one message for one store are a *part*. Each part is a call of its own, which
//! ends when the store has answered them all, so no state outlives it. A stream has no status for a
//! single command: if the outcome of one is unknown, the whole stream fails. Behind a forwarded
//! port, client-go has one stream for all stores, so it then repeats its other requests too.

use std::collections::BTreeMap;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use admission::{BatchMessages, Caller, Extent, LARGE_BYTES, Message, Reservation, with_memory};
use bytes::Bytes;
use futures::stream::{self, BoxStream, SelectAll, Stream, StreamExt, try_unfold};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use proto::UNANSWERED_NOT_EXECUTED_KEY;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codegen::http::{Request, Response, request};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use crate::cluster::Cluster;
use crate::envelope::{AnyCommand, Batch, frame, streaming_response};
use crate::upstream::Failure;

/// With this many parts under way, no more requests are read. A store takes twice as many calls.
const PARTS_MAX: usize = 512;
/// What a part needs besides its commands: its headers, its stream and the buffer of its decoder.
const PART_BYTES: usize = 16 << 10;
/// A larger part is sent in several messages. Otherwise the relay would hold a copy of it all, and
/// its store, which may be in the same process, a third one.
const MESSAGE_BYTES: usize = 1 << 20;
/// The relay holds a message of responses whole.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

pub(crate) fn relay(
    cluster: Arc<Cluster>,
    caller: Caller,
    head: request::Parts,
) -> Result<Response<Body>, Status> {
    let requests = BatchMessages::take_from(&head.extensions)
        .ok_or_else(|| Status::unimplemented("only a store forwards a stream to an address"))?;
    Ok(streaming_response(RelayedStream {
        origin: Arc::new(Origin { cluster, caller, head }),
        requests,
        has_more_requests: true,
        collected: Batch::default(),
        parts: SelectAll::new(),
    }))
}

/// What the parts of a stream have in common.
struct Origin {
    cluster: Arc<Cluster>,
    caller: Caller,
    head: request::Parts,
}

/// The responses of a stream. Polling them also reads the requests, so a client that does not read
/// can start no more.
struct RelayedStream {
    origin: Arc<Origin>,
    requests: BatchMessages,
    has_more_requests: bool,
    /// A very large message arrives field by field, and is collected here.
    collected: Batch,
    parts: SelectAll<BoxStream<'static, Result<Batch, Status>>>,
}

impl RelayedStream {
    fn receive(&mut self, message: Message) -> Result<(), Status> {
        let Batch { commands, ids } = message.decode()?;
        self.collected.commands.extend(commands);
        self.collected.ids.extend(ids);
        match message.extent {
            Extent::Whole => self.start_parts(message.memory),
            Extent::Field => {
                self.requests.postpone(message);
                Ok(())
            }
            Extent::LastField => {
                self.requests.postpone(message);
                self.start_parts(self.requests.take_postponed())
            }
        }
    }

    fn start_parts(&mut self, memory: Reservation) -> Result<(), Status> {
        let Batch { commands, ids } = take(&mut self.collected);
        if commands.len() != ids.len() {
            return Err(Status::invalid_argument("request_ids and requests differ in length"));
        }
        let memory = Arc::new(memory);
        let mut parts = BTreeMap::new();
        for (id, encoded) in ids.into_iter().zip(commands) {
            let command = AnyCommand::of(&encoded);
            let store = command.and_then(|command| command.request.store());
            let part =
                parts.entry(store).or_insert_with(|| Part::new(&self.origin, store, &memory));
            part.unsent.push(id, encoded);
            part.unanswered.insert(id, command);
            if parts.len() > PARTS_MAX {
                let reason = format!("a message names more than {PARTS_MAX} stores");
                return Err(Status::invalid_argument(reason));
            }
        }
        self.parts.extend(parts.into_values().map(Part::into_responses));
        Ok(())
    }

    /// A small message is counted by the body around this stream.
    fn counted(&self, data: Bytes) -> Bytes {
        if data.len() < LARGE_BYTES {
            return data;
        }
        let mut memory = self.origin.caller.reservation();
        memory.resize(data.len());
        with_memory(data, memory)
    }
}

impl Stream for RelayedStream {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while self.has_more_requests && self.parts.len() < PARTS_MAX {
            match self.requests.messages.poll_next_unpin(context)? {
                Poll::Ready(Some(message)) => self.receive(message)?,
                Poll::Ready(None) => self.has_more_requests = false,
                Poll::Pending => break,
            }
        }
        let was_full = self.parts.len() >= PARTS_MAX;
        match self.parts.poll_next_unpin(context)? {
            Poll::Ready(Some(responses)) => Poll::Ready(Some(Ok(self.counted(frame(&responses))))),
            Poll::Ready(None) if !self.has_more_requests => Poll::Ready(None),
            Poll::Ready(None) | Poll::Pending => {
                if was_full && self.parts.len() < PARTS_MAX {
                    context.waker().wake_by_ref();
                }
                Poll::Pending
            }
        }
    }
}

struct Part {
    origin: Arc<Origin>,
    store: Option<u64>,
    unsent: Batch,
    unanswered: BTreeMap<u64, Option<AnyCommand>>,
    /// It is set while the call is open.
    responses: Option<Streaming<Batch>>,
    _message_memory: Arc<Reservation>,
    _own_memory: Reservation,
}

impl Part {
    fn new(origin: &Arc<Origin>, store: Option<u64>, memory: &Arc<Reservation>) -> Box<Part> {
        let mut own_memory = memory.another();
        own_memory.resize(PART_BYTES);
        Box::new(Part {
            origin: origin.clone(),
            store,
            unsent: Batch::default(),
            unanswered: BTreeMap::new(),
            responses: None,
            _message_memory: memory.clone(),
            _own_memory: own_memory,
        })
    }

    fn into_responses(self: Box<Part>) -> BoxStream<'static, Result<Batch, Status>> {
        let responses = try_unfold(self, |mut part| async move {
            let responses = match part.next_responses().await {
                Ok(responses) => responses,
                Err(Failure::NotSent(reason)) => Some(part.refuse_unanswered(&reason)?),
                Err(undetermined) => return Err(undetermined.into()),
            };
            Ok(responses.map(|responses| (responses, part)))
        });
        responses.boxed()
    }

    async fn next_responses(&mut self) -> Result<Option<Batch>, Failure> {
        if !self.unsent.ids.is_empty() {
            self.responses = Some(self.send().await?);
        }
        let Some(responses) = &mut self.responses else { return Ok(None) };
        let end = match responses.message().await {
            Ok(Some(batch)) => {
                for id in &batch.ids {
                    self.unanswered.remove(id);
                }
                return Ok(Some(batch));
            }
            Ok(None) => Status::unavailable("the store has ended the call"),
            Err(status) => status,
        };
        self.responses = None;
        if self.unanswered.is_empty() { Ok(None) } else { Err(failure(&end)) }
    }

    async fn send(&mut self) -> Result<Streaming<Batch>, Failure> {
        let Origin { cluster, caller, head } = &*self.origin;
        let body = request_body(take(&mut self.unsent));
        let request = Request::from_parts(head.clone(), body);
        let (head, body) = cluster.send_to_store(self.store, caller, request).await?.into_parts();
        // A store that refuses the call itself has read none of its commands.
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Err(Failure::NotSent(status.message().to_owned()));
        }
        let decoder = ProstCodec::<Batch, Batch>::default().decoder();
        Ok(Streaming::new_response(decoder, body, head.status, None, Some(RESPONSE_BYTES_MAX)))
    }

    fn refuse_unanswered(&mut self, reason: &str) -> Result<Batch, Status> {
        let mut refusals = Batch::default();
        for (id, command) in take(&mut self.unanswered) {
            let refusal = command.and_then(|command| command.not_executed(reason));
            refusals.push(id, refusal.ok_or_else(|| Status::unavailable(reason))?);
        }
        Ok(refusals)
    }
}

fn request_body(part: Batch) -> Body {
    // A body of known length ends with its last data frame, which saves a frame.
    if part.commands.iter().map(Bytes::len).sum::<usize>() <= MESSAGE_BYTES {
        return Body::new(Full::new(frame(&part)));
    }
    let messages = part.into_messages(MESSAGE_BYTES);
    let frames = messages.map(|message| Ok::<_, Status>(Frame::data(frame(&message))));
    Body::new(StreamBody::new(stream::iter(frames)))
}

/// What the end of a call means for its unanswered commands.
fn failure(end: &Status) -> Failure {
    match end.metadata().contains_key(UNANSWERED_NOT_EXECUTED_KEY) {
        true => Failure::NotSent(end.message().to_owned()),
        false => Failure::Undetermined(end.message().to_owned()),
    }
}
