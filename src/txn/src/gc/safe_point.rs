//! Advances the GC safe point. Runs on one store of the cluster, the one that leads the region with
//! the empty key.
//!
//! # Life of a round
//! ```text
//! GcStatus ─▶ start_round ─▶ Resolve(page) ─▶ on_page_resolved ─▶ Resolve(next page) … ─▶ Report
//!               └─▶ nothing to do
//! ```
//! After the report the scheduler advances the safe point, and every store collects up to it.
//!
//! A round visits all keys of the cluster, region by region, and resolves every lock of a
//! transaction that started at or before its target. Only the timestamp reported at its end may be
//! collected. A failed round is started again, possibly on another store. Rounds may be repeated or
//! run twice at the same time.
//!
//! The safe point advances in steps of one GC life time, so a version lives for one to two life
//! times, and a region is asked for its locks only once in that time, which wakes an idle
//! region. No round starts while no store has garbage.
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
}

impl SafePointAdvancer {
    /// Whether the caller must take a timestamp from the scheduler. The limit never passes the
    /// newest timestamp, so without clients it would stop before the garbage of their last writes.
    pub fn needs_timestamp(&mut self, status: &GcStatus) -> bool {
        let last_limit = std::mem::replace(&mut self.last_limit, status.limit);
        status.has_garbage && !status.has_later_timestamp && status.limit == last_limit
    }

    /// Starts a round if one is due. Drops an unfinished one.
    pub fn start_round(&mut self, status: &GcStatus) -> Option<AdvanceStep> {
        self.round = None;
        let GcStatus { safe_point, resolved, limit, life_ms, has_garbage, .. } = *status;
        let reached = safe_point.max(self.last_target).physical_ms();
        let has_aged = limit.physical_ms() > reached.saturating_add(life_ms);
        if !(has_garbage && has_aged) && safe_point <= resolved {
            return None;
        }
        let old = TimeStamp::compose(limit.physical_ms().saturating_sub(HOLD_MAX_MS), 0);
        let end_alive = safe_point.max(old);
        let round = Round { target: limit.max(safe_point), end_alive, alive: None };
        Some(AdvanceStep::Resolve(self.round.insert(round).page(Bytes::new())))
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
        if let Some(from) = rest {
            return Some(AdvanceStep::Resolve(round.page(from)));
        }
        let Round { target, alive, .. } = self.round.take()?;
        self.last_target = target;
        let resolved = alive.map_or(target, |start_ts| start_ts.prev().min(target));
        Some(AdvanceStep::Report { resolved, held_by: alive })
    }
}

impl Round {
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

    #[test]
    fn a_round_visits_all_keys_before_it_reports() {
        let mut advancer = SafePointAdvancer::default();
        let first = page(advancer.start_round(&status(0, 0, NOW_MS)));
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
        assert_eq!(page(advancer.start_round(&due)).up_to, at(almost + 1));
    }

    #[test]
    fn a_live_transaction_holds_the_safe_point_back_without_new_rounds() {
        let mut advancer = SafePointAdvancer::default();
        let alive = TimeStamp::compose(NOW_MS - 5, 7);
        page(advancer.start_round(&status(0, 0, NOW_MS)));
        page(advancer.on_page_resolved(Some("m".into()), Some(alive)));
        let report = AdvanceStep::Report { resolved: alive.prev(), held_by: Some(alive) };
        assert_eq!(advancer.on_page_resolved(None, Some(at(NOW_MS - 1))), Some(report));
        let held = status(NOW_MS - 5, NOW_MS - 5, NOW_MS + 10);
        assert_eq!(advancer.start_round(&held), None, "the next step is not due");
    }

    #[test]
    fn a_transaction_that_is_too_old_is_rolled_back() {
        let mut advancer = SafePointAdvancer::default();
        let page = page(advancer.start_round(&status(0, 0, NOW_MS)));
        assert_eq!(page.end_alive, at(NOW_MS - HOLD_MAX_MS));
    }

    #[test]
    fn a_safe_point_set_by_a_client_starts_a_round_at_once() {
        let mut advancer = SafePointAdvancer::default();
        let set = status(NOW_MS + 5, NOW_MS, NOW_MS + 5);
        let page = page(advancer.start_round(&set));
        assert_eq!((page.up_to, page.end_alive), (at(NOW_MS + 5), at(NOW_MS + 5)));
        assert!(advancer.start_round(&set).is_some(), "a round that was lost is begun anew");
    }
}
