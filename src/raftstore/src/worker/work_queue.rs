//! The queue of a worker thread: a channel of crossbeam whose receiver sleeps as soon as it is
//! empty.
//!
//! The channel's own `recv` spins and then yields several times before it sleeps. Where threads
//! share processors, each yield is a task switch, and the work usually comes much later. A
//! selection among channels sleeps at once, so [`WorkQueue`] waits in one. Its second channel is
//! never ready: the macro would turn a selection with a single channel into `recv`.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, never, select_biased, unbounded};

/// The receiving end of a queue.
pub struct WorkQueue<T>(Receiver<T>);

impl<T> WorkQueue<T> {
    /// Creates a queue whose senders never wait. They must limit their work themselves.
    pub fn unbounded() -> (Sender<T>, WorkQueue<T>) {
        let (sender, receiver) = unbounded();
        (sender, WorkQueue(receiver))
    }

    /// Waits for the next item. Returns `None` once the queue is empty and has no sender.
    pub fn recv(&self) -> Option<T> {
        select_biased! {
            recv(self.0) -> item => item.ok(),
            recv(never::<()>()) -> _ => unreachable!("this channel is never ready"),
        }
    }

    /// Waits for the next item, at most for `timeout`.
    ///
    /// # Errors
    /// If the time has passed, or if the queue is empty and has no sender.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        select_biased! {
            recv(self.0) -> item => Ok(item?),
            recv(never::<()>()) -> _ => unreachable!("this channel is never ready"),
            default(timeout) => Err(RecvTimeoutError::Timeout),
        }
    }

    /// Takes the next item, if one waits.
    pub fn try_recv(&self) -> Option<T> {
        self.0.try_recv().ok()
    }

    /// Takes items until the queue is empty.
    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        self.0.try_iter()
    }

    /// The number of items that wait.
    pub fn depth(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
