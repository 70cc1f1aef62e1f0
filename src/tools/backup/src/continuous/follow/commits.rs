//! The commits that the backup process has read and not yet written.

use bytes::Bytes;
use client::Change;
use proto::limits::LOGICAL_BITS;

use crate::cluster::{Cluster, Watch};
use crate::format::{Section, Version};

/// No more is read while the commits take this much memory.
const BYTES_MAX: usize = 16 << 20;
/// A watch that is further behind would scan its regions many times, even if it gets on.
const LAG_MAX: u64 = 30_000 << LOGICAL_BITS;

/// All commits up to `cursor` had been read before the timestamp `finished` was handed out. So a
/// range that was destroyed later has taken none of them away.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    pub(super) cursor: u64,
    pub(super) finished: u64,
}

pub(super) struct Commits<'a> {
    cluster: &'a dyn Cluster,
    watch: Box<dyn Watch>,
    pub(super) versions: Vec<Version>,
    pub(super) reads: Vec<Read>,
    bytes: usize,
    stops_at_backlog: bool,
    /// Whether no more is read, because the commits up to the present are too many for the watch.
    pub(super) has_backlog: bool,
}

impl<'a> Commits<'a> {
    pub(super) fn after(cluster: &'a dyn Cluster, prefix: &Bytes, position: u64) -> Commits<'a> {
        let watch = cluster.watch(prefix, position);
        let mut commits = Commits {
            cluster,
            watch,
            versions: Vec::new(),
            reads: Vec::new(),
            bytes: 0,
            stops_at_backlog: false,
            has_backlog: false,
        };
        commits.stop_at_backlog(true);
        commits
    }

    /// Unless it stops, the watch reads a backlog itself, in the order of the commits.
    pub(super) fn stop_at_backlog(&mut self, stops: bool) {
        self.stops_at_backlog = stops;
        self.watch.stop_when_behind(stops);
    }

    fn has_room(&self) -> bool {
        self.bytes < BYTES_MAX && !self.has_backlog
    }

    /// The timestamp up to which all commits were read.
    pub(super) fn cursor(&self) -> u64 {
        self.watch.cursor()
    }

    /// Reads commits as they happen, until the memory is full. Dropping the future loses nothing.
    pub(super) async fn read_until_full(&mut self) -> client::Result<()> {
        while self.has_room() {
            self.read_batch().await?;
        }
        Ok(())
    }

    /// Reads the commits up to the present, or until the memory is full.
    pub(super) async fn read_to_present(&mut self) -> client::Result<()> {
        let present = self.cluster.timestamp().await?;
        while self.has_room() && self.cursor() < present {
            self.watch.read_now();
            self.read_batch().await?;
        }
        Ok(())
    }

    async fn read_batch(&mut self) -> client::Result<()> {
        let before = self.cursor();
        for Change { key, commit_ts: timestamp, value, .. } in self.watch.next().await? {
            let section = Section::Transactional;
            let version = Version { section, key, timestamp, value, expires_at_ms: 0 };
            self.bytes += version.size_bytes();
            self.versions.push(version);
        }
        let finished = self.cluster.timestamp().await?;
        self.reads.push(Read { cursor: self.cursor(), finished });
        let is_slow = self.cursor() == before || finished.saturating_sub(self.cursor()) > LAG_MAX;
        self.has_backlog = self.stops_at_backlog && self.watch.is_behind() && is_slow;
        Ok(())
    }

    pub(super) fn on_written(&mut self, up_to: u64) {
        self.versions.retain(|version| version.timestamp > up_to);
        self.reads.retain(|read| read.cursor > up_to);
        self.bytes = self.versions.iter().map(Version::size_bytes).sum();
    }
}
