//! [`Client::run`]: runs a closure in a transaction and retries it on conflicts.

use std::pin::Pin;

use crate::client::Client;
use crate::core::backoff::Backoff;
use crate::error::Error;

use super::{Transaction, TxnOptions};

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
        let deadline = self.driver.deadline(&self.settings);
        let mut backoff = Backoff::new(self.settings.backoff_min, self.settings.backoff_max);
        loop {
            let mut txn = self.begin(options).await?;
            let (error, is_conflict) = match body(&mut txn).await {
                Ok(value) => match txn.finish().await {
                    Ok(_) => return Ok(value),
                    // Conflicts that `body` has handled do not count: a commit with an unknown
                    // outcome must not be repeated.
                    Err(error) => {
                        let is_conflict = error.is_conflict();
                        (E::from(error), is_conflict)
                    }
                },
                Err(error) => {
                    // The error of the body is returned. If the rollback fails, the locks expire.
                    let _ = txn.roll_back().await;
                    (error, txn.conflicted)
                }
            };
            if !is_conflict || self.driver.now() >= deadline {
                return Err(error);
            }
            let delay = self.driver.with_core(|core| core.delay(&mut backoff));
            tokio::time::sleep(delay).await;
        }
    }
}
