//! What saves and restores record at the scheduler, as barriers of garbage collection.
//!
//! - A save keeps its snapshot readable with a barrier that expires soon unless it is renewed.
//! - A restore marks its cluster with `restore/CLUSTER-CREATED/KEYS`, where `KEYS` is the number of
//!   keys that are written. The timestamp of this barrier holds nothing back. Unlike a key, it is
//!   invisible to programs and can be read while regions are unavailable.
//!
//! A restore removes the earlier marks of its backup, and stops when its own is gone. So of two
//! commands that restore the same backup only one goes on.

use admin::Admin;
pub(super) use admin::barriers::LASTING_SECONDS;
use admin::barriers::{MARK_TIMESTAMP, RestoreMark, unfinished_restores};
use client::{Barrier, Error, Snapshot};
use proto::barriers::READER_PREFIX;
use proto::flotillapb::GcResponse;
use proto::flotillapb::gc_request::{Change, SetBarrier};

use super::archive::Header;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg;

pub(super) async fn set(
    admin: &Admin,
    name: &str,
    timestamp: u64,
    ttl_seconds: u64,
) -> Result<GcResponse, Failure> {
    let barrier = SetBarrier { name: name.to_owned(), timestamp, ttl_seconds };
    Ok(admin.gc(Some(Change::Barrier(barrier))).await?)
}

pub(super) async fn remove(admin: &Admin, name: &str) -> Result<(), Failure> {
    set(admin, name, 0, 0).await.map(drop)
}

/// Keeps the snapshot of a save readable. A restricted client gets a reader's barrier; `None` if
/// the scheduler is of an earlier version, which refuses that as well.
pub(super) async fn hold(snapshot: &Snapshot, header: &Header) -> Result<Option<Barrier>, Failure> {
    for prefix in ["", READER_PREFIX] {
        match snapshot.hold(format!("{prefix}backup/{}", header.created)).await {
            Err(Error::Refused(why)) if why.contains("permission denied") => {}
            Err(Error::Refused(why)) => {
                let time = timestamp_arg::show(header.timestamp);
                let reason = format!("cannot keep the data as of {time}: {why}");
                return Err(Failure::refused(reason));
            }
            outcome => return Ok(Some(outcome?)),
        }
    }
    note(
        "warning: this client may not hold back garbage collection; the save fails if it takes \
         longer than the life time in `gc status`",
    );
    Ok(None)
}

/// Returns the new mark, and all others at that moment.
async fn set_mark(
    admin: &Admin,
    backup: (u64, u64),
    keys: u64,
) -> Result<(RestoreMark, Vec<RestoreMark>), Failure> {
    let name = RestoreMark { backup, keys, until_ms: 0 }.name();
    let mut all = RestoreMark::all(&set(admin, &name, MARK_TIMESTAMP, LASTING_SECONDS).await?);
    let at = all.iter().position(|mark| mark.name() == name).ok_or_else(superseded)?;
    Ok((all.remove(at), all))
}

pub(super) fn superseded() -> Failure {
    let reason = "this restore has stopped, because its mark is gone: another command has taken it \
                  over, or the barrier was removed or lost";
    Failure::refused(reason)
}

/// The keys that an unfinished restore of this backup has written; `None` if there is none.
pub(super) fn restored_keys(gc: &GcResponse, backup: (u64, u64)) -> Option<u64> {
    let marks = RestoreMark::all(gc).into_iter();
    marks.filter(|mark| mark.backup == backup).map(|mark| mark.keys).min()
}

/// The ids of the backups whose restores are unfinished.
pub(super) fn unfinished_backups(gc: &GcResponse) -> Vec<(u64, u64)> {
    RestoreMark::all(gc).iter().map(|mark| mark.backup).collect()
}

/// The mark of the restore that this command runs.
pub(super) struct OwnMark<'a> {
    admin: &'a Admin,
    mark: RestoreMark,
}

impl<'a> OwnMark<'a> {
    /// Replaces the earlier marks of the backup. If `is_exclusive`, any other mark is a failure.
    pub(super) async fn take(
        admin: &'a Admin,
        backup: (u64, u64),
        keys: u64,
        is_exclusive: bool,
    ) -> Result<OwnMark<'a>, Failure> {
        let (mark, others) = set_mark(admin, backup, keys).await?;
        if is_exclusive && let Some(other) = others.first() {
            remove(admin, &mark.name()).await?;
            return Err(Failure::Usage(format!("nothing was written: {}", other.describe())));
        }
        let own = OwnMark { admin, mark };
        own.remove_earlier(&others).await?;
        Ok(own)
    }

    /// Records the written keys. Fails if the mark is gone.
    pub(super) async fn advance(&mut self, keys: u64) -> Result<(), Failure> {
        self.check().await?;
        if keys > self.mark.keys {
            let (mark, others) = set_mark(self.admin, self.mark.backup, keys).await?;
            // If the old mark was removed since the check, the new one stays, because it may be the
            // only one.
            if !others.contains(&self.mark) {
                return Err(superseded());
            }
            self.mark = mark;
            self.remove_earlier(&others).await?;
        }
        Ok(())
    }

    /// Records that the restore is complete. Fails if the mark is gone.
    pub(super) async fn finish(self) -> Result<(), Failure> {
        self.remove_earlier(&self.check().await?).await
    }

    /// All marks, if this is one of them.
    async fn check(&self) -> Result<Vec<RestoreMark>, Failure> {
        let all = RestoreMark::all(&self.admin.gc(None).await?);
        all.contains(&self.mark).then_some(all).ok_or_else(superseded)
    }

    async fn remove_earlier(&self, marks: &[RestoreMark]) -> Result<(), Failure> {
        for mark in marks.iter().filter(|mark| mark.backup == self.mark.backup) {
            remove(self.admin, &mark.name()).await?;
        }
        Ok(())
    }
}

/// Fails while the cluster has only a part of some backup. `outcome` begins the message.
pub(crate) async fn check_no_restore(admin: &Admin, outcome: &str) -> Result<(), Failure> {
    match unfinished_restores(&admin.gc(None).await?).pop() {
        Some(problem) => Err(Failure::Unhealthy(format!("{outcome}: {problem}"))),
        None => Ok(()),
    }
}
