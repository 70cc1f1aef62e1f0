//! The changes of raw data that the backup process has read and not yet written.
//!
//! Raw data have no versions. The backup process reads the changed keys in *passes* ([`RawFeed`]).
//! The pages of a pass that has a moment get the timestamp of that moment. All other pages get
//! timestamps between two moments, and those are a gap if anything has changed between the two.
//!
//! The raw data of a base are read at any time until it is finished. So a pass that began before
//! that has no moment.

use std::rc::Rc;

use crate::cluster::Cluster;
use crate::format::{ClearedRange, RawState, Version};
use crate::raw_feed::{RawFeed, RawPage, Span};

/// No more is read while the changes take this much memory.
const BYTES_MAX: usize = 16 << 20;

/// A timestamp at which the chain has exactly the cluster's raw data.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawMoment {
    pub(super) at: u64,
    /// Whether raw data may have changed since the previous moment.
    pub(super) has_changed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    BetweenPasses,
    Reading,
    AllRead,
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
    /// The moments that are not written.
    pub(super) moments: Vec<RawMoment>,
    /// Whether raw data may have changed since the last moment.
    has_changed: bool,
    pub(super) awaits_base: bool,
    /// Whether the last pass began while a base was awaited.
    began_before_base: bool,
    /// The last timestamp that was given to pages. Further pages get later ones, so no file may end
    /// above it.
    pub(super) last_timestamp: u64,
    /// The files have all changes up to these cursors.
    pub(super) written_spans: Rc<[Span]>,
    /// The cursors after the oldest and the newest pass that are not written, with their ends.
    unwritten_spans: Vec<(u64, Rc<[Span]>)>,
}

impl<'a> RawChanges<'a> {
    /// Goes on behind a file that ends at `position`, with this state.
    pub(super) fn new(
        cluster: &'a dyn Cluster,
        feed: RawFeed<'a>,
        state: RawState,
        position: u64,
    ) -> Self {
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
            moments: Vec::new(),
            has_changed: has_pages_after_moment(state, position),
            awaits_base: false,
            began_before_base: false,
            last_timestamp: 0,
            unwritten_spans: Vec::new(),
        }
    }

    pub(super) fn is_in_pass(&self) -> bool {
        self.stage != Stage::BetweenPasses
    }

    /// Whether the last pass has left rescans to the next one.
    pub(super) fn has_deferred(&self) -> bool {
        self.feed.has_deferred()
    }

    /// Whether the last pass has ended without a moment, although it could have had one.
    pub(super) fn has_missed_moment(&self) -> bool {
        let could_have_one = !self.is_in_pass() && !self.began_before_base && !self.has_deferred();
        could_have_one && self.has_changed
    }

    /// Begins or continues a pass, until it is complete or the memory is full. Dropping the future
    /// loses nothing.
    pub(super) async fn read(&mut self) -> client::Result<()> {
        if !self.is_in_pass() {
            self.stage = Stage::Reading;
            self.began_before_base = self.awaits_base;
            self.feed.seeks_moments = !self.awaits_base;
        }
        while self.stage == Stage::Reading && self.bytes < BYTES_MAX {
            match self.feed.next().await? {
                Some(page) => self.add(page),
                None => self.stage = Stage::AllRead,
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
        self.has_changed = true;
        self.pages.push(page);
    }

    /// Gives a timestamp to what was read. `position` is the end of the last file. With `may_lag`,
    /// the files stay behind until a large pass is complete, so that it can keep its moment.
    pub(super) async fn assign_timestamp(
        &mut self,
        position: u64,
        may_lag: bool,
    ) -> client::Result<()> {
        let is_complete = self.stage == Stage::AllRead;
        if !is_complete && self.pages.is_empty() {
            return Ok(());
        }
        let first_free = position.max(self.last_timestamp) + 1;
        let moment = self.feed.moment().filter(|at| !self.began_before_base && first_free <= *at);
        let timestamp = match moment {
            Some(at) if is_complete => at,
            Some(at) if may_lag && self.bytes >= BYTES_MAX && first_free < at => first_free,
            _ => self.timestamp_from(first_free).await?,
        };
        for page in std::mem::take(&mut self.pages) {
            self.versions.extend(page.into_versions(timestamp, &mut self.cleared));
        }
        self.last_timestamp = timestamp;
        if is_complete {
            if let Some(at) = moment {
                let has_changed = std::mem::take(&mut self.has_changed);
                self.moments.push(RawMoment { at, has_changed });
            }
            self.unwritten_spans.truncate(1);
            self.unwritten_spans.push((timestamp, self.feed.spans()));
            self.stage = Stage::BetweenPasses;
        }
        Ok(())
    }

    /// A file may end at a commit timestamp that a store has computed, and that is not handed out.
    async fn timestamp_from(&self, first: u64) -> client::Result<u64> {
        loop {
            let timestamp = self.cluster.timestamp().await?;
            if timestamp >= first {
                return Ok(timestamp);
            }
        }
    }

    /// The state of a file that ends at `up_to`.
    pub(super) fn state_at(&self, up_to: u64) -> RawState {
        let last = self.moments.iter().rfind(|moment| moment.at <= up_to);
        RawState {
            read_after: last.map_or(self.state.read_after, |moment| moment.at),
            ..self.state
        }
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
        self.moments.retain(|moment| moment.at > up_to);
        written_bytes
    }
}

/// Whether a chain that ends at `position` may have raw changes that belong to no moment yet.
fn has_pages_after_moment(state: RawState, position: u64) -> bool {
    state.has_data && state.read_after != position
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_remembers_the_pages_after_the_last_moment() {
        let state = RawState { has_data: true, read_after: 7 };
        assert!(has_pages_after_moment(state, 9));
        assert!(!has_pages_after_moment(state, 7));
        assert!(!has_pages_after_moment(RawState { has_data: false, ..state }, 9));
    }
}
