//! The rule by which everything that holds a position in history is checked against the
//! scheduler's record of breaks.
//!
//! A *break* is an interval in which the data of a range have changed in a way that their versions
//! do not tell. Whoever causes one opens it before the first change, and closes it after the last.
//! So a reader reads first, then gets the record, and asks [`HistoryBreaks::after`] for its
//! position. If that finds nothing, what it has read is of one history.

use std::fmt;

use crate::escape::show;
use crate::flotillapb::history_break::Cause;
use crate::flotillapb::{HistoryBreak, HistoryBreaks};

impl HistoryBreaks {
    /// The breaks of the keys in `[start, end)` that had not ended at the timestamp `position`, the
    /// oldest first. An empty `end` is unbounded.
    pub fn after<'a>(
        &'a self,
        position: u64,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = &'a HistoryBreak> {
        let later = self.breaks.iter().filter(move |one| one.is_open() || position < one.end);
        later.filter(move |one| one.overlaps(start, end))
    }
}

impl HistoryBreak {
    /// Whether its operation runs, or was interrupted.
    pub fn is_open(&self) -> bool {
        self.end == 0
    }

    /// Whether its range has a key of `[start, end)`. An empty `end` is unbounded.
    pub fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        let begins_before_end = end.is_empty() || self.start_key < end;
        begins_before_end && (self.end_key.is_empty() || start < &self.end_key[..])
    }
}

impl Cause {
    /// Whether snapshots from before the break may now give other data. The other causes only add
    /// versions.
    pub fn rewrites_past(self) -> bool {
        !matches!(self, Cause::Restore | Cause::Import | Cause::GatewayEdit)
    }

    /// Whether data may be gone that nobody wanted to delete.
    pub fn is_loss(self) -> bool {
        matches!(self, Cause::Unknown | Cause::Recovery | Cause::DirectoryCopiedBack)
    }
}

/// Names the operation and its range, as a noun phrase.
impl fmt::Display for HistoryBreak {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.cause() {
            Cause::Unknown => "a recovery or a destroyed range",
            Cause::Recovery => "a recovery from lost stores",
            Cause::Restore if self.is_open() => "an unfinished restore",
            Cause::Restore => "a restore",
            Cause::Import if self.is_open() => "an unfinished import",
            Cause::Import => "an import",
            Cause::GatewayEdit => "a command that wrote into the data of a gateway",
            Cause::DestroyedRange => "a destroyed range",
            Cause::DirectoryCopiedBack => "a recovery from a copy of a data directory",
            Cause::SchedulersRecovered => "a recovery of the schedulers",
        })?;
        let start = show(&self.start_key);
        match (self.start_key.is_empty(), self.end_key.is_empty()) {
            (true, true) => Ok(()),
            (false, true) => write!(f, " (the keys from \"{start}\" on)"),
            (_, false) => write!(f, " (the keys from \"{start}\" to \"{}\")", show(&self.end_key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_broken(end_of_break: u64, position: u64, start: &str, end: &str) -> bool {
        let only = HistoryBreak {
            start_key: "m".into(),
            end_key: "p".into(),
            begin: 10,
            end: end_of_break,
            ..HistoryBreak::default()
        };
        let record = HistoryBreaks { revision: 1, breaks: vec![only] };
        record.after(position, start.as_bytes(), end.as_bytes()).next().is_some()
    }

    #[test]
    fn a_position_is_valid_from_the_end_of_a_break_on() {
        let broken = [5, 10, 19, 20].map(|position| is_broken(20, position, "", ""));
        assert_eq!(broken, [true, true, true, false]);
        assert!(is_broken(0, u64::MAX, "", ""), "an open break has no end");
    }

    #[test]
    fn a_break_concerns_only_the_ranges_that_it_overlaps() {
        assert!(is_broken(20, 5, "a", "m\0") && is_broken(20, 5, "o", ""));
        assert!(!is_broken(20, 5, "a", "m") && !is_broken(20, 5, "p", ""));
    }
}
