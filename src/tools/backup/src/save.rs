//! A save: reads all data of one moment into a partial file, and then publishes that.
//!
//! 1. Read the raw data into a `spool`, and then their changes, until a pass has a moment.
//! 2. Write the transactional data of that moment, and then the raw data from the spool.
//!
//! So the moment is chosen last, and no store has to keep a snapshot of raw data for long.
//!
//! A prefix selects stored keys, so raw keys of API version 2 are matched in their encoded form.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::{TimestampArg, text};
use bytes::Bytes;
use client::{Entry, ScanOptions};
use proto::barriers::{READER_PREFIX, RENEWED_TTL_SECONDS};
use proto::escape::show;
use proto::flotillapb::{HistoryBreak, HistoryResponse};

use crate::barriers::{self, check_no_restore};
use crate::cluster::{Cluster, Snapshot};
use crate::error::{Error, Result};
use crate::files::Kind;
use crate::format::{
    BLOCK_BYTES, BLOCK_ENTRIES, Header, ReadError, Reader, Revocations, Section, Summary, Writer,
};
use crate::host::{Host, Progress};
use crate::notice::Notice;
use crate::partial_file::PartialFile;
use crate::raw_feed::{RawFeed, RawPage};
use crate::spool::{Contents, Spool};
use crate::{breaks, etcd_keys, later_writes, location, loss};

/// A pass that is repeated waits this long, because a store rests after it has held writes.
const RETRY_PAUSE: Duration = Duration::from_millis(400);
/// A save gives up after the time limit, but not before this many passes have had no moment.
const FAILED_PASSES_MIN: u32 = 10;

/// The data that a save reads.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The prefix of the keys; empty for all.
    pub prefix: Bytes,
    /// The moment of the transactional data; `None` for that of the raw data.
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

/// The files of a save that is not complete.
struct Unfinished {
    partial: PartialFile,
    /// An upload has none, because it cannot be continued.
    spool: Option<PartialFile>,
}

impl Unfinished {
    fn all(&self) -> impl Iterator<Item = &PartialFile> {
        std::iter::once(&self.partial).chain(&self.spool)
    }

    fn remove(&self) {
        self.all().for_each(PartialFile::remove);
    }
}

impl Save<'_> {
    /// Saves into a file, or into a new file of a directory. After a failure, the partial file
    /// stays if it may be worth continuing.
    pub async fn to_path(
        self,
        destination: &Path,
        scope: Scope,
        options: Options,
    ) -> Result<Saved> {
        let start = self.begin(&scope).await?;
        let partial = PartialFile::for_save(&self.host.files, destination, start.created)?;
        let spool = match partial.spool() {
            Ok(spool) => spool,
            Err(error) => {
                partial.remove();
                return Err(error);
            }
        };
        let files = Unfinished { partial, spool };
        let outcome = self.write_and_publish(&files, destination, &scope, start, options).await;
        match &outcome {
            Ok(_) => {}
            // A full disk gets its space back, and data whose sync has failed are not continued.
            Err(Error::Io { .. }) => files.remove(),
            Err(_) if !files.all().any(PartialFile::is_resumable) => files.remove(),
            Err(error) => self.host.notice(Notice::SaveUnfinished(&files.partial.path, error)),
        }
        outcome
    }

    /// Saves into a stream. After a failure, that has no backup, or one without its end.
    pub async fn to_stream(self, stream: &mut dyn Write, scope: Scope) -> Result<Summary> {
        let mut spool = Spool::temporary(&self.host.files, self.begin(&scope).await?);
        let estimated_bytes = self.cluster.approximate_bytes(&scope.prefix).await?;
        let (header, snapshot) =
            self.find_moment(&mut spool, &scope, None, estimated_bytes).await?;
        let revocations = Revocations::of(&breaks::read(self.cluster).await?);
        let mut writer = Writer::start(&mut *stream, header, revocations).map_err(Error::Stream)?;
        self.copy(&spool, snapshot, &mut writer, &Error::Stream, estimated_bytes).await?;
        let summary = writer.summary;
        stream.flush().map_err(Error::Stream)?;
        Ok(summary)
    }

    /// The header of a save that begins now, as if its raw data took no time to read.
    async fn begin(self, scope: &Scope) -> Result<Header> {
        check_no_restore(&self.cluster.gc(None).await?, "nothing was saved")?;
        let history = breaks::read(self.cluster).await?;
        let own_ms = self.host.clock.wall_ms();
        let created = self.cluster.timestamp().await?;
        let refusal = |reason| Error::Usage(format!("--at: {reason}"));
        let at = scope.at.unwrap_or(TimestampArg::Now);
        let at = at.in_cluster(self.cluster.id()).map_err(refusal)?;
        let mut timestamp = at.in_history(&history, own_ms, created).map_err(refusal)?;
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
        Ok(Header {
            cluster_id: self.cluster.id(),
            created,
            timestamp,
            prefix: scope.prefix.clone(),
        })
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
        files: &Unfinished,
        destination: &Path,
        scope: &Scope,
        start: Header,
        options: Options,
    ) -> Result<Saved> {
        let partial = &files.partial;
        let estimated_bytes = self.cluster.approximate_bytes(&scope.prefix).await?;
        partial.output.file.expect_size(estimated_bytes);
        let (mut spool, saved) = self.start_or_resume(files, start, options).await?;
        let mut has_keys = saved.as_ref().is_some_and(|saved| saved.keys() > 0);
        let written = async {
            let (header, snapshot) =
                self.find_moment(&mut spool, scope, saved.as_ref(), estimated_bytes).await?;
            let write_error = partial.output.error();
            let mut writer = match saved {
                Some(saved) => Writer::resume(partial.truncate(saved.file_bytes())?, saved),
                None => {
                    let revocations = Revocations::of(&breaks::read(self.cluster).await?);
                    Writer::start(partial.truncate(0)?, header, revocations)
                        .map_err(&write_error)?
                }
            };
            let copied =
                self.copy(&spool, snapshot, &mut writer, &write_error, estimated_bytes).await;
            has_keys = writer.summary.keys() > 0;
            Ok((copied?, writer.summary))
        };
        let (history, summary) = match written.await {
            Ok(written) => written,
            Err(error) => {
                let is_empty = !has_keys && !spool.contents.has_data();
                if matches!(error, Error::BrokenHistory(_)) || is_empty {
                    files.all().try_for_each(|file| file.truncate(0).map(drop))?;
                }
                return Err(error);
            }
        };
        let loss =
            loss::keep_previous_save(&self.host.files, destination, &summary.header, &history)?;
        let path = partial.final_path(summary.header.created);
        // Publishing syncs the directory. So no loss of power brings back a spool that is done.
        files.spool.iter().for_each(PartialFile::remove);
        partial.publish(&path)?;
        if let Some(loss) = &loss {
            self.host.notice(Notice::AfterLoss(loss));
        }
        Ok(Saved { path, summary })
    }

    /// Returns the spool, and the part of the partial file that is continued.
    async fn start_or_resume(
        self,
        files: &Unfinished,
        start: Header,
        options: Options,
    ) -> Result<(Spool, Option<Summary>)> {
        let Unfinished { partial, spool } = files;
        let (saved, spooled) = match spool {
            Some(spool) if options.resume => {
                (intact_part(partial).await, Contents::read(spool.output.cursor()).await)
            }
            _ => (None, None),
        };
        let moment = spooled.as_ref().and_then(Contents::header);
        if !options.overwrite {
            self.check_replacement(&partial.destination, moment.as_ref().unwrap_or(&start))?;
        }
        let of_partial = saved.iter().map(|saved| &saved.header);
        for earlier in of_partial.chain(spooled.iter().map(|it| &it.start)).chain(&moment) {
            check_continuation(earlier, &start)?;
        }

        let has_saved = saved.is_some();
        let saved = saved.filter(|saved| Some(&saved.header) == moment.as_ref());
        match (&saved, &spooled) {
            (Some(saved), _) => self.host.notice(Notice::SaveResumed(saved)),
            (None, Some(spooled)) => self.host.notice(Notice::SpoolResumed(spooled.file_bytes)),
            (None, None) if has_saved => self.host.notice(Notice::SaveBegunAnew(&partial.path)),
            (None, None) => {}
        }
        if saved.is_none() {
            partial.truncate(0)?;
        }
        let spool = match (spool, spooled) {
            (Some(file), Some(contents)) => Spool::resume(&self.host.files, file, contents)?,
            (Some(file), None) => Spool::start(&self.host.files, file, start)?,
            (None, _) => Spool::temporary(&self.host.files, start),
        };
        Ok((spool, saved))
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

    /// Completes the spool. Returns the header of the backup, and the snapshot of its transactional
    /// data, whose barrier keeps those that `saved` lacks.
    async fn find_moment(
        self,
        spool: &mut Spool,
        scope: &Scope,
        saved: Option<&Summary>,
        estimated_bytes: u64,
    ) -> Result<(Header, Box<dyn Snapshot>)> {
        let start = spool.contents.start.clone();
        self.check_history(&start).await?;
        let header = match spool.contents.header() {
            Some(header) => header,
            None => self.fill_behind_barrier(spool, scope, estimated_bytes).await?,
        };
        let mut snapshot = self.cluster.snapshot(header.timestamp);
        if !saved.is_some_and(Summary::has_raw_data) {
            self.hold(&mut *snapshot, &Header { timestamp: header.timestamp, ..start }).await?;
        }
        Ok((header, snapshot))
    }

    /// The barrier is at or before the moment that will be found. The caller moves it there.
    async fn fill_behind_barrier(
        self,
        spool: &mut Spool,
        scope: &Scope,
        estimated_bytes: u64,
    ) -> Result<Header> {
        let mut earliest = spool.contents.start.clone();
        if !spool.contents.is_of_past() {
            earliest.timestamp = self.cluster.timestamp().await?;
        }
        let mut barrier = self.cluster.snapshot(earliest.timestamp);
        self.hold(&mut *barrier, &earliest).await?;
        let header = self.fill(spool, scope, estimated_bytes).await;
        if header.is_err() {
            barrier.release().await;
        }
        header
    }

    /// Adds passes to the spool until one has a moment. Returns the header of the backup.
    async fn fill(self, spool: &mut Spool, scope: &Scope, estimated_bytes: u64) -> Result<Header> {
        let clock = &self.host.clock;
        let feed = RawFeed::new(self.cluster, scope.prefix.clone());
        let mut feed = match &spool.contents.last_pass.spans[..] {
            [] => feed.split_at(self.cluster.region_starts().await?),
            spans => feed.resume(spans.to_vec()),
        };
        let progress = self.host.observer.progress("reading raw data", estimated_bytes);
        let mut keys = 0;
        let mut failed_passes = 0;
        let mut deadline = None;
        loop {
            while let Some(page) = self.next_page(&mut feed).await? {
                keys += page.entries.len() as u64;
                spool.add(page)?;
                progress.set(spool.contents.file_bytes, keys);
            }
            spool.end_pass(&feed.spans(), feed.moment())?;
            if let Some(header) = spool.contents.header() {
                if !scope.without_etcd {
                    let at = Some(header.timestamp);
                    etcd_keys::check_cluster(self.cluster, &scope.prefix, at).await?;
                }
                return Ok(header);
            }
            if feed.has_deferred() {
                continue;
            }
            failed_passes += 1;
            let deadline = *deadline.get_or_insert(clock.now() + self.cluster.time_limit());
            if failed_passes >= FAILED_PASSES_MIN && clock.now() >= deadline {
                return Err(Error::NoMoment);
            }
            if failed_passes > 1 {
                clock.sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// The reads of a feed give up sooner than a save does.
    async fn next_page(self, feed: &mut RawFeed<'_>) -> Result<Option<RawPage>> {
        let clock = &self.host.clock;
        let deadline = clock.now() + self.cluster.time_limit();
        loop {
            match feed.next().await {
                Err(error) if error.is_retryable() && clock.now() < deadline => {
                    clock.sleep(RETRY_PAUSE).await;
                }
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Copies what the backup still lacks, and ends it. Returns the breaks as of its end.
    async fn copy(
        self,
        spool: &Spool,
        mut snapshot: Box<dyn Snapshot>,
        writer: &mut Writer<impl Write>,
        write_error: WriteError<'_>,
        estimated_bytes: u64,
    ) -> Result<HistoryResponse> {
        let start = &spool.contents.start;
        let progress = self.host.observer.progress("saving", estimated_bytes);
        if !writer.summary.has_raw_data() {
            let copied = copy_transactional(&*snapshot, writer, write_error, &*progress).await;
            snapshot.release().await;
            copied?;
        }
        copy_raw(spool, writer, write_error, &*progress).await?;
        let history = self.check_history(start).await?;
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
}

/// Appends the transactional data that the backup still lacks.
async fn copy_transactional(
    snapshot: &dyn Snapshot,
    writer: &mut Writer<impl Write>,
    write_error: WriteError<'_>,
    progress: &dyn Progress,
) -> Result {
    let section = Section::Transactional;
    let last_saved = writer.summary.last_key_in(section).cloned();
    let mut range = ScanOptions::prefix(writer.summary.header.prefix.clone());
    if let Some(key) = &last_saved {
        // The scan starts at the saved key itself, whose successor may be too long for a bound.
        range.start = key.clone();
    }
    let mut pages = snapshot.scan(range);
    while let Some(mut entries) = pages.next().await? {
        entries.retain(|entry| Some(&entry.key) != last_saved.as_ref());
        writer.append(section, &entries).map_err(write_error)?;
        progress.set(writer.summary.data_bytes(), writer.summary.keys());
    }
    Ok(())
}

/// Appends the raw data that the backup still lacks.
async fn copy_raw(
    spool: &Spool,
    writer: &mut Writer<impl Write>,
    write_error: WriteError<'_>,
    progress: &dyn Progress,
) -> Result {
    let last_saved = writer.summary.last_key().cloned();
    let mut versions = spool.versions()?.peekable();
    let mut entries = Vec::new();
    let mut bytes = 0;
    while let Some(version) = versions.next().transpose()? {
        let section = version.section;
        if last_saved.as_ref().is_some_and(|last| (section, &version.key) <= (last.0, &last.1)) {
            continue;
        }
        bytes += version.data_bytes() as usize;
        // Copies do not keep a block of the spool in memory.
        let key = Bytes::copy_from_slice(&version.key);
        let value = Bytes::copy_from_slice(&version.value.unwrap_or_default());
        entries.push(Entry { key, value, expires_at_ms: version.expires_at_ms });
        let ends_section = !matches!(versions.peek(), Some(Ok(next)) if next.section == section);
        if ends_section || entries.len() == BLOCK_ENTRIES || bytes >= BLOCK_BYTES {
            writer.append(section, &entries).map_err(write_error)?;
            progress.set(writer.summary.data_bytes(), writer.summary.keys());
            entries.clear();
            bytes = 0;
            // Yielding lets the caller cancel the command.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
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
