//! Asks the stores which parts of a range have changed, so that a reader need not ask every region.
//!
//! The stores that have led a part of the range are asked first, and the others only if keys are
//! left. [`internal::coverage`] adds up their answers. A store that fails only makes the result
//! larger, so the calls here have no errors.
//!
//! Tests: `tests/cluster/changed_ranges.rs` of the crate `server`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use internal::coverage::{Coverage, Question};
use internal::internalpb::ChangedRangesResponse;
use internal::internalpb::changes_client::ChangesClient;
use proto::ids::StoreId;
use proto::kvrpcpb::Context;
use tonic::Code;

use crate::client::Client;
use crate::core::Instant;
use crate::driver::Driver;
use crate::link::{RESPONSE_BYTES_MAX, identify};
use crate::watch::WatchRange;

/// The longest wait for a store. To read all its regions instead would burden it more.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// While a store is awaited, the others are asked again at this interval: they may have taken its
/// regions over.
const REPEAT_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before a store is asked again that has failed, and one that does not know the call.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);
/// While keys are left, the scheduler is asked for new stores at most at this interval.
const STORES_INTERVAL: Duration = Duration::from_secs(1);

/// A store's answer, or the pause before it is asked again.
type Outcome = Result<ChangedRangesResponse, Duration>;

impl Client {
    /// Tells which parts of a range have changed. That takes one request for each store, however
    /// many regions the range has, and reads no data.
    pub fn changed_ranges(&self, range: WatchRange) -> ChangedRanges {
        ChangedRanges {
            driver: Arc::clone(&self.driver),
            coverage: Coverage::new(range.start, range.end),
            failed: BTreeMap::new(),
            next_listing: Instant::default(),
        }
    }
}

/// See [`Client::changed_ranges`]. Keep it between calls: the stores then send only differences.
///
/// Each call returns ranges in ascending order. They may include keys that have not changed, such
/// as those of stores that do not answer. Dropping a call's future loses nothing.
pub struct ChangedRanges {
    driver: Arc<Driver>,
    coverage: Coverage,
    /// The stores whose last request has failed, and when they may be asked again.
    failed: BTreeMap<StoreId, Instant>,
    next_listing: Instant,
}

impl std::fmt::Debug for ChangedRanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangedRanges").finish_non_exhaustive()
    }
}

/// The requests of one round.
#[derive(Default)]
struct Requests {
    running: FuturesUnordered<BoxFuture<'static, (StoreId, Outcome)>>,
    awaited: BTreeSet<StoreId>,
    answered: BTreeSet<StoreId>,
}

impl ChangedRanges {
    /// The ranges that may have transactional commits in `(after, up_to]`, or may still get one.
    /// `up_to` must be a timestamp that the scheduler has handed out.
    pub async fn with_commits(&mut self, after: u64, up_to: u64) -> Vec<WatchRange> {
        self.ask(Question::Commits { after, up_to }).await
    }

    /// The ranges that may have locks. In the others, transactions commit only above `up_to`.
    pub async fn with_locks(&mut self, up_to: u64) -> Vec<WatchRange> {
        self.ask(Question::locks(up_to)).await
    }

    /// The ranges whose raw keys may have been written since the previous call began. If that was
    /// no call of this method, it is the whole range.
    pub async fn with_raw_writes(&mut self) -> Vec<WatchRange> {
        self.ask(Question::RawWrites).await
    }

    async fn ask(&mut self, question: Question) -> Vec<WatchRange> {
        let deadline = self.driver.now() + WAIT_MAX;
        let mut requests = Requests::default();
        let leading = self.coverage.begin_round(question);
        self.send(&mut requests, leading, question);
        self.await_answers(&mut requests, question, deadline).await;
        if !self.coverage.is_complete() {
            let mut others = self.all_stores().await;
            others.retain(|store| !requests.answered.contains(store));
            self.send(&mut requests, others, question);
            self.await_answers(&mut requests, question, deadline).await;
        }
        let unvouched = self.coverage.take_unvouched();
        unvouched
            .ranges()
            .map(|range| WatchRange { start: range.start_key, end: range.end_key })
            .collect()
    }

    /// Waits until all keys have a leader, or each store that was asked has answered once or failed.
    async fn await_answers(
        &mut self,
        requests: &mut Requests,
        question: Question,
        deadline: Instant,
    ) {
        let mut next_repeat = self.driver.now() + REPEAT_INTERVAL;
        while !requests.awaited.is_subset(&requests.answered) && !self.coverage.is_complete() {
            let outcome = tokio::select! {
                biased;
                outcome = requests.running.next() => outcome,
                () = self.driver.sleep_until(next_repeat.min(deadline)) => None,
            };
            if let Some((store, outcome)) = outcome {
                self.on_outcome(requests, store, outcome);
            } else if self.driver.now() >= deadline {
                for store in requests.awaited.difference(&requests.answered) {
                    self.on_failure(*store, FAILURE_PAUSE);
                }
                return;
            } else {
                self.send(requests, self.driver.stores.known_ids(), question);
                next_repeat = self.driver.now() + REPEAT_INTERVAL;
            }
        }
    }

    /// The stores of the cluster. The list is renewed in the background, unless there is none yet.
    async fn all_stores(&mut self) -> Vec<StoreId> {
        let stores = &self.driver.stores;
        let known = stores.known_ids();
        if known.is_empty() {
            return stores.ids().await;
        }
        if self.driver.now() >= self.next_listing {
            self.next_listing = self.driver.now() + STORES_INTERVAL;
            drop(stores.refresh());
        }
        known
    }

    /// Asks those of the stores that are neither awaited nor in their pause.
    fn send(&self, requests: &mut Requests, stores: Vec<StoreId>, question: Question) {
        let now = self.driver.now();
        for store in stores {
            let failed_until = self.failed.get(&store);
            if failed_until.is_some_and(|until| now < *until) || !requests.awaited.insert(store) {
                continue;
            }
            let driver = Arc::clone(&self.driver);
            let has_failed = failed_until.is_some();
            let mut request = self.coverage.request(store, question);
            let cluster_id = driver.scheduler.cluster_id();
            request.context = Some(Context { cluster_id, ..Context::default() });
            let call = async move {
                let link = driver.stores.link(store).await.map_err(|_| FAILURE_PAUSE)?;
                // A store that is away must not delay every round by an attempt to connect.
                let channel = if has_failed { link.open_channel() } else { link.channel().await };
                let channel = channel.ok_or(FAILURE_PAUSE)?;
                let mut client = ChangesClient::with_interceptor(channel, identify)
                    .max_decoding_message_size(RESPONSE_BYTES_MAX);
                outcome_of(client.changed_ranges(request).await)
            };
            requests.running.push(Box::pin(async move { (store, call.await) }));
        }
    }

    fn on_outcome(&mut self, requests: &mut Requests, store: StoreId, outcome: Outcome) {
        requests.awaited.remove(&store);
        match outcome {
            Ok(answer) => {
                self.failed.remove(&store);
                requests.answered.insert(store);
                self.coverage.on_answer(store, &answer);
            }
            Err(pause) => self.on_failure(store, pause),
        }
    }

    fn on_failure(&mut self, store: StoreId, pause: Duration) {
        self.failed.insert(store, self.driver.now() + pause);
    }
}

fn outcome_of(response: tonic::Result<tonic::Response<ChangedRangesResponse>>) -> Outcome {
    match response.map(tonic::Response::into_inner) {
        Ok(answer) if answer.region_error.is_some() => Err(FAILURE_PAUSE),
        // The reads of the regions will report what is wrong.
        Ok(answer) if !answer.error.is_empty() => Err(REFUSAL_PAUSE),
        Ok(answer) => Ok(answer),
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
            Err(REFUSAL_PAUSE)
        }
        Err(_) => Err(FAILURE_PAUSE),
    }
}
