//! The store loop: delivers events to a store and carries out what [`StoreReady`] contains.

use super::Cluster;
use super::scheduler_client::StoreReport;
use super::view::scan;
use crate::coverage::Change;
use crate::event::{Event, StoreEvent};
use crate::invariants::fresh_reads::FreshReads;
use crate::invariants::{Failure, Sent};
use crate::layout::{store_id, store_index};
use crate::process::{STALLED_MAX, StoreReply};
use crate::request::{ClientReply, ClientRequest, RequestKind};
use crate::time::Nanos;
use crate::trace::Trace;
use crate::txn::node::TxnEvent;
use engine::{Cf, Engine};
use proto::eraftpb::MessageType;
use proto::internalpb::ping::Kind as PingKind;
use proto::raft_serverpb::RaftMessage;
use raftstore::local_reader::ReadMiss;
use raftstore::msg::{ReadRequest, StoreMsg, StoreReady, WriteRequest};
use raftstore::{Reply, keys};
use std::sync::atomic::Ordering;

impl Cluster {
    /// Delivers an event to a process. A stopped process loses it, a paused one handles it later.
    pub(super) fn deliver_event(
        &mut self,
        store: usize,
        incarnation: Option<u64>,
        event: StoreEvent,
    ) -> Result<(), Failure> {
        let process = &mut self.processes[store];
        if !process.is_up() {
            return self.reach_address(store, event);
        }
        if incarnation.is_some_and(|incarnation| incarnation != process.incarnation) {
            self.on_undeliverable(event);
            return Ok(());
        }
        if process.paused {
            if process.stalled.len() < STALLED_MAX {
                process.stalled.push((incarnation, event));
            }
            return Ok(());
        }
        if process.busy_until > self.queue.now() {
            let at = process.busy_until;
            self.queue.at(at, Event::Store { store, incarnation, event });
            return Ok(());
        }
        self.record_event(store, &event);
        let is_tick = matches!(event, StoreEvent::Tick);
        self.handle_event(store, event)?;
        self.check_leases_after_event(store, is_tick)
    }

    fn handle_event(&mut self, store: usize, event: StoreEvent) -> Result<(), Failure> {
        match event {
            StoreEvent::Raft(message) => self.receive_raft(store, *message)?,
            StoreEvent::Tick => self.tick(store),
            StoreEvent::Ready => return self.turn(store),
            StoreEvent::Synced => self.synced(store),
            StoreEvent::LogRead(result) => self.handle_msg(store, StoreMsg::LogRead(*result)),
            StoreEvent::Prefetched(region) => {
                self.handle_msg(store, StoreMsg::Prefetched { region })
            }
            StoreEvent::Apply => return self.apply(store),
            StoreEvent::ClientRequest(_) if self.processes[store].is_blocked => {}
            StoreEvent::ClientRequest(req) => self.on_client_request(store, req)?,
            StoreEvent::ReadPermitted(req, permit) => {
                self.check_read(store, &req, "permit", permit.read(|_| ()).is_ok())?;
                let read = permit.read(|region| self.read_engine(store, region, &req.what));
                self.counts.index_reads += u64::from(read.is_ok());
                self.reply_to(req.attempt, read.unwrap_or_else(ClientReply::Error));
            }
            StoreEvent::Snapshot(message, parts, awaited) => {
                self.snapshot_arrives(store, *message, parts, awaited);
            }
            StoreEvent::SnapshotSent(region, to, ok) => {
                self.handle_msg(store, StoreMsg::SnapshotSent { region, to, ok });
            }
            StoreEvent::Install(install) => self.install(store, *install),
            StoreEvent::Unreachable(other) => {
                self.handle_msg(store, StoreMsg::Unreachable { store: store_id(other) });
            }
            StoreEvent::Measure(check) => self.measure(store, *check),
            StoreEvent::Hash(task) => self.hash(store, *task),
            StoreEvent::Heartbeat => self.store_heartbeat(store),
            StoreEvent::SchedulerReply(reply) => self.on_scheduler_reply(store, *reply),
            StoreEvent::SchedulerRequest(request) => self.on_scheduler_request(store, *request)?,
            StoreEvent::SchedulerTick => self.scheduler_tick(store)?,
            StoreEvent::RunScheduler => self.run_scheduler(store)?,
            StoreEvent::Txn(event) => self.transact(store, *event)?,
        }
        self.handle_replies(store);
        Ok(())
    }

    pub(super) fn receive_raft(
        &mut self,
        store: usize,
        message: RaftMessage,
    ) -> Result<(), Failure> {
        let sender = store_index(message.from_peer.as_ref().map_or(0, |p| p.store_id));
        let briefs = message.briefs.iter().map(|brief| brief.region_id);
        for region in briefs.chain([message.region_id]) {
            self.last_received.insert((region, store, sender), self.queue.now());
        }
        let ping = message.ping.as_ref().and_then(|ping| ping.kind.as_ref());
        if matches!(ping, Some(PingKind::SlowWrite(_) | PingKind::Response(_))) {
            self.store_heard.insert((store, sender), self.queue.now());
        }
        let rejected = message.message.as_ref().is_some_and(|inner| inner.reject);
        self.handle_msg(store, StoreMsg::Raft(message));
        if rejected { self.check_nodes() } else { Ok(()) }
    }

    /// Reports a failed connection to the sender of an event that reached no process.
    pub(super) fn on_undeliverable(&mut self, event: StoreEvent) {
        match event {
            StoreEvent::ClientRequest(req) if self.has_vanished(req.attempt) => {}
            StoreEvent::ClientRequest(req) => self.reply_to(req.attempt, ClientReply::Unreachable),
            StoreEvent::Txn(event) => {
                if let TxnEvent::Request(req) = *event {
                    self.reply_to(req.attempt, ClientReply::Unreachable);
                }
            }
            StoreEvent::Snapshot(message, _, true) => self.snapshot_ended(&message, false),
            _ => {}
        }
    }

    /// Passes a message to the store and schedules its next [`StoreEvent::Ready`].
    pub(crate) fn handle_msg(&mut self, store: usize, message: StoreMsg) {
        let now = self.queue.now();
        let process = &mut self.processes[store];
        let local = process.clock.read(now);
        let Some(running) = &mut process.running else { return };
        running.store.handle(message, local);
        self.schedule_ready(store);
        self.spend_engine_reads(store);
    }

    fn schedule_ready(&mut self, store: usize) {
        let Some(running) = &mut self.processes[store].running else { return };
        if !running.ready_scheduled {
            running.ready_scheduled = true;
            let delay = self.process_rng.span(Nanos::micros(2), Nanos::micros(80));
            self.schedule(store, delay, StoreEvent::Ready);
        }
    }

    /// Keeps the store loop busy for as long as its last engine reads take.
    fn spend_engine_reads(&mut self, store: usize) {
        let process = &mut self.processes[store];
        let reads = process.engine_reads.swap(0, Ordering::Relaxed);
        let span = self.config.engine_read.times(reads);
        if span > Nanos::ZERO {
            process.busy_until = process.busy_until.max(self.queue.now()) + span;
        }
    }

    fn tick(&mut self, store: usize) {
        // Timers fire slightly late.
        let late = self.process_rng.span(Nanos::ZERO, Nanos(self.config.tick.0 / 16));
        let delay = self.processes[store].clock.real_span(self.config.tick) + late;
        self.schedule(store, delay, StoreEvent::Tick);
        self.handle_msg(store, StoreMsg::Tick);
    }

    fn turn(&mut self, store: usize) -> Result<(), Failure> {
        let local = self.processes[store].clock.read(self.queue.now());
        let Some(running) = &mut self.processes[store].running else { return Ok(()) };
        running.ready_scheduled = false;
        let turn = running.store.ready(local);
        self.spend_engine_reads(store);
        self.handle_replies(store);
        let StoreReady {
            log_write,
            log_reads,
            messages,
            apply,
            snapshots,
            installs,
            discarded_snapshots,
            heartbeats,
            split_checks,
            split_requests,
            split_reports,
            region_queries,
            alarms,
            drained: _,
            poisoned,
        } = turn;
        if let Some(reason) = poisoned {
            self.stop_poisoned(store, &reason);
            return Ok(());
        }
        log_write.map_or(Ok(()), |write| self.write_log(store, write))?;
        log_reads.into_iter().for_each(|read| self.read_log(store, read));
        self.check_all_sent(store, &messages)?;
        for message in messages {
            self.send(store, message)?;
        }
        self.queue_apply(store, apply)?;
        for send in snapshots {
            self.send_snapshot(store, send)?;
        }
        for discarded in discarded_snapshots {
            // Files that are not removed here are removed when the store opens.
            let _ = self.processes[store].files().remove(discarded.id);
        }
        for install in installs {
            let delay = self.process_rng.span(Nanos::micros(50), Nanos::millis(20));
            self.schedule(store, delay, StoreEvent::Install(Box::new(install)));
        }
        for heartbeat in heartbeats {
            self.report(store, StoreReport::Region(heartbeat));
        }
        for request in split_requests {
            self.report(store, StoreReport::AskSplit(request));
        }
        for regions in split_reports {
            self.report(store, StoreReport::Split(regions));
        }
        for query in region_queries {
            self.report(store, StoreReport::RegionQuery(query));
        }
        for check in split_checks {
            let delay = self.process_rng.around(self.config.apply_mean);
            self.schedule(store, delay, StoreEvent::Measure(Box::new(check)));
        }
        self.trace_alarms(store, &alarms);
        if self.config.probe_leases {
            self.probe_lease(store)?;
        }
        if self.trace.is_on() {
            self.add_timeline_columns();
        }
        Ok(())
    }

    fn trace_alarms(&mut self, store: usize, alarms: &[String]) {
        let now = self.now();
        for alarm in alarms {
            self.trace.line(now, |line| line.push_str(&format!("s{} ALARM: {alarm}", store + 1)));
        }
    }

    pub(super) fn send(&mut self, from: usize, message: RaftMessage) -> Result<(), Failure> {
        let to = store_index(message.to_peer.as_ref().map_or(0, |peer| peer.store_id));
        if to >= self.processes.len() || to == from {
            let what = format!("store {} sends to store {}: {message:?}", from + 1, to + 1);
            return Err(Failure::new("I16 message to an invalid store", what));
        }
        let arrivals = self.network.deliveries(self.queue.now(), from, to);
        if arrivals.is_empty() && self.network.is_cut(from, to) && self.process_rng.chance(50) {
            self.schedule(from, Nanos::millis(1), StoreEvent::Unreachable(to));
        }
        let is_congested = raftstore::store::is_bulk(&message) && !self.is_scheduler_node(to);
        if is_congested && self.network.loses_bulk_of == Some(from) {
            return Ok(());
        }
        let delay = self.network.bulk_delay.times(is_congested.into());
        for at in arrivals {
            let event = StoreEvent::Raft(Box::new(message.clone()));
            self.deliver_or_hold(at + delay, to, event);
        }
        Ok(())
    }

    /// Checks all messages of one `Ready` in the order of their terms, because they leave together
    /// and for several stores.
    fn check_all_sent(&mut self, from: usize, messages: &[RaftMessage]) -> Result<(), Failure> {
        let whole = |message: &RaftMessage| match message.briefs.is_empty() {
            true => vec![message.clone()],
            false => raftstore::store::unpack(message),
        };
        let mut unpacked: Vec<RaftMessage> = messages.iter().flat_map(whole).collect();
        unpacked.sort_by_key(|message| message.message.as_ref().map_or(0, |inner| inner.term));
        unpacked.iter().try_for_each(|message| self.check_sent(from, message))
    }

    /// Checks the invariants on a message that leaves a store.
    pub(super) fn check_sent(&mut self, from: usize, message: &RaftMessage) -> Result<(), Failure> {
        if self.trace.is_on() {
            describe_send(&mut self.trace, self.queue.now(), from, message);
        }
        let sender = self.status(from, message.region_id).map(|status| status.peer.id);
        if let Some(sent) = Sent::of(from, message).filter(|sent| sender == Some(sent.message.from))
        {
            // Messages held back until after the destruction of their peer are exempt.
            self.invariants.disks.sent(sent)?;
            self.invariants.promises.sent(sent)?;
        }
        let leaders = self.invariants.one_leader.count();
        self.invariants.sent(from, message)?;
        let mut rule = std::mem::take(&mut self.invariants.commit_rule);
        if let Some(sent) = Sent::of(from, message) {
            rule.sent(sent, |index| self.term_at(from, message.region_id, index))?;
        }
        self.invariants.commit_rule = rule;
        let is_transfer = |sent: Sent<'_>| sent.kind() == MessageType::MsgTimeoutNow;
        if Sent::of(from, message).is_some_and(is_transfer) {
            self.record_change(Change::Transfer);
        }
        if self.invariants.one_leader.count() > leaders {
            self.counts.leaders += 1;
            let term = message.message.as_ref().map_or(0, |inner| inner.term);
            self.invariants.one_lease.elected(message.region_id, term);
            self.check_all_leases()?;
        }
        Ok(())
    }

    /// Invariant I7: a lease read now would return current data.
    fn probe_lease(&self, store: usize) -> Result<(), Failure> {
        for (held, _) in self.leases(store) {
            let region = held.id;
            let position = self.invariants.fresh_reads.position(region);
            let applied = self.apply_state(store, region).applied_index.0;
            FreshReads::served(store, region, applied, position, "lease")?;
        }
        Ok(())
    }

    /// Invariant I7 for a read that is being served.
    fn check_read(
        &self,
        store: usize,
        req: &ClientRequest,
        by: &str,
        is_served: bool,
    ) -> Result<(), Failure> {
        if !is_served {
            return Ok(());
        }
        let region = req.header.region.get();
        let applied = self.apply_state(store, region).applied_index.0;
        FreshReads::served(store, region, applied, req.position, by)
    }

    fn on_client_request(&mut self, store: usize, mut req: ClientRequest) -> Result<(), Failure> {
        req.position = self.position_on_arrival(&req.header, req.position);
        let reply_sender = self.processes[store].reply_sender();
        match &req.what {
            RequestKind::Write(request) => {
                let attempt = req.attempt;
                let reply = Reply::new(move |result| {
                    // Sending fails if the process has ended.
                    let _ = reply_sender.send(StoreReply::Wrote(attempt, result));
                });
                let request = request.clone();
                let request = WriteRequest { header: req.header, request, reply };
                self.handle_msg(store, StoreMsg::Write(request));
            }
            RequestKind::NoKeys
            | RequestKind::Get(_)
            | RequestKind::Scan(..)
            | RequestKind::RawChanges(_) => {
                if req.lease {
                    let answer = match self.read_by_lease(store, &req) {
                        Ok(answer) => Some(answer),
                        Err(ReadMiss::Refused(error)) => Some(ClientReply::Error(error)),
                        Err(ReadMiss::NoLease) => None,
                    };
                    if let Some(answer) = answer {
                        let is_served = !matches!(answer, ClientReply::Error(_));
                        self.check_read(store, &req, "lease", is_served)?;
                        self.reply_to(req.attempt, answer);
                        return Ok(());
                    }
                }
                let header = req.header.clone();
                let reply = Reply::new(move |result| {
                    let _ = reply_sender.send(StoreReply::ReadPermit(req, result));
                });
                match self.permit_by_support(store, &header) {
                    Some(permit) => reply.send(Ok(permit)),
                    None => self.handle_msg(store, StoreMsg::Read(ReadRequest { header, reply })),
                }
            }
        }
        Ok(())
    }

    fn read_by_lease(
        &mut self,
        store: usize,
        req: &ClientRequest,
    ) -> Result<ClientReply, ReadMiss> {
        let process = &self.processes[store];
        let Some(running) = &process.running else { return Err(ReadMiss::NoLease) };
        let clock = process.clock;
        let now = self.queue.now();
        let answer = running.reader.read(
            &req.header,
            || clock.read(now),
            |region| self.read_engine(store, region, &req.what),
        )?;
        self.counts.lease_reads += 1;
        Ok(answer)
    }

    fn read_engine(
        &self,
        store: usize,
        region: &proto::metapb::Region,
        what: &RequestKind,
    ) -> ClientReply {
        let engine = &self.processes[store].engine;
        let is_inside =
            |key| region.start_key <= key && (region.end_key.is_empty() || region.end_key > key);
        match what {
            // A client with the rounded view may ask for a key of the next region.
            RequestKind::Get(key) if !is_inside(key) => {
                ClientReply::Error(raftstore::RegionError::key_not_in_region(key.clone(), region))
            }
            RequestKind::Get(key) => {
                let value = engine.get(Cf::Raw, &keys::raw(self.cf, key));
                ClientReply::Value(value.unwrap_or(None))
            }
            RequestKind::Scan(start, end) => {
                ClientReply::Pairs(scan(engine.as_ref(), self.cf, start, end))
            }
            RequestKind::RawChanges(request) => self.read_raw_changes(store, region, request),
            RequestKind::NoKeys => ClientReply::Pairs(Vec::new()),
            RequestKind::Write(_) => unreachable!("only reads are passed here"),
        }
    }

    /// Handles the replies that the store has sent since the last call.
    pub(super) fn handle_replies(&mut self, store: usize) {
        for reply in self.processes[store].take_replies() {
            match reply {
                StoreReply::Wrote(attempt, Ok(result)) => {
                    self.reply_to(attempt, ClientReply::Wrote(result))
                }
                StoreReply::Wrote(attempt, Err(error)) => {
                    self.reply_to(attempt, ClientReply::Error(error))
                }
                StoreReply::ReadPermit(req, Ok(permit)) => {
                    // The reading thread runs after a delay.
                    let delay = self.process_rng.span(Nanos::micros(1), Nanos::micros(50));
                    self.schedule(store, delay, StoreEvent::ReadPermitted(req, Box::new(permit)));
                }
                StoreReply::ReadPermit(req, Err(error)) => {
                    self.reply_to(req.attempt, ClientReply::Error(error))
                }
                StoreReply::SchedulerReadPermit(term, permit) => {
                    self.on_read_permit(store, term, permit)
                }
                StoreReply::SchedulerCommit(term, result) => {
                    self.on_commit_result(store, term, &result)
                }
                StoreReply::SchedulerConfirmed(attempt, answer) => {
                    self.on_confirmed(store, attempt, answer)
                }
                StoreReply::Txn(reply) => self.on_txn_store_reply(store, reply),
            }
        }
    }

    fn record_event(&mut self, store: usize, event: &StoreEvent) {
        let detail = match event {
            StoreEvent::Raft(message) => message_number(message),
            StoreEvent::ClientRequest(req) | StoreEvent::ReadPermitted(req, _) => req.attempt,
            _ => 0,
        };
        self.trace.event(self.queue.now(), (store as u64) << 8 | event.number(), detail);
    }
}

/// Hash that distinguishes messages in the trace.
fn message_number(message: &RaftMessage) -> u64 {
    let Some(inner) = &message.message else { return 0 };
    let words =
        [message.region_id, inner.from, inner.term, inner.index, inner.entries.len() as u64];
    let mix = |hash: u64, word: u64| (hash ^ word).wrapping_mul(0x0100_0000_01b3);
    words.into_iter().fold(inner.msg_type as u64, mix)
}

fn describe_send(trace: &mut Trace, now: Nanos, from: usize, message: &RaftMessage) {
    let Some(sent) = Sent::of(from, message) else { return };
    let inner = sent.message;
    let to = message.to_peer.as_ref().map_or(0, |peer| peer.store_id);
    trace.line(now, |line| {
        use std::fmt::Write;
        let kind = sent.kind().as_str_name().trim_start_matches("Msg");
        let _ = write!(
            line,
            "s{} → s{to}  r{} {kind} term {} log {}@{} commit {}",
            from + 1,
            message.region_id,
            inner.term,
            inner.index,
            inner.log_term,
            inner.commit,
        );
        if let (Some(first), Some(last)) = (inner.entries.first(), inner.entries.last()) {
            let _ = write!(line, " entries {}..={}@{}", first.index, last.index, last.term);
        }
        if inner.reject {
            line.push_str(" reject");
        }
    });
}
