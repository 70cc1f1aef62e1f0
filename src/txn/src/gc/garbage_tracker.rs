//! Remembers which of the regions that this store leads have no garbage, so that GC skips them.
//!
//! A complete scan of a region tells when its next record becomes garbage. Until then there is
//! none, as long as the region does not change. So a region without writes is scanned once after
//! its last change and never again. The state is dropped when the leadership is lost; the next
//! leader scans once.

use std::collections::BTreeMap;

use engine::KeyRange;
use proto::ids::RegionId;

use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GarbageTracker {
    scanned: BTreeMap<RegionId, ScannedRegion>,
    is_idle: bool,
}

/// A region that this store leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedRegion {
    pub id: RegionId,
    pub range: KeyRange,
    /// Hash of the region's state; it changes with every write.
    pub state_hash: u64,
}

/// Result of the last complete scan of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ScannedRegion {
    /// The region when the scan began.
    led: LedRegion,
    /// There is no garbage at or below this safe point.
    clean: TimeStamp,
    /// The safe point at which the next record becomes garbage, if the region does not change.
    next: Option<TimeStamp>,
}

impl GarbageTracker {
    /// Updates the set of led regions. Returns those that must be scanned before they are free of
    /// garbage at `safe_point`.
    pub fn due(
        &mut self,
        led: impl IntoIterator<Item = LedRegion>,
        safe_point: TimeStamp,
    ) -> Vec<LedRegion> {
        let mut due = Vec::new();
        let mut known = std::mem::take(&mut self.scanned);
        self.is_idle = true;
        for region in led {
            // The scan does not cover keys that a merge has added.
            let known = known.remove(&region.id).filter(|known| covers(&known.led.range, &region));
            let Some(mut scanned) = known else {
                due.push(region);
                self.is_idle = false;
                continue;
            };
            let unchanged = scanned.led.state_hash == region.state_hash;
            self.is_idle &= unchanged && scanned.next.is_none();
            if unchanged && scanned.next.is_none_or(|next| next > safe_point) {
                scanned.clean = scanned.clean.max(safe_point);
            }
            let id = region.id;
            if scanned.clean < safe_point {
                due.push(region);
            }
            self.scanned.insert(id, scanned);
        }
        due
    }

    /// A region was scanned completely and all garbage up to `clean` removed. `led` is the region
    /// when the scan began.
    pub fn walked(&mut self, led: LedRegion, clean: TimeStamp, next: Option<TimeStamp>) {
        self.scanned.insert(led.id, ScannedRegion { led, clean, next });
    }

    /// Whether no later safe point would create garbage, as of the last call of
    /// [`GarbageTracker::due`].
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// The safe point up to which the region has no garbage; zero if unknown.
    pub fn clean(&self, region: RegionId) -> TimeStamp {
        self.scanned.get(&region).map_or(TimeStamp::ZERO, |scanned| scanned.clean)
    }
}

/// Whether the region lies within `range`.
fn covers(range: &KeyRange, region: &LedRegion) -> bool {
    let ends_within = match (&range.upper, &region.range.upper) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some(end), Some(other)) => other <= end,
    };
    range.lower <= region.range.lower && ends_within
}

#[cfg(test)]
mod tests {
    use super::*;

    fn led(id: u64, state_hash: u64) -> LedRegion {
        LedRegion { id: id.into(), range: KeyRange::starting_at("k"), state_hash }
    }

    fn due(tracker: &mut GarbageTracker, hashes: [u64; 2], safe_point: u64) -> Vec<u64> {
        let due = tracker.due([led(1, hashes[0]), led(2, hashes[1])], safe_point.into());
        due.into_iter().map(|led| led.id.get()).collect()
    }

    #[test]
    fn a_region_is_scanned_again_only_if_it_can_have_garbage() {
        let mut tracker = GarbageTracker::default();
        assert_eq!(due(&mut tracker, [7, 7], 10), [1, 2], "nothing is known yet");
        tracker.walked(led(1, 7), 10.into(), None);
        tracker.walked(led(2, 7), 10.into(), Some(15.into()));
        assert_eq!(due(&mut tracker, [7, 7], 14), [0; 0]);
        assert!(!tracker.is_idle(), "the other one's next record has its time");
        assert_eq!([1, 2].map(|id| tracker.clean(RegionId::new(id)).get()), [14, 14]);
        assert_eq!(due(&mut tracker, [7, 7], 15), [2], "its next record's time");
        assert_eq!(due(&mut tracker, [8, 7], 14), [0; 0], "writes are above the safe point");
        assert_eq!(due(&mut tracker, [8, 7], 20), [1, 2], "and below the next one");
        tracker.walked(led(1, 8), 20.into(), None);
        tracker.walked(led(2, 7), 20.into(), None);
        assert_eq!(due(&mut tracker, [8, 7], 99), [0; 0]);
        assert!(tracker.is_idle());
        due(&mut tracker, [9, 7], 99);
        assert!(!tracker.is_idle(), "something was written");
    }

    #[test]
    fn regions_that_are_not_led_or_have_grown_are_forgotten() {
        let mut tracker = GarbageTracker::default();
        let one = led(1, 7);
        tracker.walked(one.clone(), 10.into(), None);
        let smaller = LedRegion { range: KeyRange::starting_at("m"), ..one.clone() };
        assert_eq!(tracker.due([smaller], 10.into()), []);
        let larger = LedRegion { range: KeyRange::all(), ..one.clone() };
        assert_eq!(tracker.due([larger.clone()], 10.into()), [larger]);
        tracker.walked(one.clone(), 10.into(), None);
        assert_eq!(tracker.due([], 10.into()), []);
        assert_eq!(tracker.clean(one.id), TimeStamp::ZERO);
        assert_eq!(tracker.due([one.clone()], 10.into()), [one]);
    }
}
