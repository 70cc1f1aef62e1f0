//! At the end of a run the scheduler's view of the cluster must match the stores: regions with
//! range, epoch, peers and leader; states of the stores; and region counts.

use super::Failure;
use proto::flotillapb::StoreLife;
use proto::metapb;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreSummary {
    pub life: StoreLife,
    /// Regions whose peer lists contain the store.
    pub regions: u64,
    /// Regions that the store reports.
    pub own_count: u64,
}

/// The cluster as seen by the scheduler, or by the stores.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterView {
    /// Regions by id, with the id of the leader's store.
    pub regions: BTreeMap<u64, (metapb::Region, Option<u64>)>,
    pub stores: BTreeMap<u64, StoreSummary>,
}

impl ClusterView {
    /// Adds a region. The order of its peers is irrelevant.
    pub fn region(&mut self, mut region: metapb::Region, leader: Option<u64>) {
        region.peers.sort_by_key(|peer| peer.id);
        self.regions.insert(region.id, (region, leader));
    }

    /// Number of regions with a peer on this store.
    pub fn count_on(&self, store: u64) -> u64 {
        let here = |(region, _): &&(metapb::Region, Option<u64>)| {
            region.peers.iter().any(|peer| peer.store_id == store)
        };
        self.regions.values().filter(here).count() as u64
    }
}

/// Compares the scheduler's view with the actual state. A store that is `Draining` in `truth` was
/// asked to drain: the request may have been lost, or be completed. One that is `Offline` has lost
/// its disk.
pub fn compare(scheduler: &ClusterView, actual: &ClusterView) -> Result<(), Failure> {
    let fail = |what: String| Err(Failure::new("the scheduler's view matches the cluster", what));
    for (id, region) in &actual.regions {
        let found = scheduler.regions.get(id);
        if found != Some(region) {
            return fail(format!("region {id} is {region:?}, but the scheduler has {found:?}"));
        }
    }
    if let Some(id) = scheduler.regions.keys().find(|id| !actual.regions.contains_key(id)) {
        return fail(format!("the scheduler still has region {id}, which was merged"));
    }
    for (id, expected) in &actual.stores {
        let Some(found) = scheduler.stores.get(id) else {
            if expected.life == StoreLife::Offline {
                // The store was lost before it was registered.
                continue;
            }
            return fail(format!("the scheduler does not know store {id}"));
        };
        if !is_possible(expected.life, found.life) {
            return fail(format!(
                "store {id} is {:?}, but the scheduler has {:?}",
                expected.life, found.life
            ));
        }
        let reports =
            !matches!(expected.life, StoreLife::Offline) && found.life != StoreLife::Tombstone;
        let counts = found.regions == expected.regions
            && (!reports
                || found.own_count == expected.own_count && found.own_count == found.regions);
        if !counts {
            return fail(format!("store {id} is {expected:?}, but the scheduler has {found:?}"));
        }
    }
    match scheduler.stores.keys().find(|id| !actual.stores.contains_key(id)) {
        None => Ok(()),
        Some(id) => fail(format!("the scheduler has store {id}, which never joined")),
    }
}

fn is_possible(actual: StoreLife, scheduler: StoreLife) -> bool {
    use StoreLife::{Disconnected, Down, Draining, Offline, Tombstone, Up};
    match actual {
        Draining => matches!(scheduler, Up | Draining | Tombstone),
        Offline => matches!(scheduler, Disconnected | Down | Draining | Offline | Tombstone),
        other => scheduler == other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;

    fn view() -> ClusterView {
        let peer = |id, store_id| metapb::Peer { id, store_id, ..Default::default() };
        let region = |id, start: &'static [u8], end: &'static [u8]| metapb::Region {
            id,
            start_key: start.into(),
            end_key: end.into(),
            region_epoch: Some(metapb::RegionEpoch { conf_ver: 2, version: 3 }),
            peers: vec![peer(10 * id, 1), peer(10 * id + 1, 2)],
        };
        let mut view = ClusterView::default();
        view.region(region(2, b"", b"m"), Some(1));
        view.region(region(4, b"m", b""), Some(2));
        for store in [1, 2] {
            let regions = view.count_on(store);
            let life = StoreLife::Up;
            view.stores.insert(store, StoreSummary { life, regions, own_count: regions });
        }
        view
    }

    /// Each kind of difference must be detected.
    #[test]
    fn differences_are_detected() {
        assert_eq!(compare(&view(), &view()), Ok(()));
        type Plant = fn(&mut ClusterView);
        let planted: [(&str, Plant); 9] = [
            ("region 4 is", |scheduler| drop(scheduler.regions.remove(&4))),
            ("still has region 6", |scheduler| {
                let (mut other, leader) = scheduler.regions[&4].clone();
                other.id = 6;
                scheduler.region(other, leader);
            }),
            ("region 2 is", |scheduler| {
                let epoch = metapb::RegionEpoch { conf_ver: 1, version: 3 };
                scheduler.regions.get_mut(&2).expect("found").0.region_epoch = Some(epoch);
            }),
            ("region 2 is", |scheduler| {
                scheduler.regions.get_mut(&2).expect("found").0.peers.truncate(1);
            }),
            ("region 2 is", |scheduler| scheduler.regions.get_mut(&2).expect("found").1 = Some(2)),
            ("does not know store 2", |scheduler| {
                scheduler.stores.remove(&2);
            }),
            ("but the scheduler has Down", |scheduler| {
                scheduler.stores.get_mut(&2).expect("found").life = StoreLife::Down;
            }),
            ("regions: 1", |scheduler| scheduler.stores.get_mut(&2).expect("found").regions = 1),
            ("own_count: 3", |scheduler| {
                scheduler.stores.get_mut(&2).expect("found").own_count = 3
            }),
        ];
        for (expected, plant) in planted {
            let mut scheduler = view();
            plant(&mut scheduler);
            assert_fails(compare(&scheduler, &view()), expected);
        }
    }

    #[test]
    fn a_draining_store_may_be_in_several_states() {
        let mut actual = view();
        actual.stores.get_mut(&2).expect("found").life = StoreLife::Draining;
        for (life, ok) in [
            (StoreLife::Up, true),
            (StoreLife::Draining, true),
            (StoreLife::Tombstone, true),
            (StoreLife::Down, false),
            (StoreLife::Offline, false),
        ] {
            let mut scheduler = actual.clone();
            scheduler.stores.get_mut(&2).expect("found").life = life;
            assert_eq!(compare(&scheduler, &actual).is_ok(), ok, "{life:?}");
        }
    }
}
