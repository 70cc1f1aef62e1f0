//! What commands tell their user while they run.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use admin::Error::{BelowSafePoint, OtherCluster};
use admin::text::{self, time};
use proto::flotillapb::HistoryBreak;

use crate::breaks;
use crate::error::Error;
use crate::format::{Gap, Summary};

/// An event or a warning. Its text is one line for the user.
#[derive(Debug)]
pub enum Notice<'a> {
    /// A save continues after this part of the file.
    SaveResumed(&'a Summary),
    /// A save continues to read raw data, of which it has this many bytes.
    SpoolResumed(u64),
    /// A save cannot continue this partial file, because the raw data of its moment are missing.
    SaveBegunAnew(&'a Path),
    /// A save has failed with this error, and has left this partial file.
    SaveUnfinished(&'a Path, &'a Error),

    /// This partial file lies beside the backup that is read.
    PartialFileIgnored(&'a Path),
    /// The directory has a continuous backup, and also files of single saves.
    SingleSavesIgnored,
    /// The raw data of the chosen moment are those of the base with this timestamp.
    RawDataAreOlder(u64),
    /// The newest backup was made after this loss.
    AfterLoss(&'a Loss),
    /// The files reach until this moment, which lies in this gap.
    LaterMomentsSkipped(&'a str, &'a Gap),
    /// The named moment lies between two moments of the raw data. This is the earlier one.
    EarlierMomentUsed(&'a str),
    /// The chosen moment lies in this gap.
    InexactMoment(&'a Gap),
    /// The timestamps of the chosen wall time differ from it.
    ClockWasWrong,
    /// The catalogue of a continuous backup is missing or damaged.
    CatalogueLost,
    /// The chain that began at this moment has no files any more.
    ChainRemoved(&'a str),
    /// A file is not listed, because of this error.
    FileLeftOut(&'a Error),

    /// A restore takes this moment, because an earlier restore of it is unfinished.
    InterruptedMomentUsed(&'a str),
    /// The target's newest timestamp is this one, which is below that of the backup.
    TargetIsBehind(u64),
    /// A restore has revoked these names of its backup.
    RevokedAgain(&'a str),
    /// A restore revokes no names, because the cluster trusts no authority of the backup.
    OtherAuthority,
    /// A restore continues after this many keys.
    RestoreResumed(u64),
    /// A restore starts from the beginning, for this reason.
    RestoreRestarted(&'a str),
    /// The regions of a restore could not be placed before it fills them.
    NotPlaced(&'a admin::Error),
    /// A restore has failed after it had begun to write.
    RestoreUnfinished,

    /// The moments from this timestamp until the next base cannot be restored.
    NotCovered(u64),
    /// A backup process begins to save a base.
    SavingBase,
    /// A backup process begins to read the commits above this timestamp as a backlog.
    ReadingBacklog(u64),
    /// A backup process has got this far with a base or a backlog.
    Copying(CopyProgress),
    /// A backup process goes on with the base or the backlog of an earlier one.
    CopyResumed(CopyProgress),
    /// A backup process cannot finish its base, and will begin another.
    BaseGivenUp(&'a ChainEnd),
    /// A backup process has saved this base.
    BaseSaved(&'a Path, &'a Summary),
    /// A backup process's files have no restorable moment, because of this gap.
    InGap(&'a Gap),
    /// A backup process has removed this file.
    Removed(&'a Path, Removal),
    /// A backup process watches the commits above this timestamp.
    Following(u64),
    /// A backup process cannot continue its chain, and will save a new base.
    ChainEnded(&'a ChainEnd),
    /// A backup process will try again after this error.
    Retrying(&'a Error),
    /// Old files of a backup process cannot be checked, merged or removed.
    TidyingFailed(&'a Error),
}

impl fmt::Display for Notice<'_> {
    #[expect(clippy::too_many_lines, reason = "this is a table with one text for each notice")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Notice::SaveResumed(saved) => {
                let time = time(saved.header.timestamp);
                write!(f, "continuing after {} keys, as of {time}", saved.keys())
            }
            Notice::SpoolResumed(bytes) => write!(f, "continuing after {bytes} bytes of raw data"),
            Notice::SaveBegunAnew(path) => {
                write!(f, "starting anew: the raw data for {} are missing", text::path(path))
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
                "warning: raw data have no history in this part of the backup; they are from {}",
                time(base)
            ),
            Notice::AfterLoss(loss) => write!(f, "warning: {loss}"),
            Notice::LaterMomentsSkipped(last, gap) => write!(
                f,
                "warning: the last restorable moment is used. The files reach until {last}, but \
                 then {gap}; --allow-inexact takes that moment"
            ),
            Notice::EarlierMomentUsed(moment) => write!(
                f,
                "raw data were changing at that time, so the last moment before it is used: {moment}"
            ),
            Notice::InexactMoment(gap) => write!(f, "warning: this moment is not exact: {gap}"),
            Notice::ClockWasWrong => f.write_str(
                "warning: a wrong clock had moved the cluster's timestamps at that time; the \
                 moment is chosen by the wall times that the backup process has recorded",
            ),
            Notice::CatalogueLost => f.write_str(
                "warning: the catalogue is missing or damaged, so wall times are those of the \
                 timestamps, and nothing tells of earlier losses or of revoked names",
            ),
            Notice::RevokedAgain(names) => write!(f, "revoked again: {names}"),
            Notice::OtherAuthority => f.write_str(
                "the backup's revoked names are not revoked here, because this cluster has another \
                 token or authority",
            ),
            Notice::ChainRemoved(first) => {
                write!(f, "warning: all files of the chain from {first} on are gone")
            }
            Notice::FileLeftOut(error) => write!(f, "warning: {error}"),
            Notice::InterruptedMomentUsed(moment) => {
                write!(f, "using the moment of the unfinished restore, {moment}")
            }
            Notice::TargetIsBehind(now) => write!(
                f,
                "warning: this cluster's timestamps ({}) are behind the backup's; this matters \
                 only to programs that store timestamps in their data",
                time(now)
            ),
            Notice::RestoreResumed(keys) => write!(f, "continuing after {keys} keys"),
            Notice::RestoreRestarted(reason) => write!(f, "{reason}: writing everything again"),
            Notice::NotPlaced(error) => f.write_str(&admin::placement::failure_note(error)),
            Notice::RestoreUnfinished => {
                f.write_str("the restore is unfinished: run it again, or continue it with --resume")
            }
            Notice::NotCovered(last) => {
                write!(f, "warning: the moments from {} until now are not covered", time(last))
            }
            Notice::SavingBase => f.write_str("saving a base"),
            Notice::ReadingBacklog(after) => write!(f, "reading the backlog since {}", time(after)),
            Notice::Copying(progress) => write!(f, "saving {progress}"),
            Notice::CopyResumed(progress) => write!(f, "continuing {progress}"),
            Notice::BaseGivenUp(reason) => write!(f, "warning: the base is given up: {reason}"),
            Notice::BaseSaved(path, _) => write!(f, "saved the base {}", text::path(path)),
            Notice::InGap(gap) => {
                write!(f, "warning: the newest moments are not restorable: {gap}")
            }
            Notice::Removed(path, reason) => write!(f, "removed {}: {reason}", text::path(path)),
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

/// How far a backup process has got with a base or a backlog.
#[derive(Clone, Copy, Debug)]
pub struct CopyProgress {
    pub(crate) is_base: bool,
    /// The size of the keys and values that were read.
    pub(crate) copied_bytes: u64,
    pub(crate) estimated_bytes: Option<u64>,
    pub(crate) time_left: Option<Duration>,
}

impl fmt::Display for CopyProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.is_base { "base" } else { "backlog" };
        write!(f, "the {what}: {}", text::size(self.copied_bytes))?;
        if let Some(all) = self.estimated_bytes {
            write!(f, " of about {}", text::size(all))?;
        }
        if let Some(left) = self.time_left {
            write!(
                f,
                ", about {} left",
                text::duration(left.as_secs().saturating_add(1).saturating_mul(1000))
            )?;
        }
        Ok(())
    }
}

/// A loss of data, from before and after which there are backups.
#[derive(Clone, Debug)]
pub struct Loss {
    /// What has happened, as a clause.
    pub(crate) reason: String,
    /// The last backup before it, and how to select that.
    pub(crate) before: String,
    /// The time from the first backup after it to the chosen one.
    pub(crate) age_ms: u64,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Loss { reason, before, .. } = self;
        write!(
            f,
            "the newest backup may lack data, because {}. The last one before that is {before}",
            text::line(reason)
        )
    }
}

/// Why a backup process cannot continue its chain.
#[derive(Debug, thiserror::Error)]
pub enum ChainEnd {
    /// Garbage collection has passed the end of the chain.
    #[error("garbage collection has passed the last moment")]
    Collected,
    /// Data have changed in a way that cannot be followed.
    #[error("the cluster had {}", breaks::describe(.0))]
    Break(Box<HistoryBreak>),
    /// The cluster knows an earlier end of the chain than the files have.
    #[error("the cluster was recovered from older copies of its directories")]
    ClusterWentBack,
    /// The cluster does not know the backup.
    #[error("the backup was ended, or the cluster was recovered from older copies")]
    NotRegistered,
    /// The barrier of a backup process before version 0.1.2 has expired, or was ended by a break.
    #[error("the barrier of the last backup process was gone")]
    BarrierLost,
    /// A range was to be destroyed, but has too many keys to scan them into one file.
    #[error("a destroyed range still had much data")]
    DestroyedRangeHasData,
    /// The last moment of the chain cannot be restored.
    #[error("files of the backup are missing or damaged")]
    Damaged,
}

impl ChainEnd {
    /// Whether the cluster may now lack data that nobody has deleted.
    pub(crate) fn is_loss(&self) -> bool {
        match self {
            ChainEnd::Break(found) => found.cause().is_loss(),
            other => matches!(other, ChainEnd::ClusterWentBack | ChainEnd::NotRegistered),
        }
    }
}

/// Why a backup process has removed a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// No kept moment needs it.
    Expired,
    /// Another file has its changes.
    Merged,
    /// It is a base whose moments are cheap to restore without it.
    Redundant,
    /// An earlier backup process has not finished it.
    Unfinished,
}

impl fmt::Display for Removal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Removal::Expired => "its moments are older than --keep",
            Removal::Merged => "it was merged into a longer file",
            Removal::Redundant => "other bases serve its moments",
            Removal::Unfinished => "an earlier backup process has not finished it",
        })
    }
}
