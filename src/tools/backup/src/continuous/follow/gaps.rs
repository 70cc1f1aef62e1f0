//! Decides what the breaks in history mean for a period that the backup process has read.
//!
//! - A *destroyed range* takes along the versions that were not read yet. The range is scanned
//!   again as of the end of the break, and the moments since the last read before it are a gap.
//! - A *restore* or an *import* is followed like any other writer, but its moments are a gap.
//! - Any other break ends the chain.
//!
//! The time between two moments of the raw data is a gap too, unless none of them have changed.

use bytes::Bytes;
use client::timestamp::physical_ms;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::{HistoryBreak, HistoryResponse};
use rangemap::{RangeMap, RangeSet};

use super::commits::Read;
use super::raw::RawMoment;
use crate::breaks;
use crate::format::{ClearedRange, Gap, GapCause, KeyRange, Period, RawState, Section};

/// The timestamp of something that has not happened yet. It is later than every moment.
const NOT_YET: u64 = u64::MAX;

/// When the backup process has read the data of a period.
pub(super) struct Readings<'a> {
    pub(super) period: Period,
    pub(super) prefix: &'a Bytes,
    pub(super) commits: &'a [Read],
    /// The state at the start of the period, and the moments since.
    pub(super) raw: RawState,
    pub(super) moments: &'a [RawMoment],
}

/// The break that keeps a chain from going on behind `position`. A loss is preferred.
pub(super) fn ending_break(
    history: &HistoryResponse,
    position: u64,
    prefix: &Bytes,
) -> Option<HistoryBreak> {
    let mut ending = breaks::after(history, position, prefix);
    ending.retain(breaks::ends_chains);
    let first_loss = ending.iter().find(|one| one.cause().is_loss());
    first_loss.or(ending.first()).cloned()
}

impl Readings<'_> {
    /// The ranges to scan again, each as of the end of the last break that has destroyed it. One
    /// whose break ends after the period is left to a later period.
    pub(super) fn rescans(&self, history: &HistoryResponse) -> Vec<ClearedRange> {
        let section = Section::Transactional;
        let mut destroyed = self.destroyed_ranges(history);
        destroyed.sort_by_key(end_of);
        // Where ranges overlap, the later break replaces the earlier one.
        let mut last_ends = RangeMap::new();
        for one in &destroyed {
            last_ends.insert(section.places(&self.keys_of(one)), end_of(one));
        }
        let mut rescans = Vec::new();
        for (places, end) in last_ends {
            if end <= self.period.up_to {
                let keys = Section::keys_at(places);
                rescans.push(ClearedRange { timestamp: end, section, keys });
            }
        }
        rescans
    }

    pub(super) fn gaps(&self, history: &HistoryResponse) -> Vec<Gap> {
        let mut gaps = self.gaps_of_destroyed_ranges(history);
        gaps.append(&mut self.gaps_of_restores(history));
        gaps.append(&mut self.gaps_of_raw_data());
        gaps.retain(|gap| gap.after < gap.up_to && !gap.keys.is_empty());
        Gap::join_adjacent(&mut gaps);
        gaps
    }

    fn destroyed_ranges(&self, history: &HistoryResponse) -> Vec<HistoryBreak> {
        let mut all = breaks::after(history, self.period.after, self.prefix);
        all.retain(|one| one.cause() == Cause::DestroyedRange && !self.keys_of(one).is_empty());
        all
    }

    fn gaps_of_destroyed_ranges(&self, history: &HistoryResponse) -> Vec<Gap> {
        let destroyed = self.destroyed_ranges(history);
        let mut gaps = Vec::new();
        for one in &destroyed {
            let last_whole_read = self.commits.iter().rfind(|read| read.finished < one.begin);
            let after = last_whole_read.map_or(0, |read| read.cursor);
            // Keys that were destroyed again are scanned only after the last time.
            let overlapping =
                destroyed.iter().filter(|other| other.overlaps(&one.start_key, &one.end_key));
            let scanned_at = overlapping.map(end_of).max().unwrap_or(NOT_YET);
            gaps.push(self.gap(GapCause::DestroyedRange, self.keys_of(one), after, scanned_at));
        }
        gaps
    }

    /// A restore is whole in the backup only from the next moment of the raw data on.
    fn gaps_of_restores(&self, history: &HistoryResponse) -> Vec<Gap> {
        let position = self.raw.read_after.max(self.period.chain);
        let mut gaps = Vec::new();
        for one in breaks::after(history, position, self.prefix) {
            if !one.cause().rewrites_past() {
                let next = self.moments.iter().find(|moment| moment.at >= end_of(&one));
                let whole_at = next.map_or(NOT_YET, |moment| moment.at);
                let keys = self.keys_of(&one);
                gaps.push(self.gap(GapCause::UnfinishedRestore, keys, one.begin, whole_at));
            }
        }
        gaps
    }

    /// Nothing is known of the time after the last moment.
    fn gaps_of_raw_data(&self) -> Vec<Gap> {
        let unknown = RawMoment { at: NOT_YET, has_changed: true };
        let mut previous = self.raw.read_after;
        let mut gaps = Vec::new();
        for RawMoment { at, has_changed } in self.moments.iter().copied().chain([unknown]) {
            if has_changed {
                gaps.push(self.gap(GapCause::RawDataNotRead, KeyRange::default(), previous, at));
            }
            previous = at;
        }
        gaps
    }

    /// The moments of the period that lie strictly between two others. There may be none.
    fn gap(&self, cause: GapCause, keys: KeyRange, after: u64, before: u64) -> Gap {
        let after = after.max(self.period.after);
        Gap { cause, keys, after, up_to: self.period.up_to.min(before - 1) }
    }

    fn keys_of(&self, one: &HistoryBreak) -> KeyRange {
        keys_of(one, self.prefix)
    }
}

fn keys_of(one: &HistoryBreak, prefix: &Bytes) -> KeyRange {
    let keys = KeyRange { start: one.start_key.clone(), end: one.end_key.clone() };
    keys.intersection(&KeyRange::prefix(prefix))
}

/// A copy may lack the keys of a range that was destroyed while it was read. That spoils all
/// moments from its period until the break, where the gap of the chain's own files goes on.
pub(super) fn destroyed_during_copy(
    history: &HistoryResponse,
    period: Period,
    prefix: &Bytes,
) -> Vec<Gap> {
    let after = period.after.min(period.up_to - 1);
    let mut gaps = Vec::new();
    for one in breaks::after(history, period.up_to, prefix) {
        let keys = keys_of(&one, prefix);
        if one.cause() == Cause::DestroyedRange && !keys.is_empty() {
            gaps.push(Gap {
                cause: GapCause::DestroyedRange,
                keys,
                after,
                up_to: period.up_to.max(one.begin),
            });
        }
    }
    gaps
}

/// The last moment of a period that is in none of its gaps.
pub(super) fn last_restorable(period: Period, gaps: &[Gap]) -> Option<u64> {
    let mut moment = period.up_to;
    while let Some(gap) = gaps.iter().find(|gap| gap.contains(moment)) {
        moment = gap.after;
    }
    period.contains(moment).then_some(moment)
}

/// The time of a period that is in none of its gaps, except for the steps between its moments.
pub(super) fn restorable_ms(period: Period, gaps: &[Gap]) -> u64 {
    let is_step = |gap: &&Gap| gap.may_be_step() && gap.up_to < period.up_to;
    let in_gaps: RangeSet<u64> =
        gaps.iter().filter(|gap| !is_step(gap)).map(|gap| gap.after..gap.up_to).collect();
    let moments = period.after..period.up_to;
    physical_ms(in_gaps.gaps(&moments).map(|between| between.end - between.start).sum())
}

fn end_of(one: &HistoryBreak) -> u64 {
    if one.is_open() { NOT_YET } else { one.end }
}

#[cfg(test)]
mod tests {
    use proto::flotillapb::HistoryBreaks;
    use proto::limits::LOGICAL_BITS;

    use super::*;

    const SECOND: u64 = 1000 << LOGICAL_BITS;
    static ALL_KEYS: Bytes = Bytes::new();

    /// The period from second 100 to 140, of a cluster whose raw data do not change.
    const READINGS: Readings<'_> = Readings {
        period: Period { chain: SECOND, after: 100 * SECOND, up_to: 140 * SECOND },
        prefix: &ALL_KEYS,
        commits: &[
            Read { cursor: 104 * SECOND, finished: 105 * SECOND },
            Read { cursor: 109 * SECOND, finished: 111 * SECOND },
        ],
        raw: RawState { read_after: 99 * SECOND, has_data: false },
        moments: &[
            RawMoment { at: 103 * SECOND, has_changed: false },
            RawMoment { at: 108 * SECOND, has_changed: false },
            RawMoment { at: 130 * SECOND, has_changed: false },
            RawMoment { at: 140 * SECOND, has_changed: false },
        ],
    };

    fn history(cause: Cause, breaks: &[(&'static str, &'static str, u64, u64)]) -> HistoryResponse {
        let breaks = breaks.iter().map(|&(start_key, end_key, begin, end)| HistoryBreak {
            cause: cause.into(),
            start_key: start_key.into(),
            end_key: end_key.into(),
            begin: begin * SECOND,
            end: end * SECOND,
            ..HistoryBreak::default()
        });
        let breaks = Some(HistoryBreaks { revision: 1, breaks: breaks.collect() });
        HistoryResponse { breaks, ..HistoryResponse::default() }
    }

    /// The seconds before and after each gap.
    fn seconds(gaps: &[Gap]) -> Vec<(u64, u64)> {
        gaps.iter().map(|gap| (gap.after / SECOND, (gap.up_to + 1) / SECOND)).collect()
    }

    #[test]
    fn a_destroyed_range_is_unknown_from_the_last_read_before_it_until_it_is_scanned() {
        let once = history(Cause::DestroyedRange, &[("a", "m", 110, 112)]);
        assert_eq!(seconds(&READINGS.gaps(&once)), [(104, 112)]);
        assert_eq!(ending_break(&once, 100 * SECOND, &ALL_KEYS), None);

        let again = history(Cause::DestroyedRange, &[("a", "m", 110, 112), ("f", "", 150, 0)]);
        let keys = KeyRange { start: "a".into(), end: "f".into() };
        let rescan =
            ClearedRange { timestamp: 112 * SECOND, section: Section::Transactional, keys };
        assert_eq!(READINGS.rescans(&again), [rescan]);
        assert_eq!(last_restorable(READINGS.period, &READINGS.gaps(&again)), Some(104 * SECOND));
    }

    #[test]
    fn a_restore_is_a_gap_until_the_raw_data_behind_it_are_read() {
        let finished = history(Cause::Restore, &[("", "", 106, 110)]);
        assert_eq!(seconds(&READINGS.gaps(&finished)), [(106, 130)]);
        let abandoned = history(Cause::Restore, &[("", "", 50, 0)]);
        assert_eq!(last_restorable(READINGS.period, &READINGS.gaps(&abandoned)), None);
    }

    #[test]
    fn the_time_between_two_moments_is_a_gap_only_if_raw_data_have_changed() {
        let no_breaks = HistoryResponse::default();
        assert_eq!(READINGS.gaps(&no_breaks), []);
        let mut moments = READINGS.moments.to_vec();
        moments[1].has_changed = true;
        moments[2].has_changed = true;
        let gaps = Readings { moments: &moments, ..READINGS }.gaps(&no_breaks);
        assert_eq!(seconds(&gaps), [(103, 108), (108, 130)]);
        assert_eq!(restorable_ms(READINGS.period, &gaps), 18_000, "only the short one is a step");
    }

    #[test]
    fn the_time_after_the_last_moment_is_a_gap() {
        let readings = Readings { moments: &READINGS.moments[..3], ..READINGS };
        let gaps = readings.gaps(&HistoryResponse::default());
        assert_eq!(last_restorable(READINGS.period, &gaps), Some(130 * SECOND));
    }
}
