//! The fields that all requests for data, and all their responses, have in common. With them the
//! relay handles any call without knowing its type.

use bytes::{BufMut, Bytes};
use futures::stream::{self, Stream, StreamExt};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use prost::encoding::{decode_key, message};
use proto::{errorpb, metapb};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Response, header};

/// A message of gRPC begins with a flag for compression, and its length.
pub(crate) const PREFIX_BYTES: usize = 5;
/// The number of `Coprocessor` in a batch. Only its region error is not the first field.
const COPROCESSOR: u32 = 22;

/// Any request that has a `kvrpcpb.Context`.
#[derive(Clone, Copy, Message)]
pub(crate) struct AnyRequest {
    #[prost(message, optional, tag = "1")]
    context: Option<AnyContext>,
}

#[derive(Clone, Copy, Message)]
struct AnyContext {
    #[prost(uint64, tag = "1")]
    region_id: u64,
    #[prost(message, optional, tag = "3")]
    peer: Option<metapb::Peer>,
    #[prost(bool, tag = "12")]
    replica_read: bool,
}

/// Any response that has a region error.
#[derive(Message)]
pub(crate) struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    region_error: Option<errorpb::Error>,
}

impl AnyRequest {
    pub(crate) fn region(self) -> Option<u64> {
        Some(self.context?.region_id).filter(|id| *id != 0)
    }

    pub(crate) fn store(self) -> Option<u64> {
        Some(self.context?.peer?.store_id).filter(|id| *id != 0)
    }

    /// Whether it asks for a read from a follower. Only the leader serves that, and TiKV's client
    /// for Java keeps naming the follower when it calls the leader.
    pub(crate) fn is_replica_read(self) -> bool {
        self.context.is_some_and(|context| context.replica_read)
    }

    /// The response that makes a client try another peer. `StoreNotMatch` would make TiKV's client
    /// for Go close the connection that all its stores share.
    pub(crate) fn not_executed(self, reason: &str) -> Option<AnyResponse> {
        let error = errorpb::Error {
            message: reason.to_owned(),
            not_leader: Some(errorpb::NotLeader { region_id: self.region()?, leader: None }),
            ..errorpb::Error::default()
        };
        Some(AnyResponse { region_error: Some(error) })
    }
}

/// A message of `BatchCommands`, in either direction, whose commands stay encoded.
#[derive(Clone, Message)]
pub(crate) struct Batch {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) commands: Vec<Bytes>,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) ids: Vec<u64>,
}

impl Batch {
    pub(crate) fn push(&mut self, id: u64, command: Bytes) {
        self.ids.push(id);
        self.commands.push(command);
    }

    /// Divides the commands among messages of about `bytes`, and keeps their order.
    pub(crate) fn into_messages(self, bytes: usize) -> impl Iterator<Item = Batch> {
        let mut rest = self.ids.into_iter().zip(self.commands);
        std::iter::from_fn(move || {
            let mut message = Batch::default();
            let mut message_bytes = 0;
            while message_bytes < bytes
                && let Some((id, command)) = rest.next()
            {
                message_bytes += command.len();
                message.push(id, command);
            }
            if message.ids.is_empty() { None } else { Some(message) }
        })
    }
}

/// A command of a batch.
#[derive(Clone, Copy)]
pub(crate) struct AnyCommand {
    /// Its field number, which its response has too.
    kind: u32,
    pub(crate) request: AnyRequest,
}

impl AnyCommand {
    /// Returns `None` for a command without a context.
    pub(crate) fn of(mut encoded: &[u8]) -> Option<AnyCommand> {
        let (kind, _) = decode_key(&mut encoded).ok()?;
        Some(AnyCommand { kind, request: AnyRequest::decode_length_delimited(encoded).ok()? })
    }

    pub(crate) fn not_executed(self, reason: &str) -> Option<Bytes> {
        let response = self.request.not_executed(reason).filter(|_| self.kind != COPROCESSOR)?;
        let mut encoded = Vec::new();
        message::encode(self.kind, &response, &mut encoded);
        Some(encoded.into())
    }
}

/// Encodes a message with its prefix. The limits of requests and results keep it below 4 GiB.
pub fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut data = Vec::with_capacity(PREFIX_BYTES + length);
    data.put_u8(0);
    data.put_u32(length as u32);
    message.encode_raw(&mut data);
    data.into()
}

/// A response of gRPC with one message.
pub fn unary_response(message: &impl Message) -> Response<Body> {
    streaming_response(stream::iter([Ok(frame(message))]))
}

/// A response of gRPC that ends with its frames, or with their first error.
pub fn streaming_response(
    frames: impl Stream<Item = Result<Bytes, Status>> + Send + Unpin + 'static,
) -> Response<Body> {
    let with_trailers = stream::unfold(Some(frames), |frames| async move {
        let mut frames = frames?;
        let status = match frames.next().await {
            Some(Ok(data)) => return Some((Ok(Frame::data(data)), Some(frames))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = HeaderMap::new();
        Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
    });
    let mut response = Response::new(Body::new(StreamBody::new(with_trailers)));
    let content_type = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

#[cfg(test)]
mod tests {
    use proto::kvrpcpb::{CommitRequest, Context};
    use proto::tikvpb::batch_commands_request::{Request, request};
    use proto::tikvpb::batch_commands_response::{Response, response};

    use super::*;

    #[test]
    fn a_command_names_its_store_and_gets_a_response_of_its_own_kind() {
        let peer = Some(metapb::Peer { store_id: 3, ..Default::default() });
        let context = Some(Context { region_id: 7, peer, ..Default::default() });
        let cmd = Some(request::Cmd::Commit(CommitRequest { context, ..Default::default() }));
        let command = AnyCommand::of(&Request { cmd }.encode_to_vec()).unwrap();
        assert_eq!(command.request.store(), Some(3));

        let refusal = Response::decode(command.not_executed("it is down").unwrap()).unwrap();
        let Some(response::Cmd::Commit(refusal)) = refusal.cmd else { panic!("{refusal:?}") };
        let not_leader = refusal.region_error.unwrap().not_leader;
        assert_eq!(not_leader, Some(errorpb::NotLeader { region_id: 7, leader: None }));
    }
}
