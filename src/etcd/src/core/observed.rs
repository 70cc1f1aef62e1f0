//! A value for whose changes tasks can wait.
//!
//! tokio's watch channel does the same, but wakes its receivers in a random order. Futures that
//! share a task are polled in the order in which they were woken, so a seed of the simulator would
//! not repeat its run. Here they are woken in the order in which they began to wait.

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

#[derive(Default)]
pub(crate) struct Observed<T> {
    value: RwLock<T>,
    changes: Notify,
}

impl<T> Observed<T> {
    pub(crate) fn new(value: T) -> Observed<T> {
        Observed { value: RwLock::new(value), changes: Notify::new() }
    }

    /// Changes wait until the guard is dropped.
    pub(crate) fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.value.read()
    }

    pub(crate) fn set(&self, new: T) {
        self.modify(|value| *value = new);
    }

    pub(crate) fn modify(&self, change: impl FnOnce(&mut T)) {
        change(&mut self.value.write());
        self.changes.notify_waiters();
    }

    /// Wakes those who wait only if `change` returns true.
    pub(crate) fn maybe_modify(&self, change: impl FnOnce(&mut T) -> bool) {
        let is_changed = change(&mut self.value.write());
        if is_changed {
            self.changes.notify_waiters();
        }
    }

    /// Ends with the first change after this call, even if it is polled only later.
    pub(crate) fn next_change(&self) -> Notified<'_> {
        self.changes.notified()
    }

    /// Waits until `find` has a result for the value.
    pub(crate) async fn wait_for<R>(&self, find: impl Fn(&T) -> Option<R>) -> R {
        loop {
            let change = self.next_change();
            if let Some(found) = find(&self.borrow()) {
                return found;
            }
            change.await;
        }
    }

    pub(crate) async fn wait_until(&self, holds: impl Fn(&T) -> bool) {
        self.wait_for(|value| holds(value).then_some(())).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::stream::FuturesUnordered;
    use futures::{FutureExt, StreamExt};

    use super::*;

    #[test]
    fn futures_are_woken_in_the_order_in_which_they_began_to_wait() {
        let is_open = Observed::new(false);
        let wait = |number| is_open.wait_for(move |is_open| is_open.then_some(number));
        let mut waiting: FuturesUnordered<_> = (0..100).map(wait).collect();
        assert_eq!(waiting.next().now_or_never(), None);
        is_open.set(true);
        assert_eq!(waiting.collect().now_or_never(), Some(Vec::from_iter(0..100)));
    }

    #[test]
    fn a_change_before_the_first_poll_is_noticed() {
        let number = Observed::new(0);
        let change = number.next_change();
        number.set(1);
        assert_eq!(change.now_or_never(), Some(()));
        assert_eq!(number.next_change().now_or_never(), None);
    }
}
