//! Brings the records of breaks and registrations back from a store's checkpoint, after the
//! schedulers were lost or put back from a copy.
//!
//! Checkpoints come in any order, and the leader may have changed its old records meanwhile. So the
//! records are united, not replaced. A checkpoint lacks the last second, which may have had a
//! break: the recovery of the schedulers therefore counts as one. That break must end above every
//! timestamp of the lost schedulers, and each further checkpoint may raise the bound on those.

use std::collections::BTreeSet;

use proto::barriers::of_backup;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::{HistoryBreak, HistoryBreaks, Registrations, SchedulerCheckpoint};
use proto::limits::LOGICAL_BITS;

use super::backups::BACKUPS_MAX;
use super::operations::{is_open_as, over_all_keys};
use super::{Draft, ranges};
use crate::core::{Change, Error, Scheduler};

/// Whether `later` is the closed form of `earlier`, or a merge that includes it.
fn includes(later: &HistoryBreak, earlier: &HistoryBreak) -> bool {
    later.cause == earlier.cause
        && (later.name == earlier.name || later.name.is_empty())
        && (later.begin..later.end).contains(&earlier.begin)
        && earlier.end <= later.end
        && ranges::contains(later, earlier)
}

impl Scheduler {
    /// Adds what a checkpoint knows. The lost schedulers may have handed out timestamps up to
    /// `used_until_ms`, and the caller must have skipped those.
    pub(in crate::core) fn adopt_history(
        &mut self,
        checkpoint: &SchedulerCheckpoint,
        used_until_ms: u64,
        now_ms: u64,
        change: &mut Change,
    ) -> Result<(), Error> {
        let mut draft = self.draft(self.latest_time_ms(now_ms));
        draft.safe_point = draft.safe_point.max(checkpoint.safe_point);
        if let Some(breaks) = &checkpoint.breaks {
            draft.adopt_breaks(breaks);
        }
        if let Some(registrations) = &checkpoint.registrations {
            draft.adopt_registrations(registrations);
        }
        if self.awaits_stores() {
            draft.extend_recovery_after(checkpoint.timestamp_end_ms << LOGICAL_BITS);
        }
        let is_recorded = (draft.breaks.after(used_until_ms << LOGICAL_BITS, b"", b""))
            .any(|one| one.cause() == Cause::SchedulersRecovered);
        if !is_recorded {
            draft.record_closed(&over_all_keys(Cause::SchedulersRecovered, "schedulers"));
        }
        self.write_draft(&mut draft, change)
    }
}

impl Draft {
    /// Extends the break that an earlier report has caused to the present, so that one recovery has
    /// one break. No reader has seen it while the leader waits for the stores.
    fn extend_recovery_after(&mut self, position: u64) {
        let mut breaks = self.breaks.breaks.iter_mut();
        if let Some(last) = breaks.rfind(|one| one.cause() == Cause::SchedulersRecovered)
            && last.end > position
        {
            last.end = self.end;
        }
    }

    fn adopt_breaks(&mut self, theirs: &HistoryBreaks) {
        let restores_before = self.open_restores();
        let own = &mut self.breaks;
        own.revision = own.revision.max(theirs.revision);
        // A break that is open here may be closed in the checkpoint.
        for other in &theirs.breaks {
            own.breaks.retain(|known| !(known.is_open() && includes(other, known)));
        }
        for other in &theirs.breaks {
            let is_known = own.breaks.iter().any(|known| {
                includes(known, other) || (other.is_open() && is_open_as(known, other))
            });
            if !is_known {
                own.breaks.push(other.clone());
            }
        }

        // A restore has marks exactly while its break is open.
        let restores = self.open_restores();
        for (finished, _) in restores_before.difference(&restores) {
            for mark in self.marks_of(finished) {
                self.barriers.remove(&mark);
            }
        }
        for (name, _) in restores {
            if self.marks_of(&name).is_empty() {
                self.set_mark(&format!("{name}/0"));
            }
        }
    }

    /// The name and the `begin` of each open restore. One backup may be restored several times.
    fn open_restores(&self) -> BTreeSet<(String, u64)> {
        let restores = self.open_breaks().filter(|one| one.cause() == Cause::Restore);
        restores.map(|one| (one.name.clone(), one.begin)).collect()
    }

    fn adopt_registrations(&mut self, theirs: &Registrations) {
        let own = &mut self.registrations;
        own.revision = own.revision.max(theirs.revision);
        // A backup has ended if a checkpoint from after its last report does not list it.
        let ended = own.backups.extract_if(.., |known| {
            known.reported < theirs.revision && theirs.backups.iter().all(|it| it.id != known.id)
        });
        for backup in ended {
            self.barriers.remove(&of_backup(backup.id));
        }
        for backup in &theirs.backups {
            let is_adopted = match self.backup(backup.id) {
                Some(known) => known.reported < backup.reported,
                None => self.registrations.backups.len() < BACKUPS_MAX,
            };
            if is_adopted {
                self.register_backup(backup, backup.written);
            }
        }
        // Gateways beyond the limits are left out. They are refused with their next report.
        for gateway in &theirs.gateways {
            let _ = self.register_prefix(&gateway.prefix);
            for address in &gateway.running {
                let _ = self.add_running_gateway(&gateway.prefix, address);
            }
        }
    }
}
