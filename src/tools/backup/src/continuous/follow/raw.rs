//! The changes of raw data that the backup process has read and not yet written.
//!
//! Raw data have no versions. The backup process reads the changed keys in *passes* ([`RawFeed`]),
//! and gives them a timestamp from after the read. So no moment has a value from its future, and
//! none has a value from before the start of its last complete pass.
//!
//! The raw data of a base are read at any time until it is finished. So no pass counts before that.

use std::rc::Rc;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::format::{ClearedRange, KeyRange, RawState, Version};
use crate::raw_feed::{RawFeed, RawPage, Span};

/// No more is read while the changes take this much memory.
const BYTES_MAX: usize = 16 << 20;
/// A pass is *recent* for this long after its start, by the monotonic clock.
const RECENT: Duration = Duration::from_secs(15);

/// Every raw key was read between these timestamps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pass {
    pub(super) began: u64,
    pub(super) ended: u64,
    /// Whether it has cleared a range, which may have had keys that no pass has seen.
    pub(super) has_cleared: bool,
}

/// When a pass began, by the backup process's clock and by the cluster's.
struct PassStart {
    monotonic: Duration,
    timestamp: u64,
}

#[derive(Clone, Copy)]
enum Stage {
    BetweenPasses,
    Reading { began: u64 },
    AllRead { began: u64 },
}

pub(super) struct RawChanges<'a> {
    cluster: &'a dyn Cluster,
    feed: RawFeed<'a>,
    stage: Stage,
    /// The pages that have no timestamp yet. All are of one pass, and so of different keys.
    pages: Vec<RawPage>,
    bytes: usize,
    /// `read_after` is that of the last file, while `has_data` includes all that was read.
    pub(super) state: RawState,
    pub(super) versions: Vec<Version>,
    pub(super) cleared: Vec<ClearedRange>,
    pub(super) passes: Vec<Pass>,
    /// The starts of the recent passes, the oldest first.
    recent_starts: Vec<PassStart>,
    /// Whether a page has cleared a range since the last pass that counts.
    has_cleared: bool,
    pub(super) awaits_base: bool,
    /// The last timestamp that was given to pages.
    pub(super) last_timestamp: u64,
    /// The files have all changes up to these cursors.
    pub(super) written_spans: Rc<[Span]>,
    /// The cursors after the oldest and the newest pass that are not written, with their ends.
    unwritten_spans: Vec<(u64, Rc<[Span]>)>,
}

impl<'a> RawChanges<'a> {
    pub(super) fn new(cluster: &'a dyn Cluster, feed: RawFeed<'a>, state: RawState) -> Self {
        RawChanges {
            cluster,
            written_spans: feed.spans(),
            feed,
            stage: Stage::BetweenPasses,
            pages: Vec::new(),
            bytes: 0,
            state,
            versions: Vec::new(),
            cleared: Vec::new(),
            passes: Vec::new(),
            recent_starts: Vec::new(),
            has_cleared: false,
            awaits_base: false,
            last_timestamp: 0,
            unwritten_spans: Vec::new(),
        }
    }

    pub(super) fn is_in_pass(&self) -> bool {
        !matches!(self.stage, Stage::BetweenPasses)
    }

    /// Whether the last pass has left rescans to the next one.
    pub(super) fn has_deferred(&self) -> bool {
        self.feed.has_deferred()
    }

    pub(super) fn forget_old_starts(&mut self, now: Duration) {
        self.recent_starts.retain(|start| now - start.monotonic <= RECENT);
    }

    /// The passes that began at this timestamp or later are recent.
    pub(super) fn recent_from(&self) -> u64 {
        self.recent_starts.first().map_or(u64::MAX, |start| start.timestamp)
    }

    /// Whether only a further pass can tell that there are still no raw data.
    pub(super) fn may_miss_first_data(&self) -> bool {
        let last_pass_began = self.passes.last().map_or(self.state.read_after, |pass| pass.began);
        let is_outdated = last_pass_began < self.recent_from();
        !self.state.has_data && is_outdated
    }

    /// Begins or continues a pass, until it is complete or the memory is full. Dropping the future
    /// loses nothing.
    pub(super) async fn read(&mut self, now: Duration) -> client::Result<()> {
        if !self.is_in_pass() {
            let began = self.cluster.timestamp().await?;
            self.stage = Stage::Reading { began };
            self.recent_starts.push(PassStart { monotonic: now, timestamp: began });
        }
        while let Stage::Reading { began } = self.stage
            && self.bytes < BYTES_MAX
        {
            match self.feed.next().await? {
                Some(page) => self.add(page),
                None => self.stage = Stage::AllRead { began },
            }
        }
        Ok(())
    }

    fn add(&mut self, page: RawPage) {
        // This must equal the sizes of the versions, which `on_written` subtracts.
        for entry in &page.entries {
            self.bytes += size_of::<Version>() + entry.key.len() + entry.value.len();
        }
        for key in &page.deleted {
            self.bytes += size_of::<Version>() + key.len();
        }
        if !page.entries.is_empty() || !page.deleted.is_empty() {
            self.state.has_data = true;
        }
        self.has_cleared |= !page.cleared.is_empty();
        self.pages.push(page);
    }

    /// Gives a timestamp to what was read. `position` is the end of the last file.
    pub(super) async fn assign_timestamp(&mut self, position: u64) -> client::Result<()> {
        let mut timestamp = self.cluster.timestamp().await?;
        // A file may end at a commit timestamp that a store has computed.
        while timestamp <= position {
            timestamp = self.cluster.timestamp().await?;
        }
        for RawPage { section, cleared, deleted, entries } in std::mem::take(&mut self.pages) {
            for (start, end) in cleared {
                let keys = KeyRange { start, end };
                if !keys.is_empty() {
                    self.cleared.push(ClearedRange { timestamp, section, keys });
                }
            }
            let deletes = deleted.into_iter().map(|key| Version::delete(section, key, timestamp));
            let puts = entries.into_iter().map(|entry| Version::put(section, entry, timestamp));
            self.versions.extend(deletes.chain(puts));
        }
        self.last_timestamp = timestamp;
        if let Stage::AllRead { began } = self.stage {
            if !self.has_deferred() && !self.awaits_base {
                let has_cleared = std::mem::take(&mut self.has_cleared);
                self.passes.push(Pass { began, ended: timestamp, has_cleared });
            }
            self.unwritten_spans.truncate(1);
            self.unwritten_spans.push((timestamp, self.feed.spans()));
            self.stage = Stage::BetweenPasses;
        }
        Ok(())
    }

    /// The state of a file that ends at `up_to`.
    pub(super) fn state_at(&self, up_to: u64) -> RawState {
        let last_pass = self.passes.iter().rfind(|pass| pass.ended <= up_to);
        let read_after = last_pass.map_or(self.state.read_after, |pass| pass.began);
        RawState { read_after, ..self.state }
    }

    /// Returns the size of the versions that were written.
    pub(super) fn on_written(&mut self, up_to: u64) -> usize {
        if let Some((_, spans)) =
            self.unwritten_spans.extract_if(.., |(ended, _)| *ended <= up_to).last()
        {
            self.written_spans = spans;
        }
        self.state = self.state_at(up_to);
        let written = self.versions.extract_if(.., |version| version.timestamp <= up_to);
        let written_bytes = written.map(|version| version.size_bytes()).sum();
        self.bytes -= written_bytes;
        self.cleared.retain(|range| range.timestamp > up_to);
        self.passes.retain(|pass| pass.ended > up_to);
        written_bytes
    }
}
