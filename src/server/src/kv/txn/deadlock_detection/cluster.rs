//! Sends wait events to the store that runs the cluster's deadlock detector.

use std::sync::Arc;
use std::time::Duration;

use admission::ConnectionKind;
use bytes::Bytes;
use parking_lot::Mutex;
use proto::flotillapb::DetectRequest;
use proto::flotillapb::deadlock_client::DeadlockClient;
use proto::ids::StoreId;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use txn::deadlock::Deadlock;

use super::service::{deadlock_from_wire, event_to_wire};
use super::{BATCH_MAX, DeadlockDetection, OnDeadlock, SharedDetector, WaitEvent};
use crate::scheduler_client::SchedulerClient;

/// Maximum number of queued events; further ones are dropped.
const QUEUED_MAX: usize = 16 * 1024;
/// How long the location of the detector is cached.
const LOCATION_TTL: Duration = Duration::from_secs(3);
/// Pause after a failed lookup or call.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Later responses are useless: lock waits are short.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Reports waits to the store that leads the region with the empty key.
pub(crate) struct ClusterDeadlockDetection {
    queue: mpsc::Sender<WaitEvent>,
    /// `start` takes the sender and the queue's receiving end.
    parts: Mutex<Option<(EventSender, mpsc::Receiver<WaitEvent>)>>,
    runtime: Handle,
}

impl ClusterDeadlockDetection {
    /// Must be called within a runtime. `detector` is the one that this store runs for the others.
    pub(crate) fn new(
        scheduler: Arc<SchedulerClient>,
        store: StoreId,
        cluster_id: u64,
        detector: Arc<SharedDetector>,
    ) -> ClusterDeadlockDetection {
        let (queue, events) = mpsc::channel(QUEUED_MAX);
        let sender = EventSender { scheduler, store, cluster_id, detector, location: None };
        let parts = Mutex::new(Some((sender, events)));
        ClusterDeadlockDetection { queue, parts, runtime: Handle::current() }
    }
}

impl DeadlockDetection for ClusterDeadlockDetection {
    fn start(&self, on_deadlock: OnDeadlock) {
        let Some((mut sender, mut events)) = self.parts.lock().take() else { return };
        self.runtime.spawn(async move {
            let mut batch = Vec::new();
            while events.recv_many(&mut batch, BATCH_MAX).await > 0 {
                for deadlock in sender.send(std::mem::take(&mut batch)).await {
                    on_deadlock(deadlock);
                }
            }
        });
    }

    fn report(&self, events: WaitEvent) {
        // A full queue drops the event; the wait still ends at its deadline.
        let _ = self.queue.try_send(events);
    }
}

#[derive(Clone)]
enum DetectorLocation {
    Local,
    Remote(Channel),
    Unknown,
}

struct EventSender {
    scheduler: Arc<SchedulerClient>,
    store: StoreId,
    cluster_id: u64,
    detector: Arc<SharedDetector>,
    /// The cached location and its expiry.
    location: Option<(DetectorLocation, Instant)>,
}

impl EventSender {
    async fn send(&mut self, batch: Vec<WaitEvent>) -> Vec<Deadlock> {
        match self.location().await {
            DetectorLocation::Local => self.detector.report(batch),
            DetectorLocation::Unknown => Vec::new(),
            DetectorLocation::Remote(channel) => {
                let news = batch.into_iter().map(event_to_wire).collect();
                let request = DetectRequest { cluster_id: self.cluster_id, news };
                let mut client = DeadlockClient::new(channel);
                match tokio::time::timeout(CALL_TIMEOUT, client.detect(request)).await {
                    Ok(Ok(response)) => {
                        let circles = response.into_inner().circles;
                        circles.into_iter().filter_map(deadlock_from_wire).collect()
                    }
                    Ok(Err(_)) | Err(_) => {
                        self.location =
                            Some((DetectorLocation::Unknown, Instant::now() + RETRY_PAUSE));
                        Vec::new()
                    }
                }
            }
        }
    }

    async fn location(&mut self) -> DetectorLocation {
        match &self.location {
            Some((location, until)) if Instant::now() < *until => location.clone(),
            _ => {
                let (location, ttl) = match self.find_detector().await {
                    Some(location) => (location, LOCATION_TTL),
                    None => (DetectorLocation::Unknown, RETRY_PAUSE),
                };
                self.location = Some((location.clone(), Instant::now() + ttl));
                location
            }
        }
    }

    async fn find_detector(&self) -> Option<DetectorLocation> {
        let leader = self.scheduler.region_by_key(Bytes::new()).await.ok()?.leader?;
        if leader.store_id == self.store.get() {
            return Some(DetectorLocation::Local);
        }
        let address = self.scheduler.store(leader.store_id.into()).await.ok()?.address;
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let endpoint = endpoint.connect_timeout(CALL_TIMEOUT);
        let endpoint = ConnectionKind::Server.mark(endpoint);
        Some(DetectorLocation::Remote(self.scheduler.security.connect_lazy(&endpoint)))
    }
}
