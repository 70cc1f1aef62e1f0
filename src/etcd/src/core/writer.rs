//! Executes the waiting writes in batches, and commits each batch as the next record.
//!
//! The writer does not wait long for a read: behind a write to a region without a majority, all
//! others would time out, and leases would expire. It defers such a request. The caller then tries
//! the reads by itself, and sends the request again when they have succeeded.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join;
use prost::Message;
use tokio::sync::{mpsc, oneshot};

use super::draft::Draft;
use super::error::{Error, Result};
use super::keys;
use super::record::{self, Record};
use super::request::{Outcome, Reply, Request};
use super::store::{Impatient, Space, decode};
use super::tail::{End, Tail};
use super::turns::{Decision, SLOTS, Turn, Turns};
use super::view::{Base, Prefetched, View};

/// A batch takes no further request once it reads this many rows.
const BATCH_ROWS: usize = 512;
/// The first batch after a pause takes this many requests, and each later one about as many as fit.
/// So the large values that many waiting requests replace are not read all at once.
const BATCH_REQUESTS_FIRST: usize = 16;
const PAUSE: Duration = Duration::from_millis(100);
/// A batch takes no further request after this time, which only reads of ranges need.
const BATCH_TIME: Duration = Duration::from_millis(20);
const READ_TIME_MAX: Duration = Duration::from_millis(300);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Pending {
    pub(super) request: Request,
    /// Whether it was deferred before. Then its reads have no time limit.
    pub(super) is_rehearsed: bool,
    pub(super) reply: oneshot::Sender<Ended>,
}

pub(super) enum Ended {
    Executed(Result<Reply>),
    Deferred(Request),
    /// The request has had no effect. Its caller may wait for space, which the writer must not.
    NoSpace(Request),
}

impl Pending {
    /// The caller may have stopped waiting.
    fn end(self, outcome: Result<Reply>) {
        drop(self.reply.send(match outcome {
            Err(Error::Stalled) => Ended::Deferred(self.request),
            Err(Error::NoSpace) => Ended::NoSpace(self.request),
            outcome => Ended::Executed(outcome),
        }));
    }
}

pub(super) struct Writer {
    tail: Arc<Tail>,
    waiting: VecDeque<Pending>,
    /// What the last attempt has read for requests that still wait.
    prefetched: Option<Arc<Prefetched>>,
    requests_max: usize,
    /// The weight of the log with the last record of this gateway, until it may write another.
    written: Option<u64>,
    turns: Turns,
    /// The keys of the slots.
    slots: [Bytes; SLOTS],
}

impl Writer {
    pub(super) fn new(tail: Arc<Tail>) -> Writer {
        let slots = std::array::from_fn(keys::turn);
        Writer {
            tail,
            waiting: VecDeque::new(),
            prefetched: None,
            requests_max: BATCH_REQUESTS_FIRST,
            written: None,
            turns: Turns::default(),
            slots,
        }
    }

    pub(super) async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Pending>) {
        loop {
            self.waiting.retain(|pending| !pending.reply.is_closed());
            // Other gateways would wait for a turn that is not taken.
            if self.waiting.is_empty() && !self.turns.has_asked {
                (self.prefetched, self.turns.losses) = (None, 0);
                let idle_since = self.tail.store.now();
                let Some(first) = queue.recv().await else { return };
                if self.tail.store.now() - idle_since >= PAUSE {
                    self.requests_max = BATCH_REQUESTS_FIRST;
                }
                self.waiting.push_back(first);
            }
            self.waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            self.written = self.written.filter(|written| self.is_in_full_backlog(*written));
            if self.written.is_some() {
                self.tail.store.sleep(BACKLOG_POLL_INTERVAL).await;
                continue;
            }
            let (mut count, rows) = self.select();
            if let Err(error) = self.attempt(&mut count, &rows).await
                && let Err(error) = self.tail.recover(error).await
            {
                self.turns.has_asked = false;
                self.waiting.drain(..count).for_each(|pending| pending.end(Err(error.clone())));
            }
        }
    }

    /// The view for the first waiting requests.
    fn view(&self) -> View {
        let mut view = self.tail.view();
        if self.waiting.front().is_some_and(|first| !first.is_rehearsed) {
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

    /// Returns the number of requests for the next batch, and the rows that they read.
    fn select(&self) -> (usize, Vec<Bytes>) {
        let (mut count, mut rows) = (0, Vec::new());
        while rows.len() < BATCH_ROWS
            && count < self.requests_max
            && let Some(pending) = self.waiting.get(count)
            && pending.is_rehearsed == self.waiting[0].is_rehearsed
        {
            pending.request.add_rows(&mut rows);
            count += 1;
        }
        (count, rows)
    }

    /// Answers some of the first `count` requests, or leaves all for the next attempt. After an
    /// error, `count` is the number of requests that it concerns.
    async fn attempt(&mut self, count: &mut usize, rows: &[Bytes]) -> Result {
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
        let outcomes = self.execute(&mut draft, *count, uses_reserve).await?;
        let execution_time = tail.store.now() - executing_since;
        self.requests_max = match outcomes.len() {
            executed if executed < *count => 2 * executed,
            executed => self.requests_max.max(4 * executed),
        };
        *count = outcomes.len();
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
                Err(Error::NoSpace) if *count > 1 => {
                    self.requests_max = 1;
                    return Ok(());
                }
                Err(error) if error.is_undetermined() => return Err(Error::Timeout),
                committed => committed?,
            }
            tail.counters.log_records.increment();
            self.written = Some(log_weight);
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

    /// Executes the first of `count` requests, and as many more as fit.
    async fn execute(
        &self,
        draft: &mut Draft,
        count: usize,
        uses_reserve: bool,
    ) -> Result<Vec<Result<Outcome>>> {
        let Tail { store, limits, .. } = &*self.tail;
        let (began, weight_before) = (store.now(), draft.view.head.log_weight);
        let mut outcomes = Vec::new();
        for pending in self.waiting.iter().take(count) {
            if uses_reserve && pending.request.adds_data() {
                outcomes.push(Err(Error::NoSpace));
                continue;
            }
            let savepoint = draft.begin();
            let outcome = pending.request.execute(draft).await;
            match &outcome {
                Err(error) if error.is_too_old() || error.is_break() => return Err(error.clone()),
                Err(_) => draft.roll_back(savepoint),
                Ok(_) => {}
            }
            outcomes.push(outcome);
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
            let pending = self.waiting.pop_front().expect("it was executed");
            match outcome {
                Ok(Outcome::Continued(request)) => {
                    self.waiting.push_back(Pending { request, ..pending })
                }
                Ok(Outcome::Done(reply)) => pending.end(Ok(reply)),
                Err(error) => pending.end(Err(error)),
            }
        }
    }
}
