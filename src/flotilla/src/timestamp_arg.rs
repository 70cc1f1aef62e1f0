//! Timestamps as command line arguments and in output.
//!
//! | typed | reads data as of |
//! |---|---|
//! | `now` | now |
//! | `5m ago` | that long ago |
//! | `2026-12-17T20:03:18.123Z`, `2026-12-17 21:03:18+01:00` | the end of that millisecond |
//! | `2026-12-17T20:03:18.123456Z` | the end of the millisecond before it |
//! | `467182394823948290` | that timestamp, as shown in error messages and by `mvcc` |
//! | `467182394823948290@7351` | that timestamp of one cluster: a program's `at`, or a cursor |
//!
//! In an argument, "now" is a timestamp from the scheduler, not the clock of this machine.

pub(crate) use admin::TimestampArg;
pub(crate) use admin::text::{age_ms, time as show};
use admin::{Clock, SystemClock};
use chrono::DateTime;
use client::timestamp::{LOGICAL_BITS, physical_ms};
use proto::cursor::Cursor;

/// Parses any argument that names a moment.
pub(crate) fn parse(typed: &str) -> Result<TimestampArg, String> {
    let typed = typed.trim();
    if typed == "now" {
        return Ok(TimestampArg::Now);
    }
    if let Some(age) = typed.strip_suffix("ago") {
        return crate::parse::duration(age.trim()).map(TimestampArg::Ago);
    }
    if let Some(cursor) = Cursor::parse(typed) {
        return Ok(TimestampArg::Cursor(cursor));
    }
    let too_early = |what: &str| format!("{what} is before the year 2000");
    if let Ok(timestamp) = typed.parse::<u64>() {
        return match physical_ms(timestamp) {
            ms if ms < TimestampArg::EARLIEST_MS => Err(too_early("this timestamp")),
            _ => Ok(TimestampArg::Timestamp(timestamp)),
        };
    }
    let Ok(time) = DateTime::parse_from_rfc3339(typed) else {
        let known = "now, '5m ago', 2026-12-17T20:03:18Z, a timestamp, or TIMESTAMP@CLUSTER";
        return Err(format!("not a time (use {known})"));
    };
    // The rest of a millisecond that has only begun may have later writes.
    let is_within_millisecond = !time.timestamp_subsec_nanos().is_multiple_of(1_000_000);
    match u64::try_from(time.timestamp_millis() - i64::from(is_within_millisecond)) {
        Ok(ms) if ms >= TimestampArg::EARLIEST_MS => Ok(TimestampArg::Millisecond(ms)),
        _ => Err(too_early("this time")),
    }
}

/// Unix time by the clock of this machine.
pub(crate) fn clock_ms() -> u64 {
    SystemClock.wall_ms()
}

/// The time `ms` milliseconds after a timestamp.
pub(crate) fn show_after(timestamp: u64, ms: u64) -> String {
    show(physical_ms(timestamp).saturating_add(ms).min(u64::MAX >> LOGICAL_BITS) << LOGICAL_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-17T20:03:18.123Z
    const MS: u64 = 1_797_537_798_123;
    const NOW: u64 = (MS << LOGICAL_BITS) + 7;

    fn at(typed: &str) -> Result<u64, String> {
        parse(typed)?.in_cluster(7351)?.timestamp(NOW)
    }

    #[test]
    fn times_are_parsed() {
        let end_of = |ms: u64| Ok(((ms + 1) << LOGICAL_BITS) - 1);
        assert_eq!(at("now"), Ok(NOW));
        assert_eq!(at("5m ago"), end_of(MS - 300_000));
        assert_eq!(at("20ms ago"), end_of(MS - 20));
        assert_eq!(at("2026-12-17T20:03:18.100Z"), end_of(MS - 23));
        assert_eq!(at("2026-12-17T20:03:18.100400Z"), end_of(MS - 24));
        assert_eq!(at("2026-12-17 21:03:18+01:00"), end_of(MS - 123));
        assert_eq!(at("2026-12-17T20:03:18.123Z"), Ok(NOW), "the current millisecond");
        assert_eq!(at(&(NOW - 9).to_string()), Ok(NOW - 9));
        assert_eq!(at(&format!("{NOW}@7351")), Ok(NOW));
        assert!(at(&format!("{NOW}@1")).unwrap_err().contains("another cluster"));
    }

    #[test]
    fn output_is_valid_input() {
        assert_eq!(show(NOW), "2026-12-17T20:03:18.123Z");
        assert_eq!(show_after(NOW, 877), "2026-12-17T20:03:19.000Z");
        let seen = at(&show(NOW - (5 << LOGICAL_BITS))).expect("a valid time");
        assert!(seen >= NOW - (5 << LOGICAL_BITS), "a commit of that millisecond is visible");
        assert!(!show(u64::MAX).is_empty() && !show_after(u64::MAX, u64::MAX).is_empty());
    }

    #[test]
    fn invalid_times_are_errors() {
        for typed in ["2027-01-01T00:00:00Z", &(NOW + 1).to_string(), &u64::MAX.to_string()] {
            assert!(at(typed).is_err_and(|error| error.contains("future")), "{typed}");
        }
        for typed in ["1797537798", "0", "1999-01-01T00:00:00Z"] {
            assert!(at(typed).is_err_and(|error| error.contains("2000")), "{typed}");
        }
        for typed in ["", "yesterday", "2026-12-17", "now@7351", "467182394823948290@"] {
            assert!(at(typed).unwrap_err().starts_with("not a time"), "{typed}");
        }
        for age in ["", "5 ago", "-5m"] {
            assert_eq!(at(&format!("{age} ago")), Err(crate::parse::duration(age).unwrap_err()));
        }
    }
}
