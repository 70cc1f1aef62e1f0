//! The arguments of the backup verbs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use backup::restore::Existing;
use clap::builder::{NonEmptyStringValueParser, PathBufValueParser, TypedValueParser};

use crate::timestamp_arg::{self, TimestampArg};

#[derive(Debug, clap::Args)]
pub(crate) struct SaveArgs {
    /// A file; a directory (one that exists, or with a final /), which gets a new file each time;
    /// either of them as s3://bucket/path; or - for stdout
    #[arg(value_parser = path_parser())]
    pub(super) path: PathBuf,
    /// Only keys with this prefix
    #[arg(long, short, value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: Option<String>,
    /// Leave out the keys that etcd's API has under the prefix, instead of refusing it
    #[arg(long, requires = "prefix")]
    pub(super) without_etcd: bool,
    /// Transactional data as of this time: '5m ago', a time, a timestamp, or a program's `at`
    /// [default: now]
    #[arg(long, value_name = "TIME", value_parser = timestamp_arg::parse)]
    pub(super) at: Option<TimestampArg>,
    /// With --at, save raw data as they are now, instead of refusing them
    #[arg(long, requires = "at")]
    pub(super) current_raw_data: bool,
    /// Continue an interrupted save, if there is one, as of its time
    #[arg(long, conflicts_with = "at")]
    pub(super) resume: bool,
    /// Replace the file even if it is not an earlier backup of the same cluster and prefix
    #[arg(long)]
    pub(super) overwrite: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct FollowArgs {
    /// The directory of the backup, or s3://bucket/path; it is created if it does not exist
    #[arg(value_parser = path_parser())]
    pub(super) directory: PathBuf,
    /// Only keys with this prefix
    #[arg(long, short, value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: Option<String>,
    /// Leave out the keys that etcd's API has under the prefix, instead of refusing it
    #[arg(long, requires = "prefix")]
    pub(super) without_etcd: bool,
    /// Keep the moments of this time, such as 7d, and remove older ones. Time that the backup
    /// process has not covered does not count [default: keep all]
    #[arg(long, value_name = "DURATION", value_parser = parse_keep)]
    pub(super) keep: Option<Duration>,
    /// If the cluster or the storage is unavailable at the start, wait for it instead of failing
    #[arg(long)]
    pub(super) wait: bool,
}

/// A backup, or a part of it.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SelectionArgs {
    /// A backup; a directory, whose newest backup is used; either of them as s3://bucket/path;
    /// or - for stdin
    #[arg(value_parser = path_parser())]
    pub(super) path: PathBuf,
    /// The moment of a continuous backup: '5m ago', a wall time, a timestamp, or a program's `at`
    /// in the cluster that was saved [default: the last restorable one]
    #[arg(long, value_name = "TIME", value_parser = timestamp_arg::parse)]
    pub(super) at: Option<TimestampArg>,
    /// Only keys with this prefix
    #[arg(long, short, value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: Option<String>,
    /// Leave out the keys that etcd's API has under the prefix, instead of refusing it
    // It needs no `--prefix`, because the backup may have a prefix of its own.
    #[arg(long)]
    pub(super) without_etcd: bool,
    /// Take the moment as it is, even if `backup list` leaves it out or its raw data are older
    #[arg(long)]
    pub(super) allow_inexact: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// A directory or a backup, or either of them as s3://bucket/path
    #[arg(value_parser = path_parser())]
    pub(super) path: PathBuf,
    /// The moments at which the keys with this prefix can be restored
    #[arg(long, short, value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct EndArgs {
    /// The id that `status` shows, or the directory of the backup
    #[arg(value_parser = path_parser())]
    pub(super) backup: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(super) backup: SelectionArgs,
    /// Continue an interrupted restore, if there is one, instead of writing everything again. A
    /// continuous backup is continued at the same moment
    #[arg(long)]
    pub(super) resume: bool,
    #[command(flatten)]
    pub(super) existing: ExistingArgs,
}

/// What a restore does with the keys that the cluster has.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct ExistingArgs {
    /// Make the cluster's keys with the prefix of the backup, or else all its keys, equal to the
    /// backup: those that it lacks are deleted
    #[arg(long, conflicts_with = "overwrite")]
    replace: bool,
    /// Merge the backup into a cluster that has data: its keys are overwritten, others stay
    #[arg(long)]
    overwrite: bool,
}

impl From<ExistingArgs> for Existing {
    fn from(args: ExistingArgs) -> Existing {
        match args {
            ExistingArgs { replace: true, .. } => Existing::Replace,
            ExistingArgs { overwrite: true, .. } => Existing::Overwrite,
            _ => Existing::Refuse,
        }
    }
}

/// Whether the path stands for stdin or stdout.
pub(super) fn is_pipe(path: &Path) -> bool {
    path == Path::new("-")
}

/// Refuses other URLs than those of S3, with which TiKV's backup tool names a place. As a path, one
/// would mean a directory that has the name of the scheme.
pub(super) fn path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        let text = path.to_string_lossy().into_owned();
        let url = text.split_once("://").filter(|(scheme, _)| !scheme.contains('/'));
        let advice = match url {
            None | Some(("s3", _)) => return Ok(path),
            Some(("local" | "file", path)) if path.starts_with('/') => format!("use {path}"),
            Some(_) => {
                "use - and a pipe to or from the tool of that storage, or let it copy the files"
                    .into()
            }
        };
        Err(format!("a backup is named by a path or by s3://bucket/path, not by a URL of this kind: {advice}"))
    })
}

/// A forgotten unit must not remove all but some seconds of a backup.
fn parse_keep(typed: &str) -> Result<Duration, String> {
    match typed.ends_with(|last: char| last.is_ascii_digit()) {
        true => Err(format!("the unit is missing, as in {typed}d")),
        false => crate::parse::duration(typed),
    }
}
