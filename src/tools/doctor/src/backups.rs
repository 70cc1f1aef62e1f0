//! How far the continuous backups are behind their cluster, by the scheduler's registrations.

use std::fmt;

use admin::text;
use proto::flotillapb::BackupRegistration;

use crate::facts::Cluster;

/// How far a continuous backup is behind its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupLag {
    /// The id of the backup, which is a timestamp from its creation.
    pub id: u64,
    /// Its directory; empty if the caller may not know it, or the backup process has not told it.
    pub location: String,
    /// The timestamp of the last moment that can be restored; 0 if there is none.
    pub restorable: u64,
    /// The age of that moment, or else of the backup.
    pub age_ms: u64,
    /// Whether its backup process was stopped on purpose.
    pub is_stopped: bool,
}

impl BackupLag {
    fn new(backup: &BackupRegistration, now: u64) -> BackupLag {
        let BackupRegistration { id, restorable, is_stopped, .. } = *backup;
        BackupLag {
            id,
            location: text::line(&backup.location),
            restorable,
            age_ms: text::age_ms(if restorable == 0 { id } else { restorable }, now),
            is_stopped,
        }
    }
}

impl fmt::Display for BackupLag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_stopped { "stopped" } else { "continuous" };
        if self.restorable == 0 {
            write!(f, "a {kind} backup has no base yet: all data would be lost now")?;
        } else {
            let until = text::time(self.restorable);
            let age = text::duration(self.age_ms);
            write!(f, "a {kind} backup reaches until {until}: the last {age} would be lost now")?;
        }
        match self.location.as_str() {
            "" => write!(f, " (id {})", self.id),
            location => write!(f, " (id {}, in {location})", self.id),
        }
    }
}

/// The lag of each continuous backup that nobody has ended.
pub(crate) fn backup_lags(cluster: &Cluster) -> Vec<BackupLag> {
    let Some(now) = cluster.present() else { return Vec::new() };
    let registered = cluster.history.registrations.iter().flat_map(|all| &all.backups);
    registered.map(|backup| BackupLag::new(backup, now)).collect()
}
