//! Answers the connections that no server gets: refused ones, and probes during a start.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io::Cursor;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use security::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{Request, Response, StatusCode};

use super::Socket;
use super::kind::PREFACE;
use crate::refusals::{HEADER_BYTES_MAX, is_grpc, plain_response};

/// The time that a caller of HTTP/1 has to send its request and read the response.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a caller without rights may take to begin its first call.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a caller may take to read the last bytes.
const LINGER: Duration = Duration::from_millis(100);
/// The calls that a refused connection of HTTP/2 can have open.
const REFUSED_CALLS_MAX: u32 = 16;

type Respond<'a> = &'a (dyn Fn(&Parts) -> Response<Body> + Sync);

/// Refuses a caller for lack of rights. The connection stays until the first call, because gRPC's C
/// library would otherwise connect again and again, and never show the reason.
pub(super) async fn forbid(socket: Socket, unread: Bytes, reason: &str) {
    refuse(socket, unread, StatusCode::FORBIDDEN, reason, FIRST_CALL_TIMEOUT).await;
}

/// Refuses a connection at once, so that its client sends its calls to another server.
pub(super) async fn turn_away(socket: Socket, unread: Bytes, status: StatusCode, reason: &str) {
    refuse(socket, unread, status, reason, Duration::ZERO).await;
}

async fn refuse(socket: Socket, unread: Bytes, status: StatusCode, reason: &str, wait: Duration) {
    let respond = |request: &Parts| match is_grpc(&request.headers) {
        true => security::connection_refusal(reason).into_http(),
        false => plain_response(status, reason),
    };
    match unread.starts_with(PREFACE) {
        true => answer_first_calls(socket, unread, &respond, wait).await,
        false => answer_request(socket, unread, &respond).await,
    }
}

/// Answers one request of HTTP/1, whose first bytes are `unread`, and closes the connection.
pub(super) async fn answer_request(socket: Socket, unread: Bytes, respond: Respond<'_>) {
    let mut stream = rewind(socket, unread);
    let service = service_fn(|request| call(respond, request));
    let serving = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(HEADER_BYTES_MAX as usize)
        .serve_connection(TokioIo::new(&mut stream), service);
    // The connection is closed whether or not the caller has got its response.
    let _ = timeout(PAGE_TIMEOUT, serving).await;
    close(stream).await;
}

/// Waits for a call of HTTP/2, answers all that are under way, and closes the connection.
async fn answer_first_calls(socket: Socket, unread: Bytes, respond: Respond<'_>, wait: Duration) {
    let mut stream = rewind(socket, unread);
    let called = Notify::new();
    let service = service_fn(|request| {
        called.notify_one();
        call(respond, request)
    });
    let serving = async {
        let connection = http2::Builder::new(TokioExecutor::new())
            .max_concurrent_streams(REFUSED_CALLS_MAX)
            .max_header_list_size(HEADER_BYTES_MAX)
            .serve_connection(TokioIo::new(&mut stream), service);
        let mut connection = pin!(connection);
        tokio::select! {
            ended = &mut connection => return ended,
            _ = timeout(wait, called.notified()) => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };
    // The connection is closed whether or not the caller has got its responses.
    let _ = timeout(wait + LINGER, serving).await;
    close(stream).await;
}

fn call(
    respond: Respond<'_>,
    request: Request<Incoming>,
) -> Ready<Result<Response<Body>, Infallible>> {
    ready(Ok(respond(&request.into_parts().0)))
}

/// Returns a stream that yields `unread` first.
fn rewind(socket: Socket, unread: Bytes) -> impl Stream {
    let (reader, writer) = tokio::io::split(socket.into_stream());
    tokio::io::join(Cursor::new(unread).chain(reader), writer)
}

/// Closing a socket with unread bytes resets the connection, and the caller may lose the reply.
pub(super) async fn close(mut stream: impl Stream) {
    let closing = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    let _ = timeout(LINGER, closing).await;
}
