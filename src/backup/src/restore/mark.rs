//! The mark by which a cluster shows that it has only a part of a backup ([`RestoreMark`]).
//!
//! A restore removes the earlier marks of its backup, and stops when its own is gone. So of two
//! commands that restore the same backup only one goes on.

use admin::barriers::RestoreMark;
use proto::barriers::{LASTING_SECONDS, MARK_TIMESTAMP};
use proto::flotillapb::GcResponse;

use crate::barriers;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::verify::BackupId;

/// The keys that an unfinished restore of this backup has written; `None` if there is none.
pub(super) fn restored_keys(gc: &GcResponse, backup: BackupId) -> Option<u64> {
    let marks = RestoreMark::all(gc).into_iter();
    marks.filter(|mark| mark.backup == backup).map(|mark| mark.keys).min()
}

/// The backups whose restores are unfinished.
pub(super) fn unfinished_backups(gc: &GcResponse) -> Vec<BackupId> {
    RestoreMark::all(gc).iter().map(|mark| mark.backup).collect()
}

/// The mark of the restore that this command runs.
pub(super) struct OwnMark<'a> {
    cluster: &'a dyn Cluster,
    mark: RestoreMark,
}

impl<'a> OwnMark<'a> {
    /// Replaces the earlier marks of the backup. If `is_exclusive`, any other mark is a failure.
    pub(super) async fn take(
        cluster: &'a dyn Cluster,
        backup: BackupId,
        keys: u64,
        is_exclusive: bool,
    ) -> Result<OwnMark<'a>> {
        let (mark, others) = set(cluster, backup, keys).await?;
        if is_exclusive && let Some(other) = others.first() {
            barriers::remove(cluster, mark.name()).await?;
            return Err(Error::Usage(format!("nothing was written: {}", other.describe())));
        }
        let own = OwnMark { cluster, mark };
        own.remove_of_same_backup(&others).await?;
        Ok(own)
    }

    /// The number of keys, from the start of the file, that are recorded as written.
    pub(super) fn keys(&self) -> u64 {
        self.mark.keys
    }

    /// Records the written keys. Fails if the mark is gone.
    pub(super) async fn advance(&mut self, keys: u64) -> Result {
        self.check().await?;
        if keys > self.mark.keys {
            let (mark, others) = set(self.cluster, self.mark.backup, keys).await?;
            // If the old mark was removed since the check, the new one stays, because it may be the
            // only one.
            if !others.contains(&self.mark) {
                return Err(Error::Superseded);
            }
            self.mark = mark;
            self.remove_of_same_backup(&others).await?;
        }
        Ok(())
    }

    /// Records that the restore is complete. Fails if the mark is gone.
    pub(super) async fn finish(self) -> Result {
        self.remove_of_same_backup(&self.check().await?).await
    }

    /// Returns all marks, if this is one of them.
    async fn check(&self) -> Result<Vec<RestoreMark>> {
        let all = RestoreMark::all(&self.cluster.gc(None).await?);
        all.contains(&self.mark).then_some(all).ok_or(Error::Superseded)
    }

    async fn remove_of_same_backup(&self, marks: &[RestoreMark]) -> Result {
        for mark in marks.iter().filter(|mark| mark.backup == self.mark.backup) {
            barriers::remove(self.cluster, mark.name()).await?;
        }
        Ok(())
    }
}

/// Sets a mark. Returns it, and all other marks at that moment.
async fn set(
    cluster: &dyn Cluster,
    backup: BackupId,
    keys: u64,
) -> Result<(RestoreMark, Vec<RestoreMark>)> {
    let name = RestoreMark { backup, keys, until_ms: 0 }.name();
    let gc = barriers::set(cluster, name.clone(), MARK_TIMESTAMP, LASTING_SECONDS).await?;
    let mut marks = RestoreMark::all(&gc);
    let own = marks.iter().position(|mark| mark.name() == name).ok_or(Error::Superseded)?;
    Ok((marks.remove(own), marks))
}
