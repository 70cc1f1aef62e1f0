//! Executes the waiting writes in batches, and commits each batch as the next record.
//!
//! Gateways race for each record. One that is far from the cluster, or has long requests, would
//! always lose against a busy one. So after some losses it asks for the next *turn*, and the others
//! wait until it has written, or until the time that it has asked for is over. No invariant depends
//! on turns.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::Class;
use futures::future::try_join;
use prost::Message;
use tokio::sync::{mpsc, oneshot};

use super::draft::Draft;
use super::error::{Error, Result};
use super::keys::TURN;
use super::record::{self, Record};
use super::request::{Outcome, Reply, Request};
use super::store::decode;
use super::tail::{End, Tail};
use super::view::Prefetched;

/// A batch takes no further request once it reads this many rows.
const BATCH_ROWS: usize = 512;
/// A batch takes no further request after this time, which only reads of ranges need.
const BATCH_TIME: Duration = Duration::from_millis(20);
/// A gateway asks for a turn when it has lost this often in a row.
const LOSSES_MAX: u32 = 2;
/// A turn lasts for this time and for three attempts like the last one.
const TURN_TIME_MIN: Duration = Duration::from_millis(50);
const TURN_TIME_MAX: Duration = Duration::from_secs(5);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Pending {
    pub(super) request: Request,
    pub(super) reply: oneshot::Sender<Result<Reply>>,
}

#[derive(Message)]
struct Turn {
    #[prost(uint64, tag = 1)]
    timestamp: u64,
    #[prost(uint64, tag = 2)]
    writer: u64,
    #[prost(uint64, tag = 3)]
    time_ms: u64,
}

pub(super) struct Writer {
    tail: Arc<Tail>,
    waiting: VecDeque<Pending>,
    /// What the last attempt has read for requests that still wait.
    prefetched: Option<Arc<Prefetched>>,
    losses: u32,
    /// How long the last attempt has taken that was lost at its commit.
    attempt_time: Duration,
    /// The timestamp of the last turn of another gateway, and when it was first seen.
    awaited_turn: (u64, Duration),
}

impl Writer {
    pub(super) fn new(tail: Arc<Tail>) -> Writer {
        let (waiting, attempt_time, awaited_turn) = Default::default();
        Writer { tail, waiting, prefetched: None, losses: 0, attempt_time, awaited_turn }
    }

    pub(super) async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Pending>) {
        loop {
            self.waiting.retain(|pending| !pending.reply.is_closed());
            if self.waiting.is_empty() {
                (self.prefetched, self.losses) = (None, 0);
                let Some(first) = queue.recv().await else { return };
                self.waiting.push_back(first);
            }
            self.waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            if self.is_backlog_full() {
                self.tail.store.sleep(BACKLOG_POLL_INTERVAL).await;
                continue;
            }
            let (mut count, rows) = self.select();
            if let Err(error) = self.attempt(&mut count, &rows).await
                && let Err(error) = self.tail.recover(error).await
            {
                for pending in self.waiting.drain(..count) {
                    // The caller may have stopped waiting.
                    let _ = pending.reply.send(Err(error.clone()));
                }
            }
        }
    }

    fn is_backlog_full(&self) -> bool {
        let view = self.tail.view.borrow();
        view.head.log_weight - view.base.applied.log_weight > self.tail.limits.backlog_weight_max
    }

    /// Returns the number of requests for the next batch, and the rows that they read.
    fn select(&self) -> (usize, Vec<Bytes>) {
        let (mut count, mut rows) = (0, Vec::new());
        while rows.len() < BATCH_ROWS
            && let Some(pending) = self.waiting.get(count)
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
        let mut earlier = tail.view();
        earlier.prefetched = self.prefetched.take();
        let (end, ()) = try_join(tail.read_end(), earlier.prefetch(rows)).await?;
        self.prefetched = earlier.prefetched;
        let turn: Turn = decode(&TURN, end.turn.clone().unwrap_or_default())?;
        let has_turn = turn.timestamp != end.head.turn && turn.writer == tail.writer;
        if !has_turn && self.gives_way(&end, &turn).await? {
            return Ok(());
        }
        let mut view = tail.view();
        if view.head != end.head {
            self.losses += 1;
            return Ok(());
        }
        view.prefetched = self.prefetched.take();
        view.prefetch(rows).await?;
        self.prefetched.clone_from(&view.prefetched);
        let unchanged = end.head.next(end.txn.timestamp(), tail.writer, turn.timestamp);
        view.head = unchanged;
        let mut draft = Draft::new(view, tail.limits.change_weight_max);
        let outcomes = self.execute(&mut draft, *count).await?;
        *count = outcomes.len();
        // A turn ends only with a record.
        if draft.view.head != unchanged || has_turn {
            match self.commit(&end, draft).await {
                Err(error) if error.is_conflict() => {
                    (self.losses, self.attempt_time) = (self.losses + 1, tail.store.now() - began);
                    return Ok(());
                }
                Err(Error::Cluster(error)) if error.class() == Class::Undetermined => {
                    return Err(Error::Timeout);
                }
                committed => committed?,
            }
        }
        self.losses = 0;
        self.answer(outcomes);
        Ok(())
    }

    /// Waits a little for the turn of another gateway, or asks for one. Returns false if there is
    /// no reason for either.
    async fn gives_way(&mut self, end: &End, turn: &Turn) -> Result<bool> {
        let store = &self.tail.store;
        if turn.timestamp != end.head.turn {
            if self.awaited_turn.0 != turn.timestamp {
                self.awaited_turn = (turn.timestamp, store.now());
            }
            let time = Duration::from_millis(turn.time_ms).min(TURN_TIME_MAX);
            if store.now() - self.awaited_turn.1 < time {
                store.sleep(TURN_POLL_INTERVAL).await;
                return Ok(true);
            }
        }
        if self.losses < LOSSES_MAX {
            return Ok(false);
        }
        let time_ms = (TURN_TIME_MIN + 3 * self.attempt_time).as_millis() as u64;
        let own = Turn { timestamp: end.txn.timestamp(), writer: self.tail.writer, time_ms };
        // Without a turn, the next attempt takes its chance.
        if end.txn.commit(vec![(TURN, Some(own.encode_to_vec().into()))]).await.is_err() {
            self.losses -= 1;
        }
        Ok(true)
    }

    /// Executes at least one of the first `count` requests.
    async fn execute(&self, draft: &mut Draft, count: usize) -> Result<Vec<Result<Outcome>>> {
        let Tail { store, limits, .. } = &*self.tail;
        let (began, weight_before) = (store.now(), draft.view.head.log_weight);
        let mut outcomes = Vec::new();
        for pending in self.waiting.iter().take(count) {
            let savepoint = draft.begin();
            let outcome = pending.request.execute(draft).await;
            match &outcome {
                Err(error) if error.is_too_old() => return Err(error.clone()),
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

    async fn commit(&self, end: &End, draft: Draft) -> Result {
        let part_bytes = self.tail.limits.part_bytes;
        let pairs = record::encode(&draft.view.head, &draft.events, &draft.rows, part_bytes);
        drop(draft);
        let _committing = self.tail.committing.lock().await;
        let rows = pairs.iter().rev().map(|(key, value)| (key.clone(), Some(value.clone())));
        end.txn.commit(rows.collect()).await?;
        let mut record = Record::default();
        for (key, value) in pairs {
            record.add_part(&key, &value).expect("it was just encoded");
        }
        self.tail.append(&end.head, Arc::new(record));
        Ok(())
    }

    fn answer(&mut self, outcomes: Vec<Result<Outcome>>) {
        for outcome in outcomes {
            let Pending { reply, .. } = self.waiting.pop_front().expect("it was executed");
            // The caller may have stopped waiting.
            match outcome {
                Ok(Outcome::Continued(request)) => {
                    self.waiting.push_back(Pending { request, reply })
                }
                Ok(Outcome::Done(done)) => drop(reply.send(Ok(done))),
                Err(error) => drop(reply.send(Err(error))),
            }
        }
    }
}
