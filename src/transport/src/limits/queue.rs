//! The messages that wait for the memory of a pool.
//!
//! Free memory goes to those that wait before a new large message gets any. Otherwise a writer that
//! sends again after each response would keep its memory, and the others would time out. The large
//! messages of one caller are served in their order; no caller waits behind another.
//!
//! A task hands out the memory while any message waits, so a release needs no lock.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::memory::{Fraction, LARGE_BYTES, Reservation, Share};

const GRANT_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(super) struct MemoryQueue(Mutex<State>);

#[derive(Default)]
struct State {
    waiters: Vec<Waiter>,
    has_task: bool,
}

struct Waiter {
    share: Arc<Share>,
    /// What the message has reserved already.
    held: usize,
    more: usize,
    fraction: Fraction,
    granted: Option<oneshot::Sender<Reservation>>,
}

impl State {
    /// Serves the waiters that fit. Returns the shares for which a large message still waits.
    fn grant(&mut self) -> BTreeSet<*const Share> {
        let mut blocked = BTreeSet::new();
        self.waiters.retain_mut(|waiter| {
            if waiter.granted.as_ref().is_none_or(oneshot::Sender::is_closed) {
                return false;
            }
            let (share, begins) = (Arc::as_ptr(&waiter.share), waiter.fraction == Fraction::Large);
            if begins && blocked.contains(&share) {
                return true;
            }
            let mut memory = waiter.share.count(0);
            if !memory.try_add(waiter.more, waiter.fraction) {
                if begins || waiter.held >= LARGE_BYTES {
                    blocked.insert(share);
                }
                return true;
            }
            // If the call has just ended, the memory is released.
            drop(waiter.granted.take().map(|granted| granted.send(memory)));
            false
        });
        blocked
    }
}

impl MemoryQueue {
    pub(super) fn try_add(
        &self,
        memory: &mut Reservation,
        more: usize,
        fraction: Fraction,
    ) -> bool {
        let share = Arc::as_ptr(memory.share());
        (fraction == Fraction::Small || !self.0.lock().grant().contains(&share))
            && memory.try_add(more, fraction)
    }

    /// Queues a message that holds `memory` and needs `more`. `None` if it would wait for memory
    /// that other waiters hold, as they may be waiting for its own.
    pub(super) fn join(
        self: &Arc<MemoryQueue>,
        memory: &Reservation,
        more: usize,
        fraction: Fraction,
    ) -> Option<oneshot::Receiver<Reservation>> {
        let (mut state, share, held) = (self.0.lock(), memory.share().clone(), memory.bytes());
        if held >= LARGE_BYTES {
            let of_others: usize = state.waiters.iter().map(|waiter| waiter.held).sum();
            if of_others + held + more > share.bytes_max() {
                return None;
            }
        }
        let (granted, receiver) = oneshot::channel();
        state.waiters.push(Waiter { share, held, more, fraction, granted: Some(granted) });
        if !std::mem::replace(&mut state.has_task, true) {
            tokio::spawn(self.clone().grant_until_empty());
        }
        Some(receiver)
    }

    async fn grant_until_empty(self: Arc<MemoryQueue>) {
        loop {
            tokio::time::sleep(GRANT_INTERVAL).await;
            let mut state = self.0.lock();
            state.grant();
            if state.waiters.is_empty() {
                state.has_task = false;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Fraction::{Large, Small};
    use super::*;
    use crate::limits::memory::Pool;

    #[tokio::test]
    async fn a_large_message_does_not_overtake_those_of_its_caller() {
        let (pool, queue) = (Pool::new(64 << 20), Arc::<MemoryQueue>::default());
        let mut running = pool.share().count(40 << 20);
        let empty = running.share().count(0);
        let [cancelled, first, second] = [(); 3].map(|()| queue.join(&empty, 30 << 20, Large));
        assert!(!queue.try_add(&mut running, 1 << 20, Large));
        assert!(queue.try_add(&mut running, 100, Small));
        assert!(queue.try_add(&mut pool.share().count(0), 1 << 20, Large));
        drop(cancelled);
        running.resize(0);
        assert!(!queue.try_add(&mut running, 1 << 20, Large));
        assert_eq!(first.unwrap().try_recv().unwrap().bytes(), 30 << 20);
        assert_eq!(second.unwrap().await.unwrap().bytes(), 30 << 20);
        assert_eq!(pool.used(), 0);
    }

    #[tokio::test]
    async fn a_large_message_does_not_overtake_one_that_waits_to_be_decoded() {
        let (share, queue) = (Pool::new(64 << 20).share(), Arc::<MemoryQueue>::default());
        let (running, received) = (share.count(30 << 20), share.count(1 << 20));
        let granted = queue.join(&received, 30 << 20, Small).unwrap();
        assert!(!queue.try_add(&mut share.count(0), 1 << 20, Large));
        drop(running);
        assert!(granted.await.is_ok());
    }

    #[tokio::test]
    async fn two_messages_do_not_wait_for_each_other() {
        let (share, queue) = (Pool::new(64 << 20).share(), Arc::<MemoryQueue>::default());
        let (first, second) = (share.count(20 << 20), share.count(20 << 20));
        let granted = queue.join(&first, 20 << 20, Small).unwrap();
        assert!(queue.join(&second, 20 << 20, Small).is_none());
        drop(second);
        assert!(granted.await.is_ok());
    }
}
