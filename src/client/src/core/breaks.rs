//! Decides whether a watch or a snapshot may go on after the scheduler's breaks in history.
//!
//! A reader reads first, and checks afterwards. Every timestamp comes with the revision of the
//! record of breaks, so the usual read needs no call for that. After a read that was slow or
//! retried, the client gets another timestamp first ([`KnownRevision`]).
//!
//! This module is public only for the simulator, and may change in any release.

use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::{HistoryBreak, HistoryBreaks};

use super::time::Instant;
use crate::error::{Error, Result};

/// A revision counts as current for this long after its timestamp was asked for.
const CURRENT_FOR: Duration = Duration::from_millis(500);

/// The revision of the record of breaks that has come with a client's last timestamp.
#[derive(Clone, Copy, Debug, Default)]
pub struct KnownRevision {
    revision: Option<u64>,
    asked_at: Instant,
    doubted_at: Option<Instant>,
}

impl KnownRevision {
    /// Notes the revision of a timestamp whose request was sent at `asked_at`.
    pub fn on_timestamp(&mut self, revision: u64, asked_at: Instant) {
        self.revision = Some(revision);
        self.asked_at = self.asked_at.max(asked_at);
    }

    /// Notes a sign that there may be a new break, such as a request that has to be repeated.
    pub fn doubt(&mut self, now: Instant) {
        self.doubted_at = Some(now);
    }

    /// The revision; `None` before the first timestamp.
    pub fn last(&self) -> Option<u64> {
        self.revision
    }

    /// Whether a read that ends now may be checked without another timestamp.
    pub fn is_current(&self, now: Instant) -> bool {
        self.revision.is_some()
            && now.since(self.asked_at) < CURRENT_FOR
            && self.doubted_at.is_none_or(|doubted_at| doubted_at < self.asked_at)
    }
}

/// Fails unless the versions of `[start, end)` tell all that has happened after `cursor`.
pub fn check_watch(breaks: &HistoryBreaks, cursor: u64, start: &[u8], end: &[u8]) -> Result<()> {
    // An open break comes first, because starting anew does not help before it has ended.
    match breaks.after(cursor, start, end).min_by_key(|one| !one.is_open()) {
        None => Ok(()),
        Some(one) if one.is_open() => Err(broken(
            one,
            "When that has ended (see `flotilla status`), read a new snapshot and watch from there",
        )),
        Some(one) => Err(broken(one, "Read a new snapshot, and watch from there")),
    }
}

/// Fails if `[start, end)` may no longer have the data that it had at `timestamp`.
pub fn check_snapshot(
    breaks: &HistoryBreaks,
    timestamp: u64,
    start: &[u8],
    end: &[u8],
) -> Result<()> {
    let mut rewriting = breaks.after(timestamp, start, end).filter(|it| it.cause().rewrites_past());
    match rewriting.find(|one| timestamp < one.begin || !is_readable_within(one)) {
        None => Ok(()),
        Some(one) => Err(broken(one, "Read at a later time, or restore a backup of that moment")),
    }
}

/// Whether snapshots within the interval of a break may be read. While it is open, they are the
/// present. A range that is being recovered serves nothing until it has its new data. That does not
/// hold for a merge of several breaks, which has no name.
fn is_readable_within(one: &HistoryBreak) -> bool {
    let is_recovery = matches!(one.cause(), Cause::Recovery | Cause::DirectoryCopiedBack);
    one.is_open() || (is_recovery && !one.name.is_empty())
}

fn broken(one: &HistoryBreak, advice: &str) -> Error {
    let time = i64::try_from(one.wall_ms).ok().and_then(DateTime::from_timestamp_millis);
    let time = time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Secs, true);
    Error::HistoryBreak(format!(
        "the history of these keys was broken by {one} at {time}. {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(cause: Cause, end: u64, name: &str) -> HistoryBreaks {
        let name = name.to_owned();
        let one = HistoryBreak { cause: cause.into(), begin: 10, end, name, ..Default::default() };
        HistoryBreaks { revision: 20, breaks: vec![one] }
    }

    #[test]
    fn a_snapshot_fails_only_if_its_data_may_have_changed() {
        for (breaks, expected) in [
            (record(Cause::Restore, 0, "a"), [true, true, true]),
            (record(Cause::Recovery, 0, "a"), [false, true, true]),
            (record(Cause::Recovery, 20, "a"), [false, true, true]),
            (record(Cause::Recovery, 20, ""), [false, false, true]),
            (record(Cause::DestroyedRange, 20, "a"), [false, false, true]),
        ] {
            let readable = [9, 15, 21].map(|at| check_snapshot(&breaks, at, b"", b"").is_ok());
            assert_eq!(readable, expected, "{breaks:?}");
        }
    }

    #[test]
    fn a_watch_fails_with_the_cause_and_the_time_of_any_break() {
        let error = check_watch(&record(Cause::Restore, 20, "a"), 15, b"", b"").unwrap_err();
        assert!(error.is_history_break());
        assert!(error.to_string().contains("a restore at 1970-01-01T00:00:00Z"), "{error}");
        assert!(check_watch(&record(Cause::Restore, 20, "a"), 21, b"", b"").is_ok());
        let unfinished = check_watch(&record(Cause::Restore, 0, "a"), 21, b"", b"").unwrap_err();
        assert!(unfinished.is_history_break(), "{unfinished}");
    }

    #[test]
    fn a_slow_or_retried_read_needs_another_timestamp() {
        let mut known = KnownRevision::default();
        assert!(!known.is_current(Instant(1)));
        known.on_timestamp(0, Instant(1));
        assert!(known.is_current(Instant(2)));
        assert!(!known.is_current(Instant(1) + CURRENT_FOR));
        known.doubt(Instant(3));
        known.on_timestamp(0, Instant(2));
        assert!(!known.is_current(Instant(4)), "it was asked for before the retry");
        known.on_timestamp(0, Instant(4));
        assert!(known.is_current(Instant(5)));
    }
}
