//! Refusals of connections and calls: their reasons, their responses, and their log.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http::header::{CONTENT_TYPE, RETRY_AFTER};
use tonic::codegen::http::{HeaderMap, HeaderValue, Response, StatusCode};
use tonic::{Code, Status};

/// Requests with larger headers are refused.
pub(crate) const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Refusals that are logged in one interval; further ones are only counted.
const LOGGED_MAX: u64 = 50;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The first words of a refusal for lack of rights.
pub(crate) const DENIAL: &str = "permission denied";

/// Whether a store has refused a raw call for lack of rights. TiKV's responses to raw calls have
/// only a text for their error.
pub fn is_denial(error: &str) -> bool {
    error.starts_with(DENIAL)
}

pub(crate) struct Refusals {
    count: AtomicU64,
    /// The start of the current interval, and the count at that time.
    interval: Mutex<(Instant, u64)>,
    message: &'static str,
    log: slog::Logger,
}

impl Refusals {
    pub(crate) fn new(message: &'static str, log: slog::Logger) -> Arc<Refusals> {
        let interval = Mutex::new((Instant::now(), 0));
        Arc::new(Refusals { count: 0.into(), interval, message, log })
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, who: &dyn Display, what: &str, reason: &str) {
        let mut interval = self.interval.lock();
        let before = self.count.fetch_add(1, Ordering::Relaxed);
        if interval.0.elapsed() >= LOG_INTERVAL {
            *interval = (Instant::now(), before);
        }
        if before - interval.1 < LOGGED_MAX {
            slog::warn!(self.log, "{}", self.message;
                "who" => %who, "what" => what, "reason" => reason, "refusals" => before + 1);
        }
    }
}

/// Whether a request has the content type of gRPC.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// The status of HTTP for a call in JSON that ends with this code.
pub fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

pub(crate) fn plain_response(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Body::new(format!("{text}\n")));
    *response.status_mut() = status;
    response
}

/// A limit that a caller has exceeded, and the text by which it is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Exceeded {
    #[error("the request has {bytes} bytes, the limit is {max}: send smaller requests")]
    Size { bytes: usize, max: usize },
    #[error("the decoded request needs more than {max} bytes of memory: send smaller requests")]
    DecodedSize { max: usize },
    #[error("the request has more than {max} elements in its lists: send smaller requests")]
    Elements { max: usize },
    #[error("the request is nested more than {max} levels deep")]
    Nesting { max: usize },
    #[error("the headers have more than {max} bytes")]
    Headers { max: usize },
    #[error("the caller sends more than {max} requests a second (requests_per_second)")]
    Rate { max: u64 },
    #[error("the read-only caller has more than {max} bytes of rollback records written a second")]
    ReaderWrites { max: u64 },
    #[error("the caller has {max} calls and streams open (calls_max)")]
    Calls { max: usize },
    #[error("the caller has {max} connections open (connections_max)")]
    Connections { max: usize },
    #[error("too many connections: raise the server's limit of open files")]
    OpenFiles,
    #[error("the caller's connections have used up its share of the server's memory")]
    ConnectionMemory,
    #[error("the caller has used up its share of the server's memory for calls: try again")]
    Memory,
    #[error("the TLS handshake or the first bytes take too long")]
    SlowHandshake,
    #[error("the headers arrive too slowly")]
    SlowHeaders,
    #[error("the request arrives too slowly")]
    SlowRequest,
    #[error("the caller reads its responses too slowly")]
    SlowResponse,
}

impl Exceeded {
    /// A refusal is a status, not the region error `server_is_busy`, which is final to TiKV's
    /// client for Rust. TiKV's clients repeat a call that fails with a status, after a pause.
    pub(crate) fn status(self) -> Status {
        Status::resource_exhausted(self.to_string())
    }

    pub(crate) fn response(self, is_grpc: bool) -> Response<Body> {
        if is_grpc {
            return self.status().into_http();
        }
        let mut response = Response::new(Body::new(format!("{self}\n")));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        *response.status_mut() = self.http_status();
        if self.http_status() == StatusCode::TOO_MANY_REQUESTS {
            response.headers_mut().insert(RETRY_AFTER, 1.into());
        }
        response
    }

    /// Whether the same request would always be refused, because it is too large.
    pub(crate) fn is_of_size(self) -> bool {
        self.http_status() == StatusCode::PAYLOAD_TOO_LARGE
    }

    pub(crate) fn http_status(self) -> StatusCode {
        use Exceeded::*;
        match self {
            Size { .. } | DecodedSize { .. } | Elements { .. } | Nesting { .. } => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            Headers { .. } => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Rate { .. } | ReaderWrites { .. } | Calls { .. } | Connections { .. } | Memory => {
                StatusCode::TOO_MANY_REQUESTS
            }
            OpenFiles | ConnectionMemory => StatusCode::SERVICE_UNAVAILABLE,
            SlowHandshake | SlowHeaders | SlowRequest | SlowResponse => StatusCode::REQUEST_TIMEOUT,
        }
    }
}
