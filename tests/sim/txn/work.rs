//! Drives one state machine of the client library and the tasks it has started. The library's own
//! driver does this with futures; here it happens one event at a time.

use crate::client_task::{Completion, Progress, RunningTask};
use client::Result;
use client::core::batch::PartOutput;
use client::core::txn::commit::{self, Commit};
use client::core::txn::execution::Outcome;
use client::core::txn::heart_beat::HeartBeat;
use client::core::txn::resolve_locks::ResolveLockPage;
use client::core::txn::watch::{Change, Feed, Round};
use client::core::txn::{Acquire, Execution, Machine, Next, Task, TaskId, TaskOutput, acquire};
use client::core::{Core, Instant, Reply, Settings};
use std::collections::BTreeMap;

pub use crate::client_task::{Found, IoEvent, IoRequest};

/// A state machine of the library, or one of the two small ones that only the simulator needs.
#[derive(Debug)]
pub enum AnyMachine {
    FetchTimestamp(FetchTimestamp),
    Sleep(Sleep),
    /// Reads, or runs commands.
    Execution(Box<Execution>),
    Acquire(Box<Acquire>),
    Commit(Box<Commit>),
    Beat(Box<HeartBeat>),
    LockPage(Box<ResolveLockPage>),
    Round(Box<Round>),
}

#[derive(Debug)]
#[expect(missing_docs, reason = "one for each kind of work")]
pub enum MachineOutput {
    Asked(Result<u64>),
    Rested,
    Executed(Outcome),
    Acquired(acquire::AcquireOutcome),
    Committed(commit::CommitOutcome),
    Beaten(Result<()>),
    Resolved(<ResolveLockPage as Machine>::Output),
    Watched(Feed, Result<Vec<Change>>),
}

macro_rules! each {
    ($work:expr, $machine:ident => $call:expr) => {
        match $work {
            AnyMachine::FetchTimestamp($machine) => $call,
            AnyMachine::Sleep($machine) => $call,
            AnyMachine::Execution($machine) => $call,
            AnyMachine::Acquire($machine) => $call,
            AnyMachine::Commit($machine) => $call,
            AnyMachine::Beat($machine) => $call,
            AnyMachine::LockPage($machine) => $call,
            AnyMachine::Round($machine) => $call,
        }
    };
}

impl AnyMachine {
    fn finish(self) -> MachineOutput {
        match self {
            AnyMachine::FetchTimestamp(ask) => MachineOutput::Asked(ask.finish()),
            AnyMachine::Sleep(_) => MachineOutput::Rested,
            AnyMachine::Execution(execution) => MachineOutput::Executed(execution.finish()),
            AnyMachine::Acquire(acquire) => MachineOutput::Acquired(acquire.finish()),
            AnyMachine::Commit(commit) => MachineOutput::Committed(commit.finish()),
            AnyMachine::Beat(beat) => MachineOutput::Beaten(beat.finish()),
            AnyMachine::LockPage(page) => MachineOutput::Resolved(page.finish()),
            AnyMachine::Round(round) => {
                let (feed, changes) = round.finish();
                MachineOutput::Watched(feed, changes)
            }
        }
    }
}

/// Fetches a timestamp.
#[derive(Debug, Default)]
pub struct FetchTimestamp {
    asked: bool,
    result: Option<Result<u64>>,
}

impl Machine for FetchTimestamp {
    type Output = Result<u64>;

    fn next(&mut self, core: &mut Core, _now: Instant) -> Next {
        match (&self.result, self.asked) {
            (Some(_), _) => Next::Done,
            (None, true) => Next::Idle(None),
            (None, false) => {
                self.asked = true;
                Next::Start(core.task_id(), Task::Timestamp)
            }
        }
    }

    fn on_task(&mut self, _core: &mut Core, _now: Instant, _id: TaskId, end: Result<TaskOutput>) {
        self.result = Some(end.map(|end| match end {
            TaskOutput::Timestamp(timestamp) => timestamp,
            other => panic!("{other:?} is no timestamp"),
        }));
    }

    fn finish(self) -> Result<u64> {
        self.result.expect("the task has ended")
    }
}

/// Waits until this time.
#[derive(Debug)]
pub struct Sleep(pub Instant);

impl Machine for Sleep {
    type Output = ();

    fn next(&mut self, _core: &mut Core, now: Instant) -> Next {
        if now < self.0 { Next::Idle(Some(self.0)) } else { Next::Done }
    }

    fn on_task(&mut self, _core: &mut Core, _now: Instant, _id: TaskId, _end: Result<TaskOutput>) {}

    fn finish(self) {}
}

#[derive(Debug)]
pub struct MachineDriver {
    work: AnyMachine,
    tasks: BTreeMap<TaskId, RunningTask>,
    settings: Settings,
    deadline: Instant,
    /// When the machine itself will be woken.
    alarm: Option<Instant>,
    over: bool,
}

impl MachineDriver {
    /// Creates a driver, which starts when [`MachineDriver::on_event`] gets [`IoEvent::Time`].
    pub fn new(work: AnyMachine, settings: &Settings, deadline: Instant) -> MachineDriver {
        let tasks = BTreeMap::new();
        let settings = *settings;
        MachineDriver { work, tasks, settings, deadline, alarm: None, over: false }
    }

    /// Handles an event for a task, or for the machine itself, and runs the machine until it has to
    /// wait.
    pub fn on_event(
        &mut self,
        core: &mut Core,
        now: Instant,
        task: Option<TaskId>,
        io_event: IoEvent,
    ) -> Vec<(Option<TaskId>, IoRequest)> {
        let mut io_requests = Vec::new();
        match task {
            None => self.alarm = self.alarm.filter(|alarm| *alarm > now),
            Some(id) => io_requests.extend(self.advance_task(core, now, id, io_event)),
        }
        while !self.over {
            match each!(&mut self.work, machine => machine.next(core, now)) {
                Next::Done => self.over = true,
                Next::Start(id, task) => {
                    self.tasks
                        .insert(id, RunningTask::new(task, &self.settings, now, self.deadline));
                    io_requests.extend(self.advance_task(core, now, id, IoEvent::Time));
                }
                Next::Idle(until) => {
                    if let Some(until) = until.filter(|until| Some(*until) != self.alarm) {
                        self.alarm = Some(until);
                        io_requests.push((None, IoRequest::Sleep(until)));
                    }
                    break;
                }
            }
        }
        io_requests
    }

    pub fn is_over(&self) -> bool {
        self.over
    }

    pub fn end(self) -> MachineOutput {
        assert!(self.over, "the machine has not finished");
        self.work.finish()
    }

    /// Passes an event to a task. Returns its next request, or gives its result to the machine.
    fn advance_task(
        &mut self,
        core: &mut Core,
        now: Instant,
        id: TaskId,
        io_event: IoEvent,
    ) -> Option<(Option<TaskId>, IoRequest)> {
        match self.tasks.get_mut(&id)?.on_event(core, now, io_event) {
            Progress::Needs(io_request) => Some((Some(id), io_request)),
            Progress::Ended(result) => {
                self.tasks.remove(&id);
                let result = result.map(task_output);
                each!(&mut self.work, machine => machine.on_task(core, now, id, result));
                None
            }
        }
    }
}

fn task_output(completion: Completion) -> TaskOutput {
    match completion {
        Completion::Called { output, lost } => match output {
            PartOutput::Reply(Reply::Txn(answer)) => TaskOutput::Answer { answer, lost },
            PartOutput::Reply(other) => panic!("{other:?} is no answer to a command"),
            PartOutput::Regroup => TaskOutput::Regroup { lost },
        },
        Completion::Learned => TaskOutput::Learned,
        Completion::Timestamp(timestamp) => TaskOutput::Timestamp(timestamp),
    }
}
