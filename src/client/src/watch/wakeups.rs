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
use proto::kvrpcpb::Context;
use proto::limits::WAIT_FOR_WRITE_MS;
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;

use crate::client::Client;
use crate::core::Instant;
use crate::grpc::Driver;
use crate::key_range::KeyRange;

const TIMEOUT: Duration = Duration::from_millis(2 * WAIT_FOR_WRITE_MS);
/// Pause before a store that has failed is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The interval at which the scheduler is asked for new stores.
const STORES_INTERVAL: Duration = Duration::from_secs(10);

/// The mark of a store that has not answered.
const NO_MARK: u64 = 0;

enum Event {
    Mark(StoreId, u64),
    Stores(Vec<StoreId>),
}

pub(super) struct Wakeups {
    driver: Arc<Driver>,
    request: WaitForWriteRequest,
    marks: BTreeMap<StoreId, u64>,
    running: FuturesUnordered<BoxFuture<'static, Event>>,
    /// The stores that have answered, and have to be asked again.
    answered: Vec<StoreId>,
    is_woken: bool,
}

impl Wakeups {
    pub(super) fn new(client: &Client, range: &KeyRange, raw: bool) -> Wakeups {
        let context = Some(Context { cluster_id: client.cluster_id(), ..Context::default() });
        let start_key = range.start.clone();
        let end_key = range.end.clone();
        let request = WaitForWriteRequest { context, start_key, end_key, raw, mark: NO_MARK };
        let (marks, running, answered) = Default::default();
        let driver = Arc::clone(&client.driver);
        let wakeups = Wakeups { driver, request, marks, running, answered, is_woken: false };
        wakeups.list_stores(Duration::ZERO);
        wakeups
    }

    /// Waits until `earliest`, and then for a write, but no longer than until `latest`. The caller
    /// must read afterwards. Dropping the future loses nothing.
    pub(super) async fn wait(&mut self, earliest: Instant, latest: Instant) {
        let driver = Arc::clone(&self.driver);
        // A timer takes a millisecond even if its time has come.
        if driver.now() < earliest {
            driver.sleep_until(earliest).await;
        }
        while !self.is_woken && driver.now() < latest {
            for store in std::mem::take(&mut self.answered) {
                self.ask(store);
            }
            tokio::select! {
                Some(event) = self.running.next() => self.on_event(event),
                () = driver.sleep_until(latest) => {}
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
                self.is_woken |= self.marks.insert(store, mark).unwrap_or(NO_MARK) != mark;
                self.answered.push(store);
            }
            Event::Stores(stores) => {
                for store in stores {
                    self.marks.entry(store).or_insert_with(|| {
                        self.answered.push(store);
                        NO_MARK
                    });
                }
                self.list_stores(STORES_INTERVAL);
            }
        }
    }

    fn list_stores(&self, after: Duration) {
        let driver = Arc::clone(&self.driver);
        // The watches of a client ask at the same moment, and so share one call.
        let at = driver.now().0.next_multiple_of(after.as_nanos().max(1) as u64);
        self.running.push(Box::pin(async move {
            driver.sleep_until(Instant(at)).await;
            Event::Stores(driver.transport.waiting_links.ids().await)
        }));
    }

    fn ask(&mut self, store: StoreId) {
        let driver = Arc::clone(&self.driver);
        let mark = self.marks[&store];
        if !driver.transport.waiting_links.contains(store) {
            self.marks.remove(&store);
            return;
        }
        let request = WaitForWriteRequest { mark, ..self.request.clone() };
        self.running.push(Box::pin(async move {
            let new = wait_at(&driver, store, request).await;
            if (mark, new) == (NO_MARK, NO_MARK) {
                let at = driver.now().0.next_multiple_of(RETRY_PAUSE.as_nanos() as u64);
                driver.sleep_until(Instant(at)).await;
            }
            Event::Mark(store, new)
        }));
    }
}

async fn wait_at(driver: &Driver, store: StoreId, request: WaitForWriteRequest) -> u64 {
    let Ok(link) = driver.transport.waiting_links.link(store).await else { return NO_MARK };
    let bytes = request.start_key.len() + request.end_key.len();
    match link.send(RequestCmd::WaitForWrite(request), bytes, TIMEOUT).await {
        // A response with an error has no mark.
        Ok(ResponseCmd::WaitForWrite(response)) => response.mark,
        _ => NO_MARK,
    }
}
