//! Applies the rest of a log outside of Raft, for a recovery.
//!
//! The entries may be uncommitted. Splits, merges and membership changes only move the region's
//! epoch and range, which decide whether the writes after them take effect: no region is created or
//! ended. A leader stamps a write with the version that it has applied, so a write that takes
//! effect proves that its version was committed.
//!
//! Regions must be replayed from right to left, so that a merge source precedes its target.

use std::collections::BTreeMap;

use engine::{Engine, WriteBatch};
use proto::ids::RegionId;
use proto::metapb;
use raft::Entry;

use super::batch::ApplyBatch;
use super::error::ApplyError;
use super::merge::merged_region;
use super::region::{Content, Context, RegionApply};
use super::session::Sessions;
use super::split::parts;
use crate::apply_state::ApplyState;
use crate::command::{CLOSE_SESSIONS, Command};
use crate::records::RegionRecord;
use crate::summary::{Summarizer, Summary};

pub(crate) struct Replay<'a> {
    engine: &'a dyn Engine,
    /// Whether writes are executed; otherwise only epochs and ranges are followed.
    with_data: bool,
    batch: ApplyBatch,
    replayed: BTreeMap<RegionId, RegionApply>,
}

impl<'a> Replay<'a> {
    pub(crate) fn with_data(engine: &'a dyn Engine) -> Self {
        Replay { engine, with_data: true, batch: ApplyBatch::default(), replayed: BTreeMap::new() }
    }

    pub(crate) fn without_data(engine: &'a dyn Engine) -> Self {
        Replay { with_data: false, ..Replay::with_data(engine) }
    }

    /// Replays the entries after `state`, up to a merge whose source was not replayed. Returns the
    /// later versions of the region in which they write.
    pub(crate) fn run(
        &mut self,
        record: &RegionRecord,
        state: ApplyState,
        entries: Vec<Entry>,
    ) -> Result<Vec<metapb::Region>, ApplyError> {
        let id = RegionId::from(record.region.id);
        // Region 0 has no sessions: without data none are read.
        let sessions = Sessions::load(if self.with_data { id } else { 0.into() }, self.engine)?;
        let peer = record.peer.unwrap_or_default().id.into();
        // The region that a recovery creates begins without a summary, so this one is not stored.
        let summarizer = Summarizer::new(Summary::default(), state.applied_index);
        let mut apply = RegionApply::new(record.region.clone(), peer, state, sessions, summarizer);
        apply.merging.clone_from(&record.merging);
        let mut later = Vec::new();
        let mut version = apply.epoch().version;
        let engine = self.engine;
        let batch = &mut self.batch;
        let context = &mut Context { engine, batch, replies: &mut Vec::new(), source: None };
        for entry in entries {
            let content = match Content::decode(id, &entry)? {
                Content::Command(Command::Split { epoch, keys, regions }) => {
                    if epoch == apply.epoch()
                        && apply.merging.is_none()
                        && let Ok(mut parts) = parts(apply.region(), &keys, &regions)
                    {
                        apply.set_region(parts.swap_remove(0), context);
                    }
                    Content::Nothing
                }
                Content::Command(Command::CommitMerge { epoch, source, .. })
                    if epoch == apply.epoch() =>
                {
                    let here = self.replayed.get(&source.id.into());
                    let Some(here) = here.filter(|here| *here.region() == source) else { break };
                    apply.set_region(merged_region(apply.region(), &source), context);
                    let closes = entry.context == CLOSE_SESSIONS;
                    let theirs = &here.sessions;
                    apply.sessions.absorb(theirs, entry.index, closes, engine, context.batch)?;
                    Content::Nothing
                }
                write @ Content::Command(Command::Write { epoch, .. }) => {
                    if epoch.version == apply.epoch().version && epoch.version > version {
                        version = epoch.version;
                        later.push(apply.region().clone());
                    }
                    if self.with_data { write } else { Content::Nothing }
                }
                other => other,
            };
            apply.apply(entry, content, Vec::new(), context)?;
        }
        self.replayed.insert(id, apply);
        Ok(later)
    }

    /// Gives the sessions of a replayed region to a new one.
    pub(crate) fn copy_sessions(&mut self, from: RegionId, to: RegionId) -> Result<(), ApplyError> {
        if let Some(from) = self.replayed.get(&from) {
            from.sessions.for_split(true, self.engine)?.write_to(to, &mut self.batch);
        }
        Ok(())
    }

    /// The highest safe point of the replayed regions.
    pub(crate) fn gc_safe_point(&self) -> u64 {
        self.replayed.values().map(|apply| apply.state.gc_safe_point).max().unwrap_or(0)
    }

    /// The changes. The caller must add a tombstone for every replayed region.
    pub(crate) fn into_batch(self) -> WriteBatch {
        self.batch.into_accepted()
    }
}
