//! Drives calls and state machines of the client core against the simulated cluster, in steps that
//! a test can interleave.

use std::sync::Arc;
use std::time::Duration;

use client::Result;
use client::core::batch::PartOutput;
use client::core::{
    Call, Core, Instant, Reply, Request, RouteKey, SchedulerRequest, Settings, Step, StoreRequest,
};
use client::txn::{Machine, Next, Task, TaskId, TaskOutput};

use super::Cluster;

pub(crate) fn settings() -> Settings {
    Settings { budget: Duration::from_secs(4), ..Settings::default() }
}

fn now(cluster: &Cluster) -> Instant {
    Instant(cluster.clock_ms * 1_000_000)
}

/// A call of the core, and its message in flight.
pub(crate) struct RunningCall {
    pub(crate) request: Arc<Request>,
    call: Call,
    in_flight: Option<StoreRequest>,
}

impl RunningCall {
    pub(crate) fn new(
        request: Arc<Request>,
        settings: &Settings,
        now: Instant,
        deadline: Instant,
    ) -> RunningCall {
        let call = Call::new(Arc::clone(&request), settings, now).with_deadline(deadline);
        RunningCall { request, call, in_flight: None }
    }

    /// Runs one step of the call, and returns its outcome if it has ended. A wait advances `now`.
    pub(crate) fn step(
        &mut self,
        cluster: &mut Cluster,
        core: &mut Core,
        now: &mut Instant,
    ) -> Option<Result<PartOutput>> {
        let call = &mut self.call;
        if let Some(send) = self.in_flight.take() {
            call.on_attempt(core, *now, cluster.deliver(&send));
            return None;
        }
        match call.poll(core, *now) {
            Step::Send(send) => self.in_flight = Some(send),
            Step::Wait(until) => *now = until,
            Step::Regroup => return Some(Ok(PartOutput::Regroup)),
            Step::Done(outcome) => return Some(outcome.map(PartOutput::Reply)),
            Step::Ask(SchedulerRequest::ClientIds) => {
                call.on_client_ids(core, *now, Ok(vec![cluster.below(u64::MAX)]));
            }
            Step::Ask(SchedulerRequest::Region(key)) => {
                call.on_region(core, *now, Ok(cluster.locate(&key)))
            }
        }
        None
    }
}

/// A state machine and its running tasks.
pub(crate) struct MachineDriver<M> {
    pub(crate) machine: M,
    tasks: Vec<(TaskId, RunningTask)>,
    deadline: Instant,
}

enum RunningTask {
    Call(Box<RunningCall>),
    Other(Task),
}

impl<M: Machine> MachineDriver<M> {
    /// Starts the machine that `new` creates, with the whole budget.
    pub(crate) fn start(cluster: &Cluster, new: impl FnOnce(&Settings, Instant) -> M) -> Self {
        let deadline = now(cluster) + settings().budget;
        MachineDriver { machine: new(&settings(), deadline), tasks: Vec::new(), deadline }
    }

    /// Runs one step of the machine or of a random task. Returns true when the machine is done.
    pub(crate) fn step(&mut self, cluster: &mut Cluster, core: &mut Core) -> bool {
        let at = cluster.below(self.tasks.len() as u64 + 1) as usize;
        if at == self.tasks.len() {
            match self.machine.next(core, now(cluster)) {
                Next::Done => return true,
                Next::Idle(_) => {}
                Next::Start(id, Task::Run(request)) => {
                    let call = RunningCall::new(request, &settings(), now(cluster), self.deadline);
                    self.tasks.push((id, RunningTask::Call(Box::new(call))));
                }
                Next::Start(id, other) => self.tasks.push((id, RunningTask::Other(other))),
            }
            return false;
        }
        if let Some(result) = step_task(&mut self.tasks[at].1, cluster, core) {
            self.machine.on_task(core, now(cluster), self.tasks.swap_remove(at).0, result);
        }
        false
    }

    pub(crate) fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Runs the machine until it is done.
    pub(crate) fn finish(mut self, cluster: &mut Cluster, core: &mut Core) -> M::Output {
        while !self.step(cluster, core) {
            cluster.clock_ms += cluster.below(3);
        }
        self.machine.finish()
    }
}

/// Runs one step of a task, and returns its result if it has ended.
fn step_task(
    task: &mut RunningTask,
    cluster: &mut Cluster,
    core: &mut Core,
) -> Option<Result<TaskOutput>> {
    match task {
        RunningTask::Call(running) => {
            // The clock of the cluster does not jump to the end of a wait: other clients go on.
            let mut now = now(cluster);
            let outcome = running.step(cluster, core, &mut now)?;
            let lost = running.call.is_lost();
            Some(outcome.map(|output| match output {
                PartOutput::Reply(Reply::Txn(answer)) => TaskOutput::Answer { answer, lost },
                PartOutput::Reply(other) => panic!("{other:?} is no answer to a command"),
                PartOutput::Regroup => TaskOutput::Regroup { lost },
            }))
        }
        RunningTask::Other(Task::Timestamp) => Some(Ok(TaskOutput::Timestamp(cluster.timestamp()))),
        RunningTask::Other(Task::Learn(wanted)) => {
            core.update_regions(cluster.scan_regions(wanted));
            core.regions.locate(&wanted.from).map(|_| Ok(TaskOutput::Learned))
        }
        RunningTask::Other(Task::LearnBelow(end)) => {
            core.update_regions(cluster.locate(&RouteKey::Before(end.clone())));
            core.regions.locate_before(end).map(|_| Ok(TaskOutput::Learned))
        }
        RunningTask::Other(Task::Run(_)) => panic!("a request is a call"),
    }
}
