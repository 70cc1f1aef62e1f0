//! The connections on which calls are passed on.
//!
//! They belong to one caller, and end when it has gone. So a caller that does not read its
//! responses uses up nobody else's flow control window. They use hyper without tonic's channel,
//! which does not tell whether a failed call has been sent.
//!
//! The relay passes calls on to stores and gateways this way, and a scheduler to its leader.

use std::collections::BTreeMap;
use std::time::Duration;

use admission::{Caller, CallerId, ConnectionKind, RELAYED};
use client::shared_task::{STOPPING, SharedTask, spawn_shared};
use futures::FutureExt;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use security::Security;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::codegen::http::{HeaderValue, Request, Response, StatusCode, Uri, Version, header};
use tonic::{Code, Status};

/// How long a call waits for its connection, whose handshake goes on for later calls.
const CONNECT_WAIT: Duration = Duration::from_secs(1);
/// A connection with open calls, or one to the leading scheduler, is pinged after this silence.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The time for the answer. The caller's own pings reach only the relay, so they notice nothing.
const PING_TIMEOUT: Duration = Duration::from_secs(4);
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// A method of each kind of server that no other program has.
const OWN_METHODS: [&str; 4] = [
    "/internalpb.NodeControl/Describe",
    "/flotilla.Diagnostics/StoreStatus",
    "/flotilla.Members/Exchange",
    "/gatewaypb.Writer/TakeOver",
];

/// Why a call has no response. Each text names the target and the cause.
pub enum Failure {
    NotSent(String),
    Undetermined(String),
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        match failure {
            Failure::NotSent(reason) => Status::unavailable(reason),
            Failure::Undetermined(reason) => {
                Status::unavailable(format!("the request may have been executed: {reason}"))
            }
        }
    }
}

type Connecting = SharedTask<Result<SendRequest<Body>, String>>;

/// Whose rights and limits the target applies to the calls of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Identity {
    Caller,
    ThisServer,
}

/// The connections for one caller, by address.
#[derive(Default)]
struct Connections(Mutex<BTreeMap<String, Connecting>>);

/// An open connection to a server, for the calls of one caller.
pub struct Upstream {
    /// The address that calls name as the one which their client has used.
    pub(crate) authority: String,
    identity: Identity,
    sender: SendRequest<Body>,
}

impl Upstream {
    /// Connects on behalf of the caller, whose rights and limits the target applies.
    pub(crate) async fn to(
        address: &str,
        caller: &Caller,
        security: &Security,
    ) -> Result<Upstream, Failure> {
        Upstream::open_or_reuse(address, Identity::Caller, caller, security).await
    }

    /// Connects as this server, which has applied the caller's rights and limits itself. The target
    /// keeps the calls of servers in their own memory, and each client's apart from the others.
    pub async fn as_server(
        address: &str,
        caller: &Caller,
        security: &Security,
    ) -> Result<Upstream, Failure> {
        Upstream::open_or_reuse(address, Identity::ThisServer, caller, security).await
    }

    async fn open_or_reuse(
        address: &str,
        identity: Identity,
        caller: &Caller,
        security: &Security,
    ) -> Result<Upstream, Failure> {
        let connecting = {
            let connections: &Connections = match identity {
                Identity::Caller => caller.attachment(),
                // The target takes each of these connections for a caller, with a share of its own.
                Identity::ThisServer => caller.shared_attachment(),
            };
            let mut connections = connections.0.lock();
            connections.retain(|_, connecting| match outcome_so_far(connecting) {
                Some(connected) => connected.is_ok_and(|sender| !sender.is_closed()),
                None => true,
            });
            let entry = connections.entry(address.to_owned()).or_insert_with(|| {
                let (security, kind) = match (identity, caller.client_id()) {
                    (Identity::Caller, _) => {
                        (security.on_behalf_of(caller.principal()), ConnectionKind::Client)
                    }
                    (_, CallerId::Server(_)) => (security.clone(), ConnectionKind::Server),
                    _ => (security.clone(), ConnectionKind::Forwarded),
                };
                // The attempt goes on if this call is cancelled. Otherwise it would use up its time
                // unpolled, and fail the next call.
                spawn_shared(connect(address.to_owned(), security, kind), Err(STOPPING.to_owned()))
            });
            entry.clone()
        };
        let late = |_| Err(format!("no answer within {CONNECT_WAIT:?}"));
        match tokio::time::timeout(CONNECT_WAIT, connecting).await.unwrap_or_else(late) {
            Ok(sender) => Ok(Upstream { authority: address.to_owned(), identity, sender }),
            Err(reason) => Err(Failure::NotSent(format!("cannot reach {address}: {reason}"))),
        }
    }

    /// Sends a call as it is, and returns as soon as the head of its response has come.
    pub async fn send(mut self, request: Request<Body>) -> Result<Response<Body>, Failure> {
        let (mut parts, body) = request.into_parts();
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let uri = Uri::builder().scheme("http").authority(&*self.authority).path_and_query(path);
        parts.uri = uri.build().map_err(|error| Failure::NotSent(error.to_string()))?;
        parts.version = Version::HTTP_2;
        parts.extensions.clear();
        parts.headers.remove(header::HOST);
        parts.headers.remove(header::CONTENT_LENGTH);
        if self.identity == Identity::Caller {
            parts.headers.insert(RELAYED, HeaderValue::from_static("1"));
        }
        let mut error = match self.sender.try_send_request(Request::from_parts(parts, body)).await {
            Ok(response) => return Ok(response.map(Body::new)),
            Err(error) => error,
        };
        let unsent = error.take_message();
        let reason = format!("the call to {} has failed: {}", self.authority, error.into_error());
        Err(if unsent.is_some() { Failure::NotSent(reason) } else { Failure::Undetermined(reason) })
    }
}

/// Whether a node, store, scheduler or gateway of this project listens at an address.
pub(crate) async fn is_flotilla(address: &str, security: &Security) -> Result<bool, String> {
    let mut sender = connect(address.to_owned(), security.clone(), ConnectionKind::Server).await?;
    let probes = async {
        for path in OWN_METHODS {
            let call = Request::post(format!("http://{address}{path}"));
            let call = call.header(header::CONTENT_TYPE, "application/grpc").body(Body::empty())?;
            // A call without a message does nothing. Only a server with the method misses that.
            let status = Status::from_header_map(sender.send_request(call).await?.headers());
            if status.is_some_and(|status| status.code() == Code::Internal) {
                return Ok(true);
            }
        }
        Ok::<_, StdError>(false)
    };
    let found = tokio::time::timeout(PING_TIMEOUT, probes).await;
    found.unwrap_or_else(|late| Err(late.into())).map_err(|error| error.to_string())
}

/// An attempt may have ended after the last call has stopped waiting for it.
fn outcome_so_far(connecting: &Connecting) -> Option<Result<SendRequest<Body>, String>> {
    connecting.clone().now_or_never()
}

async fn connect(
    address: String,
    security: Security,
    kind: ConnectionKind,
) -> Result<SendRequest<Body>, String> {
    Box::pin(open(&address, &security, kind)).await.map_err(|error| error.to_string())
}

async fn open(
    address: &str,
    security: &Security,
    kind: ConnectionKind,
) -> Result<SendRequest<Body>, StdError> {
    let stream = security.open(address).await?;
    let handshake = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        // A call for the leading scheduler would time out before a ping shows a dead connection.
        .keep_alive_while_idle(kind != ConnectionKind::Client)
        .initial_stream_window_size(kind.window_bytes().unwrap_or(STREAM_WINDOW_BYTES))
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await?;
    tokio::spawn(connection);
    // The kernel accepts connections for a paused server too, and a write on one would be in doubt.
    let probe = Request::get(format!("http://{address}/livez")).body(Body::empty())?;
    let status = sender.send_request(probe).await?.status();
    if [StatusCode::FORBIDDEN, StatusCode::TOO_MANY_REQUESTS].contains(&status) {
        return Err(format!("it refuses the connection: {status}").into());
    }
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    /// Starts a gRPC server that has only the methods of one package.
    async fn server_of(package: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok((call, mut reply))) = connection.accept().await {
                let status = match call.uri().path()[1..].starts_with(package) {
                    true => Status::internal("the message is missing"),
                    false => Status::unimplemented(""),
                };
                reply.send_response(status.into_http(), true).unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn another_program_with_grpc_is_not_taken_for_a_server() {
        for (package, expected) in [("gatewaypb.", true), ("etcdserverpb.", false)] {
            let found = is_flotilla(&server_of(package).await, &Security::default()).await;
            assert_eq!(found, Ok(expected), "{package}");
        }
    }

    #[tokio::test]
    async fn an_idle_connection_to_the_leading_scheduler_ends_when_that_falls_silent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            let (_, mut probe) = connection.accept().await.unwrap().unwrap();
            probe.send_response(Response::new(()), true).unwrap();
            // This sends the response. The connection then stays open, but nobody serves it.
            let _ = timeout(PING_INTERVAL, connection.accept()).await;
            connection
        });
        let sender = open(&address, &Security::default(), ConnectionKind::Server).await.unwrap();
        let _silent = server.await.unwrap();

        let deadline = Instant::now() + 10 * PING_TIMEOUT;
        while !sender.is_closed() {
            assert!(Instant::now() < deadline, "the connection is still taken for usable");
            sleep(Duration::from_millis(50)).await;
        }
    }
}
