//! The address by which a client has reached this scheduler.
//!
//! A scheduler that listens on all interfaces (`0.0.0.0`) and has no `advertise_url` does not know
//! by which address clients reach it. It names to each client the one that this client has used.

use admission::Caller;
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::middleware::Next;
use axum::response::Response;
use proto::pdpb::Member;
use security::is_unspecified;

use super::forwarded_port::relay_address;

/// An extension of every HTTP/2 request.
#[derive(Clone, Debug)]
struct UsedAddress(Authority);

pub(crate) async fn middleware(mut request: Request, next: Next) -> Response {
    if let Some(authority) = request.uri().authority().cloned() {
        request.extensions_mut().insert(UsedAddress(authority));
    }
    next.run(request).await
}

/// A member with addresses that the sender of the request can connect to.
pub(crate) fn reachable<T>(member: Member, request: &tonic::Request<T>) -> Member {
    let member = match (relay_address(request.metadata(), None), request.extensions().get()) {
        (Some(relay), _) => Member { client_urls: vec![format!("http://{relay}")], ..member },
        (None, Some(UsedAddress(used))) => with_address(member, used.as_str()),
        (None, None) => member,
    };
    match request.extensions().get::<Caller>() {
        Some(caller) => with_scheme(member, caller.uses_tls()),
        None => member,
    }
}

/// Callers that use TLS get `https` URLs: client-go chooses among URLs by their scheme.
pub(crate) fn with_scheme(mut member: Member, uses_tls: bool) -> Member {
    if uses_tls {
        for url in member.client_urls.iter_mut().chain(&mut member.peer_urls) {
            *url = url.replacen("http://", "https://", 1);
        }
    }
    member
}

/// Replaces URLs of all interfaces.
fn with_address(mut member: Member, used: &str) -> Member {
    if is_unspecified(used) || !used.contains(':') {
        return member;
    }
    for url in member.client_urls.iter_mut().chain(&mut member.peer_urls) {
        if is_unspecified(url.trim_start_matches("http://")) {
            *url = format!("http://{used}");
        }
    }
    member
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_all_interfaces_are_replaced() {
        for (own, used, expected) in [
            ("http://0.0.0.0:2379", "10.0.0.1:2379", "http://10.0.0.1:2379"),
            ("http://[::]:2379", "localhost:80", "http://localhost:80"),
            ("http://0.0.0.0:2379", "[::1]:2379", "http://[::1]:2379"),
            ("http://0.0.0.0:2379", "0.0.0.0:2379", "http://0.0.0.0:2379"),
            ("http://0.0.0.0:2379", "pd", "http://0.0.0.0:2379"),
            ("http://10.0.0.1:2379", "10.0.0.2:2379", "http://10.0.0.1:2379"),
            ("http://pd:2379", "10.0.0.2:2379", "http://pd:2379"),
        ] {
            let urls = vec![own.to_owned()];
            let member = Member { client_urls: urls.clone(), peer_urls: urls, ..Member::default() };
            let member = with_address(member, used);
            assert_eq!(member.client_urls, [expected], "{own} {used}");
            assert_eq!(member.peer_urls, [expected], "{own} {used}");
        }
    }
}
