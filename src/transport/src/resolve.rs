//! Addresses of stores: requested from the scheduler, cached, and requested again after a
//! connection has failed.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::ids::StoreId;

/// The boxed future that [`Resolve::resolve`] returns, so that the trait is object-safe.
pub type ResolveFuture<'a> =
    Pin<Box<dyn Future<Output = Result<String, ResolveError>> + Send + 'a>>;

/// Why the address of a store could not be found.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// There is no such store, or it was removed.
    #[error("store {0} is unknown")]
    Unknown(StoreId),
    /// The scheduler did not respond: retry later.
    #[error("the address of store {store} could not be requested: {reason}")]
    Unavailable {
        /// The store whose address was requested.
        store: StoreId,
        /// The error message.
        reason: String,
    },
}

/// Finds the address of a store.
pub trait Resolve: Send + Sync + 'static {
    /// Returns the address as `host:port`. The caller sets a timeout.
    fn resolve(&self, store: StoreId) -> ResolveFuture<'_>;
}

/// Time for [`Resolve`] to return a newer address than the cached one.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// A cache of the addresses that a [`Resolve`] returned. After a failed connection the address is
/// requested again, but no connection waits for that: stores must reconnect within a lease, even
/// while the scheduler hangs. Clones share their state.
#[derive(Clone)]
pub(crate) struct AddressCache {
    source: Arc<dyn Resolve>,
    known: Arc<Mutex<BTreeMap<StoreId, CachedAddress>>>,
}

#[derive(Clone, Debug)]
struct CachedAddress {
    address: String,
    /// It was learned from elsewhere than the [`Resolve`], or a connection to it has failed.
    unconfirmed: bool,
}

impl AddressCache {
    pub(crate) fn new(source: Arc<dyn Resolve>) -> AddressCache {
        AddressCache { source, known: Arc::default() }
    }

    /// Returns the address, from the cache if there is one.
    pub(crate) async fn find(&self, store: StoreId) -> Result<String, ResolveError> {
        let known = self.known.lock().get(&store).map(|known| known.address.clone());
        match known {
            Some(address) => Ok(address),
            None => self.request(store).await,
        }
    }

    async fn request(&self, store: StoreId) -> Result<String, ResolveError> {
        let resolved = self.source.resolve(store).await;
        match &resolved {
            Ok(address) => {
                let confirmed = CachedAddress { address: address.clone(), unconfirmed: false };
                self.known.lock().insert(store, confirmed);
            }
            Err(ResolveError::Unknown(_)) => drop(self.known.lock().remove(&store)),
            Err(ResolveError::Unavailable { .. }) => {}
        }
        resolved
    }

    /// Records a failed connection, and requests the address again in a task of its own.
    pub(crate) fn refresh(&self, store: StoreId) {
        if let Some(known) = self.known.lock().get_mut(&store) {
            known.unconfirmed = true;
            let cache = self.clone();
            tokio::spawn(async move {
                let _ = tokio::time::timeout(REFRESH_TIMEOUT, cache.request(store)).await;
            });
        }
    }

    /// Learns an address from another source, unless a confirmed one is cached.
    pub(crate) fn learn(&self, store: StoreId, address: String) {
        let mut all = self.known.lock();
        match all.get_mut(&store) {
            Some(known) if !known.unconfirmed => {}
            Some(known) => known.address = address,
            None => drop(all.insert(store, CachedAddress { address, unconfirmed: true })),
        }
    }
}

impl std::fmt::Debug for AddressCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AddressCache").field("known", &self.known).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    struct Hanging;

    impl Resolve for Hanging {
        fn resolve(&self, _: StoreId) -> ResolveFuture<'_> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn a_reconnection_does_not_wait_for_the_scheduler() {
        let cache = AddressCache::new(Arc::new(Hanging));
        let store = StoreId::from(2);
        cache.learn(store, "store-2:20160".to_owned());
        cache.refresh(store);
        assert_eq!(cache.find(store).now_or_never(), Some(Ok("store-2:20160".to_owned())));
    }
}
