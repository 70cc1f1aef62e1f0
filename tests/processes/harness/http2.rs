//! An HTTP/2 connection on which a test decides what is sent and what is read.

use bytes::Bytes;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::codegen::http::Request;

pub(crate) struct Http2 {
    /// The address that calls name. A store relays the batches that name another than its own.
    pub(crate) authority: String,
    requests: SendRequest<Bytes>,
    task: JoinHandle<Result<(), h2::Error>>,
}

pub(crate) struct OpenCall {
    pub(crate) body: SendStream<Bytes>,
    response: ResponseFuture,
}

/// The prefix of a gRPC message.
pub(crate) fn prefix(is_compressed: bool, length: usize) -> Vec<u8> {
    [&[is_compressed.into()], &(length as u32).to_be_bytes()[..]].concat()
}

pub(crate) fn framed(message: &[u8]) -> Bytes {
    [&prefix(false, message.len()), message].concat().into()
}

impl Http2 {
    /// Connects from 127.0.0.`host`. With a `window` of 0 the server can send no message.
    pub(crate) async fn connect(address: &str, host: u8, window: u32) -> Http2 {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, host], 0).into()).expect("a loopback address");
        let stream =
            socket.connect(address.parse().expect("an address")).await.expect("it listens");
        stream.set_nodelay(true).expect("a socket");
        let mut builder = h2::client::Builder::new();
        let handshake = builder.initial_window_size(window).handshake(stream);
        let (requests, connection) = handshake.await.expect("HTTP/2");
        Http2 { authority: address.to_owned(), requests, task: tokio::spawn(connection) }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.task.is_finished()
    }

    /// Begins a call, and queues `data`.
    pub(crate) async fn open(&self, path: &str, data: Bytes, ends: bool) -> OpenCall {
        let request = Request::post(format!("http://{}{path}", self.authority))
            .header("content-type", "application/grpc")
            .header("grpc-encoding", if data.first() == Some(&1) { "gzip" } else { "identity" });
        let mut requests = self.requests.clone().ready().await.expect("an open connection");
        let call = requests.send_request(request.body(()).expect("a request"), false);
        let (response, mut body) = call.expect("an open connection");
        if !data.is_empty() {
            // Sending fails if the call is refused already.
            let _ = body.send_data(data, ends);
        }
        OpenCall { body, response }
    }

    pub(crate) async fn call(&self, path: &str, data: Bytes) -> Status {
        self.open(path, data, true).await.status().await
    }
}

impl Drop for Http2 {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl OpenCall {
    /// Reads the response to its end.
    pub(crate) async fn status(self) -> Status {
        let read = async {
            let (head, mut body) = self.response.await?.into_parts();
            if let Some(status) = Status::from_header_map(&head.headers) {
                return Ok(status);
            }
            while let Some(data) = body.data().await {
                body.flow_control().release_capacity(data?.len())?;
            }
            let trailers = body.trailers().await?.unwrap_or_default();
            Ok(Status::from_header_map(&trailers).expect("a status"))
        };
        let status = tokio::time::timeout(super::DEADLINE, read).await.expect("an answer");
        status.unwrap_or_else(|error: h2::Error| Status::unknown(error.to_string()))
    }
}
