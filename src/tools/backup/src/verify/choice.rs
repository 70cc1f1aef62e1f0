//! Decides which moment of a backup a command means, and whether it may have that one.
//!
//! A damaged file never makes a command take an earlier moment instead. A repeated restore takes
//! the moment of its first attempt, even if the backup has grown since. But without `--resume`, a
//! relative time such as `5m ago` is counted anew.
//!
//! A moment that names a cluster must name the one that was saved. The target of a restore may be
//! any other.

use std::path::Path;

use admin::{TimestampArg, text};
use bytes::Bytes;
use client::timestamp::{LOGICAL_BITS, physical_ms};

use crate::continuous::Directory;
use crate::error::{Error, Result};
use crate::format::{Gap, Header, KeyRange};
use crate::host::Host;
use crate::id::BackupId;
use crate::notice::{Loss, Notice};

/// The part of a backup that a command asks for.
pub(super) struct Choice {
    pub(super) at: Option<TimestampArg>,
    pub(super) prefix: Bytes,
    pub(super) allow_inexact: bool,
    pub(super) interrupted: Vec<BackupId>,
}

/// A moment of a continuous backup.
pub(super) struct Chosen {
    pub(super) at: u64,
    /// The wall time that was named, as a timestamp. The moment must have no later record.
    pub(super) time: Option<u64>,
    pub(super) follows_raw_data: bool,
    /// The last loss before it, if nobody has chosen it on purpose.
    pub(super) loss: Option<Loss>,
}

impl Choice {
    /// Refuses any other moment than the only one of a single save.
    pub(super) fn check_single(&self, host: &Host, path: &Path, header: &Header) -> Result {
        self.check_cluster(header.cluster_id)?;
        let only = header.timestamp;
        match self.at {
            None | Some(TimestampArg::Now) => Ok(()),
            Some(TimestampArg::Millisecond(ms)) if ms == physical_ms(only) => Ok(()),
            Some(at) if resolve(host, at, only)? == only => Ok(()),
            Some(_) => Err(Error::Usage(format!(
                "--at: {} has only the data as of {}; `backup follow` keeps all moments",
                text::path(path),
                text::time(only)
            ))),
        }
    }

    fn check_cluster(&self, saved: u64) -> Result {
        let checked = self.at.map(|at| at.in_cluster(saved)).transpose();
        let refusal = |reason| Error::Usage(format!("--at: {reason}, whose data the backup has"));
        checked.map(drop).map_err(refusal)
    }

    pub(super) fn in_continuous(&self, host: &Host, directory: &Directory) -> Result<Chosen> {
        if matches!(self.at, Some(TimestampArg::Cursor(_)))
            && let Some(saved) = directory.cluster_id()?
        {
            self.check_cluster(saved)?;
        }
        let interrupted = self.interrupted_moment(directory)?;
        let mut time = None;
        let at = match (self.at, interrupted) {
            (None | Some(TimestampArg::Now | TimestampArg::Ago(_)), Some(interrupted)) => {
                host.notice(Notice::InterruptedMomentUsed(&directory.describe(interrupted)));
                interrupted
            }
            (None | Some(TimestampArg::Now), None) => self.last_moment(host, directory)?,
            (Some(at @ (TimestampArg::Timestamp(_) | TimestampArg::Cursor(_))), _) => {
                resolve(host, at, directory.last_file())?
            }
            (Some(wall_time), _) => {
                let named = time.insert(moment_at(host, directory, wall_time, self.allow_inexact)?);
                directory.before_later_records(*named)?
            }
        };
        directory.plan(at)?;
        let at =
            if interrupted == Some(at) { at } else { self.outside_steps(host, directory, at)? };
        for gap in directory.gaps_at(at, &self.keys())? {
            if !self.allow_inexact && interrupted != Some(at) {
                return Err(self.refusal(directory, at, &gap)?);
            }
            host.notice(Notice::InexactMoment(&gap));
        }
        let follows_raw_data = directory.follows_raw_data_at(at)?;
        if follows_raw_data && !directory.has_catalogue {
            host.notice(Notice::CatalogueLost);
        }
        let is_default = self.at.is_none() && interrupted.is_none();
        let loss = if is_default { self.loss_before(directory, at)? } else { None };
        Ok(Chosen { at, time, follows_raw_data, loss })
    }

    /// Raw data are known only at some moments. Between two of them, the earlier one is meant,
    /// unless it lacks transactions of a timestamp that was named.
    fn outside_steps(&self, host: &Host, directory: &Directory, at: u64) -> Result<u64> {
        if self.allow_inexact {
            return Ok(at);
        }
        let moment = directory.before_step(at, &self.keys())?;
        if moment == at {
            return Ok(at);
        }
        directory.plan(moment)?;
        let is_exact =
            matches!(self.at, Some(TimestampArg::Timestamp(_) | TimestampArg::Cursor(_)));
        if is_exact && directory.has_commits(moment, at, &self.prefix)? {
            return Err(Error::Unreadable(format!(
                "{}: {} is not a restorable moment, because both raw and transactional data have \
                 changed since the last one. `--at {moment}` takes that one, of {}, and \
                 --allow-inexact adds the later transactions to it",
                text::path(&directory.path),
                directory.describe(at),
                directory.time(moment)
            )));
        }
        host.notice(Notice::EarlierMomentUsed(&directory.describe(moment)));
        Ok(moment)
    }

    fn keys(&self) -> KeyRange {
        KeyRange::prefix(&self.prefix)
    }

    /// The moment of this directory whose restore is unfinished, if there is one.
    fn interrupted_moment(&self, directory: &Directory) -> Result<Option<u64>> {
        for id in &self.interrupted {
            if let Ok(plan) = directory.plan(id.moment)
                && let Some(header) = directory.header_of(plan.base)?
                && BackupId::of_part(&header.part(id.moment, &self.prefix)).is_same_backup(*id)
            {
                return Ok(Some(id.moment));
            }
        }
        Ok(None)
    }

    /// The last restorable moment. A missing file is never a reason to take an earlier one.
    fn last_moment(&self, host: &Host, directory: &Directory) -> Result<u64> {
        let last = directory.last_written()?;
        directory.plan(last)?;
        if !self.allow_inexact
            && let Some(gap) = directory.gaps_at(last, &self.keys())?.first()
            && let Some(restorable) = directory.last_restorable(last, &self.keys())?
        {
            host.notice(Notice::LaterMomentsSkipped(&directory.describe(last), gap));
            return Ok(restorable);
        }
        Ok(last)
    }

    fn refusal(&self, directory: &Directory, at: u64, gap: &Gap) -> Result<Error> {
        let earlier = match directory.last_restorable(at, &self.keys())? {
            Some(moment) => format!("The last one before it is {}", directory.describe(moment)),
            None => "There is none before it".to_owned(),
        };
        Ok(Error::Unreadable(format!(
            "{}: {} is not a restorable moment, because {gap}. {earlier}. `backup list` shows all \
             of them, and --allow-inexact takes this one as it is",
            text::path(&directory.path),
            directory.describe(at)
        )))
    }

    /// The last loss of data before `at`, if the directory still has a moment from before it.
    fn loss_before(&self, directory: &Directory, at: u64) -> Result<Option<Loss>> {
        let chains = &directory.catalogue.chains;
        for (chain, next) in chains.iter().zip(chains.iter().skip(1)).rev() {
            let Some(end) = chain.end.as_ref().filter(|end| end.is_loss && next.id <= at) else {
                continue;
            };
            let before = match directory.last_restorable(end.last, &self.keys()) {
                // A damaged file of an old chain must not keep a later moment from being restored.
                Err(Error::Unreadable(_)) => Some(end.last),
                found => found?,
            };
            return Ok(before.map(|moment| Loss {
                reason: end.reason.clone(),
                before: format!("{}, which `--at {moment}` selects", directory.time(moment)),
                age_ms: directory.wall_ms(at).saturating_sub(directory.wall_ms(next.id)),
            }));
        }
        Ok(None)
    }
}

/// The moment that a continuous backup had at a wall time.
fn moment_at(
    host: &Host,
    directory: &Directory,
    wall_time: TimestampArg,
    allow_inexact: bool,
) -> Result<u64> {
    let last = directory.last_file();
    let wall_ms = physical_ms(resolve(host, wall_time, directory.wall_ms(last) << LOGICAL_BITS)?);
    let wall_times = &directory.catalogue.wall_times;
    if !allow_inexact && let Some(readings) = wall_times.jump_around(wall_ms) {
        let [before, after] = readings.map(|reading| text::time(reading.wall_ms << LOGICAL_BITS));
        return Err(Error::Unreadable(format!(
            "--at: a wrong clock has moved the cluster's timestamps between {before} and {after}, \
             so the moments in between have no time. Choose one of these two, or a timestamp"
        )));
    }
    let timestamp_ms = wall_times.timestamp_ms(wall_ms);
    if wall_times.has_clock_error(timestamp_ms) {
        host.notice(Notice::ClockWasWrong);
    }
    // A time stands for the end of its millisecond, or for the last moment that has files in it.
    let logical_max = (1 << LOGICAL_BITS) - 1;
    let end = (timestamp_ms << LOGICAL_BITS) + logical_max;
    let restorable = directory.last_restorable(end, &KeyRange::default())?;
    Ok(restorable.filter(|moment| physical_ms(*moment) == timestamp_ms).unwrap_or(end))
}

/// Resolves a time for a backup whose last moment is `last`. There may be no cluster, so the clock
/// of this machine tells the present.
fn resolve(host: &Host, at: TimestampArg, last: u64) -> Result<u64> {
    let now = last.max(host.clock.wall_ms() << LOGICAL_BITS);
    let too_late = |_| Error::NotFound(format!("--at: the backup ends at {}", text::time(last)));
    at.timestamp(now).map_err(too_late)
}
