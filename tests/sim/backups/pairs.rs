//! Counts which operations that rewrite history have met which readers of history.

use std::collections::BTreeMap;
use std::fmt;

/// An operation that rewrites history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// A recovery from a peer that lacks the last writes.
    LostWrites,
    /// A recovery of a region that has no peer left.
    LostRanges,
    /// A recovery after an outage that is longer than any backup process keeps its moments.
    LateRecovery,
    LostSchedulers,
    CopiedBack,
    Restore,
    InterruptedRestore,
    AbandonedRestore,
    Import,
    DestroyedRanges,
    /// Ranges are destroyed by stores that die before they close their breaks.
    UnclosedDestruction,
}

impl Operation {
    pub(super) const ALL: [Operation; 11] = [
        Operation::LostWrites,
        Operation::LostRanges,
        Operation::LateRecovery,
        Operation::LostSchedulers,
        Operation::CopiedBack,
        Operation::Restore,
        Operation::InterruptedRestore,
        Operation::AbandonedRestore,
        Operation::Import,
        Operation::DestroyedRanges,
        Operation::UnclosedDestruction,
    ];

    pub(super) fn loses_data(self) -> bool {
        matches!(self, Self::LostWrites | Self::LostRanges | Self::LateRecovery | Self::CopiedBack)
    }

    /// Whether a backup process may need a new base afterwards.
    pub(super) fn ends_chains(self) -> bool {
        self.loses_data() || self == Self::LostSchedulers
    }
}

/// Something that holds a position in history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    Save,
    ResumedSave,
    /// A backup process with retention.
    Follower,
    /// A running restore. Beside another restore, it is of another moment.
    Restore,
    Watch,
    Snapshot,
}

impl Reader {
    const ALL: [Reader; 6] = [
        Reader::Save,
        Reader::ResumedSave,
        Reader::Follower,
        Reader::Restore,
        Reader::Watch,
        Reader::Snapshot,
    ];
}

/// How often an operation has run while a reader held its position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairs(BTreeMap<(Operation, Reader), u64>);

impl Pairs {
    pub(super) fn count(&mut self, operation: Operation, reader: Reader) {
        *self.0.entry((operation, reader)).or_default() += 1;
    }

    /// Adds the counts of another drill.
    pub fn add(&mut self, other: &Pairs) {
        for (pair, count) in &other.0 {
            *self.0.entry(*pair).or_default() += count;
        }
    }

    /// The pairs that have never met.
    pub fn missing(&self) -> Vec<(Operation, Reader)> {
        let rows = Operation::ALL.map(|operation| Reader::ALL.map(|reader| (operation, reader)));
        rows.into_iter().flatten().filter(|pair| !self.0.contains_key(pair)).collect()
    }
}

/// A table with one row for each operation.
impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:20}", "operation × reader")?;
        for reader in Reader::ALL {
            write!(f, "{:>12}", format!("{reader:?}"))?;
        }
        for operation in Operation::ALL {
            write!(f, "\n{:20}", format!("{operation:?}"))?;
            for reader in Reader::ALL {
                write!(f, "{:>12}", self.0.get(&(operation, reader)).unwrap_or(&0))?;
            }
        }
        Ok(())
    }
}
