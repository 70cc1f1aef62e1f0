//! Waits until a range may have been written.
//!
//! One `WaitForWrite` is kept at every store, whichever regions it leads, so that changes of
//! leaders need no attention. It is sent again only when the watch waits again, and the store then
//! answers at once if there was a write in between.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use proto::flotillapb::WaitForWriteRequest;
use proto::ids::StoreId;

use crate::client::Client;
use crate::core::Instant;
use crate::key_range::KeyRange;
use crate::transport::Transport;

/// Pause before a store that has failed is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The interval at which the scheduler is asked for new stores.
const STORES_INTERVAL: Duration = Duration::from_secs(10);

enum Event {
    Mark(StoreId, Option<u64>),
    Stores(Vec<StoreId>),
}

pub(super) struct Wakeups {
    transport: Arc<dyn Transport>,
    request: WaitForWriteRequest,
    /// The last mark of each store, unless it has not answered.
    marks: BTreeMap<StoreId, Option<u64>>,
    running: FuturesUnordered<BoxFuture<'static, Event>>,
    /// The stores that have answered, and have to be asked again.
    answered: Vec<StoreId>,
    is_woken: bool,
}

impl Wakeups {
    pub(super) fn new(client: &Client, range: &KeyRange, raw: bool) -> Wakeups {
        let start_key = range.start.clone();
        let end_key = range.end.clone();
        let request = WaitForWriteRequest { start_key, end_key, raw, ..Default::default() };
        let (marks, running, answered) = Default::default();
        let transport = Arc::clone(&client.shared.transport);
        let wakeups = Wakeups { transport, request, marks, running, answered, is_woken: false };
        wakeups.list_stores(Duration::ZERO);
        wakeups
    }

    /// Waits until `earliest`, and then for a write, but no longer than until `latest`. The caller
    /// must read afterwards. Dropping the future loses nothing.
    pub(super) async fn wait(&mut self, earliest: Instant, latest: Instant) {
        let transport = Arc::clone(&self.transport);
        // A timer takes a millisecond even if its time has come.
        if transport.now() < earliest {
            transport.sleep_until(earliest).await;
        }
        while !self.is_woken && transport.now() < latest {
            for store in std::mem::take(&mut self.answered) {
                self.ask(store);
            }
            tokio::select! {
                biased;
                Some(event) = self.running.next() => self.on_event(event),
                () = transport.sleep_until(latest) => {}
            }
        }
        while let Some(Some(event)) = self.running.next().now_or_never() {
            self.on_event(event);
        }
        self.is_woken = false;
    }

    /// Makes the next wait end at its earliest time.
    pub(super) fn repeat(&mut self) {
        self.is_woken = true;
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Mark(store, mark) => {
                self.is_woken |= self.marks.insert(store, mark).flatten() != mark;
                self.answered.push(store);
            }
            Event::Stores(stores) => {
                for store in stores {
                    self.marks.entry(store).or_insert_with(|| {
                        self.answered.push(store);
                        None
                    });
                }
                self.list_stores(STORES_INTERVAL);
            }
        }
    }

    fn list_stores(&self, after: Duration) {
        let transport = Arc::clone(&self.transport);
        // The watches of a client ask at the same moment, and so share one call.
        let at = next_multiple(transport.now(), after);
        self.running.push(Box::pin(async move {
            transport.sleep_until(at).await;
            // After a failure the earlier list stays.
            transport.refresh_stores().await;
            Event::Stores(transport.known_stores())
        }));
    }

    fn ask(&mut self, store: StoreId) {
        if !self.transport.known_stores().contains(&store) {
            self.marks.remove(&store);
            return;
        }
        let transport = Arc::clone(&self.transport);
        let mark = self.marks[&store];
        let request =
            WaitForWriteRequest { mark: mark.unwrap_or_default(), ..self.request.clone() };
        self.running.push(Box::pin(async move {
            let new = transport.wait_for_write(store, request).await;
            if mark.is_none() && new.is_none() {
                transport.sleep_until(next_multiple(transport.now(), RETRY_PAUSE)).await;
            }
            Event::Mark(store, new)
        }));
    }
}

fn next_multiple(now: Instant, interval: Duration) -> Instant {
    Instant(now.0.next_multiple_of(interval.as_nanos().max(1) as u64))
}
