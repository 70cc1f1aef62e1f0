//! Applies the limits of its caller to each call.

use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codegen::http::header::ORIGIN;
use tonic::codegen::http::{self, Request, Response, StatusCode};
use tonic::codegen::{BoxFuture, Service};
use tonic::{Code, Status};

use super::Call;
use super::deadline::Deadline;
use super::link_body::LinkBody;
use super::messages::limit_body;
use super::response::ResponseBody;
use super::schema::{Framing, Method, Schema};
use crate::account::Account;
use crate::call_table::is_for_servers;
use crate::connection::caller::Caller;
use crate::connection::kind::ConnectionKind;
use crate::refusals::{Exceeded, is_grpc};

/// The metadata key by which a client names the store to which its call is to be passed on.
pub const FORWARD_KEY: &str = "tikv-forwarded-host";

impl Caller {
    /// Servers of earlier versions do not mark their connections, so the path counts too.
    fn account(&self, path: &str) -> &Arc<Account> {
        let of_server = self.0.server_account.as_ref().filter(|_| is_for_servers(path));
        of_server.unwrap_or(&self.0.traffic.account)
    }
}

pub fn is_unimplemented(response: &Response<Body>) -> bool {
    let code = response.headers().get("grpc-status");
    code.is_some_and(|code| Code::from_bytes(code.as_bytes()) == Code::Unimplemented)
}

/// Explains the response to a path that nothing serves. gRPC's own has no text, and the HTTP status
/// 200, which other callers take for success.
fn explain_unimplemented(response: Response<Body>, call: &Call, is_grpc: bool) -> Response<Body> {
    if !is_grpc {
        return not_found();
    }
    if response.headers().contains_key("grpc-message") {
        return response;
    }
    // PD's client for Go takes the words "is not served" for a change of the leader.
    Status::unimplemented(format!("this server does not implement {}", call.shown_path()))
        .into_http()
}

fn not_found() -> Response<Body> {
    let mut response = Response::new(Body::new("this server has no such page\n".to_owned()));
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

/// HAProxy checks a server with `OPTIONS` by default, and etcd answers that on every path. A
/// browser names its page in `Origin`.
fn is_check_of_balancer(request: &Request<Body>) -> bool {
    request.method() == http::Method::OPTIONS && !request.headers().contains_key(ORIGIN)
}

/// A service in front of all routes of a server.
#[derive(Clone)]
pub struct Limit<S>(pub S, pub &'static Schema);

impl<S> Service<Request<Body>> for Limit<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<Response<Body>, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(caller) = request.extensions().get::<Caller>() else {
            let refusal = Status::unauthenticated("the caller is unknown");
            return Box::pin(async { Ok(refusal.into_http()) });
        };
        if is_check_of_balancer(&request) {
            caller.0.traffic.forget_unclaimed();
            return Box::pin(async { Ok(Response::new(Body::empty())) });
        }
        let uri = request.uri();
        let headers = request.headers();
        let mut method = Method::of(self.1, uri.path());
        if method.has_batches && headers.get(FORWARD_KEY).is_some_and(|to| !to.is_empty()) {
            method.framing = Framing::Stream;
        }
        // Raft messages and snapshots have their own limits.
        if method.is_raft && caller.0.kind == ConnectionKind::Link {
            let account = caller.0.traffic.account.clone();
            let request = request.map(|body| LinkBody::wrap(body, account, method));
            return Box::pin(self.0.call(request));
        }
        let is_grpc = is_grpc(headers);
        let account = caller.account(uri.path()).clone();
        let mut call = Call::new(account, caller.0.traffic.clone(), uri.clone());
        call.is_relayed_part = method.has_batches && caller.relayed().is_some();
        if let Err(exceeded) = call.admit(headers) {
            call.refuse(exceeded);
            caller.0.traffic.forget_unclaimed();
            return Box::pin(async move { Ok(exceeded.response(is_grpc)) });
        }
        let call = Arc::new(call);
        limit_body(&mut request, &call, method);
        let deadline = Deadline::note(&mut request);
        // Routes do nothing until they are polled.
        let response = self.0.call(request);
        let admitted = async move {
            if let Err(exceeded) = call.pace().await {
                call.refuse(exceeded);
                return Ok(exceeded.response(is_grpc));
            }
            let mut response = response.await?;
            if is_unimplemented(&response) {
                response = explain_unimplemented(response, &call, is_grpc);
            }
            let Some(exceeded) = call.refusal() else {
                return Ok(ResponseBody::wrap(response, call, method));
            };
            // The clients of this API would send the request again after `RESOURCE_EXHAUSTED`.
            if method.is_for_keys && is_grpc && exceeded.is_of_size() {
                return Ok(Status::invalid_argument(exceeded.to_string()).into_http());
            }
            if exceeded == Exceeded::Memory {
                Box::pin(call.prepare_retry()).await;
            }
            Ok(exceeded.response(is_grpc))
        };
        match deadline {
            Some(deadline) if !is_grpc => Box::pin(deadline.end_plain_call(admitted)),
            _ => Box::pin(admitted),
        }
    }
}
