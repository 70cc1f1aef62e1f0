//! `/livez` and `/readyz`, the two pages that anybody may ask for, at any time.
//!
//! A probe has no client certificate, and a server that waits for a scheduler has no routes yet. In
//! these cases the acceptor answers by itself, and tells no more than yes or no. A server that
//! starts may also answer a [`Scrape`] of its metrics, but only for callers that may connect.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{HeaderValue, Request, Response, StatusCode, Uri};

use super::reply::answer_request;
use super::{Connection, Socket, web_pages};
use crate::refusals::plain_response;

/// Connections that wait for the start of a server. Beyond this, the oldest are closed.
const WAITING_MAX: usize = 64;
/// A failed check is cached for this long, so that frequent probes do not load the cluster.
const CHECK_PAUSE: Duration = Duration::from_millis(200);

/// Tells why a server that has started is not ready, if so.
pub type Readiness = Arc<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A readiness that runs a costly check, one at a time, and never again after it has succeeded.
pub fn until_first_success<F>(check: impl Fn() -> F + Send + Sync + 'static) -> Readiness
where
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    let check = Arc::new(check);
    let last = Arc::new(Mutex::new(None::<(Instant, Result<(), String>)>));
    Arc::new(move || {
        let check = check.clone();
        let last = last.clone();
        Box::pin(async move {
            let mut last = last.lock_owned().await;
            if let Some((at, answer)) = &*last
                && (answer.is_ok() || at.elapsed() < CHECK_PAUSE)
            {
                return answer.clone();
            }
            // The check goes on if the probe gives up, so that a later probe finds its success.
            let checking = tokio::spawn(async move {
                let answer = check().await;
                *last = Some((Instant::now(), answer.clone()));
                answer
            });
            checking.await.map_err(|error| error.to_string())?
        })
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Liveness,
    Readiness,
}

impl Probe {
    /// The probe that a connection with these first bytes asks for.
    pub(super) fn of(start: &[u8]) -> Option<Probe> {
        match requested_path(start)? {
            b"/livez" => Some(Probe::Liveness),
            b"/readyz" => Some(Probe::Readiness),
            _ => None,
        }
    }

    /// A server has no `readiness` until it has started.
    pub(super) async fn answer(self, socket: Socket, unread: Bytes, readiness: Option<&Readiness>) {
        let (status, text) = match (self, readiness) {
            (Probe::Liveness, _) => (StatusCode::OK, "ok"),
            (Probe::Readiness, Some(check)) if check().await.is_ok() => (StatusCode::OK, "ok"),
            (Probe::Readiness, _) => (StatusCode::SERVICE_UNAVAILABLE, "not ready"),
        };
        Box::pin(answer_request(socket, unread, &|_| plain_response(status, text))).await;
    }
}

/// The path that a connection with these first bytes asks for, if they are a `GET` of HTTP/1.
fn requested_path(start: &[u8]) -> Option<&[u8]> {
    let target = start.strip_prefix(b"GET ")?;
    target.split(|byte| b" ?".contains(byte)).next()
}

/// A connection that asks for `/metrics` before its server has started.
pub struct Scrape(Connection);

impl Scrape {
    /// The request as a server would pass it to its routes.
    pub fn request(&self) -> Request<Body> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static("/metrics");
        request.extensions_mut().insert(self.0.caller.clone());
        request
    }

    /// Sends the page, unless a web page asks for it, and closes the connection.
    pub fn answer(self, page: &str) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Connection { socket, unread, caller, registration: _registration, .. } = self.0;
            let respond = |request: &Parts| {
                if let Err(text) = web_pages::check(&caller, &request.method, &request.headers) {
                    return plain_response(StatusCode::FORBIDDEN, &text);
                }
                let mut response = Response::new(Body::new(page.to_owned()));
                let content_type = HeaderValue::from_static(metrics::CONTENT_TYPE);
                response.headers_mut().insert(CONTENT_TYPE, content_type);
                response
            };
            answer_request(socket, unread, &respond).await;
        })
    }
}

/// The port of a server that has not started yet.
pub struct Listener {
    pub(super) connections: BoxStream<'static, Connection>,
    pub(super) waiting: VecDeque<Connection>,
    pub(super) readiness: Arc<OnceLock<Readiness>>,
}

impl Listener {
    /// Answers probes while `work` runs. Other connections wait for [`Listener::start`].
    pub async fn while_starting<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        loop {
            tokio::select! {
                biased;
                outcome = &mut work => return outcome,
                Some(connection) = self.connections.next() => self.hold(connection),
            }
        }
    }

    /// Like [`Listener::while_starting`], until a connection asks for the metrics.
    pub async fn next_scrape(&mut self) -> Scrape {
        loop {
            let connection = self.connections.next().await.expect("a port accepts for ever");
            match requested_path(&connection.unread) {
                Some(b"/metrics") => return Scrape(connection),
                _ => self.hold(connection),
            }
        }
    }

    fn hold(&mut self, connection: Connection) {
        self.waiting.push_back(connection);
        if self.waiting.len() > WAITING_MAX {
            self.waiting.pop_front();
        }
    }

    /// The connections of callers that may connect.
    pub fn start(self, readiness: Readiness) -> BoxStream<'static, Connection> {
        self.readiness.get_or_init(|| readiness);
        futures::stream::iter(self.waiting).chain(self.connections).boxed()
    }
}
