//! The estimated size of a region, and the split that follows when it is too large.
//!
//! Every peer adds up what is applied. When enough has changed since the last measurement, the
//! leader has the region read through (a *size check*, [`crate::scan`]) and knows its size exactly
//! again. A check that finds the region too large yields split keys; the request for the ids of the
//! new regions is repeated until the region has changed, because a request or its response may be
//! lost.
//!
//! Growth is overestimated: an overwritten key counts as a new one. So checks come too early rather
//! than too late. Region heartbeats say which part of the size is such growth.

use std::sync::Arc;

use bytes::Bytes;
use proto::metapb;

use crate::apply::Growth;
use crate::config::Config;
use crate::msg::{SplitCheck, SplitRequest};

/// A size check is due when this fraction (1/n) of the largest region has changed.
const CHECK_SHARE: u64 = 8;

/// Periods of `split_check_ticks` after which an unanswered size check is requested again.
const CHECK_RETRY_PERIODS: u64 = 60;

/// Periods of `split_check_ticks` after which the ids for a split are requested again.
const SPLIT_RETRY_PERIODS: u64 = 10;

/// An amount of data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) bytes: u64,
    pub(crate) keys: u64,
}

#[derive(Debug, Default)]
pub(crate) struct RegionSize {
    /// As of the last size check.
    measured: Option<Amount>,
    /// Whether that check was made in the current leadership and range.
    is_current: bool,
    /// Since the last size check.
    growth: Growth,
    /// The size check under way: when it was requested, and the growth up to then.
    checking: Option<(u64, Growth)>,
    /// Boxed, because it is rarely set.
    split: Option<Box<WantedSplit>>,
    /// For the next `StoreReady`.
    due: Option<Due>,
}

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
pub(crate) enum SizeRequest {
    Check(SplitCheck),
    SplitIds(SplitRequest),
}

impl RegionSize {
    pub(crate) fn approximate(&self) -> Amount {
        let Amount { bytes, keys } = self.measured.unwrap_or_default();
        let Growth { written_bytes, written_keys, deleted_keys, .. } = self.growth;
        let (bytes, keys) = (bytes + written_bytes, keys + written_keys);
        let deleted_bytes = deleted_keys.saturating_mul(bytes / keys.max(1));
        Amount {
            bytes: bytes.saturating_sub(deleted_bytes),
            keys: keys.saturating_sub(deleted_keys),
        }
    }

    /// The part of the approximate size that no size check has confirmed.
    pub(crate) fn unmeasured_bytes(&self) -> u64 {
        self.approximate().bytes.saturating_sub(self.measured.unwrap_or_default().bytes)
    }

    /// Whether the estimate may be off by any amount: followers make no size checks, and a split
    /// or merge invalidates the last one.
    pub(crate) fn is_unknown(&self, config: &Config) -> bool {
        !self.is_current && self.is_outdated(config)
    }

    pub(crate) fn grow(&mut self, growth: Growth) {
        self.growth += growth;
    }

    /// The data was replaced by a snapshot, or the range has grown by a merge.
    pub(crate) fn reset(&mut self) {
        *self = RegionSize::default();
    }

    /// The region was split: until the next size check it counts as one of `parts` equal shares.
    pub(crate) fn divide(&mut self, parts: u64) {
        let Amount { bytes, keys } = self.approximate();
        *self = RegionSize {
            measured: Some(Amount { bytes: bytes / parts.max(1), keys: keys / parts.max(1) }),
            // Makes the size outdated.
            growth: Growth { deleted_ranges: 1, ..Growth::default() },
            ..RegionSize::default()
        };
    }

    /// Whether a check or a split is due or under way.
    pub(crate) fn is_busy(&self, config: &Config) -> bool {
        self.due.is_some()
            || self.checking.is_some()
            || self.split.is_some()
            || self.is_outdated(config)
    }

    fn is_outdated(&self, config: &Config) -> bool {
        let Growth { written_bytes, written_keys, deleted_keys, deleted_ranges } = self.growth;
        self.measured.is_none()
            || deleted_ranges > 0
            || written_bytes >= config.region_max_bytes / CHECK_SHARE
            || written_keys + deleted_keys >= config.region_max_keys / CHECK_SHARE
    }

    /// A period of `split_check_ticks` has passed at the leader.
    pub(crate) fn tick(&mut self, config: &Config, tick: u64) {
        let since = |then: u64| (tick - then) / u64::from(config.split_check_ticks);
        if let Some(split) = &self.split {
            if since(split.asked_tick) >= SPLIT_RETRY_PERIODS {
                self.ask_for_split_ids(tick);
            }
            return;
        }
        let checking = self.checking.is_some_and(|(then, _)| since(then) < CHECK_RETRY_PERIODS);
        if self.is_outdated(config) && !checking {
            self.start_check(config.region_part_bytes, config.region_part_keys, tick);
        }
    }

    /// Requests a size check that looks for split keys between parts of this size; 0 halves the
    /// region, whatever its size.
    pub(crate) fn start_check(&mut self, part_bytes: u64, part_keys: u64, tick: u64) {
        self.due = Some(Due::Check { part_bytes, part_keys });
        self.checking = Some((tick, self.growth));
    }

    pub(crate) fn on_checked(&mut self, measured: Amount) {
        self.measured = Some(measured);
        self.is_current = true;
        let (_, before) = self.checking.take().unwrap_or_default();
        self.growth -= before;
    }

    /// The size check was of another range, or this peer leads no more.
    pub(crate) fn discard_check(&mut self) {
        self.checking = None;
    }

    /// The region is to be split at `keys`: asks for the ids of the new regions until it is.
    pub(crate) fn request_split(&mut self, keys: Vec<Bytes>, tick: u64) {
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
    pub(crate) fn cancel_requests(&mut self) {
        self.is_current = false;
        self.split = None;
        self.due = None;
        self.checking = None;
    }

    pub(crate) fn has_request(&self) -> bool {
        self.due.is_some()
    }

    pub(crate) fn take_request(&mut self, region: &Arc<metapb::Region>) -> Option<SizeRequest> {
        let due = self.due.take()?;
        let region = region.clone();
        match due {
            Due::Check { part_bytes, part_keys } => {
                Some(SizeRequest::Check(SplitCheck { region, part_bytes, part_keys }))
            }
            Due::SplitIds => {
                let keys = self.split.as_ref()?.keys.clone();
                Some(SizeRequest::SplitIds(SplitRequest { region, keys }))
            }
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
        size.on_checked(Amount { bytes: 1000, keys: 20 });
        assert_eq!(size.approximate(), Amount { bytes: 1100, keys: 22 });
        assert!(!size.is_outdated(&config));
        size.grow(Growth { deleted_keys: 11, ..Growth::default() });
        assert_eq!(size.approximate(), Amount { bytes: 550, keys: 11 });
        size.grow(Growth { written_bytes: config.region_max_bytes / 8, ..Growth::default() });
        assert!(size.is_outdated(&config));
    }

    #[test]
    fn a_part_of_a_split_counts_as_an_equal_share_and_is_checked() {
        let config = Config::new(1, StoreId::from(1));
        let mut size = RegionSize::default();
        size.on_checked(Amount { bytes: 900, keys: 9 });
        size.divide(3);
        assert_eq!(size.approximate(), Amount { bytes: 300, keys: 3 });
        assert!(size.is_outdated(&config));
    }

    #[test]
    fn split_ids_are_requested_again_until_the_range_has_changed() {
        let config = Config::new(1, StoreId::from(1));
        let (mut size, region) = (RegionSize::default(), Arc::default());
        size.request_split(vec!["m".into()], 0);
        let request = size.take_request(&region).expect("a request");
        assert!(matches!(request, SizeRequest::SplitIds(_)));
        let period = u64::from(config.split_check_ticks);
        size.tick(&config, (SPLIT_RETRY_PERIODS - 1) * period);
        assert!(!size.has_request());
        size.tick(&config, SPLIT_RETRY_PERIODS * period);
        assert_eq!(size.take_request(&region), Some(request));
        size.cancel_requests();
        size.tick(&config, 2 * SPLIT_RETRY_PERIODS * period);
        assert!(matches!(size.take_request(&region), Some(SizeRequest::Check(_))));
    }
}
