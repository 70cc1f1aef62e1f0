//! The decisions of a watch over transactional data.
//!
//! Terms:
//! - The *cursor* is a timestamp: all changes up to it were delivered, and no later one.
//! - A *round* reads the changes after the cursor from the regions of the range that may have
//!   any, and moves the cursor. A [`Feed`] is what remains between rounds.
//! - A watch is *held* if a lock has kept its round from reaching the present, and *behind* if the
//!   number of changes has.
//!
//! Invariants:
//! 1. The cursor never lies within a commit timestamp, so transactions are delivered whole.
//! 2. A round that fails leaves the cursor where it was.
//! 3. Locks are left alone until they have held the cursor for [`HOLD_MAX`]: a transaction that is
//!    pushed has to repeat its commit.
//!
//! Tests: `tests/library/watches.rs`, and the simulator's watchers.

mod round;

use std::time::Duration;

use bytes::Bytes;
use proto::gateway_rows::shared_prefix_bytes;

use crate::core::time::Instant;
use crate::key_range::KeyRange;
use crate::timestamp::physical_ms;

/// How long locks may hold the cursor before their transactions are checked.
const HOLD_MAX: Duration = Duration::from_secs(1);

/// The intervals of the rounds of an idle watch: at first, and once it has been idle for the longer
/// one. A round keeps the regions of the range active for some seconds.
const IDLE_INTERVALS: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(60)];

/// The pause after a round grows by this much with the root of its number of commits. So a lone
/// commit is never delayed, and busy keys share their rounds.
const PAUSE_STEP: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// A quick page allows one more in flight, up to this number, and a slow one halves them.
pub(crate) const PAGES_MAX: usize = 32;
const QUICK_PAGE: Duration = Duration::from_millis(500);

/// A put or delete that a transaction has committed. Changes sort in the order of their delivery.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    /// Snapshots at this timestamp or later see the change.
    pub commit_ts: u64,
    /// Identifies the transaction. Several transactions may have the same commit timestamp.
    pub start_ts: u64,
    /// The key that has changed.
    pub key: Bytes,
    /// The new value; `None` if the key was deleted.
    pub value: Option<Bytes>,
}

impl Change {
    /// The memory that the change takes.
    pub fn size_bytes(&self) -> usize {
        size_of::<Change>() + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// The state of a watch between its rounds.
#[derive(Clone, Debug)]
pub(crate) struct Feed {
    cursor: u64,
    /// A round keeps about this much memory, or the changes of one commit timestamp.
    pub(crate) bytes_max: usize,
    /// Whether a round whose changes exceed the memory gives up at once, and leaves the cursor
    /// where it is. Otherwise it reads on, and returns the oldest changes.
    pub(crate) stops_when_full: bool,
    /// With more regions than this, a round first asks the stores which of them have changed. With
    /// as many as it can read at once, it would only lose time by that.
    pub(crate) regions_read_at_once: usize,
    /// See [`proto::kvrpcpb::ScanRequest::shared_prefix_bytes`].
    pub(crate) shared_prefix_bytes: Option<u32>,
    /// If the watch is behind: how far the next round reads beyond the cursor.
    window: Option<u64>,
    /// The most pages in flight. On a slow link, many would all time out.
    pages_max: usize,
    hold: Option<Hold>,
    /// The scheduler's timestamp of the last round, and when that has ended.
    present: Option<(u64, Instant)>,
    /// When the last change was found.
    changed_at: Instant,
    earliest: Instant,
    latest: Instant,
}

/// A lock keeps the cursor from moving.
#[derive(Clone, Debug)]
struct Hold {
    /// When the cursor last moved.
    since: Instant,
    /// When the transactions of the locks are checked next.
    check_at: Instant,
    /// Names the region and the lock.
    reason: String,
}

/// What a round has found.
struct Found {
    /// The scheduler's timestamp at the start of the round.
    present: u64,
    resolved: u64,
    /// The region and the lock that have determined `resolved`, if a lock has.
    held_by: Option<String>,
    has_checked_locks: bool,
}

impl Feed {
    /// Watches a range for commits above `after`.
    pub(crate) fn new(range: &KeyRange, after: u64, now: Instant) -> Feed {
        Feed {
            shared_prefix_bytes: Some(shared_prefix_bytes(&range.start, &range.end)),
            cursor: after,
            bytes_max: 64 << 20,
            stops_when_full: false,
            regions_read_at_once: PAGES_MAX,
            window: None,
            pages_max: PAGES_MAX / 4,
            hold: None,
            present: None,
            changed_at: now,
            earliest: now,
            latest: now,
        }
    }

    /// The timestamp up to which the rounds have returned all changes.
    pub(crate) fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Whether the last round has left changes that were committed before it.
    pub(crate) fn is_behind(&self) -> bool {
        self.window.is_some()
    }

    /// The timestamp up to which the next round reads, if the scheduler's is `present`.
    pub(crate) fn reach(&self, present: u64) -> u64 {
        // A cursor may be a commit timestamp that a store has computed, ahead of the scheduler's.
        let window_end = self.window.map_or(u64::MAX, |span| self.cursor.saturating_add(span));
        present.max(self.cursor).min(window_end)
    }

    /// How old a timestamp is; `None` before the first round.
    pub(crate) fn age_of(&self, timestamp: u64, now: Instant) -> Option<Duration> {
        let (present, at) = self.present?;
        let before_ms = physical_ms(present).saturating_sub(physical_ms(timestamp));
        Some(Duration::from_millis(before_ms) + now.since(at))
    }

    /// For how long a lock has held the cursor, and which.
    pub(crate) fn held(&self, now: Instant) -> Option<(Duration, &str)> {
        self.hold.as_ref().map(|hold| (now.since(hold.since), hold.reason.as_str()))
    }

    /// The next round begins at the first of these times if the range was written, and otherwise at
    /// the second.
    pub(crate) fn next_round(&self) -> (Instant, Instant) {
        (self.earliest, self.latest)
    }

    fn on_page_time(&mut self, time: Duration) {
        let wanted = if time < QUICK_PAGE { self.pages_max + 1 } else { self.pages_max / 2 };
        self.pages_max = wanted.clamp(1, PAGES_MAX);
    }

    /// Moves the cursor, and plans the next round. `changes` are sorted.
    fn on_round(&mut self, found: Found, changes: &[Change], now: Instant) {
        let Found { present, resolved, held_by, has_checked_locks } = found;
        let hold = self.hold.take().filter(|_| resolved == self.cursor);
        let is_behind = held_by.is_none() && resolved < present;
        self.window = is_behind.then(|| self.next_window(resolved, changes));
        self.hold = held_by.map(|reason| Hold {
            since: hold.as_ref().map_or(now, |hold| hold.since),
            check_at: hold
                .filter(|_| !has_checked_locks)
                .map_or(now + HOLD_MAX, |old| old.check_at),
            reason,
        });
        self.cursor = resolved;
        self.present = Some((present, now));
        if !changes.is_empty() {
            self.changed_at = now;
        }
        let commits = changes.chunk_by(|a, b| a.commit_ts == b.commit_ts).count() as u32;
        let held_for = self.held(now).map_or(Duration::ZERO, |(time, _)| time);
        let pause = (PAUSE_STEP * commits.saturating_sub(1).isqrt()).max(held_for / 4);
        self.earliest = if is_behind { now } else { now + pause.min(PAUSE_MAX) };
        self.latest = match &self.hold {
            _ if is_behind => now,
            Some(hold) => hold.check_at,
            None => now + self.idle_time(present, now),
        };
    }

    /// A period whose changes fill three quarters of the memory, if they go on like these.
    fn next_window(&self, resolved: u64, changes: &[Change]) -> u64 {
        const GROWTH_MAX: u128 = 8;
        let first = changes.first().map_or(self.cursor, |first| first.commit_ts - 1);
        let bytes = changes.iter().map(Change::size_bytes).sum::<usize>().max(1) as u128;
        let period = u128::from(resolved - first).max(1 << crate::timestamp::LOGICAL_BITS);
        let window = (period * (self.bytes_max as u128 * 3 / 4) / bytes).min(period * GROWTH_MAX);
        u64::try_from(window).unwrap_or(u64::MAX).max(1)
    }

    fn idle_time(&self, present: u64, now: Instant) -> Duration {
        let [short, long] = IDLE_INTERVALS;
        let interval = if now.since(self.changed_at) < long { short } else { long };
        until_multiple(physical_ms(present), interval)
    }
}

/// The time from `now_ms` until the next multiple of `interval`. All idle watches read at the same
/// moments, so that their regions are idle in between.
pub(crate) fn until_multiple(now_ms: u64, interval: Duration) -> Duration {
    let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(1);
    // The scheduler's time lags a little behind its clock, and a round must not come twice.
    let left_ms = interval_ms - now_ms % interval_ms;
    Duration::from_millis(if left_ms < interval_ms / 20 { left_ms + interval_ms } else { left_ms })
}
