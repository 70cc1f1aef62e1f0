//! The notes about load that no placement can spread.

use scheduler::overview::{HotSpot, HotSpotKind, Overview};

pub(super) fn hot_spot_notes(overview: &Overview) -> Vec<String> {
    let total: u64 = overview.stores.iter().map(|store| store.work).sum();
    let mean = (total as f64 / overview.stores.len() as f64).max(1.0);
    let note = |HotSpot { kind, key, region, store, work }: &HotSpot| {
        let times = *work as f64 / mean;
        let effect = format!(
            "So region {region} gives store {store} {times:.1} times the work of an average store, \
             and more stores would not help"
        );
        match kind {
            HotSpotKind::HotKey => Some(format!(
                "the key \"{key}\" is hot, and one key cannot be divided. {effect}. Cache its value \
                 in the clients, or spread it over several keys"
            )),
            HotSpotKind::KeysInOrder => Some(format!(
                "requests go through the keys in ascending or descending order, and are now at \
                 \"{key}\". {effect}. Unless this is a load or an export that will end, begin the \
                 keys with a hash or the number of a shard"
            )),
            HotSpotKind::Unknown => None,
        }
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
            hot_spots: [HotSpotKind::HotKey, HotSpotKind::KeysInOrder].map(spot).into(),
            ..Overview::default()
        };
        let [hot, ascending] = &hot_spot_notes(&overview)[..] else { panic!("two notes") };
        for note in [hot, ascending] {
            assert!(note.contains("\"orders/17\"") && note.contains("store 2 2.5 times"), "{note}");
        }
        assert!(hot.contains("several keys") && ascending.contains("a hash"));
    }
}
