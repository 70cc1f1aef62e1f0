//! Chooses the regions of a store that the balancer considers, so that all of them get their turn.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{RegionId, StoreId};

/// The least and the most regions of one slice.
const SLICE_REGIONS_MIN: usize = 8;
pub(crate) const SLICE_REGIONS_MAX: usize = 256;

/// The rounds of one search see the same slice of a store. The next search goes on behind it.
#[derive(Debug, Default)]
pub(crate) struct Slices {
    starts: BTreeMap<StoreId, RegionId>,
    next_starts: BTreeMap<StoreId, RegionId>,
}

impl Slices {
    /// About `length` of these regions of a store. After the last region comes the first.
    pub(super) fn of(
        &mut self,
        store: StoreId,
        regions: &BTreeSet<RegionId>,
        length: usize,
    ) -> Vec<RegionId> {
        let length = length.clamp(SLICE_REGIONS_MIN, SLICE_REGIONS_MAX);
        if regions.len() <= length {
            return regions.iter().copied().collect();
        }
        let start = self.starts.get(&store).copied().unwrap_or_default();
        let mut in_turn = regions.range(start..).chain(regions.range(..start)).copied();
        let slice = in_turn.by_ref().take(length).collect();
        self.next_starts.extend(in_turn.next().map(|following| (store, following)));
        slice
    }

    /// Ends a search.
    pub(crate) fn advance(&mut self) {
        self.starts.append(&mut self.next_starts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_search_goes_on_where_the_last_one_of_that_store_has_ended() {
        let regions = (1..=20).map(RegionId::new).collect();
        let mut slices = Slices::default();
        let slice = |slices: &mut Slices, store: u64| {
            Vec::from_iter(slices.of(store.into(), &regions, 8).into_iter().map(RegionId::get))
        };
        assert_eq!(slice(&mut slices, 1), Vec::from_iter(1..=8));
        assert_eq!(slice(&mut slices, 1), Vec::from_iter(1..=8), "the same search");
        slices.advance();
        assert_eq!(slice(&mut slices, 1), Vec::from_iter(9..=16));
        slices.advance();
        assert_eq!(slice(&mut slices, 1), [17, 18, 19, 20, 1, 2, 3, 4]);
        assert_eq!(slice(&mut slices, 2), Vec::from_iter(1..=8));
    }
}
