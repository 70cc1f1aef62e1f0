//! Repeats a transaction after conflicts, for [`Client::run`] and [`crate::Database::transact`].

use std::pin::Pin;
use std::time::Duration;

use futures::FutureExt;

use super::{Transaction, TxnOptions};
use crate::client::Client;
use crate::core::Instant;
use crate::core::backoff::Backoff;
use crate::error::Error;

/// A call of a transaction ends by itself at the deadline, with an error that names the cause. It
/// has this long to return that.
const REPORTING_TIME: Duration = Duration::from_millis(50);

/// The future that the closure of [`Client::run`] returns: `Box::pin(async move { … })`.
pub type TxnFuture<'t, T, E> = Pin<Box<dyn Future<Output = Result<T, E>> + Send + 't>>;

impl Client {
    /// Runs `body` in a transaction and commits it. Returns the result of `body`.
    ///
    /// After a conflict, a deadlock or a rollback by another client, `body` is run again in a new
    /// transaction until the client's time budget is used up. So it must have no side effects
    /// outside of the transaction. After any other error the transaction is rolled back and the
    /// error is returned. A commit with an unknown outcome is returned as [`Error::Undetermined`]
    /// and not retried. An error of `body` counts as a conflict if its last request for locks had
    /// one.
    ///
    /// A `body` that only writes, and waits for nothing, saves the round trip for a second
    /// timestamp. Its commit is ordered after all that were acknowledged before this call.
    ///
    /// ```no_run
    /// # async fn example(client: client::Client) -> Result<(), client::Error> {
    /// let seen = client
    ///     .run(client::TxnOptions::optimistic(), |txn| {
    ///         Box::pin(async move {
    ///             let value = txn.get("counter").await?;
    ///             txn.put("copy", value.clone().unwrap_or_default()).await?;
    ///             Ok::<_, client::Error>(value)
    ///         })
    ///     })
    ///     .await?;
    /// # drop(seen);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run<T, E, F>(&self, options: TxnOptions, mut body: F) -> Result<T, E>
    where
        E: From<Error>,
        F: for<'t> FnMut(&'t mut Transaction) -> TxnFuture<'t, T, E>,
    {
        let mut attempts = Attempts::new(self);
        loop {
            let mut txn = self.begin(options).await?;
            let outcome = note_waiting(body(&mut txn)).await;
            if let Some(result) = attempts.end(txn, outcome).await {
                return result;
            }
        }
    }
}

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
    pub(crate) fn new(client: &Client) -> Attempts<'_> {
        let deadline = client.driver.deadline(&client.settings);
        let backoff = Backoff::new(client.settings.backoff_min, client.settings.backoff_max);
        Attempts { client, deadline, last_start: deadline, backoff }
    }

    /// For attempts that all end at the deadline. None begins shortly before it, because a commit
    /// that is cut off has an unknown outcome.
    pub(crate) fn bounded(client: &Client) -> Attempts<'_> {
        let last_start = client.driver.now() + client.settings.budget / 10 * 9;
        Attempts { last_start, ..Attempts::new(client) }
    }

    /// Makes all calls of a transaction end at the deadline.
    pub(crate) fn bound_calls(&self, txn: &mut Transaction) {
        txn.snapshot.last_deadline = Some(self.deadline);
    }

    /// Ends any other wait at the deadline. `what` names it in the error.
    pub(crate) async fn bound<T, E: From<Error>>(
        &self,
        what: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let left = self.deadline.since(self.client.driver.now());
        tokio::time::timeout(left.saturating_add(REPORTING_TIME), work).await.unwrap_or_else(|_| {
            let budget = self.client.settings.budget;
            Err(Error::Timeout { budget, last: format!("{what} has not ended") }.into())
        })
    }

    /// Commits an attempt, or rolls it back. Returns the final result, or else `None` after the
    /// pause before the next attempt.
    pub(crate) async fn end<T, E: From<Error>>(
        &mut self,
        mut txn: Transaction,
        outcome: BodyOutcome<Result<T, E>>,
    ) -> Option<Result<T, E>> {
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
                    (E::from(error), is_conflict)
                }
            },
            Err(error) => {
                // The error of the body is returned. If the rollback fails, the locks expire.
                let left = txn.snapshot.deadline().since(self.client.driver.now());
                let _ = tokio::time::timeout(left, txn.roll_back()).await;
                (error, txn.conflicted)
            }
        };
        let driver = &self.client.driver;
        if !is_conflict {
            return Some(Err(error));
        }
        let delay = driver.with_core(|core| core.delay(&mut self.backoff));
        if driver.now() + delay >= self.last_start {
            return Some(Err(error));
        }
        tokio::time::sleep(delay).await;
        None
    }
}
