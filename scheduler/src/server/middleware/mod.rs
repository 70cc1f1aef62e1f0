//! What every request passes before its route, from the outside in: [`name_unknown_call`],
//! [`used_address`], [`forwarded_port`], [`access`], [`caller_view`] and [`forward`].

pub(super) mod access;
pub(super) mod caller_view;
pub(super) mod forward;
pub(super) mod forwarded_port;
pub(super) mod used_address;

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::middleware::Next;
use axum::response::Response;
use tonic::{Code, Status};

/// Whether gRPC refused a call because nothing serves it, which it does without a text.
fn is_unknown_call(headers: &HeaderMap) -> bool {
    let code = headers.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()));
    code == Some(Code::Unimplemented) && !headers.contains_key("grpc-message")
}

/// Names the call in the answer to one that the scheduler does not have. PD's client for Go takes
/// the words "is not served" for a change of the leader, so the text avoids them.
pub(super) async fn name_unknown_call(request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let response = next.run(request).await;
    if !is_unknown_call(response.headers()) {
        return response;
    }
    Status::unimplemented(format!("the scheduler does not implement {}", uri.path())).into_http()
}
