//! Executes the waiting writes in batches, and commits each batch as the next record.
//!
//! The writer does not wait long for a read: behind a write to a region without a majority, all
//! others would time out, and leases would expire. It defers such a request. The caller then tries
//! the reads by itself, and sends the request again when they have succeeded. The writer then waits
//! longer by the time of that *rehearsal*, but not for ever: the region may have failed again, or
//! the rehearsal may have found in memory what is no longer there.
//!
//! Keys are read for one batch at a time. If each request read its keys before it joined the queue,
//! the gateway would hold the previous values of all waiting puts in memory at once.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{select, try_join};
use tokio::sync::mpsc;

use super::place::{Committed, Evidence, Place, PlaceFinder};
use super::queue::{Batch, Pending, Room, WriteQueue};
use super::timestamps::AGE_MAX;
use crate::core::error::{Error, Result};
use crate::core::kv::prefetch::prefetch_values;
use crate::core::kv::request::Outcome;
use crate::core::log::tail::Tail;
use crate::core::state::clock::CLOCK_STEP_MAX;
use crate::core::state::draft::Draft;
use crate::core::state::record::{self, Record};
use crate::core::state::view::{Prefetched, View};
use crate::core::store::{Append, Space};

/// The first batch after a pause takes this many requests, and each later one about as many as fit.
/// So the large values that many waiting requests replace are not read all at once.
const BATCH_REQUESTS_FIRST: usize = 16;
const PAUSE: Duration = Duration::from_millis(100);
/// A batch takes no further request after this time, which only reads of ranges need.
const BATCH_TIME: Duration = Duration::from_millis(20);
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How an attempt at a batch has ended.
enum Attempt {
    /// These are the outcomes of its first requests.
    Settled(Vec<Result<Outcome>>),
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
}

impl Writer {
    pub(crate) fn new(tail: Arc<Tail>) -> Writer {
        Writer {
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
        while self.collect(&mut arrivals).await {
            if self.yields_to_writer() {
                continue;
            }
            let Some(mut batch) = self.next_batch() else {
                self.tail.store.sleep(BACKLOG_POLL_INTERVAL).await;
                continue;
            };
            match self.attempt(&mut batch).await {
                Ok(Attempt::Settled(outcomes)) => self.answer(outcomes),
                Ok(Attempt::Lost) => self.places.turns.note_loss(),
                Ok(Attempt::Postponed) => {}
                Err(error) => {
                    if let Err(error) = Box::pin(self.tail.recover(error)).await {
                        self.answer((0..batch.len()).map(|_| Err(error.clone())).collect());
                    }
                }
            }
        }
    }

    /// Waits until there is work, and queues what has arrived. Returns `false` at the end.
    async fn collect(&mut self, arrivals: &mut mpsc::UnboundedReceiver<Pending>) -> bool {
        self.waiting.remove_abandoned();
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
        while let Ok(pending) = arrivals.try_recv() {
            self.waiting.push(pending);
        }
        true
    }

    /// Hands the requests back if another gateway can execute them. Returns whether any has left.
    fn yields_to_writer(&mut self) -> bool {
        !self.places.turns.has_asked() && self.tail.is_following() && self.waiting.hand_back()
    }

    fn view(&self, batch: &Batch) -> View {
        self.tail.view().with_read_timeout(&self.tail.store, batch.rehearsal_time)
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
        self.tail.counters.log_records.increment();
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

    /// Executes a batch and commits its record. The batch is cut to the requests that fit, so an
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

        let committed = self.commit(&place, draft, uses_reserve).await;
        self.places.turns.note_attempt(self.tail.store.now() - began, execution_time);
        match committed {
            Ok(()) => Ok(Attempt::Settled(outcomes)),
            Err(error) if error.is_conflict() => {
                self.tail.counters.log_conflicts.increment();
                Ok(Attempt::Lost)
            }
            // A request must not fail for the size or the kind of the others in its batch.
            Err(Error::NoSpace) if batch.len() > 1 && batch.others > 0 => {
                self.room = Room::Exclusive;
                Ok(Attempt::Postponed)
            }
            Err(error) if error.is_undetermined() => Err(Error::Timeout),
            Err(error) => Err(error),
        }
    }

    /// Finds the place of the record, and meanwhile reads the rows of its requests.
    async fn find_place(&mut self, batch: &Batch) -> Result<Option<Place>> {
        let mut view = self.view(batch);
        view.prefetched = self.prefetched.take();
        let (place, ()) =
            try_join(self.places.find(&self.tail), view.prefetch(&batch.rows)).await?;
        self.prefetched = view.prefetched;
        Ok(place)
    }

    /// Returns `None` if the place is known to be taken.
    async fn begin_draft(&mut self, place: &Place, batch: &Batch) -> Result<Option<Draft>> {
        let mut view = self.view(batch);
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
            self.tail.sync().await?;
            if self.tail.head() != place.previous {
                return Ok(Attempt::Lost);
            }
        }
        Ok(Attempt::Settled(outcomes))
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

    async fn commit(&mut self, place: &Place, draft: Draft, uses_reserve: bool) -> Result {
        let space = match uses_reserve {
            false => Space::Free,
            // These are compactions, and renewals, which must succeed while the lease clock ticks.
            true if draft.events.is_empty() => Space::LastReserve,
            true => Space::Reserve,
        };
        let tail = &self.tail;
        let head = draft.view.head;
        let position = draft.view.history_position();
        let address = &tail.links.own_address;
        let blobs = &draft.view.drafted_blobs;
        let part_bytes = tail.limits.part_bytes;
        let mut pairs =
            record::encode(&head, address, &draft.events, blobs, &draft.rows, part_bytes);
        drop(draft);
        // What no gateway could read is not committed.
        let mut record = Record::default();
        for (key, value) in &pairs {
            record.add_part(key, value)?;
        }
        // The summary becomes the primary key.
        pairs.reverse();

        let age = tail.store.now() - place.stamp.asked_at;
        let commit_ts_min = (age < AGE_MAX).then_some(place.commit_ts_min);
        let append = Append { pairs, start_ts: place.stamp.timestamp, age, commit_ts_min, space };
        self.places.last = None;
        let appended = tail.store.append(position, append).await;
        let commit_ts = appended.inspect_err(|error| tail.space.note_failure(error))?;
        self.places.last = Some(Committed { head, commit_ts });

        tail.note_contact();
        // A commit that has stalled takes at most one step of the lease clock from the leases.
        let stall_end = tail.contact_time().saturating_sub(CLOCK_STEP_MAX);
        tail.append(&place.previous, Arc::new(record), place.moment.stamped_by.max(stall_end));
        self.note_record(place.previous.log_weight, head.log_weight);
        Ok(())
    }

    fn answer(&mut self, outcomes: Vec<Result<Outcome>>) {
        self.places.turns.end_race();
        for outcome in outcomes {
            self.waiting.pop().end(outcome);
        }
    }
}
