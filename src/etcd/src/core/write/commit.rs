//! Commits one record, and answers its requests.
//!
//! 1. A small record is sent at once as a *chained* commit. The store commits it only together with
//!    the record in flight before it.
//! 2. The record waits for that previous one, and shares its failure.
//! 3. Unless step 1 has succeeded, an ordinary transaction commits the record. It has the same
//!    start timestamp, so the record is committed once, even if only the answer to step 1 was lost.
//! 4. The record enters the view, and its requests are answered.

use std::sync::Arc;
use std::time::Duration;

use client::{ChainedCommit, ChainedOutcome, Pair};
use futures::future::{BoxFuture, Shared};
use proto::chain::Chain;

use super::queue::Pending;
use super::timestamps::{AGE_MAX, Stamp};
use crate::core::breaks::HistoryPosition;
use crate::core::error::{Error, Result};
use crate::core::kv::request::Outcome;
use crate::core::log::tail::Tail;
use crate::core::state::clock::{CLOCK_STEP_MAX, LastMoment};
use crate::core::state::draft::Draft;
use crate::core::state::record::{self, Head, Record};
use crate::core::store::{Append, Space};

/// A record that is ready to be committed.
pub(super) struct Sealed {
    pub(super) previous: Head,
    pub(super) record: Arc<Record>,
    /// The parts of the record. The summary is the first, and so becomes the primary key.
    pub(super) pairs: Vec<Pair>,
    pub(super) stamp: Stamp,
    pub(super) moment: LastMoment,
    pub(super) space: Space,
    position: HistoryPosition,
}

impl Sealed {
    pub(super) fn new(
        tail: &Tail,
        draft: Draft,
        previous: Head,
        stamp: Stamp,
        space: Space,
    ) -> Result<Sealed> {
        let head = draft.view.head;
        let position = draft.view.history_position();
        let moment = draft.view.last_moment();
        let address = &tail.links.own_address;
        let blobs = &draft.view.drafted_blobs;
        let part_bytes = tail.limits.part_bytes;
        let mut pairs =
            record::encode(&head, address, &draft.events, blobs, &draft.rows, part_bytes);
        drop(draft);
        // What no gateway could read is not committed.
        let mut record = Record::default();
        for (key, value) in &pairs {
            record.add_part(key, value)?;
        }
        pairs.reverse();
        Ok(Sealed { previous, record: Arc::new(record), pairs, stamp, moment, space, position })
    }
}

/// The commit timestamp of a record in flight, once it is in the view, or its failure.
pub(super) type Fate = Shared<BoxFuture<'static, Result<u64>>>;

pub(super) struct Commit {
    pub(super) sealed: Arc<Sealed>,
    pub(super) requests: Vec<Pending>,
    pub(super) outcomes: Vec<Result<Outcome>>,
    /// With `None`, step 1 is left out.
    pub(super) chain: Option<Chain>,
    /// The fate of the previous record, if that is in flight.
    pub(super) previous: Option<Fate>,
    /// No record before those in flight has a higher commit timestamp.
    pub(super) commit_ts_min: u64,
    /// For how long earlier records were in flight at the moment of this one.
    pub(super) lead: Duration,
}

/// How a commit has ended.
pub(super) struct Report {
    pub(super) result: Result<u64>,
    /// The requests of a record that has failed.
    pub(super) unanswered: Vec<Pending>,
    /// The outcome of step 1, unless that was left out.
    chained: Option<ChainedOutcome>,
}

impl Report {
    pub(super) fn has_broken_chain(&self) -> bool {
        matches!(self.chained, Some(ChainedOutcome::Refused | ChainedOutcome::Undetermined))
    }

    /// Whether the store may have accepted the record behind the previous one.
    pub(super) fn may_be_chained(&self) -> bool {
        self.chained.is_some_and(|outcome| outcome != ChainedOutcome::Refused)
    }
}

impl Commit {
    pub(super) async fn run(self, tail: &Tail) -> Report {
        let chained = self.send_chained(tail).await;
        let result = self.settle(tail, chained).await;
        if result.is_err() {
            return Report { result, unanswered: self.requests, chained };
        }
        self.add_to_view(tail);
        for (pending, outcome) in self.requests.into_iter().zip(self.outcomes) {
            pending.end(outcome);
        }
        Report { result, unanswered: Vec::new(), chained }
    }

    async fn send_chained(&self, tail: &Tail) -> Option<ChainedOutcome> {
        let commit = ChainedCommit {
            chain: self.chain.clone()?,
            pairs: self.sealed.pairs.clone(),
            start_ts: self.sealed.stamp.timestamp,
            commit_ts_min: self.commit_ts_min,
        };
        if commit.chain != Chain::First {
            tail.counters.log_early_records.increment();
        }
        Some(tail.store.append_chained(self.sealed.position, commit).await)
    }

    async fn settle(&self, tail: &Tail, chained: Option<ChainedOutcome>) -> Result<u64> {
        let commit_ts_min = match self.previous.clone() {
            Some(previous) => previous.await?,
            None => self.commit_ts_min,
        };
        match chained {
            Some(ChainedOutcome::Committed(commit_ts)) => return Ok(commit_ts),
            Some(_) => tail.counters.log_repeated_records.increment(),
            None => {}
        }
        let sent = self.send_alone(tail, commit_ts_min).await;
        sent.map_err(|error| failure_of_both(chained, error))
    }

    async fn send_alone(&self, tail: &Tail, commit_ts_min: u64) -> Result<u64> {
        let Sealed { stamp, space, position, .. } = *self.sealed;
        let age = tail.store.now() - stamp.asked_at;
        let commit_ts_min = (age < AGE_MAX).then_some(commit_ts_min);
        let pairs = self.sealed.pairs.clone();
        let append = Append { pairs, start_ts: stamp.timestamp, age, commit_ts_min, space };
        let appended = tail.store.append(position, append).await;
        appended.inspect_err(|error| tail.space.note_failure(error))
    }

    fn add_to_view(&self, tail: &Tail) {
        let Sealed { previous, record, moment, .. } = &*self.sealed;
        tail.counters.log_records.increment();
        tail.note_contact();
        // Commits that stall together take at most one step of the lease clock from the leases.
        let rest_of_step = CLOCK_STEP_MAX.saturating_sub(self.lead);
        let stall_end = tail.contact_time().saturating_sub(rest_of_step);
        tail.append(previous, Arc::clone(record), stall_end.max(moment.stamped_by));
    }
}

/// The failure of a record, given the outcome of step 1 and the error of step 3. Of all errors,
/// only a conflict shows that a chained commit without an answer has failed as well.
fn failure_of_both(chained: Option<ChainedOutcome>, error: Error) -> Error {
    if chained == Some(ChainedOutcome::Undetermined) && !error.is_conflict() {
        return Error::Cluster(client::Error::Undetermined(error.to_string()));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_conflict_decides_a_chained_commit_without_an_answer() {
        let unanswered = Some(ChainedOutcome::Undetermined);
        let conflict = Error::Cluster(client::Error::AlreadyExists { key: "summary".into() });
        assert!(failure_of_both(unanswered, Error::NoSpace).is_undetermined());
        assert!(failure_of_both(unanswered, conflict).is_conflict());
        for without_effect in [None, Some(ChainedOutcome::Refused)] {
            assert_eq!(failure_of_both(without_effect, Error::NoSpace), Error::NoSpace);
        }
    }
}
