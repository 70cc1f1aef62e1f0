//! Gets timestamps from the scheduler. Each one is unique and higher than all that were returned
//! before it was requested.
//!
//! One stream to the leading scheduler member carries the requests of all calls. All calls that are
//! waiting when the stream is free share one message, so batches grow under load. When a member
//! loses leadership or falls silent, the client finds the next leader and asks it for the calls
//! that still wait.
//!
//! Invariant: received timestamps only grow, across all streams. A response that violates this is
//! refused with an error.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::limits::TSO_COUNT_MAX;
use proto::pdpb::{TsoRequest, TsoResponse};
use tokio::sync::{mpsc, oneshot};

use super::scheduler::requests::TimestampStream;
use super::scheduler::{REQUEST_TIMEOUT, Scheduler, TIMESTAMP_RETRY_PAUSE};
use crate::error::{Error, Result};
use crate::timestamp::LOGICAL_BITS;
use crate::transport::Timestamp;

/// A call that waits for the last of some consecutive timestamps.
struct Waiting {
    count: u16,
    reply: oneshot::Sender<Result<Timestamp>>,
}

/// A handle to the stream. Its task ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Tso {
    sender: mpsc::UnboundedSender<Waiting>,
    /// Why the last attempt to open the stream has failed; `None` if it has succeeded.
    open_failure: Arc<Mutex<Option<String>>>,
}

impl Tso {
    /// Starts the task, which connects on the first request. Must be called within a tokio runtime.
    pub(crate) fn start(scheduler: Arc<Scheduler>) -> Tso {
        let (sender, queue) = mpsc::unbounded_channel();
        let tso = Tso { sender, open_failure: Arc::default() };
        let open_failure = Arc::clone(&tso.open_failure);
        let task = Task { scheduler, queue, waiting: Vec::new(), latest: 0, open_failure };
        tokio::spawn(task.run());
        tso
    }

    /// Allocates `count` consecutive timestamps, and returns the last.
    pub(crate) async fn last_of(&self, count: u16, budget: Duration) -> Result<Timestamp> {
        let (reply, response) = oneshot::channel();
        let ended = || Error::Unreachable("the timestamp stream has ended".to_owned());
        self.sender.send(Waiting { count, reply }).map_err(|_| ended())?;
        match tokio::time::timeout(budget, response).await {
            Ok(response) => response.map_err(|_| ended())?,
            Err(_) => {
                let last = match &*self.open_failure.lock() {
                    Some(cause) => format!("no scheduler member returns timestamps: {cause}"),
                    None => "the scheduler has not returned a timestamp yet".to_owned(),
                };
                Err(Error::Timeout { budget, last })
            }
        }
    }
}

struct Task {
    scheduler: Arc<Scheduler>,
    queue: mpsc::UnboundedReceiver<Waiting>,
    waiting: Vec<Waiting>,
    /// The highest timestamp received so far.
    latest: u64,
    open_failure: Arc<Mutex<Option<String>>>,
}

impl Task {
    async fn run(mut self) {
        let mut stream: Option<TimestampStream> = None;
        while self.collect_waiting().await {
            if stream.as_ref().is_none_or(|open| self.scheduler.has_left(&open.member)) {
                let opened = self.scheduler.timestamps().await;
                *self.open_failure.lock() = opened.as_ref().err().map(ToString::to_string);
                stream = opened.ok();
            }
            let Some(open) = &mut stream else {
                tokio::time::sleep(TIMESTAMP_RETRY_PAUSE).await;
                continue;
            };
            if let Some(response) = self.exchange(open).await {
                self.distribute(&response);
            } else {
                self.scheduler.report_failure(&open.member);
                stream = None;
                self.scheduler.leader().await;
            }
        }
    }

    /// Asks for the timestamps of the waiting calls. Returns `None` if the stream has failed.
    async fn exchange(&self, stream: &mut TimestampStream) -> Option<TsoResponse> {
        let TimestampStream { member, requests, responses } = stream;
        let header = self.scheduler.header();
        let count = self.wanted();
        // The ids are taken after the last of these calls has begun.
        let node = self.scheduler.security.own_node();
        let support_ids = node.map(|node| node.scheduler_support.all()).unwrap_or_default();
        let request = TsoRequest { header, count, support_ids, ..TsoRequest::default() };
        requests.unbounded_send(request).ok()?;
        let response = tokio::select! {
            biased;
            response = responses.message() => response.ok()??,
            () = self.scheduler.until_replaced(member) => return None,
            () = tokio::time::sleep(REQUEST_TIMEOUT) => return None,
        };
        member.note_answer();
        Some(response)
    }

    /// Collects the waiting calls, up to the limit of one message, and waits for the first one.
    /// Returns false when all handles have been dropped.
    async fn collect_waiting(&mut self) -> bool {
        self.waiting.retain(|waiting| !waiting.reply.is_closed());
        if self.waiting.is_empty() {
            match self.queue.recv().await {
                Some(first) => self.waiting.push(first),
                None => return false,
            }
        }
        let mut wanted = self.wanted();
        while wanted + u32::from(u16::MAX) <= TSO_COUNT_MAX
            && let Ok(next) = self.queue.try_recv()
        {
            wanted += u32::from(next.count);
            self.waiting.push(next);
        }
        true
    }

    /// The number of timestamps for all waiting calls.
    fn wanted(&self) -> u32 {
        self.waiting.iter().map(|waiting| u32::from(waiting.count)).sum()
    }

    fn distribute(&mut self, response: &TsoResponse) {
        let outcome = self.check(response);
        let mut left = u64::from(self.wanted());
        for Waiting { count, reply } in std::mem::take(&mut self.waiting) {
            left -= u64::from(count);
            let timestamp = |largest| Timestamp {
                value: largest - left,
                breaks_revision: response.breaks_revision,
                is_bootstrapped: response.is_bootstrapped,
                allows_bound_with_reads: response.allows_bound_with_reads,
            };
            // A call may have stopped waiting.
            let _ = reply.send(outcome.clone().map(timestamp));
        }
    }

    /// Validates a response and returns the highest timestamp of its batch.
    fn check(&mut self, response: &TsoResponse) -> Result<u64> {
        let malformed = |what: String| Err(Error::Malformed(format!("timestamps: {what}")));
        let count = u64::from(self.wanted());
        if u64::from(response.count) != count {
            return malformed(format!("{} instead of {count}", response.count));
        }
        let Some(timestamp) = &response.timestamp else {
            return malformed("a response without a timestamp".to_owned());
        };
        let parts = (u64::try_from(timestamp.physical), u64::try_from(timestamp.logical));
        let (Ok(physical), Ok(logical)) = parts else {
            return malformed(format!("{timestamp:?} is negative"));
        };
        if logical >> LOGICAL_BITS != 0 || physical >> (64 - LOGICAL_BITS) != 0 {
            return malformed(format!("{timestamp:?} is out of range"));
        }
        let largest = physical << LOGICAL_BITS | logical;
        let last = self.latest;
        self.latest = last.max(largest);
        if largest.checked_sub(count).is_none_or(|below| below < last) {
            return malformed(format!(
                "a batch of {count} up to {largest} overlaps with the earlier {last}"
            ));
        }
        Ok(largest)
    }
}
