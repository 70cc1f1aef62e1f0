//! Carries out one [`Call`] of a raw client with the client library: its [`Batch`] or [`Scan`]
//! divides the call by region, and each part is a [`RunningTask`]. Nothing is retried here.

use crate::call::{Call, Outcome};
use crate::client_task::{Completion, IoEvent, IoRequest, Progress, RunningTask};
use client::core::batch::{self, Batch, PartOutput};
use client::core::scan::{self, Missing, Scan};
use client::core::txn::{Task, TaskId};
use client::core::{Core, Instant, Mutation, Pair, Reply, Request, Settings};
use client::{Error, Result};
use std::collections::BTreeMap;
use std::sync::Arc;

enum Work {
    Batch(Batch),
    /// A scan, and the pairs that it has read or the error that has ended it.
    Scan(Scan, Result<Vec<Pair>>),
}

struct Part {
    task: RunningTask,
    /// The request to a region; `None` if the task is a look-up.
    request: Option<Arc<Request>>,
}

/// A call that is being carried out.
pub struct CallDriver {
    work: Work,
    parts: BTreeMap<TaskId, Part>,
    settings: Settings,
    deadline: Instant,
    requests: Vec<(TaskId, IoRequest)>,
}

impl CallDriver {
    /// Creates a driver, which starts with the first [`CallDriver::poll`].
    pub fn new(call: Call, settings: Settings, deadline: Instant) -> CallDriver {
        let write = |mutations| Work::Batch(Batch::new(Request::Write(mutations)));
        let work = match call {
            Call::Put { key, value } => write(vec![Mutation::Put { key, value }]),
            Call::PutMany { pairs } => {
                write(pairs.into_iter().map(|(key, value)| Mutation::Put { key, value }).collect())
            }
            Call::Delete { key } => write(vec![Mutation::Delete { key }]),
            Call::DeleteMany { keys } => {
                write(keys.into_iter().map(|key| Mutation::Delete { key }).collect())
            }
            Call::DeleteRange { start, end } => write(vec![Mutation::DeleteRange { start, end }]),
            Call::Append { key, value } => write(vec![Mutation::Append { key, suffix: value }]),
            Call::Get { key } => Work::Batch(Batch::new(Request::Get { key })),
            Call::Scan { start, end } => Work::Scan(Scan::new(start, end, None), Ok(Vec::new())),
        };
        CallDriver { work, parts: BTreeMap::new(), settings, deadline, requests: Vec::new() }
    }

    /// Starts the parts that are due, and returns the new requests of all parts.
    pub fn poll(&mut self, core: &mut Core, now: Instant) -> Vec<(TaskId, IoRequest)> {
        while let Some(task) = self.next_task(core) {
            let id = core.task_id();
            let request = match &task {
                Task::Run(request) => Some(Arc::clone(request)),
                _ => None,
            };
            let task = RunningTask::new(task, &self.settings, now, self.deadline);
            self.parts.insert(id, Part { task, request });
            self.on_event(core, now, id, IoEvent::Time);
        }
        std::mem::take(&mut self.requests)
    }

    /// Takes the result of a request. [`CallDriver::poll`] must follow.
    pub fn on_event(&mut self, core: &mut Core, now: Instant, id: TaskId, event: IoEvent) {
        let mut part = self.parts.remove(&id).expect("each request has one result");
        match part.task.on_event(core, now, event) {
            Progress::Needs(request) => {
                self.requests.push((id, request));
                self.parts.insert(id, part);
            }
            Progress::Ended(result) => self.on_part(part.request, result),
        }
    }

    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Whether the call has ended with the last poll.
    pub fn is_over(&self) -> bool {
        self.parts.is_empty()
    }

    /// The outcome of a call that is over.
    pub fn finish(self) -> Outcome {
        let result = match self.work {
            Work::Scan(_, pairs) => pairs.map(Outcome::Pairs),
            Work::Batch(batch) => batch.finish().map(|mut replies| match replies.pop() {
                Some(Reply::Value(value)) => Outcome::Value(value),
                _ => Outcome::Written,
            }),
        };
        match result {
            Ok(outcome) => outcome,
            Err(Error::Undetermined(_)) => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        }
    }

    /// The parts of a batch run in parallel. Look-ups and pages run one at a time.
    fn next_task(&mut self, core: &mut Core) -> Option<Task> {
        match &mut self.work {
            Work::Batch(_) if self.parts.values().any(|part| part.request.is_none()) => None,
            Work::Batch(batch) => match batch.next(&mut core.regions) {
                batch::Next::Missing(wanted) => Some(Task::Learn(wanted)),
                batch::Next::Part(request) => Some(Task::Run(request)),
                batch::Next::Running | batch::Next::Finished => None,
            },
            Work::Scan(_, pairs) if pairs.is_err() || !self.parts.is_empty() => None,
            Work::Scan(scan, _) => match scan.next(&mut core.regions) {
                scan::Next::Missing(Missing::Ahead(wanted)) => Some(Task::Learn(wanted)),
                scan::Next::Missing(Missing::Below(end)) => Some(Task::LearnBelow(end)),
                scan::Next::Page(page) => Some(Task::Run(Arc::new(Request::Scan(page)))),
                scan::Next::Finished => None,
            },
        }
    }

    fn on_part(&mut self, request: Option<Arc<Request>>, result: Result<Completion>) {
        let result = match result {
            Ok(Completion::Called { output, .. }) => Ok(output),
            Ok(Completion::Learned | Completion::Timestamp(_)) => return,
            Err(error) => Err(error),
        };
        match (&mut self.work, request, result) {
            (Work::Batch(batch), Some(request), result) => batch.on_part(request, result),
            (Work::Batch(batch), None, Err(error)) => batch.fail(error),
            (Work::Scan(_, pairs), _, Err(error)) => *pairs = Err(error),
            (Work::Scan(..), _, Ok(PartOutput::Regroup)) => {}
            (Work::Scan(scan, Ok(pairs)), Some(request), Ok(PartOutput::Reply(reply))) => {
                let (Request::Scan(page), Reply::Pairs(found)) = (&*request, reply) else {
                    panic!("{request:?} was not answered with pairs");
                };
                scan.on_page(page, &found);
                pairs.extend(found);
            }
            (_, request, result) => panic!("{result:?} is no result of {request:?}"),
        }
    }
}
