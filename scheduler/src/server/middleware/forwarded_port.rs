//! Guesses whether a client has come through a forwarded port, and so reaches no other address.
//!
//! TiKV's clients are then given the address that they have used as that of the only member and of
//! every store, and the relay behind it passes their calls on. This project's clients always get
//! true addresses. They are only told of the guess, and open tunnels if it proves right.
//!
//! By default only a loopback address counts, which is where `ssh -L`, `kubectl port-forward` and
//! container engines listen. Any other name may be an alias whose clients do reach the stores.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use admission::{Caller, Mark, has_mark};
use axum::extract::{Request, State};
use axum::http::Uri;
use axum::middleware::Next;
use axum::response::Response;
use proto::pdpb::RequestHeader;
use security::Address;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::caller_view::CallerView;
use super::forward::is_forwarded;
use crate::server::members::Members;

/// The member that holds the connection makes the guess, and this header takes it to the leader.
const FORWARDED_PORT: &str = "flotilla-forwarded-port";
const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

pub(in crate::server) struct Guess {
    /// The setting `forwarded_hosts`.
    hosts: Vec<String>,
    members: Arc<Members>,
    has_seen_forwarded_port: AtomicBool,
}

impl Guess {
    pub(in crate::server) fn new(hosts: Vec<String>, members: Arc<Members>) -> Guess {
        Guess { hosts, members, has_seen_forwarded_port: false.into() }
    }

    /// The etcd client within client-go 2.0.7 does not name the port that it uses. Any list of
    /// members would replace its only working address, but after an error it keeps that.
    fn must_withhold_members(&self, request: &Request) -> bool {
        request.uri().path() == MEMBER_LIST
            && self.is_listed_without_port(request.uri())
            && self.has_seen_forwarded_port.load(Ordering::Relaxed)
    }

    /// Whether a call of etcd's API is relayed to a gateway. The scheduler lists the members
    /// itself, so that a client which updates its addresses keeps the forwarded one.
    pub(in crate::server) fn needs_relay_to_gateway(&self, uri: &Uri, caller: &Caller) -> bool {
        uri.path() != MEMBER_LIST
            && (self.is_listed_without_port(uri) || self.forwarded_port(uri, caller).is_some())
    }

    fn is_listed_without_port(&self, uri: &Uri) -> bool {
        if uri.port().is_some() {
            return false;
        }
        let Some(host) = uri.host() else { return false };
        let used = Address { host: host.trim_matches(['[', ']']).to_owned(), port: 0 };
        is_listed(&used, &self.hosts)
    }

    fn forwarded_port(&self, uri: &Uri, caller: &Caller) -> Option<Address> {
        let used = Address::parse(uri.authority()?.as_str()).ok()?;
        let is_local = caller.is_local();
        let members = self.members.all();
        let urls = members.iter().flat_map(|member| [&member.client_url, &member.peer_address]);
        let mut addresses = urls.filter_map(|url| Address::parse_url(url).ok());
        let is_direct = addresses.any(|member| leads_directly_to(&used, member, is_local));
        (!is_direct && is_listed(&used, &self.hosts)).then_some(used)
    }
}

fn is_listed(used: &Address, hosts: &[String]) -> bool {
    hosts.iter().any(|host| {
        let listed = Address { host: host.trim_matches(['[', ']']).to_owned(), port: used.port };
        host == "*" || listed.is_same_port(used)
    })
}

/// A member on all interfaces has the loopback address only for callers on its own machine.
fn leads_directly_to(used: &Address, member: Address, is_local_caller: bool) -> bool {
    used.is_same_port(&if is_local_caller { member.connectable() } else { member })
}

pub(in crate::server) async fn middleware(
    State(guess): State<Arc<Guess>>,
    mut request: Request,
    next: Next,
) -> Response {
    if guess.must_withhold_members(&request) {
        let reason = "the members are not listed behind a forwarded port of unknown number";
        return Status::failed_precondition(reason).into_http();
    }
    if has_mark(request.uri().path(), Mark::Addresses)
        && !is_forwarded(request.headers())
        && let Some(caller) = request.extensions().get()
        && let Some(used) = guess.forwarded_port(request.uri(), caller)
        && let Ok(value) = used.to_string().try_into()
    {
        guess.has_seen_forwarded_port.store(true, Ordering::Relaxed);
        request.headers_mut().insert(FORWARDED_PORT, value);
    }
    next.run(request).await
}

pub(crate) fn is_port_forwarded(metadata: &MetadataMap) -> bool {
    metadata.contains_key(FORWARDED_PORT)
}

/// The address that a caller gets in place of all others, if it needs the relay. A store never
/// does: it names itself in `header`, and its Raft messages cannot be relayed.
pub(crate) fn relay_address(
    metadata: &MetadataMap,
    header: Option<RequestHeader>,
) -> Option<String> {
    let is_store = header.is_some_and(|header| header.sender_id != 0);
    let address = metadata.get(FORWARDED_PORT)?.to_str().ok()?;
    (!is_store && !CallerView::of(metadata).is_own_library()).then(|| address.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        Address::parse(text).unwrap()
    }

    #[test]
    fn an_alias_counts_as_forwarded_only_if_the_setting_lists_it() {
        let listed = |used, host: &str| is_listed(&address(used), &[host.to_owned()]);
        assert!(listed("127.0.0.1:8379", "localhost") && listed("[::1]:2379", "localhost"));
        assert!(!listed("db.example:2379", "localhost"));
        assert!(listed("db.example:2379", "DB.example") && listed("db.example:2379", "*"));
    }

    #[test]
    fn the_own_port_of_a_member_is_not_forwarded() {
        for (used, member, is_local, expected) in [
            ("localhost:2379", "127.0.0.1:2379", true, true),
            ("127.0.0.1:8379", "127.0.0.1:2379", true, false),
            ("127.0.0.1:2379", "scheduler-0:2379", true, false),
            ("127.0.0.1:2379", "0.0.0.0:2379", true, true),
            ("127.0.0.1:2379", "0.0.0.0:2379", false, false),
        ] {
            let is_direct = leads_directly_to(&address(used), address(member), is_local);
            assert_eq!(is_direct, expected, "{used} {member} {is_local}");
        }
    }
}
