//! Converts the barriers of backup processes before version 0.1.2 into registrations.
//!
//! Those kept their state in the names of barriers, `follow/ID/TIMESTAMP/PREFIX`: one for the last
//! file, and one for the next file while it was written. The prefix is in hex digits. The word
//! `ended` replaces it after a break in the history of its keys.

use std::collections::BTreeMap;

use proto::barriers::{FOLLOWER_PREFIX, LASTING_SECONDS};
use proto::flotillapb::BackupRegistration;
use proto::flotillapb::barriers::Barrier;

use super::Draft;
use super::backups::BACKUPS_MAX;

/// The registration that one such barrier stands for; `None` for any other barrier.
fn parse(barrier: &Barrier, now_ms: u64) -> Option<BackupRegistration> {
    let (id, rest) = barrier.name.strip_prefix(FOLLOWER_PREFIX)?.split_once('/')?;
    let (timestamp, hex_prefix) = rest.split_once('/')?;
    let timestamp = timestamp.parse().ok()?;
    let prefix = hex::decode(hex_prefix).ok();
    Some(BackupRegistration {
        id: id.parse().ok().filter(|id| *id != 0)?,
        restorable: timestamp,
        written: timestamp,
        // No backup process continues a chain beyond this timestamp.
        read: if prefix.is_some() { timestamp } else { 0 },
        prefix: prefix.unwrap_or_default().into(),
        is_stopped: barrier.until_ms < now_ms + LASTING_SECONDS * 1000 / 2,
        ..BackupRegistration::default()
    })
}

impl Draft {
    pub(super) fn convert_old_barriers(&mut self) {
        let mut by_id: BTreeMap<u64, Vec<(Barrier, BackupRegistration)>> = BTreeMap::new();
        for barrier in self.barriers.record().barriers {
            if barrier.until_ms > self.wall_ms
                && let Some(backup) = parse(&barrier, self.wall_ms)
            {
                by_id.entry(backup.id).or_default().push((barrier, backup));
            }
        }
        let room = BACKUPS_MAX.saturating_sub(self.registrations.backups.len());
        for (id, mut old) in by_id.into_iter().take(room) {
            old.sort_by_key(|(_, backup)| backup.written);
            let read = old.iter().map(|(_, backup)| backup.read).fold(0, u64::max);
            let (barrier, earliest) = &old[0];
            if self.backup(id).is_none() {
                let backup = BackupRegistration { read, ..earliest.clone() };
                self.register_backup(&backup, barrier.timestamp);
            }
            for (barrier, _) in &old {
                self.barriers.remove(&barrier.name);
            }
        }
    }
}
