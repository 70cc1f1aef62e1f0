//! The support ids that a store gives to other stores, for the threads that forward requests.
//!
//! A request that carries such an id counts as that store's answer to a ping. The rules are in
//! `src/raftstore/src/store_leases`.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use crate::ids::StoreId;

/// The ids by the store that holds them. Clones share their state.
///
/// An id proves something only about the moment at which it is read here. So it must be read after
/// the request, with all its timestamps, is known, and must not be kept for a later request.
#[derive(Clone, Debug, Default)]
pub struct SupportIds(Arc<RwLock<BTreeMap<StoreId, u64>>>);

impl SupportIds {
    /// Replaces all ids. Once this has returned, no thread can read an earlier one.
    pub fn replace(&self, ids: BTreeMap<StoreId, u64>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = ids;
    }

    /// The id that is now given to `store`.
    pub fn given_to(&self, store: StoreId) -> Option<u64> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&store).copied()
    }

    /// The ids that are now given to any store.
    pub fn all(&self) -> Vec<u64> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).values().copied().collect()
    }
}
