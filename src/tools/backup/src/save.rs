//! A save: reads one section after the other into a partial file, and then publishes that.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use admin::{TimestampArg, text};
use bytes::Bytes;
use client::ScanOptions;
use proto::barriers::{READER_PREFIX, RENEWED_TTL_SECONDS};
use proto::escape::show;
use proto::flotillapb::{HistoryBreak, HistoryResponse};

use crate::barriers::{self, check_no_restore};
use crate::cluster::{Cluster, Snapshot, scan_section};
use crate::error::{Error, Result};
use crate::files::{Cursor, Kind};
use crate::format::{Header, ReadError, Reader, Section, Summary, Writer};
use crate::host::{Host, Progress};
use crate::notice::Notice;
use crate::partial_file::PartialFile;
use crate::{breaks, etcd_keys, later_writes, location, loss};

/// The data that a save reads.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The prefix of the keys; empty for all.
    pub prefix: Bytes,
    /// The moment of the transactional data; `None` for the start of the save.
    pub at: Option<TimestampArg>,
    /// Whether the keys of etcd's API that have the prefix are left out on purpose.
    pub without_etcd: bool,
    /// Whether the raw data of the present may be saved with an earlier moment.
    pub current_raw_data: bool,
}

/// How a save treats the files that exist.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Continue an interrupted save, if there is one, as of its time.
    pub resume: bool,
    /// Replace the file even if it is not an earlier backup of the same data.
    pub overwrite: bool,
}

/// A backup that is complete and durable.
#[derive(Debug)]
pub struct Saved {
    /// Its file.
    pub path: PathBuf,
    /// What it holds.
    pub summary: Summary,
}

/// Saves the data of a cluster on a host.
#[derive(Clone, Copy)]
pub struct Save<'a> {
    /// The source of the data.
    pub cluster: &'a dyn Cluster,
    /// The machine that gets them.
    pub host: &'a Host,
}

/// Wraps an error in writing the backup.
type WriteError<'a> = &'a dyn Fn(io::Error) -> Error;

impl Save<'_> {
    /// Saves into a file, or into a new file of a directory. After a failure, the partial file
    /// stays if it may be worth continuing.
    pub async fn to_path(
        self,
        destination: &Path,
        scope: Scope,
        options: Options,
    ) -> Result<Saved> {
        let header = self.begin(scope).await?;
        let partial = PartialFile::for_save(&self.host.files, destination, header.created)?;
        let outcome = self.write_and_publish(&partial, destination, header, options).await;
        match &outcome {
            Ok(_) => {}
            // A full disk gets its space back, and data whose sync has failed are not continued.
            Err(Error::Io { .. }) => partial.remove(),
            Err(_) if !partial.is_resumable() => partial.remove(),
            Err(error) => self.host.notice(Notice::SaveUnfinished(&partial.path, error)),
        }
        outcome
    }

    /// Saves into a stream. After a failure, that has a backup without its end.
    pub async fn to_stream(self, stream: &mut dyn Write, scope: Scope) -> Result<Summary> {
        let header = self.begin(scope).await?;
        let estimated_bytes = self.cluster.approximate_bytes(&header.prefix).await?;
        let mut writer = Writer::start(&mut *stream, header).map_err(Error::Stream)?;
        self.copy(&mut writer, &Error::Stream, estimated_bytes).await?;
        let summary = writer.summary;
        stream.flush().map_err(Error::Stream)?;
        Ok(summary)
    }

    /// Chooses the timestamps of a save that begins now.
    async fn begin(self, scope: Scope) -> Result<Header> {
        check_no_restore(&self.cluster.gc(None).await?, "nothing was saved")?;
        let history = breaks::read(self.cluster).await?;
        let own_ms = self.host.clock.wall_ms();
        let created = self.cluster.timestamp().await?;
        let at = scope.at.unwrap_or(TimestampArg::Now);
        let timestamp = at.in_history(&history, own_ms, created);
        let mut timestamp = timestamp.map_err(|reason| Error::Usage(format!("--at: {reason}")))?;
        if at.is_wall_time() {
            timestamp = later_writes::last_snapshot_without(
                self.cluster,
                &history,
                &scope.prefix,
                timestamp,
            )
            .await?;
        }
        if !scope.without_etcd {
            etcd_keys::check_cluster(self.cluster, &scope.prefix, Some(timestamp)).await?;
        }
        if at != TimestampArg::Now && !scope.current_raw_data {
            self.check_no_raw_data(&scope.prefix).await?;
        }
        Ok(Header { cluster_id: self.cluster.id(), created, timestamp, prefix: scope.prefix })
    }

    /// Raw data have no versions, so a save of an earlier moment would have their later writes.
    async fn check_no_raw_data(self, prefix: &Bytes) -> Result {
        let keys = ScanOptions::prefix(prefix.clone());
        let first_key = ScanOptions { limit: Some(1), keys_only: true, ..keys };
        for cf in Section::ALL.into_iter().filter_map(Section::raw_cf) {
            let mut pages = self.cluster.scan_raw(cf, first_key.clone());
            if let Some(entry) = pages.next().await?.unwrap_or_default().first() {
                return Err(Error::Usage(format!(
                    "--at: raw keys, such as \"{}\", have no earlier values in the cluster. \
                     Nothing was saved; --current-raw-data saves them as they are now, and \
                     `backup follow` keeps all their moments",
                    show(&entry.key)
                )));
            }
        }
        Ok(())
    }

    /// Fails if the backup would mix two histories.
    async fn check_history(self, header: &Header) -> Result<HistoryResponse> {
        let history = breaks::read(self.cluster).await?;
        let later = breaks::after(&history, header.timestamp, &header.prefix);
        match later.iter().find(|one| spoils_save(one, header)) {
            Some(found) => Err(Error::BrokenHistory(format!(
                "nothing was saved: the data as of {} cannot be read whole, because the cluster had {}",
                text::time(header.timestamp),
                breaks::describe(found)
            ))),
            None => Ok(history),
        }
    }

    async fn write_and_publish(
        self,
        partial: &PartialFile,
        destination: &Path,
        header: Header,
        options: Options,
    ) -> Result<Saved> {
        let estimated_bytes = self.cluster.approximate_bytes(&header.prefix).await?;
        partial.output.file.expect_size(estimated_bytes);
        let mut writer = self.start_or_resume(partial, header, options).await?;
        let history = match self.copy(&mut writer, &partial.output.error(), estimated_bytes).await {
            Ok(history) => history,
            Err(error) => {
                if matches!(error, Error::BrokenHistory(_)) || writer.summary.keys() == 0 {
                    partial.truncate(0)?;
                }
                return Err(error);
            }
        };
        let summary = writer.summary;
        let loss =
            loss::keep_previous_save(&self.host.files, destination, &summary.header, &history)?;
        let path = partial.final_path(summary.header.created);
        partial.publish(&path)?;
        if let Some(loss) = &loss {
            self.host.notice(Notice::AfterLoss(loss));
        }
        Ok(Saved { path, summary })
    }

    async fn start_or_resume(
        self,
        partial: &PartialFile,
        header: Header,
        options: Options,
    ) -> Result<Writer<Cursor>> {
        let saved = if options.resume { intact_part(partial).await } else { None };
        if !options.overwrite {
            let new_header = saved.as_ref().map_or(&header, |saved| &saved.header);
            self.check_replacement(&partial.destination, new_header)?;
        }
        let Some(saved) = saved else {
            return Writer::start(partial.truncate(0)?, header).map_err(partial.output.error());
        };
        check_continuation(&saved.header, &header)?;
        self.host.notice(Notice::SaveResumed(&saved));
        Ok(Writer::resume(partial.truncate(saved.file_bytes())?, saved))
    }

    /// Only an earlier backup of the same data may be replaced: `save` in place of `restore` on a
    /// new cluster must not destroy the backup.
    fn check_replacement(self, destination: &Path, new: &Header) -> Result {
        let files = &*self.host.files;
        if !matches!(files.kind(destination).map_err(Error::io(destination))?, Kind::File(1..)) {
            return Ok(());
        }
        let reason = match location::read_header(files, destination) {
            Ok(old) if !old.has_same_source(new) => {
                "a backup of another cluster or prefix".to_owned()
            }
            Ok(old) if old.created > new.created => {
                format!("a later backup, of {}", text::time(old.created))
            }
            Ok(_) => return Ok(()),
            Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::HostUnreachable => {
                return Err(Error::io(destination)(error));
            }
            Err(error) => error.to_string(),
        };
        let name = text::path(destination);
        Err(Error::Usage(format!("{name} exists ({reason}); --overwrite replaces it")))
    }

    /// Copies what the backup still lacks, and ends it. Returns the breaks as of its end.
    async fn copy(
        self,
        writer: &mut Writer<impl Write>,
        write_error: WriteError<'_>,
        estimated_bytes: u64,
    ) -> Result<HistoryResponse> {
        let header = writer.summary.header.clone();
        self.check_history(&header).await?;
        let first_section = writer.summary.last_section().unwrap_or(Section::Transactional);
        let mut snapshot = self.cluster.snapshot(header.timestamp);
        if first_section == Section::Transactional {
            self.hold(&mut *snapshot, &header).await?;
        }
        let progress = self.host.observer.progress("saving", estimated_bytes);
        for section in Section::ALL.into_iter().filter(|section| *section >= first_section) {
            let copied =
                self.copy_section(section, &*snapshot, writer, write_error, &*progress).await;
            if section == Section::Transactional {
                snapshot.release().await;
            }
            if copied.as_ref().is_err_and(Error::may_be_due_to_break) {
                self.check_history(&header).await?;
            }
            copied?;
        }
        let history = self.check_history(&header).await?;
        writer.finish().map_err(write_error)?;
        Ok(history)
    }

    /// Keeps the snapshot readable. A restricted client may set only a reader's barrier.
    async fn hold(self, snapshot: &mut dyn Snapshot, header: &Header) -> Result {
        use admin::Error::{BelowSafePoint, Client, PermissionDenied};
        use client::Error::Refused;

        let time = text::time(header.timestamp);
        let explain = |reason: String| format!("cannot keep the data as of {time}: {reason}");
        // Unlike the snapshot's own call, this one tells why a barrier is refused.
        let set = |name| barriers::set(self.cluster, name, header.timestamp, RENEWED_TTL_SECONDS);
        let mut name = format!("backup/{}", header.created);
        let mut outcome = set(name.clone()).await;
        if matches!(outcome, Err(PermissionDenied(_))) {
            name.insert_str(0, READER_PREFIX);
            outcome = set(name.clone()).await;
        }
        match outcome {
            Ok(_) => Ok(snapshot.hold(name).await?),
            Err(BelowSafePoint(reason)) => Err(BelowSafePoint(explain(reason)).into()),
            Err(Client(Refused(reason))) => Err(Refused(explain(reason)).into()),
            Err(error) => Err(error.into()),
        }
    }

    async fn copy_section(
        self,
        section: Section,
        snapshot: &dyn Snapshot,
        writer: &mut Writer<impl Write>,
        write_error: WriteError<'_>,
        progress: &dyn Progress,
    ) -> Result {
        let last_saved = writer.summary.last_key_in(section).cloned();
        let mut range = ScanOptions::prefix(writer.summary.header.prefix.clone());
        if let Some(key) = &last_saved {
            // The scan starts at the saved key itself, whose successor may be too long for a bound.
            range.start = key.clone();
        }
        let mut pages = scan_section(self.cluster, snapshot, section, range);
        while let Some(mut entries) = pages.next().await? {
            entries.retain(|entry| Some(&entry.key) != last_saved.as_ref());
            writer.append(section, &entries).map_err(write_error)?;
            progress.set(writer.summary.data_bytes(), writer.summary.keys());
        }
        Ok(())
    }
}

/// Every break spoils a single save, except a restore or an import that began after the snapshot
/// and ended before the save. The transactional data then have none of it, and the raw data all.
fn spoils_save(one: &HistoryBreak, header: &Header) -> bool {
    let lies_between = header.timestamp < one.begin && !one.is_open() && one.end <= header.created;
    one.cause().rewrites_past() || !lies_between
}

/// The partial file up to its last intact block; `None` if it has none.
async fn intact_part(partial: &PartialFile) -> Option<Summary> {
    let mut reader = Reader::start(partial.output.cursor()).ok()?;
    let mut intact = None;
    while let Ok(Some(_)) = reader.next_block() {
        intact = Some(reader.summary.clone());
        // Yielding lets the caller cancel the command.
        tokio::task::yield_now().await;
    }
    intact
}

fn check_continuation(saved: &Header, now: &Header) -> Result {
    let reason = if !saved.has_same_source(now) {
        "is of another cluster or prefix"
    } else if saved.created > now.created {
        // The cluster was put back from a copy; transactions may still commit below the snapshot.
        "is ahead of the cluster's timestamps"
    } else {
        return Ok(());
    };
    Err(Error::Usage(format!("--resume: the interrupted save {reason}")))
}
