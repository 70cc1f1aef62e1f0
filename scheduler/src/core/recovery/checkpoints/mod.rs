//! Brings records that were restored from a backup up to date, from the stores' checkpoints.
//!
//! A *checkpoint* is the part of the records that must not go back: the ends of the id and
//! timestamp windows, the safe point, the stores' records, the settings, and the breaks in history
//! with the registrations. For a recovery it also has the barriers and the pauses. Every second
//! each store reports the checkpoint that it has on disk and gets the current one.
//!
//! - **Windows.** A reported window beyond the own one proves that the records are old. Allocation
//!   continues above it, with a margin for what was handed out after the checkpoint. Every change
//!   brings the window of timestamps up to the present, so a copy that lacks one is found out too.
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

use std::collections::BTreeSet;

use proto::barriers::{FOLLOWER_PREFIX, MARK_TIMESTAMP, READER_PREFIX};
use proto::flotillapb::pauses::Pause;
use proto::flotillapb::{self, CheckpointReport, InitialPlan, SchedulerCheckpoint};
use proto::ids::StoreId;
use proto::limits::LOGICAL_BITS;
use proto::metapb::{self, StoreState};

use crate::core::cluster::store::StoreInfo;
use crate::core::ids::USED_MAX;
use crate::core::record::{Change, Record};
use crate::core::{Error, Scheduler, TIME_MS_MAX};

/// This margin exceeds the number of ids that are handed out between two checkpoints.
pub(super) const ID_MARGIN: u64 = 100_000;
/// This margin exceeds the advance of timestamps between two checkpoints, even with failovers,
/// which skip a window each.
pub(super) const TIMESTAMP_MARGIN_MS: u64 = 10_000;
/// How long a leader waits for the other stores after a majority has reported.
const WAIT_AFTER_MAJORITY_MS: u64 = 2000;
const WAIT_MS_MAX: u64 = 5000;
/// Bounds the set of stores that have reported.
const STORES_MAX: usize = 1 << 16;

/// The ends of the id window and of the timestamp window.
#[derive(Clone, Copy, Debug, Default)]
struct WindowEnds {
    id: u64,
    timestamp_ms: u64,
}

/// What one leadership knows of the stores' reports.
#[derive(Debug, Default)]
pub(crate) struct StoreReports {
    term: u64,
    /// When this leadership began, in monotonic time.
    began_ms: u64,
    /// The last term whose leader had the reports.
    recorded_term: Option<u64>,
    /// The recorded term when this leadership began.
    previous_term: Option<u64>,
    /// When the wait ends at the latest, in monotonic time; `None` if this leader does not wait.
    wait_until_ms: Option<u64>,
    reported: BTreeSet<StoreId>,
    /// This leader has had to wait, and no majority has reported yet.
    is_unconfirmed: bool,
    has_skipped_ids: bool,
    /// The windows in the records that this leader has loaded.
    loaded_ends: WindowEnds,
}

impl StoreReports {
    pub(crate) fn apply(&mut self, term: u64) {
        self.recorded_term = Some(term);
        self.wait_until_ms = None;
    }

    /// Gives the stores their whole time again, if they are awaited.
    pub(crate) fn restart_wait(&mut self, now_ms: u64) {
        if let Some(until_ms) = &mut self.wait_until_ms {
            *until_ms = now_ms + WAIT_MS_MAX;
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Whether no other leader has served between that term and this one.
    pub(crate) fn is_own_or_previous_term(&self, term: u64) -> bool {
        term == self.term || Some(term) == self.previous_term
    }

    /// Whether the next ids may have been handed out after the records were copied.
    pub(crate) fn needs_id_margin(&self) -> bool {
        self.is_unconfirmed && !self.has_skipped_ids
    }

    /// Notes the checkpoint of a recovery: the reports that it was made from are not ahead.
    pub(super) fn note_recovery(&mut self, checkpoint: &SchedulerCheckpoint) {
        self.loaded_ends = WindowEnds {
            id: checkpoint.id_end.saturating_sub(ID_MARGIN),
            timestamp_ms: checkpoint.timestamp_end_ms.saturating_sub(TIMESTAMP_MARGIN_MS),
        };
    }
}

impl Scheduler {
    /// Decides whether the leader of `term` waits for the stores. `first_term` is the first term in
    /// which this process has seen a leader; `opening` is the change of [`Self::open`].
    pub(crate) fn begin_term(&mut self, term: u64, first_term: u64, opening: &mut Change) {
        self.reports.term = term;
        self.reports.previous_term = self.reports.recorded_term;
        self.reports.began_ms = self.time.now_ms();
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
    pub(crate) fn skip_unconfirmed_ids(&mut self) {
        if self.reports.needs_id_margin() {
            self.reports.has_skipped_ids = true;
            let ends = self.window_ends();
            let age_ms = ends.timestamp_ms.saturating_sub(self.reports.loaded_ends.timestamp_ms);
            self.ids.skip_used(ends.id + ID_MARGIN + age_ms);
        }
    }

    /// Whether the records may be old, and the stores have yet to report.
    pub fn awaits_stores(&self) -> bool {
        self.reports.wait_until_ms.is_some()
    }

    fn window_ends(&self) -> WindowEnds {
        WindowEnds { id: self.ids.durable_end(), timestamp_ms: self.timestamps.durable_end_ms() }
    }

    /// The checkpoint of the committed records.
    pub fn checkpoint(&self) -> SchedulerCheckpoint {
        let ends = self.window_ends();
        let mut barriers = self.barriers.record();
        barriers.barriers.retain(|barrier| {
            !barrier.name.starts_with(READER_PREFIX)
                && !barrier.name.starts_with(FOLLOWER_PREFIX)
                && barrier.timestamp != MARK_TIMESTAMP
        });
        let pause = |(balancer, until_ms): (&String, &u64)| Pause {
            balancer: balancer.clone(),
            until_ms: *until_ms,
        };
        SchedulerCheckpoint {
            breaks: Some(self.breaks.clone()),
            registrations: Some(self.registrations.clone()),
            id_end: ends.id,
            timestamp_end_ms: ends.timestamp_ms,
            safe_point: self.safe_point,
            stores: self.stores.iter().map(|store| store.meta.clone()).collect(),
            settings: Some(self.settings_record.clone()),
            barriers: Some(barriers),
            pauses: Some(flotillapb::Pauses { pauses: self.pauses.iter().map(pause).collect() }),
            is_bootstrapped: self.is_bootstrapped(),
        }
    }

    /// Adopts the parts of a store's checkpoint that are later than the records. Returns whether
    /// its windows were ahead.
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
        let own = if is_first { self.reports.loaded_ends } else { self.window_ends() };
        let is_ahead = theirs.id_end > own.id || theirs.timestamp_end_ms > own.timestamp_ms;
        let are_records_old = is_ahead || self.lacks_history_of(&theirs);

        // Skip the ids and timestamps that may have been handed out.
        if is_ahead || report.id_max >= self.ids.durable_end() {
            self.ids.skip_used(theirs.id_end.max(report.id_max) + ID_MARGIN);
        }
        self.ids.skip_used(report.id_max);
        if are_records_old {
            self.timestamps.skip_to(theirs.timestamp_end_ms + report.age_ms + TIMESTAMP_MARGIN_MS);
        }

        // Write the new windows, and the records that are later in the checkpoint.
        let mut change = Change { has_revisions: true, ..Change::default() };
        if are_records_old || !self.has_confirmed_records() {
            self.timestamps.maintain(now_ms, &mut change)?;
        }
        self.ids.maintain(&mut change);
        self.add_missing_revisions(&mut change);
        let adds_stores = theirs.stores.iter().any(|store| self.store(store.id.into()).is_none());
        if are_records_old {
            let used_until_ms = self.used_until_ms(&theirs, report.age_ms, now_ms);
            self.adopt_history(&theirs, used_until_ms, now_ms, &mut change)?;
        }
        self.merge_records(theirs, is_ahead, &mut change);

        // The wait does not end with a change that adds stores: those have to report as well.
        if self.reports.recorded_term.is_none() {
            change.put(self.reports_record());
        } else if !adds_stores {
            self.check_wait(now_ms, &mut change);
        }
        Ok((change, is_ahead))
    }

    /// A bound on the timestamps of the schedulers that have made a checkpoint. They had stopped
    /// when this leadership began, so a store that only reports late causes no further break.
    fn used_until_ms(&self, checkpoint: &SchedulerCheckpoint, age_ms: u64, now_ms: u64) -> u64 {
        let led_ms = self.time.at(now_ms) - self.reports.began_ms;
        checkpoint.timestamp_end_ms + age_ms.saturating_sub(led_ms) + TIMESTAMP_MARGIN_MS
    }

    /// Whether a checkpoint has a later revision of the breaks or the registrations.
    fn lacks_history_of(&self, checkpoint: &SchedulerCheckpoint) -> bool {
        let (of_breaks, of_registrations) = history_revisions(checkpoint);
        of_breaks > self.breaks.revision || of_registrations > self.registrations.revision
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
        if let Some(settings) = theirs.settings
            && may_replace(own)
            && settings.revision > own
        {
            change.put(Record::Settings(settings));
        }
    }

    /// Whether the records are known not to be an older copy.
    pub(crate) fn has_confirmed_records(&self) -> bool {
        !self.awaits_stores() && !self.reports.is_unconfirmed
    }

    /// The record that says that this leader has the stores' reports.
    pub(super) fn reports_record(&self) -> Record {
        Record::ReportsTerm(self.reports.term)
    }

    /// Ends the wait with `change` if all stores have reported, or the time is up.
    pub(crate) fn check_wait(&mut self, now_ms: u64, change: &mut Change) {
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
    fn next_revision(&self, last: u64, window_end_ms: u64) -> u64 {
        // 1 is the revision of the records that a recovery makes up.
        let next = last.max(1).saturating_add(1);
        if self.reports.is_unconfirmed { next } else { next.max(window_end_ms) }
    }

    /// Dates the change of a decision: brings the window of timestamps up to the present, and sets
    /// the revisions of the changed stores and settings.
    pub(crate) fn date(&self, change: &mut Change) {
        if change.is_empty() {
            return;
        }
        let end_ms = self.timestamps.cover_present(change);
        if change.has_revisions || self.reports.recorded_term.is_none() {
            return;
        }
        for record in &mut change.puts {
            match record {
                Record::Store(store) => {
                    let last = self.store(store.id.into()).map_or(0, |own| own.meta.revision);
                    store.revision = self.next_revision(last, end_ms);
                }
                Record::Settings(settings) => {
                    settings.revision = self.next_revision(self.settings_record.revision, end_ms);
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
            let settings = flotillapb::Settings { revision, ..self.settings_record.clone() };
            change.put(Record::Settings(settings));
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

pub(crate) fn validate(checkpoint: &SchedulerCheckpoint) -> Result<(), Error> {
    let problem = if checkpoint.id_end > USED_MAX / 2 || checkpoint.timestamp_end_ms > TIME_MS_MAX {
        "a window is out of range"
    } else if checkpoint.safe_point > checkpoint.timestamp_end_ms << LOGICAL_BITS {
        "the safe point is above the timestamps"
    } else if checkpoint.stores.iter().any(|store| store.id == 0) {
        "a store has the id 0"
    } else {
        return validate_history(checkpoint);
    };
    Err(Error::invalid("checkpoint", problem))
}

/// The revisions of a checkpoint's breaks and of its registrations.
fn history_revisions(checkpoint: &SchedulerCheckpoint) -> (u64, u64) {
    let of_breaks = checkpoint.breaks.as_ref().map_or(0, |record| record.revision);
    (of_breaks, checkpoint.registrations.as_ref().map_or(0, |record| record.revision))
}

/// Refuses records with timestamps that their scheduler cannot have allocated.
fn validate_history(checkpoint: &SchedulerCheckpoint) -> Result<(), Error> {
    let (of_breaks, of_registrations) = history_revisions(checkpoint);
    let mut breaks = checkpoint.breaks.iter().flat_map(|record| &record.breaks);
    if of_breaks.max(of_registrations) > checkpoint.timestamp_end_ms << LOGICAL_BITS
        || breaks.any(|one| one.begin.max(one.end) > of_breaks)
    {
        return Err(Error::invalid("checkpoint", "a break or a revision is above the timestamps"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
