//! Chooses a revision above all that can have been handed out.
//!
//! The stored data cannot tell those: a break may have lost any number of writes, and an earlier
//! repair too. So the revision comes from the *revision clock*, which counts 100,000 a second by
//! the cluster's timestamps. One log is written more slowly, and timestamps never go back.
//!
//! An import or `raise-revision --by` may put data ahead of that clock. They keep their lead,
//! rounded up so far that two repairs find the same, whichever heads are left to each.
//!
//! Without such a lead, the revision stays below 10^14, which Lua's JSON still holds.

use client::timestamp::physical_ms;

use crate::core::error::{Error, Result, require};
use crate::core::state::record::Head;

/// Raised revisions stay below this, because Lua's JSON keeps 14 digits of a number.
const REVISION_LIMIT: i64 = 100_000_000_000_000;
/// The clock starts with the year 2025, and reaches the limit in 2056.
const EPOCH_UNIX_MS: u64 = 1_735_689_600_000;
const REVISIONS_PER_MS: i64 = 100;
/// A burst of writes just after a repair may be this far ahead, which does not count as a lead.
const BURST_REVISIONS: i64 = 1_000 * REVISIONS_PER_MS;
/// A lead is rounded up to a multiple of this.
const LEAD_STEP: u64 = 1_000_000_000_000;

fn clock(timestamp: u64) -> i64 {
    physical_ms(timestamp).saturating_sub(EPOCH_UNIX_MS).cast_signed() * REVISIONS_PER_MS
}

/// Refuses a step that would pass the limit.
pub(super) fn check_step(revision: i64, by: i64) -> Result {
    let room = if revision < REVISION_LIMIT { REVISION_LIMIT - revision } else { REVISION_LIMIT };
    let reason = format!(
        "the revision {revision} can be raised by at most {}: some clients keep only 14 digits",
        room - 1
    );
    require(by < room, Error::Limit(reason))
}

/// What the data tell about the revisions that were handed out.
#[derive(Default)]
pub(super) struct Floor {
    highest: i64,
    /// The most by which a head was ahead of the clock when it was written.
    lead: i64,
}

impl Floor {
    pub(super) fn add_revision(&mut self, revision: i64) {
        self.highest = self.highest.max(revision);
    }

    /// A timestamp that is too early gives a lead, which a later loss of all heads takes away. So
    /// no record is dated before the repair that has begun its log. Only the timestamp of another
    /// cluster may be too early.
    pub(super) fn add_head(&mut self, head: &Head) {
        self.add_revision(head.revision);
        self.lead = self.lead.max(head.revision - clock(head.timestamp));
    }

    /// The revision for a repair at this timestamp.
    pub(super) fn raised_at(&self, timestamp: u64) -> i64 {
        // Earlier releases have raised revisions to the Unix time in microseconds.
        let microseconds = 1_000 * physical_ms(timestamp).cast_signed();
        if (REVISION_LIMIT..microseconds).contains(&self.highest) {
            return microseconds;
        }
        let lead = self.lead.max(self.highest - clock(timestamp)) - BURST_REVISIONS;
        let lead = lead.max(0).cast_unsigned().next_multiple_of(LEAD_STEP).cast_signed();
        self.limited(clock(timestamp) + lead)
    }

    pub(super) fn raised_by(&self, by: i64) -> i64 {
        self.limited(self.highest.saturating_add(by.min(REVISION_LIMIT)))
    }

    /// In place of passing the limit, a raise takes half of the revisions that are left.
    fn limited(&self, wanted: i64) -> i64 {
        let passes_limit = self.highest < REVISION_LIMIT && wanted >= REVISION_LIMIT;
        let revision = if passes_limit { self.highest.midpoint(REVISION_LIMIT) } else { wanted };
        revision.max(self.highest + 1)
    }
}

#[cfg(test)]
mod tests {
    use client::timestamp::LOGICAL_BITS;

    use super::*;

    fn at(seconds: u64) -> u64 {
        (1_800_000_000_000 + 1_000 * seconds) << LOGICAL_BITS
    }

    fn floor(revision: i64, timestamp: u64) -> Floor {
        let mut floor = Floor::default();
        floor.add_head(&Head::initial().after_repair(revision, timestamp));
        floor
    }

    #[test]
    fn a_repair_passes_the_writes_after_one_that_is_lost() {
        let writes_in_a_minute = 60 * 90_000;
        for revision in [34, clock(at(0)), REVISION_LIMIT / 2, 1_799_000_000_000_000, 1 << 62] {
            let first = floor(revision + 500, at(1)).raised_at(at(60));
            let second = floor(revision, at(0)).raised_at(at(120));
            assert!(first > revision + writes_in_a_minute, "{revision}: {first}");
            assert!(second > first + writes_in_a_minute, "{revision}: {first}, {second}");
            assert_eq!(second < REVISION_LIMIT, revision < REVISION_LIMIT, "{revision}");
        }
    }

    #[test]
    fn repeated_repairs_use_up_no_revisions() {
        let mut revision = REVISION_LIMIT / 2;
        for second in 0..1_000 {
            revision = floor(revision + 500, at(second)).raised_at(at(second + 1));
        }
        assert!(revision < REVISION_LIMIT / 2 + 2 * LEAD_STEP.cast_signed(), "{revision}");
    }

    #[test]
    fn neither_a_wrong_clock_nor_a_step_passes_the_limit() {
        let raised = floor(34, at(0)).raised_at(u64::MAX);
        assert!((35..REVISION_LIMIT).contains(&raised), "{raised}");
        assert_eq!(floor(34, at(0)).raised_by(1_000), 1_034);
        assert!(check_step(34, REVISION_LIMIT - 35).is_ok());
        assert!(matches!(check_step(34, REVISION_LIMIT - 34), Err(Error::Limit(_))));
        assert!(check_step(REVISION_LIMIT, 1_000).is_ok());
    }
}
