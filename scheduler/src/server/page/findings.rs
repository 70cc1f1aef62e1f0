//! The route for the findings of `flotilla doctor`. Its rules are in the binary, which passes them
//! in as a [`Doctor`].
//!
//! The request is not forwarded. So it is answered without a leader, and the member that answers
//! knows the caller's certificate.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use admission::Caller;
use axum::Extension;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::Response;
use security::host_port;

use super::{TEXT, respond};
use crate::server::driver::Driver;
use crate::server::environment::{Doctor, DoctorRequest};

pub(super) const PATH: &str = "/api/v1/findings";

pub(super) async fn get(
    State(driver): State<Arc<Driver>>,
    Extension(doctor): Extension<Option<Doctor>>,
    Extension(caller): Extension<Caller>,
    request: Parts,
) -> Response {
    let Some(doctor) = doctor else {
        return respond(StatusCode::NOT_FOUND, TEXT, "this scheduler serves no findings\n");
    };
    let is_fresh = match request.uri.query().unwrap_or_default() {
        "" => false,
        "fresh" => true,
        query => {
            let reason = format!("unknown parameter {query:?}: use fresh\n");
            return respond(StatusCode::BAD_REQUEST, TEXT, reason);
        }
    };
    let own = driver.members.to_proto(driver.members.me()).unwrap_or_default();
    let own_address = connectable(own.client_urls.first().map_or("", String::as_str));
    let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let used = request.uri.authority().map(|authority| authority.as_str()).or(host);
    // Without a port, the caller came through a proxy, which commands cannot use.
    let used = used
        .filter(|used| used.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()));
    let used_address = used.unwrap_or(&own_address).to_owned();
    let role = caller.rights().role;
    match doctor(DoctorRequest { own_address, used_address, role, is_fresh }).await {
        Ok(findings) => respond(StatusCode::OK, "application/json", format!("{findings}\n")),
        Err(reason) => respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, reason + "\n"),
    }
}

/// A URL as host:port, with the loopback address for all interfaces: certificates name that one.
fn connectable(url: &str) -> String {
    let address = host_port(url);
    match address.parse() {
        Ok(SocketAddr::V4(all)) if all.ip().is_unspecified() => {
            format!("{}:{}", Ipv4Addr::LOCALHOST, all.port())
        }
        Ok(SocketAddr::V6(all)) if all.ip().is_unspecified() => {
            format!("[{}]:{}", Ipv6Addr::LOCALHOST, all.port())
        }
        _ => address,
    }
}
