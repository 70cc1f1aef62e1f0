//! The notes about load that no placement can spread.

use scheduler::overview::{HotSpot, HotSpotKind, Overview};

pub(super) fn hot_spot_notes(overview: &Overview) -> Vec<String> {
    let total: u64 = overview.stores.iter().map(|store| store.work).sum();
    let mean = (total as f64 / overview.stores.len() as f64).max(1.0);
    let note = |HotSpot { kind, key, region, store, work }: &HotSpot| {
        let times = *work as f64 / mean;
        (*kind == HotSpotKind::KeysInOrder).then(|| {
            format!(
                "requests go through the keys in ascending or descending order, and are now at \
                 \"{key}\". So region {region} gives store {store} {times:.1} times the work of an \
                 average store, and more stores would not help. Unless this is a load or an export \
                 that will end, begin the keys with a hash or the number of a shard"
            )
        })
    };
    overview.hot_spots.iter().filter_map(note).collect()
}

#[cfg(test)]
mod tests {
    use scheduler::overview::Store;

    use super::*;

    #[test]
    fn a_note_names_the_key_the_store_and_a_remedy() {
        let store = |work| Store { work, ..Store::default() };
        let spot = |kind| HotSpot { kind, key: "orders/17".into(), region: 7, store: 2, work: 500 };
        let overview = Overview {
            stores: [50, 500, 50].map(store).into(),
            hot_spots: [HotSpotKind::Unknown, HotSpotKind::KeysInOrder].map(spot).into(),
            ..Overview::default()
        };
        let [note] = &hot_spot_notes(&overview)[..] else { panic!("one note") };
        for part in ["\"orders/17\"", "store 2 2.5 times", "a hash"] {
            assert!(note.contains(part), "{note}");
        }
    }
}
