//! The time that a client has given its call.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response, StatusCode};

use crate::refusals::plain_response;

/// An extension of a request that has a time limit.
#[derive(Clone, Copy)]
pub struct Deadline(pub Instant);

impl Deadline {
    /// Must be called as the request arrives. tonic sets a timer of its own just after that, and
    /// reports the call as cancelled unless the service answers first.
    pub(super) fn note<B>(request: &mut Request<B>) -> Option<Deadline> {
        let deadline = Deadline(Instant::now() + time_left(request.headers())?);
        request.extensions_mut().insert(deadline);
        Some(deadline)
    }

    /// Ends a call that is not in gRPC before tonic does. tonic's response has the HTTP status 200,
    /// which such a caller takes for success.
    pub(super) async fn end_plain_call<E>(
        self,
        response: impl Future<Output = Result<Response<Body>, E>>,
    ) -> Result<Response<Body>, E> {
        timeout_at(self.0, response).await.unwrap_or_else(|_| {
            let text = "the deadline of grpc-timeout has passed; a write may still take effect";
            Ok(plain_response(StatusCode::GATEWAY_TIMEOUT, text))
        })
    }
}

fn time_left(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * number.parse::<u32>().ok()?)
}
