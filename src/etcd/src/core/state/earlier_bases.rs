//! The timestamps of a view's earlier bases.
//!
//! The stores keep old versions of the rows until garbage collection. So the value that a key had
//! at an old revision can usually be read from its row, at the timestamp of a base near that
//! revision. Nothing here holds garbage collection back.

use std::collections::VecDeque;

/// With two bases a second, this covers an hour.
const BASES_MAX: usize = 8192;

#[derive(Clone, Copy)]
pub(crate) struct EarlierBase {
    /// The revision that its rows have.
    pub(crate) revision: i64,
    pub(crate) timestamp: u64,
}

/// The oldest base is the first.
#[derive(Default)]
pub(crate) struct EarlierBases(VecDeque<EarlierBase>);

impl EarlierBases {
    pub(crate) fn add(&mut self, base: EarlierBase) {
        // Of two bases with one revision, the later one outlasts more garbage collections.
        self.0.pop_back_if(|last| last.revision == base.revision);
        if self.0.len() == BASES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(base);
    }

    /// The last base up to a revision and the first one after it, as far as they exist.
    pub(crate) fn around(&self, revision: i64) -> Vec<EarlierBase> {
        let later = self.0.partition_point(|base| base.revision <= revision);
        self.0.range(later.saturating_sub(1)..self.0.len().min(later + 1)).copied().collect()
    }

    /// Drops the bases up to one that garbage collection has passed.
    pub(crate) fn forget_up_to(&mut self, timestamp: u64) {
        self.0.retain(|base| base.timestamp > timestamp);
    }
}
