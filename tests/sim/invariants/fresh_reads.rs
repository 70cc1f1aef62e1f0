//! I7 and I8 by index (Raft thesis §6.4): a read is served only by a store that has applied
//! everything acknowledged before the read began.
//!
//! The histories of the clients show a stale read only if another client wrote the same key just
//! before. Comparing indexes detects every one.

use super::Failure;
use std::collections::BTreeMap;

/// Highest index that a leader has applied, and may have acknowledged, by region.
#[derive(Debug, Default)]
pub struct FreshReads {
    acknowledged: BTreeMap<u64, u64>,
}

impl FreshReads {
    /// A leader has applied entries up to `index`.
    pub fn acknowledged(&mut self, region: u64, index: u64) {
        let last = self.acknowledged.entry(region).or_default();
        *last = index.max(*last);
    }

    /// The index that a read starting now must include.
    pub fn position(&self, region: u64) -> u64 {
        self.acknowledged.get(&region).copied().unwrap_or_default()
    }

    /// Checks a read that must include `position`, on a store that has applied up to `applied`.
    pub fn served(
        store: usize,
        region: u64,
        applied: u64,
        position: u64,
        by: &str,
    ) -> Result<(), Failure> {
        if applied >= position {
            return Ok(());
        }
        let what = format!(
            "store {} serves a read of region {region} by {by} at index {applied}, though \
             {position} was acknowledged before",
            store + 1
        );
        Err(Failure::new("I7 stale read", what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;

    #[test]
    fn a_stale_read_is_detected() {
        let mut checker = FreshReads::default();
        checker.acknowledged(1, 9);
        checker.acknowledged(1, 8);
        let position = checker.position(1);
        assert_eq!(FreshReads::served(0, 1, 9, position, "lease"), Ok(()));
        assert_fails(FreshReads::served(0, 1, 8, position, "lease"), "I7 stale read");
    }
}
