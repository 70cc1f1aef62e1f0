//! Passes a browser's requests for the status page to a cluster, with the user's certificate.
//!
//! It listens on loopback, where other users and web pages can call it too. So every path begins
//! with a secret, and only `GET` is passed on, which changes nothing and returns no values.

use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue, REFERRER_POLICY, TRANSFER_ENCODING};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use security::Security;
use tokio::net::TcpListener;
use tokio::time::timeout;

const PAGE_BYTES_MAX: usize = 64 << 20;
/// A server examines the cluster before it answers with findings.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// A port on loopback for the pages of a cluster.
pub struct PageProxy {
    /// The address for the browser.
    pub url: String,
    listener: TcpListener,
    upstream: Arc<Upstream>,
}

struct Upstream {
    /// The first segment of every path.
    secret: String,
    servers: Vec<String>,
    /// Selects the server that is asked first. It stays the same until that one fails.
    current: AtomicUsize,
    security: Security,
}

impl PageProxy {
    /// Opens the port; 0 chooses a free one.
    pub async fn bind(
        port: u16,
        servers: Vec<String>,
        security: Security,
    ) -> io::Result<PageProxy> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(io::Error::other)?;
        let secret = hex::encode(random);
        let url = format!("http://{}/{secret}/", listener.local_addr()?);
        let upstream = Upstream { secret, servers, current: 0.into(), security }.into();
        Ok(PageProxy { url, listener, upstream })
    }

    /// Serves until accepting fails.
    pub async fn serve(self) -> io::Result<()> {
        loop {
            let (stream, _) = self.listener.accept().await?;
            let upstream = self.upstream.clone();
            let service = service_fn(move |request| upstream.clone().answer(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }
}

impl Upstream {
    async fn answer(
        self: Arc<Upstream>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let target = request.uri().path_and_query().map_or("", |target| target.as_str());
        let path = target.strip_prefix('/').and_then(|rest| rest.strip_prefix(&self.secret));
        let mut response = match path.filter(|path| path.starts_with('/')) {
            Some(path) if request.method() == Method::GET => self.fetch(path).await,
            _ => text(StatusCode::NOT_FOUND, "open the address that `flotilla page` has printed"),
        };
        response.headers_mut().remove(TRANSFER_ENCODING);
        response.headers_mut().insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
        Ok(response.map(Full::new))
    }

    async fn fetch(&self, path: &str) -> Response<Bytes> {
        let mut failures = Vec::new();
        for _ in &self.servers {
            // If the browser gives up on a silent server, its next request begins with another.
            let index = self.current.fetch_add(1, Ordering::Relaxed);
            let server = &self.servers[index % self.servers.len()];
            let fetching = self.security.fetch(server, path, PAGE_BYTES_MAX);
            match timeout(ANSWER_TIMEOUT, fetching).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(page) => {
                    self.current.store(index, Ordering::Relaxed);
                    return page;
                }
                Err(error) => failures.push(format!("{server}: {error}")),
            }
        }
        text(StatusCode::BAD_GATEWAY, &failures.join("\n"))
    }
}

fn text(status: StatusCode, text: &str) -> Response<Bytes> {
    let mut response = Response::new(format!("{text}\n").into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
