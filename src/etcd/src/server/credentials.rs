//! Which callers a port for etcd's clients or for metrics serves.
//!
//! A caller on loopback or with a verified certificate needs nothing more. Any other needs a login
//! for etcd's API, so it is refused while passwords are off, and it gets no metrics. The probes and
//! `/version` are for everybody: clients read the version before they log in.
//!
//! Passwords can be switched off at any time, and a restore can lack them. So the port stays open,
//! and each request is checked against the accounts of the view on which it is executed.
//!
//! `Config::serves_everybody` turns this off. Tests: `tests/processes/tokens/ports.rs`.

use admission::Caller;
use axum::http::{Request, Response, StatusCode};
use axum::response::IntoResponse;
use tonic::body::Body;

/// Whom a port serves without a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// Everybody who may connect.
    Everybody,
    /// Callers on loopback, and those with a verified certificate.
    LocalOrVerified,
}

impl Audience {
    pub(super) fn includes(self, caller: &Caller) -> bool {
        self == Audience::Everybody || caller.is_verified() || caller.is_within_loopback()
    }

    /// The refusal of a request for the metrics, if its caller may not read them.
    pub(super) fn refuse_scrape(self, request: &Request<Body>) -> Option<Response<Body>> {
        if request.uri().path() != "/metrics" {
            return None;
        }
        let caller = request.extensions().get::<Caller>().filter(|own| !self.includes(own))?;
        let reason = "other machines need a certificate: scrape the server's main port, or start \
                      it with --insecure";
        let text = caller.refuse("/metrics", reason) + "\n";
        Some((StatusCode::FORBIDDEN, text).into_response().map(Body::new))
    }
}
