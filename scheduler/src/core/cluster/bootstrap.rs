//! Plans the first regions of a cluster.
//!
//! Two regions cover the key space: `["", S)` and `[S, "")`, where `S` is the memcomparable
//! encoding of sixteen `ff` bytes, above every practical key. So the region that holds the data has
//! an end key: some published raw clients that scan up to the last region would otherwise start
//! again at the first key.
//!
//! The plan is made once, when the configured number of stores has registered, and is persisted in
//! the same change as the last of these registrations. Every store then creates the same initial
//! state for its regions (epoch (1, 1)), so no snapshot is needed.

use std::ops::Range;

use bytes::Bytes;
use proto::flotillapb::InitialPlan;
use proto::ids::StoreId;
use proto::{codec, metapb};

/// Number of initial regions.
const REGIONS: u64 = 2;

/// The boundary between the two first regions.
pub fn sentinel() -> Bytes {
    codec::encode(&[0xff; 16])
}

/// Number of ids needed for a plan with this many replicas.
pub(super) fn ids_wanted(replicas: u32) -> u64 {
    REGIONS * (1 + u64::from(replicas))
}

/// Places the first regions. `stores` are ordered by id and at least `replicas` many; `ids` are
/// `ids_wanted(replicas)` fresh ids.
pub(crate) fn plan(stores: &[StoreId], replicas: u32, mut ids: Range<u64>) -> InitialPlan {
    assert!(replicas > 0 && stores.len() >= replicas as usize, "enough stores for a plan");
    assert_eq!(ids.end - ids.start, ids_wanted(replicas), "one id per region and peer");
    let mut next_id = || ids.next().expect("counted above");
    let ranges = [(Bytes::new(), sentinel()), (sentinel(), Bytes::new())];
    let mut regions = Vec::new();
    for (position, (start_key, end_key)) in ranges.into_iter().enumerate() {
        let id = next_id();
        // The second region starts with the second store, so that with more stores than replicas
        // its peers are placed differently.
        let mut peers = Vec::new();
        for store in stores.iter().cycle().skip(position).take(replicas as usize) {
            peers.push(metapb::Peer { id: next_id(), store_id: store.get(), ..Default::default() });
        }
        let region_epoch = Some(metapb::RegionEpoch { conf_ver: 1, version: 1 });
        regions.push(metapb::Region { id, start_key, end_key, region_epoch, peers });
    }
    InitialPlan { regions }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stores(count: u64) -> Vec<StoreId> {
        (1..=count).map(StoreId::new).collect()
    }

    #[test]
    fn the_first_regions_tile_the_key_space_at_encoded_boundaries() {
        let plan = plan(&stores(3), 3, 100..108);
        let [low, high] = &plan.regions[..] else { panic!("{plan:?}") };
        assert_eq!((&low.start_key[..], &high.end_key[..]), (&b""[..], &b""[..]));
        assert_eq!(low.end_key, high.start_key);
        assert_eq!(codec::decode(&low.end_key).unwrap(), vec![0xff; 16]);
        for region in &plan.regions {
            assert_eq!(region.region_epoch, Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }));
            let mut peer_stores: Vec<_> = region.peers.iter().map(|peer| peer.store_id).collect();
            peer_stores.sort();
            assert_eq!(peer_stores, [1, 2, 3]);
        }
        let ids = plan.regions.iter().flat_map(|region| {
            std::iter::once(region.id).chain(region.peers.iter().map(|peer| peer.id))
        });
        assert_eq!(ids.collect::<Vec<_>>(), (100..108).collect::<Vec<_>>());
    }

    #[test]
    fn with_more_stores_than_replicas_no_store_holds_two_peers_of_a_region() {
        let plan = plan(&stores(5), 3, 1..9);
        let peer_stores = |at: usize| -> Vec<u64> {
            plan.regions[at].peers.iter().map(|peer| peer.store_id).collect()
        };
        assert_eq!((peer_stores(0), peer_stores(1)), (vec![1, 2, 3], vec![2, 3, 4]));
    }
}
