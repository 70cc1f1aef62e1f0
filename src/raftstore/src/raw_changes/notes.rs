//! The notes of all regions of a store, within one limit of memory.
//!
//! A *generation* ends whenever a sixteenth of the limit was added. Then all runs are closed, and
//! those of the oldest generations are dropped until there is room for the next one. Small notes
//! are spared: while a reader pauses, one busy region must not cause a rescan of all quiet ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use engine::Op;
use parking_lot::Mutex;
use proto::ids::RegionId;
use proto::metapb;
use raft::LogIndex;

use super::changes::{Changes, Interval};
use super::followed::{Followed, user_range};
use super::region_note::RegionNote;
use super::snapshots::KeptSnapshots;
use crate::records::INITIAL_INDEX;

const GENERATIONS: usize = 16;

/// The state of a region after the entry at `index`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor {
    pub(crate) region: RegionId,
    pub(crate) index: LogIndex,
}

impl Cursor {
    /// Readers rely on this layout to find the earlier one of two cursors of a region.
    pub(super) fn encode(self) -> Bytes {
        [self.region.get().to_be_bytes(), self.index.0.to_be_bytes()].concat().into()
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Cursor> {
        let region = RegionId::from(bytes.try_get_u64().ok()?);
        let index = LogIndex(bytes.try_get_u64().ok()?);
        bytes.is_empty().then_some(Cursor { region, index })
    }
}

/// The notes of a store. The applier and the readers share them through clones.
#[derive(Clone, Debug)]
pub struct ChangeNotes {
    /// Whether any key is followed. If not, the applier takes no lock. A stale `false` only leaves
    /// a gap in a note.
    is_on: Arc<AtomicBool>,
    state: Arc<Mutex<State>>,
    snapshots: KeptSnapshots,
}

#[derive(Debug, Default)]
struct State {
    bytes_max: usize,
    followed: Followed,
    notes: BTreeMap<RegionId, RegionNote>,
    /// For a region that a split has created, the state of its parent just before that.
    parents: BTreeMap<RegionId, Cursor>,
    generation: u64,
    generation_bytes: usize,
}

impl ChangeNotes {
    /// Creates notes that follow no keys yet. Their changes take at most `bytes_max`.
    pub fn new(bytes_max: usize) -> ChangeNotes {
        let state = State { bytes_max, ..State::default() };
        ChangeNotes {
            is_on: Arc::default(),
            state: Arc::new(Mutex::new(state)),
            snapshots: KeptSnapshots::default(),
        }
    }

    /// The snapshots of the readers. Like their queries, these expire in [`ChangeNotes::follow`].
    pub fn snapshots(&self) -> &KeptSnapshots {
        &self.snapshots
    }

    /// Sets the prefixes that the scheduler names, and ends the following of ranges that were not
    /// queried lately. Call it every few seconds; `now` is the time of a monotonic clock.
    pub fn follow(&self, prefixes: &[Bytes], now: Duration) {
        let mut state = self.state.lock();
        if state.followed.set_prefixes(prefixes, now) {
            self.snapshots.drop_unused();
        }
        self.is_on.store(!state.followed.is_empty(), Ordering::Relaxed);
        if state.followed.is_empty() {
            state.notes.clear();
            state.parents.clear();
        }
    }

    /// Follows the user keys of `[start, end)` as after a query; an empty `end` is unbounded.
    pub fn follow_range(&self, start: &[u8], end: &[u8]) {
        let range = user_range(start, end);
        if !range.is_empty() {
            self.follow_query(&range);
        }
    }

    pub(super) fn follow_query(&self, range: &Range<Bytes>) {
        let mut state = self.state.lock();
        state.followed.add_query(range);
        self.is_on.store(!state.followed.is_empty(), Ordering::Relaxed);
    }

    /// Notes the operations of an entry, before they are written. Entries without any count too.
    /// `last_change` is the last earlier entry that has changed raw data.
    pub(crate) fn on_entry(
        &self,
        region: &metapb::Region,
        index: LogIndex,
        last_change: LogIndex,
        ops: &[Op],
    ) {
        if !self.is_on.load(Ordering::Relaxed) {
            return;
        }
        let state = &mut *self.state.lock();
        let note = state.notes.entry(region.id.into()).or_default();
        note.advance(region, index, last_change, &state.followed);
        for op in ops {
            state.generation_bytes += note.add(op, state.generation);
        }
        if state.generation_bytes > state.bytes_max / GENERATIONS {
            state.end_generation();
        }
    }

    /// Records that `region` begins with the data that `parent` had in its range.
    pub(crate) fn on_split(&self, parent: Cursor, region: RegionId) {
        if self.is_on.load(Ordering::Relaxed) {
            self.state.lock().parents.insert(region, parent);
        }
    }

    /// Drops the note of a region that has ended here, or has taken part in a merge.
    pub(crate) fn forget(&self, region: RegionId) {
        let mut state = self.state.lock();
        state.notes.remove(&region);
        state.parents.remove(&region);
    }

    /// The changes of these user keys between two cursors, or `None` if some may be unknown.
    /// `since` may be of a region from which that of `present` was split, in any number of steps.
    pub(super) fn between(
        &self,
        since: Cursor,
        present: Cursor,
        range: &Range<Bytes>,
    ) -> Option<Changes> {
        let state = self.state.lock();
        let mut changes = Changes::default();
        let parent = |child: &Cursor| state.parents.get(&child.region).copied();
        // The limit ends a cycle, which a region id that was used twice could cause.
        let lineage = std::iter::successors(Some(present), parent).take(state.parents.len() + 1);
        for Cursor { region, index: up_to } in lineage {
            let after = if region == since.region { since.index } else { INITIAL_INDEX };
            if after > up_to {
                return None;
            }
            if after < up_to {
                let interval = Interval { after, up_to };
                let note = state.notes.get(&region);
                let note = note.filter(|note| note.is_complete(range, interval))?;
                note.collect(interval, &mut changes);
            }
            if region == since.region {
                return Some(changes);
            }
        }
        None
    }

    #[cfg(test)]
    pub(super) fn size_bytes(&self) -> usize {
        self.state.lock().size_bytes()
    }
}

impl State {
    fn size_bytes(&self) -> usize {
        self.notes.values().map(RegionNote::size_bytes).sum()
    }

    fn end_generation(&mut self) {
        self.notes.values_mut().for_each(|note| note.close_run(self.generation));
        self.generation += 1;
        self.generation_bytes = 0;
        // The open runs of the next generation may hold twice their size.
        self.evict_down_to(self.bytes_max - 2 * (self.bytes_max / GENERATIONS));
    }

    fn evict_down_to(&mut self, target_bytes: usize) {
        // The spared notes take at most a quarter of the memory together.
        let spared_bytes = self.bytes_max / 4 / self.notes.len();
        let candidate = |region: RegionId, note: &RegionNote| {
            let generation = note.oldest_generation()?;
            (note.size_bytes() > spared_bytes).then_some((generation, region))
        };
        let mut candidates: BTreeSet<_> =
            self.notes.iter().filter_map(|(region, note)| candidate(*region, note)).collect();
        let mut bytes = self.size_bytes();
        while bytes > target_bytes
            && let Some((_, region)) = candidates.pop_first()
        {
            let note = self.notes.get_mut(&region).expect("a candidate has a note");
            bytes -= note.evict();
            candidates.extend(candidate(region, note));
        }
    }
}
