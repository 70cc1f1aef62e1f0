//! Applies the commands that merge a region into its left neighbour.
//!
//! # Vocabulary
//! The *source* stops serving when it applies its `PrepareMerge` (it is *frozen*) and ends with the
//! merge. The *target*, its left neighbour, gets the source's range, its sessions and the higher
//! one of both safe points. The data need not move: they lie in the same engine.
//!
//! # Invariants
//! 1. A target commits a merge only at the epoch that the source expects, and only once the source
//!    has applied its `PrepareMerge` *on this store*. Until then the target's entries wait
//!    ([`Blocked`]).
//! 2. The end of the source and the target's new range, sessions and apply state are written in one
//!    batch.
//! 3. A merge is rolled back only when it is certain that the target never commits it: the target
//!    has another epoch than the expected one, *and* has not committed the merge before. Otherwise
//!    both regions would own the same keys. Either of these is proof:
//!    - This store applied the change of the target's epoch from the log. If that change had been
//!      the merge, the source would be gone. (The region records tell which state came from a
//!      snapshot instead.)
//!    - The target's version is not above the source's. `PrepareMerge` raises the source's version
//!      by [`MERGE_VERSION_GAP`] above both, and a target that commits the merge gets a still
//!      higher one.
//! 4. The state hash of a frozen source does not change: its peers may have applied different
//!    numbers of entries after `PrepareMerge` when they are merged, but the result must be equal.

use engine::Cf;
use proto::boundary::skipped_versions;
use proto::ids::RegionId;
use proto::metapb;
use raft::LogIndex;

use super::applier::Applier;
use super::error::ApplyError;
use super::region::{Blocked, Content, Context, Parking, RegionApply, Source};
use super::task::{ApplyOutput, Effect};
use crate::command::{Command, Epoch};
use crate::keys::{self, Key};
use crate::records::{MergeState, RegionRecord};

/// How far `PrepareMerge` raises the source's version above its own and the target's. Larger than
/// the number of epoch changes that the target can have while the merge is being decided.
pub(crate) const MERGE_VERSION_GAP: u64 = 1000;

/// The region that results when `target` has merged `source`.
pub(super) fn merged_region(target: &metapb::Region, source: &metapb::Region) -> metapb::Region {
    let mut epoch = target.region_epoch.unwrap_or_default();
    let skipped = skipped_versions([&target.start_key, &source.end_key]);
    epoch.version =
        epoch.version.max(source.region_epoch.unwrap_or_default().version) + 1 + skipped;
    metapb::Region { end_key: source.end_key.clone(), region_epoch: Some(epoch), ..target.clone() }
}

impl RegionApply {
    /// Freezes the region, if its epoch is still the one of the proposal.
    pub(super) fn prepare_merge(
        &mut self,
        epoch: Epoch,
        merging: MergeState,
        context: &mut Context<'_>,
    ) -> Result<(), ApplyError> {
        if epoch != self.epoch() || self.merging.is_some() {
            return Ok(());
        }
        let target = Epoch::from(&merging.target.region_epoch.unwrap_or_default());
        if !target.is_possible() {
            return Err(self.invalid_entry("the target of the merge has an impossible epoch"));
        }
        let mut region = self.region().clone();
        region.region_epoch = Some(metapb::RegionEpoch {
            conf_ver: epoch.conf_ver + 1,
            version: epoch.version.max(target.version) + MERGE_VERSION_GAP,
        });
        self.merging = Some(merging.clone());
        self.set_region(region.clone(), context);
        self.effects.push(Effect::Frozen { region, merging });
        Ok(())
    }

    /// Lets the region serve again, if its merge was prepared at `index`.
    pub(super) fn rollback_merge(&mut self, index: LogIndex, context: &mut Context<'_>) {
        if self.merging.as_ref().is_some_and(|merging| merging.index == index) {
            self.merging = None;
            self.bump_version(context);
        }
    }

    /// Changes the version, so that no merge that expects `epoch` can be committed any more.
    pub(super) fn abandon_merge(&mut self, epoch: Epoch, context: &mut Context<'_>) {
        if epoch == self.epoch() {
            self.bump_version(context);
        }
    }

    fn bump_version(&mut self, context: &mut Context<'_>) {
        let mut region = self.region().clone();
        let mut epoch = region.region_epoch.unwrap_or_default();
        epoch.version += 1;
        region.region_epoch = Some(epoch);
        self.set_region(region.clone(), context);
        self.effects.push(Effect::NewVersion { region });
    }

    /// Merges `context.source` into this region. The source is absent if the epoch is no longer the
    /// expected one.
    pub(super) fn commit_merge(
        &mut self,
        index: LogIndex,
        closes_sessions: bool,
        context: &mut Context<'_>,
    ) -> Result<(), ApplyError> {
        let Some(source) = context.source.take() else { return Ok(()) };
        let merged = source.region().clone();
        let end_key = &self.region().end_key;
        if end_key.is_empty() || *end_key != merged.start_key {
            return Err(self.invalid_entry("the source of the merge is not the right neighbour"));
        }
        let region = merged_region(self.region(), &merged);
        self.siblings.clear();
        self.damage = self.damage.or(source.damage);
        self.set_region(region.clone(), context);
        let Context { engine, batch, .. } = context;
        self.sessions.absorb(&source.sessions, index, closes_sessions, *engine, batch)?;
        self.state.gc_safe_point = self.state.gc_safe_point.max(source.state.gc_safe_point);
        self.summarizer.absorb(&source.summarizer, index);
        source.end(context);
        self.effects.push(Effect::Merged { region, source: merged });
        Ok(())
    }

    /// Replaces the records of a merged source by a tombstone.
    fn end(&self, context: &mut Context<'_>) {
        let id = self.id();
        let region = self.region().clone();
        let peer = region.peers.iter().find(|peer| peer.id == self.peer.get()).copied();
        let mut record = RegionRecord::tombstone(region, peer, None);
        record.snapshot_epoch = self.snapshot_epoch;
        let batch = &mut *context.batch;
        batch.put_local(Key::RegionState(id).encode(), record.encode().to_vec());
        batch.delete_local(Key::ApplyState(id).encode());
        batch.delete_range(Cf::Raft, keys::session_range(id));
    }

    /// Whether this region has applied the `PrepareMerge` at `index` and is still frozen by it.
    pub(super) fn is_frozen_at(&self, index: LogIndex) -> bool {
        self.merging.as_ref().is_some_and(|merging| merging.index == index)
    }
}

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
            self.run(region, blocked.entries, blocked.proposals, Parking::Allowed(0), output)?;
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
