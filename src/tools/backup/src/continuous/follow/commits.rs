//! The commits that the follower has read and not yet written.

use bytes::Bytes;
use client::Change;

use crate::cluster::{Cluster, Watch};
use crate::format::{Section, Version};

/// No more is read while the commits take this much memory.
const BYTES_MAX: usize = 16 << 20;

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
}

impl<'a> Commits<'a> {
    pub(super) fn after(cluster: &'a dyn Cluster, prefix: &Bytes, position: u64) -> Commits<'a> {
        let watch = cluster.watch(prefix, position);
        Commits { cluster, watch, versions: Vec::new(), reads: Vec::new(), bytes: 0 }
    }

    /// The timestamp up to which all commits were read.
    pub(super) fn cursor(&self) -> u64 {
        self.watch.cursor()
    }

    /// Reads commits as they happen, until the memory is full. Dropping the future loses nothing.
    pub(super) async fn read_until_full(&mut self) -> client::Result<()> {
        while self.bytes < BYTES_MAX {
            self.read_batch().await?;
        }
        Ok(())
    }

    /// Reads the commits up to the present, or until the memory is full.
    pub(super) async fn read_to_present(&mut self) -> client::Result<()> {
        let present = self.cluster.timestamp().await?;
        while self.bytes < BYTES_MAX && self.cursor() < present {
            self.watch.read_now();
            self.read_batch().await?;
        }
        Ok(())
    }

    async fn read_batch(&mut self) -> client::Result<()> {
        for Change { key, commit_ts: timestamp, value, .. } in self.watch.next().await? {
            let section = Section::Transactional;
            let version = Version { section, key, timestamp, value, expires_at_ms: 0 };
            self.bytes += version.size_bytes();
            self.versions.push(version);
        }
        let finished = self.cluster.timestamp().await?;
        self.reads.push(Read { cursor: self.cursor(), finished });
        Ok(())
    }

    pub(super) fn on_written(&mut self) {
        self.versions.clear();
        self.reads.clear();
        self.bytes = 0;
    }
}
