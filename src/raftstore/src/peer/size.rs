//! The estimated size of a region, and the split that follows when it is too large.
//!
//! Every peer adds up what is applied. When enough has changed since the last measurement, the
//! leader has the region measured again, a large one by samples (a *size check*,
//! [`crate::scan`]). A check that finds the region too large yields split keys; the request for the
//! ids of the new regions is repeated until the region has changed, because a request or its
//! response may be lost.
//!
//! Growth is overestimated: an overwritten key counts as a new one. So checks come too early rather
//! than too late. Region heartbeats say which part of the size is such growth.
//!
//! The parts of such a split take their sizes from that check, so their data are not read again.
//!
//! A region that is written fast would be read again in every period, with results that are
//! outdated at once. Its check waits until it may be too large, or the writes slow down.
//!
//! The size of a deleted row is unknown. The estimate takes the average, and a check is due when
//! the deletions would be an eighth of the region if all had hit its largest rows. Each check that
//! confirms the estimate doubles the deletions that the next one needs, down to average rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proto::ids::RegionId;
use proto::metapb;

use super::{Context, Peer};
use crate::apply::Growth;
use crate::config::Config;
use crate::msg::{Amount, SplitCheck, SplitChecked, SplitRequest};
use crate::scan::is_valid_split_key;

/// A size check is due when this fraction (1/n) of the largest region has changed.
const CHECK_SHARE: u64 = 8;

/// A region is written fast if this fraction (1/n) of the largest region is written in one period.
const FAST_WRITE_SHARE: u64 = 64;

/// Deletions of less than this fraction (1/n) of the largest region cause no size check.
const DELETED_SHARE_MIN: u64 = 64;

/// Limit of [`RegionSize::confirmations`]: a thousand deletions of the largest rows always count.
const CONFIRMATIONS_MAX: u8 = 10;

/// Periods of `split_check_ticks` after which an unanswered size check is requested again.
const CHECK_RETRY_PERIODS: u64 = 60;

/// Periods of `split_check_ticks` after which the ids for a split are requested again.
const SPLIT_RETRY_PERIODS: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct RegionSize {
    /// The size that the last size check has found.
    measured: Option<Amount>,
    /// The size of the largest row that the last check has found.
    row_bytes_max: u32,
    /// The split keys that the last check has found. They are boxed, because they are rare.
    marks: Option<Box<Marks>>,
    /// Consecutive checks after deletions that have found the region about as large as estimated.
    confirmations: u8,
    /// Whether the last check was made in the current leadership and range.
    is_current: bool,
    /// The changes since the last size check.
    growth: Growth,
    /// The bytes and keys written in the current period of `split_check_ticks`.
    recent: (u32, u32),
    /// The size check under way: when it was requested, and the growth up to then.
    checking: Option<Box<(u64, Growth)>>,
    /// The split for which ids are requested. It is boxed, because it is rare.
    split: Option<Box<WantedSplit>>,
    /// The request that the next `StoreReady` takes.
    due: Option<Due>,
}

/// Keys, each with the region's data before it.
#[derive(Debug)]
struct Marks(Vec<(Bytes, Amount)>);

#[derive(Debug)]
struct WantedSplit {
    keys: Vec<Bytes>,
    asked_tick: u64,
}

#[derive(Clone, Copy, Debug)]
enum Due {
    Check { part_bytes: u64, part_keys: u64 },
    SplitIds,
}

/// What the store is asked to do about the region's size.
#[derive(Debug, PartialEq)]
pub(super) enum SizeRequest {
    Check(SplitCheck),
    SplitIds(SplitRequest),
}

fn is_too_large(amount: Amount, config: &Config) -> bool {
    amount.bytes > config.region_max_bytes || amount.keys > config.region_max_keys
}

impl RegionSize {
    pub(super) fn approximate(&self) -> Amount {
        let Amount { bytes, keys } = self.measured.unwrap_or_default();
        let Growth { written_bytes, written_keys, deleted_keys, .. } = self.growth;
        let bytes = bytes + written_bytes;
        let keys = keys + written_keys;
        let deleted_bytes = deleted_keys.saturating_mul(bytes / keys.max(1));
        Amount {
            bytes: bytes.saturating_sub(deleted_bytes),
            keys: keys.saturating_sub(deleted_keys),
        }
    }

    pub(super) fn is_measured(&self) -> bool {
        self.measured.is_some()
    }

    /// The part of the approximate size that no size check has confirmed.
    pub(crate) fn unmeasured_bytes(&self) -> u64 {
        self.approximate().bytes.saturating_sub(self.measured.unwrap_or_default().bytes)
    }

    /// Samples can miss rows that compress far better than their neighbours. So they must show the
    /// data of the last check and half of the growth, or the region might grow without a split.
    fn plausible_bytes_min(&self) -> u64 {
        self.approximate().bytes - self.unmeasured_bytes() / 2
    }

    /// Whether the estimate may be off by any amount: followers make no size checks, and a split
    /// or merge invalidates the last one.
    pub(super) fn is_unknown(&self, config: &Config) -> bool {
        !self.is_current && self.is_outdated(config)
    }

    pub(super) fn grow(&mut self, growth: Growth) {
        self.growth += growth;
        let add = |sum: u32, more: u64| u32::try_from(u64::from(sum) + more).unwrap_or(u32::MAX);
        let (bytes, keys) = self.recent;
        self.recent = (add(bytes, growth.written_bytes), add(keys, growth.written_keys));
    }

    /// The data was replaced by a snapshot, or the range has grown by a merge.
    pub(super) fn reset(&mut self) {
        *self = RegionSize::default();
    }

    /// The sizes of the `parts` into which the region was split. Each may have got all the growth
    /// since the last check. One that the check has not measured, or has found too large, counts as
    /// an equal share and is checked.
    fn divide(&self, parts: &[metapb::Region], leads: bool, config: &Config) -> Vec<RegionSize> {
        let whole = self.approximate();
        let count = parts.len().max(1) as u64;
        let unmeasured = || RegionSize {
            measured: Some(Amount { bytes: whole.bytes / count, keys: whole.keys / count }),
            // A deleted range makes the size outdated.
            growth: Growth { deleted_ranges: 1, ..Growth::default() },
            ..RegionSize::default()
        };
        let before = |at: usize| match parts.get(at) {
            _ if at == 0 => Some(Amount::default()),
            Some(part) => {
                let mark = self.marks.as_ref()?.0.iter().find(|(key, _)| *key == part.start_key);
                mark.map(|(_, before)| *before)
            }
            None => self.measured,
        };
        let measured = |at: usize| {
            let start = before(at)?;
            let end = before(at + 1)?;
            let amount = Amount { bytes: end.bytes - start.bytes, keys: end.keys - start.keys };
            (!is_too_large(amount, config)).then(|| RegionSize {
                measured: Some(amount),
                row_bytes_max: self.row_bytes_max,
                is_current: leads,
                growth: self.growth,
                ..RegionSize::default()
            })
        };
        (0..parts.len()).map(|at| measured(at).unwrap_or_else(unmeasured)).collect()
    }

    /// Whether a check or a split is due or under way.
    pub(super) fn is_busy(&self, config: &Config) -> bool {
        self.due.is_some()
            || self.checking.is_some()
            || self.split.is_some()
            || self.is_outdated(config)
    }

    fn is_outdated(&self, config: &Config) -> bool {
        let Growth { written_bytes, written_keys, deleted_keys, deleted_ranges, .. } = self.growth;
        self.measured.is_none()
            || deleted_ranges > 0
            || written_bytes >= config.region_max_bytes / CHECK_SHARE
            || written_keys + deleted_keys >= config.region_max_keys / CHECK_SHARE
            || self.may_have_shrunk(config)
    }

    fn may_have_shrunk(&self, config: &Config) -> bool {
        let measured = self.measured.unwrap_or_default();
        let bytes = measured.bytes + self.growth.written_bytes;
        let average = bytes / (measured.keys + self.growth.written_keys).max(1);
        let row_bytes = average.max(u64::from(self.row_bytes_max) >> self.confirmations);
        let deleted_bytes = self.deleted_rows().saturating_mul(row_bytes).min(bytes);
        deleted_bytes > (bytes / CHECK_SHARE).max(config.region_max_bytes / DELETED_SHARE_MIN)
    }

    /// Whether a check can wait, after `recent` was written in one period.
    fn is_filling(&self, recent: Amount, config: &Config) -> bool {
        let Some(measured) = self.measured.filter(|_| self.is_current) else { return false };
        let Growth { written_bytes, written_keys, deleted_locks, deleted_ranges, .. } = self.growth;
        let is_fast = recent.bytes > config.region_max_bytes / FAST_WRITE_SHARE
            || recent.keys > config.region_max_keys / FAST_WRITE_SHARE;
        is_fast
            && deleted_ranges == 0
            && measured.bytes + written_bytes < config.region_max_bytes
            && measured.keys + written_keys < config.region_max_keys + deleted_locks
    }

    /// The deleted keys without locks, which do not count: every transaction deletes those that it
    /// has written.
    fn deleted_rows(&self) -> u64 {
        self.growth.deleted_keys - self.growth.deleted_locks
    }

    /// Requests a size check, or the ids for a split again, if that is due. The leader calls it
    /// every `split_check_ticks`.
    pub(crate) fn tick(&mut self, config: &Config, tick: u64) {
        let since = |then: u64| (tick - then) / u64::from(config.split_check_ticks);
        let (bytes, keys) = std::mem::take(&mut self.recent);
        let recent = Amount { bytes: bytes.into(), keys: keys.into() };
        if let Some(split) = &self.split {
            if since(split.asked_tick) < SPLIT_RETRY_PERIODS {
                return;
            }
            if !self.is_outdated(config) {
                return self.ask_for_split_ids(tick);
            }
            // The data have changed while the split could not be made.
            self.split = None;
        }
        let checking =
            self.checking.as_ref().is_some_and(|last| since(last.0) < CHECK_RETRY_PERIODS);
        if self.is_outdated(config) && !checking && !self.is_filling(recent, config) {
            self.start_check(config.part_bytes(), config.part_keys(), tick);
        }
    }

    /// Requests a size check that looks for split keys between parts of this size; 0 halves the
    /// region, whatever its size.
    fn start_check(&mut self, part_bytes: u64, part_keys: u64, tick: u64) {
        self.due = Some(Due::Check { part_bytes, part_keys });
        self.checking = Some(Box::new((tick, self.growth)));
    }

    fn on_checked(&mut self, measured: Amount, row_bytes_max: u64) {
        let estimated = self.approximate().bytes;
        if measured.bytes < estimated - estimated / (2 * CHECK_SHARE) {
            self.confirmations = 0;
        } else if self.deleted_rows() > 0 {
            self.confirmations = (self.confirmations + 1).min(CONFIRMATIONS_MAX);
        }
        self.measured = Some(measured);
        self.marks = None;
        self.row_bytes_max = u32::try_from(row_bytes_max).unwrap_or(u32::MAX);
        self.is_current = true;
        let (_, before) = *self.checking.take().unwrap_or_default();
        self.growth -= before;
    }

    /// Keeps the split keys of the check that has just ended, each with the data before it.
    pub(crate) fn mark(&mut self, marks: Vec<(Bytes, Amount)>) {
        self.marks = Some(Box::new(Marks(marks)));
    }

    /// The region is to be split at `keys`: asks for the ids of the new regions until it is.
    pub(super) fn request_split(&mut self, keys: Vec<Bytes>, tick: u64) {
        self.split = Some(Box::new(WantedSplit { keys, asked_tick: tick }));
        self.ask_for_split_ids(tick);
    }

    fn ask_for_split_ids(&mut self, tick: u64) {
        if let Some(split) = &mut self.split {
            split.asked_tick = tick;
            self.due = Some(Due::SplitIds);
        }
    }

    /// Leadership is lost, or the range has changed.
    pub(super) fn cancel_requests(&mut self) {
        self.is_current = false;
        self.split = None;
        self.due = None;
        self.checking = None;
    }

    pub(super) fn has_request(&self) -> bool {
        self.due.is_some()
    }

    pub(super) fn take_request(&mut self, region: &Arc<metapb::Region>) -> Option<SizeRequest> {
        let due = self.due.take()?;
        let region = region.clone();
        match due {
            Due::Check { part_bytes, part_keys } => {
                let plausible_bytes_min = self.plausible_bytes_min();
                let check = SplitCheck { region, part_bytes, part_keys, plausible_bytes_min };
                Some(SizeRequest::Check(check))
            }
            Due::SplitIds => {
                let keys = self.split.as_ref()?.keys.clone();
                Some(SizeRequest::SplitIds(SplitRequest { region, keys }))
            }
        }
    }
}

impl Peer {
    /// Requests a size check that yields the key which halves the region, whatever its size.
    pub(crate) fn start_split_at_middle(&mut self, context: &Context<'_>) {
        self.size.start_check(0, 0, context.tick);
    }

    /// Takes the result of a size check, and requests a split if one is due.
    pub(crate) fn on_split_checked(&mut self, checked: SplitChecked, context: &Context<'_>) {
        let SplitChecked { check, bytes, keys, row_bytes_max, split_keys, amounts_before } =
            checked;
        let version = |region: &metapb::Region| region.region_epoch.unwrap_or_default().version;
        if !self.is_leader() || version(&check.region) != version(self.region()) {
            self.size.checking = None;
            return;
        }
        self.size.on_checked(Amount { bytes, keys }, row_bytes_max);
        let halve = check.part_bytes == 0 && check.part_keys == 0;
        if halve || is_too_large(Amount { bytes, keys }, context.config) {
            self.size.mark(split_keys.iter().cloned().zip(amounts_before).collect());
            self.request_split(split_keys, context);
        }
    }

    /// The region was split into `parts`. Keeps the size of its own, and returns the others.
    pub(crate) fn divide_size(
        &mut self,
        parts: &[metapb::Region],
        context: &Context<'_>,
    ) -> BTreeMap<RegionId, RegionSize> {
        let sizes = self.size.divide(parts, self.is_leader(), context.config);
        let mut sizes: BTreeMap<_, _> =
            parts.iter().map(|part| part.id.into()).zip(sizes).collect();
        self.set_size(sizes.remove(&self.region.id()).unwrap_or_default());
        sizes
    }

    pub(crate) fn set_size(&mut self, size: RegionSize) {
        self.size = size;
    }

    /// Asks for the ids that a split at `keys` needs.
    pub(super) fn request_split(&mut self, mut keys: Vec<Bytes>, context: &Context<'_>) {
        keys.retain(|key| is_valid_split_key(self.region(), key));
        if !keys.is_empty() && self.is_leader() {
            self.size.request_split(keys, context.tick);
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::ids::StoreId;

    use super::*;

    #[test]
    fn growth_adds_up_until_the_next_check() {
        let config = Config::new(1, StoreId::from(1));
        let mut size = RegionSize::default();
        assert!(size.is_outdated(&config), "never checked");
        size.start_check(1, 1, 5);
        let write = Growth { written_bytes: 100, written_keys: 2, ..Growth::default() };
        size.grow(write);
        size.on_checked(Amount { bytes: 1000, keys: 20 }, 50);
        assert_eq!(size.approximate(), Amount { bytes: 1100, keys: 22 });
        assert!(!size.is_outdated(&config));
        size.grow(Growth { deleted_keys: 11, ..Growth::default() });
        assert_eq!(size.approximate(), Amount { bytes: 550, keys: 11 });
        size.grow(Growth { written_bytes: config.region_max_bytes / 8, ..Growth::default() });
        assert!(size.is_outdated(&config));
    }

    #[test]
    fn a_region_that_is_written_fast_is_checked_when_it_may_be_full_or_the_writes_end() {
        let config = Config::new(1, StoreId::from(1));
        let write = Growth { written_bytes: config.region_max_bytes / 16, ..Growth::default() };
        for (writing_periods, checked_in) in [(99, 8), (3, 4)] {
            let mut size = RegionSize::default();
            size.on_checked(Amount { bytes: config.region_max_bytes / 2, keys: 1 }, 1);
            let first = (1..99).find(|period| {
                size.grow(if *period <= writing_periods { write } else { Growth::default() });
                size.tick(&config, 0);
                size.has_request()
            });
            assert_eq!(first, Some(checked_in));
        }
    }

    /// Deletes rows one by one until a check is due, and returns their number.
    fn deletions_until_check(size: &mut RegionSize) -> u64 {
        let config = Config::new(1, StoreId::from(1));
        let mut deleted = 0;
        while !size.is_outdated(&config) {
            size.grow(Growth { deleted_keys: 1, ..Growth::default() });
            deleted += 1;
        }
        size.start_check(1, 1, 0);
        deleted
    }

    #[test]
    fn a_check_is_due_when_an_eighth_of_the_region_may_be_deleted() {
        let mut size = RegionSize::default();
        size.on_checked(Amount { bytes: 32 << 20, keys: 1024 }, 32 << 10);
        size.grow(Growth { deleted_keys: 500, deleted_locks: 500, ..Growth::default() });
        assert_eq!(deletions_until_check(&mut size), 129);
    }

    #[test]
    fn deletions_among_large_rows_cause_fewer_checks_while_they_hit_small_ones() {
        let mut size = RegionSize::default();
        let large = 1 << 20;
        let whole = Amount { bytes: 32 << 20, keys: 100_000 };
        let mut check = |measured| {
            size.on_checked(measured, large);
            deletions_until_check(&mut size)
        };
        assert_eq!([whole; 4].map(&mut check), [5, 9, 17, 33]);
        assert_eq!(check(Amount { bytes: 16 << 20, ..whole }), 3, "large rows were deleted");
    }

    #[test]
    fn a_part_of_a_split_is_checked_unless_the_last_check_has_measured_it() {
        let config = Config { region_max_bytes: 600, ..Config::new(1, StoreId::from(1)) };
        let mut size = RegionSize::default();
        size.on_checked(Amount { bytes: 900, keys: 9 }, 100);
        let mark = |key: &'static str, keys| (key.into(), Amount { bytes: 100 * keys, keys });
        size.mark(vec![mark("c", 2), mark("m", 6)]);
        size.grow(Growth { written_bytes: 30, written_keys: 3, ..Growth::default() });
        let divide = |starts: &[&'static str]| {
            let part = |key: &&'static str| metapb::Region {
                start_key: Bytes::from(*key),
                ..Default::default()
            };
            let parts = size.divide(&starts.iter().map(part).collect::<Vec<_>>(), true, &config);
            let state = |part: &RegionSize| (part.approximate().bytes, part.is_outdated(&config));
            parts.iter().map(state).collect::<Vec<_>>()
        };
        assert_eq!(divide(&["", "c", "m"]), [(230, false), (430, false), (330, false)]);
        assert_eq!(divide(&["", "c", "x"]), [(230, false), (310, true), (310, true)]);
        assert_eq!(divide(&["", "c"]), [(230, false), (465, true)], "the second is too large");
    }

    #[test]
    fn split_ids_are_requested_again_until_the_data_have_changed() {
        let config = Config::new(1, StoreId::from(1));
        let mut size = RegionSize::default();
        let region = Arc::default();
        size.on_checked(Amount { bytes: 900, keys: 9 }, 100);
        size.request_split(vec!["m".into()], 0);
        let request = size.take_request(&region).expect("a request");
        assert!(matches!(request, SizeRequest::SplitIds(_)));
        let period = u64::from(config.split_check_ticks);
        size.tick(&config, (SPLIT_RETRY_PERIODS - 1) * period);
        assert!(!size.has_request());
        size.tick(&config, SPLIT_RETRY_PERIODS * period);
        assert_eq!(size.take_request(&region), Some(request));
        size.grow(Growth { deleted_ranges: 1, ..Growth::default() });
        size.tick(&config, 2 * SPLIT_RETRY_PERIODS * period);
        assert!(matches!(size.take_request(&region), Some(SizeRequest::Check(_))));
        size.request_split(vec!["m".into()], 2 * SPLIT_RETRY_PERIODS * period);
        size.cancel_requests();
        size.tick(&config, (2 * SPLIT_RETRY_PERIODS + 1) * period);
        assert!(matches!(size.take_request(&region), Some(SizeRequest::Check(_))));
    }
}
