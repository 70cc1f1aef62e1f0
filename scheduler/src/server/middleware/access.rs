//! Checks the calls that show something to everybody, and change it for some callers only.
//!
//! This happens before a request is forwarded: the leader sees a scheduler as its caller. So the
//! prefix of a restricted client travels in a header.

use admission::Caller;
use axum::extract::Request;
use axum::http::HeaderName;
use axum::middleware::Next;
use axum::response::Response;
use prost::Message;
use proto::barriers::READER_PREFIX;
use proto::flotillapb::gc_request::Change;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::{
    BalanceRequest, ConfigRequest, GcRequest, HistoryRequest, balance_request,
};
use security::{Rights, Role};
use tonic::Status;
use tonic::metadata::MetadataMap;

const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The header with the key prefix of a restricted client, in hex digits.
const RESTRICTED_TO: &str = "flotilla-restricted-to";
/// The header of a monitor, which has no keys. It also counts as restricted, with an empty prefix.
pub(crate) const MONITOR: HeaderName = HeaderName::from_static("flotilla-monitor");

/// The role that an encoded request needs from a caller with these rights; `None` if it is invalid.
type RequiredRole = fn(&[u8], &Rights) -> Option<Role>;

/// The rule for a call whose required role depends on its request; `None` for all other calls.
fn rule_for(path: &str) -> Option<RequiredRole> {
    match path.strip_prefix("/flotilla.Operations/")? {
        "Config" => Some(role_for_config),
        "Balance" => Some(role_for_balance),
        "Gc" => Some(role_for_gc),
        "History" => Some(role_for_history),
        _ => None,
    }
}

fn role_for_config(message: &[u8], _: &Rights) -> Option<Role> {
    let request = ConfigRequest::decode(message).ok()?;
    Some(if request.set.is_empty() { Role::Monitor } else { Role::Admin })
}

fn role_for_balance(message: &[u8], _: &Rights) -> Option<Role> {
    let request = BalanceRequest::decode(message).ok()?;
    let only_shows = request.action == balance_request::Action::Show as i32;
    Some(if only_shows { Role::Monitor } else { Role::Admin })
}

fn role_for_gc(message: &[u8], _: &Rights) -> Option<Role> {
    let request = GcRequest::decode(message).ok()?;
    Some(match request.change {
        None => Role::Monitor,
        Some(Change::Barrier(barrier)) if barrier.name.starts_with(READER_PREFIX) => {
            Role::Restricted
        }
        Some(Change::Barrier(_)) => Role::Client,
        Some(Change::SafePoint(_)) => Role::Admin,
        Some(Change::Progress(_)) => Role::Server,
    })
}

fn role_for_history(message: &[u8], rights: &Rights) -> Option<Role> {
    let request = HistoryRequest::decode(message).ok()?;
    let HistoryRequest { header, version, .. } = request.clone();
    if request == (HistoryRequest { header, version, ..HistoryRequest::default() }) {
        return Some(Role::Monitor);
    }
    Some(if is_within_rights(&request, rights) { Role::Restricted } else { Role::Client })
}

/// Whether a restricted client may make the request. It may read the records, and run gateways and
/// imports on the keys that it may write.
fn is_within_rights(request: &HistoryRequest, rights: &Rights) -> bool {
    let HistoryRequest { header: _, version: _, open, close, backup, gateway } = request;
    let may_write = |prefix: &[u8]| !rights.read_only && rights.covers_key(prefix);
    let has_only_own_imports = open.iter().chain(close).all(|asked| {
        matches!(asked.cause(), Cause::Import | Cause::GatewayEdit)
            && may_write(&asked.start_key)
            && rights.covers_range(&asked.start_key, &asked.end_key)
            && asked.gateway_prefixes.iter().all(|prefix| may_write(prefix))
    });
    has_only_own_imports && backup.is_none() && gateway.iter().all(|own| may_write(&own.prefix))
}

/// Whether a request of `History` announces writes of a gateway's rows, or ends the registration by
/// which the stores hide them.
fn concerns_gateway_rows(message: &[u8]) -> bool {
    HistoryRequest::decode(message).is_ok_and(|HistoryRequest { open, gateway, .. }| {
        open.is_some_and(|open| !open.gateway_prefixes.is_empty())
            || gateway.is_some_and(|report| report.is_deleted)
    })
}

/// The key prefix of the client that has made a request, if that client is restricted.
pub(crate) fn restricted_prefix(metadata: &MetadataMap) -> Option<Vec<u8>> {
    hex::decode(metadata.get(RESTRICTED_TO)?.as_bytes()).ok()
}

/// The message of a body that has exactly one, without compression.
fn only_message(body: &[u8]) -> Option<&[u8]> {
    let (length, message) = body.strip_prefix(&[0])?.split_first_chunk()?;
    (u32::from_be_bytes(*length) as usize == message.len()).then_some(message)
}

async fn check(request: Request) -> Result<Request, Status> {
    let (mut parts, body) = request.into_parts();
    let invalid = || Status::invalid_argument("the request is invalid, or larger than 1 MiB");
    let rights = parts.extensions.get().map(Caller::rights);
    if let Some(rights) = rights.filter(|rights| rights.role <= Role::Restricted) {
        let prefix = hex::encode(&rights.prefix).try_into().map_err(|_| invalid())?;
        parts.headers.insert(RESTRICTED_TO, prefix);
        if rights.role == Role::Monitor {
            parts.headers.insert(MONITOR, 1.into());
        }
    }
    let Some(required) = rule_for(parts.uri.path()) else {
        return Ok(Request::from_parts(parts, body));
    };
    let body = axum::body::to_bytes(body, REQUEST_BYTES_MAX).await.map_err(|_| invalid())?;
    let caller = parts.extensions.get::<Caller>().ok_or_else(invalid)?;
    let rights = caller.rights();
    let role = only_message(&body).and_then(|message| required(message, rights));
    caller.require(role.ok_or_else(invalid)?, parts.uri.path())?;
    let path = parts.uri.path();
    if path.ends_with("/History") && only_message(&body).is_some_and(concerns_gateway_rows) {
        caller.require_admin_or_gateway(path)?;
    }
    Ok(Request::from_parts(parts, body.into()))
}

pub(crate) async fn middleware(request: Request, next: Next) -> Response {
    match check(request).await {
        Ok(request) => next.run(request).await,
        Err(refusal) => refusal.into_http(),
    }
}
