//! Merge targets that wait until their source is ready.
//!
//! A `CommitMerge` can be applied only once the source has applied its `PrepareMerge` on this
//! store. Until then the entries of the target are kept in [`Blocked`].

use proto::ids::RegionId;
use raft::LogIndex;

use super::applier::Applier;
use super::error::ApplyError;
use super::merge::Source;
use super::region::{Blocked, Content, RegionApply};
use super::task::ApplyOutput;
use crate::command::Command;

impl Applier {
    /// What `content`, the next entry of `region`, needs from another region.
    pub(super) fn source_of(
        &self,
        region: RegionId,
        content: &Content,
    ) -> Result<Source, ApplyError> {
        let Content::Command(Command::CommitMerge { epoch, source, index, term }) = content else {
            return Ok(Source::None);
        };
        if self.regions.get(&region).is_none_or(|target| target.epoch() != *epoch) {
            return Ok(Source::None);
        }
        let source = RegionId::from(source.id);
        if !self.is_source_ready(source, *index) {
            return Ok(Source::Behind { source, index: *index, term: *term });
        }
        if source == region || !self.regions[&source].is_frozen_at(*index) {
            let reason = format!("it merges region {source}, which is not frozen for this merge");
            return Err(self.regions[&region].invalid_entry(&reason));
        }
        Ok(Source::Ready(source))
    }

    fn is_source_ready(&self, source: RegionId, index: LogIndex) -> bool {
        self.regions
            .get(&source)
            .is_some_and(|source| source.state.applied_index >= index || source.is_frozen_at(index))
    }

    /// Removes a source that is being merged. Its unreported results go first: they may tell of
    /// regions that were split from it or merged into it.
    pub(super) fn take_source(
        &mut self,
        source: RegionId,
        output: &mut ApplyOutput,
    ) -> Option<RegionApply> {
        output.results.extend(self.result(source));
        self.changed.remove(&source);
        self.merged_away.insert(source);
        self.regions.remove(&source).map(|source| *source)
    }

    /// Continues every target whose source is ready now, and returns these targets.
    pub(super) fn resume(&mut self, output: &mut ApplyOutput) -> Result<Vec<RegionId>, ApplyError> {
        let mut resumed = Vec::new();
        while let Some((region, blocked)) = self.next_unblocked() {
            self.run(region, blocked.entries, blocked.proposals, output)?;
            resumed.push(region);
        }
        Ok(resumed)
    }

    fn next_unblocked(&mut self) -> Option<(RegionId, Blocked)> {
        if self.blocked.is_empty() {
            return None;
        }
        let regions = &self.regions;
        self.blocked.retain(|id| regions.get(id).is_some_and(|target| target.blocked.is_some()));
        let is_free = |region: &&RegionId| {
            let blocked = self.regions.get(region).and_then(|target| target.blocked.as_ref());
            blocked.is_some_and(|blocked| self.is_source_ready(blocked.source, blocked.index))
        };
        let region = *self.blocked.iter().find(is_free)?;
        self.blocked.remove(&region);
        let blocked = self.regions.get_mut(&region)?.blocked.take()?;
        Some((region, blocked))
    }
}
