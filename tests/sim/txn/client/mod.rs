//! A client that runs one transaction after another, and may crash and start again.

mod finish;
mod probes;
mod steps;

use super::history::TxnHistory;
use super::keys::{Keys, Seen};
use super::operation::{Change, TxnOp};
use super::probe::{Probe, ProbedChange};
use super::work::{Work, WorkOutput};
use crate::checkers::Moment;
use crate::checkers::replay::{End, Transaction};
use crate::config::TxnConfig;
use crate::library::{ClientProcess, IoEvent, IoRequest, JobId, RequestId};
use crate::record::Recorder;
use crate::rng::Rng;
use bytes::Bytes;
use client::core::{Instant, Payload, Request, Settings};
use client::txn::cursor::Cursor;
use client::txn::{Command, Execution, ReadSet};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// What a client uses but does not own.
pub struct ClientContext<'a> {
    pub now: Instant,
    pub rng: &'a mut Rng,
    pub history: &'a mut TxnHistory,
    pub recorder: &'a mut Recorder,
    pub keys: &'a Keys,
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

/// What the client's main job does.
#[derive(Debug)]
enum Stage {
    Rest,
    Begin,
    Read,
    /// Reads a range, page by page.
    Scan(Cursor),
    /// Locks these keys; whether their values are returned.
    Lock(Vec<Bytes>, bool),
    /// Sends a request that another client library could have sent.
    Probe(Probe, ProbedChange),
    /// Destroys a range, or leaves locks.
    Maintain,
    Sleep,
    Commit,
}

#[derive(Debug)]
struct Current {
    op: TxnOp,
    pessimistic: bool,
    record: Transaction,
    seen: Seen,
    /// The prefix that a serializable transaction scans before it reads its keys.
    scanned: Option<Bytes>,
    /// What was read at the start timestamp, and has not been validated by a lock.
    unvalidated: ReadSet,
    began: Instant,
    primary: Option<Bytes>,
    for_update_ts: u64,
    /// Keys still to lock, in batches, and whether their values are returned.
    to_lock: VecDeque<(Vec<Bytes>, bool)>,
    changes: Option<Vec<(Bytes, Change)>>,
    /// Requests to send before the commit; `None` until they are drawn.
    probes: Option<VecDeque<Probe>>,
}

#[derive(Debug)]
pub struct Client {
    id: u64,
    life: u64,
    /// Identifies the client to the checkers. Changes after an unknown outcome, because a checker
    /// expects no more operations of that process.
    process: u64,
    jobs: ClientProcess<WorkOutput>,
    settings: Settings,
    /// The job of the current transaction. The others finish earlier ones, or keep locks alive.
    main: Option<JobId>,
    stage: Stage,
    current: Option<Current>,
    /// A change of the last transaction that committed.
    committed: Option<ProbedChange>,
    /// The client crashes after this many events.
    crash_after: Option<u64>,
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
            jobs: ClientProcess::new(id),
            settings,
            main: None,
            stage: Stage::Rest,
            current: None,
            committed: None,
            crash_after: None,
            sent: "nothing",
            served: 0,
        }
    }

    /// Whether no state machine runs, not even in the background.
    pub fn is_idle(&self) -> bool {
        self.jobs.is_idle()
    }

    /// The start timestamp of the current transaction.
    pub fn start_ts(&self) -> Option<u64> {
        self.current.as_ref().map(|current| current.record.start_ts).filter(|ts| *ts > 0)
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
            Receiver::Rest if matches!(self.stage, Stage::Rest) => {
                let used = &mut context.history.used;
                let op = TxnOp::draw(context.rng, context.keys, context.config, used);
                let work = self.begin(op, context);
                self.main = Some(self.start(work));
            }
            Receiver::Rest => {}
        }
        while let Some(ended) = self.run_jobs(context.now) {
            let mut background = Vec::new();
            let next = self.ended(ended, context, &mut background)?;
            self.main = next.map(|work| self.start(work));
            if self.main.is_none() {
                io_requests.push(self.pause(context));
            }
            for work in background {
                self.start(work);
            }
        }
        // Most timers belong to time limits that no longer matter.
        let mut has_acted = at.receiver != Receiver::Jobs(None);
        for (request, io_request) in self.jobs.take_requests() {
            has_acted |= request.is_some();
            self.note_sent(&io_request);
            let address = Address { life: self.life, receiver: Receiver::Jobs(request) };
            io_requests.push((address, io_request));
        }
        if has_acted {
            self.maybe_crash(context, &mut io_requests);
        }
        Ok(io_requests)
    }

    /// Returns the output of the main job if that has ended.
    fn run_jobs(&mut self, now: Instant) -> Option<WorkOutput> {
        let mut ended = self.jobs.run(now).into_iter();
        ended.find_map(|(job, output)| (Some(job) == self.main).then_some(output))
    }

    /// The pause before the next transaction.
    fn pause(&self, context: &mut ClientContext<'_>) -> (Address, IoRequest) {
        let pause = context.rng.around(context.config.think_time);
        (self.rested(), IoRequest::Sleep(context.now + Duration::from_nanos(pause.0)))
    }

    /// Starts a transaction.
    pub fn begin(&mut self, op: TxnOp, context: &mut ClientContext<'_>) -> Work {
        let config = context.config;
        let pessimistic = op != TxnOp::Survey && context.rng.chance(config.pessimistic_per_mille);
        self.crash_after =
            context.rng.chance(config.crash_per_mille).then(|| context.rng.between(1, 14));
        let record = Transaction {
            start_ts: 0,
            // Every other client has snapshot isolation, so that all modes meet at the same keys.
            is_serializable: op.is_ordinary() && (pessimistic || self.id.is_multiple_of(2)),
            began: context.recorder.moment(),
            reads: Vec::new(),
            locked: BTreeMap::new(),
            writes: BTreeMap::new(),
            committing: Moment::NEVER,
            ended: Moment::NEVER,
            end: End::Failed,
        };
        self.current = Some(Current {
            op,
            pessimistic,
            record,
            seen: Seen::new(),
            scanned: None,
            unvalidated: ReadSet::default(),
            began: context.now,
            primary: None,
            for_update_ts: 0,
            to_lock: VecDeque::new(),
            changes: None,
            probes: None,
        });
        self.stage = Stage::Begin;
        Work::FetchTimestamp
    }

    fn start(&mut self, work: Work) -> JobId {
        self.jobs.start(|driver| work.run(driver, self.settings))
    }

    fn deadline(&self, now: Instant) -> Instant {
        now + self.settings.budget
    }

    fn note_sent(&mut self, io_request: &IoRequest) {
        let IoRequest::Send(send) = io_request else { return };
        let Payload::Request { request, .. } = &send.body else { return };
        let Request::Txn(command) = &**request else { return };
        self.sent = match &**command {
            Command::Prewrite(r) if r.try_one_pc => "one-phase prewrite",
            Command::Prewrite(r) if r.use_async_commit => "async prewrite",
            Command::Prewrite(_) => "prewrite",
            Command::Commit(_) if matches!(self.stage, Stage::Commit) => "commit of the primary",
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

    /// Crashes the client, which loses all state, if it has handled its last event.
    fn maybe_crash(&mut self, context: &mut ClientContext<'_>, io_requests: &mut IoRequests) {
        let Some(crash_after) = &mut self.crash_after else { return };
        *crash_after -= 1;
        if *crash_after > 0 {
            return;
        }
        self.crash_after = None;
        self.life += 1;
        self.main = None;
        self.stage = Stage::Rest;
        self.jobs = ClientProcess::new(self.id + 1000 * self.life);
        *context.history.counts.crashes.entry(self.sent).or_default() += 1;
        if let Some(current) = self.current.take().filter(|current| current.record.start_ts > 0) {
            self.close(current, End::Unknown, context);
        }
        // Requests already sent still arrive; their responses are dropped.
        io_requests.push(self.pause(context));
    }

    fn execution(&self, commands: Vec<Command>, caller: u64, now: Instant) -> Work {
        let execution = Execution::new(commands, caller, &self.settings, self.deadline(now));
        Work::Execution(Box::new(execution))
    }

    /// The main job has finished. Returns the next one, or `None` at the end of the
    /// transaction.
    fn ended(
        &mut self,
        ended: WorkOutput,
        context: &mut ClientContext<'_>,
        background: &mut Vec<Work>,
    ) -> Result<Option<Work>, String> {
        let stage = std::mem::replace(&mut self.stage, Stage::Rest);
        match (stage, ended) {
            (Stage::Begin, WorkOutput::Asked(Ok(start_ts))) => Ok(self.begun(start_ts, context)),
            (Stage::Begin, WorkOutput::Asked(Err(_))) => {
                self.current = None;
                Ok(None)
            }
            (Stage::Read, WorkOutput::Executed(outcome)) => self.read(outcome, context, background),
            (Stage::Scan(cursor), WorkOutput::Executed(outcome)) => {
                self.on_page_read(cursor, outcome, context, background)
            }
            (Stage::Lock(keys, values), WorkOutput::Acquired(ended)) => {
                self.locked((keys, values), *ended, context, background)
            }
            (Stage::Probe(probe, change), WorkOutput::Executed(outcome)) => {
                self.probed((probe, change), &outcome.result, context)
            }
            (Stage::Maintain, WorkOutput::Executed(outcome)) => {
                self.maintained(outcome, context, background)
            }
            (Stage::Sleep, WorkOutput::Rested) => Ok(Some(self.commit(context))),
            (Stage::Commit, WorkOutput::Committed(ended)) => {
                self.committed(ended, context, background)?;
                Ok(None)
            }
            (stage, ended) => panic!("{ended:?} does not end {stage:?}"),
        }
    }
}

/// The TTL, which counts from the start of the transaction, for locks taken at this age.
fn ttl_ms(age: Duration, config: &TxnConfig) -> u64 {
    u64::try_from((age + Duration::from_nanos(config.lock_ttl.0)).as_millis()).unwrap_or(u64::MAX)
}
