//! Executes the waiting writes in batches, and commits each batch as the next record.
//!
//! The writer does not wait long for a read: behind a write to a region without a majority, all
//! others would time out, and leases would expire. It defers such a request. The caller then tries
//! the reads by itself, and sends the request again when they have succeeded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join;
use prost::Message;
use tokio::sync::mpsc;

use super::draft::Draft;
use super::queue::{Batch, Pending, Room, WriteQueue};
use super::request::Outcome;
use super::turns::{Decision, SLOTS, Turn, Turns};
use crate::core::error::{Error, Result};
use crate::core::log::record::{self, Record};
use crate::core::log::tail::{End, Tail};
use crate::core::state::keys;
use crate::core::state::view::{Base, Prefetched, View};
use crate::core::store::{Impatient, Space, decode};

/// The first batch after a pause takes this many requests, and each later one about as many as fit.
/// So the large values that many waiting requests replace are not read all at once.
const BATCH_REQUESTS_FIRST: usize = 16;
const PAUSE: Duration = Duration::from_millis(100);
/// A batch takes no further request after this time, which only reads of ranges need.
const BATCH_TIME: Duration = Duration::from_millis(20);
const READ_TIME_MAX: Duration = Duration::from_millis(300);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(10);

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
    turns: Turns,
    /// The keys of the slots.
    slots: [Bytes; SLOTS],
}

impl Writer {
    pub(crate) fn new(tail: Arc<Tail>) -> Writer {
        let slots = std::array::from_fn(keys::turn);
        Writer {
            tail,
            waiting: WriteQueue::default(),
            prefetched: None,
            room: Room::Shared(BATCH_REQUESTS_FIRST),
            written: None,
            excess_weight: 0,
            turns: Turns::default(),
            slots,
        }
    }

    pub(crate) async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Pending>) {
        loop {
            self.waiting.remove_abandoned();
            // Other gateways would wait for a turn that is not taken.
            if self.waiting.is_empty() && !self.turns.has_asked {
                (self.prefetched, self.turns.losses) = (None, 0);
                let idle_since = self.tail.store.now();
                let Some(first) = queue.recv().await else { return };
                if self.tail.store.now() - idle_since >= PAUSE {
                    self.room = Room::Shared(BATCH_REQUESTS_FIRST);
                }
                self.waiting.push(first);
            }
            while let Ok(pending) = queue.try_recv() {
                self.waiting.push(pending);
            }
            let Some(mut batch) = self.next_batch() else {
                self.tail.store.sleep(BACKLOG_POLL_INTERVAL).await;
                continue;
            };
            if let Err(error) = self.attempt(&mut batch).await
                && let Err(error) = self.tail.recover(error).await
            {
                self.turns.has_asked = false;
                for _ in 0..batch.len() {
                    self.waiting.pop().end(Err(error.clone()));
                }
            }
        }
    }

    /// The view for the first waiting requests.
    fn view(&self) -> View {
        let mut view = self.tail.view();
        if self.waiting.iter().next().is_some_and(|first| !first.is_rehearsed) {
            let store = Arc::clone(&self.tail.store);
            let timer = Box::new(move || store.sleep(READ_TIME_MAX));
            let txn = Arc::new(Impatient { txn: Arc::clone(&view.base.txn), timer });
            view.base = Arc::new(Base { txn, applied: view.base.applied });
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
        self.written = self.written.filter(|written| self.is_in_full_backlog(*written));
        if self.written.is_none() {
            self.excess_weight = 0;
            return Some(self.waiting.select(self.room));
        }
        if self.excess_weight >= self.tail.limits.backlog_weight_max / 2 {
            return None;
        }
        Some(self.waiting.select(Room::RenewalsOnly)).filter(|batch| batch.renewals > 0)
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

    /// Answers some requests of a batch, or leaves all for the next attempt. After an error, the
    /// batch has the requests that it concerns.
    async fn attempt(&mut self, batch: &mut Batch) -> Result {
        let rows = &batch.rows;
        let (tail, began) = (Arc::clone(&self.tail), self.tail.store.now());
        let mut earlier = self.view();
        earlier.prefetched = self.prefetched.take();
        let (end, ()) = try_join(tail.read_end(&self.slots), earlier.prefetch(rows)).await?;
        self.prefetched = earlier.prefetched;
        let Some((bits, has_turn)) = self.await_turn(&end).await? else { return Ok(()) };
        let mut view = self.view();
        if view.head != end.head {
            self.turns.losses += 1;
            return Ok(());
        }
        view.prefetched = self.prefetched.take();
        view.prefetch(rows).await?;
        self.prefetched.clone_from(&view.prefetched);
        let waited = began.saturating_sub(view.stamped_by);
        let unchanged = end.head.next(end.txn.timestamp(), waited, tail.writer, bits);
        view.head = unchanged;
        let mut draft = Draft::new(view, tail.limits.change_weight_max);
        let executing_since = tail.store.now();
        let uses_reserve = tail.space.is_raised();
        if uses_reserve {
            draft.shorten_steps();
        }
        let outcomes = self.execute(&mut draft, batch, uses_reserve).await?;
        let execution_time = tail.store.now() - executing_since;
        self.cut(batch, outcomes.len());
        // A turn ends only with a record.
        if draft.view.head != unchanged || has_turn {
            let log_weight = draft.view.head.log_weight;
            let committed = self.commit(&end, draft, uses_reserve).await;
            self.turns.note_attempt(tail.store.now() - began, execution_time);
            match committed {
                Err(error) if error.is_conflict() => {
                    tail.counters.log_conflicts.increment();
                    self.turns.losses += 1;
                    return Ok(());
                }
                // A request must not fail for the size or the kind of the others in its batch.
                Err(Error::NoSpace) if batch.len() > 1 && batch.others > 0 => {
                    self.room = Room::Exclusive;
                    return Ok(());
                }
                Err(error) if error.is_undetermined() => return Err(Error::Timeout),
                committed => committed?,
            }
            self.note_record(end.head.log_weight, log_weight);
        }
        (self.turns.losses, self.turns.has_asked) = (0, false);
        self.answer(outcomes);
        Ok(())
    }

    /// Returns the fields of [`Decision::Write`], or takes a step towards it.
    async fn await_turn(&mut self, end: &End) -> Result<Option<(u64, bool)>> {
        let Tail { store, writer, counters, .. } = &*self.tail;
        let mut slots = [Turn::default(); SLOTS];
        for (slot, (key, value)) in slots.iter_mut().zip(self.slots.iter().zip(&end.others)) {
            // No invariant depends on a slot, so an unreadable one counts as unused.
            *slot = decode(key, value.clone().unwrap_or_default()).unwrap_or_default();
        }
        match self.turns.decide(&slots, end.head.turns, (*writer, end.txn.timestamp()), store.now())
        {
            Decision::Write { bits, has_turn } => return Ok(Some((bits, has_turn))),
            Decision::Wait => store.sleep(TURN_POLL_INTERVAL).await,
            Decision::Ask { slot, turn } => {
                counters.log_turns.increment();
                let row = (self.slots[slot].clone(), Some(turn.encode_to_vec().into()));
                match self.tail.space.commit_upkeep(&*end.txn, vec![row]).await {
                    // The next attempt finds out whether it was written.
                    Err(error) if error.is_conflict() || error.is_undetermined() => {}
                    committed => committed?,
                }
            }
        }
        Ok(None)
    }

    /// Executes the renewals of a batch, its first other request, and as many more as fit.
    async fn execute(
        &self,
        draft: &mut Draft,
        batch: &Batch,
        uses_reserve: bool,
    ) -> Result<Vec<Result<Outcome>>> {
        let Tail { store, limits, .. } = &*self.tail;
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
            let outcome = pending.request.execute(draft).await;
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

    async fn commit(&self, end: &End, draft: Draft, uses_reserve: bool) -> Result {
        let space = match uses_reserve {
            false => Space::Free,
            // These are compactions, and renewals, which must succeed while the lease clock ticks.
            true if draft.events.is_empty() => Space::LastReserve,
            true => Space::Reserve,
        };
        let part_bytes = self.tail.limits.part_bytes;
        let pairs = record::encode(&draft.view.head, &draft.events, &draft.rows, part_bytes);
        drop(draft);
        // What no gateway could read is not committed.
        let mut record = Record::default();
        for (key, value) in &pairs {
            record.add_part(key, value)?;
        }
        let _committing = self.tail.committing.lock().await;
        let rows = pairs.iter().rev().map(|(key, value)| (key.clone(), Some(value.clone())));
        self.tail.space.commit(&*end.txn, rows.collect(), space).await?;
        self.tail.append(&end.head, Arc::new(record), end.stamped_by);
        Ok(())
    }

    fn answer(&mut self, outcomes: Vec<Result<Outcome>>) {
        for outcome in outcomes {
            let pending = self.waiting.pop();
            match outcome {
                Ok(Outcome::Continued(request)) => {
                    self.waiting.push(Pending { request, ..pending })
                }
                Ok(Outcome::Done(reply)) => pending.end(Ok(reply)),
                Err(error) => pending.end(Err(error)),
            }
        }
    }
}
