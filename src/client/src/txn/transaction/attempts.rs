//! Repeats a transaction after conflicts, for [`crate::Database::transact`].

use std::time::Duration;

use futures::FutureExt;

use super::Transaction;
use crate::client::Client;
use crate::core::Instant;
use crate::core::backoff::Backoff;
use crate::error::{Error, Result};

/// A call of a transaction ends by itself at the deadline, with an error that names the cause. It
/// has this long to return that.
const REPORTING_TIME: Duration = Duration::from_millis(50);

/// What the body of a transaction has returned.
pub(crate) struct BodyOutcome<R> {
    result: R,
    has_waited: bool,
}

/// Runs the body of a transaction, and notes whether it had to wait.
pub(crate) async fn note_waiting<F: Future + Unpin>(mut body: F) -> BodyOutcome<F::Output> {
    match (&mut body).now_or_never() {
        Some(result) => BodyOutcome { result, has_waited: false },
        None => BodyOutcome { result: body.await, has_waited: true },
    }
}

/// The attempts at one transaction, which share one time budget.
pub(crate) struct Attempts<'a> {
    client: &'a Client,
    deadline: Instant,
    /// No further attempt begins after this time.
    last_start: Instant,
    backoff: Backoff,
}

impl Attempts<'_> {
    /// All attempts end at the deadline. None begins shortly before it, because a commit that is
    /// cut off has an unknown outcome.
    pub(crate) fn new(client: &Client) -> Attempts<'_> {
        let deadline = client.deadline();
        let last_start = client.now() + client.settings.budget / 10 * 9;
        let backoff = Backoff::new(client.settings.backoff_min, client.settings.backoff_max);
        Attempts { client, deadline, last_start, backoff }
    }

    /// Makes all calls of a transaction end at the deadline.
    pub(crate) fn bound_calls(&self, txn: &mut Transaction) {
        txn.snapshot.last_deadline = Some(self.deadline);
    }

    /// Ends any other wait at the deadline. `what` names it in the error.
    pub(crate) async fn bound<T>(
        &self,
        what: &str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let left = self.deadline.since(self.client.now());
        self.client
            .transport()
            .within(left.saturating_add(REPORTING_TIME), work)
            .await
            .unwrap_or_else(|| {
                let budget = self.client.settings.budget;
                Err(Error::Timeout { budget, last: format!("{what} has not ended") })
            })
    }

    /// Commits an attempt, or rolls it back. Returns the final result, or else `None` after the
    /// pause before the next attempt.
    pub(crate) async fn end<T>(
        &mut self,
        mut txn: Transaction,
        outcome: BodyOutcome<Result<T>>,
    ) -> Option<Result<T>> {
        if !outcome.has_waited {
            // Without a wait, the caller can have learned of no commit since the start.
            txn.commit_bound = Some(txn.start_ts());
        }
        let (error, is_conflict) = match outcome.result {
            Ok(value) => match txn.finish().await {
                Ok(_) => return Some(Ok(value)),
                // Conflicts that the body has handled do not count: a commit with an unknown
                // outcome must not be repeated.
                Err(error) => {
                    let is_conflict = error.is_conflict();
                    (error, is_conflict)
                }
            },
            Err(error) => {
                // The error of the body is returned. If the rollback fails, the locks expire.
                let left = txn.snapshot.deadline().since(self.client.now());
                self.client.transport().within(left, txn.roll_back()).await;
                (error, txn.conflicted)
            }
        };
        let driver = self.client;
        if !is_conflict {
            return Some(Err(error));
        }
        let delay = driver.with_core(|core| core.delay(&mut self.backoff));
        if driver.now() + delay >= self.last_start {
            return Some(Err(error));
        }
        driver.transport().sleep(delay).await;
        None
    }
}
