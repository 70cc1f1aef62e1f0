//! Brings the view up to the end of the log, which makes a read linearizable.
//!
//! 1. **Check.** One call reads the last summary, without a timestamp and past all locks. The
//!    summary is the primary key of its record, so it exists exactly if the record is committed.
//!    Usually the view has that record, or the writer is about to push it.
//! 2. **Catch up.** Otherwise a transaction reads the missing records ([`Tail::read_end`]).
//!
//! In each step, the requests that wait at its start share its calls.

use std::pin::pin;
use std::time::Duration;

use client::ScanOptions;
use futures::future::select;
use tokio::sync::{mpsc, oneshot};

use super::tail::{SyncRequest, Tail};
use crate::core::error::{Error, Result};
use crate::core::keys::LOG_END;
use crate::core::state::record::Head;
use crate::core::state::view::View;
use crate::core::tasks::Tasks;

/// A check begins when an earlier one has ended, or has run for this long.
const CHECK_SPACING: Duration = Duration::from_millis(1);
const CHECKS_MAX: usize = 32;
/// The commit of an own record may have lost its answer, so after this time the record is read.
const WAIT_STEP: Duration = Duration::from_millis(200);
/// A pushed record is awaited for longer: reading it would double the traffic of a slow link.
const PUSH_WAIT_MAX: Duration = Duration::from_secs(5);

/// What a check has found out about the view.
enum Found {
    Current,
    Behind,
}

impl Tail {
    /// Afterwards the view has every write that was acknowledged or seen before this call.
    pub(crate) async fn sync(&self) -> Result {
        let (request, synced) = oneshot::channel();
        self.checks.send(request).map_err(|_| Error::Stopped)?;
        synced.await.map_err(|_| Error::Stopped)?
    }

    /// Has the missing records read, and then answers `waiting`.
    pub(crate) fn catch_up(&self, waiting: Vec<SyncRequest>) {
        // The requests of a gateway that has stopped end when they are dropped.
        let _ = self.catch_ups.send(waiting);
    }

    pub(crate) async fn serve_checks(&self, mut requests: mpsc::UnboundedReceiver<SyncRequest>) {
        let mut running = Tasks::default();
        while let Some(first) = running.run_until(requests.recv()).await {
            match running.len() {
                0 => {}
                CHECKS_MAX => running.next_end().await,
                _ => drop(select(pin!(running.next_end()), self.store.sleep(CHECK_SPACING)).await),
            }
            let mut waiting = vec![first];
            while let Ok(request) = requests.try_recv() {
                waiting.push(request);
            }
            running.start(self.check_for(waiting));
        }
    }

    /// Makes one check, and answers `waiting` or passes them on to the second step.
    async fn check_for(&self, waiting: Vec<SyncRequest>) {
        match self.check_end().await {
            Ok(Found::Current) => answer(waiting, &Ok(())),
            Err(Error::Cluster(error)) if error.is_retryable() => {
                answer(waiting, &Err(error.into()));
            }
            // The second step also deals with breaks and with damaged data.
            Ok(Found::Behind) | Err(_) => self.catch_up(waiting),
        }
    }

    pub(crate) async fn serve_catch_ups(
        &self,
        mut requests: mpsc::UnboundedReceiver<Vec<SyncRequest>>,
    ) {
        let mut groups = Vec::new();
        while requests.recv_many(&mut groups, usize::MAX).await > 0 {
            let outcome = self.read_end(&[]).await.map(drop);
            groups.drain(..).for_each(|waiting| answer(waiting, &outcome));
        }
    }

    async fn check_end(&self) -> Result<Found> {
        let (known, position) = self.position()?;
        let rest = ScanOptions::range(known.position().summary(), LOG_END);
        let last_key = ScanOptions { reverse: true, limit: Some(1), ..rest };
        let found = self.store.scan_newest(position, last_key).await?.pairs.pop();
        self.counters.log_checks.increment();
        let last = match found {
            Some((key, value)) => Head::read(&key, value)?,
            None => Head::initial(),
        };
        let is_ahead = last.position() > known.position();
        if last == known || (is_ahead && self.await_record(&last).await) {
            self.note_contact();
            return Ok(Found::Current);
        }
        Ok(Found::Behind)
    }

    /// Returns whether a committed record has reached the view by itself.
    async fn await_record(&self, head: &Head) -> bool {
        let has_arrived = |view: &View| view.head.position() >= head.position();
        let began = self.store.now();
        while !has_arrived(&self.view.borrow()) {
            if self.store.now() - began >= self.arrival_timeout(head.writer) {
                return false;
            }
            let arrival = pin!(self.view.wait_until(has_arrived));
            select(arrival, self.store.sleep(WAIT_STEP)).await;
        }
        true
    }

    /// How long a check waits for a record of `writer` before it is read from the cluster.
    fn arrival_timeout(&self, writer: u64) -> Duration {
        if writer == self.writer {
            WAIT_STEP
        } else if self.links.is_up(writer) && self.accepts_pushes() {
            PUSH_WAIT_MAX
        } else {
            Duration::ZERO
        }
    }
}

fn answer(waiting: Vec<SyncRequest>, outcome: &Result) {
    for request in waiting {
        // The caller may have stopped waiting.
        let _ = request.send(outcome.clone());
    }
}
