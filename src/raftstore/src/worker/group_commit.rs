//! Decides when the store loop takes clients' writes.
//!
//! A round of replication (append, sync, acknowledge, apply) costs every replica about the same
//! for one write as for dozens. So while processors are scarce, fewer and fuller rounds serve
//! everybody sooner. Writes then wait until the round under way is committed and most of its
//! clients have sent their next write.
//!
//! Nothing waits if processors are free, after a round of a few clients, or once all earlier writes
//! are committed. Nothing waits longer than [`WAIT_MAX`]: with slow disks or distant stores the
//! rounds overlap, and a region that commits nothing does not hold up the others.

use std::time::Duration;

use proto::ids::RegionId;

use crate::time::Instant;

/// No write waits after a round of fewer clients.
const CLIENTS_MIN: usize = 4;
/// A write of this size may be a part of a larger request. TiKV's Go client cuts those at 16 KiB.
const PART_BYTES_MIN: usize = 8 << 10;
/// This many writes do not wait for more: they cost more than their round.
const WRITES_FULL: usize = 64;
/// The time from the start of a round after which no write waits.
const WAIT_MAX: Duration = Duration::from_millis(8);

/// The next round begins once this many writes wait, or at the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Goal {
    pub(super) writes: usize,
    pub(super) deadline: Instant,
}

#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    goal: Option<Goal>,
    /// The number of writes in the last round, until it is committed.
    uncommitted: Option<usize>,
}

impl GroupCommit {
    /// The goal that `waiting` writes have yet to reach, or `None` if they are taken now.
    pub(super) fn missed_goal(&self, waiting: usize, now: Instant) -> Option<Goal> {
        self.goal.filter(|goal| waiting < goal.writes && now < goal.deadline)
    }

    /// A round begins with `writes`, of which each has a region and a size.
    pub(super) fn on_proposed(
        &mut self,
        writes: impl ExactSizeIterator<Item = (RegionId, usize)>,
        now: Instant,
        is_cpu_scarce: impl FnOnce() -> bool,
    ) {
        let goal = Goal { writes: WRITES_FULL, deadline: now + WAIT_MAX };
        self.uncommitted = Some(writes.len());
        let waits = writes.len() >= CLIENTS_MIN && is_cpu_scarce() && has_many_clients(writes);
        self.goal = waits.then_some(goal);
    }

    /// Writes of this store are committed, while others are `waiting`.
    pub(super) fn on_committed(&mut self, waiting: usize) {
        let (Some(goal), Some(answered)) = (self.goal, self.uncommitted.take()) else { return };
        // A quarter of the clients may stay away without a delay for the others.
        let writes = goal.writes.min((answered + waiting) * 3 / 4);
        // If no write has come during the round, all of its writes may be those of one caller.
        self.goal = (waiting > 0).then_some(Goal { writes, ..goal });
    }
}

/// One request may become many writes, and its client sends nothing more until all are answered.
/// Of two consecutive parts for one region, at least one is large. So a region has at least as many
/// clients as its small writes outnumber its large ones.
fn has_many_clients(writes: impl Iterator<Item = (RegionId, usize)>) -> bool {
    let mut writes: Vec<_> = writes.collect();
    writes.sort_unstable();
    writes.chunk_by(|one, next| one.0 == next.0).any(|of_region| {
        let small = of_region.partition_point(|(_, bytes)| *bytes < PART_BYTES_MIN);
        small >= CLIENTS_MIN + (of_region.len() - small)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_round(writes: usize, is_cpu_scarce: bool) -> GroupCommit {
        after_writes(&vec![1; writes], 100, is_cpu_scarce)
    }

    fn after_writes(regions: &[u64], bytes: usize, is_cpu_scarce: bool) -> GroupCommit {
        let mut group = GroupCommit::default();
        let writes = regions.iter().map(|region| (RegionId::new(*region), bytes));
        group.on_proposed(writes, Instant::from_ms(100), || is_cpu_scarce);
        group
    }

    fn waits(group: &GroupCommit, waiting: usize, ms: u64) -> bool {
        group.missed_goal(waiting, Instant::from_ms(ms)).is_some()
    }

    #[test]
    fn nothing_waits_with_few_clients_or_free_processors() {
        assert!(!waits(&GroupCommit::default(), 1, 100));
        assert!(!waits(&after_round(3, true), 1, 100));
        assert!(!waits(&after_round(50, false), 1, 100));
    }

    #[test]
    fn nothing_waits_after_the_writes_of_one_transaction() {
        assert!(!waits(&after_writes(&[1, 2, 3, 4, 1, 2, 3, 4], 100, true), 1, 100));
        assert!(!waits(&after_writes(&[1; 8], 16 << 10, true), 1, 100));
        assert!(waits(&after_writes(&[1, 2, 1, 2, 1, 2, 1, 2], 100, true), 1, 100));
    }

    #[test]
    fn nothing_waits_after_a_request_that_was_cut_around_its_large_values() {
        let waits_after = |sizes: &[usize]| {
            let mut group = GroupCommit::default();
            let writes = sizes.iter().map(|bytes| (RegionId::new(1), *bytes));
            group.on_proposed(writes, Instant::from_ms(100), || true);
            waits(&group, 1, 100)
        };
        assert!(!waits_after(&[100, 17_000].repeat(8)));
        assert!(waits_after(&[100, 100, 17_000].repeat(8)));
    }

    #[test]
    fn a_write_does_not_wait_if_all_earlier_ones_are_committed() {
        let mut group = after_round(8, true);
        group.on_committed(0);
        assert!(!waits(&group, 1, 102));
    }

    #[test]
    fn writes_wait_for_the_commit_and_for_most_of_its_clients() {
        let mut group = after_round(10, true);
        assert!(waits(&group, 30, 101));
        group.on_committed(6);
        assert_eq!([11, 12].map(|waiting| waits(&group, waiting, 102)), [true, false]);
        group.on_committed(0);
        assert!(waits(&group, 11, 102), "another region of the same round changes nothing");
    }

    #[test]
    fn a_round_that_is_never_committed_delays_others_only_briefly() {
        let group = after_round(10, true);
        assert_eq!([107, 108].map(|ms| waits(&group, 1, ms)), [true, false]);
        assert!(!waits(&group, WRITES_FULL, 100));
    }
}
