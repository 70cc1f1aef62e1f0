//! Remembers for each connection which kinds of keys it has looked up, so that its caller gets the
//! view of regions that it needs ([`crate::core::Library::view`]).
//!
//! The member that holds the connection keeps this, but the leader reads the keys. So it travels
//! in a header of the request, and returns in a header of the response.

use admission::Caller;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use proto::boundary::View;
use proto::{TIKV_RUST_AGENT, USER_AGENT};
use tonic::metadata::MetadataMap;

use super::forward::is_forwarded;
use crate::core::{AskedKeys, Library};

const ASKED_KEYS: &str = "flotilla-asked-keys";

fn parse(value: &[u8]) -> AskedKeys {
    AskedKeys(str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(0))
}

/// Passes the connection's kinds of keys to the request, and takes the new ones from the response.
/// It must run before the request is forwarded.
pub(crate) async fn middleware(mut request: Request, next: Next) -> Response {
    let caller = request.extensions().get::<Caller>();
    // The member that has forwarded a call keeps the kinds of keys of its client.
    let Some(caller) = caller.filter(|_| !is_forwarded(request.headers())).cloned() else {
        return next.run(request).await;
    };
    if caller.flags() != 0 {
        request.headers_mut().insert(ASKED_KEYS, u16::from(caller.flags()).into());
    }
    let mut response = next.run(request).await;
    if let Some(asked) = response.headers_mut().remove(ASKED_KEYS) {
        caller.add_flags(parse(asked.as_bytes()).0);
    }
    response
}

/// How a look-up is answered while the leader of its region is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WithoutLeader {
    /// The caller asks the peers by itself.
    Answer,
    /// The look-up waits for a leader, and then returns the region as it is.
    Hold,
    /// The look-up waits, and then fails. TiKV's client for Python caches a region without a leader
    /// for good, and fails all its requests.
    HoldOrFail,
}

/// What is known of the caller of a lookup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallerView {
    library: Library,
    asked: AskedKeys,
    pub(crate) without_leader: WithoutLeader,
}

impl CallerView {
    pub(crate) fn of(metadata: &MetadataMap) -> CallerView {
        let agent = metadata.get("user-agent").and_then(|agent| agent.to_str().ok());
        let library = match agent.unwrap_or_default() {
            agent if agent.starts_with(USER_AGENT) => Library::Flotilla,
            agent if agent.starts_with("tonic/") => Library::Tonic,
            agent if agent.contains("grpc-go/") || agent.contains("grpc-java") => Library::GoOrJava,
            _ => Library::Other,
        };
        let asked = metadata.get(ASKED_KEYS).map(|asked| parse(asked.as_bytes()));
        let without_leader = match library {
            Library::Flotilla | Library::GoOrJava => WithoutLeader::Answer,
            _ if agent.unwrap_or_default().starts_with(TIKV_RUST_AGENT) => {
                WithoutLeader::HoldOrFail
            }
            Library::Tonic | Library::Other => WithoutLeader::Hold,
        };
        CallerView { library, asked: asked.unwrap_or_default(), without_leader }
    }

    pub(crate) fn is_own_library(self) -> bool {
        self.library == Library::Flotilla
    }

    /// Notes the keys of a request, and returns the view for its response.
    pub(crate) fn ask(&mut self, keys: impl IntoIterator<Item = AskedKeys>) -> View {
        let now = keys.into_iter().fold(AskedKeys::default(), AskedKeys::and);
        let view = self.library.view(self.asked, now);
        self.asked = self.asked.and(now);
        view
    }

    /// Tells the member that holds the connection what was asked.
    pub(crate) fn remember<R>(self, mut response: tonic::Response<R>) -> tonic::Response<R> {
        response.metadata_mut().insert(ASKED_KEYS, u16::from(self.asked.0).into());
        response
    }
}
