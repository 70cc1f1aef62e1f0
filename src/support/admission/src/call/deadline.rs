//! The time that a client has given its call.

use std::time::Duration;

use tokio::time::Instant;
use tonic::codegen::http::{HeaderMap, Request};

/// An extension of a request that has a time limit.
#[derive(Clone, Copy)]
pub struct Deadline(pub Instant);

impl Deadline {
    /// Must be called as the request arrives. tonic sets a timer of its own just after that, and
    /// reports the call as cancelled unless the service answers first.
    pub fn note<B>(mut request: Request<B>) -> Request<B> {
        if let Some(deadline) = Deadline::of(request.headers()) {
            request.extensions_mut().insert(deadline);
        }
        request
    }

    /// The deadline of a request with these headers, counted from now.
    pub fn of(headers: &HeaderMap) -> Option<Deadline> {
        Some(Deadline(Instant::now() + time_left(headers)?))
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
