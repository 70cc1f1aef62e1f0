//! The wait queue: pessimistic lock requests and guarded prewrites that are blocked by another
//! transaction's lock.
//!
//! A blocked request releases its latches and waits at the key of the lock. When the lock is
//! released, one waiting request of that key is woken and runs again from the start.
//!
//! # Order
//! *One at a time, the oldest transaction first.* Only one of the waiting requests can take the
//! lock; waking all would cost a snapshot each just to find the new lock. If the woken request does
//! not take the lock (because of a write conflict, say), the next one is woken at once. Oldest
//! first, because a retried transaction keeps its start timestamp, so it moves forward with each
//! retry and cannot starve. The same order at every key also causes fewer deadlocks than the order
//! of arrival.
//!
//! # Prewrites
//! A commit waits only in the order of its keys, so the deadlock detector is not told. A woken
//! prewrite gets its latches before the commands that have arrived meanwhile. Otherwise the caller
//! that has just committed would take the key again and again.
//!
//! A pessimistic transaction keeps no order, so commits give way to it: its request is woken before
//! all prewrites, and no prewrite waits for its lock.
//!
//! # Invariants
//! 1. No wake-up is lost. A request enters the queue while it still holds the latch of the key, so
//!    the release of the lock comes later; and the end of a woken request wakes the next one
//!    ([`crate::executor`]).
//! 2. Every request has a deadline, so a release that goes unnoticed (on another leader) cannot
//!    block it for ever.
//! 3. All requests at a key wait for the current holder of its lock; [`WaitQueue::set_holder`]
//!    keeps that up to date for the deadlock detector.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::concurrency::Leadership;
use crate::key::Key;
use crate::latch::CommandId;
use crate::time_stamp::TimeStamp;

/// A waiting request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    pub id: CommandId,
    /// Start of the waiting transaction.
    pub start_ts: TimeStamp,
    pub key: Key,
    /// Start of the transaction that holds the lock.
    pub holder: TimeStamp,
    /// Names the request in the wait chain of a deadlock.
    pub tag: Bytes,
    /// The leadership under which the lock was read.
    pub leadership: Leadership,
    /// The end of the wait, counted from the caller's time origin.
    pub deadline: Duration,
    /// The size of the request, if it is a prewrite.
    pub prewrite_bytes: Option<usize>,
}

/// The place of a request in the queue of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    is_prewrite: bool,
    start_ts: TimeStamp,
    id: CommandId,
}

impl Waiter {
    fn place(&self) -> Place {
        Place { is_prewrite: self.prewrite_bytes.is_some(), start_ts: self.start_ts, id: self.id }
    }
}

#[derive(Debug, Default)]
pub struct WaitQueue {
    waiters: BTreeMap<CommandId, Waiter>,
    by_key: BTreeMap<Key, BTreeSet<Place>>,
    deadlines: BTreeSet<(Duration, CommandId)>,
    prewrite_bytes: usize,
}

impl WaitQueue {
    pub fn push(&mut self, waiter: Waiter) {
        let id = waiter.id;
        let key = waiter.key.clone();
        let deadline = waiter.deadline;
        self.by_key.entry(key).or_default().insert(waiter.place());
        self.deadlines.insert((deadline, id));
        self.prewrite_bytes += waiter.prewrite_bytes.unwrap_or(0);
        let twice = self.waiters.insert(id, waiter);
        assert!(twice.is_none(), "{id:?} waits already");
    }

    /// Removes the first request at `key`.
    pub fn pop_oldest(&mut self, key: &Key) -> Option<Waiter> {
        let id = self.by_key.get(key)?.first()?.id;
        self.remove(id)
    }

    pub fn has_waiters(&self, key: &Key) -> bool {
        self.by_key.contains_key(key)
    }

    /// `holder` has locked `key`. Returns copies of the requests that waited for another
    /// transaction, as they were before. Requests of `holder` itself are not included, see
    /// [`WaitQueue::take_own`].
    pub fn set_holder(&mut self, key: &Key, holder: TimeStamp) -> Vec<Waiter> {
        let mut before = Vec::new();
        for &Place { id, .. } in self.by_key.get(key).into_iter().flatten() {
            let Some(waiter) = self.waiters.get_mut(&id) else { continue };
            if waiter.holder != holder && waiter.start_ts != holder {
                before.push(waiter.clone());
                waiter.holder = holder;
            }
        }
        before
    }

    /// Removes the requests at `key` whose own transaction holds the lock now.
    pub fn take_own(&mut self, key: &Key, holder: TimeStamp) -> Vec<Waiter> {
        self.take_at(key, |waiter| waiter.start_ts == holder)
    }

    /// Removes the prewrites that wait at `key`.
    pub fn take_prewrites(&mut self, key: &Key) -> Vec<Waiter> {
        self.take_at(key, |waiter| waiter.prewrite_bytes.is_some())
    }

    /// Removes the requests whose deadline has passed.
    pub fn expired(&mut self, now: Duration) -> Vec<Waiter> {
        let mut expired = Vec::new();
        while let Some(&(deadline, id)) = self.deadlines.first() {
            if deadline > now {
                break;
            }
            expired.extend(self.remove(id));
        }
        expired
    }

    /// Removes the requests that found their lock under `leadership`.
    pub fn take_of_leadership(&mut self, leadership: Leadership) -> Vec<Waiter> {
        self.take(|waiter| waiter.leadership == leadership)
    }

    /// Removes the requests of transaction `waiter` that wait for `holder` at `key`.
    pub fn take_waiting_for(
        &mut self,
        waiter: TimeStamp,
        holder: TimeStamp,
        key: &Key,
    ) -> Vec<Waiter> {
        self.take_at(key, |one| one.start_ts == waiter && one.holder == holder)
    }

    pub fn leaderships(&self) -> BTreeSet<Leadership> {
        self.waiters.values().map(|waiter| waiter.leadership).collect()
    }

    pub fn next_deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|&(deadline, _)| deadline)
    }

    /// The size of all prewrites that wait.
    pub fn prewrite_bytes(&self) -> usize {
        self.prewrite_bytes
    }

    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Whether there are no requests and all indexes are empty.
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.by_key.is_empty() && self.deadlines.is_empty()
    }

    fn take_at(&mut self, key: &Key, which: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let queue = self.by_key.get(key).into_iter().flatten().map(|place| place.id);
        let ids: Vec<_> = queue.filter(|id| self.waiters.get(id).is_some_and(&which)).collect();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    fn take(&mut self, which: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let ids: Vec<_> = self.waiters.values().filter(|w| which(w)).map(|w| w.id).collect();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    fn remove(&mut self, id: CommandId) -> Option<Waiter> {
        let waiter = self.waiters.remove(&id)?;
        self.deadlines.remove(&(waiter.deadline, id));
        self.prewrite_bytes -= waiter.prewrite_bytes.unwrap_or(0);
        if let Some(queue) = self.by_key.get_mut(&waiter.key) {
            queue.remove(&waiter.place());
            if queue.is_empty() {
                self.by_key.remove(&waiter.key);
            }
        }
        Some(waiter)
    }
}

#[cfg(test)]
mod tests {
    use proto::ids::RegionId;

    use super::*;

    const LEADERSHIP: Leadership = Leadership { region: RegionId::new(1), term: 5, version: 1 };

    fn key(name: &str) -> Key {
        Key::from_user(name.as_bytes())
    }

    fn waiter(id: u64, start_ts: u64, name: &str, deadline_ms: u64) -> Waiter {
        Waiter {
            id: CommandId(id),
            start_ts: TimeStamp::new(start_ts),
            key: key(name),
            holder: TimeStamp::new(1),
            tag: Bytes::new(),
            leadership: LEADERSHIP,
            deadline: Duration::from_millis(deadline_ms),
            prewrite_bytes: None,
        }
    }

    fn ids(waiters: impl IntoIterator<Item = Waiter>) -> Vec<u64> {
        waiters.into_iter().map(|waiter| waiter.id.0).collect()
    }

    #[test]
    fn the_oldest_transaction_is_next() {
        let mut queue = WaitQueue::default();
        for (id, start_ts, name) in [(1, 30, "a"), (2, 10, "a"), (3, 20, "a"), (4, 5, "b")] {
            queue.push(waiter(id, start_ts, name, 100));
        }
        let turns = std::iter::from_fn(|| queue.pop_oldest(&key("a")));
        assert_eq!(ids(turns), vec![2, 3, 1]);
        assert!(!queue.has_waiters(&key("a")) && queue.has_waiters(&key("b")));
        assert_eq!(ids(queue.pop_oldest(&key("b"))), vec![4]);
        assert!(queue.is_empty());
    }

    #[test]
    fn deadlines_end_waits_in_order() {
        let mut queue = WaitQueue::default();
        for (id, deadline_ms) in [(1, 300), (2, 100), (3, 200)] {
            queue.push(waiter(id, id, "a", deadline_ms));
        }
        assert_eq!(queue.next_deadline(), Some(Duration::from_millis(100)));
        assert_eq!(ids(queue.expired(Duration::from_millis(99))), vec![]);
        assert_eq!(ids(queue.expired(Duration::from_millis(200))), vec![2, 3]);
        assert_eq!(ids(queue.expired(Duration::from_millis(300))), vec![1]);
        assert!(queue.is_empty() && queue.next_deadline().is_none());
    }

    #[test]
    fn waiters_follow_the_new_holder() {
        let mut queue = WaitQueue::default();
        for (id, start_ts) in [(1, 10), (2, 20), (3, 30)] {
            queue.push(waiter(id, start_ts, "a", 100));
        }
        let holder = TimeStamp::new(20);
        let before = queue.set_holder(&key("a"), holder);
        assert!(before.iter().all(|waiter| waiter.holder == TimeStamp::new(1)), "as they were");
        assert_eq!(ids(before), vec![1, 3], "not the holder itself");
        assert_eq!(ids(queue.set_holder(&key("a"), holder)), vec![], "nothing is new");
        assert_eq!(ids(queue.take_own(&key("a"), holder)), vec![2]);
        assert_eq!(
            ids(queue.take_waiting_for(TimeStamp::new(10), TimeStamp::new(1), &key("a"))),
            vec![]
        );
        assert_eq!(ids(queue.take_waiting_for(TimeStamp::new(10), holder, &key("a"))), vec![1]);
    }

    #[test]
    fn waits_are_removed_by_leadership() {
        let mut queue = WaitQueue::default();
        let other = Leadership { term: 6, ..LEADERSHIP };
        queue.push(waiter(1, 1, "a", 100));
        queue.push(Waiter { leadership: other, ..waiter(2, 2, "a", 100) });
        assert_eq!(queue.leaderships(), BTreeSet::from([LEADERSHIP, other]));
        assert_eq!(ids(queue.take_of_leadership(LEADERSHIP)), vec![1]);
        assert_eq!(queue.leaderships(), BTreeSet::from([other]));
        assert_eq!(queue.len(), 1);
    }
}
