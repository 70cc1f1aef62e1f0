//! Executes the waiting writes in batches, and commits each batch as the next record.
//!
//! The writer does not wait long for a read: behind a write to a region without a majority, all
//! others would time out, and leases would expire. It defers such a request. The caller then tries
//! the reads by itself, and sends the request again when they have succeeded.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{ready, select, try_join};
use tokio::sync::mpsc;

use super::commit::Sealed;
use super::pipeline::{AttemptTimes, Ended, Executed, Pipeline};
use super::place::{Committed, Evidence, Place, PlaceFinder};
use super::queue::{Batch, Pending, Room, WriteQueue};
use crate::core::error::{Error, Result};
use crate::core::kv::prefetch::prefetch_values;
use crate::core::kv::request::Outcome;
use crate::core::log::tail::Tail;
use crate::core::state::draft::Draft;
use crate::core::state::view::{Prefetched, View};
use crate::core::store::Space;
use crate::core::tasks::Tasks;

/// The first batch after a pause takes this many requests, and each later one about as many as fit.
/// So the large values that many waiting requests replace are not read all at once.
const BATCH_REQUESTS_FIRST: usize = 16;
const PAUSE: Duration = Duration::from_millis(100);
/// A batch takes no further request after this time, which only reads of ranges need.
const BATCH_TIME: Duration = Duration::from_millis(20);
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How an attempt at a batch has ended.
enum Attempt {
    /// Its first requests have left the queue, and their record has to be committed.
    Executed(Box<Executed>),
    /// Its first requests have these outcomes, and need no record.
    Unchanged(Vec<Result<Outcome>>),
    /// Another gateway has written the record.
    Lost,
    /// Nothing is decided, and the next batch may differ.
    Postponed,
}

pub(crate) struct Writer {
    tail: Arc<Tail>,
    waiting: WriteQueue,
    /// What the last attempt has read for requests that still wait.
    prefetched: Option<Arc<Prefetched>>,
    /// What the next batch may hold, unless the backlog is full.
    room: Room,
    /// The weight of the log with the last record of this gateway, until it may write another.
    written: Option<u64>,
    /// The weight of the renewals that were written during the present wait for the backlog.
    excess_weight: u64,
    places: PlaceFinder,
    pipeline: Pipeline,
}

impl Writer {
    pub(crate) fn new(tail: Arc<Tail>) -> Writer {
        Writer {
            pipeline: Pipeline::new(Arc::clone(&tail)),
            tail,
            waiting: WriteQueue::default(),
            prefetched: None,
            room: Room::Shared(BATCH_REQUESTS_FIRST),
            written: None,
            excess_weight: 0,
            places: PlaceFinder::default(),
        }
    }

    pub(crate) async fn run(self, arrivals: mpsc::UnboundedReceiver<Pending>) {
        let tail = Arc::clone(&self.tail);
        let timestamps = Arc::clone(&self.places.timestamps);
        select(Box::pin(self.write_batches(arrivals)), Box::pin(timestamps.fetch_ahead(&tail)))
            .await;
    }

    async fn write_batches(mut self, mut arrivals: mpsc::UnboundedReceiver<Pending>) {
        let mut commits = Tasks::default();
        while let Some(batch) = commits.run_until(self.execute_next(&mut arrivals)).await {
            commits.start(self.pipeline.push(*batch));
        }
    }

    /// Executes batches until one has a record. Returns `None` at the end.
    async fn execute_next(
        &mut self,
        arrivals: &mut mpsc::UnboundedReceiver<Pending>,
    ) -> Option<Box<Executed>> {
        while self.collect(arrivals).await {
            if self.yields_to_writer() {
                continue;
            }
            let Some(mut batch) = self.next_batch() else {
                self.tail.store.sleep(BACKLOG_POLL_INTERVAL).await;
                continue;
            };
            match self.attempt(&mut batch).await {
                Ok(Attempt::Executed(executed)) => return Some(executed),
                Ok(Attempt::Unchanged(outcomes)) => self.answer(outcomes),
                Ok(Attempt::Lost) => self.places.turns.note_loss(),
                Ok(Attempt::Postponed) => {}
                Err(error) => self.recover_or_fail(batch.len(), error).await,
            }
            // The records in flight may be the reason why the attempt has none.
            self.pipeline.await_fates().await;
        }
        None
    }

    /// Waits until there is work and room for it, and queues what has arrived. Returns `false` at
    /// the end.
    async fn collect(&mut self, arrivals: &mut mpsc::UnboundedReceiver<Pending>) -> bool {
        self.follow_pipeline(arrivals).await;
        // Other gateways would wait for a turn that is not taken.
        if self.waiting.is_empty() && !self.places.turns.has_asked() {
            self.prefetched = None;
            self.places.turns.end_race();
            let idle_since = self.tail.store.now();
            let Some(first) = arrivals.recv().await else { return false };
            if self.tail.store.now() - idle_since >= PAUSE {
                self.room = Room::Shared(BATCH_REQUESTS_FIRST);
            }
            self.waiting.push(first);
        }
        self.queue_arrived(arrivals);
        true
    }

    fn queue_arrived(&mut self, arrivals: &mut mpsc::UnboundedReceiver<Pending>) {
        while let Ok(pending) = arrivals.try_recv() {
            self.waiting.push(pending);
        }
    }

    /// Takes the ends of commits, until no record is in flight, or the next can go early.
    async fn follow_pipeline(&mut self, arrivals: &mut mpsc::UnboundedReceiver<Pending>) {
        loop {
            self.waiting.remove_abandoned();
            let has_room = self.pipeline.has_room();
            let goes_early = has_room && self.pipeline.is_worth_record(self.waiting.len());
            tokio::select! {
                biased;
                ended = self.pipeline.pop() => match ended {
                    Some(ended) => self.on_commit_ended(ended).await,
                    None => return,
                },
                () = ready(()), if goes_early => return,
                Some(pending) = arrivals.recv(), if has_room => {
                    self.waiting.push(pending);
                    self.queue_arrived(arrivals);
                }
            }
        }
    }

    async fn on_commit_ended(&mut self, ended: Ended) {
        let Ended { sealed, times, report } = ended;
        self.places.turns.note_attempt(self.tail.store.now() - times.began, times.execution);
        match report.result {
            Ok(commit_ts) => {
                let head = sealed.record.head;
                self.places.last = Some(Committed { head, commit_ts });
                self.places.turns.end_race();
                self.note_record(sealed.previous.log_weight, head.log_weight);
            }
            Err(error) => Box::pin(self.on_commit_failed(report.unanswered, error)).await,
        }
    }

    /// All later records in flight fail too. The error concerns those that the store may have
    /// accepted. The requests of the others have had no effect, and are executed again.
    async fn on_commit_failed(&mut self, mut requests: Vec<Pending>, error: Error) {
        self.places.last = None;
        let mut count = requests.len();
        while let Some(mut later) = self.pipeline.pop().await {
            requests.append(&mut later.report.unanswered);
            if later.report.may_be_chained() {
                count = requests.len();
            }
        }
        let are_all_renewals = requests[..count].iter().all(Pending::is_renewal);
        self.waiting.put_back(requests);
        match error {
            error if error.is_conflict() => {
                self.tail.counters.log_conflicts.increment();
                self.places.turns.note_loss();
            }
            // A request must not fail for the size or the kind of the others in its batch.
            Error::NoSpace if count > 1 && !are_all_renewals => self.room = Room::Exclusive,
            error if error.is_undetermined() => self.fail(count, &Error::Timeout),
            error => self.recover_or_fail(count, error).await,
        }
    }

    /// Ends the first `count` requests with an error, unless a newer view mends it.
    async fn recover_or_fail(&mut self, count: usize, error: Error) {
        if let Err(error) = Box::pin(self.tail.recover(error)).await {
            self.fail(count, &error);
        }
    }

    fn fail(&mut self, count: usize, error: &Error) {
        self.answer((0..count).map(|_| Err(error.clone())).collect());
    }

    /// Hands the requests back if another gateway can execute them. Returns whether any has left.
    fn yields_to_writer(&mut self) -> bool {
        !self.places.turns.has_asked() && self.tail.is_following() && self.waiting.hand_back()
    }

    /// The view for the first waiting requests.
    fn view(&self) -> View {
        let view = self.tail.view();
        if self.waiting.iter().next().is_some_and(|first| !first.is_rehearsed) {
            return view.with_read_timeout(&self.tail.store);
        }
        view
    }

    /// A gateway waits only for its own record. A slow one learns late what is applied, so beside
    /// busy ones it would always find the backlog full.
    fn is_in_full_backlog(&self, written: u64) -> bool {
        let view = self.tail.view.borrow();
        let applied = view.base.applied.log_weight;
        written > applied && view.head.log_weight - applied > self.tail.limits.backlog_weight_max
    }

    /// Returns `None` if all requests must wait for the backlog. Renewals need not, because other
    /// gateways go on expiring leases. Their limit bounds the memory if the log is never applied.
    fn next_batch(&mut self) -> Option<Batch> {
        if let Some(written) = self.written
            && !self.is_in_full_backlog(written)
        {
            self.written = None;
        }
        if self.written.is_none() {
            self.excess_weight = 0;
            return Some(self.waiting.select(self.room));
        }
        if self.excess_weight >= self.tail.limits.backlog_weight_max / 2 {
            return None;
        }
        let batch = self.waiting.select(Room::RenewalsOnly);
        if batch.renewals > 0 { Some(batch) } else { None }
    }

    /// Notes a record that has taken the log from one weight to another. Renewals that pass a full
    /// backlog do not prolong the wait of the other requests.
    fn note_record(&mut self, weight_before: u64, weight_after: u64) {
        match self.written {
            Some(_) => self.excess_weight += weight_after - weight_before,
            None => self.written = Some(weight_after),
        }
    }

    /// Cuts a batch to the requests that were executed, and sizes the next one by their number.
    fn cut(&mut self, batch: &mut Batch, executed: usize) {
        let others = executed - batch.renewals;
        self.room = match self.room {
            unchanged if others == 0 => unchanged,
            _ if others < batch.others => Room::Shared(2 * others),
            Room::Shared(others_max) => Room::Shared(others_max.max(4 * others)),
            Room::Exclusive | Room::RenewalsOnly => Room::Shared(4 * others),
        };
        batch.others = others;
    }

    /// Executes a batch and drafts its record. The batch is cut to the requests that fit, so an
    /// error concerns exactly those that it has afterwards.
    async fn attempt(&mut self, batch: &mut Batch) -> Result<Attempt> {
        let began = self.tail.store.now();
        let Some(place) = self.find_place(batch).await? else { return Ok(Attempt::Postponed) };
        if self.yields_to_writer() {
            return Ok(Attempt::Postponed);
        }
        let Some(mut draft) = self.begin_draft(&place, batch).await? else {
            return Ok(Attempt::Lost);
        };

        let unchanged = draft.view.head;
        let executing_since = self.tail.store.now();
        let uses_reserve = self.tail.space.is_raised();
        let outcomes = self.execute(&mut draft, batch, uses_reserve).await?;
        let execution_time = self.tail.store.now() - executing_since;
        self.cut(batch, outcomes.len());
        // A turn ends only with a record.
        if draft.view.head == unchanged && place.evidence != Evidence::Turn {
            return self.confirm(&place, outcomes).await;
        }

        let space = space_for(&draft, uses_reserve);
        let sealed = Sealed::new(&self.tail, draft, place.previous, place.stamp, space)?;
        Ok(Attempt::Executed(Box::new(Executed {
            sealed,
            requests: outcomes.iter().map(|_| self.waiting.pop()).collect(),
            outcomes,
            commit_ts_min: place.commit_ts_min,
            is_uncontested: place.evidence == Evidence::Written,
            times: AttemptTimes { began, execution: execution_time },
        })))
    }

    /// Finds the place of the record, and meanwhile reads the rows of its requests.
    async fn find_place(&mut self, batch: &Batch) -> Result<Option<Place>> {
        let mut view = self.view();
        view.prefetched = self.prefetched.take();
        let finding = self.places.find(&self.tail, self.pipeline.newest());
        let (place, ()) = try_join(finding, view.prefetch(&batch.rows)).await?;
        self.prefetched = view.prefetched;
        Ok(place)
    }

    /// Returns `None` if the place is known to be taken.
    async fn begin_draft(&mut self, place: &Place, batch: &Batch) -> Result<Option<Draft>> {
        let mut view = self.view();
        self.pipeline.extend(&mut view);
        if view.head != place.previous {
            return Ok(None);
        }
        view.prefetched = self.prefetched.take();
        view.prefetch(&batch.rows).await?;
        self.prefetched.clone_from(&view.prefetched);
        prefetch_values(&view, &batch.valued_keys).await?;
        view.head = view.head.next(place.moment, self.tail.writer, place.turn_bits);
        view.stamped_by = place.moment.stamped_by;
        Ok(Some(Draft::new(view, &self.tail.limits)))
    }

    /// Settles a batch that has changed nothing. No commit shows that its view was the newest.
    async fn confirm(&self, place: &Place, outcomes: Vec<Result<Outcome>>) -> Result<Attempt> {
        if place.evidence == Evidence::Written {
            self.pipeline.await_fates().await;
            self.tail.sync().await?;
            if self.tail.head() != place.previous {
                return Ok(Attempt::Lost);
            }
        }
        Ok(Attempt::Unchanged(outcomes))
    }

    /// Executes the renewals of a batch, its first other request, and as many more as fit.
    async fn execute(
        &self,
        draft: &mut Draft,
        batch: &Batch,
        uses_reserve: bool,
    ) -> Result<Vec<Result<Outcome>>> {
        let Tail { store, limits, .. } = &*self.tail;
        if uses_reserve {
            draft.shorten_steps();
        }
        let mut began = store.now();
        let mut weight_before = draft.view.head.log_weight;
        let mut outcomes = Vec::new();
        for pending in self.waiting.iter().take(batch.len()) {
            if uses_reserve && pending.request.adds_data() {
                outcomes.push(Err(Error::NoSpace));
                continue;
            }
            draft.view.meter.start(&pending.memory);
            let savepoint = draft.begin();
            let outcome = pending.request.execute(draft, &pending.caller).await;
            match &outcome {
                Err(error) if error.is_too_old() || error.is_break() => return Err(error.clone()),
                Err(_) => draft.roll_back(savepoint),
                Ok(_) => {}
            }
            outcomes.push(outcome);
            // The limits of a batch apply to the requests after its renewals.
            if outcomes.len() <= batch.renewals {
                began = store.now();
                weight_before = draft.view.head.log_weight;
                continue;
            }
            let weight = draft.view.head.log_weight - weight_before;
            if weight >= limits.batch_weight || store.now() - began >= BATCH_TIME {
                break;
            }
        }
        Ok(outcomes)
    }

    fn answer(&mut self, outcomes: Vec<Result<Outcome>>) {
        self.places.turns.end_race();
        for outcome in outcomes {
            self.waiting.pop().end(outcome);
        }
    }
}

fn space_for(draft: &Draft, uses_reserve: bool) -> Space {
    match uses_reserve {
        false => Space::Free,
        // These are compactions, and renewals, which must succeed while the lease clock ticks.
        true if draft.events.is_empty() => Space::LastReserve,
        true => Space::Reserve,
    }
}
