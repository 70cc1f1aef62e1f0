//! Paces the attempts at a transaction or a commit, which is repeated after conflicts.

use std::time::Duration;

use crate::client::Client;
use crate::core::backoff::Backoff;
use crate::core::{Instant, Settings};
use crate::error::{Error, Result};

/// A call of a transaction ends by itself at the deadline, with an error that names the cause. It
/// has this long to return that.
const REPORTING_TIME: Duration = Duration::from_millis(50);

/// The attempts at one transaction, which share the time budget of their client.
#[derive(Debug)]
pub struct Attempts<'a> {
    client: &'a Client,
    deadline: Instant,
    /// No further attempt begins after this time.
    last_start: Instant,
    backoff: Backoff,
}

impl Attempts<'_> {
    /// All attempts end at the deadline, and none begins shortly before it.
    pub fn new(client: &Client) -> Attempts<'_> {
        let deadline = client.deadline();
        let last_start = last_start_before(deadline, &client.settings);
        let backoff = Backoff::new(client.settings.backoff_min, client.settings.backoff_max);
        Attempts { client, deadline, last_start, backoff }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Waits before the next attempt. Returns false at once if there is no time for one.
    pub async fn pause(&mut self) -> bool {
        let start = self.client.now() + self.client.with_core(|core| core.delay(&mut self.backoff));
        if start >= self.last_start {
            return false;
        }
        self.client.transport().sleep_until(start).await;
        true
    }

    /// Ends a wait at the deadline. `what` names it in the error.
    pub(crate) async fn bound<T>(
        &self,
        what: &str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let outcome = self.client.transport().before(self.deadline + REPORTING_TIME, work).await;
        outcome.unwrap_or_else(|| {
            let budget = self.client.settings.budget;
            Err(Error::Timeout { budget, last: format!("{what} has not ended") })
        })
    }
}

/// The last time at which a commit is tried again. One that the deadline cuts off has an unknown
/// outcome, so a tenth of the budget is left for it.
pub(super) fn last_start_before(deadline: Instant, settings: &Settings) -> Instant {
    settings.end_of_trying(deadline).min(deadline - settings.budget / 10)
}
