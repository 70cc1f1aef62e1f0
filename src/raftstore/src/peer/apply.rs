//! A peer's exchange with the applier: the entries and tasks that it hands over, and the results
//! that come back.
//!
//! # Invariants
//! 1. applied <= handed; entries are handed over once, in log order, without gaps.
//! 2. While a registration is unanswered the applier may still read the region's old data.

use raft::{Entry, LogIndex, Term};

use super::{Context, Peer};
use crate::apply::{ApplyResult, ApplyState, ApplyTask, Effect};
use crate::ready::ReadyBuilder;

#[derive(Debug)]
pub(super) struct ApplyProgress {
    /// The last entry given to the applier, or the position of an accepted snapshot.
    handed_index: LogIndex,
    applied_index: LogIndex,
    applied_term: Term,
    state_hash: u64,
    /// The safe point for readers. It may be above the applied one: a leader raises it before it
    /// proposes the raise.
    gc_safe_point: u64,
    /// An [`ApplyTask::Register`] has not been answered.
    registering: bool,
    /// The tasks that go to the applier with the next `StoreReady`.
    pub(super) tasks: Vec<ApplyTask>,
}

impl ApplyProgress {
    /// The progress of a region that has to be registered with the applier.
    pub(super) fn unregistered(state: &ApplyState) -> ApplyProgress {
        ApplyProgress { registering: true, ..ApplyProgress::registered(state) }
    }

    /// The progress of a region that is registered with the applier, or need not be yet.
    pub(super) fn registered(state: &ApplyState) -> ApplyProgress {
        ApplyProgress {
            handed_index: state.applied_index,
            applied_index: state.applied_index,
            applied_term: state.applied_term,
            state_hash: state.state_hash,
            gc_safe_point: state.gc_safe_point,
            registering: false,
            tasks: Vec::new(),
        }
    }

    pub(super) fn handed_index(&self) -> LogIndex {
        self.handed_index
    }

    pub(super) fn applied_index(&self) -> LogIndex {
        self.applied_index
    }

    pub(super) fn applied_term(&self) -> Term {
        self.applied_term
    }

    pub(super) fn state_hash(&self) -> u64 {
        self.state_hash
    }

    pub(super) fn gc_safe_point(&self) -> u64 {
        self.gc_safe_point
    }

    pub(super) fn is_registering(&self) -> bool {
        self.registering
    }

    pub(super) fn raise_safe_point(&mut self, safe_point: u64) {
        self.gc_safe_point = self.gc_safe_point.max(safe_point);
    }

    /// Entries are given to the applier, or kept for it while a snapshot is installed.
    pub(super) fn hand_over(&mut self, entries: &[Entry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        assert_eq!(first.index, self.handed_index.next(), "committed entries are contiguous");
        self.handed_index = last.index;
    }

    /// Takes over the positions that the applier reports.
    pub(super) fn on_applied(&mut self, result: &ApplyResult) {
        assert!(result.applied_index >= self.applied_index, "applied positions do not go back");
        assert!(result.applied_index <= self.handed_index, "applied what was never handed over");
        self.applied_index = result.applied_index;
        self.applied_term = result.applied_term;
        self.state_hash = result.state_hash;
        self.registering = false;
    }

    /// A snapshot up to `index` was accepted. Returns the last entry handed over before it.
    pub(super) fn skip_to(&mut self, index: LogIndex) -> LogIndex {
        assert!(index > self.handed_index, "a snapshot never takes back what was handed over");
        std::mem::replace(&mut self.handed_index, index)
    }

    /// The region's data was replaced by that of a snapshot; the region has to be registered with
    /// the applier again.
    pub(super) fn restart(&mut self, state: &ApplyState) {
        self.applied_index = state.applied_index;
        self.applied_term = state.applied_term;
        self.state_hash = state.state_hash;
        self.registering = true;
    }
}

impl Peer {
    /// Gives committed entries to the applier, with the replies that wait for them. While a
    /// snapshot is installed they are held back.
    pub(super) fn hand_over(&mut self, entries: Vec<Entry>, out: &mut ReadyBuilder) {
        let Some(last) = entries.last().map(|entry| entry.index) else { return };
        self.apply.hand_over(&entries);
        self.deferred_apply.on_handed_over();
        if let Some(entries) = self.snapshot.hold(entries) {
            let proposals = self.requests.proposals.take_up_to(last);
            let region = self.region.id();
            out.ready.apply.push(ApplyTask::Committed { region, entries, proposals });
        }
    }

    /// The applier has made progress. Returns the effects that concern the store.
    pub(crate) fn on_applied(&mut self, result: ApplyResult, context: &Context<'_>) -> Vec<Effect> {
        let was_changing_boundaries = self.is_changing_boundaries();
        self.apply.on_applied(&result);
        // The calls that wrote these entries have ended, and no longer account for their memory.
        self.trim_entry_cache(context.entry_cache_bytes);
        self.raise_safe_point(result.gc_safe_point);
        self.size.grow(result.growth);
        if self.is_leader() {
            self.load.on_applied(&result.growth);
        }
        let mut for_store = Vec::new();
        for effect in result.effects {
            match effect {
                Effect::CompactLog { index, term } => self.log_gc.on_compacted(index, term),
                Effect::InheritedSessions { clients } => self.touch_sessions(&clients),
                Effect::VerifyHash { .. } => for_store.push(effect),
                // A refused change leaves Raft's configuration as it is; the applied index tells
                // Raft that it is over.
                Effect::ConfChange { region: None, .. } => {}
                Effect::ConfChange { entry, region: Some(region) } => {
                    self.on_conf_change(&entry, region.clone(), context);
                    for_store.push(Effect::ConfChange { entry, region: Some(region) });
                }
                Effect::Split { regions, created } => {
                    self.on_split(&regions, context);
                    for_store.push(Effect::Split { regions, created });
                }
                // The store handles these itself.
                Effect::Created { .. } | Effect::Destroyed { .. } => {}
                Effect::Frozen { .. }
                | Effect::NewVersion { .. }
                | Effect::AwaitsSource { .. }
                | Effect::Merged { .. } => {
                    self.on_merge_effect(&effect, context);
                    for_store.push(effect);
                }
            }
        }
        if let Some(damage) = result.damage {
            self.on_damage_recorded(*damage, context);
        }
        self.raft.advance_apply_to(result.applied_index);
        self.observe_leadership(context);
        self.publish_delegate(context);
        // A change that the applier has refused leaves the delegate in place, with a limited lease.
        if was_changing_boundaries {
            self.publish_lease(context);
        }
        self.release_reads();
        for_store
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(from: u64, to: u64) -> Vec<Entry> {
        (from..=to)
            .map(|i| Entry { index: LogIndex(i), term: Term(6), ..Entry::default() })
            .collect()
    }

    #[test]
    fn entries_are_handed_over_without_gaps_even_behind_a_snapshot() {
        let state = ApplyState::initial(LogIndex(5), Term(5));
        let mut progress = ApplyProgress::registered(&state);
        progress.hand_over(&entries(6, 8));
        assert_eq!(progress.skip_to(LogIndex(20)), LogIndex(8));
        progress.hand_over(&entries(21, 22));
        assert_eq!(
            (progress.handed_index(), progress.applied_index()),
            (LogIndex(22), LogIndex(5))
        );
        let state = ApplyState::initial(LogIndex(20), Term(6));
        progress.restart(&state);
        assert!(progress.is_registering());
        assert_eq!(progress.applied_index(), LogIndex(20));
    }

    #[test]
    #[should_panic(expected = "contiguous")]
    fn a_gap_is_a_bug() {
        let state = ApplyState::initial(LogIndex(5), Term(5));
        ApplyProgress::registered(&state).hand_over(&entries(7, 8));
    }
}
