//! Fault coverage: which kinds of faults coincided with which changes of the cluster. Faults on an
//! idle cluster test little, so `make sim` fails if some combination never occurred in many seeds.

use super::faults::FaultKind;
use super::time::Nanos;
use std::collections::{BTreeMap, VecDeque};

/// A change of the cluster, recorded when it takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    Split,
    /// A merge was prepared, committed or rolled back.
    Merge,
    ConfChange,
    /// Leadership is transferred.
    Transfer,
    /// A snapshot is being sent.
    Snapshot,
    LogGc,
    /// A region became idle or active.
    Idle,
    /// A scheduler node became leader.
    SchedulerFailover,
    Destroy,
    ConsistencyCheck,
    Prewrite,
    Commit,
    /// A transaction's lock is resolved by another client.
    ResolveLock,
    /// Another scheduler node begins to allocate timestamps.
    TimestampService,
}

impl Change {
    pub const ALL: [Change; 14] = [
        Change::Split,
        Change::Merge,
        Change::ConfChange,
        Change::Transfer,
        Change::Snapshot,
        Change::LogGc,
        Change::Idle,
        Change::SchedulerFailover,
        Change::Destroy,
        Change::ConsistencyCheck,
        Change::Prewrite,
        Change::Commit,
        Change::ResolveLock,
        Change::TimestampService,
    ];
}

/// Number of coincidences by fault and change.
pub type Coverage = BTreeMap<(FaultKind, Change), u64>;

/// Counts coincidences: a fault and a change within `window` of each other.
#[derive(Debug, Default)]
pub struct FaultCoverage {
    window: Nanos,
    faults: VecDeque<(Nanos, FaultKind)>,
    changes: VecDeque<(Nanos, Change)>,
    pub coverage: Coverage,
}

impl FaultCoverage {
    pub fn new(window: Nanos) -> FaultCoverage {
        FaultCoverage { window, ..FaultCoverage::default() }
    }

    pub fn fault(&mut self, now: Nanos, kind: FaultKind) {
        self.forget(now);
        for (_, change) in &self.changes {
            *self.coverage.entry((kind, *change)).or_default() += 1;
        }
        self.faults.push_back((now, kind));
    }

    pub fn change(&mut self, now: Nanos, change: Change) {
        self.forget(now);
        for (_, kind) in &self.faults {
            *self.coverage.entry((*kind, change)).or_default() += 1;
        }
        if self.changes.back() != Some(&(now, change)) {
            self.changes.push_back((now, change));
        }
    }

    fn forget(&mut self, now: Nanos) {
        let window = self.window;
        let old = |at: Nanos| now.saturating_sub(at) > window;
        while self.faults.front().is_some_and(|(at, _)| old(*at)) {
            self.faults.pop_front();
        }
        while self.changes.front().is_some_and(|(at, _)| old(*at)) {
            self.changes.pop_front();
        }
    }
}

/// Formats the counts, one row per kind of fault.
pub fn table(coverage: &Coverage) -> String {
    use std::fmt::Write;
    let mut text = format!("{:18}", "fault × change");
    for change in Change::ALL {
        let _ = write!(text, " {:>10.10}", format!("{change:?}"));
    }
    for kind in FaultKind::ALL {
        let _ = write!(text, "\n{:18}", format!("{kind:?}"));
        for change in Change::ALL {
            let count = coverage.get(&(kind, change)).copied().unwrap_or_default();
            let _ = write!(text, " {count:>10}");
        }
    }
    text
}

/// Combinations that never occurred.
pub fn empty_cells(coverage: &Coverage) -> Vec<(FaultKind, Change)> {
    let cells =
        FaultKind::ALL.into_iter().flat_map(|kind| Change::ALL.map(|change| (kind, change)));
    cells.filter(|cell| !coverage.contains_key(cell)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_events_within_the_window_coincide() {
        let mut coverage = FaultCoverage::new(Nanos::secs(1));
        coverage.change(Nanos::secs(1), Change::Split);
        coverage.fault(Nanos::secs(2), FaultKind::Crash);
        coverage.change(Nanos::secs(3), Change::Merge);
        coverage.change(Nanos::secs(9), Change::Destroy);
        let met: Vec<_> = coverage.coverage.keys().copied().collect();
        let expected = [(FaultKind::Crash, Change::Split), (FaultKind::Crash, Change::Merge)];
        assert_eq!(met, expected);
        let empty = empty_cells(&coverage.coverage);
        assert_eq!(empty.len(), FaultKind::ALL.len() * Change::ALL.len() - 2);
        assert!(table(&coverage.coverage).lines().count() == FaultKind::ALL.len() + 1);
    }
}
