//! One-shot replies.
//!
//! The requester creates a [`Reply`]; sending the answer consumes it. A proposal that can never be
//! applied must be answered at once, and the type ensures it: a reply that is dropped on any path
//! (lost leadership, a destroyed peer, a closed queue) answers [`RegionError::StaleCommand`]. So no
//! request has to wait for its timeout.
//!
//! The callback runs on the thread that answers (mostly the apply thread) and must not block.

use crate::error::RegionError;

/// The callback of a reply; called exactly once.
type Answer<T> = Box<dyn FnOnce(Result<T, RegionError>) + Send>;

/// The obligation to answer one request exactly once.
pub struct Reply<T> {
    /// The callback; `None` once it was called.
    answer: Option<Answer<T>>,
    awaits_outcome: bool,
}

impl<T> Reply<T> {
    /// A reply that calls `answer` with the result.
    pub fn new(answer: impl FnOnce(Result<T, RegionError>) + Send + 'static) -> Reply<T> {
        Reply { answer: Some(Box::new(answer)), awaits_outcome: false }
    }

    /// A reply to which no client listens.
    pub fn ignored() -> Reply<T> {
        Reply { answer: None, awaits_outcome: false }
    }

    /// Marks the reply to a write that its client cannot safely repeat. It waits for the outcome of
    /// the write even after the leader has stepped down.
    pub fn awaiting_outcome(mut self, awaits_outcome: bool) -> Reply<T> {
        self.awaits_outcome = awaits_outcome;
        self
    }

    pub(crate) fn awaits_outcome(&self) -> bool {
        self.awaits_outcome
    }

    pub fn send(mut self, outcome: Result<T, RegionError>) {
        if let Some(answer) = self.answer.take() {
            answer(outcome);
        }
    }

    pub fn fail(self, error: RegionError) {
        self.send(Err(error));
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        if let Some(answer) = self.answer.take() {
            answer(Err(RegionError::StaleCommand));
        }
    }
}

impl<T> std::fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reply").field("awaited", &self.answer.is_some()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    fn reply() -> (Reply<u32>, Receiver<Result<u32, RegionError>>) {
        let (sender, receiver) = channel();
        (Reply::new(move |outcome| sender.send(outcome).expect("receiver lives")), receiver)
    }

    #[test]
    fn an_answer_arrives_once() {
        let (reply, receiver) = reply();
        reply.send(Ok(7));
        assert!(matches!(receiver.try_recv(), Ok(Ok(7))));
        assert_eq!(
            receiver.try_recv(),
            Err(std::sync::mpsc::TryRecvError::Disconnected),
            "answering consumes; dropping adds nothing"
        );
    }

    #[test]
    fn a_dropped_reply_says_that_the_command_is_stale() {
        let (reply, receiver) = reply();
        drop(reply);
        assert!(matches!(receiver.try_recv(), Ok(Err(RegionError::StaleCommand))));
    }
}
