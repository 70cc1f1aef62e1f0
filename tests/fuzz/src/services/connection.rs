//! gRPC calls with encoded messages, over TCP or directly to the services.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures::TryStreamExt;
use prost::Message;
use tonic::Status;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::service::Routes;
use tonic::transport::Channel;

/// After this time a call counts as unanswered.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) enum Connection {
    InProcess(Routes, admission::Caller),
    Wire(Channel),
}

impl Connection {
    pub(super) fn to(address: SocketAddr) -> Connection {
        let endpoint = Channel::from_shared(format!("http://{address}")).expect("a URL");
        Connection::Wire(endpoint.connect_lazy())
    }

    /// Sends the messages as one stream, and returns all responses.
    pub(super) async fn call(
        self,
        path: &'static str,
        messages: Vec<Vec<u8>>,
    ) -> Result<Vec<Bytes>, Status> {
        let mut request = tonic::Request::new(futures::stream::iter(messages));
        let path = PathAndQuery::from_static(path);
        let response = match self {
            Connection::InProcess(routes, caller) => {
                request.extensions_mut().insert(caller);
                let mut grpc = Grpc::new(admission::Limit(routes, &admission::CLUSTER_SCHEMA))
                    .max_decoding_message_size(usize::MAX);
                grpc.streaming(request, path, Encoded).await
            }
            Connection::Wire(channel) => {
                let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
                grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
                grpc.streaming(request, path, Encoded).await
            }
        };
        response?.into_inner().try_collect().await
    }

    /// Repeats a valid request until `accept` returns a value for the response.
    pub(super) async fn until<R: Message + Default, T>(
        &self,
        path: &'static str,
        request: impl Message,
        accept: impl Fn(R) -> Option<T>,
    ) -> T {
        let mut last = Ok(Vec::new());
        let attempts = async {
            loop {
                last = self.clone().call(path, vec![request.encode_to_vec()]).await;
                let response = last.iter().flatten().next().cloned();
                if let Some(value) = response.and_then(|bytes| accept(R::decode(bytes).ok()?)) {
                    return value;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let value = tokio::time::timeout(TIMEOUT, attempts).await;
        value.unwrap_or_else(|_| panic!("{path} does not serve: {last:?}"))
    }
}

/// Passes messages on as bytes.
struct Encoded;

impl Codec for Encoded {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Encoded;
    type Decoder = Encoded;

    fn encoder(&mut self) -> Encoded {
        Encoded
    }

    fn decoder(&mut self) -> Encoded {
        Encoded
    }
}

impl Encoder for Encoded {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
