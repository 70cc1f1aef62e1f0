//! Commits a list of mutations with conditions, for which no transaction was open.
//!
//! A [`Request`] names its reads by a snapshot. It is checked once, and then tried
//! in attempts. Each is a commit of guarded mutations, which the stores check against the
//! newest version of their keys.
//!
//! # Exactly once
//! Callers and proxies send a request again, also to another node while the first one still works.
//! If the copies shared a start timestamp, one could roll back keys while the other commits the
//! primary. So **each attempt has a new start timestamp**, and the records of the primary key carry
//! the request's identity, by which the copies find each other.
//!
//! A copy may fail at another key because the first one has changed it. So before it reports a
//! conflict or a false condition, it asks the primary. That answer is final, because the failed
//! check would also stop every later copy.

mod prepared;

use std::sync::Arc;

use bytes::Bytes;

use self::prepared::Prepared;
pub use self::prepared::{KEYS_MAX, Request, Write};
use super::attempts::Attempts;
use super::commit::{CommitOutcome, Plan, commit};
use super::execution::{Execution, Role};
use super::history::HistoryCheck;
use crate::client::Client;
use crate::core::time::Instant;
use crate::core::txn_command::Answer;
use crate::error::{Class, Error, Result};
use crate::readers::ReaderKind;
use crate::region::scan::Scanner;
use crate::scan_options::ScanOptions;
use crate::timestamp::check_not_after;

impl Client {
    /// Commits a request, and returns the commit timestamp. If the future is dropped, an attempt
    /// that has begun to write goes on in the background.
    #[doc(hidden)]
    pub async fn commit(&self, request: Request) -> Result<u64> {
        let prepared = Arc::new(Prepared::new(request)?);
        let mut attempts = Attempts::new(self);
        loop {
            let error = match self.attempt_commit(&prepared, attempts.deadline()).await {
                Err(error) if prepared.may_retry(&error) => error,
                result => return result,
            };
            if !attempts.pause().await {
                let budget = self.settings.trying_time();
                return Err(Error::Timeout { budget, last: error.to_string() });
            }
        }
    }

    async fn attempt_commit(&self, prepared: &Arc<Prepared>, deadline: Instant) -> Result<u64> {
        let began = self.now();
        let start_ts = self.timestamp_before(self.settings.end_of_trying(deadline)).await?;
        self.require_bootstrapped()?;
        prepared.at().map_or(Ok(()), |at| check_not_after("at", at, start_ts))?;
        let history = self.history_check(prepared);
        if let Some(history) = &history {
            history.after_timestamp().await?;
        }
        let listed = match prepared.cleared().next() {
            Some(_) => Box::pin(self.list_cleared(prepared, start_ts, deadline)).await?,
            None => Vec::new(),
        };
        let plan = Plan { history, ..prepared.plan(start_ts, began, listed)? };
        let writing = write(self.clone(), Arc::clone(prepared), plan, deadline);
        self.shared.background.run_to_end(writing).await
    }

    fn history_check(&self, prepared: &Prepared) -> Option<HistoryCheck> {
        let start_ts = prepared.at()?;
        let reads = Some(prepared.relied_on()).filter(|reads| !reads.is_empty())?;
        Some(HistoryCheck { client: self.clone(), start_ts, reads, locks: None })
    }

    /// The keys of the deleted ranges, or at least more of them than a commit may have.
    async fn list_cleared(
        &self,
        prepared: &Prepared,
        start_ts: u64,
        deadline: Instant,
    ) -> Result<Vec<Bytes>> {
        let mut snapshot = self.snapshot_for(ReaderKind::Transaction, start_ts);
        snapshot.last_deadline = Some(deadline);
        let mut listed = Vec::new();
        for range in Vec::from_iter(prepared.cleared()) {
            let limit = Some((KEYS_MAX + 1 - listed.len()) as u64);
            let options = ScanOptions { limit, keys_only: true, ..range.into() };
            let mut scanner = Scanner::new(snapshot.pages(&options), options);
            while let Some(page) = scanner.next_page().await? {
                listed.extend(page.pairs.into_iter().map(|(key, _)| key));
            }
        }
        Ok(listed)
    }
}

/// The part of an attempt that runs to its end, even if the caller has left.
async fn write(
    client: Client,
    prepared: Arc<Prepared>,
    plan: Plan,
    deadline: Instant,
) -> Result<u64> {
    let start_ts = plan.start_ts;
    match commit(&client, plan, deadline).await {
        // Without locks there was only one request, which has asked the primary itself.
        CommitOutcome { result: Err(error), cleanup: Some(rollback) }
            if error.class() == Class::Conflict =>
        {
            // No later attempt or copy should wait for these locks. After a failure they expire.
            _ = Execution::new(&client, Role::Writer, deadline).run(vec![rollback]).await;
            if prepared.may_retry(&error) {
                return Err(error);
            }
            find_copy(&client, &prepared, start_ts, deadline).await?.ok_or(error)
        }
        CommitOutcome { result, cleanup } => {
            client.execute_in_background(cleanup);
            result
        }
    }
}

/// Asks the primary for the commit timestamp of another copy of the request.
async fn find_copy(
    client: &Client,
    prepared: &Prepared,
    start_ts: u64,
    deadline: Instant,
) -> Result<Option<u64>> {
    let Some(search) = prepared.search(start_ts) else { return Ok(None) };
    match Execution::new(client, Role::Writer, deadline).run(vec![search]).await.as_deref() {
        Ok([(_, Answer::Prewrite(found))]) if found.committed_before > 0 => {
            Ok(Some(found.committed_before))
        }
        // The store has looked for a copy before it refused the search's own mutation.
        Err(Error::ConditionFailed { .. }) => Ok(None),
        Err(failure) => Err(failure.clone()),
        Ok(_) => Err(Error::Malformed("a guard that cannot hold has held".to_owned())),
    }
}
