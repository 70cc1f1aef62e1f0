//! The table of the stores' addresses, and the calls over the connections to them.
//!
//! If an address is missing, the scheduler is asked for all addresses at once; also after a
//! connection has broken or has reached another store, because the store may have restarted at
//! another address. If the scheduler does not respond, the last known address is used. Concurrent
//! calls share one request, since a store that fails breaks the connection of all calls at once.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use proto::flotillapb::WaitForWriteRequest;
use proto::ids::StoreId;
use proto::internalpb::changes_client::ChangesClient;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use proto::kvrpcpb;
use proto::limits::WAIT_FOR_WRITE_MS;
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::clock::Clock;
use super::link::{Link, NoResponse, Pending, RESPONSE_BYTES_MAX, identify};
use super::scheduler::{Scheduler, SchedulerError};
use super::shared_task::{STOPPING, spawn_shared};
use crate::core::wire::{decode, encode_for};
use crate::core::{Attempt, StoreRequest};
use crate::transport::{LateRequest, RawExtension, Response, StoreFailure};

/// How long to wait for the scheduler if an address of the store is already known.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);
const WAIT_FOR_WRITE_TIMEOUT: Duration = Duration::from_millis(2 * WAIT_FOR_WRITE_MS);

type Entries = Mutex<BTreeMap<StoreId, StoreEntry>>;

/// A request for all addresses, which puts them into the entries.
type Refresh = BoxFuture<'static, Result<(), String>>;

/// Addresses and connections by store.
#[derive(Debug)]
pub struct Stores {
    scheduler: Arc<Scheduler>,
    known: Arc<Entries>,
    /// The last request for all addresses, and when it began.
    last_refresh: Mutex<Option<(WeakShared<Refresh>, Instant)>>,
}

/// What a connection is used for.
#[derive(Clone, Copy)]
enum Purpose {
    Calls,
    /// The requests of watches that wait for writes. They have a connection of their own, because a
    /// store keeps the memory of a message until all of its requests are answered.
    Waits,
}

#[derive(Debug)]
struct StoreEntry {
    address: String,
    last_heartbeat: i64,
    /// The connection for each [`Purpose`], which is opened on first use.
    links: [Option<Link>; 2],
}

impl StoreEntry {
    /// Returns the links unless the store has moved. The old machine may never close them.
    fn into_links_to(self, address: &str) -> [Option<Link>; 2] {
        if self.address == address {
            return self.links;
        }
        for link in self.links.into_iter().flatten() {
            link.close("the store has another address now");
        }
        Default::default()
    }

    fn open_link(&self, purpose: Purpose) -> Option<Link> {
        self.links[purpose as usize].clone().filter(|link| !link.is_broken())
    }
}

impl Stores {
    /// Starts without any address.
    pub(super) fn new(scheduler: Arc<Scheduler>) -> Stores {
        Stores { scheduler, known: Arc::default(), last_refresh: Mutex::default() }
    }

    /// The stores of the scheduler's last list.
    pub(super) fn ids(&self) -> Vec<StoreId> {
        self.known.lock().keys().copied().collect()
    }

    /// The address of a store.
    pub fn address(&self, store: StoreId) -> Option<String> {
        self.known.lock().get(&store).map(|entry| entry.address.clone())
    }

    /// The address of the store whose heartbeat was the latest.
    pub fn address_of_any(&self) -> Option<String> {
        let known = self.known.lock();
        known.values().max_by_key(|entry| entry.last_heartbeat).map(|entry| entry.address.clone())
    }

    /// Whether a store has this address.
    pub fn has_address(&self, address: &str) -> bool {
        self.known.lock().values().any(|entry| entry.address == address)
    }

    /// Whether the scheduler was not asked for the addresses within this time.
    pub fn is_older_than(&self, age: Duration) -> bool {
        self.last_refresh.lock().as_ref().is_none_or(|(_, began)| began.elapsed() >= age)
    }

    /// Joins the request for addresses that is under way, or starts one.
    pub fn refresh(&self) -> Shared<Refresh> {
        let mut last = self.last_refresh.lock();
        let earlier = last.as_ref().and_then(|(refresh, _)| refresh.upgrade());
        earlier.filter(|refresh| refresh.peek().is_none()).unwrap_or_else(|| {
            let scheduler = Arc::clone(&self.scheduler);
            let known = Arc::clone(&self.known);
            // The request outlives its callers, who wait too briefly to pass over a frozen member.
            let request = async move { get_addresses(&scheduler, &known).await };
            let refresh = spawn_shared(request, Err(STOPPING.to_owned()));
            *last = refresh.downgrade().map(|refresh| (refresh, Instant::now()));
            refresh
        })
    }

    async fn link(&self, store: StoreId, purpose: Purpose) -> Result<Link, String> {
        let known = self.known.lock().get(&store).map(|entry| entry.open_link(purpose));
        let refreshed = match known {
            Some(Some(link)) => return Ok(link),
            Some(None) => timeout(REFRESH_TIMEOUT, self.refresh()).await.unwrap_or(Ok(())),
            None => self.refresh().await,
        };
        let mut all = self.known.lock();
        let Some(entry) = all.get_mut(&store) else {
            refreshed?;
            return Err(format!("store {store} is unknown to the scheduler or has been removed"));
        };
        // Another task may have opened it in the meantime.
        let open = || Link::open(&entry.address, &self.scheduler.security);
        let link = entry.open_link(purpose).unwrap_or_else(open);
        entry.links[purpose as usize] = Some(link.clone());
        Ok(link)
    }

    /// Queues a request on the link to its store.
    pub(super) async fn send<'a>(
        &'a self,
        request: &StoreRequest,
        extension: Option<&'a mut RawExtension>,
        clock: Clock,
    ) -> Response<'a> {
        let mut sent = match self.start(request, extension).await {
            Ok(sent) => sent,
            Err(reason) => return Response::InTime(Attempt::Lost { sent: false, reason }),
        };
        let sent_at = clock.now();
        let wait = sent.pending.time_to_silence.min(request.timeout);
        match timeout(wait, poll_fn(|context| sent.poll_response(context))).await {
            Ok(attempt) => Response::InTime(attempt),
            Err(_) => Response::Late(Box::new(sent), sent_at),
        }
    }

    /// An error says why the request was not sent.
    async fn start<'a>(
        &'a self,
        request: &StoreRequest,
        extension: Option<&'a mut RawExtension>,
    ) -> Result<Sent<'a>, String> {
        let store = StoreId::from(request.peer.store_id);
        let link = self.link(store, Purpose::Calls).await?;
        // The id is taken anew for each request, which has its timestamps by now.
        let node = self.scheduler.security.own_node();
        let support_id = node.and_then(|node| node.store_support.given_to(store));
        let mut command = encode_for(self.scheduler.cluster_id(), support_id, request);
        if let Some(extension) = &extension {
            extension.on_request(&mut command);
        }
        let pending = link.start(command, request.body.size_bytes());
        let pending = pending.map_err(|unsent| unsent.reason)?;
        Ok(Sent { stores: self, store, pending, extension })
    }

    pub(super) async fn wait_for_write(
        &self,
        store: StoreId,
        mut request: WaitForWriteRequest,
    ) -> Option<u64> {
        request.context = self.context();
        let link = self.link(store, Purpose::Waits).await.ok()?;
        let bytes = request.start_key.len() + request.end_key.len();
        match link.send(RequestCmd::WaitForWrite(request), bytes, WAIT_FOR_WRITE_TIMEOUT).await {
            // A response with an error has no mark.
            Ok(ResponseCmd::WaitForWrite(response)) if response.mark > 0 => Some(response.mark),
            _ => None,
        }
    }

    pub(super) async fn changed_ranges(
        &self,
        store: StoreId,
        mut request: ChangedRangesRequest,
        time_limit: Duration,
    ) -> Result<ChangedRangesResponse, StoreFailure> {
        request.context = self.context();
        let send = async |channel| {
            let client = ChangesClient::with_interceptor(channel, identify);
            client.max_decoding_message_size(RESPONSE_BYTES_MAX).changed_ranges(request).await
        };
        let answer = async { self.link(store, Purpose::Calls).await.ok()?.call(send).await };
        let answer = timeout(time_limit, answer).await.ok().flatten();
        match answer.ok_or(StoreFailure::Unavailable)?.map(tonic::Response::into_inner) {
            Ok(answer) if answer.region_error.is_some() => Err(StoreFailure::Unavailable),
            // The reads of the regions will report what is wrong.
            Ok(answer) if !answer.error.is_empty() => Err(StoreFailure::Refused),
            Ok(answer) => Ok(answer),
            Err(status) if status.code() == Code::PermissionDenied => Err(StoreFailure::Refused),
            Err(status) if status.code() == Code::Unimplemented => Err(StoreFailure::Unserved),
            Err(_) => Err(StoreFailure::Unavailable),
        }
    }

    /// The context of a request to a store as a whole.
    fn context(&self) -> Option<kvrpcpb::Context> {
        Some(kvrpcpb::Context { cluster_id: self.scheduler.cluster_id(), ..Default::default() })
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
        let links = old.remove(&id).map(|known| known.into_links_to(&address)).unwrap_or_default();
        if !address.is_empty() {
            all.insert(id, StoreEntry { address, last_heartbeat: store.last_heartbeat, links });
        }
    }
    Ok(())
}

/// A request on the link to its store.
struct Sent<'a> {
    stores: &'a Stores,
    store: StoreId,
    pending: Pending,
    extension: Option<&'a mut RawExtension>,
}

impl LateRequest for Sent<'_> {
    /// Also drops a link that has reached another store.
    fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<Attempt> {
        let mut response = match ready!(self.pending.poll_response(context)) {
            Ok(response) => response,
            Err(NoResponse { sent, reason }) => return Poll::Ready(Attempt::Lost { sent, reason }),
        };
        if let Some(extension) = &mut self.extension {
            extension.on_response(&mut response);
        }
        let attempt = decode(response).unwrap_or_else(|| Attempt::Lost {
            sent: true,
            reason: "a response to another command".to_owned(),
        });
        if matches!(&attempt, Attempt::RegionError(error) if error.store_not_match.is_some())
            && let Some(entry) = self.stores.known.lock().get_mut(&self.store)
        {
            entry.links[Purpose::Calls as usize] = None;
        }
        Poll::Ready(attempt)
    }

    fn until_silent(&self) -> BoxFuture<'static, ()> {
        self.pending.until_silent()
    }

    fn is_unsent(&self) -> bool {
        self.pending.is_unsent()
    }

    fn give_up(self: Box<Self>) -> bool {
        self.pending.give_up()
    }
}
