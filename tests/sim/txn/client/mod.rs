//! A client that runs one operation after another ([`steps`]), and records how each has ended. It
//! may drop an operation, pause, or crash and start again.

mod steps;

use self::steps::{Done, Progress, Steps, Stop};
use super::history::TxnHistory;
use super::keys::{Keys, Seen};
use super::operation::TxnOp;
use super::probe::ProbedChange;
use crate::checkers::Moment;
use crate::checkers::replay::{End, Transaction};
use crate::config::TxnConfig;
use crate::library::{ClientProcess, IoEvent, IoRequest, JobId, RequestId};
use crate::record::Recorder;
use crate::rng::{Rng, Stream};
use crate::time::Nanos;
use client::core::{Instant, Payload, Request, Settings};
use client::txn::Command;
use client::{Error, Mode};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// The background tasks of a transaction end long before this time.
const BACKGROUND_TIME_MAX: Duration = Duration::from_secs(3600);

/// What a client uses but does not own.
pub struct ClientContext<'a> {
    pub now: Instant,
    pub rng: &'a mut Rng,
    pub history: &'a mut TxnHistory,
    pub recorder: &'a mut Recorder,
    pub keys: &'a Rc<Keys>,
    pub config: &'a TxnConfig,
}

/// Where an event goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    /// Number of restarts of the client; events for an earlier one are dropped.
    pub life: u64,
    pub receiver: Receiver,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receiver {
    /// The client between two transactions.
    Rest,
    /// The job that has made this request, or those whose timers have expired.
    Jobs(Option<RequestId>),
}

/// The operation that is under way.
#[derive(Debug)]
struct Current {
    op: TxnOp,
    job: JobId,
    progress: Rc<RefCell<Progress>>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    /// The program drops the future of its operation, and goes on.
    Drop,
    /// The process stops, perhaps for longer than its lock TTL.
    Pause,
}

#[derive(Debug)]
pub struct Client {
    id: u64,
    life: u64,
    /// Identifies the client to the checkers. Changes after an unknown outcome, because a checker
    /// expects no more operations of that process.
    process: u64,
    /// A job is an operation, or waits for the background tasks of one and returns `None`.
    jobs: ClientProcess<Option<Result<Done, Stop>>>,
    current: Option<Current>,
    /// A change of the last transaction that committed.
    committed: Option<ProbedChange>,
    /// The next fault, and the number of events until it.
    fault: Option<(Fault, u64)>,
    /// Kind of the last request, for the crash statistics.
    sent: &'static str,
    /// Committed transactions since the last reset.
    pub served: u64,
}

type IoRequests = Vec<(Address, IoRequest)>;

impl Client {
    pub fn new(id: u64, settings: Settings) -> Client {
        Client {
            id,
            life: 0,
            process: id,
            jobs: ClientProcess::new(id, settings),
            current: None,
            committed: None,
            fault: None,
            sent: "nothing",
            served: 0,
        }
    }

    /// Whether no transaction is under way, not even in the background.
    pub fn is_idle(&self) -> bool {
        self.jobs.is_idle()
    }

    /// The start timestamp of the current transaction.
    pub fn start_ts(&self) -> Option<u64> {
        let current = self.current.as_ref()?;
        Some(current.progress.borrow().record.start_ts).filter(|start_ts| *start_ts > 0)
    }

    /// The address of the idle client.
    pub fn rested(&self) -> Address {
        Address { life: self.life, receiver: Receiver::Rest }
    }

    pub fn on_event(
        &mut self,
        at: Address,
        io_event: IoEvent,
        context: &mut ClientContext<'_>,
    ) -> Result<IoRequests, String> {
        let mut io_requests = Vec::new();
        if at.life != self.life {
            return Ok(io_requests);
        }
        match at.receiver {
            Receiver::Jobs(request) => self.jobs.deliver(request, io_event),
            Receiver::Rest if self.current.is_none() => self.begin(context),
            Receiver::Rest => {}
        }
        if let Some(current) = &self.current {
            current.progress.borrow_mut().now = context.recorder.moment();
        }
        if let Some(result) = self.jobs.run(context.now).into_iter().find_map(|(_, ended)| ended) {
            let end = self.judge(result, context)?;
            self.close(end, context);
            self.finish_in_background(context);
            io_requests.push(self.rest(context));
        }
        self.take_requests(&mut io_requests);
        // Most timers belong to time limits that no longer matter.
        let has_sent = io_requests.iter().any(|(_, it)| !matches!(it, IoRequest::Sleep(_)));
        if has_sent || at.receiver != Receiver::Jobs(None) {
            self.count_down_to_fault(context, &mut io_requests);
        }
        Ok(io_requests)
    }

    fn take_requests(&mut self, io_requests: &mut IoRequests) {
        for (request, io_request) in self.jobs.take_requests() {
            self.note_sent(&io_request);
            let address = Address { life: self.life, receiver: Receiver::Jobs(request) };
            io_requests.push((address, io_request));
        }
    }

    /// The pause before the next operation.
    fn rest(&self, context: &mut ClientContext<'_>) -> (Address, IoRequest) {
        let pause = context.rng.around(context.config.think_time);
        (self.rested(), IoRequest::Sleep(context.now + Duration::from_nanos(pause.0)))
    }

    /// Draws an operation and its fault, and starts it.
    fn begin(&mut self, context: &mut ClientContext<'_>) {
        let ClientContext { rng, config, keys, history, recorder, .. } = context;
        let op = TxnOp::draw(rng, keys, config, &mut history.used);
        // Every other client has snapshot isolation, so that all modes meet at the same keys.
        let mode = match rng.chance(config.pessimistic_per_mille) {
            true => Mode::Pessimistic,
            false if self.id.is_multiple_of(2) => Mode::Serializable,
            false => Mode::SnapshotIsolation,
        };
        let fault = match rng.chance(config.crash_per_mille) {
            true => Some(*rng.pick(&[Fault::Crash, Fault::Crash, Fault::Crash, Fault::Drop])),
            false => rng.chance(config.pause_per_mille / 4).then_some(Fault::Pause),
        };
        self.fault = fault.map(|fault| (fault, rng.between(1, 14)));
        let began = recorder.moment();
        let record = Transaction {
            start_ts: 0,
            is_serializable: op != TxnOp::Survey && mode != Mode::SnapshotIsolation,
            began,
            reads: Vec::new(),
            locked: BTreeMap::new(),
            writes: BTreeMap::new(),
            committing: Moment::NEVER,
            ended: Moment::NEVER,
            end: End::Failed,
        };
        let progress = Rc::new(RefCell::new(Progress { record, now: began, probes: 0 }));
        let steps = Steps {
            client: self.jobs.client.clone(),
            op: op.clone(),
            mode,
            rng: Rng::new(rng.below(u64::MAX), Stream::Transactions),
            config: config.clone(),
            keys: Rc::clone(keys),
            progress: Rc::clone(&progress),
            committed: self.committed.clone(),
            seen: Seen::new(),
        };
        let job = self.jobs.start(async |_| Some(Box::pin(steps.run()).await));
        self.current = Some(Current { op, job, progress });
    }

    /// Counts the result of the current operation. An unexpected error is a bug.
    fn judge(
        &mut self,
        result: Result<Done, Stop>,
        context: &mut ClientContext<'_>,
    ) -> Result<End, String> {
        let TxnHistory { counts, destroyed, .. } = context.history;
        match result {
            Ok(Done::Committed(commit_ts, change)) => {
                self.committed = change;
                return Ok(End::Committed(commit_ts));
            }
            Ok(Done::Surveyed(skews)) => {
                counts.surveys += 1;
                counts.skews += skews;
                return Ok(End::Committed(self.start_ts().expect("it has begun")));
            }
            Err(Stop::Failed(Error::Undetermined(_))) => return Ok(End::Unknown),
            Ok(Done::Destroyed) => counts.destroyed += 1,
            Ok(Done::LeftLocks) => {}
            Err(Stop::Failed(Error::TooOld(_) | Error::HistoryBreak(_))) => counts.too_old += 1,
            Err(Stop::Failed(error)) if error.is_conflict() => counts.conflicts += 1,
            Err(Stop::Failed(error)) if error.is_retryable() => {}
            Err(Stop::Failed(error)) => return Err(format!("a client was told: {error}")),
            // A probe expects the versions that its client has seen.
            Err(Stop::WrongProbe(key, _)) if destroyed.iter().any(|all| all.contains(&key)) => {}
            Err(Stop::WrongProbe(_, what) | Stop::WrongRead(what)) => return Err(what),
        }
        Ok(End::Failed)
    }

    /// Adds the current operation to the history, if it has got its start timestamp.
    fn close(&mut self, end: End, context: &mut ClientContext<'_>) {
        let has_begun = self.start_ts().is_some();
        let Some(Current { op, progress, .. }) = self.current.take().filter(|_| has_begun) else {
            return;
        };
        let Progress { record, probes, .. } = &*progress.borrow();
        let now = context.recorder.moment();
        let ended = if end == End::Unknown { Moment::NEVER } else { now };
        let record = Transaction { end, ended, ..record.clone() };
        context.history.counts.probes += probes;
        context.history.close(self.process, &op, record, now, context.keys);
        self.served += u64::from(matches!(end, End::Committed(_)));
        if end == End::Unknown {
            self.process += 1000;
        }
    }

    /// Keeps the process running until the library's background tasks have ended.
    fn finish_in_background(&mut self, context: &ClientContext<'_>) {
        self.jobs.start(async |client| {
            client.wait_for_background_tasks(BACKGROUND_TIME_MAX).await;
            None
        });
        self.jobs.run(context.now);
    }

    fn note_sent(&mut self, io_request: &IoRequest) {
        let IoRequest::Send(send) = io_request else { return };
        let Payload::Request { request, .. } = &send.body else { return };
        let Request::Txn(command) = &**request else { return };
        self.sent = match &**command {
            Command::Prewrite(r) if r.try_one_pc => "one-phase prewrite",
            Command::Prewrite(r) if r.use_async_commit => "async prewrite",
            Command::Prewrite(_) => "prewrite",
            Command::Commit(_) if self.current.is_some() => "commit of the primary",
            Command::Commit(_) => "commit of secondaries",
            Command::PessimisticLock(_) => "lock",
            Command::Get(_)
            | Command::BatchGet(_)
            | Command::Scan(_)
            | Command::Mvcc(_)
            | Command::Changes(_) => "read",
            Command::BatchRollback(_) | Command::PessimisticRollback(_) => "rollback",
            Command::TxnHeartBeat(_) => "heartbeat",
            Command::ScanLock(_) | Command::DeleteRange(_) => "maintenance",
            Command::CheckTxnStatus(_)
            | Command::CheckSecondaryLocks(_)
            | Command::ResolveLock { .. } => "resolution",
        };
    }

    fn count_down_to_fault(
        &mut self,
        context: &mut ClientContext<'_>,
        io_requests: &mut IoRequests,
    ) {
        let Some((fault, events)) = self.fault.take() else { return };
        if events > 1 {
            self.fault = Some((fault, events - 1));
            return;
        }
        let job = self.current.as_ref().map(|current| current.job);
        match (fault, job) {
            // Requests already sent still arrive; their responses are dropped.
            (Fault::Crash, _) => {
                self.life += 1;
                let settings = self.jobs.client.settings();
                self.jobs = ClientProcess::new(self.id + 1000 * self.life, settings);
                *context.history.counts.crashes.entry(self.sent).or_default() += 1;
                self.close(End::Unknown, context);
                io_requests.push(self.rest(context));
            }
            (Fault::Drop, Some(job)) => {
                self.jobs.drop_job(job);
                self.close(End::Unknown, context);
                self.finish_in_background(context);
                io_requests.push(self.rest(context));
            }
            (Fault::Drop, None) => {}
            (Fault::Pause, _) => {
                let pause = context.rng.span(Nanos::ZERO, context.config.lock_ttl.times(2));
                self.jobs.pause_until(context.now + Duration::from_nanos(pause.0));
            }
        }
        self.take_requests(io_requests);
    }
}
