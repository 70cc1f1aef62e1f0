//! Runs the attempts of a commit with conditions; [`crate::txn::request`] decides.

use std::sync::Arc;

use bytes::Bytes;

use super::commit_ttl;
use super::history::HistoryCheck;
use super::locks::LockHeartbeat;
use crate::client::Client;
use crate::core::Instant;
use crate::core::backoff::Backoff;
use crate::error::{Error, Result};
use crate::readers::ReaderKind;
use crate::region::machine_run::{MachineRun, TimestampCheck};
use crate::scanner::ScanOptions;
use crate::txn::Machine;
use crate::txn::request::{Attempt, KEYS_MAX, Prepared, Request};

impl Client {
    /// Commits a request, and returns the commit timestamp. If the future is dropped, an attempt
    /// that has begun goes on in the background.
    #[doc(hidden)]
    pub async fn commit(&self, request: Request) -> Result<u64> {
        let prepared = Arc::new(Prepared::new(request)?);
        let driver: &Client = self;
        let settings = &driver.settings;
        let deadline = driver.deadline();
        // An attempt that the deadline cuts off has an unknown outcome.
        let last_start = driver.now() + settings.budget / 10 * 9;
        let mut backoff = Backoff::new(settings.backoff_min, settings.backoff_max);
        loop {
            let error = match self.attempt_commit(&prepared, deadline).await {
                Err(error) if prepared.may_retry(&error) => error,
                result => return result,
            };
            let delay = driver.with_core(|core| core.delay(&mut backoff));
            if driver.now() + delay >= last_start {
                return Err(Error::Timeout { budget: settings.budget, last: error.to_string() });
            }
            self.transport().sleep(delay).await;
        }
    }

    async fn attempt_commit(&self, prepared: &Arc<Prepared>, deadline: Instant) -> Result<u64> {
        let driver: &Client = self;
        let settings = &driver.settings;
        let began = driver.now();
        let start_ts = self.timestamp_before(deadline).await?;
        self.require_bootstrapped()?;
        check_not_after("at", prepared.at(), start_ts)?;
        let history = self.history_check(prepared);
        if let Some(history) = &history {
            history.after_timestamp().await?;
        }
        let listed = match prepared.cleared().next() {
            Some(_) => Box::pin(self.list_cleared(prepared, start_ts, deadline)).await?,
            None => Vec::new(),
        };
        let ttl = commit_ttl(settings, prepared.size_bytes());
        let ttl_ms = (driver.now().since(began) + ttl).as_millis() as u64;
        let attempt =
            Attempt::new(Arc::clone(prepared), (start_ts, ttl_ms), listed, settings, deadline)?;
        let mut run =
            MachineRun::new(driver, attempt, settings, deadline).with_timestamp_check(history);
        let client = self.clone();
        let primary = prepared.primary().clone();
        let commit = async move {
            LockHeartbeat::during(run.until_done(), &client, &primary, start_ts, ttl).await;
            let ended = run.into_parts().0.finish();
            client.execute_in_background(ended.background);
            ended.result
        };
        driver.shared.background.run_to_end(commit).await
    }

    fn history_check(&self, prepared: &Prepared) -> Option<Arc<dyn TimestampCheck>> {
        let reads = Some(prepared.relied_on()).filter(|reads| !reads.is_empty())?;
        let client = self.clone();
        Some(Arc::new(HistoryCheck { client, start_ts: prepared.at(), reads, locks: None }))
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
            let mut scanner = snapshot.scanner(&options);
            while let Some(page) = scanner.next_page().await? {
                listed.extend(page.into_iter().map(|(key, _)| key));
            }
        }
        Ok(listed)
    }

    /// Fails unless the last timestamp has come from a cluster that has its first regions.
    pub(super) fn require_bootstrapped(&self) -> Result<()> {
        if self.latest_timestamp().is_some_and(|latest| latest.is_bootstrapped) {
            return Ok(());
        }
        let reason = "the cluster has no regions yet, or is being recovered, or has a version \
                      before 0.2.0";
        Err(Error::Refused(reason.to_owned()))
    }
}

/// Refuses a snapshot above a timestamp that was fetched after the caller has named it in `field`.
pub(super) fn check_not_after(field: &'static str, at: u64, now: u64) -> Result<()> {
    if at <= now {
        return Ok(());
    }
    Err(Error::invalid(field, format!("{at} is ahead of the cluster's timestamp {now}")))
}
