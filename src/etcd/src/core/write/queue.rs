//! The writes that wait for a record, and their order.
//!
//! Requests are served in the order of their arrival, but renewals of leases go first: behind a
//! burst of large writes, a lease would expire although its owner renews it in time.
//!
//! # Invariants
//! 1. Only a renewal overtakes those that have arrived before it. So no expiry is executed before
//!    a renewal that was queued earlier.
//! 2. Renewals have their own room in a batch, so no number of them starves the other requests.
//!    Where the two kinds cannot share a batch, they alternate.
//! 3. Either all requests of a batch are rehearsed or none is, because they share their reads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::core::error::{Error, Result};
use crate::core::identity::Identity;
use crate::core::kv::prefetch::add_valued_keys;
use crate::core::kv::request::{Outcome, Request};
use crate::core::state::meter::CallMemory;
use crate::core::state::view::WantedRow;

/// This many renewals go first in one batch.
const BATCH_RENEWALS: usize = 1024;
/// A batch takes no further request once those after its renewals read this many rows.
const BATCH_ROWS: usize = 512;

/// What becomes of a queued request when another gateway turns out to be the writer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfReplaced {
    /// It ends with [`Error::NotWriter`].
    Return,
    Execute,
}

pub(crate) struct Pending {
    pub(crate) request: Arc<Request>,
    pub(crate) caller: Identity,
    pub(crate) if_replaced: IfReplaced,
    /// If the request has stalled in the writer, and its caller has since made its reads
    /// successfully, this is the time of all such rehearsals together.
    pub(crate) rehearsal_time: Option<Duration>,
    pub(crate) memory: CallMemory,
    pub(crate) reply: oneshot::Sender<Result<Outcome>>,
}

impl Pending {
    /// The caller may have stopped waiting.
    pub(crate) fn end(self, outcome: Result<Outcome>) {
        drop(self.reply.send(outcome));
    }

    fn is_rehearsed(&self) -> bool {
        self.rehearsal_time.is_some()
    }

    fn is_renewal(&self) -> bool {
        matches!(*self.request, Request::Renew { .. })
    }
}

/// What a batch may hold.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    /// Renewals, and this many other requests.
    Shared(usize),
    /// Either renewals or one other request.
    Exclusive,
    RenewalsOnly,
}

/// The first requests of the queue.
#[derive(Default)]
pub(crate) struct Batch {
    /// The number of renewals that go first.
    pub(crate) renewals: usize,
    /// The number of requests after them.
    pub(crate) others: usize,
    /// The rows that the requests are known to read.
    pub(crate) rows: Vec<WantedRow>,
    /// The keys whose values they are likely to need.
    pub(crate) valued_keys: Vec<Bytes>,
    /// The longest time that one of them has needed for its rehearsals.
    pub(crate) rehearsal_time: Duration,
}

impl Batch {
    pub(crate) fn len(&self) -> usize {
        self.renewals + self.others
    }
}

#[derive(Default)]
pub(crate) struct WriteQueue {
    waiting: VecDeque<Pending>,
    /// Whether the last request that has left the queue was a renewal.
    has_served_renewal: bool,
}

impl WriteQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Pending> {
        self.waiting.iter()
    }

    /// A rehearsed request has been through the queue once, and may have stalled only because it
    /// shared a batch. So it returns to the front, unless it is an expiry (invariant 1).
    pub(crate) fn push(&mut self, pending: Pending) {
        if !pending.is_rehearsed() || matches!(*pending.request, Request::Expire { .. }) {
            return self.waiting.push_back(pending);
        }
        let place = self.waiting.iter().take_while(|other| other.is_rehearsed()).count();
        self.waiting.insert(place, pending);
    }

    /// Removes the first request of the batch.
    pub(crate) fn pop(&mut self) -> Pending {
        let pending = self.waiting.pop_front().expect("the batch is in the queue");
        self.has_served_renewal = pending.is_renewal();
        pending
    }

    /// Removes the requests whose callers have stopped waiting.
    pub(crate) fn remove_abandoned(&mut self) {
        self.waiting.retain(|pending| !pending.reply.is_closed());
    }

    /// Ends the requests that should go to another writer. Returns whether there were any.
    pub(crate) fn hand_back(&mut self) -> bool {
        let before = self.waiting.len();
        for pending in std::mem::take(&mut self.waiting) {
            match pending.if_replaced {
                IfReplaced::Return => pending.end(Err(Error::NotWriter)),
                IfReplaced::Execute => self.waiting.push_back(pending),
            }
        }
        self.waiting.len() < before
    }

    /// Moves the requests of the next batch to the front, where they stay until they are popped.
    pub(crate) fn select(&mut self, room: Room) -> Batch {
        let mut batch = Batch::default();
        let Some(due) = self.most_due(room) else { return batch };
        let is_rehearsed = due.is_rehearsed();
        if due.is_renewal() || room != Room::Exclusive {
            batch.renewals = self.advance_renewals(is_rehearsed);
        }
        for renewal in self.waiting.range(..batch.renewals) {
            renewal.request.add_rows(&mut batch.rows);
        }
        let others_max = match room {
            Room::Shared(others_max) => others_max,
            Room::Exclusive if batch.renewals == 0 => 1,
            Room::Exclusive | Room::RenewalsOnly => 0,
        };
        let rows_max = batch.rows.len() + BATCH_ROWS;
        for pending in self.waiting.range(batch.renewals..).take(others_max) {
            if batch.rows.len() >= rows_max || pending.is_rehearsed() != is_rehearsed {
                break;
            }
            pending.request.add_rows(&mut batch.rows);
            // After a rehearsal, the writer reads only what that has shown to be there.
            if !is_rehearsed && let Request::Kv(op) = &*pending.request {
                add_valued_keys(op, &mut batch.valued_keys);
            }
            batch.others += 1;
        }
        let rehearsals = self.waiting.range(..batch.len()).filter_map(|own| own.rehearsal_time);
        batch.rehearsal_time = rehearsals.max().unwrap_or_default();
        batch
    }

    /// The request that the next batch must contain.
    fn most_due(&self, room: Room) -> Option<&Pending> {
        let renewal = self.waiting.iter().find(|pending| pending.is_renewal());
        match room {
            Room::RenewalsOnly => renewal,
            _ if self.has_served_renewal => self.waiting.front(),
            _ => renewal.or(self.waiting.front()),
        }
    }

    /// Moves the oldest renewals to the front. Returns their number.
    fn advance_renewals(&mut self, is_rehearsed: bool) -> usize {
        let mut advanced = 0;
        for index in 0..self.waiting.len() {
            let pending = &self.waiting[index];
            let goes_first = pending.is_renewal() && pending.is_rehearsed() == is_rehearsed;
            if goes_first && advanced < BATCH_RENEWALS {
                let renewal = self.waiting.remove(index).expect("the index is in the queue");
                self.waiting.insert(advanced, renewal);
                advanced += 1;
            }
        }
        advanced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RENEW: Request = Request::Renew { id: 1 };
    const EXPIRE: Request = Request::Expire { id: 1 };

    fn add(queue: &mut WriteQueue, request: Request, is_rehearsed: bool) {
        let (reply, _) = oneshot::channel();
        let if_replaced = IfReplaced::Return;
        queue.push(Pending {
            request: Arc::new(request),
            caller: Identity::trusted(),
            if_replaced,
            rehearsal_time: is_rehearsed.then_some(Duration::ZERO),
            memory: None,
            reply,
        });
    }

    /// Serves a batch. Returns `r` for each renewal in it, and `e` for each expiry.
    fn serve(queue: &mut WriteQueue, room: Room) -> String {
        let batch = queue.select(room);
        (0..batch.len()).map(|_| if queue.pop().is_renewal() { 'r' } else { 'e' }).collect()
    }

    #[test]
    fn a_flood_of_renewals_neither_starves_others_nor_is_overtaken() {
        let mut queue = WriteQueue::default();
        add(&mut queue, EXPIRE, false);
        (0..BATCH_RENEWALS + 3).for_each(|_| add(&mut queue, RENEW, false));
        add(&mut queue, EXPIRE, false);
        assert_eq!(serve(&mut queue, Room::Shared(2)), "r".repeat(BATCH_RENEWALS) + "er");
        assert_eq!(serve(&mut queue, Room::RenewalsOnly), "rr");
        assert_eq!(serve(&mut queue, Room::RenewalsOnly), "");
        assert_eq!(serve(&mut queue, Room::Shared(2)), "e");
    }

    #[test]
    fn a_rehearsed_request_does_not_wait_for_the_whole_queue_again() {
        let mut queue = WriteQueue::default();
        add(&mut queue, RENEW, false);
        add(&mut queue, EXPIRE, true);
        add(&mut queue, Request::Tick, true);
        let order = Vec::from_iter(queue.iter().map(|pending| &*pending.request));
        assert!(matches!(
            order[..],
            [Request::Tick, Request::Renew { .. }, Request::Expire { .. }]
        ));
    }

    #[test]
    fn renewals_alternate_with_requests_that_cannot_share_their_batch() {
        for (room, is_rehearsed) in [(Room::Exclusive, false), (Room::Shared(1), true)] {
            let mut queue = WriteQueue::default();
            (0..3).for_each(|_| add(&mut queue, EXPIRE, is_rehearsed));
            for expected in ["r", "e", "rr", "e"] {
                add(&mut queue, RENEW, false);
                assert_eq!(serve(&mut queue, room), expected);
            }
        }
    }
}
