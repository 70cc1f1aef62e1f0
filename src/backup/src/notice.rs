//! What commands tell their user while they run.

use std::fmt;
use std::path::Path;

use admin::Error::{BelowSafePoint, OtherCluster};
use admin::text::{self, time};

use crate::error::Error;
use crate::format::Summary;

/// An event or a warning. Its text is one line for the user.
#[derive(Debug)]
pub enum Notice<'a> {
    /// The scheduler gives this client no barrier for its save.
    SnapshotNotHeld,
    /// A save continues after this part of the file.
    SaveResumed(&'a Summary),
    /// A save has failed with this error, and has left this partial file.
    SaveUnfinished(&'a Path, &'a Error),

    /// This partial file lies beside the backup that is read.
    PartialFileIgnored(&'a Path),
    /// The directory has a continuous backup, and also files of single saves.
    SingleSavesIgnored,
    /// The raw data of the chosen moment are those of the base with this timestamp.
    RawDataAreOlder(u64),

    /// The cluster has another unfinished restore, with this description.
    OtherRestore(&'a str),
    /// The target's newest timestamp is this one, which is below that of the backup.
    TargetIsBehind(u64),
    /// A restore continues after this many keys.
    RestoreResumed(u64),
    /// A restore starts from the beginning, for this reason.
    RestoreRestarted(&'a str),
    /// A restore has failed after it had begun to write.
    RestoreUnfinished,

    /// The moments from this timestamp until the next base cannot be restored.
    NotCovered(u64),
    /// A follower has saved this base.
    BaseSaved(&'a Path, &'a Summary),
    /// The base has raw data, whose changes are not followed.
    RawDataNotFollowed,
    /// A follower watches the commits above this timestamp.
    Following(u64),
    /// A follower cannot continue its chain, and will save a new base.
    ChainEnded(&'a ChainEnd),
    /// A follower will try again after this error.
    Retrying(&'a Error),
    /// Old files of a follower cannot be checked, merged or removed.
    TidyingFailed(&'a Error),
}

impl fmt::Display for Notice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Notice::SnapshotNotHeld => f.write_str(
                "warning: this client may not hold back garbage collection; the save fails if it \
                 takes longer than the life time in `gc status`",
            ),
            Notice::SaveResumed(saved) => {
                let time = time(saved.header.timestamp);
                write!(f, "continuing after {} keys, as of {time}", saved.keys())
            }
            Notice::SaveUnfinished(path, error) => {
                let advice = match error.is_retryable() {
                    true => "save again, or continue it with --resume",
                    false => "a save without --resume starts anew",
                };
                write!(f, "{} is unfinished: {advice}", text::path(path))
            }
            Notice::PartialFileIgnored(path) => {
                write!(f, "warning: {} is an unfinished save; it is not used", text::path(path))
            }
            Notice::SingleSavesIgnored => f.write_str(
                "warning: the directory's continuous backup is used, and not its single saves",
            ),
            Notice::RawDataAreOlder(base) => write!(
                f,
                "warning: raw data have no history; those of this backup are from {}",
                time(base)
            ),
            Notice::OtherRestore(description) => f.write_str(description),
            Notice::TargetIsBehind(now) => write!(
                f,
                "warning: this cluster's timestamps ({}) are behind the backup's; this matters only \
                 to programs that store timestamps in their data",
                time(now)
            ),
            Notice::RestoreResumed(keys) => write!(f, "continuing after {keys} keys"),
            Notice::RestoreRestarted(reason) => write!(f, "{reason}: writing everything again"),
            Notice::RestoreUnfinished => {
                f.write_str("the restore is unfinished: run it again, or continue it with --resume")
            }
            Notice::NotCovered(last) => {
                write!(f, "warning: the moments from {} until now are not covered", time(last))
            }
            Notice::BaseSaved(path, _) => write!(f, "saved the base {}", text::path(path)),
            Notice::RawDataNotFollowed => f.write_str(
                "warning: raw data have no history: the backup keeps them as they are now",
            ),
            Notice::Following(after) => write!(f, "following from {}", time(after)),
            Notice::ChainEnded(reason) => write!(f, "{reason}: a new base is needed"),
            Notice::Retrying(error) if error.is_retryable() => {
                write!(f, "warning: the backup falls behind: {error}")
            }
            Notice::Retrying(Error::Cluster(OtherCluster(reason) | BelowSafePoint(reason))) => {
                write!(f, "warning: {reason}")
            }
            Notice::Retrying(error) => write!(f, "warning: {error}"),
            Notice::TidyingFailed(error) => {
                write!(f, "warning: old files cannot be read or merged: {error}")
            }
        }
    }
}

/// Why a follower cannot continue its chain.
#[derive(Debug, thiserror::Error)]
pub enum ChainEnd {
    /// Garbage collection has passed the end of the chain.
    #[error(transparent)]
    Collected(client::Error),
    /// The barrier of the chain is gone, so data may have changed without leaving versions.
    #[error("a range was deleted, the cluster was recovered, or the barrier was removed")]
    BarrierLost,
    /// The last moment of the chain cannot be restored.
    #[error("files of the backup are missing or damaged")]
    Damaged,
}
