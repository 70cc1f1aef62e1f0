//! How far the continuous backups are behind their cluster, by the scheduler's registrations.
//! Backup processes before version 0.1.2 tell it in the names of their barriers instead.

use std::collections::BTreeMap;
use std::fmt;

use admin::text;
use client::core::txn::physical_ms;
use proto::barriers::{FollowerBarrier, LASTING_SECONDS};
use proto::flotillapb::BackupRegistration;
use proto::flotillapb::barriers::Barrier;

use crate::facts::Cluster;
use crate::finding::quoted;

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
    /// The arguments of `flotilla` that end the backup.
    pub(crate) end_command: String,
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
            end_command: format!("backup end {id}"),
        }
    }

    fn of_barrier(barrier: &Barrier, now: u64) -> Option<BackupLag> {
        let follower = FollowerBarrier::parse(&barrier.name)?;
        let backup = BackupRegistration {
            id: follower.id,
            restorable: follower.timestamp,
            is_stopped: barrier.until_ms < physical_ms(now) + LASTING_SECONDS * 1000 / 2,
            ..BackupRegistration::default()
        };
        let end_command = format!("gc barriers rm {}", quoted(&barrier.name));
        Some(BackupLag { end_command, ..BackupLag::new(&backup, now) })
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
    let mut by_id: BTreeMap<u64, BackupLag> = BTreeMap::new();
    let barriers = cluster.gc.iter().flat_map(|gc| &gc.barriers).flat_map(|all| &all.barriers);
    for lag in barriers.filter_map(|barrier| BackupLag::of_barrier(barrier, now)) {
        // A later barrier of the same backup process is that of a file which is still being
        // written.
        if by_id.get(&lag.id).is_none_or(|known| lag.restorable < known.restorable) {
            by_id.insert(lag.id, lag);
        }
    }
    let registered = cluster.history.registrations.iter().flat_map(|all| &all.backups);
    by_id.extend(registered.map(|backup| (backup.id, BackupLag::new(backup, now))));
    by_id.into_values().collect()
}
