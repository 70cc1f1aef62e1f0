//! The tasks of raw and transactional clients: a request to one region, the look-up of a region, or
//! a timestamp. The library's driver runs them as futures; here they run one event at a time.
//!
//! [`Call`] decides all retries of a request. Look-ups and timestamps are repeated until the
//! deadline, after the library's pauses.

use client::core::backoff::Backoff;
use client::core::batch::PartOutput;
use client::core::txn::Task;
use client::core::{
    Attempt, Call, Core, Instant, RouteKey, SchedulerRequest, Settings, Step, StoreRequest,
};
use client::scheduler::TIMESTAMP_RETRY_PAUSE;
use client::{Error, Result};
use proto::metapb;

/// Why a request to the scheduler has failed.
pub const NO_SCHEDULER: &str = "the scheduler does not answer";

/// A region, and its leader if known.
pub type Found = Option<(metapb::Region, Option<metapb::Peer>)>;

/// What a client needs from the network, the scheduler or the clock.
#[derive(Clone, Debug)]
pub enum IoRequest {
    Send(Box<StoreRequest>),
    /// Ask the scheduler for a region.
    Locate(RouteKey),
    /// Ask the scheduler for a timestamp.
    Timestamp,
    /// Ask the scheduler for the ids of new sessions.
    ClientIds,
    /// Wake the requester at this time.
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
    /// The ids, or why there are none.
    ClientIds(std::result::Result<Vec<u64>, String>),
    /// A timer has expired.
    Time,
}

/// The result of a task that did not fail.
#[derive(Debug)]
pub enum Completion {
    /// A request has ended; see [`Call::is_lost`] for `lost`.
    Called {
        output: PartOutput,
        lost: bool,
    },
    /// The region is in the cache.
    Learned,
    Timestamp(u64),
}

/// The state of a task after an event.
#[derive(Debug)]
pub enum Progress {
    Needs(IoRequest),
    Ended(Result<Completion>),
}

#[derive(Debug)]
enum Work {
    Call(Box<Call>),
    Learn(RouteKey, Backoff),
    Timestamp,
}

/// A task that has at most one [`IoRequest`] under way.
#[derive(Debug)]
pub struct RunningTask {
    work: Work,
    deadline: Instant,
}

impl RunningTask {
    /// Creates a task, which starts when [`RunningTask::on_event`] gets [`IoEvent::Time`].
    pub fn new(task: Task, settings: &Settings, now: Instant, deadline: Instant) -> RunningTask {
        let backoff = Backoff::new(settings.backoff_min, settings.backoff_max);
        let work = match task {
            Task::Run(request) => {
                Work::Call(Box::new(Call::new(request, settings, now).with_deadline(deadline)))
            }
            Task::Learn(wanted) => Work::Learn(RouteKey::At(wanted.from), backoff),
            Task::LearnBelow(end) => Work::Learn(RouteKey::Before(end), backoff),
            Task::Timestamp => Work::Timestamp,
        };
        RunningTask { work, deadline }
    }

    /// Takes the result of the task's last request.
    pub fn on_event(&mut self, core: &mut Core, now: Instant, event: IoEvent) -> Progress {
        match (&mut self.work, event) {
            (Work::Call(call), event) => advance_call(call, core, now, event),
            (_, IoEvent::Time) if now >= self.deadline => {
                let last = NO_SCHEDULER.to_owned();
                Progress::Ended(Err(Error::Timeout { budget: core.settings.budget, last }))
            }
            (Work::Learn(key, _), IoEvent::Time) => Progress::Needs(IoRequest::Locate(key.clone())),
            (Work::Learn(key, backoff), IoEvent::Region(found)) => {
                core.update_regions(found.ok().flatten());
                match key.locate(&mut core.regions) {
                    Some(_) => Progress::Ended(Ok(Completion::Learned)),
                    None => Progress::Needs(IoRequest::Sleep(now + core.delay(backoff))),
                }
            }
            (Work::Timestamp, IoEvent::Time) => Progress::Needs(IoRequest::Timestamp),
            (Work::Timestamp, IoEvent::Timestamp(Some(timestamp))) => {
                Progress::Ended(Ok(Completion::Timestamp(timestamp)))
            }
            (Work::Timestamp, IoEvent::Timestamp(None)) => {
                Progress::Needs(IoRequest::Sleep(now + TIMESTAMP_RETRY_PAUSE))
            }
            (work, event) => panic!("{work:?} has not asked for {event:?}"),
        }
    }
}

fn advance_call(call: &mut Call, core: &mut Core, now: Instant, event: IoEvent) -> Progress {
    match event {
        IoEvent::Attempt(attempt) => call.on_attempt(core, now, attempt),
        IoEvent::Region(found) => call.on_region(core, now, found),
        IoEvent::ClientIds(ids) => call.on_client_ids(core, now, ids),
        IoEvent::Timestamp(_) => panic!("a call asks for no timestamp"),
        IoEvent::Time => {}
    }
    let step = call.poll(core, now);
    let called = |output| Completion::Called { output, lost: call.is_lost() };
    match step {
        Step::Wait(until) => Progress::Needs(IoRequest::Sleep(until)),
        Step::Ask(SchedulerRequest::Region(key)) => Progress::Needs(IoRequest::Locate(key)),
        Step::Ask(SchedulerRequest::ClientIds) => Progress::Needs(IoRequest::ClientIds),
        Step::Send(send) => Progress::Needs(IoRequest::Send(Box::new(send))),
        Step::Regroup => Progress::Ended(Ok(called(PartOutput::Regroup))),
        Step::Done(outcome) => Progress::Ended(outcome.map(PartOutput::Reply).map(called)),
    }
}
