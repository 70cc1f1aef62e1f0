//! The registrations of continuous backups. One begins with the first report of its backup process,
//! and ends only when somebody asks to remove its barrier.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::barriers::{LASTING_SECONDS, of_backup};
use proto::flotillapb::BackupRegistration;
use proto::flotillapb::history_request::BackupReport;
use proto::limits::{KEY_BYTES_MAX, LOGICAL_BITS};

use super::Draft;
use crate::core::error::{check_length, refused};
use crate::core::{Error, Scheduler};

pub(super) const BACKUPS_MAX: usize = 64;
const LOCATION_BYTES_MAX: usize = 4096;

impl Draft {
    pub(super) fn report_backup(&mut self, report: &BackupReport) -> Result<(), Error> {
        let backup = report.backup.as_ref().filter(|backup| backup.id != 0);
        let backup = backup.ok_or_else(|| Error::invalid("backup.id", "must be set"))?;
        check_length("backup.location", &backup.location, 0..=LOCATION_BYTES_MAX)?;
        check_length("backup.prefix", &backup.prefix, 0..=KEY_BYTES_MAX)?;
        if backup.reported > self.begin {
            return Err(Error::invalid("backup.reported", "lies in the future"));
        }
        let known = self.backup(backup.id);
        let is_outdated = known.is_some_and(|known| backup.reported < known.reported);
        if is_outdated || known.map_or(0, |known| known.read) < report.continues {
            return Ok(());
        }
        if known.is_none() && self.registrations.backups.len() >= BACKUPS_MAX {
            return refused(format!(
                "there are {BACKUPS_MAX} continuous backups already; `flotilla status` lists them, \
                 and `flotilla backup end ID` ends one"
            ));
        }
        self.barriers.check_room(&of_backup(backup.id), self.wall_ms)?;
        // A backup process that was paused and replaced may report once more. If that lowered
        // `read`, its successor would take the cluster for an older copy.
        let read = match known {
            Some(known) if report.continues > 0 => known.read.max(backup.read),
            _ => backup.read,
        };
        self.register_backup(&BackupRegistration { read, ..backup.clone() }, report.held);
        Ok(())
    }

    pub(super) fn backup(&self, id: u64) -> Option<&BackupRegistration> {
        self.registrations.backups.iter().find(|backup| backup.id == id)
    }

    /// Adds or replaces a registration, and sets its barrier as near to `held` as possible.
    pub(super) fn register_backup(&mut self, backup: &BackupRegistration, held: u64) {
        let until_ms = self.wall_ms.saturating_add(LASTING_SECONDS * 1000);
        self.barriers.set(&of_backup(backup.id), held.max(self.safe_point), until_ms);
        let backups = &mut self.registrations.backups;
        backups.retain(|known| known.id != backup.id);
        backups.push(backup.clone());
        backups.sort_by_key(|backup| backup.id);
    }

    /// Removes the registration whose barrier has this name, if there is one.
    pub(super) fn end_backup(&mut self, barrier: &str) {
        self.registrations.backups.retain(|backup| of_backup(backup.id) != barrier);
    }
}

impl Scheduler {
    /// The key prefixes of the backups that a backup process can still continue, because their
    /// barriers hold. A backup process that comes back then reads only the raw keys that have
    /// changed.
    pub(in crate::core) fn followed_prefixes(&self, now_ms: u64) -> Vec<Bytes> {
        let barriers = self.barriers(now_ms).barriers;
        let followed = self.registrations.backups.iter().filter(|backup| {
            let name = of_backup(backup.id);
            barriers.iter().any(|barrier| barrier.name == name)
        });
        let prefixes: BTreeSet<_> = followed.map(|backup| backup.prefix.clone()).collect();
        prefixes.into_iter().collect()
    }

    /// For each continuous backup, the age of its last restorable moment in milliseconds. Without
    /// such a moment it is the age of the backup.
    pub fn backup_ages_ms(&self, now_ms: u64) -> Vec<u64> {
        // 0 means that nothing is restorable yet. A backup's id is the timestamp of its start.
        let moments = self.registrations.backups.iter().map(|backup| match backup.restorable {
            0 => backup.id,
            last => last,
        });
        moments.map(|moment| self.age_ms(moment, now_ms)).collect()
    }

    fn age_ms(&self, timestamp: u64, now_ms: u64) -> u64 {
        self.timestamps.time_ms(now_ms).saturating_sub(timestamp >> LOGICAL_BITS)
    }
}
