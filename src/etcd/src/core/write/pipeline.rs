//! The records *in flight*: their commits have begun, and the writer has not seen them end.
//!
//! A commit takes a round trip between the stores. If the next batch waited for it, a write would
//! take up to two. So the writer drafts the next record on those in flight, and sends it *early*.
//! Large records go one at a time: they cost more than their round trip, and a store may process
//! them out of order.
//!
//! # Invariants
//! 1. Each record in flight follows the one before it, and fails if that one fails.
//! 2. Only drafts see a record before it is committed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use proto::chain::{Chain, TxnName};
use tokio::sync::oneshot;

use super::commit::{Commit, Fate, Report, Sealed};
use super::queue::Pending;
use super::timestamps::AGE_MAX;
use crate::core::error::{Error, Result};
use crate::core::kv::request::Outcome;
use crate::core::log::tail::Tail;
use crate::core::state::view::View;
use crate::core::store::Space;

/// No batch begins behind a record that has been in flight for this long, and so has stalled.
const STALLED_AFTER: Duration = Duration::from_millis(400);
/// After a chain has broken, none is tried for this long. Stores of earlier releases break all.
const CHAIN_PAUSE: Duration = Duration::from_millis(250);

/// A batch that was executed.
pub(super) struct Executed {
    pub(super) sealed: Sealed,
    pub(super) requests: Vec<Pending>,
    pub(super) outcomes: Vec<Result<Outcome>>,
    pub(super) commit_ts_min: u64,
    /// Whether this gateway has written the previous record, and knows of no rival.
    pub(super) is_uncontested: bool,
    pub(super) times: AttemptTimes,
}

#[derive(Clone, Copy)]
pub(super) struct AttemptTimes {
    pub(super) began: Duration,
    pub(super) execution: Duration,
}

/// A record that has left the pipeline.
pub(super) struct Ended {
    pub(super) sealed: Arc<Sealed>,
    pub(super) times: AttemptTimes,
    pub(super) report: Report,
}

struct InFlight {
    sealed: Arc<Sealed>,
    times: AttemptTimes,
    request_count: usize,
    is_chained: bool,
    fate: Fate,
    report: oneshot::Receiver<Report>,
}

impl InFlight {
    fn name(&self) -> TxnName {
        let primary = self.sealed.record.head.position().summary();
        TxnName { primary, start_ts: self.sealed.stamp.timestamp }
    }
}

pub(super) struct Pipeline {
    tail: Arc<Tail>,
    /// The oldest record is the first.
    records: VecDeque<InFlight>,
    unchained_until: Duration,
}

impl Pipeline {
    pub(super) fn new(tail: Arc<Tail>) -> Pipeline {
        Pipeline { tail, records: VecDeque::new(), unchained_until: Duration::ZERO }
    }

    /// Whether one more record may be in flight.
    pub(super) fn has_room(&self) -> bool {
        let Some(oldest) = self.records.front() else { return true };
        let now = self.tail.store.now();
        self.records.len() < self.tail.limits.records_in_flight_max
            && self.records.iter().all(|record| record.is_chained)
            && now >= self.unchained_until
            && now - oldest.times.began < STALLED_AFTER
    }

    /// Whether this many waiting requests are worth an early record. A record costs every store a
    /// sync, however few requests it has, so the first ones of a burst must not get one each.
    pub(super) fn is_worth_record(&self, waiting: usize) -> bool {
        let in_flight: usize = self.records.iter().map(|record| record.request_count).sum();
        waiting >= in_flight.max(1)
    }

    pub(super) fn newest(&self) -> Option<&Sealed> {
        self.records.back().map(|newest| &*newest.sealed)
    }

    /// Adds to a view those records in flight that continue it.
    pub(super) fn extend(&self, view: &mut View) {
        for InFlight { sealed, .. } in &self.records {
            if view.head == sealed.previous {
                view.add_layer();
                view.append(Arc::clone(&sealed.record));
            }
        }
    }

    /// Waits until each record in flight is in the view, or has failed.
    pub(super) async fn await_fates(&self) {
        if let Some(newest) = self.records.back() {
            // A failure is taken with the report of its record.
            let _ = newest.fate.clone().await;
        }
    }

    /// Adds a record. Returns its commit, which the caller has to run.
    pub(super) fn push(&mut self, batch: Executed) -> BoxFuture<'static, ()> {
        let Executed { sealed, requests, outcomes, commit_ts_min, is_uncontested, times } = batch;
        let sealed = Arc::new(sealed);
        let request_count = requests.len();
        let is_chained = is_uncontested && self.may_chain(&sealed);
        let previous = self.records.back();
        let chain = previous.map_or(Chain::First, |previous| Chain::After(previous.name()));
        let oldest = self.records.front().map_or(&sealed, |oldest| &oldest.sealed);
        let commit = Commit {
            sealed: Arc::clone(&sealed),
            requests,
            outcomes,
            chain: is_chained.then_some(chain),
            previous: previous.map(|previous| previous.fate.clone()),
            commit_ts_min,
            lead: sealed.moment.stamped_by.saturating_sub(oldest.moment.stamped_by),
        };

        let (fate_sender, fate) = oneshot::channel();
        let fate = fate.map(|sent| sent.unwrap_or(Err(Error::Stopped))).boxed().shared();
        let (report_sender, report) = oneshot::channel();
        self.records.push_back(InFlight { sealed, times, request_count, is_chained, fate, report });
        let tail = Arc::clone(&self.tail);
        Box::pin(async move {
            let report = commit.run(&tail).await;
            // Both receivers are dropped only together with this future.
            let _ = fate_sender.send(report.result.clone());
            let _ = report_sender.send(report);
        })
    }

    fn may_chain(&self, sealed: &Sealed) -> bool {
        let now = self.tail.store.now();
        let weight = sealed.record.head.log_weight - sealed.previous.log_weight;
        weight <= self.tail.limits.chained_weight_max
            && sealed.space == Space::Free
            && now - sealed.stamp.asked_at < AGE_MAX
            && now >= self.unchained_until
    }

    /// Waits for the end of the oldest record, if there is one. Dropping the future loses nothing.
    pub(super) async fn pop(&mut self) -> Option<Ended> {
        let oldest = self.records.front_mut()?;
        let report = (&mut oldest.report).await.expect("a commit runs to its end");
        if report.has_broken_chain() {
            self.unchained_until = self.tail.store.now() + CHAIN_PAUSE;
        }
        let InFlight { sealed, times, .. } = self.records.pop_front()?;
        Some(Ended { sealed, times, report })
    }
}
