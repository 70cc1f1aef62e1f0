//! A [`Queue`] with a lock of its own, which outlives the streams that take from it.
//!
//! Pushing never blocks: a full mailbox refuses the item, and the caller drops or retries it.
//!
//! Invariant: at most one [`Batches`] is active. Creating a new one ends the earlier one, so that a
//! broken connection cannot take items meant for its successor.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::Stream;
use parking_lot::Mutex;
pub use queue::Limits as MailboxLimits;
use queue::{Queue, Wakeup};

/// A bounded queue of items, taken in batches.
#[derive(Debug)]
pub struct Mailbox<T> {
    state: Mutex<State<T>>,
}

#[derive(Debug)]
struct State<T> {
    queue: Queue<T>,
    /// Number of the active [`Batches`]; earlier ones have ended.
    generation: u64,
}

impl<T> Mailbox<T> {
    /// Creates an empty mailbox.
    pub fn new(limits: MailboxLimits) -> Mailbox<T> {
        Mailbox { state: Mutex::new(State { queue: Queue::new(limits), generation: 0 }) }
    }

    /// Queues an item of `bytes` bytes. Returns the item if the mailbox is full or closed.
    pub fn push(&self, item: T, bytes: usize) -> Result<(), T> {
        let mut state = self.state.lock();
        state.queue.push(item, bytes)?;
        let wakeup = state.queue.take_wakeup();
        drop(state);
        wakeup.wake();
        Ok(())
    }

    /// Queues several items, with one lock and one wake-up; returns how many were refused.
    pub fn push_all(&self, items: impl Iterator<Item = (T, usize)>) -> usize {
        let (refused, wakeup) = self.push_all_without_waking(items);
        wakeup.wake();
        refused
    }

    /// Like [`Mailbox::push_all`], but leaves the wake-up to the caller.
    pub fn push_all_without_waking(
        &self,
        items: impl Iterator<Item = (T, usize)>,
    ) -> (usize, Wakeup) {
        let queue = &mut self.state.lock().queue;
        let refused = items.filter_map(|(item, bytes)| queue.push(item, bytes).err()).count();
        (refused, if queue.is_empty() { Wakeup::default() } else { queue.take_wakeup() })
    }

    /// Removes all queued items; returns their number.
    pub fn clear(&self) -> usize {
        let cleared = self.state.lock().queue.take_all();
        cleared.len()
    }

    /// Refuses later pushes, and ends the stream after it has taken the queued items.
    pub fn close(&self) {
        let wakeup = self.state.lock().queue.close();
        wakeup.wake();
    }

    /// Whether [`Mailbox::close`] was called.
    pub fn is_closed(&self) -> bool {
        self.state.lock().queue.is_closed()
    }

    /// Number of queued items.
    pub fn len(&self) -> usize {
        self.state.lock().queue.len()
    }

    /// Whether nothing is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Creates a stream of batches, which ends the previous one.
    pub fn batches(self: &Arc<Self>) -> Batches<T> {
        let mut state = self.state.lock();
        state.generation += 1;
        let generation = state.generation;
        let wakeup = state.queue.take_wakeup();
        drop(state);
        wakeup.wake();
        Batches { mailbox: self.clone(), generation }
    }

    /// Waits until an item is queued or the mailbox is closed. Takes nothing.
    pub async fn wait(&self) {
        std::future::poll_fn(|cx| self.state.lock().queue.poll_ready(cx)).await;
    }

    /// Takes one batch, or registers the task to be woken by the next push. Returns `None` if the
    /// mailbox is closed and empty.
    pub fn poll_take(&self, cx: &mut Context<'_>) -> Poll<Option<Vec<T>>> {
        self.state.lock().poll_take(cx)
    }
}

impl<T> State<T> {
    fn poll_take(&mut self, cx: &Context<'_>) -> Poll<Option<Vec<T>>> {
        self.queue.poll_batch(cx, usize::MAX).map(|batch| batch.map(Iterator::collect))
    }
}

/// A stream of batches from a [`Mailbox`]. Ends when the mailbox is closed and empty, or when a
/// newer stream was created.
#[derive(Debug)]
pub struct Batches<T> {
    mailbox: Arc<Mailbox<T>>,
    generation: u64,
}

impl<T> Stream for Batches<T> {
    type Item = Vec<T>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Vec<T>>> {
        let mut state = self.mailbox.state.lock();
        if state.generation != self.generation {
            return Poll::Ready(None);
        }
        state.poll_take(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use futures::task::noop_waker_ref;

    use super::*;

    const LIMITS: MailboxLimits =
        MailboxLimits { items_max: 4, bytes_max: 100, batch_bytes_max: 50 };

    fn take(batches: &mut Batches<u32>) -> Poll<Option<Vec<u32>>> {
        batches.poll_next_unpin(&mut Context::from_waker(noop_waker_ref()))
    }

    #[test]
    fn everything_queued_leaves_as_one_batch_in_order() {
        let mailbox = Arc::new(Mailbox::new(LIMITS));
        let mut batches = mailbox.batches();
        assert_eq!(take(&mut batches), Poll::Pending);
        for item in 1..=3 {
            assert_eq!(mailbox.push(item, 10), Ok(()));
        }
        assert_eq!(take(&mut batches), Poll::Ready(Some(vec![1, 2, 3])));
        assert_eq!(take(&mut batches), Poll::Pending);
    }

    #[test]
    fn a_full_mailbox_returns_the_item() {
        let mailbox = Mailbox::new(LIMITS);
        assert_eq!(mailbox.push_all((0..6).map(|item| (item, 1))), 2);
        assert_eq!(mailbox.push(9, 1), Err(9));
        assert_eq!(mailbox.clear(), 4);
        assert_eq!(mailbox.push(1, 90), Ok(()));
        assert_eq!(mailbox.push(2, 11), Err(2), "over the byte bound");
        assert_eq!(mailbox.push(3, 10), Ok(()));
        assert_eq!(mailbox.clear(), 2);
        assert_eq!(mailbox.push(4, 1000), Ok(()), "one oversized item alone is let through");
    }

    #[test]
    fn a_batch_is_limited_in_bytes() {
        let mailbox = Arc::new(Mailbox::new(LIMITS));
        let mut batches = mailbox.batches();
        assert_eq!(mailbox.push_all([(1, 30), (2, 20), (3, 40)].into_iter()), 0);
        assert_eq!(take(&mut batches), Poll::Ready(Some(vec![1, 2])));
        assert_eq!(take(&mut batches), Poll::Ready(Some(vec![3])));
        assert_eq!(mailbox.push(4, 70), Ok(()));
        assert_eq!(take(&mut batches), Poll::Ready(Some(vec![4])), "alone over the bound");
    }

    #[test]
    fn a_newer_stream_ends_the_older_one_without_loss() {
        let mailbox = Arc::new(Mailbox::new(LIMITS));
        let mut old = mailbox.batches();
        assert_eq!(take(&mut old), Poll::Pending);
        let mut new = mailbox.batches();
        assert_eq!(mailbox.push(1, 1), Ok(()));
        assert_eq!(take(&mut old), Poll::Ready(None));
        assert_eq!(take(&mut new), Poll::Ready(Some(vec![1])));
    }

    #[test]
    fn closing_ends_the_stream_after_what_is_queued() {
        let mailbox = Arc::new(Mailbox::new(LIMITS));
        let mut batches = mailbox.batches();
        assert_eq!(mailbox.push(1, 1), Ok(()));
        mailbox.close();
        assert_eq!(mailbox.push(2, 1), Err(2));
        assert_eq!(take(&mut batches), Poll::Ready(Some(vec![1])));
        assert_eq!(take(&mut batches), Poll::Ready(None));
    }
}
