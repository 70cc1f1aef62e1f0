//! The follower: saves a base, and then writes what a watch delivers, every few seconds.
//!
//! Each period takes four steps:
//! 1. Collect the changes up to some timestamp.
//! 2. Set a barrier there. The answer must still list the barrier at the start of the period.
//! 3. Write the file of changes, and then the head.
//! 4. Remove the older barrier.
//!
//! The follower has no state but the directory and its barriers. So after any failure it goes on in
//! the same way as after a restart.

mod barriers;
mod tidying;

use std::path::Path;
use std::time::Duration;

use admin::text;
use bytes::Bytes;
use client::Change;
use proto::barriers::FollowerBarrier;
use proto::barriers::LASTING_SECONDS;

use self::barriers::OwnBarriers;
use self::tidying::Tidying;
use super::directory::{Directory, Head, Part};
use crate::cluster::{Cluster, Watch};
use crate::error::{Error, Result};
use crate::format::{Header, Period, Version};
use crate::host::Host;
use crate::notice::{ChainEnd, Notice};
use crate::save::Save;

/// The follower collects changes for this long. If there are none, it also waits for the next move
/// of the watch's cursor.
const FILE_INTERVAL: Duration = Duration::from_millis(3500);
/// An idle cursor moves at this interval, so files are less than ten seconds apart.
const IDLE_INTERVAL: Duration = Duration::from_secs(4);
/// A file is written earlier if its changes take this much memory.
const FILE_BYTES: usize = 32 << 20;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after the cluster has refused a base, for example during a restore.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// The time for the last file, once the follower is told to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// What a follower keeps.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The prefix of the keys; empty for all.
    pub prefix: Bytes,
    /// The time for which moments are kept; `None` keeps all.
    pub keep: Option<Duration>,
}

/// How a follower has left its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// A last file reaches until this timestamp.
    At(u64),
    /// No chain can be continued, so the barriers were removed. The next start saves a new base.
    WithoutChain,
    /// The cluster or the disk has failed, or was too slow. The barrier stays, for the next start.
    WithoutLastFile,
}

/// Keeps a continuous backup current. It holds the lock of its directory.
pub struct Follower<'a> {
    cluster: &'a dyn Cluster,
    host: &'a Host,
    directory: Directory,
    barriers: OwnBarriers<'a>,
    tidying: Tidying,
    /// A chain that cannot go on, although its barrier may exist.
    ended_chain: Option<u64>,
    _lock: Box<dyn Send>,
}

/// The end of a chain, where its next period begins.
#[derive(Clone, Copy)]
struct Position {
    chain: u64,
    timestamp: u64,
}

/// All changes from a [`Position`] up to a later timestamp.
struct Collected {
    changes: Vec<Change>,
    up_to: u64,
}

impl<'a> Follower<'a> {
    /// Creates or opens the directory, which must not have a backup of other data.
    pub async fn open(
        cluster: &'a dyn Cluster,
        host: &'a Host,
        path: &Path,
        options: Options,
    ) -> Result<Follower<'a>> {
        let lock = Directory::lock(&*host.files, path)?;
        let directory = Directory::read(&host.files, path)?;
        let id = match directory.head {
            Some(head) => head.id,
            None => cluster.timestamp().await?,
        };
        let follower = Follower {
            cluster,
            host,
            barriers: OwnBarriers::new(cluster, id, options.prefix),
            tidying: Tidying::new(&directory, options.keep),
            directory,
            ended_chain: None,
            _lock: lock,
        };
        follower.check_source()?;
        Ok(follower)
    }

    /// Follows until an error that a retry does not mend. To end it earlier, drop the future and
    /// call [`Follower::stop`].
    pub async fn run(&mut self) -> Error {
        loop {
            let pause = match self.follow_chain().await {
                Ok(end) => {
                    self.host.notice(Notice::ChainEnded(&end));
                    RETRY_PAUSE
                }
                Err(error) => {
                    let Some(pause) = pause_after(&error) else { return error };
                    self.host.notice(Notice::Retrying(&error));
                    pause
                }
            };
            self.host.clock.sleep(pause).await;
        }
    }

    /// Writes a last file, whose barrier expires with the versions that it would hold. So garbage
    /// collection is not held back, and a follower that starts by then continues the chain.
    pub async fn stop(mut self) -> Result<Stopped> {
        let host = self.host;
        match host.until(host.clock.now() + STOP_TIMEOUT, self.write_last_file()).await {
            Some(Ok(Some(end))) => return Ok(Stopped::At(end.timestamp)),
            Some(Ok(None)) => {}
            Some(Err(_)) | None => return Ok(Stopped::WithoutLastFile),
        }
        let removal = async { self.barriers.keep_only(&[], &self.barriers.list().await?).await };
        match host.until(host.clock.now() + STOP_TIMEOUT, removal).await {
            Some(removed) => removed.map(|()| Stopped::WithoutChain),
            None => Ok(Stopped::WithoutLastFile),
        }
    }

    fn header(&self, timestamp: u64) -> Header {
        let prefix = self.barriers.prefix.clone();
        Header { cluster_id: self.cluster.id(), created: timestamp, timestamp, prefix }
    }

    /// Retention must not remove the backup of other data.
    fn check_source(&self) -> Result {
        let own = self.header(0);
        let mut headers = self.directory.bases().filter_map(|base| self.directory.header_of(base));
        if headers.all(|header| header.has_same_source(&own)) {
            return Ok(());
        }
        let path = text::path(&self.directory.path);
        Err(Error::Usage(format!(
            "{path} has a backup of another cluster or prefix: use a new directory"
        )))
    }

    /// Continues the last chain, or begins one. Returns why it has ended.
    async fn follow_chain(&mut self) -> Result<ChainEnd> {
        let mut position = match self.last_position().await? {
            Some(position) => position,
            None => self.save_base().await?,
        };
        self.host.notice(Notice::Following(position.timestamp));
        let mut watch = self.watch(position);
        let end = loop {
            let collected = match self.collect(&mut *watch).await {
                Err(error @ client::Error::TooOld(_)) => break ChainEnd::Collected(error),
                collected => collected?,
            };
            match self.append(position, collected, LASTING_SECONDS).await? {
                Some(next) => position = next,
                None => break ChainEnd::BarrierLost,
            }
            if self.tidying.take_damaged_chains(self.host).contains(&position.chain) {
                break ChainEnd::Damaged;
            }
            self.tidying.start_if_due(self.host, &self.directory.path);
        };
        self.ended_chain = Some(position.chain);
        Ok(end)
    }

    /// The end of the last chain, if that can be continued.
    async fn last_position(&mut self) -> Result<Option<Position>> {
        self.directory = Directory::read(&self.host.files, &self.directory.path)?;
        let timestamp = self.directory.last_file();
        let Ok(plan) = self.directory.plan(timestamp) else { return Ok(None) };
        let chain = plan.base.chain;
        let barrier = self.barriers.at(timestamp);
        let existing = self.barriers.list().await?;
        if self.ended_chain == Some(chain) || !existing.contains(&barrier) {
            return Ok(None);
        }
        // Other barriers are those of files that could not be written.
        self.barriers.keep_only(&[barrier], &existing).await?;
        Ok(Some(Position { chain, timestamp }))
    }

    /// Begins a new chain.
    async fn save_base(&mut self) -> Result<Position> {
        let timestamp = self.cluster.timestamp().await?;
        let last = self.directory.last_file();
        if timestamp <= last {
            let time = text::time(last);
            return Err(Error::Usage(format!(
                "the backup reaches until {time}, which is ahead of the cluster: use a new directory"
            )));
        }
        if last > 0 {
            self.host.notice(Notice::NotCovered(last));
        }
        self.record_id(timestamp).await?;

        // Until the base is complete, the barrier of the ended chain tells what would be lost.
        let ended = self.barriers.set_ended(last, timestamp).await?;
        let existing = self.barriers.set(timestamp, LASTING_SECONDS).await?;
        self.barriers.keep_only(&[ended, self.barriers.at(timestamp)], &existing).await?;

        let path = self.directory.path_of(Part::base(timestamp, timestamp));
        let save = Save { cluster: self.cluster, host: self.host };
        let saved = save.to_base(&path, self.header(timestamp)).await?;
        self.host.notice(Notice::BaseSaved(&path, &saved.summary));
        if saved.summary.has_raw_data() {
            self.host.notice(Notice::RawDataNotFollowed);
        }
        self.finish_file(timestamp, &existing).await?;
        Ok(Position { chain: timestamp, timestamp })
    }

    /// Writes the id into the head, before any barrier has it. A copy of another follower's
    /// directory gets `fresh_id`, and so leaves the barriers of that follower alone.
    async fn record_id(&mut self, fresh_id: u64) -> Result {
        let in_head = self.directory.head.map_or(0, |head| head.last);
        let last = in_head.max(self.directory.last_file());
        let existing = self.barriers.list().await?;
        let is_copy = existing.first().is_some_and(|oldest| oldest.timestamp > last);
        if is_copy {
            self.barriers.id = fresh_id;
        }
        self.directory.write_head(Head { id: self.barriers.id, last })
    }

    fn watch(&self, position: Position) -> Box<dyn Watch> {
        self.cluster.watch(&self.barriers.prefix, position.timestamp, IDLE_INTERVAL)
    }

    /// Collects the changes for one file. The cursor moves at least once.
    async fn collect(&self, watch: &mut dyn Watch) -> client::Result<Collected> {
        let due = self.host.clock.now() + FILE_INTERVAL;
        let mut changes = Vec::new();
        let mut bytes = 0;
        loop {
            let batch = match changes.is_empty() {
                true => watch.next().await?,
                false => self.host.until(due, watch.next()).await.transpose()?.unwrap_or_default(),
            };
            bytes += batch.iter().map(Change::size_bytes).sum::<usize>();
            changes.extend(batch);
            if self.host.clock.now() >= due || bytes >= FILE_BYTES {
                return Ok(Collected { changes, up_to: watch.cursor() });
            }
        }
    }

    /// Writes a file of changes. Returns the new end of the chain, or `None` if the chain has ended
    /// at `position`.
    async fn append(
        &self,
        position: Position,
        Collected { changes, up_to }: Collected,
        ttl_seconds: u64,
    ) -> Result<Option<Position>> {
        let existing = self.barriers.set(up_to, ttl_seconds).await?;
        if !existing.contains(&self.barriers.at(position.timestamp)) {
            self.barriers.remove(&self.barriers.at(up_to)).await?;
            return Ok(None);
        }
        let version = |Change { key, commit_ts, value, .. }| Version { key, commit_ts, value };
        let mut versions: Vec<Version> = changes.into_iter().map(version).collect();
        versions.sort_unstable();
        let period = Period { chain: position.chain, after: position.timestamp, up_to };
        self.directory.write_changes(period, versions.into_iter().map(Ok))?;
        self.finish_file(up_to, &existing).await?;
        Ok(Some(Position { chain: position.chain, timestamp: up_to }))
    }

    /// Records that the files reach until `last`, and releases the versions before it.
    async fn finish_file(&self, last: u64, existing: &[FollowerBarrier]) -> Result {
        self.directory.write_head(Head { id: self.barriers.id, last })?;
        self.barriers.keep_only(&[self.barriers.at(last)], existing).await
    }

    /// Extends the last chain to the present. Returns `None` if it cannot be continued.
    async fn write_last_file(&mut self) -> Result<Option<Position>> {
        // A barrier that appears after the others are gone would stand for a missing file.
        self.barriers.settle().await?;
        let life_seconds = self.cluster.gc(None).await?.life_ms.div_ceil(1000);
        let Some(position) = self.last_position().await? else { return Ok(None) };
        let mut watch = self.watch(position);
        let now = self.cluster.timestamp().await?;
        let mut changes = watch.next().await?;
        while watch.cursor() < now {
            changes.extend(watch.next().await?);
        }
        self.append(position, Collected { changes, up_to: watch.cursor() }, life_seconds).await
    }
}

/// How long the follower waits before it tries again; `None` if that would not help.
fn pause_after(error: &Error) -> Option<Duration> {
    match error {
        _ if error.is_retryable() => Some(RETRY_PAUSE),
        // The safe point may pass a new base before its barrier is set, or once that is lost.
        _ if error.is_too_old() => Some(REFUSED_PAUSE),
        // Schedulers that have lost their records answer for a new cluster until they are
        // recovered.
        Error::Cluster(admin::Error::OtherCluster(_)) => Some(REFUSED_PAUSE),
        Error::UnfinishedRestore(_) => Some(REFUSED_PAUSE),
        _ => None,
    }
}
