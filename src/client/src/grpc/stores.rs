//! Addresses of the stores and the connections to them.
//!
//! If an address is missing, the scheduler is asked for all addresses at once; also after a
//! connection has broken or has reached another store, because the store may have restarted at
//! another address. If the scheduler does not respond, the last known address is used. Concurrent
//! calls share one request, since a store that fails breaks the connection of all calls at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use parking_lot::Mutex;
use proto::ids::StoreId;

use super::link::{Link, LinkResult, Pending};
use super::scheduler::{Scheduler, SchedulerError};
use crate::core::raw_extension::RawExtension;
use crate::core::wire::{decode, encode_for};
use crate::core::{Attempt, StoreRequest};
use crate::region::NoResponse;

/// How long to wait for the scheduler if an address of the store is already known.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);

type Entries = Mutex<BTreeMap<StoreId, StoreEntry>>;

/// A request for all addresses, which puts them into the entries.
type Refresh = BoxFuture<'static, Result<(), String>>;

/// Addresses and connections by store.
#[derive(Debug)]
pub(crate) struct Stores {
    scheduler: Arc<Scheduler>,
    known: Arc<Entries>,
    last_refresh: Mutex<Option<WeakShared<Refresh>>>,
}

#[derive(Debug)]
struct StoreEntry {
    address: String,
    /// The connection, which is opened on first use.
    link: Option<Link>,
}

impl StoreEntry {
    /// Returns the link unless the store has moved. The old machine may never close it.
    fn into_link_to(self, address: &str) -> Option<Link> {
        let link = self.link?;
        if self.address == address {
            return Some(link);
        }
        link.close("the store has another address now");
        None
    }

    fn open_link(&self) -> Option<Link> {
        self.link.clone().filter(|link| !link.is_broken())
    }
}

impl Stores {
    /// Starts without any address.
    pub(crate) fn new(scheduler: Arc<Scheduler>) -> Stores {
        Stores { scheduler, known: Arc::default(), last_refresh: Mutex::default() }
    }

    /// The address of a store, unless that needs a request.
    pub(crate) fn cached_address(&self, store: StoreId) -> Option<String> {
        self.known.lock().get(&store).map(|entry| entry.address.clone())
    }

    /// Queues a request on the link to its store.
    pub(crate) async fn send(
        &self,
        request: &StoreRequest,
        extension: Option<&RawExtension>,
    ) -> Result<Pending, NoResponse> {
        let store = StoreId::from(request.peer.store_id);
        let link = self.link(store).await;
        let link = link.map_err(|reason| NoResponse { sent: false, reason })?;
        // The id is taken anew for each request, which has its timestamps by now.
        let node = self.scheduler.security.own_node();
        let support_id = node.and_then(|node| node.store_support.given_to(store));
        let mut command = encode_for(self.scheduler.cluster_id(), support_id, request);
        if let Some(extension) = extension {
            extension.on_request(&mut command);
        }
        link.start(command, request.body.size_bytes())
    }

    /// Reads the response to a request, and drops a link that has reached another store.
    pub(crate) fn decode(
        &self,
        request: &StoreRequest,
        mut response: LinkResult,
        extension: Option<&mut RawExtension>,
    ) -> Attempt {
        let store = StoreId::from(request.peer.store_id);
        if let (Some(extension), Ok(response)) = (extension, &mut response) {
            extension.on_response(response);
        }
        let attempt = match response {
            Ok(answer) => decode(answer).unwrap_or_else(|| Attempt::Lost {
                sent: true,
                reason: "a response to another command".to_owned(),
            }),
            Err(error) => Attempt::Lost { sent: error.sent, reason: error.reason },
        };
        if matches!(&attempt, Attempt::RegionError(error) if error.store_not_match.is_some())
            && let Some(known) = self.known.lock().get_mut(&store)
        {
            known.link = None;
        }
        attempt
    }

    /// Asks the scheduler for all stores. After a failure it returns the earlier list.
    pub(crate) async fn ids(&self) -> Vec<StoreId> {
        let _ = self.refresh().await;
        self.known_ids()
    }

    /// The stores of the scheduler's last list.
    pub(crate) fn known_ids(&self) -> Vec<StoreId> {
        self.known.lock().keys().copied().collect()
    }

    /// Whether the store was in the scheduler's last list.
    pub(crate) fn contains(&self, store: StoreId) -> bool {
        self.known.lock().contains_key(&store)
    }

    pub(crate) async fn link(&self, store: StoreId) -> Result<Link, String> {
        let known = self.known.lock().get(&store).map(StoreEntry::open_link);
        let refreshed = match known {
            Some(Some(link)) => return Ok(link),
            Some(None) => {
                tokio::time::timeout(REFRESH_TIMEOUT, self.refresh()).await.unwrap_or(Ok(()))
            }
            None => self.refresh().await,
        };
        let mut all = self.known.lock();
        let Some(known) = all.get_mut(&store) else {
            refreshed?;
            return Err(format!("store {store} is unknown to the scheduler or has been removed"));
        };
        // Another task may have opened it in the meantime.
        let link = known
            .open_link()
            .unwrap_or_else(|| Link::open(&known.address, &self.scheduler.security));
        known.link = Some(link.clone());
        Ok(link)
    }

    /// Joins the request for addresses that is under way, or starts one.
    pub(crate) fn refresh(&self) -> Shared<Refresh> {
        let mut last = self.last_refresh.lock();
        let running = last.as_ref().and_then(WeakShared::upgrade).filter(|r| r.peek().is_none());
        running.unwrap_or_else(|| {
            let scheduler = Arc::clone(&self.scheduler);
            let known = Arc::clone(&self.known);
            let refresh = async move { get_addresses(&scheduler, &known).await }.boxed().shared();
            // The request outlives its callers, who wait too briefly to pass over a frozen member.
            tokio::spawn(refresh.clone());
            *last = refresh.downgrade();
            refresh
        })
    }
}

/// Gets the addresses of all stores. Stores that were removed from the cluster are dropped.
async fn get_addresses(scheduler: &Scheduler, known: &Entries) -> Result<(), String> {
    let stores = scheduler.stores().await.map_err(SchedulerError::into_reason)?;
    let mut all = known.lock();
    let mut old = std::mem::take(&mut *all);
    for store in stores {
        let id = StoreId::from(store.id);
        let address = store.address;
        let link = old.remove(&id).and_then(|known| known.into_link_to(&address));
        if !address.is_empty() {
            all.insert(id, StoreEntry { address, link });
        }
    }
    Ok(())
}
