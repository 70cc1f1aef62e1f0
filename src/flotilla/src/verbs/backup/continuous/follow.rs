//! `backup follow`: saves a base, and then writes what a watch delivers, every few seconds.
//!
//! The follower has no state but the directory and its barrier. So after any failure it goes on in
//! the same way as after a restart.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::Admin;
use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use client::{Change, Client, Error, Watch, WatchRange};
use futures::FutureExt;
use nix::fcntl::{Flock, FlockArg};
use proto::barriers::FollowerBarrier;
use proto::flotillapb::GcResponse;
use tokio::task::{JoinHandle, block_in_place};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::changes::{self, Period, Version};
use super::directory::{Directory, Head, Part};
use super::retention;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::shutdown;
use crate::timestamp_arg::show;
use crate::verbs::backup::archive::Header;
use crate::verbs::backup::barriers::{self, LASTING_SECONDS};
use crate::verbs::backup::report::{self, shown};
use crate::verbs::backup::{files, save};

/// A file is written when the watch's cursor moves after the first time, and that of an idle watch
/// moves within the second. Together they stay below ten seconds.
const FILE_INTERVAL: Duration = Duration::from_millis(3500);
const IDLE_INTERVAL: Duration = Duration::from_secs(4);
/// A file is written earlier if its changes take this much memory.
const FILE_BYTES: usize = 32 << 20;
const TIDY_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after the cluster has refused a base, for example during a restore.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// The time for the last file, once the follower is told to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The directory of the backup; it is created if it does not exist
    #[arg(value_parser = files::path_parser())]
    directory: PathBuf,
    /// Only keys with this prefix
    #[arg(long, short, value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Keep the moments of this time, such as 7d, and remove older ones [default: keep all]
    #[arg(long, value_name = "DURATION", value_parser = parse_keep)]
    keep: Option<Duration>,
}

/// A forgotten unit must not remove all but some seconds of a backup.
fn parse_keep(typed: &str) -> Result<Duration, String> {
    match typed.ends_with(|last: char| last.is_ascii_digit()) {
        true => Err(format!("the unit is missing, as in {typed}d")),
        false => crate::parse::duration(typed),
    }
}

pub(in crate::verbs::backup) async fn run(
    context: &Context,
    client: &Client,
    admin: &Admin,
    args: Args,
) -> Result<(), Failure> {
    let prefix = context.key(args.prefix.as_deref().unwrap_or_default())?;
    let _lock = lock(&args.directory)?;
    let directory = Directory::read(&args.directory)?;
    let id = match directory.head {
        Some(head) => head.id,
        None => client.timestamp().await?,
    };
    let (keep, is_checked) = (args.keep, directory.parts.is_empty());
    let tidying =
        Tidying { keep, is_checked, task: None, due: Instant::now(), failed: BTreeSet::new() };
    let mut follower = Follower { client, admin, directory, id, prefix, tidying, ended: None };
    follower.check_source()?;
    tokio::select! {
        biased;
        signal = shutdown::requested(false) => signal?,
        failure = follower.run() => return Err(failure),
    };
    follower.stop().await
}

/// Creates the directory, locks it against other followers, and removes their unfinished files.
fn lock(path: &Path) -> Result<Flock<File>, Failure> {
    if files::is_pipe(path) || (path.exists() && !path.is_dir()) {
        return Err(Failure::Usage(format!("{} is no directory", shown(path))));
    }
    let file = files::create_directory(path).and_then(|()| File::open(path));
    let locked = Flock::lock(file.map_err(Failure::file(path))?, FlockArg::LockExclusiveNonblock);
    let busy = |_| Failure::Input(format!("{}: another follower is writing there", shown(path)));
    let lock = locked.map_err(busy)?;
    for entry in fs::read_dir(path).map_err(Failure::file(path))?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.strip_suffix(".partial").and_then(Part::parse).is_some() {
            fs::remove_file(entry.path()).map_err(Failure::file(&entry.path()))?;
        }
    }
    Ok(lock)
}

struct Follower<'a> {
    client: &'a Client,
    admin: &'a Admin,
    directory: Directory,
    id: u64,
    prefix: Bytes,
    tidying: Tidying,
    /// A chain that cannot go on, although its barrier may exist.
    ended: Option<u64>,
}

/// The end of a chain, where its next period begins.
#[derive(Clone, Copy)]
struct Position {
    chain: u64,
    timestamp: u64,
}

impl Follower<'_> {
    fn header(&self, timestamp: u64) -> Header {
        let (cluster_id, prefix) = (self.client.cluster_id(), self.prefix.clone());
        Header { cluster_id, created: timestamp, timestamp, prefix }
    }

    /// `--keep` must not remove the backup of other data.
    fn check_source(&self) -> Result<(), Failure> {
        let bases = self.directory.parts.iter().filter(|part| part.is_base());
        let mut headers = bases.flat_map(|base| files::read_header(&self.directory.path_of(*base)));
        if headers.all(|header| header.has_same_source(&self.header(0))) {
            return Ok(());
        }
        let path = shown(&self.directory.path);
        Err(Failure::Usage(format!(
            "{path} has a backup of another cluster or prefix: use a new directory"
        )))
    }

    /// Returns only with a failure that a retry does not mend.
    async fn run(&mut self) -> Failure {
        loop {
            let (text, pause) = match self.follow_chain().await {
                Ok(why) => (format!("{why}: a new base is needed"), RETRY_PAUSE),
                Err(Failure::Client(error)) if error.is_retryable() => {
                    (format!("warning: the backup falls behind: {error}"), RETRY_PAUSE)
                }
                // Schedulers that have lost their records answer for a new cluster until they are
                // recovered.
                Err(Failure::Client(Error::Refused(why))) if why.contains("is for cluster") => {
                    (format!("warning: {why}"), REFUSED_PAUSE)
                }
                Err(Failure::Unhealthy(why)) => (format!("warning: {why}"), REFUSED_PAUSE),
                Err(failure) => return failure,
            };
            note(&text);
            sleep(pause).await;
        }
    }

    /// Continues the last chain, or begins one. Returns why it has ended.
    async fn follow_chain(&mut self) -> Result<String, Failure> {
        let mut at = match self.last_position().await? {
            Some(at) => at,
            None => self.save_base().await?,
        };
        note(&format!("following from {}", show(at.timestamp)));
        let mut watch = self.watch(at);
        let why = loop {
            let changes = match collect(&mut watch).await {
                Err(error @ Error::TooOld(_)) => break error.to_string(),
                changes => changes?,
            };
            if !self.append(&mut at, (changes, watch.cursor()), LASTING_SECONDS).await? {
                break "a range was deleted, the cluster was recovered, or the barrier was removed"
                    .into();
            }
            if self.tidying.poll(&self.directory.path).contains(&at.chain) {
                break "files of the backup are missing or damaged".to_owned();
            }
        };
        self.ended = Some(at.chain);
        Ok(why)
    }

    fn watch(&self, at: Position) -> Watch {
        // The long time limit of a save would delay the warning that the backup falls behind.
        let client = self.client.with_settings(Default::default());
        let mut watch = client.watch(WatchRange::prefix(self.prefix.clone()), at.timestamp);
        watch.set_idle_interval(IDLE_INTERVAL);
        watch
    }

    /// The end of the last chain, if that can be continued.
    async fn last_position(&mut self) -> Result<Option<Position>, Failure> {
        self.directory = Directory::read(&self.directory.path)?;
        let timestamp = self.directory.last_file();
        let Ok(plan) = self.directory.plan(timestamp) else { return Ok(None) };
        let (chain, gc) = (plan.base.1.chain, self.admin.gc(None).await?);
        let is_open =
            self.ended != Some(chain) && self.barriers(&gc).contains(&self.barrier(timestamp));
        if !is_open {
            return Ok(None);
        }
        // Other barriers are those of files that could not be written.
        self.remove_barriers_but(&[self.barrier(timestamp)], &gc).await?;
        Ok(Some(Position { chain, timestamp }))
    }

    async fn save_base(&mut self) -> Result<Position, Failure> {
        let timestamp = self.client.timestamp().await?;
        let last = self.directory.last_file();
        if timestamp <= last {
            let time = show(last);
            return Err(Failure::Usage(format!(
                "the backup reaches until {time}, which is ahead of the cluster: use a new directory"
            )));
        }
        if last > 0 {
            note(&format!("warning: the moments from {} until now are not covered", show(last)));
        }
        let written = self.directory.head.map_or(last, |head| head.last.max(last));
        // Barriers that are all ahead of the files belong to the original of a copied directory.
        let oldest = self.barriers(&self.admin.gc(None).await?).into_iter().next();
        if oldest.is_some_and(|oldest| oldest.timestamp > written) {
            self.id = timestamp;
        }
        self.directory.write_head(Head { id: self.id, last: written })?;
        // Until the base is complete, this barrier tells what would be lost.
        let ended = FollowerBarrier::ended(self.id, last);
        barriers::set(self.admin, &ended.name(), timestamp, LASTING_SECONDS).await?;
        let gc = self.set_barrier(timestamp, LASTING_SECONDS).await?;
        self.remove_barriers_but(&[ended, self.barrier(timestamp)], &gc).await?;
        let path = self.directory.path_of(Part::base(timestamp, timestamp));
        let summary =
            match save::save_new(self.client, self.admin, self.header(timestamp), &path).await {
                // The versions of a long save may be collected once its barrier is lost.
                Err(Failure::Client(error @ Error::TooOld(_))) => {
                    Err(Failure::Unhealthy(error.to_string()))
                }
                outcome => outcome,
            }?;
        report::note_fields(&path, &summary);
        if summary.keys() > summary.totals[0].keys {
            note("warning: raw data have no history: the backup keeps them as they are now");
        }
        self.finish_file(timestamp, &gc).await?;
        Ok(Position { chain: timestamp, timestamp })
    }

    /// Writes the changes up to a cursor. Returns false if the chain has ended before.
    async fn append(
        &self,
        at: &mut Position,
        (changes, up_to): (Vec<Change>, u64),
        ttl_seconds: u64,
    ) -> Result<bool, Failure> {
        let gc = self.set_barrier(up_to, ttl_seconds).await?;
        if !self.barriers(&gc).contains(&self.barrier(at.timestamp)) {
            barriers::remove(self.admin, &self.barrier(up_to).name()).await?;
            return Ok(false);
        }
        let period = Period { chain: at.chain, after: at.timestamp, up_to };
        block_in_place(|| {
            let version = |Change { key, commit_ts, value, .. }| Version { key, commit_ts, value };
            let mut versions: Vec<_> = changes.into_iter().map(version).collect();
            versions.sort_unstable();
            let versions = versions.into_iter().map(Ok);
            self.directory.write(Part(period), |output| changes::write(output, period, versions))
        })?;
        at.timestamp = up_to;
        self.finish_file(up_to, &gc).await.map(|()| true)
    }

    /// Records that the files reach until `last`, and releases the versions before it.
    async fn finish_file(&self, last: u64, gc: &GcResponse) -> Result<(), Failure> {
        self.directory.write_head(Head { id: self.id, last })?;
        self.remove_barriers_but(&[self.barrier(last)], gc).await
    }

    async fn remove_barriers_but(
        &self,
        kept: &[FollowerBarrier],
        gc: &GcResponse,
    ) -> Result<(), Failure> {
        for other in self.barriers(gc).into_iter().filter(|barrier| !kept.contains(barrier)) {
            barriers::remove(self.admin, &other.name()).await?;
        }
        Ok(())
    }

    /// Writes a last file, whose barrier expires with the versions that it would hold. So garbage
    /// collection is not held back, and a follower that starts by then continues the chain.
    async fn stop(&mut self) -> Result<(), Failure> {
        let last_file = async {
            let life_seconds = self.admin.gc(None).await?.life_ms.div_ceil(1000);
            let Some(mut at) = self.last_position().await? else { return Ok(None) };
            let (mut watch, mut changes) = (self.watch(at), Vec::new());
            let now = self.client.timestamp().await?;
            while watch.cursor() < now {
                changes.extend(watch.next().await?);
            }
            let is_written = self.append(&mut at, (changes, watch.cursor()), life_seconds).await?;
            Ok::<_, Failure>(is_written.then_some(at.timestamp))
        };
        match timeout(STOP_TIMEOUT, last_file).await {
            Ok(Ok(Some(last))) => {
                note(&format!("stopped; the backup reaches until {} ({last})", show(last)));
            }
            Ok(Ok(None)) => {
                let admin = self.admin.clone().with_time_limit(STOP_TIMEOUT);
                for barrier in self.barriers(&admin.gc(None).await?) {
                    barriers::remove(&admin, &barrier.name()).await?;
                }
                note("stopped without a last file; the next start saves a new base");
            }
            _ => note("stopped without a last file; its barrier stays, for the next start"),
        }
        Ok(())
    }

    fn barrier(&self, timestamp: u64) -> FollowerBarrier {
        FollowerBarrier::new(self.id, timestamp, &self.prefix)
    }

    /// The barriers of this directory, the oldest first.
    fn barriers(&self, gc: &GcResponse) -> Vec<FollowerBarrier> {
        let all = gc.barriers.iter().flat_map(|list| &list.barriers);
        let followers = all.filter_map(|barrier| FollowerBarrier::parse(&barrier.name));
        let mut own: Vec<_> = followers.filter(|barrier| barrier.id == self.id).collect();
        own.sort_by_key(|barrier| barrier.timestamp);
        own
    }

    async fn set_barrier(&self, timestamp: u64, ttl_seconds: u64) -> Result<GcResponse, Failure> {
        let name = self.barrier(timestamp).name();
        // The safe point may have passed the timestamp, which matters only if versions are gone.
        let safe_point = self.admin.gc(None).await?.safe_point;
        match barriers::set(self.admin, &name, timestamp.max(safe_point), ttl_seconds).await {
            Err(Failure::Client(Error::Refused(why))) if why.contains("too late") => {
                Err(Failure::Unhealthy(why))
            }
            outcome => outcome,
        }
    }
}

/// The changes for one file.
async fn collect(watch: &mut Watch) -> client::Result<Vec<Change>> {
    let (due, mut changes, mut bytes) = (Instant::now() + FILE_INTERVAL, Vec::new(), 0);
    while Instant::now() < due && bytes < FILE_BYTES {
        let batch = match changes.is_empty() {
            true => watch.next().await?,
            false => timeout_at(due, watch.next()).await.unwrap_or(Ok(Vec::new()))?,
        };
        bytes += batch.iter().map(Change::size_bytes).sum::<usize>();
        changes.extend(batch);
    }
    Ok(changes)
}

type Tidied = Result<Vec<(u64, Failure)>, Failure>;

/// Runs [`retention::tidy`] now and then, beside the follower.
struct Tidying {
    keep: Option<Duration>,
    /// Whether the files from before the start were read.
    is_checked: bool,
    task: Option<JoinHandle<Tidied>>,
    due: Instant,
    /// The failures that were printed.
    failed: BTreeSet<String>,
}

impl Tidying {
    /// Starts a run if one is due. Returns the chains that the last one has found damaged.
    fn poll(&mut self, path: &Path) -> Vec<u64> {
        let mut damaged = Vec::new();
        if let Some(ended) = self.task.take_if(|task| task.is_finished()) {
            let tidied = ended.now_or_never().and_then(Result::ok).unwrap_or(Ok(Vec::new()));
            for (chain, failure) in tidied.unwrap_or_else(|failure| vec![(0, failure)]) {
                damaged.extend(matches!(failure, Failure::Input(_)).then_some(chain));
                if self.failed.insert(failure.to_string()) {
                    note(&format!("warning: old files cannot be read or merged: {failure}"));
                }
            }
        }
        if self.task.is_none() && Instant::now() >= self.due {
            let (path, keep) = (path.to_owned(), self.keep);
            let is_checked = std::mem::replace(&mut self.is_checked, true);
            self.task = Some(tokio::task::spawn_blocking(move || {
                let damaged = if is_checked { None } else { retention::check(&path)? };
                Ok(damaged.into_iter().chain(retention::tidy(&path, keep)?).collect())
            }));
            self.due =
                Instant::now() + keep.map_or(TIDY_INTERVAL, |keep| TIDY_INTERVAL.min(keep / 8));
        }
        damaged
    }
}
