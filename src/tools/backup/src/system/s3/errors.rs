//! Turns the errors of `object_store` into those that [`crate::files`] describes. In addition, an
//! unmet condition of a request is [`ErrorKind::AlreadyExists`].
//!
//! Of a server's answer, only the status, the error code and the message are shown. The rest may
//! repeat the request with its session token.

use std::error::Error;
use std::fmt::Display;
use std::io::{self, ErrorKind};

use admin::text;
use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};
use reqwest::StatusCode;
use tokio_rustls::rustls;

/// The codes of temporary errors, whatever the status of the answer is.
const TEMPORARY_CODES: [&str; 6] = [
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
];
/// The codes by which S3, and the services that issue the keys of a role, ask for fewer requests.
const THROTTLING_CODES: [&str; 8] = [
    "RequestLimitExceeded",
    "RequestThrottled",
    "SlowDown",
    "SlowDownRead",
    "SlowDownWrite",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
];
/// A longer message of a server is cut.
const MESSAGE_CHARS_MAX: usize = 300;

/// The storage works, but asks for fewer requests.
#[derive(Debug, thiserror::Error)]
#[error("the storage asks to slow down: {0}")]
struct Throttled(String);

pub(super) fn is_throttled(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Throttled>())
}

pub(super) fn unavailable(reason: impl Display) -> io::Error {
    io::Error::new(ErrorKind::HostUnreachable, format!("the storage is unavailable: {reason}"))
}

pub(super) fn explain(error: object_store::Error) -> io::Error {
    use object_store::Error::{AlreadyExists, NotFound, Precondition};

    if let Some(request) = find::<RetryError>(&error)
        && let Some(status) = request.status()
    {
        return explain_answer(status, request.body().unwrap_or_default());
    }
    if let Some(tls) = find::<rustls::Error>(&error) {
        match tls {
            rustls::Error::InvalidCertificate(_) => {
                return io::Error::other(format!("{tls}; AWS_CA_BUNDLE names other authorities"));
            }
            rustls::Error::InvalidMessage(_) => {
                return io::Error::other(format!("the endpoint does not speak TLS: {tls}"));
            }
            _ => {}
        }
    }
    if find::<HttpError>(&error).is_some_and(|http| http.kind() != HttpErrorKind::InvalidRequest) {
        return unavailable(root_cause(&error));
    }
    let kind = match error {
        NotFound { .. } => ErrorKind::NotFound,
        AlreadyExists { .. } | Precondition { .. } => ErrorKind::AlreadyExists,
        _ => ErrorKind::Other,
    };
    io::Error::new(kind, root_cause(&error))
}

pub(super) fn explain_answer(status: StatusCode, body: &str) -> io::Error {
    use ErrorKind::{AlreadyExists, InvalidInput, NotFound, Other, PermissionDenied, Unsupported};

    let code =
        element(body, "Code").filter(|code| code.chars().all(|sign| sign.is_ascii_alphanumeric()));
    let code = code.unwrap_or_default();
    let mut answer = if code.is_empty() { status.to_string() } else { format!("{status}, {code}") };
    if let Some(message) = element(body, "Message").filter(|message| !message.is_empty()) {
        answer += &format!(": {}", readable(message));
    }
    // The answer to HEAD has no body, so a 503 without a body counts as `SlowDown`.
    let is_bare_slow_down = status == StatusCode::SERVICE_UNAVAILABLE && body.is_empty();
    if status == StatusCode::TOO_MANY_REQUESTS
        || is_bare_slow_down
        || THROTTLING_CODES.contains(&code)
    {
        return io::Error::new(ErrorKind::HostUnreachable, Throttled(answer));
    }
    let (kind, reason) = match (status.as_u16(), code) {
        _ if TEMPORARY_CODES.contains(&code) => return unavailable(answer),
        (408 | 500 | 502.., _) => return unavailable(answer),
        (_, "NoSuchBucket") => (Other, "there is no such bucket"),
        (_, "NoSuchUpload") => (Other, "the upload was aborted"),
        (_, "InvalidAccessKeyId") => (PermissionDenied, "AWS_ACCESS_KEY_ID is wrong"),
        (_, "SignatureDoesNotMatch") => (PermissionDenied, "AWS_SECRET_ACCESS_KEY is wrong"),
        (_, "ExpiredToken" | "InvalidToken") => {
            (PermissionDenied, "AWS_SESSION_TOKEN is wrong or has expired")
        }
        (_, "InvalidIdentityToken" | "ExpiredTokenException" | "IDPRejectedClaim") => {
            (PermissionDenied, "STS refuses the token in AWS_WEB_IDENTITY_TOKEN_FILE")
        }
        (_, "RequestTimeTooSkewed") => (Other, "the clocks of this machine and the storage differ"),
        (_, "AuthorizationHeaderMalformed") => (Other, "AWS_REGION or AWS_ACCESS_KEY_ID is wrong"),
        (401 | 403, _) => (PermissionDenied, "the keys are wrong, or lack a permission"),
        (404, _) => (NotFound, "there is no such object"),
        (304 | 412, _) => (AlreadyExists, "the object has changed"),
        (416, _) => (InvalidInput, "the object is shorter than expected"),
        (501, _) => (Unsupported, "the storage does not support the request"),
        _ => (Other, "the storage has refused the request"),
    };
    io::Error::new(kind, format!("{reason} ({answer})"))
}

/// The contents of the first XML element with this name.
fn element<'a>(body: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = body.split_once(&format!("<{name}>"))?;
    rest.split_once(&format!("</{name}>")).map(|(contents, _)| contents)
}

/// Makes one short line of the contents of an element.
fn readable(contents: &str) -> String {
    let mut message: String = contents.chars().take(MESSAGE_CHARS_MAX).collect();
    let entities = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&apos;", "'"),
        ("&#39;", "'"),
        ("&amp;", "&"),
    ];
    for (entity, sign) in entities {
        message = message.replace(entity, sign);
    }
    text::line(&message)
}

/// The text of the innermost error. The outer ones add only URLs and the names of libraries.
pub(super) fn root_cause(error: &object_store::Error) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn find<T: Error + 'static>(error: &object_store::Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |&outer| {
        match outer.downcast_ref::<io::Error>() {
            // Its method `source` would skip the wrapped error.
            Some(wrapper) => wrapper.get_ref().map(|inner| inner as &(dyn Error + 'static)),
            None => outer.source(),
        }
    })
}
