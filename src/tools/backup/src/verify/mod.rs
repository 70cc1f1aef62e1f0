//! Finds the backup that a command names, and reads all of it to check it.
//!
//! A moment of a continuous backup and the keys of a prefix are computed while they are read: once
//! for the check, and again for a restore. Only the input of a pipe is copied to a temporary file.
//!
//! `choice` decides which moment is meant, `blocks` reads it, and `parts` divides it for a restore.

mod blocks;
mod choice;
pub(crate) mod parts;

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin::placement::Divider;
use admin::{TimestampArg, text};
use bytes::Bytes;
use client::timestamp::physical_ms;
use etcd::core::log_around;
use proto::escape::show;

pub use self::blocks::Blocks;
use self::choice::Choice;
use self::parts::Parts;
use crate::continuous::{Directory, Moment, Plan};
use crate::error::{Error, Result};
use crate::files::{File, Output};
use crate::format::{Block, Section, Summary};
use crate::host::Host;
use crate::id::BackupId;
use crate::later_writes::is_later_record;
use crate::notice::{Loss, Notice};
use crate::{etcd_keys, location, loss};

const STDIN: &str = "-";

/// Where a backup is.
pub enum Source {
    /// A file, a directory of single saves, or a continuous backup.
    Path(PathBuf),
    /// Standard input, or a stream in its place.
    Stdin(Box<dyn Read>),
}

/// A backup, or a part of it.
pub struct Selection {
    /// Where the backup is.
    pub source: Source,
    /// The moment; `None` for the last restorable one.
    pub at: Option<TimestampArg>,
    /// The prefix of the keys; empty for all.
    pub prefix: Bytes,
    /// Whether the keys of etcd's API that have the prefix are left out on purpose.
    pub without_etcd: bool,
    /// Whether a moment in a gap of a continuous backup is accepted.
    pub allow_inexact: bool,
}

/// A backup that is complete and undamaged.
pub struct Verified {
    /// The file or directory from which it was read; `-` for standard input.
    pub path: PathBuf,
    /// What it holds.
    pub summary: Summary,
    /// The wall time of its moment, in Unix milliseconds.
    pub wall_ms: u64,
    /// The last loss in its cluster, if the command has not named a moment.
    pub(crate) loss: Option<Loss>,
    /// The prefixes of the gateways that have keys in the backup.
    pub gateway_prefixes: BTreeSet<Bytes>,
    /// The logs of gateways that have keys in the backup.
    pub(crate) gateway_logs: BTreeSet<GatewayLog>,
    pub(crate) parts: Parts,
    /// The files stay open, because a save or a backup process may replace them.
    moment: Moment,
    directory: Option<Directory>,
}

impl Verified {
    /// Reads the backup again from its start.
    pub fn blocks(&self) -> Blocks {
        Blocks::new(self.moment.clone(), self.directory.clone())
    }

    pub(crate) fn id(&self) -> BackupId {
        match self.directory.is_none() && self.moment.is_whole_base() {
            true => BackupId::of_file(&self.summary.header),
            false => BackupId::of_part(&self.summary.header),
        }
    }
}

/// The keys `[start, end)` in which the gateways with this prefix keep their log.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GatewayLog {
    pub(crate) prefix: Bytes,
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
}

impl GatewayLog {
    /// The log around a transactional key, if that key is the summary of one of its records.
    fn around(key: &[u8]) -> Option<GatewayLog> {
        let (prefix, (start, end)) = log_around(key)?;
        Some(GatewayLog { prefix: Bytes::copy_from_slice(prefix), start, end })
    }
}

/// What a restore knows about its cluster.
#[derive(Default)]
pub(crate) struct Target {
    /// If one of these is of a moment of the backup, that moment is used again, unless the
    /// selection names a fixed one.
    pub(crate) interrupted: Vec<BackupId>,
    /// The prefixes that gateways have registered.
    pub(crate) gateway_prefixes: Vec<Bytes>,
    pub(crate) divider: Option<Divider>,
}

/// Checks a backup. Unless the selection names a moment, this includes all files of a continuous
/// backup. It needs no cluster.
pub async fn open(host: &Host, selection: Selection) -> Result<Verified> {
    let is_of_all_moments = selection.at.is_none();
    let backup = open_for(host, selection, Target::default()).await?;
    if let Some(loss) = &backup.loss {
        host.notice(Notice::AfterLoss(loss));
    }
    if is_of_all_moments && let Some(directory) = backup.directory.clone() {
        let plan = directory.plan(backup.summary.header.timestamp)?;
        host.in_background(move |host| check_other_files(host, directory, plan)).await?;
    }
    Ok(backup)
}

/// Checks all files of a continuous backup, except those of a moment that is verified already.
fn check_other_files(host: &Host, mut directory: Directory, verified: Plan) -> Result {
    let mut checked = BTreeSet::from_iter(verified.changes);
    checked.insert(verified.base);
    directory.retrying(|listing| listing.check_all(host, &mut checked))
}

/// Checks only the files of the selected moment.
pub(crate) async fn open_for(
    host: &Host,
    selection: Selection,
    target: Target,
) -> Result<Verified> {
    let Selection { source, at, prefix, without_etcd, allow_inexact } = selection;
    let Target { interrupted, gateway_prefixes, divider } = target;
    let choice = Choice { at, prefix, allow_inexact, interrupted };
    let check = Check { choice, without_etcd, gateway_prefixes, divider };
    // In the background, the work does not keep the caller from cancelling the command.
    match source {
        Source::Path(path) => host.in_background(move |host| check.of_path(host, &path)).await,
        Source::Stdin(stream) => {
            let file = copy_to_temporary(host, stream)?;
            host.in_background(move |host| check.of_file(host, STDIN.into(), file)).await
        }
    }
}

fn copy_to_temporary(host: &Host, mut stream: Box<dyn Read>) -> Result<Arc<dyn File>> {
    let copy = Output::temporary(&*host.files)?;
    io::copy(&mut stream, &mut copy.cursor()).map_err(|error| {
        let directory = text::path(&host.files.temporary_directory());
        Error::Io { context: format!("copying stdin to {directory}"), error }
    })?;
    Ok(copy.file)
}

struct Check {
    choice: Choice,
    without_etcd: bool,
    gateway_prefixes: Vec<Bytes>,
    divider: Option<Divider>,
}

impl Check {
    fn of_path(&self, host: &Host, path: &Path) -> Result<Verified> {
        if let Some(directory) = Directory::find(&host.files, path)? {
            return self.of_continuous(host, directory);
        }
        let found = location::find(host, path)?;
        let file = host.files.open(&found).map_err(Error::io(&found))?;
        let mut backup = self.of_file(host, found, file)?;
        if backup.path != path && self.choice.at.is_none() {
            backup.loss = loss::among_saves(&*host.files, path, backup.summary.header.created)?;
        }
        Ok(backup)
    }

    /// Checks one file, which has a single moment.
    fn of_file(&self, host: &Host, path: PathBuf, file: Arc<dyn File>) -> Result<Verified> {
        let moment = Moment::of_base(&host.files, path.clone(), file)?;
        if path == Path::new(STDIN) && !moment.base_pieces().is_empty() {
            let reason =
                "this base has its data in other files: name its path, or that of its directory";
            return Err(Error::Usage(format!("{STDIN}: {reason}")));
        }
        self.choice.check_single(host, &path, &moment.header)?;
        self.read_all(host, path, self.take_prefix(moment, None)?, None)
    }

    fn of_continuous(&self, host: &Host, mut directory: Directory) -> Result<Verified> {
        let path = directory.path.clone();
        if location::list(&*host.files, &path).is_ok_and(|saves| !saves.is_empty()) {
            host.notice(Notice::SingleSavesIgnored);
        }
        let (chosen, moment) = directory.retrying(|listing| {
            let chosen = self.choice.in_continuous(host, listing)?;
            let moment = listing.open(chosen.at)?;
            Ok((chosen, moment))
        })?;
        let wall_ms = directory.wall_ms(chosen.at);
        let blocks = self.take_prefix(moment, Some(directory))?;
        let backup = self.read_all(host, path, blocks, chosen.time)?;
        let chain = backup.summary.header.created;
        if !chosen.follows_raw_data && chosen.at > chain && backup.summary.has_raw_data() {
            host.notice(Notice::RawDataAreOlder(chain));
        }
        Ok(Verified { wall_ms, loss: chosen.loss, ..backup })
    }

    /// The blocks with the chosen prefix.
    fn take_prefix(&self, moment: Moment, directory: Option<Directory>) -> Result<Blocks> {
        let chosen = &self.choice.prefix;
        let saved = &moment.header.prefix;
        if !chosen.starts_with(saved) && !saved.starts_with(chosen) {
            let reason = format!("the backup has only keys with the prefix \"{}\"", show(saved));
            return Err(Error::Usage(format!("--prefix: {reason}")));
        }
        if !self.without_etcd {
            let mut left_out = self.gateway_prefixes.clone();
            left_out.push(etcd::DEFAULT_PREFIX.into());
            left_out.retain(|gateway| gateway.starts_with(saved) && !gateway.starts_with(chosen));
            let mut all = Blocks::new(moment.clone(), directory.clone());
            etcd_keys::check_backup(|| all.next_block(), left_out, chosen)?;
        }
        Ok(Blocks::new(moment.with_prefix(chosen), directory))
    }

    /// Fails if a record was made after `time`. Only a base without earlier files can have one.
    fn read_all(
        &self,
        host: &Host,
        path: PathBuf,
        mut blocks: Blocks,
        time: Option<u64>,
    ) -> Result<Verified> {
        let progress = host.observer.progress("verifying", blocks.moment.file_bytes);
        let mut summary = Summary::new(blocks.moment.header.clone(), blocks.moment.file_bytes);
        summary.revocations = match &blocks.directory {
            Some(directory) => directory.catalogue.revocations.clone(),
            None => blocks.moment.revocations.clone(),
        };
        let mut gateway_prefixes = BTreeSet::new();
        let mut gateway_logs = BTreeSet::new();
        let mut parts = Parts::new(self.divider);
        while let Some(block) = blocks.next_block()? {
            parts.add(&block);
            let Block { section, entries } = block;
            for entry in &entries {
                summary.add_entry(section, entry).expect("the readers have checked the entry");
                if section != Section::Transactional {
                    continue;
                }
                for prefix in &self.gateway_prefixes {
                    if proto::gateway_rows::is_row(prefix, &entry.key) {
                        gateway_prefixes.insert(prefix.clone());
                    }
                }
                if let Some(log) = GatewayLog::around(&entry.key) {
                    gateway_logs.insert(log);
                }
                if time.is_some_and(|time| is_later_record(&entry.key, &entry.value, time)) {
                    return Err(Error::NotFound(format!(
                        "--at: the first moment of {} has a later write of etcd's API; choose a \
                         time that is a second later",
                        text::path(&path)
                    )));
                }
            }
            progress.set(blocks.base_bytes_read(), summary.keys());
        }
        gateway_prefixes.extend(gateway_logs.iter().map(|log| log.prefix.clone()));
        Ok(Verified {
            path,
            wall_ms: physical_ms(summary.header.timestamp),
            summary,
            loss: None,
            gateway_prefixes,
            gateway_logs,
            parts,
            moment: blocks.moment,
            directory: blocks.directory,
        })
    }
}
