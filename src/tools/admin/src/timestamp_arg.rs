//! A moment as a user names it, which becomes a timestamp once the present is known.

use std::time::Duration;

use client::timestamp::{LOGICAL_BITS, physical_ms};
use proto::catch_ups::{CLOCK_ERROR_MS, timestamp_ms_at};
use proto::cursor::Cursor;
use proto::flotillapb::HistoryResponse;

use crate::text;

/// A timestamp argument. Relative ones are resolved by [`TimestampArg::timestamp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampArg {
    /// The present.
    Now,
    /// This long before the present.
    Ago(Duration),
    /// The end of this millisecond since 1970.
    Millisecond(u64),
    /// Exactly this timestamp.
    Timestamp(u64),
    /// Exactly this timestamp. The caller must check its cluster with [`TimestampArg::in_cluster`].
    Cursor(Cursor),
}

impl TimestampArg {
    /// 2000-01-01. A timestamp below it is taken for an error, such as a Unix time in seconds:
    /// no cluster is that old.
    pub const EARLIEST_MS: u64 = 946_684_800_000;

    /// Whether this names a past time by the clock, and not a snapshot.
    pub fn is_wall_time(self) -> bool {
        matches!(self, TimestampArg::Ago(_) | TimestampArg::Millisecond(_))
    }

    /// The same moment without the name of a cluster. Fails if it names another cluster.
    pub fn in_cluster(self, cluster_id: u64) -> Result<TimestampArg, String> {
        match self {
            TimestampArg::Cursor(cursor) => cursor.timestamp_in(cluster_id).map(Self::Timestamp),
            other => Ok(other),
        }
    }

    /// The timestamp of the data that a cluster had then. Fails if a wrong clock has left that
    /// unknown. `own_ms` is this machine's time right after the answer `history`, and `now` is a
    /// timestamp from after both.
    pub fn in_history(
        self,
        history: &HistoryResponse,
        own_ms: u64,
        now: u64,
    ) -> Result<u64, String> {
        let wall_ms = match self {
            TimestampArg::Now | TimestampArg::Timestamp(_) | TimestampArg::Cursor(_) => {
                return self.timestamp(now);
            }
            TimestampArg::Millisecond(ms) => ms,
            TimestampArg::Ago(age) => Self::before(history.wall_ms, age),
        };
        let advice = "so the data of a time cannot be found; name a timestamp, as `mvcc` prints it";
        if own_ms.abs_diff(history.wall_ms) > CLOCK_ERROR_MS {
            return Err(format!(
                "the clock of the cluster says {}, and that of this machine {}, {advice}",
                text::unix_time(history.wall_ms),
                text::unix_time(own_ms)
            ));
        }
        let lead_ms = history.timestamp_ms.saturating_sub(history.wall_ms);
        if lead_ms > CLOCK_ERROR_MS {
            let lead = text::duration(lead_ms);
            return Err(format!("a wrong clock has put the timestamps {lead} ahead, {advice}"));
        }
        let catch_ups = history.registrations.as_ref().map_or(&[][..], |record| &record.catch_ups);
        let timestamp_ms = timestamp_ms_at(catch_ups, wall_ms).ok_or_else(|| {
            format!("a wrong clock, a recovery or many elections have moved timestamps, {advice}")
        })?;
        TimestampArg::Millisecond(timestamp_ms.min(history.timestamp_ms).max(wall_ms))
            .timestamp(now)
    }

    fn before(ms: u64, age: Duration) -> u64 {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        ms.saturating_sub(age_ms).max(Self::EARLIEST_MS)
    }

    /// The timestamp, if times are those of timestamps. `now` is a fresh one from the scheduler.
    pub fn timestamp(self, now: u64) -> Result<u64, String> {
        let last_of = |ms: u64| ((ms + 1) << LOGICAL_BITS) - 1;
        let timestamp = match self {
            TimestampArg::Now => now,
            TimestampArg::Ago(age) => last_of(Self::before(physical_ms(now), age)).min(now),
            // The current millisecond has not ended.
            TimestampArg::Millisecond(ms) if ms == physical_ms(now) => now,
            TimestampArg::Millisecond(ms) if ms > physical_ms(now) => u64::MAX,
            TimestampArg::Millisecond(ms) => last_of(ms),
            TimestampArg::Timestamp(timestamp) => timestamp,
            TimestampArg::Cursor(cursor) => cursor.timestamp,
        };
        match timestamp > now {
            true => Err(format!(
                "this time is in the future: the time of the cluster is {}",
                text::time(now)
            )),
            false => Ok(timestamp),
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::flotillapb::{CatchUp, Registrations};

    use super::*;

    const NOON: u64 = 1_800_000_000_000;
    const DAY: u64 = 86_400_000;
    const MINUTE_AGO: [TimestampArg; 2] =
        [TimestampArg::Ago(Duration::from_secs(60)), TimestampArg::Millisecond(NOON - 60_000)];

    /// Resolves an argument at noon, by the clock of this machine.
    fn resolve(at: TimestampArg, timestamp_ms: u64, wall_ms: u64) -> Result<u64, String> {
        let history = HistoryResponse { timestamp_ms, wall_ms, ..HistoryResponse::default() };
        at.in_history(&history, NOON, timestamp_ms << LOGICAL_BITS).map(physical_ms)
    }

    #[test]
    fn an_age_counts_by_the_clock_while_a_new_leader_has_timestamps_ahead() {
        for at in MINUTE_AGO {
            assert_eq!(resolve(at, NOON + 3_000, NOON), Ok(NOON - 60_000));
        }
    }

    #[test]
    fn a_time_within_a_catch_up_gets_the_timestamp_that_was_handed_out_then() {
        let catch_ups = vec![CatchUp { wall_ms: NOON - 10_000, timestamp_ms: NOON - 7_000 }];
        let history = HistoryResponse {
            registrations: Some(Registrations { catch_ups, ..Registrations::default() }),
            timestamp_ms: NOON,
            wall_ms: NOON,
            ..HistoryResponse::default()
        };
        let age_of_timestamp = |age_ms| {
            let at = TimestampArg::Millisecond(NOON - age_ms);
            NOON - physical_ms(at.in_history(&history, NOON, NOON << LOGICAL_BITS).unwrap())
        };
        let found = [11_000, 10_000, 8_000, 4_000, 1_000].map(age_of_timestamp);
        assert_eq!(found, [11_000, 7_000, 6_000, 4_000, 1_000]);
    }

    #[test]
    fn a_time_is_refused_during_and_after_a_start_with_a_wrong_clock() {
        for at in MINUTE_AGO {
            assert!(resolve(at, NOON + DAY, NOON + DAY).unwrap_err().contains("this machine"));
            assert!(resolve(at, NOON + DAY, NOON).unwrap_err().contains("a wrong clock"));
        }
        let timestamp = TimestampArg::Timestamp(NOON << LOGICAL_BITS);
        assert_eq!(resolve(timestamp, NOON + DAY, NOON), Ok(NOON));
        assert_eq!(resolve(TimestampArg::Now, NOON + DAY, NOON + DAY), Ok(NOON + DAY));
    }
}
