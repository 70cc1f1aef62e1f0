//! Bounds what a leader writes into the reserves of the stores that are short of space.
//!
//! A write is accepted if it fits above a floor on each of these stores, together with the writes
//! that the store's last measurement may not show yet. Every store of the cluster may lead regions
//! and do the same, so each uses only its share of the space.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proto::ids::StoreId;
use proto::kvrpcpb::DiskFullOpt;

/// Data are written to the Raft log and to their column family, each time first to the write-ahead
/// log and then to a table.
const WRITE_AMPLIFICATION: u64 = 4;
/// An older measurement allows no write.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(2);
/// A write counts for this long: a second to reach the disks, and the age of a measurement.
const CHARGE_TIME: Duration = Duration::from_secs(3);

/// The disk of one store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FreeSpace {
    pub(crate) available_bytes: u64,
    pub(crate) reserve_bytes: u64,
}

impl FreeSpace {
    /// The space above the floor for writes with this option.
    fn usable_bytes(self, option: DiskFullOpt) -> u64 {
        let floor_bytes = match option {
            DiskFullOpt::NotAllowedOnFull | DiskFullOpt::AllowedOnAlmostFull => {
                self.reserve_bytes / 4
            }
            DiskFullOpt::AllowedOnAlreadyFull => self.reserve_bytes / 8,
        };
        self.available_bytes.saturating_sub(floor_bytes)
    }
}

#[derive(Clone, Copy, Debug)]
enum Report {
    Measured {
        space: FreeSpace,
        at: Duration,
    },
    /// The store does not answer and sends no Raft messages, so it stores nothing.
    Down,
}

/// A write that asks for the reserve.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReserveWrite {
    pub(crate) bytes: u64,
    pub(crate) option: DiskFullOpt,
}

/// The stores on which a write to a region would use the reserve.
#[derive(Clone, Debug)]
pub(crate) struct Shortage {
    /// The store that a refusal names.
    pub(crate) store: StoreId,
    pub(super) is_own_low: bool,
    pub(super) low_followers: Vec<StoreId>,
    /// The number of stores that may lead regions.
    pub(super) store_count: u64,
}

/// Times are those of a monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Budget {
    pub(super) own: FreeSpace,
    others: BTreeMap<StoreId, Report>,
    /// The times and costs of the recent writes, the oldest first.
    charges: VecDeque<(Duration, u64)>,
    charged_bytes: u64,
}

impl Budget {
    /// Takes the measurement of another store; `None` if it has not answered.
    pub(super) fn note_report(&mut self, store: StoreId, space: Option<FreeSpace>, now: Duration) {
        let report = space.map_or(Report::Down, |space| Report::Measured { space, at: now });
        self.others.insert(store, report);
    }

    /// Notes that a store has sent a Raft message.
    pub(super) fn note_alive(&mut self, store: StoreId) {
        if matches!(self.others.get(&store), Some(Report::Down)) {
            self.others.remove(&store);
        }
    }

    /// Counts a write if it fits. Returns whether it does.
    pub(super) fn charge(
        &mut self,
        write: ReserveWrite,
        shortage: &Shortage,
        now: Duration,
    ) -> bool {
        while let Some(&(time, cost)) = self.charges.front()
            && time + CHARGE_TIME <= now
        {
            self.charges.pop_front();
            self.charged_bytes -= cost;
        }
        let cost = write.bytes * WRITE_AMPLIFICATION;
        let needed_bytes = (self.charged_bytes + cost) * shortage.store_count;
        let fits = |space: FreeSpace| needed_bytes <= space.usable_bytes(write.option);
        let fits_follower = |store| match self.others.get(store) {
            Some(&Report::Measured { space, at }) => now <= at + MEASUREMENT_AGE_MAX && fits(space),
            Some(Report::Down) => true,
            None => false,
        };
        let fits_leader = !shortage.is_own_low || fits(self.own);
        if !fits_leader || !shortage.low_followers.iter().all(fits_follower) {
            return false;
        }
        self.charges.push_back((now, cost));
        self.charged_bytes += cost;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each of two stores may write 250 bytes, or 375 down to the lower floor.
    const SPACE: FreeSpace = FreeSpace { available_bytes: 4000, reserve_bytes: 8000 };
    const WRITE: ReserveWrite =
        ReserveWrite { bytes: 100, option: DiskFullOpt::AllowedOnAlmostFull };

    fn shortage(is_own_low: bool, low_followers: Vec<StoreId>) -> Shortage {
        Shortage { store: 1.into(), is_own_low, low_followers, store_count: 2 }
    }

    #[test]
    fn writes_count_until_a_measurement_shows_them() {
        let mut budget = Budget { own: SPACE, ..Budget::default() };
        let own = shortage(true, Vec::new());
        let urgent = ReserveWrite { option: DiskFullOpt::AllowedOnAlreadyFull, ..WRITE };
        let accepted = [WRITE, WRITE, WRITE, urgent, urgent]
            .map(|write| budget.charge(write, &own, Duration::ZERO));
        assert_eq!(accepted, [true, true, false, true, false]);
        assert!(budget.charge(WRITE, &own, CHARGE_TIME));
        budget.own.available_bytes = 2000;
        assert!(!budget.charge(WRITE, &own, 9 * CHARGE_TIME), "the floor is reached");
    }

    #[test]
    fn a_running_follower_needs_a_recent_measurement_with_space() {
        let mut budget = Budget::default();
        let store = StoreId::from(2);
        let follower = shortage(false, vec![store]);
        assert!(!budget.charge(WRITE, &follower, Duration::ZERO));
        budget.note_report(store, Some(SPACE), Duration::ZERO);
        assert!(budget.charge(WRITE, &follower, MEASUREMENT_AGE_MAX));
        let later = 9 * CHARGE_TIME;
        assert!(!budget.charge(WRITE, &follower, later));
        budget.note_report(store, Some(FreeSpace { available_bytes: 2000, ..SPACE }), later);
        assert!(!budget.charge(WRITE, &follower, later));
        budget.note_report(store, None, later);
        assert!(budget.charge(WRITE, &follower, later));
        budget.note_alive(store);
        assert!(!budget.charge(WRITE, &follower, later));
    }
}
