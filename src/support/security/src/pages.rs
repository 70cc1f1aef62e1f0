//! Reads the HTTP pages of servers, and finds out why a server has refused a connection.

use std::error::Error;
use std::io;
use std::time::Duration;

use futures::future::{BoxFuture, join};
use http_body_util::{BodyExt, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HOST};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tonic::Status;
use tonic::codegen::StdError;
use tonic::metadata::MetadataValue;

use crate::connect::{Stream, host_port};
use crate::state::Security;

/// Time limit of [`Security::get`].
const GET_TIMEOUT: Duration = Duration::from_secs(1);
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The metadata key that marks a [`connection_refusal`].
const REFUSED_KEY: &str = "flotilla-connection-refused";

/// The status of each call on a connection that its server refuses. Its code is that of a broken
/// connection, after which clients try another server.
pub fn connection_refusal(reason: &str) -> Status {
    let mut status = Status::unavailable(reason);
    status.metadata_mut().insert(REFUSED_KEY, MetadataValue::from_static("1"));
    status
}

/// Whether a status comes from [`connection_refusal`].
pub fn is_connection_refusal(status: &Status) -> bool {
    status.metadata().contains_key(REFUSED_KEY)
}

impl Security {
    /// Why TLS, or the lack of it, has made a call to `address` fail. The status of the call may
    /// report only a broken connection: in TLS 1.3 a server refuses after the handshake has ended
    /// for the client.
    pub async fn diagnose(&self, address: &str, failed: &Status) -> Option<String> {
        if !may_be_refusal(failed) {
            return None;
        }
        let is_denial = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        if let Some(explained) = io_causes(failed).find(|cause| is_denial(cause)) {
            return Some(explained.to_string());
        }
        // Any page but a probe needs a certificate, also one that does not exist.
        let error = self.get(address, "/diagnose").await.err()?;
        is_denial(&error).then(|| error.to_string())
    }

    /// Reads an HTTP page of a server. The future is boxed, so that it is compiled once.
    pub fn get<'a>(&'a self, address: &'a str, path: &'a str) -> BoxFuture<'a, io::Result<String>> {
        Box::pin(async move {
            let exchange = self.fetch(address, path, PAGE_BYTES_MAX);
            let page = tokio::time::timeout(self.time_limit(GET_TIMEOUT), exchange).await??;
            let body = String::from_utf8_lossy(page.body());
            match page.status() {
                StatusCode::OK => Ok(body.into_owned()),
                StatusCode::FORBIDDEN => {
                    let reason = body.lines().next().unwrap_or("").replace(char::is_control, "");
                    Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
                }
                _ => Err(io::Error::other(format!("{address} does not serve {path}"))),
            }
        })
    }

    /// Like [`Security::get`], but without a time limit, and with any status and its headers.
    pub fn fetch<'a>(
        &'a self,
        address: &'a str,
        path: &'a str,
        bytes_max: usize,
    ) -> BoxFuture<'a, io::Result<Response<Bytes>>> {
        Box::pin(async move {
            let host = host_port(address);
            let page = exchange(self.open(&host).await?, &host, path, bytes_max).await;
            page.map_err(|error| {
                let explained = io_causes(&*error).find_map(|cause| self.explain(cause));
                explained.unwrap_or_else(|| io::Error::other(error))
            })
        })
    }
}

async fn exchange(
    stream: Box<dyn Stream>,
    host: &str,
    path: &str,
    bytes_max: usize,
) -> Result<Response<Bytes>, StdError> {
    let request = Request::get(path).header(HOST, host).header(CONNECTION, "close");
    let request = request.body(String::new())?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let response = sender.send_request(request);
    let reading = async {
        let (head, body) = response.await?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    // An error of the connection also ends the response.
    join(reading, connection).await.0
}

fn io_causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a io::Error> {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.filter_map(|cause| cause.downcast_ref())
}

/// Whether a call has failed in a way that [`Security::diagnose`] may explain: its connection was
/// refused or has broken, and not by a timeout, which would only occur again.
fn may_be_refusal(status: &Status) -> bool {
    let timed_out = io_causes(status).any(|cause| cause.kind() == io::ErrorKind::TimedOut);
    is_connection_refusal(status) || (status.source().is_some() && !timed_out)
}
