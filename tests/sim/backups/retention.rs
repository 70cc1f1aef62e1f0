//! The drill's own account of the time that a backup process has covered. It is taken from the
//! virtual times at which files appear, and not from timestamps or from the catalogue.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// If a file takes longer than this, the cluster or the storage was down.
const FILE_TIME_MAX: Duration = Duration::from_secs(10);
/// A file may cover this much more than the time since the one before, whose watch was behind.
const JITTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct CoveredTime {
    /// The most that each file of changes may count, by its last moment.
    files: BTreeMap<u64, Duration>,
    /// The time of the last file, or of the backup process's start.
    since: Duration,
}

impl CoveredTime {
    pub(super) fn on_start(&mut self, now: Duration) {
        self.since = now;
    }

    pub(super) fn on_published(&mut self, path: &Path, now: Duration) {
        if let Some(last_moment) = end_of_changes(path) {
            let elapsed = now - std::mem::replace(&mut self.since, now);
            *self.files.entry(last_moment).or_default() += elapsed.min(FILE_TIME_MAX) + JITTER;
        }
    }

    pub(super) fn after(&self, moment: u64) -> Duration {
        self.files.range(moment + 1..).map(|(_, time)| *time).sum()
    }
}

fn end_of_changes(path: &Path) -> Option<u64> {
    path.to_str()?.strip_suffix(".changes")?.rsplit('-').next()?.parse().ok()
}
