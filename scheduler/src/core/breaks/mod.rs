//! The record of breaks in history ([`proto::history`]), and the registrations of continuous
//! backups and gateways.
//!
//! Every change is made on a [`Draft`] of both records and of the barriers, and is committed as one
//! write. [`operations`] opens and closes breaks, and [`merge`] bounds their number. [`backups`]
//! and [`gateways`] take reports. [`adoption`] brings the records back from a checkpoint, and
//! [`restricted`] hides what a restricted client need not know.
//!
//! Clients may change both records. Restricted clients see what concerns their prefix, without the
//! locations of backups. They may run gateways and imports where they may write.
//!
//! # Invariants
//! 1. The `begin` and `end` of a break and the revisions are timestamps that no client gets. They
//!    are above all earlier timestamps, and below all later ones.
//! 2. A position that a closed break has made invalid stays invalid.
//! 3. A restore has an open break exactly while it has a mark among the barriers.

mod adoption;
mod backups;
mod gateways;
mod merge;
mod old_barriers;
mod operations;
pub(super) mod ranges;
mod restricted;
#[cfg(test)]
mod tests;

use proto::flotillapb::{HistoryBreaks, HistoryRequest, HistoryResponse, Registrations};

pub(super) use self::gateways::GatewayContacts;
pub use self::restricted::restrict_history;
use super::gc::Barriers;
use super::{Change, Error, Record, Scheduler};

/// The records as one decision changes them.
struct Draft {
    breaks: HistoryBreaks,
    registrations: Registrations,
    barriers: Barriers,
    safe_point: u64,
    /// The timestamp for the breaks that this decision opens.
    begin: u64,
    /// The next timestamp, for the breaks that it closes and for the revisions.
    end: u64,
    wall_ms: u64,
}

impl Scheduler {
    /// The addresses of the gateways that are recorded as running.
    pub fn running_gateways(&self) -> Vec<String> {
        self.registrations.gateways.iter().flat_map(|known| known.running.clone()).collect()
    }

    /// Makes the change that the request asks for, and returns the records after it.
    pub fn history(
        &mut self,
        request: &HistoryRequest,
        now_ms: u64,
    ) -> Result<(Change, HistoryResponse), Error> {
        let mut draft = self.draft(now_ms);
        self.close_finished(&mut draft);
        let HistoryRequest { header: _, version: _, open, close, backup, gateway } = request;
        match (open, close, backup, gateway) {
            (None, None, None, None) => {}
            (Some(open), None, None, None) => draft.open_as_asked(open)?,
            (None, Some(close), None, None) => draft.close_as_asked(close)?,
            (None, None, Some(report), None) => draft.report_backup(report)?,
            (None, None, None, Some(report)) => {
                draft.report_gateway(report)?;
                self.gateway_contacts.note(report, self.time.observe(now_ms));
            }
            _ => return Err(Error::invalid("open, close, backup, gateway", "set at most one")),
        }
        let mut change = Change::default();
        self.write_draft(&mut draft, &mut change)?;
        let response = HistoryResponse {
            header: None,
            breaks: Some(draft.breaks),
            registrations: Some(draft.registrations),
            cluster_version: self.cluster_version().active.to_string(),
            revoked_names: self.settings_record.revoked_names.clone(),
            authorities: Vec::new(),
            timestamp_ms: self.timestamps.time_ms(now_ms),
            wall_ms: now_ms,
        };
        Ok((change, response))
    }

    /// The committed record of breaks.
    pub fn breaks(&self) -> &HistoryBreaks {
        &self.breaks
    }

    /// Closes the breaks that end by themselves, drops the gateways that have fallen silent, and
    /// records a catch-up of the timestamps.
    pub(super) fn maintain_history(
        &mut self,
        now_ms: u64,
        change: &mut Change,
    ) -> Result<(), Error> {
        if self.awaits_stores() {
            return Ok(());
        }
        let mut draft = self.draft(now_ms);
        self.close_finished(&mut draft);
        self.gateway_contacts.drop_silent(&mut draft.registrations, self.time.at(now_ms));
        self.timestamps.record_catch_up(now_ms, &mut draft.registrations);
        self.write_draft(&mut draft, change)
    }

    /// Records the catch-up of a new leader together with its first window of timestamps. The
    /// revision stays, so that a later record in a store's checkpoint still wins.
    pub(super) fn record_first_catch_up(&self, now_ms: u64, change: &mut Change) {
        let mut registrations = self.registrations.clone();
        if self.timestamps.record_catch_up(now_ms, &mut registrations) {
            change.put(Record::Registrations(registrations));
        }
    }

    /// Drops the gateways at the addresses of nodes that have left the cluster.
    pub(super) fn forget_gateways_at(
        &mut self,
        addresses: &[String],
        now_ms: u64,
        change: &mut Change,
    ) -> Result<(), Error> {
        if addresses.is_empty() {
            return Ok(());
        }
        let mut draft = self.draft(now_ms);
        for known in &mut draft.registrations.gateways {
            known.running.retain(|address| !addresses.contains(address));
            known.silent.retain(|address| !addresses.contains(address));
        }
        self.write_draft(&mut draft, change)
    }

    /// Replaces the barriers, and changes what depends on them. `removed` is the name of a barrier
    /// whose removal was asked for; it need not exist.
    pub(super) fn change_barriers(
        &mut self,
        barriers: Barriers,
        removed: Option<&str>,
        now_ms: u64,
    ) -> Result<Change, Error> {
        let mut draft = Draft { barriers, ..self.draft(now_ms) };
        draft.follow_marks();
        if let Some(name) = removed {
            draft.end_backup(name);
            draft.give_up(name);
        }
        let mut change = Change::default();
        self.write_draft(&mut draft, &mut change)?;
        Ok(change)
    }

    fn draft(&self, now_ms: u64) -> Draft {
        let begin = self.timestamps.peek(now_ms);
        Draft {
            breaks: self.breaks.clone(),
            registrations: self.registrations.clone(),
            barriers: self.barriers.clone(),
            safe_point: self.safe_point,
            begin,
            end: begin + 1,
            wall_ms: now_ms,
        }
    }

    /// Adds the records that have changed to `change`, and uses up the timestamps of the draft.
    fn write_draft(&mut self, draft: &mut Draft, change: &mut Change) -> Result<(), Error> {
        let changes_breaks = draft.breaks != self.breaks;
        let changes_registrations = draft.registrations != self.registrations;
        if changes_breaks || changes_registrations {
            self.timestamps.use_up_to(draft.end, draft.wall_ms, change)?;
        }
        if changes_breaks {
            merge::bound(&mut draft.breaks.breaks, &draft.registrations.gateways, draft.safe_point);
            draft.breaks.revision = draft.end;
            change.put(Record::Breaks(draft.breaks.clone()));
        }
        if changes_registrations {
            draft.registrations.revision = draft.end;
            change.put(Record::Registrations(draft.registrations.clone()));
        }
        if draft.barriers != self.barriers {
            change.put(Record::Barriers(draft.barriers.record()));
        }
        Ok(())
    }
}
