//! Checks the calls that show something to everybody, and change it for some callers only.
//!
//! This happens before a request is forwarded: the leader sees a scheduler as its caller.

use admission::Caller;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use prost::Message;
use proto::barriers::READER_PREFIX;
use proto::flotillapb::gc_request::Change;
use proto::flotillapb::{BalanceRequest, ConfigRequest, GcRequest, balance_request};
use security::Role;
use tonic::Status;

const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The role that an encoded request needs; `None` if it is invalid.
type RequiredRole = fn(&[u8]) -> Option<Role>;

fn by_content(path: &str) -> Option<RequiredRole> {
    fn admin_if(changes: bool) -> Option<Role> {
        Some(if changes { Role::Admin } else { Role::Restricted })
    }
    Some(match path.strip_prefix("/flotilla.Operations/")? {
        "Config" => |bytes| admin_if(!ConfigRequest::decode(bytes).ok()?.set.is_empty()),
        "Balance" => |bytes| {
            admin_if(
                BalanceRequest::decode(bytes).ok()?.action != balance_request::Action::Show as i32,
            )
        },
        "Gc" => |bytes| match GcRequest::decode(bytes).ok()? {
            GcRequest { change: Some(Change::Progress(_)), .. } | GcRequest { idle: true, .. } => {
                Some(Role::Server)
            }
            GcRequest { change: Some(Change::Barrier(barrier)), .. } => {
                let is_reader = barrier.name.starts_with(READER_PREFIX);
                Some(if is_reader { Role::Restricted } else { Role::Client })
            }
            GcRequest { change: Some(Change::HistoryBreak(_)), .. } => Some(Role::Client),
            GcRequest { change, .. } => admin_if(change.is_some()),
        },
        _ => return None,
    })
}

/// The message of a body that has exactly one, without compression.
fn only_message(body: &[u8]) -> Option<&[u8]> {
    let (length, message) = body.strip_prefix(&[0])?.split_first_chunk()?;
    (u32::from_be_bytes(*length) as usize == message.len()).then_some(message)
}

async fn check(request: Request) -> Result<Request, Status> {
    let Some(required) = by_content(request.uri().path()) else { return Ok(request) };
    let (parts, body) = request.into_parts();
    let invalid = || Status::invalid_argument("the request is invalid, or larger than 1 MiB");
    let body = axum::body::to_bytes(body, REQUEST_BYTES_MAX).await.map_err(|_| invalid())?;
    let role = only_message(&body).and_then(required).ok_or_else(invalid)?;
    parts.extensions.get::<Caller>().ok_or_else(invalid)?.require(role, parts.uri.path())?;
    Ok(Request::from_parts(parts, body.into()))
}

pub(crate) async fn middleware(request: Request, next: Next) -> Response {
    match check(request).await {
        Ok(request) => next.run(request).await,
        Err(refusal) => refusal.into_http(),
    }
}
