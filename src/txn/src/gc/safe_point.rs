//! Advances the GC safe point. Runs on one store of the cluster, the one that leads the region with
//! the empty key.
//!
//! # Life of a round
//! ```text
//! GcStatus ─▶ start_round ─▶ FindLocks ─▶ Resolve(page) ─▶ Resolve(next page) … ─▶ Report
//!               └─▶ nothing to do
//! ```
//! After the report the scheduler advances the safe point, and every store collects up to it.
//!
//! A round asks the stores which ranges may have locks, visits those region by region, and resolves
//! every lock of a transaction that started at or before its target. Only the timestamp reported at
//! its end may be collected. After a failure the round goes on with the ranges that are left, or
//! another store begins one. Rounds may be repeated or run twice at the same time.
//!
//! The safe point advances in steps of one GC life time, so a version lives for one to two life
//! times. An idle cluster makes these rounds too, but they read no region that has no locks.
//!
//! # What holds the safe point back
//! A transaction that is alive and older than the life time holds the safe point just below its
//! start, for one hour at most. Then it is rolled back. So is every transaction below a safe point
//! that a client has set, because that client knows its own readers. Safe point barriers are
//! applied by the scheduler, to the limit that it sends and again to what is reported.
//!
//! A lock that cannot be resolved also holds the safe point back for an hour: the reason may be
//! temporary, for example an unreadable record on one store, and GC would remove the record that
//! tells the outcome of the transaction. After that hour GC skips the key of the lock.

use bytes::Bytes;

use crate::time_stamp::TimeStamp;

/// A transaction may be older than the life time by this much before it is rolled back.
const HOLD_MAX_MS: u64 = 60 * 60 * 1000;

/// The GC state of the cluster, as reported by the scheduler.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GcStatus {
    /// Reads below this are refused.
    pub safe_point: TimeStamp,
    /// No lock at or below this is left, so versions may be collected up to here.
    pub resolved: TimeStamp,
    /// The highest safe point that is allowed now.
    pub limit: TimeStamp,
    /// How long old versions stay readable, in milliseconds.
    pub life_ms: u64,
    /// Whether any store may have something that a later safe point lets it collect.
    pub has_garbage: bool,
    /// Whether the limit is known to be below the newest timestamp, for example for a barrier.
    pub has_later_timestamp: bool,
}

/// A range of locks to resolve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockPage {
    /// User key to start at. Empty: from the first key of the cluster.
    pub from: Bytes,
    /// Resolve locks of transactions that started at or before this.
    pub up_to: TimeStamp,
    /// Roll back transactions that started at or before this even if they are alive.
    pub end_alive: TimeStamp,
}

/// What the caller must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdvanceStep {
    /// Ask the stores for the ranges with locks, then call [`SafePointAdvancer::on_ranges_found`].
    /// This is the first step of a new round.
    FindLocks {
        /// The timestamp up to which the stores attest to the other ranges.
        up_to: TimeStamp,
    },
    /// Resolve these locks, then call [`SafePointAdvancer::on_page_resolved`]. If that fails, call
    /// [`SafePointAdvancer::start_round`] again later.
    Resolve(LockPage),
    /// Report the result to the scheduler.
    Report {
        /// No lock at or below this is left.
        resolved: TimeStamp,
        /// Start of the oldest transaction that holds the safe point back.
        held_by: Option<TimeStamp>,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SafePointAdvancer {
    /// Target of the last completed round.
    last_target: TimeStamp,
    /// The limit at the last call of [`SafePointAdvancer::needs_timestamp`].
    last_limit: TimeStamp,
    round: Option<Round>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Round {
    target: TimeStamp,
    end_alive: TimeStamp,
    /// Start of the oldest transaction that was found alive.
    alive: Option<TimeStamp>,
    /// The ranges `[start, end)` of user keys that are left, in descending order. An empty `end` is
    /// unbounded.
    ranges: Vec<(Bytes, Bytes)>,
}

impl SafePointAdvancer {
    /// Whether the caller must take a timestamp from the scheduler. The limit never passes the
    /// newest timestamp, so without clients it would stop before the garbage of their last writes.
    pub fn needs_timestamp(&mut self, status: &GcStatus) -> bool {
        let last_limit = std::mem::replace(&mut self.last_limit, status.limit);
        status.has_garbage && !status.has_later_timestamp && status.limit == last_limit
    }

    /// Continues the round that has failed, unless a client has set a higher safe point since.
    /// Otherwise starts one if it is due.
    pub fn start_round(&mut self, status: &GcStatus) -> Option<AdvanceStep> {
        let GcStatus { safe_point, resolved, limit, life_ms, has_garbage, .. } = *status;
        self.round.take_if(|round| round.end_alive < safe_point || round.target <= resolved);
        if self.round.is_some() {
            return self.next_step();
        }
        let reached = safe_point.max(self.last_target).physical_ms();
        let has_aged = limit.physical_ms() > reached.saturating_add(life_ms);
        if !(has_garbage && has_aged) && safe_point <= resolved {
            return None;
        }
        let old = TimeStamp::compose(limit.physical_ms().saturating_sub(HOLD_MAX_MS), 0);
        let end_alive = safe_point.max(old);
        let target = limit.max(safe_point);
        let all_keys = (Bytes::new(), Bytes::new());
        self.round = Some(Round { target, end_alive, alive: None, ranges: vec![all_keys] });
        Some(AdvanceStep::FindLocks { up_to: target })
    }

    /// Gives up an unfinished round, because another store advances the safe point now.
    pub fn abandon_round(&mut self) {
        self.round = None;
    }

    /// Only these ranges may have locks. They are in ascending order.
    pub fn on_ranges_found(&mut self, mut ranges: Vec<(Bytes, Bytes)>) -> Option<AdvanceStep> {
        ranges.reverse();
        self.round.as_mut()?.ranges = ranges;
        self.next_step()
    }

    /// A page of locks was resolved. `rest` is the start of the next page (`None`: this was the
    /// last), `alive` the start of the oldest transaction that was left alone because it is alive.
    pub fn on_page_resolved(
        &mut self,
        rest: Option<Bytes>,
        alive: Option<TimeStamp>,
    ) -> Option<AdvanceStep> {
        let round = self.round.as_mut()?;
        round.alive = [round.alive, alive].into_iter().flatten().min();
        match rest {
            Some(rest) => round.skip_to(rest),
            None => round.ranges.clear(),
        }
        self.next_step()
    }

    fn next_step(&mut self) -> Option<AdvanceStep> {
        let round = self.round.as_ref()?;
        if let Some((from, _)) = round.ranges.last() {
            return Some(AdvanceStep::Resolve(round.page(from.clone())));
        }
        let Round { target, alive, .. } = self.round.take()?;
        self.last_target = target;
        let resolved = alive.map_or(target, |start_ts| start_ts.prev().min(target));
        Some(AdvanceStep::Report { resolved, held_by: alive })
    }
}

impl Round {
    /// Drops the keys below `key` from the ranges.
    fn skip_to(&mut self, key: Bytes) {
        while self.ranges.pop_if(|(_, end)| !end.is_empty() && *end <= key).is_some() {}
        if let Some((start, _)) = self.ranges.last_mut() {
            *start = key.max(start.clone());
        }
    }

    fn page(&self, from: Bytes) -> LockPage {
        LockPage { from, up_to: self.target, end_alive: self.end_alive }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE_MS: u64 = 600_000;
    const NOW_MS: u64 = 1_700_000_000_000;

    fn at(ms: u64) -> TimeStamp {
        TimeStamp::compose(ms, 0)
    }

    fn status(safe_ms: u64, resolved_ms: u64, limit_ms: u64) -> GcStatus {
        let safe_point = at(safe_ms);
        let resolved = at(resolved_ms);
        let limit = at(limit_ms);
        GcStatus {
            safe_point,
            resolved,
            limit,
            life_ms: LIFE_MS,
            has_garbage: true,
            has_later_timestamp: false,
        }
    }

    #[test]
    fn a_timestamp_is_needed_while_garbage_waits_for_a_limit_that_has_stopped() {
        let mut advancer = SafePointAdvancer::default();
        let needs = [5, 6, 6, 7].map(|limit_ms| advancer.needs_timestamp(&status(1, 1, limit_ms)));
        assert_eq!(needs, [false, false, true, false]);
        assert!(!advancer.needs_timestamp(&GcStatus { has_garbage: false, ..status(1, 1, 7) }));
        let held = GcStatus { has_later_timestamp: true, ..status(1, 1, 7) };
        assert!(!advancer.needs_timestamp(&held));
    }

    fn page(step: Option<AdvanceStep>) -> LockPage {
        match step {
            Some(AdvanceStep::Resolve(page)) => page,
            other => panic!("{other:?} is no page"),
        }
    }

    /// Starts a round in which no store attests to anything.
    fn first_page(advancer: &mut SafePointAdvancer, status: &GcStatus) -> LockPage {
        assert!(matches!(advancer.start_round(status), Some(AdvanceStep::FindLocks { .. })));
        page(advancer.on_ranges_found(vec![Default::default()]))
    }

    #[test]
    fn a_round_visits_only_ranges_with_locks_and_goes_on_after_a_failure() {
        let mut advancer = SafePointAdvancer::default();
        let find = advancer.start_round(&status(0, 0, NOW_MS));
        assert_eq!(find, Some(AdvanceStep::FindLocks { up_to: at(NOW_MS) }));
        let ranges =
            [("b", "d"), ("e", "f"), ("x", "y")].map(|(start, end)| (start.into(), end.into()));
        assert_eq!(page(advancer.on_ranges_found(ranges.into())).from, "b");
        assert_eq!(page(advancer.on_page_resolved(Some("c".into()), None)).from, "c");
        assert_eq!(page(advancer.on_page_resolved(Some("f".into()), None)).from, "x");
        let again = page(advancer.start_round(&status(0, 0, NOW_MS + 5)));
        assert_eq!((&again.from[..], again.up_to), (&b"x"[..], at(NOW_MS)));
        let report = AdvanceStep::Report { resolved: at(NOW_MS), held_by: None };
        assert_eq!(advancer.on_page_resolved(Some("y".into()), None), Some(report));
    }

    #[test]
    fn a_round_visits_all_keys_before_it_reports() {
        let mut advancer = SafePointAdvancer::default();
        let first = first_page(&mut advancer, &status(0, 0, NOW_MS));
        assert_eq!((&first.from[..], first.up_to), (&b""[..], at(NOW_MS)));
        assert_eq!(&page(advancer.on_page_resolved(Some("m".into()), None)).from[..], b"m");
        let report = AdvanceStep::Report { resolved: at(NOW_MS), held_by: None };
        assert_eq!(advancer.on_page_resolved(None, None), Some(report));
        assert_eq!(advancer.on_page_resolved(None, None), None, "nobody has asked");
    }

    #[test]
    fn the_safe_point_goes_in_steps() {
        let mut advancer = SafePointAdvancer::default();
        let almost = NOW_MS + LIFE_MS;
        assert_eq!(advancer.start_round(&status(NOW_MS, NOW_MS, almost)), None);
        let due = status(NOW_MS, NOW_MS, almost + 1);
        assert_eq!(
            advancer.start_round(&GcStatus { has_garbage: false, ..due }),
            None,
            "for nobody"
        );
        assert_eq!(first_page(&mut advancer, &due).up_to, at(almost + 1));
    }

    #[test]
    fn a_live_transaction_holds_the_safe_point_back_without_new_rounds() {
        let mut advancer = SafePointAdvancer::default();
        let alive = TimeStamp::compose(NOW_MS - 5, 7);
        first_page(&mut advancer, &status(0, 0, NOW_MS));
        page(advancer.on_page_resolved(Some("m".into()), Some(alive)));
        let report = AdvanceStep::Report { resolved: alive.prev(), held_by: Some(alive) };
        assert_eq!(advancer.on_page_resolved(None, Some(at(NOW_MS - 1))), Some(report));
        let held = status(NOW_MS - 5, NOW_MS - 5, NOW_MS + 10);
        assert_eq!(advancer.start_round(&held), None, "the next step is not due");
    }

    #[test]
    fn a_transaction_that_is_too_old_is_rolled_back() {
        let mut advancer = SafePointAdvancer::default();
        let page = first_page(&mut advancer, &status(0, 0, NOW_MS));
        assert_eq!(page.end_alive, at(NOW_MS - HOLD_MAX_MS));
    }

    #[test]
    fn a_safe_point_set_by_a_client_starts_a_round_at_once() {
        let mut advancer = SafePointAdvancer::default();
        let set = status(NOW_MS + 5, NOW_MS, NOW_MS + 5);
        let page = first_page(&mut advancer, &set);
        assert_eq!((page.up_to, page.end_alive), (at(NOW_MS + 5), at(NOW_MS + 5)));
        assert!(advancer.start_round(&set).is_some(), "a round that has failed goes on");
    }
}
