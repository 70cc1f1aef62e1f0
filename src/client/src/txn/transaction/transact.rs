//! Ends one attempt of [`crate::Database::transact`].

use futures::FutureExt;

use super::Transaction;
use crate::core::Instant;
use crate::error::Result;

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

/// The result of an attempt, and whether it has failed in a way that another attempt may not.
pub(crate) struct AttemptOutcome<T> {
    pub(crate) result: Result<T>,
    pub(crate) has_conflicted: bool,
}

impl Transaction {
    /// Makes all calls end at this time, whatever their budget is.
    pub(crate) fn end_calls_at(&mut self, deadline: Instant) {
        self.snapshot.last_deadline = Some(deadline);
    }

    /// Commits if the body has succeeded, and else rolls back.
    pub(crate) async fn end_attempt<T>(
        mut self,
        body: BodyOutcome<Result<T>>,
    ) -> AttemptOutcome<T> {
        if !body.has_waited {
            // Without a wait, the caller can have learned of no commit since the start.
            self.lower_bound = Some(self.start_ts());
        }
        match body.result {
            Ok(value) => {
                // Conflicts that the body has handled do not count: a commit with an unknown
                // outcome must not be repeated.
                let result = self.finish().await.map(|_| value);
                let has_conflicted = result.as_ref().is_err_and(|error| error.is_conflict());
                AttemptOutcome { result, has_conflicted }
            }
            Err(error) => {
                // The error of the body is returned. If the rollback fails, the locks expire.
                let client = self.snapshot.client().clone();
                client.transport().before(self.snapshot.deadline(), self.roll_back()).await;
                AttemptOutcome { result: Err(error), has_conflicted: self.has_lock_conflicted }
            }
        }
    }
}
