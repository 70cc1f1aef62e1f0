//! The interface between the state machines of this module and their driver.
//!
//! The driver calls `next` until it returns `Idle` or `Done`, runs the started tasks in parallel,
//! passes each result to `on_task`, and calls `next` again. After `Done` it calls `finish`. Tasks
//! that are still running then may be dropped.

use std::sync::Arc;

use crate::core::request::Request;
use crate::core::route_key::LookupRange;
use crate::core::state::Core;
pub use crate::core::state::TaskId;
use crate::core::time::Instant;
use crate::core::txn_command::Answer;
use crate::error::Result;

/// Work for the driver.
#[derive(Clone, Debug, PartialEq)]
pub enum Task {
    /// Run a request to one region until it has an outcome. Always a `Request::Txn`.
    Run(Arc<Request>),
    /// Look up the regions of this range at the scheduler and cache them, at least the first one.
    Learn(LookupRange),
    /// Look up the region just below this encoded key and cache it; an empty key is +inf.
    LearnBelow(bytes::Bytes),
    /// Get a timestamp from the scheduler. The request must start after the task does.
    Timestamp,
}

/// The result of a task that did not fail.
#[derive(Clone, Debug, PartialEq)]
pub enum TaskOutput {
    /// Result of `Task::Run`.
    Answer {
        /// The answer of the region.
        answer: Box<Answer>,
        /// Whether an earlier attempt got no response and may still be applied.
        lost: bool,
    },
    /// Result of `Task::Run` if the request spans several regions now and has to be split again.
    Regroup {
        /// Whether an attempt got no response, so that the whole request may have been applied.
        lost: bool,
    },
    /// Result of `Task::Learn` and `Task::LearnBelow`: the regions are cached.
    Learned,
    /// Result of `Task::Timestamp`.
    Timestamp(u64),
}

/// What the driver has to do next.
#[derive(Debug)]
pub enum Next {
    /// Start this task, in parallel with all running ones.
    Start(TaskId, Task),
    /// Call `next` again when a task has ended, or at this time if one is given.
    Idle(Option<Instant>),
    /// Call `finish`.
    Done,
}

/// A state machine that decides which tasks to run.
pub trait Machine {
    /// The final result.
    type Output;

    /// What the driver has to do next.
    fn next(&mut self, core: &mut Core, now: Instant) -> Next;

    /// Takes the result of a task.
    fn on_task(&mut self, core: &mut Core, now: Instant, id: TaskId, result: Result<TaskOutput>);

    /// The final result. May be called once `next` has returned `Done`.
    fn finish(self) -> Self::Output;
}

/// The earlier of two optional times.
pub(super) fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
