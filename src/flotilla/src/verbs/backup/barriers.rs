//! What saves and restores record at the scheduler, as barriers of garbage collection.
//!
//! - A save keeps its snapshot readable with a barrier that expires soon unless it is renewed.
//! - A restore marks its cluster with `restore/CLUSTER-CREATED/KEYS`, where `KEYS` is the number of
//!   keys that are written. The timestamp of this barrier holds nothing back. Unlike a key, it is
//!   invisible to programs and can be read while regions are unavailable.

use std::time::Duration;

use client::Error;
use proto::flotillapb::GcResponse;
use proto::flotillapb::gc_request::{Change, SetBarrier};
use tokio::task::JoinSet;

use super::archive::Header;
use crate::admin::Admin;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg;
use crate::verbs::format;

/// How long a killed save holds garbage collection back.
const HOLD_SECONDS: u64 = 60;
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

const MARK_TIMESTAMP: u64 = i64::MAX as u64;
const MARK_SECONDS: u64 = 100 * 365 * 24 * 3600;

async fn set(admin: &Admin, name: &str, timestamp: u64, ttl_seconds: u64) -> Result<(), Failure> {
    let barrier = SetBarrier { name: name.to_owned(), timestamp, ttl_seconds };
    admin.gc(Some(Change::Barrier(barrier))).await.map(drop)
}

async fn remove(admin: &Admin, name: &str) -> Result<(), Failure> {
    set(admin, name, 0, 0).await
}

/// Keeps the snapshot of a save readable. If the barrier lapses and the safe point passes it,
/// stores refuse the reads: the save fails, and is never wrong.
pub(super) struct SnapshotHold {
    name: String,
    /// Ends when this is dropped.
    renewal: JoinSet<()>,
}

impl SnapshotHold {
    /// `None` for a restricted client, which may not set barriers.
    pub(super) async fn take(admin: &Admin, header: &Header) -> Result<Option<Self>, Failure> {
        let (name, timestamp) = (format!("backup/{}", header.created), header.timestamp);
        match set(admin, &name, timestamp, HOLD_SECONDS).await {
            Err(Failure::Client(Error::Refused(why))) if why.contains("permission denied") => {
                note(
                    "warning: this client may not hold back garbage collection; the save fails if \
                     it takes longer than the life time in `gc status`",
                );
                return Ok(None);
            }
            Err(Failure::Client(Error::Refused(why))) => {
                let time = timestamp_arg::show(timestamp);
                return Err(
                    Error::Refused(format!("cannot keep the data as of {time}: {why}")).into()
                );
            }
            outcome => outcome?,
        }
        let mut hold = SnapshotHold { name: name.clone(), renewal: JoinSet::new() };
        let admin = admin.clone();
        hold.renewal.spawn(async move {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                let _ = set(&admin, &name, timestamp, HOLD_SECONDS).await;
            }
        });
        Ok(Some(hold))
    }

    pub(super) async fn release(mut self, admin: &Admin) {
        self.renewal.shutdown().await;
        // Otherwise it expires.
        let _ = tokio::time::timeout(RENEW_INTERVAL, remove(admin, &self.name)).await;
    }
}

/// A restore that has begun and not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RestoreMark {
    /// Its cluster id and creation.
    backup: (u64, u64),
    /// So many keys from the start of the file are written.
    keys: u64,
}

impl RestoreMark {
    fn name(&self) -> String {
        format!("restore/{}-{}/{}", self.backup.0, self.backup.1, self.keys)
    }

    fn parse(name: &str) -> Option<RestoreMark> {
        let (cluster_id, rest) = name.strip_prefix("restore/")?.split_once('-')?;
        let (created, keys) = rest.split_once('/')?;
        let backup = (cluster_id.parse().ok()?, created.parse().ok()?);
        Some(RestoreMark { backup, keys: keys.parse().ok()? })
    }

    fn all(gc: &GcResponse) -> Vec<RestoreMark> {
        let barriers = gc.barriers.iter().flat_map(|list| &list.barriers);
        let marks = barriers.filter(|barrier| barrier.timestamp == MARK_TIMESTAMP);
        marks.filter_map(|barrier| RestoreMark::parse(&barrier.name)).collect()
    }
}

/// The marks of one backup in a cluster. There are two while one replaces the other.
pub(super) struct RestoreMarks<'a> {
    admin: &'a Admin,
    backup: (u64, u64),
}

impl<'a> RestoreMarks<'a> {
    pub(super) fn of(admin: &'a Admin, header: &Header) -> RestoreMarks<'a> {
        RestoreMarks { admin, backup: (header.cluster_id, header.created) }
    }

    async fn list(&self) -> Result<impl Iterator<Item = RestoreMark>, Failure> {
        let all = RestoreMark::all(&self.admin.gc(None).await?);
        Ok(all.into_iter().filter(|mark| mark.backup == self.backup))
    }

    /// The keys that an unfinished restore has written; `None` if there is no such restore.
    pub(super) async fn written(&self) -> Result<Option<u64>, Failure> {
        Ok(self.list().await?.map(|mark| mark.keys).min())
    }

    /// Records the written keys; `None` when the restore is complete.
    pub(super) async fn set_written(&self, written: Option<u64>) -> Result<(), Failure> {
        if let Some(keys) = written {
            let name = RestoreMark { backup: self.backup, keys }.name();
            set(self.admin, &name, MARK_TIMESTAMP, MARK_SECONDS).await?;
        }
        for old in self.list().await?.filter(|mark| Some(mark.keys) != written) {
            remove(self.admin, &old.name()).await?;
        }
        Ok(())
    }
}

/// A line for the user about each restore that is running or was interrupted.
pub(crate) fn unfinished_restores(gc: &GcResponse) -> Vec<String> {
    let describe = |mark: &RestoreMark| {
        format!(
            "the restore of the backup of {} is unfinished (at least {} keys written). If it is not \
             running, continue it with `backup restore PATH --resume`, or accept the partial data \
             with `gc barriers rm {}`",
            timestamp_arg::show(mark.backup.1),
            format::count(mark.keys),
            mark.name()
        )
    };
    RestoreMark::all(gc).iter().map(describe).collect()
}
