//! Forwards requests that only the leader can answer. Without a leader a request waits for one,
//! rather than fail at once: clients retry without a pause and give up after ten attempts.
//!
//! Requests are forwarded as they came, below gRPC: any method, HTTP/1.1 requests too. A unary call
//! is repeated until the leader answers or the time is up; every request is safe to repeat (ids may
//! be skipped). A stream is forwarded once, and ends with an error as soon as another member leads.
//!
//! A forwarded request is marked and not forwarded again: a member that does not lead refuses it at
//! once, and the first member looks up the leader again.
//!
//! The connections to the leader are those of the relay ([`Upstream`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use admission::{Caller, Forwarding, declaration, is_grpc};
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::{StatusCode, request};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::Frame;
use proto::ids::StoreId;
use relay::Upstream;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use crate::server::driver::{Driver, Role};
use crate::server::error_map::{NOT_LEADER, not_leader};

/// How long a request waits for a leader that answers.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before a failed leader is tried again, unless another one becomes known.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Largest body of a forwarded unary call, in bytes.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Marks a forwarded request. The value is the scheme that its client uses.
const FORWARDED: HeaderName = HeaderName::from_static("flotilla-forwarded");

/// Headers that apply to a single connection and are not forwarded.
const HOP_BY_HOP: [HeaderName; 6] = [
    header::CONNECTION,
    header::HOST,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Forwards requests to the leader.
pub(crate) struct Forwarder {
    driver: Arc<Driver>,
}

impl Forwarder {
    pub(crate) fn new(driver: Arc<Driver>) -> Forwarder {
        Forwarder { driver }
    }

    /// Sends a request to the leader; `None` if it fails or that member does not lead.
    async fn send_to(
        &self,
        leader: StoreId,
        parts: &request::Parts,
        body: Body,
    ) -> Option<Response> {
        self.driver.metrics.forwarded.increment();
        let caller = parts.extensions.get::<Caller>()?;
        let address = self.driver.members.get(leader)?.peer_address;
        let security = &self.driver.replica.security;
        let upstream = Upstream::as_server(&address, caller, security).await.ok()?;
        let request = forwarded_request(parts, body);
        let response = upstream.send(request.map(tonic::body::Body::new)).await.ok()?;
        let response = response.map(Body::new);
        (!is_not_leader(&response)).then_some(response)
    }

    async fn unary(&self, request: Request, next: Next) -> Response {
        let (parts, body) = request.into_parts();
        let Ok(body) = axum::body::to_bytes(body, REQUEST_BYTES_MAX).await else {
            let reason =
                format!("a request is larger than {REQUEST_BYTES_MAX} bytes, or broke off");
            return refuse(&parts, Status::resource_exhausted(reason));
        };
        let forwarded = is_forwarded(&parts.headers);
        let mut role = self.driver.role();
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let now = role.borrow_and_update().clone();
            match now {
                Role::Serving(_) => {
                    let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
                    let response = next.clone().run(request).await;
                    if forwarded || !is_not_leader(&response) {
                        return response;
                    }
                }
                Role::Follower(_) if forwarded => return refuse(&parts, not_leader()),
                Role::Follower(leader) => {
                    let forwarded_call = self.send_to(leader, &parts, Body::from(body.clone()));
                    tokio::select! {
                        response = forwarded_call => if let Some(response) = response {
                            return response;
                        },
                        // Whatever the old leader answers, ask the new one.
                        _ = role.changed() => continue,
                        () = tokio::time::sleep_until(deadline) => {}
                    }
                }
                Role::Stopped(reason) => return refuse(&parts, Status::unavailable(reason)),
                Role::Loading(_) | Role::NoLeader => {
                    // Nothing can be tried before the role changes.
                    if tokio::time::timeout_at(deadline, role.changed()).await.is_ok() {
                        continue;
                    }
                }
            }
            if Instant::now() >= deadline {
                return refuse(&parts, self.no_leader());
            }
            let _ = tokio::time::timeout(RETRY_PAUSE, role.changed()).await;
        }
    }

    async fn leader_preferred(&self, request: Request, next: Next) -> Response {
        let role = self.driver.role().borrow().clone();
        let (parts, body) = request.into_parts();
        if let Role::Follower(leader) = role
            && !is_forwarded(&parts.headers)
        {
            let forwarded_call = self.send_to(leader, &parts, Body::empty());
            if let Ok(Some(response)) =
                tokio::time::timeout(LEADER_TIMEOUT / 3, forwarded_call).await
            {
                return response;
            }
        }
        next.run(Request::from_parts(parts, body)).await
    }

    async fn stream(&self, request: Request, next: Next) -> Response {
        let (parts, body) = request.into_parts();
        let forwarded = is_forwarded(&parts.headers);
        let mut role = self.driver.role();
        let settled = |role: &Role| !matches!(role, Role::Loading(_) | Role::NoLeader);
        let current = match tokio::time::timeout(LEADER_TIMEOUT, role.wait_for(settled)).await {
            Ok(Ok(current)) => current.clone(),
            _ => return refuse(&parts, self.no_leader()),
        };
        let leader = match current {
            Role::Serving(_) => return next.run(Request::from_parts(parts, body)).await,
            Role::Follower(leader) if !forwarded => leader,
            Role::Stopped(reason) => return refuse(&parts, Status::unavailable(reason)),
            _ => return refuse(&parts, not_leader()),
        };
        let opened = Role::Follower(leader);
        let forwarded_call = self.send_to(leader, &parts, body);
        tokio::select! {
            response = forwarded_call => if let Some(response) = response {
                return response.map(|body| Body::new(StreamBody::new(body, role, opened)));
            },
            _ = role.changed() => {}
        }
        // Delay the refusal: the client retries without a pause.
        let mut role = self.driver.role();
        let _ = tokio::time::timeout(LEADER_TIMEOUT / 3, role.wait_for(|now| *now != opened)).await;
        refuse(&parts, not_leader())
    }

    fn no_leader(&self) -> Status {
        Status::unavailable(self.driver.no_leader_text())
    }
}

/// Serves a request here or forwards it, depending on its declaration and this member's role.
pub(crate) async fn middleware(
    State(forwarder): State<Arc<Forwarder>>,
    request: Request,
    next: Next,
) -> Response {
    match declaration(request.uri().path()).map(|declared| declared.forwarding) {
        Some(Forwarding::LeaderPreferred) => forwarder.leader_preferred(request, next).await,
        Some(Forwarding::Leader) => forwarder.unary(request, next).await,
        Some(Forwarding::LeaderStream) => forwarder.stream(request, next).await,
        _ => next.run(request).await,
    }
}

pub(super) fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.contains_key(FORWARDED)
}

fn is_not_leader(response: &Response) -> bool {
    response.headers().contains_key(NOT_LEADER)
}

/// Whether the client of a request uses TLS. While a cluster changes to TLS, the member that
/// forwards the request may not use it although the client does, or the reverse.
pub(crate) fn client_uses_tls(parts: &request::Parts) -> bool {
    match parts.headers.get(FORWARDED).map(HeaderValue::as_bytes) {
        Some(b"https") => true,
        Some(b"http") => false,
        _ => parts.extensions.get().is_some_and(Caller::uses_tls),
    }
}

/// Copies a request for another member.
fn forwarded_request(parts: &request::Parts, body: Body) -> Request {
    let mut headers: HeaderMap = parts.headers.clone();
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
    let scheme = if client_uses_tls(parts) { "https" } else { "http" };
    headers.insert(FORWARDED, HeaderValue::from_static(scheme));
    let mut request = Request::new(body);
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = parts.uri.clone();
    *request.headers_mut() = headers;
    request
}

/// A refusal as a gRPC status or as an HTTP response, depending on the request.
fn refuse(parts: &request::Parts, status: Status) -> Response {
    if is_grpc(&parts.headers) {
        return status.into_http();
    }
    (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", status.message())).into_response()
}

/// Body of a forwarded stream; ends with an error when the role changes.
struct StreamBody {
    body: Body,
    role_changed: BoxFuture<'static, ()>,
    ended: bool,
}

impl StreamBody {
    fn new(body: Body, mut role: watch::Receiver<Role>, opened: Role) -> StreamBody {
        let role_changed = Box::pin(async move {
            // If the driver is gone, the role has ended as well.
            let _ = role.wait_for(|now| *now != opened).await;
        });
        StreamBody { body, role_changed, ended: false }
    }
}

impl HttpBody for StreamBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if self.role_changed.as_mut().poll(context).is_ready() {
            self.ended = true;
            let response: axum::http::Response<Body> = not_leader().into_http();
            return Poll::Ready(Some(Ok(Frame::trailers(response.headers().clone()))));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.ended = frame.is_none();
        Poll::Ready(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hop_by_hop_headers_are_not_forwarded() {
        let request = Request::builder()
            .uri("/pd/api/v1/regions?limit=2")
            .header("host", "a:1")
            .header("connection", "close")
            .header("te", "trailers")
            .body(Body::empty())
            .unwrap();
        let (parts, _) = request.into_parts();
        let passed = forwarded_request(&parts, Body::empty());
        assert_eq!(passed.uri(), "/pd/api/v1/regions?limit=2");
        let names: Vec<_> = passed.headers().keys().map(HeaderName::as_str).collect();
        assert_eq!(names, ["te", "flotilla-forwarded"]);
    }
}
