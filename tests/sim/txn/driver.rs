//! Drives one state machine of the client library and the tasks it has started. The library's own
//! driver does this with futures; here it happens one event at a time.

use client::core::txn::commit::{self, Commit};
use client::core::txn::execution::Outcome;
use client::core::txn::heart_beat::HeartBeat;
use client::core::txn::resolve_locks::ResolveLockPage;
use client::core::txn::watch::{Change, Feed, Round};
use client::core::txn::{Acquire, Execution, Machine, Next, Task, TaskId, TaskOutput, acquire};
use client::core::{
    Attempt, Call, Core, Instant, Reply, RouteKey, SchedulerRequest, Settings, Step, StoreRequest,
};
use client::{Error, Result};
use proto::metapb;
use std::collections::BTreeMap;
use std::time::Duration;

/// Pause before the scheduler is asked again.
const PAUSE: Duration = Duration::from_millis(20);

/// A region, and its leader if known.
pub type Found = Option<(metapb::Region, Option<metapb::Peer>)>;

/// What a driver needs from the network, the scheduler or the clock.
#[derive(Clone, Debug)]
pub enum IoRequest {
    Send(Box<StoreRequest>),
    /// Ask the scheduler for a region.
    Locate(RouteKey),
    /// Ask the scheduler for a timestamp.
    Timestamp,
    /// Wake the machine at this time.
    Sleep(Instant),
}

/// The result of an [`IoRequest`].
#[derive(Clone, Debug)]
pub enum IoEvent {
    /// The response to a message, or its failure.
    Attempt(Attempt),
    /// The scheduler's reply, or why there is none.
    Region(std::result::Result<Found, String>),
    /// The timestamp, or `None` if the scheduler did not reply.
    Timestamp(Option<u64>),
    /// A timer has expired.
    Time,
}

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
enum RunningTask {
    Call(Box<Call>),
    /// Learns the region of a key; whether the scheduler was just asked.
    Learn(RouteKey, bool),
    /// Whether the scheduler was just asked, and its reply.
    Timestamp(bool, Option<u64>),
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
        let (tasks, settings) = (BTreeMap::new(), *settings);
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
            Some(id) => {
                let Some(mut task_state) = self.tasks.remove(&id) else { return io_requests };
                task_state.on_event(core, now, io_event);
                self.carry_on(core, now, (id, task_state), &mut io_requests);
            }
        }
        while !self.over {
            match each!(&mut self.work, machine => machine.next(core, now)) {
                Next::Done => self.over = true,
                Next::Start(id, task) => {
                    let task_state = self.begin(task, now);
                    self.carry_on(core, now, (id, task_state), &mut io_requests);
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

    fn begin(&self, task: Task, now: Instant) -> RunningTask {
        match task {
            Task::Run(request) => {
                let call = Call::new(request, &self.settings, now).with_deadline(self.deadline);
                RunningTask::Call(Box::new(call))
            }
            Task::Learn(wanted) => RunningTask::Learn(RouteKey::At(wanted.from), false),
            Task::LearnBelow(end) => RunningTask::Learn(RouteKey::Before(end), false),
            Task::Timestamp => RunningTask::Timestamp(false, None),
        }
    }

    fn carry_on(
        &mut self,
        core: &mut Core,
        now: Instant,
        (id, mut task_state): (TaskId, RunningTask),
        io_requests: &mut Vec<(Option<TaskId>, IoRequest)>,
    ) {
        match task_state.step(core, now, self.deadline) {
            Ok(end) => each!(&mut self.work, machine => machine.on_task(core, now, id, end)),
            Err(io_request) => {
                io_requests.push((Some(id), io_request));
                self.tasks.insert(id, task_state);
            }
        }
    }
}

impl RunningTask {
    fn on_event(&mut self, core: &mut Core, now: Instant, io_event: IoEvent) {
        match (self, io_event) {
            (RunningTask::Call(call), IoEvent::Attempt(attempt)) => {
                call.on_attempt(core, now, attempt)
            }
            (RunningTask::Call(call), IoEvent::Region(found)) => call.on_region(core, now, found),
            (RunningTask::Learn(..), IoEvent::Region(Ok(found))) => {
                core.update_regions(found);
            }
            (RunningTask::Timestamp(_, result), IoEvent::Timestamp(timestamp)) => {
                *result = timestamp
            }
            (RunningTask::Learn(_, asked) | RunningTask::Timestamp(asked, _), IoEvent::Time) => {
                *asked = false
            }
            (_, IoEvent::Region(Err(_)) | IoEvent::Time) => {}
            (task_state, io_event) => panic!("{io_event:?} is no io_event for {task_state:?}"),
        }
    }

    /// The result of the task, or what it needs next.
    fn step(
        &mut self,
        core: &mut Core,
        now: Instant,
        deadline: Instant,
    ) -> std::result::Result<Result<TaskOutput>, IoRequest> {
        let late = |last: &str| {
            let (budget, last) = (Duration::ZERO, last.to_owned());
            Ok(Err(Error::Timeout { budget, last }))
        };
        match self {
            RunningTask::Call(call) => step_call(call, core, now),
            RunningTask::Timestamp(_, Some(timestamp)) => Ok(Ok(TaskOutput::Timestamp(*timestamp))),
            RunningTask::Learn(route_key, _) if route_key.locate(&mut core.regions).is_some() => {
                Ok(Ok(TaskOutput::Learned))
            }
            _ if now >= deadline => late("the scheduler does not answer"),
            RunningTask::Learn(_, asked) | RunningTask::Timestamp(asked, _) if *asked => {
                Err(IoRequest::Sleep(now + PAUSE))
            }
            RunningTask::Learn(route_key, asked) => {
                *asked = true;
                Err(IoRequest::Locate(route_key.clone()))
            }
            RunningTask::Timestamp(asked, _) => {
                *asked = true;
                Err(IoRequest::Timestamp)
            }
        }
    }
}

fn step_call(
    call: &mut Call,
    core: &mut Core,
    now: Instant,
) -> std::result::Result<Result<TaskOutput>, IoRequest> {
    let step = call.poll(core, now);
    let lost = call.is_lost();
    match step {
        Step::Wait(until) => Err(IoRequest::Sleep(until)),
        Step::Ask(SchedulerRequest::Region(route_key)) => Err(IoRequest::Locate(route_key)),
        Step::Ask(SchedulerRequest::ClientIds) => panic!("transactions use no sessions"),
        Step::Send(send) => Err(IoRequest::Send(Box::new(send))),
        Step::Regroup => Ok(Ok(TaskOutput::Regroup { lost })),
        Step::Done(outcome) => Ok(outcome.map(|reply| match reply {
            Reply::Txn(answer) => TaskOutput::Answer { answer, lost },
            other => panic!("{other:?} is no answer to a command"),
        })),
    }
}
