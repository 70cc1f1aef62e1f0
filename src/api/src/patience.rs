//! Ends a wait for a lock before the caller's deadline, so that the caller learns who holds it.

use std::time::Duration;

use admission::Deadline;
use client::{Client, Error, Settings};
use tokio::time::{Instant, sleep_until};

/// This part of the caller's time is left for the response.
const RESPONSE_PARTS: u32 = 10;

/// Runs `work` with a client that gives up before the deadline.
///
/// If it gives up for another reason than a lock, the deadline passes first. Only then does the
/// caller allow more time for its next attempt, which a slow call needs.
pub(super) async fn before<T, F: Future<Output = Result<T, Error>>>(
    deadline: Option<Deadline>,
    client: &Client,
    work: impl FnOnce(Client) -> F,
) -> Result<T, Error> {
    let usual = client.settings();
    let began = Instant::now();
    let time_left = deadline.map_or(Duration::MAX, |Deadline(end)| end - began);
    let budget = usual.budget.min(time_left - time_left / RESPONSE_PARTS);
    let outcome = work(client.with_settings(Settings { budget, ..usual })).await;
    let is_slow = match &outcome {
        Err(Error::Timeout { .. }) => true,
        Err(Error::Undetermined(_)) => began.elapsed() >= budget,
        _ => false,
    };
    if is_slow && budget < usual.budget {
        sleep_until(began + time_left).await;
    }
    outcome
}
