//! The queue of a worker thread: a channel of crossbeam whose receiver sleeps as soon as it is
//! empty.
//!
//! The channel's own ways to wait cost task switches where threads share processors. Its `recv`
//! yields several times before it sleeps. A selection is woken while the sender holds a lock that
//! the woken thread needs next. So the receiver parks its thread, and senders unpark it.

use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, SendError, Sender, TryRecvError, unbounded};
use parking_lot::Mutex;

/// The receiver's thread, from just before it parks until a sender takes it.
type Waiting = Arc<Mutex<Option<Thread>>>;

/// The sending end of a queue.
#[derive(Debug)]
pub struct WorkSender<T> {
    // Fields are dropped in this order, so the woken receiver sees that the sender is gone.
    items: Sender<T>,
    unparker: Unparker,
}

impl<T> WorkSender<T> {
    /// Adds an item without waiting.
    ///
    /// # Errors
    /// If the receiver is gone.
    pub fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.items.send(item)?;
        self.unparker.unpark();
        Ok(())
    }
}

impl<T> Clone for WorkSender<T> {
    fn clone(&self) -> WorkSender<T> {
        WorkSender { items: self.items.clone(), unparker: self.unparker.clone() }
    }
}

/// Wakes the receiver, also when it is dropped.
#[derive(Clone, Debug)]
struct Unparker(Waiting);

impl Unparker {
    fn unpark(&self) {
        // The lock is released before the thread runs.
        let waiting = self.0.lock().take();
        if let Some(thread) = waiting {
            thread.unpark();
        }
    }
}

impl Drop for Unparker {
    fn drop(&mut self) {
        self.unpark();
    }
}

/// The receiving end of a queue. Only one thread at a time may wait on it.
pub struct WorkQueue<T> {
    items: Receiver<T>,
    waiting: Waiting,
}

impl<T> WorkQueue<T> {
    /// Creates a queue whose senders never wait. They must limit their work themselves.
    pub fn unbounded() -> (WorkSender<T>, WorkQueue<T>) {
        let (sender, receiver) = unbounded();
        let waiting = Waiting::default();
        let unparker = Unparker(Arc::clone(&waiting));
        (WorkSender { items: sender, unparker }, WorkQueue { items: receiver, waiting })
    }

    /// Waits for the next item. Returns `None` once the queue is empty and has no sender.
    pub fn recv(&self) -> Option<T> {
        self.recv_until(None).ok()
    }

    /// Waits for the next item, at most for `timeout`.
    ///
    /// # Errors
    /// If the time has passed, or if the queue is empty and has no sender.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        self.recv_until(Instant::now().checked_add(timeout))
    }

    fn recv_until(&self, deadline: Option<Instant>) -> Result<T, RecvTimeoutError> {
        loop {
            // A sender whose item the next look misses finds this thread, and unparks it.
            *self.waiting.lock() = Some(thread::current());
            match self.items.try_recv() {
                Ok(item) => return Ok(item),
                Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
                Err(TryRecvError::Empty) => {}
            }
            match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
                None => thread::park(),
                Some(time_left) if time_left.is_zero() => return Err(RecvTimeoutError::Timeout),
                Some(time_left) => thread::park_timeout(time_left),
            }
        }
    }

    /// Takes the next item, if one waits.
    pub fn try_recv(&self) -> Option<T> {
        self.items.try_recv().ok()
    }

    /// Takes items until the queue is empty.
    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        self.items.try_iter()
    }

    /// The number of items that wait.
    pub fn depth(&self) -> usize {
        self.items.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A lost wake-up would make a round trip time out.
    #[test]
    fn a_waiting_receiver_is_woken_by_each_item_and_by_the_end_of_the_sender() {
        let timeout = Duration::from_secs(60);
        let (ask, questions) = WorkQueue::unbounded();
        let (answer, answers) = WorkQueue::unbounded();
        thread::spawn(move || {
            while let Some(number) = questions.recv() {
                answer.send(number).unwrap();
            }
        });
        for number in 0..1000 {
            ask.send(number).unwrap();
            assert_eq!(answers.recv_timeout(timeout), Ok(number));
        }
        drop(ask);
        assert_eq!(answers.recv_timeout(timeout), Err(RecvTimeoutError::Disconnected));
    }

    #[test]
    fn items_outlast_their_sender_and_come_before_a_timeout() {
        let (sender, queue) = WorkQueue::unbounded();
        assert_eq!(queue.recv_timeout(Duration::ZERO), Err(RecvTimeoutError::Timeout));
        sender.send(1).unwrap();
        sender.send(2).unwrap();
        drop(sender);
        assert_eq!(queue.recv_timeout(Duration::ZERO), Ok(1));
        assert_eq!(queue.recv(), Some(2));
        assert_eq!(queue.recv(), None);
        assert_eq!(queue.recv_timeout(Duration::ZERO), Err(RecvTimeoutError::Disconnected));
    }
}
