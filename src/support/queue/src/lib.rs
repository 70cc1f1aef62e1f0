//! The queue between threads that push single items and one task that sends them in batches.
//!
//! The task takes what is queued when it can send, so batches grow under load and no timer delays
//! an item. The owner keeps the queue under its own lock, with whatever else changes with it.
//! Pushing wakes nobody: take a [`Wakeup`] under the same lock, and use it after unlocking.
//!
//! Invariants: 1. items are taken in the order in which they were pushed; 2. `bytes` is the sum of
//! the sizes of the queued items; 3. the task is woken at most once for each time that it waits.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker, ready};

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of queued items.
    pub items_max: usize,
    /// Maximum total size of the queued items; a single item may be larger.
    pub bytes_max: usize,
    /// Maximum size of one batch; a single item may be larger.
    pub batch_bytes_max: usize,
}

/// The task of a queue, if it was waiting.
#[derive(Debug, Default)]
#[must_use = "no later push wakes the task"]
pub struct Wakeup(Option<Waker>);

impl Wakeup {
    #[inline]
    pub fn wake(self) {
        if let Some(waker) = self.0 {
            waker.wake();
        }
    }
}

#[derive(Debug)]
pub struct Queue<T> {
    limits: Limits,
    items: VecDeque<(T, usize)>,
    bytes: usize,
    waker: Option<Waker>,
    closed: bool,
}

impl<T> Queue<T> {
    pub fn new(limits: Limits) -> Queue<T> {
        assert!(limits.items_max > 0 && limits.bytes_max > 0 && limits.batch_bytes_max > 0);
        Queue { limits, items: VecDeque::new(), bytes: 0, waker: None, closed: false }
    }

    /// A queue that refuses items only when it is closed.
    pub fn unbounded(batch_bytes_max: usize) -> Queue<T> {
        Queue::new(Limits { items_max: usize::MAX, bytes_max: usize::MAX, batch_bytes_max })
    }

    /// Queues an item of `bytes` bytes. Returns the item if the queue is full or closed.
    pub fn push(&mut self, item: T, bytes: usize) -> Result<(), T> {
        if self.items.len() >= self.limits.items_max || !self.accepts(bytes) {
            return Err(item);
        }
        self.bytes = self.bytes.saturating_add(bytes);
        self.items.push_back((item, bytes));
        Ok(())
    }

    /// Serves items that are filled in place: counts `bytes` more for the last item, or for a new
    /// one if that would exceed a batch, and returns the item. Returns `None` if the queue is full
    /// or closed.
    pub fn grow_last(&mut self, bytes: usize) -> Option<&mut T>
    where
        T: Default,
    {
        let accepts = self.accepts(bytes);
        match self.items.back_mut() {
            Some((_, last)) if accepts && *last + bytes <= self.limits.batch_bytes_max => {
                *last += bytes;
                self.bytes += bytes;
            }
            _ => self.push(T::default(), bytes).ok()?,
        }
        self.items.back_mut().map(|(item, _)| item)
    }

    fn accepts(&self, bytes: usize) -> bool {
        // A busy queue is never empty, so a nearly empty one takes an item of any size, too.
        let is_nearly_empty = self.is_empty() || self.bytes < self.limits.bytes_max / 16;
        let fits = is_nearly_empty || self.bytes.saturating_add(bytes) <= self.limits.bytes_max;
        fits && !self.closed
    }

    pub fn take_wakeup(&mut self) -> Wakeup {
        Wakeup(self.waker.take())
    }

    /// Waits until an item is queued or the queue is closed.
    pub fn poll_ready(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.closed || !self.is_empty() {
            self.waker = None;
            return Poll::Ready(());
        }
        match &mut self.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            empty => *empty = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    /// Takes a batch of up to `items_max` items; `None` if the queue is closed and empty.
    pub fn poll_batch<'a>(
        &'a mut self,
        cx: &Context<'_>,
        items_max: usize,
    ) -> Poll<Option<impl ExactSizeIterator<Item = T> + use<'a, T>>> {
        ready!(self.poll_ready(cx));
        let mut count = 0;
        let mut taken = 0_usize;
        for (_, bytes) in self.items.iter().take(items_max) {
            let sum = taken.saturating_add(*bytes);
            if count > 0 && sum > self.limits.batch_bytes_max {
                break;
            }
            count += 1;
            taken = sum;
        }
        self.bytes -= taken;
        Poll::Ready((count > 0).then_some(self.items.drain(..count).map(|(item, _)| item)))
    }

    /// Takes the first item that matches.
    pub fn remove(&mut self, matches: impl Fn(&T) -> bool) -> Option<T> {
        let at = self.items.iter().position(|(item, _)| matches(item))?;
        let (item, bytes) = self.items.remove(at)?;
        self.bytes -= bytes;
        Some(item)
    }

    /// Takes all items. They can be used or dropped after unlocking.
    pub fn take_all(&mut self) -> impl ExactSizeIterator<Item = T> + use<T> {
        self.bytes = 0;
        std::mem::take(&mut self.items).into_iter().map(|(item, _)| item)
    }

    /// Refuses later items; the queued ones can still be taken.
    pub fn close(&mut self) -> Wakeup {
        self.closed = true;
        self.take_wakeup()
    }

    pub fn is_closed(&self) -> bool {
        self.closed
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(queue: &mut Queue<u32>, items_max: usize) -> Poll<Option<Vec<u32>>> {
        let batch = queue.poll_batch(&Context::from_waker(Waker::noop()), items_max);
        batch.map(|batch| batch.map(Iterator::collect))
    }

    #[test]
    fn there_is_one_wakeup_for_each_wait() {
        let mut queue = Queue::unbounded(10);
        for _ in 0..2 {
            assert_eq!(take(&mut queue, 9), Poll::Pending);
            for item in 0..3 {
                queue.push(item, 1).unwrap();
                assert_eq!(queue.take_wakeup().0.is_some(), item == 0);
            }
            assert_eq!(take(&mut queue, 2), Poll::Ready(Some(vec![0, 1])));
            assert_eq!(take(&mut queue, 2), Poll::Ready(Some(vec![2])));
        }
    }

    #[test]
    fn an_item_above_the_limit_is_taken_behind_small_ones_only() {
        let mut queue = Queue::new(Limits { items_max: 9, bytes_max: 1600, batch_bytes_max: 10 });
        assert_eq!(queue.push(1, 99), Ok(()));
        assert_eq!(queue.push(2, 2000), Ok(()));
        assert_eq!(queue.push(3, 2000), Err(3));
        assert_eq!(take(&mut queue, 9), Poll::Ready(Some(vec![1])));
        assert_eq!(take(&mut queue, 9), Poll::Ready(Some(vec![2])), "a batch of its own");
    }

    #[test]
    fn grown_and_removed_items_are_counted() {
        let mut queue =
            Queue::<u32>::new(Limits { items_max: 9, bytes_max: 15, batch_bytes_max: 10 });
        for _ in 0..3 {
            *queue.grow_last(5).unwrap() += 1;
        }
        assert_eq!(queue.grow_last(1), None);
        assert_eq!(queue.remove(|item| *item == 2), Some(2));
        assert_eq!(queue.push(7, 10), Ok(()));
        queue.close().wake();
        assert_eq!(queue.grow_last(0), None);
        assert_eq!(take(&mut queue, 9), Poll::Ready(Some(vec![1])));
    }
}
