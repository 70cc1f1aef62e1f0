//! Finds the place of the next record: the head that it follows, and its timestamp.
//!
//! Commit timestamps never decrease along the log, so every snapshot, and every moment of a backup,
//! has a prefix of it. A new timestamp ensures that by itself. An old one needs the commit
//! timestamp of the previous record as a bound, which only the writer of that record knows.

use std::sync::Arc;
use std::time::Duration;

use super::timestamps::{Stamp, Timestamps};
use super::turns::{Decision, Slots, Turns};
use crate::core::error::Result;
use crate::core::log::tail::Tail;
use crate::core::state::record::{Head, Moment};

const TURN_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct Place {
    pub(super) previous: Head,
    pub(super) evidence: Evidence,
    pub(super) stamp: Stamp,
    pub(super) commit_ts_min: u64,
    pub(super) moment: Moment,
    /// The bits of the turns for the new head.
    pub(super) turn_bits: u64,
}

/// Why the previous head counts as the last one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// This gateway has written it. Another may have written since.
    Written,
    /// It was the last one after the requests had arrived.
    Read,
    /// It was read, and other gateways wait for the next record.
    Turn,
}

/// A record whose commit this gateway has seen succeed.
#[derive(Clone, Copy)]
pub(super) struct Committed {
    pub(super) head: Head,
    pub(super) commit_ts: u64,
}

#[derive(Default)]
pub(super) struct PlaceFinder {
    pub(super) timestamps: Arc<Timestamps>,
    pub(super) turns: Turns,
    /// The record of the last commit, unless that has failed.
    pub(super) last: Option<Committed>,
}

impl PlaceFinder {
    /// Returns `None` after a step towards a turn.
    pub(super) async fn find(&mut self, tail: &Tail) -> Result<Option<Place>> {
        self.timestamps.want(tail.store.now());
        match self.after_own_record(tail) {
            Some(place) => Ok(Some(place)),
            None => Box::pin(self.at_end_of_log(tail)).await,
        }
    }

    fn after_own_record(&self, tail: &Tail) -> Option<Place> {
        let contact_time = tail.contact_time();
        let now = tail.store.now();
        let stamp = self.timestamps.take(now)?;
        let (head, _) = tail.position().ok()?;
        let last = self.last.filter(|last| last.head == head && !self.turns.is_contested(now))?;
        let age = now.saturating_sub(stamp.asked_at);
        let moment = tail.view.borrow().last_moment().next_at(contact_time, stamp.timestamp, age);
        // The stamp may be from before a step of the timestamps and a repair. With so early a date,
        // the record would seem to be ahead of the revision clock (`repair::revision`).
        let timestamp = moment.timestamp.max(last.commit_ts);
        Some(Place {
            previous: head,
            evidence: Evidence::Written,
            stamp,
            commit_ts_min: last.commit_ts,
            moment: Moment { timestamp, ..moment },
            turn_bits: head.turns,
        })
    }

    async fn at_end_of_log(&mut self, tail: &Tail) -> Result<Option<Place>> {
        let asked_at = tail.store.now();
        let contact_time = tail.contact_time();
        let end = tail.read_end(&Slots::keys()).await?;
        let timestamp = end.txn.timestamp();
        let slots = Slots::new(&end.rows, &end.head);
        let has_rival = end.head.writer != tail.writer && !tail.is_following();
        match self.turns.decide(&slots, tail.writer, timestamp, has_rival, tail.store.now()) {
            Decision::Write { bits, has_turn } => {
                let last_moment = tail.view.borrow().last_moment();
                return Ok(Some(Place {
                    previous: end.head,
                    evidence: if has_turn { Evidence::Turn } else { Evidence::Read },
                    stamp: Stamp { timestamp, asked_at },
                    commit_ts_min: timestamp,
                    moment: last_moment.next_of(timestamp, contact_time, end.stamped_by),
                    turn_bits: bits,
                }));
            }
            Decision::Wait => tail.store.sleep(TURN_POLL_INTERVAL).await,
            Decision::Ask(row) => {
                tail.counters.log_turns.increment();
                match tail.space.commit_upkeep(&*end.txn, vec![row]).await {
                    // The next attempt finds out whether it was written.
                    Err(error) if error.is_conflict() || error.is_undetermined() => {}
                    committed => committed?,
                }
            }
        }
        Ok(None)
    }
}
