//! Brings records that were restored from a backup up to date, from the stores' checkpoints.
//!
//! A *checkpoint* is the part of the records that must not go back: the ends of the id and
//! timestamp windows, the safe point, the stores' records and the settings. Every second each store
//! reports the checkpoint that it has on disk and gets the current one.
//!
//! - **Windows.** A reported window beyond the own one proves that the records are old. Allocation
//!   continues above it, with a margin for what was handed out after the checkpoint.
//! - **Stores and settings.** Each record has a *revision*, and the higher one wins, so the order
//!   of reports does not matter. A tombstone always wins. Earlier versions write no revision: their
//!   records get one, and are kept unless the windows prove them old.
//! - **Waiting.** A process cannot tell a restored data directory from a current one. So a leader
//!   hands out and changes nothing until the stores have reported, and then records its term. A
//!   member that was running in the recorded term does not wait when it takes over. The record is
//!   absent, and nobody waits, until a store keeps checkpoints.
//! - **Unconfirmed records.** If the wait ends before a majority has reported, the records may
//!   still be old. Until it has, ids are taken from above a margin, and changes get the lowest
//!   possible revision, so that they do not replace later records.
//!
//! Regions are no part of a checkpoint: their heartbeats replace older epochs.
//!
//! Tests: `checkpoints/tests.rs`.

use std::collections::BTreeSet;

use proto::flotillapb::{self, CheckpointReport, InitialPlan, SchedulerCheckpoint};
use proto::ids::StoreId;
use proto::limits::LOGICAL_BITS;
use proto::metapb::{self, StoreState};

use super::ids::USED_MAX;
use super::record::{Change, Record};
use super::stores::StoreInfo;
use super::{Error, Scheduler};

/// More ids than are handed out between two checkpoints.
pub(super) const ID_MARGIN: u64 = 100_000;
/// More than timestamps advance between two checkpoints, with failovers, which skip a window each.
pub(super) const TIMESTAMP_MARGIN_MS: u64 = 10_000;
/// How long a leader waits for the other stores after a majority has reported.
const WAIT_AFTER_MAJORITY_MS: u64 = 2000;
const WAIT_MS_MAX: u64 = 5000;
/// Reports of later times (the year 2527) are faulty.
const TIME_MS_MAX: u64 = 1 << 44;
/// Bounds the set of stores that have reported.
const STORES_MAX: usize = 1 << 16;

/// What one leadership knows of the stores' reports.
#[derive(Debug, Default)]
pub(super) struct StoreReports {
    term: u64,
    /// The last term whose leader had the reports.
    recorded_term: Option<u64>,
    /// When the wait ends at the latest, in monotonic time; `None` if this leader does not wait.
    wait_until_ms: Option<u64>,
    reported: BTreeSet<StoreId>,
    /// This leader has had to wait, and no majority has reported yet.
    is_unconfirmed: bool,
    has_skipped_ids: bool,
    /// The ends of the id and timestamp windows in the records that this leader has loaded.
    loaded_ends: (u64, u64),
}

impl StoreReports {
    pub(super) fn apply(&mut self, term: u64) {
        self.recorded_term = Some(term);
        self.wait_until_ms = None;
    }

    /// Whether the next ids may have been handed out after the records were copied.
    pub(super) fn needs_id_margin(&self) -> bool {
        self.is_unconfirmed && !self.has_skipped_ids
    }

    /// Notes the checkpoint of a recovery: the reports that it was made from are not ahead.
    pub(super) fn note_recovery(&mut self, checkpoint: &SchedulerCheckpoint) {
        self.loaded_ends = (
            checkpoint.id_end.saturating_sub(ID_MARGIN),
            checkpoint.timestamp_end_ms.saturating_sub(TIMESTAMP_MARGIN_MS),
        );
    }
}

impl Scheduler {
    /// Decides whether the leader of `term` waits for the stores. `first_term` is the first term in
    /// which this process has seen a leader; `opening` is the change of [`Self::open`].
    pub(crate) fn begin_term(&mut self, term: u64, first_term: u64, opening: &mut Change) {
        self.reports.term = term;
        self.reports.loaded_ends = self.window_ends();
        match self.reports.recorded_term {
            None => {}
            Some(recorded) if recorded >= first_term => opening.put(Record::ReportsTerm(term)),
            Some(_) => self.reports.wait_until_ms = Some(self.time.now_ms() + WAIT_MS_MAX),
        }
        self.reports.is_unconfirmed = self.awaits_stores();
    }

    /// Skips a margin of ids, once, if the records are unconfirmed. It grows by one per millisecond
    /// of their age: an earlier leader may have skipped a margin from the same records.
    pub(super) fn skip_unconfirmed_ids(&mut self) {
        if self.reports.needs_id_margin() {
            self.reports.has_skipped_ids = true;
            let (id_end, end_ms) = self.window_ends();
            let age_ms = end_ms.saturating_sub(self.reports.loaded_ends.1);
            self.ids.skip_used(id_end + ID_MARGIN + age_ms);
        }
    }

    /// Whether the records may be old, and the stores have yet to report.
    pub fn awaits_stores(&self) -> bool {
        self.reports.wait_until_ms.is_some()
    }

    fn window_ends(&self) -> (u64, u64) {
        (self.ids.durable_end(), self.timestamps.durable_end_ms())
    }

    /// The checkpoint of the committed records.
    pub fn checkpoint(&self) -> SchedulerCheckpoint {
        let (id_end, timestamp_end_ms) = self.window_ends();
        SchedulerCheckpoint {
            id_end,
            timestamp_end_ms,
            safe_point: self.safe_point,
            stores: self.stores.iter().map(|store| store.meta.clone()).collect(),
            settings: Some(self.settings_record.clone()),
            is_bootstrapped: self.is_bootstrapped(),
        }
    }

    /// Takes over what a store knows better. Returns whether its windows were ahead.
    pub fn merge_checkpoint(
        &mut self,
        report: CheckpointReport,
        now_ms: u64,
    ) -> Result<(Change, bool), Error> {
        validate_report(&report)?;
        let theirs = report.checkpoint.unwrap_or_default();
        let reported = &mut self.reports.reported;
        let is_first = reported.len() < STORES_MAX && reported.insert(report.store_id.into());
        // Later reports contain the windows of this leader.
        let (id_end, end_ms) = if is_first { self.reports.loaded_ends } else { self.window_ends() };
        let is_ahead = theirs.id_end > id_end || theirs.timestamp_end_ms > end_ms;
        if is_ahead || report.id_max >= self.ids.durable_end() {
            self.ids.skip_used(theirs.id_end.max(report.id_max) + ID_MARGIN);
        }
        self.ids.skip_used(report.id_max);
        if is_ahead {
            self.timestamps.skip_to(theirs.timestamp_end_ms + report.age_ms + TIMESTAMP_MARGIN_MS);
        }
        let mut change = Change { has_revisions: true, ..Change::default() };
        self.timestamps.maintain(now_ms, &mut change)?;
        self.ids.maintain(&mut change);
        self.add_missing_revisions(&mut change);
        let adds_stores = theirs.stores.iter().any(|store| self.store(store.id.into()).is_none());
        self.merge_records(theirs, is_ahead, &mut change);
        if self.reports.recorded_term.is_none() {
            change.put(self.reports_record());
        } else if !adds_stores {
            self.check_wait(now_ms, &mut change);
        }
        Ok((change, is_ahead))
    }

    fn merge_records(&self, theirs: SchedulerCheckpoint, is_ahead: bool, change: &mut Change) {
        let may_replace = |own_revision: u64| own_revision != 0 || is_ahead;
        if theirs.safe_point > self.safe_point {
            change.put(Record::SafePoint(theirs.safe_point));
        }
        if theirs.is_bootstrapped && self.plan.is_none() {
            change.put(Record::Plan(InitialPlan::default()));
        }
        for store in theirs.stores {
            let replaces = |own: &StoreInfo| {
                is_later(&store, &own.meta)
                    && (may_replace(own.meta.revision) || store.state() == StoreState::Tombstone)
            };
            if self.store(store.id.into()).is_none_or(replaces) {
                change.put(Record::Store(store));
            }
        }
        let own = self.settings_record.revision;
        if let Some(settings) =
            theirs.settings.filter(|theirs| may_replace(own) && theirs.revision > own)
        {
            change.put(Record::Settings(settings));
        }
    }

    /// Whether the records are known not to be an older copy.
    pub(super) fn has_confirmed_records(&self) -> bool {
        !self.awaits_stores() && !self.reports.is_unconfirmed
    }

    /// The record that says that this leader has the stores' reports.
    pub(super) fn reports_record(&self) -> Record {
        Record::ReportsTerm(self.reports.term)
    }

    /// Ends the wait with `change` if all stores have reported, or the time is up.
    pub(super) fn check_wait(&mut self, now_ms: u64, change: &mut Change) {
        if self.has_confirmed_records() {
            return;
        }
        let expected =
            || self.stores.iter().filter(|store| !store.is_tombstone() && !store.is_lost());
        let all = expected().count();
        let reported =
            expected().filter(|store| self.reports.reported.contains(&store.id())).count();
        let has_majority = 2 * reported > all;
        if has_majority || all == 0 {
            self.reports.is_unconfirmed = false;
        }
        let Some(until_ms) = &mut self.reports.wait_until_ms else { return };
        let now_ms = self.time.observe(now_ms);
        if has_majority {
            *until_ms = (*until_ms).min(now_ms + WAIT_AFTER_MAJORITY_MS);
        }
        if reported == all || now_ms >= *until_ms {
            change.put(self.reports_record());
        }
    }

    /// A revision above `last`. Timestamps order it after those that an older copy does not know,
    /// unless the records are unconfirmed.
    fn next_revision(&self, last: u64) -> u64 {
        // 1 is the revision of the records that a recovery makes up.
        let next = last.max(1).saturating_add(1);
        if self.reports.is_unconfirmed { next } else { next.max(self.timestamps.durable_end_ms()) }
    }

    /// Sets the revisions of the stores and settings that a decision has changed.
    pub(crate) fn add_revisions(&self, change: &mut Change) {
        if change.has_revisions || self.reports.recorded_term.is_none() {
            return;
        }
        for record in &mut change.puts {
            match record {
                Record::Store(store) => {
                    let last = self.store(store.id.into()).map_or(0, |own| own.meta.revision);
                    store.revision = self.next_revision(last);
                }
                Record::Settings(settings) => {
                    settings.revision = self.next_revision(self.settings_record.revision);
                }
                _ => {}
            }
        }
    }

    /// Gives revisions to the records that earlier versions have written.
    fn add_missing_revisions(&self, change: &mut Change) {
        let revision = self.timestamps.durable_end_ms();
        for store in self.stores.iter().filter(|store| store.meta.revision == 0) {
            change.put(Record::Store(metapb::Store { revision, ..store.meta.clone() }));
        }
        if self.settings_record.revision == 0 {
            let items = self.settings_record.items.clone();
            change.put(Record::Settings(flotillapb::Settings { items, revision }));
        }
    }
}

/// Whether a record of a store replaces another one of the same store.
pub(super) fn is_later(store: &metapb::Store, other: &metapb::Store) -> bool {
    let order = |store: &metapb::Store| (store.state() == StoreState::Tombstone, store.revision);
    order(store) > order(other)
}

pub(super) fn validate_report(report: &CheckpointReport) -> Result<(), Error> {
    if report.store_id == 0 || report.id_max.max(report.store_id) > USED_MAX / 2 {
        return Err(Error::invalid("report", "an id is out of range"));
    }
    if report.age_ms > TIME_MS_MAX / 2 {
        return Err(Error::invalid("report.age_ms", "is out of range"));
    }
    report.checkpoint.as_ref().map_or(Ok(()), validate)
}

pub(super) fn validate(checkpoint: &SchedulerCheckpoint) -> Result<(), Error> {
    let problem = if checkpoint.id_end > USED_MAX / 2 || checkpoint.timestamp_end_ms > TIME_MS_MAX {
        "a window is out of range"
    } else if checkpoint.safe_point > checkpoint.timestamp_end_ms << LOGICAL_BITS {
        "the safe point is above the timestamps"
    } else if checkpoint.stores.iter().any(|store| store.id == 0) {
        "a store has the id 0"
    } else {
        return Ok(());
    };
    Err(Error::invalid("checkpoint", problem))
}

#[cfg(test)]
mod tests;
