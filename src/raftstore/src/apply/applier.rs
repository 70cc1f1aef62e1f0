//! The applier: owns all regions of a store and writes once for each call.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use engine::Engine;
use proto::ids::{PeerId, RegionId};
use proto::metapb;
use raft::{Entry, LogIndex, Term};

use super::batch::ApplyBatch;
use super::error::ApplyError;
use super::region::{Blocked, Content, Context, Parked, Parking, RegionApply, Source};
use super::session::Sessions;
use super::task::{
    ApplyOutput, ApplyResult, ApplyTask, Effect, HashTask, Proposal, SnapshotMeta, SnapshotReady,
};
use crate::apply_state::ApplyState;
use crate::command::WriteResult;
use crate::keys::Key;
use crate::membership::conf_state;
use crate::raw_changes::{ChangeNotes, Cursor};
use crate::records::{Damage, RegionRecord};
use crate::reply::Reply;
use crate::summary::{ChangeIndex, Summarizer, Summary};

/// A larger batch is written before the next entry. This bounds memory, and how long other writers
/// wait for the engine.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// Turns committed entries into data, for all regions of a store, on one thread.
#[derive(Debug)]
pub struct Applier {
    pub(super) engine: Arc<dyn Engine>,
    /// The regions are boxed, because the map allocates room for more values than it holds.
    pub(super) regions: BTreeMap<RegionId, Box<RegionApply>>,
    pub(super) batch: ApplyBatch,
    /// Regions whose apply state has changed since the last engine write.
    pub(super) changed: BTreeSet<RegionId>,
    /// Merge targets that wait for their source.
    pub(super) blocked: BTreeSet<RegionId>,
    /// Regions that wait for data from the disk.
    pub(super) parked: BTreeMap<RegionId, Parked>,
    /// Merge sources that ended here. The store loop may still send entries for them.
    pub(super) merged_away: BTreeSet<RegionId>,
    pub(super) notes: ChangeNotes,
    pub(super) change_index: ChangeIndex,
}

impl Applier {
    /// Regions are added by [`ApplyTask::Register`].
    pub fn new(engine: Arc<dyn Engine>) -> Applier {
        Applier {
            engine,
            regions: BTreeMap::new(),
            batch: ApplyBatch::default(),
            changed: BTreeSet::new(),
            blocked: BTreeSet::new(),
            parked: BTreeMap::new(),
            merged_away: BTreeSet::new(),
            notes: ChangeNotes::new(0),
            change_index: ChangeIndex::default(),
        }
    }

    /// Notes the changes of followed raw keys in `notes`.
    pub fn with_change_notes(self, notes: ChangeNotes) -> Applier {
        Applier { notes, ..self }
    }

    /// Reports the summaries of the regions to the index of the store.
    pub fn with_change_index(self, change_index: ChangeIndex) -> Applier {
        Applier { change_index, ..self }
    }

    /// Executes tasks in order. When this returns, everything it reports is written (not synced).
    ///
    /// # Errors
    /// All fatal: the applier must not be used again, and nothing of the call may be answered.
    pub fn handle(&mut self, tasks: Vec<ApplyTask>) -> Result<ApplyOutput, ApplyError> {
        let mut output = ApplyOutput::default();
        let mut advanced = BTreeSet::new();
        let mut lifecycle = Vec::new();
        for task in tasks {
            match task {
                ApplyTask::Register { region, peer, state } => {
                    advanced.insert(region.id.into());
                    self.register(region, peer, state)?;
                }
                ApplyTask::Committed { region, entries, proposals } => {
                    advanced.insert(region);
                    self.committed(region, entries, proposals, &mut output)?;
                }
                ApplyTask::Unpark { region } => {
                    advanced.extend(self.parked.contains_key(&region).then_some(region));
                    self.unpark(region, &mut output)?;
                }
                ApplyTask::Snapshot { region, to } => {
                    self.flush()?;
                    output.snapshots.extend(self.snapshot(region, to)?);
                }
                ApplyTask::MarkDamaged { region, damage } => {
                    advanced.insert(region);
                    self.mark_damaged(region, damage, &mut output)?;
                }
                ApplyTask::Create { region, peer } => lifecycle.push(self.create(region, peer)?),
                ApplyTask::Destroy { region, peer, removed_at } => {
                    advanced.extend(self.finish_parked(region.id.into(), &mut output)?);
                    // Report effects on other regions (splits, merges) before the destruction:
                    // those regions may end next.
                    let unreported = self.result(region.id.into());
                    output.results.extend(unreported.filter(ApplyResult::concerns_others));
                    lifecycle.push(self.destroy(region, peer, removed_at)?);
                }
            }
            for region in self.resume(&mut output)? {
                advanced.insert(region);
            }
        }
        self.flush()?;
        for region in &advanced {
            if let Some(apply) = self.regions.get_mut(region) {
                apply.sessions.trim();
            }
        }
        output.results.extend(advanced.into_iter().filter_map(|region| self.result(region)));
        output.results.append(&mut lifecycle);
        Ok(output)
    }

    /// The apply state of a registered region.
    pub fn state(&self, region: RegionId) -> Option<&ApplyState> {
        self.regions.get(&region).map(|apply| &apply.state)
    }

    fn register(
        &mut self,
        region: metapb::Region,
        peer: PeerId,
        state: ApplyState,
    ) -> Result<(), ApplyError> {
        self.flush()?;
        let id = RegionId::from(region.id);
        let stored = self.engine.snapshot();
        let summary = check_state(id, stored.as_ref(), state)?;
        let summarizer = Summarizer::new(summary, state.applied_index);
        let sessions = Sessions::load(id, self.engine.as_ref())?;
        let mut apply = RegionApply::new(region, peer, state, sessions, summarizer);
        let record = RegionRecord::read(stored.as_ref(), id)?;
        if let Some(record) = record {
            apply.merging = record.merging;
            apply.snapshot_epoch = record.snapshot_epoch;
            apply.damage = record.damage;
        }
        // Entries that waited here are part of the new state, or the store loop sends them again.
        self.blocked.remove(&id);
        self.parked.remove(&id);
        self.merged_away.remove(&id);
        self.change_index.forget(id);
        self.change_index.before_write([(id, apply.for_change_index())]);
        self.regions.insert(id, Box::new(apply));
        Ok(())
    }

    /// Records that a region's data are wrong, unless the region has ended.
    fn mark_damaged(
        &mut self,
        region: RegionId,
        damage: Damage,
        output: &mut ApplyOutput,
    ) -> Result<(), ApplyError> {
        let Some(apply) = self.regions.get_mut(&region) else { return Ok(()) };
        apply.damage = Some(damage);
        let mut context = Context {
            engine: self.engine.as_ref(),
            batch: &mut self.batch,
            replies: &mut output.replies,
            source: None,
        };
        apply.set_region(apply.region().clone(), &mut context);
        self.flush()?;
        Ok(self.engine.sync()?)
    }

    fn committed(
        &mut self,
        region: RegionId,
        entries: Vec<Entry>,
        proposals: Vec<Proposal>,
        output: &mut ApplyOutput,
    ) -> Result<(), ApplyError> {
        assert!(!entries.is_empty(), "region {region}: nothing to apply");
        // The store loop may send entries before it learns that the region was merged away.
        if self.merged_away.contains(&region) {
            return Ok(());
        }
        let mut proposals = proposals;
        if let Some(blocked) = self.apply_mut(region).blocked.as_mut() {
            blocked.entries.extend(entries);
            blocked.proposals.append(&mut proposals);
            return Ok(());
        }
        if let Some(parked) = self.parked.get_mut(&region) {
            parked.entries.extend(entries);
            parked.proposals.append(&mut proposals);
            return Ok(());
        }
        self.run(region, entries.into(), proposals, Parking::Allowed(0), output)
    }

    fn apply_mut(&mut self, region: RegionId) -> &mut RegionApply {
        let apply = self.regions.get_mut(&region);
        apply.unwrap_or_else(|| panic!("region {region} is not registered"))
    }

    /// Executes entries until one of them has to wait for another region, or for the disk.
    pub(super) fn run(
        &mut self,
        region: RegionId,
        mut entries: VecDeque<Entry>,
        proposals: Vec<Proposal>,
        mut parking: Parking,
        output: &mut ApplyOutput,
    ) -> Result<(), ApplyError> {
        let mut proposals = Proposals::new(proposals);
        while let Some(entry) = entries.pop_front() {
            let content = Content::decode(region, &entry)?;
            if let Some(count) = self.must_park(region, &content, &mut parking, output) {
                entries.push_front(entry);
                self.park(region, Parked { entries, proposals: proposals.left(), count }, output);
                return Ok(());
            }
            // Splits and merges read the records of other regions from the engine.
            if content.concerns_other_regions() {
                self.flush()?;
            }
            let source = match self.source_of(region, &content)? {
                Source::None => None,
                Source::Ready(source) => self.take_source(source, output),
                Source::Behind { source, index, term } => {
                    entries.push_front(entry);
                    let proposals = proposals.left();
                    let blocked = Blocked { source, index, entries, proposals };
                    let apply = self.apply_mut(region);
                    apply.blocked = Some(blocked);
                    apply.effects.push(Effect::AwaitsSource { source, index, term });
                    self.blocked.insert(region);
                    return Ok(());
                }
            };
            let replies = proposals.take(entry.index, entry.term);
            let apply = self.regions.get_mut(&region);
            let apply = apply.unwrap_or_else(|| panic!("region {region} is not registered"));
            let before = Cursor { region, index: apply.state.applied_index };
            let first_op = self.batch.accepted().len();
            let merged = source.as_ref().map(RegionApply::id);
            let mut context = Context {
                engine: self.engine.as_ref(),
                batch: &mut self.batch,
                replies: &mut output.replies,
                source,
            };
            let was_damaged = apply.damage.is_some();
            let last_raw_change = apply.summarizer.summary.last_raw_change;
            let created = apply.apply(entry, content, replies, &mut context)?;
            let ops = &self.batch.accepted()[first_op..];
            apply.summarizer.add(apply.state.applied_index, ops);
            self.notes.on_entry(apply.region(), apply.state.applied_index, last_raw_change, ops);
            if let Some(source) = merged {
                self.change_index.forget(source);
                self.notes.forget(source);
                self.notes.forget(region);
            }
            let is_newly_damaged = apply.damage.is_some() && !was_damaged;
            self.changed.insert(region);
            if std::mem::take(&mut apply.hash_due) {
                output.hashes.push(self.freeze(region)?);
            }
            if is_newly_damaged {
                self.flush()?;
                self.engine.sync()?;
            }
            self.add_parts(before, created)?;
        }
        assert!(proposals.is_empty(), "region {region}: a proposal beyond the entries");
        Ok(())
    }

    /// Takes over the regions that an entry has created, and writes the batch if that is due.
    fn add_parts(&mut self, before: Cursor, created: Vec<RegionApply>) -> Result<(), ApplyError> {
        let has_split = !created.is_empty();
        for part in created {
            self.notes.on_split(before, part.id());
            self.changed.insert(part.id());
            self.regions.insert(part.id(), Box::new(part));
        }
        // The new regions of a split read their sessions from the engine.
        if has_split || self.batch.size_bytes() > BATCH_BYTES_MAX {
            self.flush()?;
        }
        Ok(())
    }

    /// Returns a frozen view of the region's data after the entry just executed.
    fn freeze(&mut self, region: RegionId) -> Result<HashTask, ApplyError> {
        self.flush()?;
        let apply = &self.regions[&region];
        let region = apply.region().clone();
        let index = apply.state.applied_index;
        Ok(HashTask { region, index, engine: self.engine.snapshot() })
    }

    /// Writes everything executed so far, data and apply states in one batch.
    pub(super) fn flush(&mut self) -> Result<(), ApplyError> {
        let changed = std::mem::take(&mut self.changed);
        let changed = changed.iter().filter_map(|id| Some((*id, self.regions.get(id)?)));
        for (id, apply) in changed.clone() {
            let record = apply.summarizer.summary.encode_with(&apply.state);
            self.batch.put_local(Key::ApplyState(id).encode(), record);
        }
        let summaries = changed.map(|(id, apply)| (id, apply.for_change_index()));
        let with_raw_writes = self.change_index.before_write(summaries);
        self.batch.write(self.engine.as_ref())?;
        self.change_index.after_raw_writes(&with_raw_writes);
        Ok(())
    }

    /// Returns a frozen view of the region for a snapshot, or `None` if the region is gone.
    /// Everything executed must be written.
    fn snapshot(&self, region: RegionId, to: PeerId) -> Result<Option<SnapshotReady>, ApplyError> {
        let Some(apply) = self.regions.get(&region) else { return Ok(None) };
        if apply.damage.is_some() {
            return Ok(None);
        }
        let engine = self.engine.snapshot();
        if is_overtaken(region, engine.as_ref(), apply.state)? {
            return Ok(None);
        }
        let summary = check_state(region, engine.as_ref(), apply.state)?;
        let ApplyState { applied_index, applied_term, state_hash, gc_safe_point, .. } = apply.state;
        // A frozen region has not changed since its `PrepareMerge`. A peer that has this entry may
        // be merged at any time, and ignores a snapshot that ends there.
        let merging = apply.merging.clone();
        let frozen_at = merging.as_ref().map(|merging| (merging.index, merging.term));
        let (index, term) = frozen_at.unwrap_or((applied_index, applied_term));
        let meta = SnapshotMeta {
            index,
            term,
            conf_state: conf_state(apply.region()),
            region: apply.region().clone(),
            state_hash,
            gc_safe_point,
            merging,
            term_starts: apply.term_starts.clone(),
        };
        Ok(Some(SnapshotReady { region, to, meta, summary: Box::new(summary), engine }))
    }

    pub(super) fn result(&mut self, region: RegionId) -> Option<ApplyResult> {
        let apply = self.regions.get_mut(&region)?;
        Some(ApplyResult {
            region,
            applied_index: apply.state.applied_index,
            applied_term: apply.state.applied_term,
            state_hash: apply.state.state_hash,
            gc_safe_point: apply.state.gc_safe_point,
            has_sessions: !apply.sessions.is_empty(),
            effects: std::mem::take(&mut apply.effects),
            growth: std::mem::take(&mut apply.growth),
            damage: apply.damage.map(Box::new),
        })
    }
}

/// Whether this peer has installed a snapshot since it requested one as leader. The request is
/// obsolete: the peer has stepped down, and the installed state is registered next.
fn is_overtaken(
    region: RegionId,
    engine: &dyn engine::Snapshot,
    known: ApplyState,
) -> Result<bool, ApplyError> {
    let found = Summary::read(engine, region)?;
    Ok(found.is_some_and(|(found, _)| found.applied_index > known.applied_index))
}

/// Checks that the engine holds the apply state that the caller expects. Returns its summary.
fn check_state(
    region: RegionId,
    engine: &dyn engine::Snapshot,
    expected: ApplyState,
) -> Result<Summary, ApplyError> {
    match Summary::read(engine, region)? {
        Some((found, summary)) if found == expected => Ok(summary),
        other => {
            Err(ApplyError::WrongState { region, found: other.map(|(found, _)| found), expected })
        }
    }
}

/// Proposals of the entries being applied, in reverse order: the next one is last.
pub(super) struct Proposals(Vec<Proposal>);

impl Proposals {
    /// `proposals` must be in index order.
    pub(super) fn new(mut proposals: Vec<Proposal>) -> Proposals {
        proposals.reverse();
        Proposals(proposals)
    }

    /// The proposals that were not taken, in index order.
    pub(super) fn left(mut self) -> Vec<Proposal> {
        self.0.reverse();
        self.0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the replies that wait for exactly this entry. Older proposals, and one whose entry
    /// was replaced in another term, are dropped, which answers `StaleCommand`.
    pub(super) fn take(&mut self, index: LogIndex, term: Term) -> Vec<Reply<WriteResult>> {
        let mut replies = Vec::new();
        while let Some(next) = self.0.pop_if(|proposal| proposal.index <= index) {
            if next.index == index && next.term == term {
                replies = next.replies;
            }
        }
        replies
    }
}
