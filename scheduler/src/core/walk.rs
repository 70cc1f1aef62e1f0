//! Reads of many regions, in short steps between which the scheduler serves timestamps.
//!
//! A walk is no snapshot: each region is seen as it was in one step.

use bytes::Bytes;
use proto::flotillapb::RegionView;

use super::cluster::region_info::before_end;
use super::{Error, RegionInfo, Scheduler};

/// The most regions that one step looks at.
pub(crate) const REGIONS_PER_STEP: usize = 256;

/// A read that is under way.
pub(crate) trait Walk {
    type Output;

    /// Reads the next regions. Returns whether more follow.
    fn step(&mut self, core: &Scheduler, unix_ms: u64) -> Result<bool, Error>;

    fn finish(self) -> Self::Output;
}

impl Scheduler {
    /// Takes all steps of a walk at once.
    pub(super) fn complete<W: Walk>(&self, mut walk: W, unix_ms: u64) -> Result<W::Output, Error> {
        while walk.step(self, unix_ms)? {}
        Ok(walk.finish())
    }
}

/// A description of a region.
pub(crate) trait HasRange {
    /// The start key and the end key.
    fn range(&self) -> (Bytes, Bytes);
}

impl HasRange for RegionInfo {
    fn range(&self) -> (Bytes, Bytes) {
        (self.meta.start_key.clone(), self.meta.end_key.clone())
    }
}

impl HasRange for RegionView {
    fn range(&self) -> (Bytes, Bytes) {
        let range = self.region.as_ref().map(|meta| (meta.start_key.clone(), meta.end_key.clone()));
        range.unwrap_or_default()
    }
}

/// Collects regions in key order. They never overlap, even if regions merge between two steps.
pub(crate) struct RangeScan<T> {
    start: Bytes,
    limit: usize,
    /// Where the next step starts.
    next_key: Bytes,
    found: Vec<T>,
}

impl<T: HasRange> RangeScan<T> {
    pub(crate) fn new(start: Bytes, limit: usize) -> Self {
        Self { next_key: start.clone(), start, limit, found: Vec::new() }
    }

    /// Takes a step. `read` returns up to a number of regions, from the one that contains a key on.
    pub(crate) fn step(
        &mut self,
        read: impl FnOnce(&Bytes, usize) -> Result<Vec<T>, Error>,
    ) -> Result<bool, Error> {
        let wanted = (self.limit - self.found.len()).min(REGIONS_PER_STEP);
        let mut regions = read(&self.next_key, wanted)?;
        let Some((first_start, _)) = regions.first().map(T::range) else { return Ok(false) };
        let has_merged = |last: &mut T| before_end(&first_start, &last.range().1);
        if let Some(outdated) = self.found.pop_if(has_merged) {
            self.next_key = outdated.range().0.max(self.start.clone());
            return Ok(true);
        }
        let is_full = regions.len() == wanted;
        self.next_key = regions.last().map(|last| last.range().1).unwrap_or_default();
        self.found.append(&mut regions);
        Ok(is_full && self.found.len() < self.limit && !self.next_key.is_empty())
    }

    /// Makes room for a number of regions. Otherwise a later step would copy all that were found.
    pub(crate) fn reserve(&mut self, count: usize) {
        if self.found.capacity() < count.min(self.limit) {
            // Regions may split during the scan.
            let total = (count + count / 8).min(self.limit);
            self.found.reserve_exact(total - self.found.len());
        }
    }

    pub(crate) fn finish(self) -> Vec<T> {
        self.found
    }
}
