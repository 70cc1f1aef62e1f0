//! Keeps the index within its weight.
//!
//! History, counted segments and loaded ones may each use what the others leave. When the index is
//! full, it frees an eighth in this order:
//!
//! 1. It drops the oldest history, while that takes more than a quarter.
//! 2. It drops the counted segments that were least recently used, while they take more than that.
//! 3. It keeps only the counts of the loaded segments that were least recently used.

use super::Index;
use super::segment::Segment;

impl Index {
    /// The weight to which a full index shrinks.
    pub(super) fn relaxed_weight(&self) -> u64 {
        self.weight_max / 8 * 7
    }

    pub(super) fn keep_budget(&mut self) {
        if self.weight <= self.weight_max {
            return;
        }
        let quarter = self.weight_max / 4;
        while self.weight > self.relaxed_weight()
            && self.floor < self.revision
            && self.segments.iter().map(Segment::history_weight).sum::<u64>() > quarter
        {
            self.prune(self.floor + (self.revision - self.floor + 3) / 4);
        }
        while self.weight > self.relaxed_weight() {
            self.evict(quarter);
            self.merge_small_segments();
        }
    }

    /// Drops the history before a revision.
    pub(super) fn prune(&mut self, floor: i64) {
        self.floor = floor;
        self.segments.iter_mut().for_each(|segment| segment.prune(floor));
        self.merge_small_segments();
    }

    /// Takes the steps 2 and 3 with each segment at most once.
    fn evict(&mut self, counted_weight_max: u64) {
        let counted = self.segments.iter().filter(|segment| !segment.is_loaded());
        let mut counted_weight: u64 = counted.map(Segment::weight).sum();
        let mut places = Vec::from_iter(0..self.segments.len());
        places.sort_by_key(|place| self.segments[*place].used_at());
        let mut is_dropped = vec![false; places.len()];
        for place in places {
            if self.weight <= self.relaxed_weight() {
                break;
            }
            let segment = &mut self.segments[place];
            if segment.is_loaded() {
                self.weight -= segment.weight();
                segment.unload();
                self.weight += segment.weight();
                counted_weight += segment.weight();
            } else if counted_weight > counted_weight_max {
                self.weight -= segment.weight();
                counted_weight -= segment.weight();
                is_dropped[place] = true;
            }
        }
        let mut is_dropped = is_dropped.into_iter();
        self.segments.retain(|_| is_dropped.next() == Some(false));
    }

    /// Joins neighbours that have shrunk, unless one of them would lose history.
    fn merge_small_segments(&mut self) {
        self.segments.dedup_by(|next, segment| {
            let keeps_history = match segment.is_loaded() {
                true => segment.since.max(next.since) <= self.floor,
                false => segment.history_weight() + next.history_weight() == 0,
            };
            let joins = segment.end == next.start
                && segment.is_loaded() == next.is_loaded()
                && segment.size() + next.size() <= self.segment_rows
                && keeps_history;
            if joins {
                segment.absorb(next);
            }
            joins
        });
        self.segments.shrink_to(2 * self.segments.len());
        self.weight = self.segments.iter().map(Segment::weight).sum();
    }
}
