//! Asks the stores which parts of a range have changed, so that a reader need not ask every region.
//!
//! The stores that have led a part of the range are asked first, and the others only if keys are
//! left. [`proto::coverage`] adds up their answers. A store that fails only makes the result
//! larger, and is no error. A store that lacks the call is one.
//!
//! No round waits for a store that has failed. A *probe* asks it in the background until it
//! answers.
//!
//! Tests: `src/server/tests/cluster/changed_ranges.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use proto::coverage::{Coverage, Question};
use proto::ids::StoreId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use tokio::sync::oneshot;

use crate::client::Client;
use crate::core::Instant;
use crate::error::{Error, Result};
use crate::key_range::KeyRange;
use crate::transport::{StoreFailure, TaskHandle, Transport};

/// The longest wait for a store. To read all its regions instead would burden it more.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Beside a store that refuses the call, the answers never tell that a silent one leads nothing any
/// more. So the wait is then this short.
const WAIT_BESIDE_REFUSAL: Duration = Duration::from_millis(100);
/// While a store is awaited, the others are asked again at this interval: they may have taken its
/// regions over.
const REPEAT_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(5))
    .without_max_times();
/// While keys are left, the scheduler is asked for new stores at most at this interval.
const STORES_INTERVAL: Duration = Duration::from_secs(1);

type Outcome = std::result::Result<ChangedRangesResponse, StoreFailure>;

/// Ends when its store answers again or is removed, and is cancelled when it is dropped.
struct Probe {
    failure: StoreFailure,
    task: TaskHandle<()>,
}

impl Client {
    /// Tells which parts of a range have changed. That takes one request for each store, however
    /// many regions the range has, and reads no data.
    pub fn changed_ranges(&self, range: KeyRange) -> ChangedRanges {
        ChangedRanges {
            transport: Arc::clone(&self.shared.transport),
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
    transport: Arc<dyn Transport>,
    coverage: Coverage,
    /// The stores whose last request has failed.
    failed: BTreeMap<StoreId, Probe>,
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
    pub async fn with_commits(&mut self, after: u64, up_to: u64) -> Result<Vec<KeyRange>> {
        self.ask(Question::Commits { after, up_to }).await
    }

    /// The ranges that may have locks. In the others, transactions commit only above `up_to`.
    pub async fn with_locks(&mut self, up_to: u64) -> Result<Vec<KeyRange>> {
        self.ask(Question::locks(up_to)).await
    }

    /// The ranges whose raw keys may have been written since the previous call began. If that was
    /// no call of this method, it is the whole range.
    pub async fn with_raw_writes(&mut self) -> Result<Vec<KeyRange>> {
        self.ask(Question::RawWrites).await
    }

    /// Works like [`ChangedRanges::with_raw_writes`]. The stores then hold further raw writes for
    /// less than 100 ms, and each keeps a snapshot for `reader`. Also returns the snapshots' ids.
    pub async fn hold_raw_writes(&mut self, reader: u64) -> Result<(Vec<KeyRange>, Vec<u64>)> {
        let written = self.ask(Question::Hold { reader }).await?;
        Ok((written, self.coverage.snapshots()))
    }

    /// Ends the holds of `reader` in the background. A store that is not reached ends its own.
    pub fn release_raw_writes(&self, reader: u64) {
        for store in self.transport.known_stores() {
            let request = self.coverage.release(store, reader);
            drop(self.call(store, request));
        }
    }

    async fn ask(&mut self, question: Question) -> Result<Vec<KeyRange>> {
        self.failed.retain(|_, probe| (&mut probe.task).now_or_never().is_none());
        let has_refusal = self.failed.values().any(|probe| probe.failure == StoreFailure::Refused);
        let deadline =
            self.transport.now() + if has_refusal { WAIT_BESIDE_REFUSAL } else { WAIT_MAX };
        let mut requests = Requests::default();
        let leading = self.coverage.begin_round(question);
        self.send(&mut requests, leading, question);
        self.await_answers(&mut requests, question, deadline).await?;
        if !self.coverage.is_complete() {
            let mut others = self.all_stores().await;
            others.retain(|store| !requests.answered.contains(store));
            self.send(&mut requests, others, question);
            self.await_answers(&mut requests, question, deadline).await?;
        }
        let unattested = self.coverage.take_unattested();
        let ranges = unattested.ranges();
        Ok(ranges.map(|range| KeyRange { start: range.start_key, end: range.end_key }).collect())
    }

    /// Waits until all keys have a leader, or each store that was asked has answered once or
    /// failed.
    async fn await_answers(
        &mut self,
        requests: &mut Requests,
        question: Question,
        deadline: Instant,
    ) -> Result<()> {
        let mut next_repeat = self.transport.now() + REPEAT_INTERVAL;
        while !requests.awaited.is_subset(&requests.answered) && !self.coverage.is_complete() {
            let outcome = tokio::select! {
                biased;
                outcome = requests.running.next() => outcome,
                () = self.transport.sleep_until(next_repeat.min(deadline)) => None,
            };
            if let Some((store, outcome)) = outcome {
                self.on_outcome(requests, store, question, outcome)?;
            } else if self.transport.now() >= deadline {
                for store in requests.awaited.difference(&requests.answered) {
                    self.on_failure(*store, question, StoreFailure::Unavailable);
                }
                break;
            } else {
                self.send(requests, self.transport.known_stores(), question);
                next_repeat = self.transport.now() + REPEAT_INTERVAL;
            }
        }
        Ok(())
    }

    /// The stores of the cluster. The list is renewed in the background, unless there is none yet.
    async fn all_stores(&mut self) -> Vec<StoreId> {
        let known = self.transport.known_stores();
        if known.is_empty() {
            self.transport.refresh_stores().await;
            return self.transport.known_stores();
        }
        if self.transport.now() >= self.next_listing {
            self.next_listing = self.transport.now() + STORES_INTERVAL;
            drop(self.transport.refresh_stores());
        }
        known
    }

    /// Asks those of the stores that are not awaited, and have not failed.
    fn send(&self, requests: &mut Requests, stores: Vec<StoreId>, question: Question) {
        for store in stores {
            if self.failed.contains_key(&store) || !requests.awaited.insert(store) {
                continue;
            }
            let outcome = self.call(store, self.coverage.request(store, question));
            let outcome =
                outcome.map(move |ended| (store, ended.unwrap_or(Err(StoreFailure::Unavailable))));
            requests.running.push(outcome.boxed());
        }
    }

    /// The call outlasts its round, so that a late answer ends the silence of its link.
    fn call(&self, store: StoreId, request: ChangedRangesRequest) -> oneshot::Receiver<Outcome> {
        let (sender, outcome) = oneshot::channel();
        let transport = Arc::clone(&self.transport);
        self.transport.spawn(Box::pin(async move {
            // Sending fails if the round has ended.
            let _ = sender.send(transport.changed_ranges(store, request, WAIT_MAX).await);
        }));
        outcome
    }

    fn on_outcome(
        &mut self,
        requests: &mut Requests,
        store: StoreId,
        question: Question,
        outcome: Outcome,
    ) -> Result<()> {
        requests.awaited.remove(&store);
        match outcome {
            Ok(answer) => {
                requests.answered.insert(store);
                self.coverage.on_answer(store, &answer);
            }
            Err(StoreFailure::Unserved) => {
                let reason = format!("store {store} does not serve the call ChangedRanges");
                return Err(Error::Refused(reason));
            }
            Err(failure) => self.on_failure(store, question, failure),
        }
        Ok(())
    }

    fn on_failure(&mut self, store: StoreId, question: Question, failure: StoreFailure) {
        let request =
            ChangedRangesRequest { hold_for: 0, ..self.coverage.request(store, question) };
        let task = self.transport.spawn_owned(probe(Arc::clone(&self.transport), store, request));
        self.failed.insert(store, Probe { failure, task });
    }
}

/// The answer is not used, so the next round asks from the same version.
async fn probe(transport: Arc<dyn Transport>, store: StoreId, request: ChangedRangesRequest) {
    for pause in PROBE_PAUSES.build() {
        transport.sleep(pause).await;
        if !transport.known_stores().contains(&store)
            || transport.changed_ranges(store, request.clone(), WAIT_MAX).await.is_ok()
        {
            return;
        }
    }
}
