//! Which other stores are alive, that is, were heard from within an election timeout.
//!
//! Any message from a store counts, also a ping. Hibernated regions rely on the converse: if a
//! store has been silent for an election timeout, no peer here has heard from a leader on that
//! store for as long, whether the peer is hibernated or not, and may campaign.

use std::collections::BTreeMap;

use proto::ids::StoreId;

/// Stores remembered. Clusters are smaller; a hostile sender could name more.
pub(crate) const STORES_MAX: usize = 4096;

#[derive(Clone, Copy, Debug)]
struct Contact {
    tick: u64,
    silent: bool,
}

#[derive(Debug, Default)]
pub(crate) struct StoreLiveness {
    stores: BTreeMap<StoreId, Contact>,
}

impl StoreLiveness {
    /// Notes a message from `store`. Returns whether the store had been silent before, or unknown.
    pub(crate) fn record_contact(&mut self, store: StoreId, tick: u64) -> bool {
        if let Some(contact) = self.stores.get_mut(&store) {
            contact.tick = tick;
            return std::mem::take(&mut contact.silent);
        }
        if self.stores.len() < STORES_MAX {
            self.stores.insert(store, Contact { tick, silent: false });
        }
        true
    }

    /// Returns the stores that became silent with this tick: the last message is `timeout_ticks`
    /// old.
    pub(crate) fn tick(&mut self, tick: u64, timeout_ticks: u32) -> Vec<StoreId> {
        let mut silent = Vec::new();
        for (store, contact) in &mut self.stores {
            if !contact.silent && tick >= contact.tick + u64::from(timeout_ticks) {
                contact.silent = true;
                silent.push(*store);
            }
        }
        silent
    }

    /// Whether a store has been silent for an election timeout, or was never heard from.
    pub(crate) fn is_silent(&self, store: StoreId) -> bool {
        self.stores.get(&store).is_none_or(|contact| contact.silent)
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.stores.iter().filter(|(_, contact)| !contact.silent).map(|(store, _)| *store)
    }

    /// The tick of the last message from a store; 0 if there was none.
    pub(crate) fn last_contact_tick(&self, store: StoreId) -> u64 {
        self.stores.get(&store).map_or(0, |contact| contact.tick)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_reported_once_and_ends_with_a_message() {
        let (mut liveness, store) = (StoreLiveness::default(), StoreId::from(2));
        assert!(liveness.is_silent(store), "never heard from");
        assert!(liveness.record_contact(store, 5));
        assert!(!liveness.record_contact(store, 6));
        assert_eq!(liveness.tick(17, 12), []);
        assert_eq!(liveness.tick(18, 12), [store]);
        assert_eq!(liveness.tick(19, 12), [], "reported already");
        assert!(liveness.is_silent(store));
        assert!(liveness.record_contact(store, 20) && !liveness.is_silent(store));
        assert_eq!(liveness.last_contact_tick(store), 20);
    }

    #[test]
    fn the_number_of_stores_is_bounded() {
        let mut liveness = StoreLiveness::default();
        for id in 1..10_000 {
            liveness.record_contact(StoreId::from(id), 1);
        }
        assert_eq!(liveness.stores.len(), STORES_MAX);
    }
}
