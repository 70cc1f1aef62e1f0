//! Executes the effects of a store's executor as `server::kv::txn` does.
//!
//! Work of the thread that received the request happens at once; commands that are woken later go
//! through the worker.

use super::FetchReason;
use crate::cluster::Cluster;
use crate::coverage::Change;
use crate::event::StoreEvent;
use crate::invariants::{Failure, point_cost};
use crate::process::StoreReply;
use crate::request::ClientReply;
use crate::time::Nanos;
use crate::txn::node::{self, Callback, Effects, TxnEvent, TxnStoreReply};
use crate::txn::wire::{Admitted, RequestBody, TxnRequest, admit};
use proto::metapb;
use raftstore::Reply;
use raftstore::command::{Request, WriteResult};
use raftstore::error::RegionError;
use raftstore::local_reader::{Grant, ReadMiss};
use raftstore::msg::{ReadRequest, RequestHeader, StoreMsg, WriteRequest};
use std::sync::Arc;
use std::time::Duration;
use txn::command::{Command, Outcome};
use txn::concurrency::{Concurrency, Leadership};
use txn::executor::{CommandId, CommandResult, Effect};
use txn::gc::find_garbage;
use txn::wire::{ParsedRequest, SchedulerTime, TimestampCheck, check_timestamp};
use txn::{Key, Modifies, RegionSnapshot, TimeStamp};

/// The longest time for which a thread does not get on with a prewrite that has reads.
const PREEMPTION_MAX: Nanos = Nanos::millis(12);

/// The thread that executes an effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Thread {
    /// The thread that received the request.
    Here,
    /// The transaction worker.
    Worker,
}

/// A region's data under a grant, as `server::backend::RegionReader` shows it.
pub(super) fn view(engine: &dyn engine::Engine, grant: Grant<'_>) -> (Leadership, RegionSnapshot) {
    let metapb::Region { id, region_epoch, .. } = &**grant.region;
    let version = region_epoch.unwrap_or_default().version;
    let leadership = Leadership { region: (*id).into(), term: grant.term.0, version };
    let range = raftstore::keys::txn_range(grant.region);
    let snapshot = engine.snapshot();
    // The safe point must be read after the snapshot was taken.
    let safe_point = TimeStamp::new(grant.gc_safe_point());
    (leadership, RegionSnapshot::new(snapshot, range, safe_point))
}

impl Cluster {
    /// Handles an event of a store's transactional state.
    pub(in crate::cluster) fn transact(
        &mut self,
        store: usize,
        event: TxnEvent,
    ) -> Result<(), Failure> {
        match event {
            TxnEvent::Request(ask) => self.receive(store, ask)?,
            TxnEvent::Check(ask, Some(newest)) => {
                self.check_and_serve(store, ask, SchedulerTime::Allocated(newest))?;
            }
            TxnEvent::Check(ask, None) => {
                self.reply_to(ask.attempt, ClientReply::Error(RegionError::StaleCommand));
            }
            TxnEvent::ReadNow(read, permit) => self.read_with(store, &read, &permit)?,
            TxnEvent::Run(id, target, command) => self.process(store, id, &target, &command),
            TxnEvent::Permitted(id, command, permit) => {
                let engine = self.processes[store].engine();
                match permit.read_granted(|grant| view(engine.as_ref(), grant)) {
                    Ok((leadership, view)) => {
                        self.process_on(store, id, &command, leadership, &view)
                    }
                    Err(error) => self.failed(store, id, error),
                }
            }
            TxnEvent::Resumed(id, command, leadership, view) => {
                self.process_on(store, id, &command, leadership, &view);
            }
            TxnEvent::Failed(id, error) => self.failed(store, id, error),
            TxnEvent::EndScan(header, mark) => self.end_scan(store, header, mark),
            TxnEvent::Tick => self.tick_executor(store),
            TxnEvent::Timestamp(leadership, timestamp) => {
                self.update(store, |node| node.executor.on_timestamp(leadership, timestamp));
            }
            TxnEvent::Wait(from, wait, begins) => self.detect(store, from, &wait, begins),
            TxnEvent::Deadlock(deadlock) => {
                self.update(store, |node| node.executor.on_deadlock(&deadlock));
            }
        }
        Ok(())
    }

    fn receive(&mut self, store: usize, mut ask: TxnRequest) -> Result<(), Failure> {
        ask.position = self.position_on_arrival(&ask.header, ask.position);
        let region = ask.header.region.get();
        if let RequestBody::Collect(safe_point, keys) = &mut ask.body {
            *keys = self.garbage(store, region, *safe_point);
        }
        self.check_and_serve(store, ask, self.estimated_time(store))
    }

    /// Serves a request if the scheduler can have allocated its timestamps.
    fn check_and_serve(
        &mut self,
        store: usize,
        ask: TxnRequest,
        time: SchedulerTime,
    ) -> Result<(), Failure> {
        let Admitted { work, respond, refuse } = admit(ask.body.clone());
        match check_timestamp(work.latest_timestamp(), time) {
            TimestampCheck::Serve => {}
            TimestampCheck::AskScheduler => {
                self.fetch_timestamp_for(store, FetchReason::Check(Box::new(ask)));
                return Ok(());
            }
            TimestampCheck::Refuse(refusal) => {
                self.reply_to(ask.attempt, ClientReply::Transacted(refuse(refusal)));
                return Ok(());
            }
        }
        match work {
            ParsedRequest::Read(read) => self.read_versions(store, ask, (read, respond)),
            ParsedRequest::Command(command) => {
                let callback = Callback { attempt: ask.attempt, respond, is_stale: false };
                let Some(running) = &mut self.processes[store].running else { return Ok(()) };
                let effects = running.txn.executor.submit(ask.header, command, 1, callback);
                self.carry_effects_out(store, effects, Thread::Here);
                Ok(())
            }
        }
    }

    /// Keys of a region that have garbage.
    fn garbage(&self, store: usize, region: u64, safe_point: u64) -> Vec<Key> {
        let Some(model) = self.model.region(region) else { return Vec::new() };
        let range = raftstore::keys::txn_range(&model.region);
        let snapshot = self.processes[store].engine().snapshot();
        let view = RegionSnapshot::new(snapshot, range, TimeStamp::ZERO);
        let found = find_garbage(&view, &bytes::Bytes::new(), TimeStamp::new(safe_point));
        found.map_or(Vec::new(), |found| found.keys)
    }

    /// Calls the executor and executes the resulting effects.
    pub(super) fn update(&mut self, store: usize, tell: impl FnOnce(&mut node::Node) -> Effects) {
        let Some(running) = &mut self.processes[store].running else { return };
        let effects = tell(&mut running.txn);
        self.carry_effects_out(store, effects, Thread::Worker);
    }

    fn failed(&mut self, store: usize, id: CommandId, error: RegionError) {
        self.update(store, |node| node.executor.on_failed(id, error));
    }

    fn carry_effects_out(&mut self, store: usize, effects: Effects, thread: Thread) {
        for effect in effects {
            match effect {
                Effect::Run { id, target, command } if thread == Thread::Here => {
                    self.process(store, id, &target, &command);
                }
                Effect::Run { id, target, command } if has_reads(&command) => {
                    self.run_after_other_work(store, TxnEvent::Run(id, target, command));
                }
                Effect::Run { id, target, command } => {
                    self.run_on_worker(store, TxnEvent::Run(id, target, command));
                }
                Effect::Write { id, leadership, modifies, safe_point, .. } => {
                    self.propose(store, (id, leadership), modifies, safe_point);
                }
                Effect::Reply { callback, result } => self.answer(callback, result),
                Effect::ReplyIfLeader { leadership, callback, result } => {
                    self.answer_if_leader(store, leadership, callback, result);
                }
                Effect::TickDue => self.schedule_tick(store),
                Effect::WaitStarted(wait) => {
                    self.tell_detector(store, wait, true);
                    self.schedule_tick(store);
                }
                Effect::WaitEnded(wait) => self.tell_detector(store, wait, false),
                Effect::FetchTimestamp(leadership) => {
                    self.fetch_timestamp_for(store, FetchReason::SyncMaxTs(leadership));
                }
            }
        }
    }

    fn answer_if_leader(
        &mut self,
        store: usize,
        leadership: Leadership,
        callback: Callback,
        result: CommandResult<RegionError>,
    ) {
        let process = &self.processes[store];
        let Some(running) = &process.running else { return };
        let Leadership { region, term, version } = leadership;
        let header = RequestHeader::in_term(region, version, raft::Term(term));
        match running.reader.check_lease(&header, process.clock.read(self.queue.now())) {
            Ok(()) => self.answer(callback, result),
            Err(ReadMiss::Refused(error)) => {
                self.answer(callback, CommandResult::StoreError(error))
            }
            Err(ReadMiss::NoLease) => {
                let reply_sender = process.reply_sender();
                let reply = Reply::new(move |permit: Result<_, RegionError>| {
                    let result = permit.map_or_else(CommandResult::StoreError, |_| result);
                    let confirmed = TxnStoreReply::Confirmed(callback, result);
                    let _ = reply_sender.send(StoreReply::Txn(confirmed));
                });
                self.handle_msg(store, StoreMsg::Read(ReadRequest { header, reply }));
            }
        }
    }

    fn answer(&mut self, callback: Callback, answer: CommandResult<RegionError>) {
        if callback.is_stale && matches!(answer, CommandResult::Reply(_)) {
            let what = format!("a command that writes nothing answers {answer:?} from old data");
            self.txns.violation.get_or_insert(Failure::new("I7 stale read", what));
        }
        let answer = match answer {
            CommandResult::Reply(reply) => ClientReply::Transacted((callback.respond)(reply)),
            CommandResult::Corrupt(error) => panic!("transactional data cannot be read: {error:?}"),
            CommandResult::StoreError(error) | CommandResult::WriteFailed(error) => {
                ClientReply::Error(error)
            }
            CommandResult::Unavailable(_) => ClientReply::Error(RegionError::StaleCommand),
        };
        self.reply_to(callback.attempt, answer);
    }

    /// Schedules an event for the worker.
    pub(super) fn run_on_worker(&mut self, store: usize, event: TxnEvent) {
        let delay = self.process_rng.span(Nanos::micros(1), Nanos::micros(80));
        self.schedule(store, delay, StoreEvent::Txn(Box::new(event)));
    }

    /// Schedules a step of a prewrite with reads, often so late that whole commands run before it.
    fn run_after_other_work(&mut self, store: usize, event: TxnEvent) {
        let delay_max = *self.process_rng.pick(&[Nanos::micros(80), PREEMPTION_MAX]);
        let delay = self.process_rng.span(Nanos::micros(1), delay_max);
        self.schedule(store, delay, StoreEvent::Txn(Box::new(event)));
    }

    /// Takes a snapshot of the command's region and processes it.
    fn process(&mut self, store: usize, id: CommandId, to: &RequestHeader, command: &Arc<Command>) {
        let process = &self.processes[store];
        let Some(running) = &process.running else { return };
        let header = to.clone();
        let engine = process.engine();
        let taken = running.reader.read_unconfirmed(&header, |grant| view(engine.as_ref(), grant));
        match taken {
            // Its latches do not cover its reads, so these may change after the snapshot.
            Ok((leadership, view)) if has_reads(command) => {
                let resumed = TxnEvent::Resumed(id, command.clone(), leadership, view);
                self.run_after_other_work(store, resumed);
            }
            Ok((leadership, view)) => self.process_on(store, id, command, leadership, &view),
            Err(ReadMiss::Refused(error)) => self.failed(store, id, error),
            Err(ReadMiss::NoLease) => {
                let reply_sender = process.reply_sender();
                let command = command.clone();
                let reply = Reply::new(move |permit| {
                    let _ = reply_sender
                        .send(StoreReply::Txn(TxnStoreReply::MayRun(id, command, permit)));
                });
                self.handle_msg(store, StoreMsg::Read(ReadRequest { header, reply }));
            }
        }
    }

    fn process_on(
        &mut self,
        store: usize,
        id: CommandId,
        command: &Command,
        leadership: Leadership,
        view: &RegionSnapshot,
    ) {
        let process = &self.processes[store];
        let now = Duration::from_nanos(process.clock.read(self.queue.now()).ns());
        let Some(running) = &process.running else { return };
        let concurrency = running.txn.concurrency.clone();
        if command.needs_synced_max_ts() && !concurrency.is_max_ts_synced(leadership) {
            return self.update(store, |node| node.executor.on_max_ts_unsynced(id, leadership));
        }
        let view = &view.clone().with_reply_memory(Arc::new(ScarceMemory(id)));
        // The cost of validating reads does not depend on the keys that are written.
        let keys = if has_reads(command) { Vec::new() } else { command.latch_keys() };
        let request = (command.name(), &keys[..]);
        let (outcome, cost) =
            point_cost::check(&process.engine, request, || command.process(view, &*concurrency));
        self.txns.violation = self.txns.violation.take().or(cost.err());
        match outcome {
            Ok(outcome) => {
                self.mark(command, &outcome);
                self.check_lifetime(store, command, &outcome);
                let region = leadership.region.get();
                let applied = self.apply_state(store, region).applied_index.0;
                let is_stale = matches!(outcome, Outcome::Done(_))
                    && applied < self.invariants.fresh_reads.position(region);
                self.update(store, |node| {
                    let mut effects = node.executor.on_processed(id, leadership, outcome, now);
                    if let Some(
                        Effect::Reply { callback, .. } | Effect::ReplyIfLeader { callback, .. },
                    ) = effects.first_mut()
                    {
                        callback.is_stale = is_stale;
                    }
                    effects
                });
            }
            Err(error) => self.failed(store, id, region_error(error, leadership, view)),
        }
    }

    /// Records the change for the fault coverage.
    fn mark(&mut self, command: &Command, outcome: &Outcome) {
        let changes = matches!(outcome, Outcome::Done(done) if !done.modifies.is_empty());
        let change = match command {
            Command::Prewrite(_) => Change::Prewrite,
            Command::Commit(_) => Change::Commit,
            Command::ResolveLock(_)
            | Command::CheckTxnStatus(_)
            | Command::CheckSecondaryLocks(_) => Change::ResolveLock,
            _ => return,
        };
        if changes {
            self.record_change(change);
        }
    }

    fn propose(
        &mut self,
        store: usize,
        (id, leadership): (CommandId, Leadership),
        modifies: Modifies,
        safe_point: TimeStamp,
    ) {
        let Leadership { region, term, version } = leadership;
        let header = RequestHeader::in_term(region, version, raft::Term(term));
        self.sometimes_begin_scan(store, &header);
        // A real store does this only for the writes of ranges to which it has lately attested.
        if let Some(running) =
            self.processes[store].running.as_ref().filter(|_| id.0.is_multiple_of(3))
        {
            running.txn.concurrency.recent_commits().cover_by_summary(leadership, || {
                let writes =
                    running.reader.change_index().writes(region, raft::Term(term), version)?;
                (!writes.may_hold_locks).then_some(writes.newest_commit.into())
            });
        }
        let deleted = modifies.deleted_range().cloned();
        let request = Request::transactional(deleted, modifies.into_vec(), safe_point.get());
        let reply_sender = self.processes[store].reply_sender();
        let reply = Reply::new(move |result| {
            let _ = reply_sender.send(StoreReply::Txn(TxnStoreReply::Wrote(id, result)));
        });
        // Stores mark only the commits of TiKV's clients; here it is every second command.
        let reply = reply.awaiting_outcome(id.0.is_multiple_of(2));
        self.handle_msg(store, StoreMsg::Write(WriteRequest { header, request, reply }));
    }

    /// Handles a reply of the store loop.
    pub(in crate::cluster) fn on_txn_store_reply(&mut self, store: usize, reply: TxnStoreReply) {
        match reply {
            TxnStoreReply::MayRead(read, Ok(permit)) => {
                self.run_on_worker(store, TxnEvent::ReadNow(read, permit));
            }
            TxnStoreReply::MayRead(read, Err(error)) => {
                self.reply_to(read.attempt, ClientReply::Error(error));
            }
            TxnStoreReply::MayRun(id, command, Ok(permit)) => {
                self.run_on_worker(store, TxnEvent::Permitted(id, command, permit));
            }
            TxnStoreReply::MayRun(id, _, Err(error)) => {
                self.run_on_worker(store, TxnEvent::Failed(id, error))
            }
            TxnStoreReply::Confirmed(callback, result) => self.answer(callback, result),
            TxnStoreReply::ScanBegun(header, mark) => self.scan(store, header, mark),
            TxnStoreReply::Wrote(id, result) => {
                let result = result.and_then(WriteResult::into_transactional);
                self.update(store, |node| node.executor.on_written(id, result));
            }
        }
    }
}

/// Whether the command is a prewrite that validates reads, for which it runs twice.
fn has_reads(command: &Command) -> bool {
    matches!(command, Command::Prewrite(prewrite) if !prewrite.checks.reads.is_empty())
}

/// Refuses the memory for the reply to one command in sixteen.
struct ScarceMemory(CommandId);

impl txn::ReplyMemory for ScarceMemory {
    fn grow_to(&self, _: usize) -> bool {
        !self.0.0.is_multiple_of(16)
    }
}

fn region_error(error: txn::Error, leadership: Leadership, view: &RegionSnapshot) -> RegionError {
    match error {
        txn::Error::KeyNotInRegion { key } => RegionError::KeyNotInRegion {
            key,
            region: leadership.region,
            start_key: view.range().lower.clone(),
            end_key: view.range().upper.clone().unwrap_or_default(),
        },
        txn::Error::NoMemory => RegionError::ServerIsBusy,
        error => panic!("transactional data cannot be read: {error}"),
    }
}
