//! Executes the requests of clients and delivers the resulting events.

use super::{Awaited, ProgramEvent, Requester};
use crate::cluster::Cluster;
use crate::cluster::call_wire::{attempt_result, changes_request, request_kind};
use crate::event::{Event, StoreEvent};
use crate::invariants::Failure;
use crate::layout::store_index;
use crate::library::{IoEvent, IoRequest, NO_SCHEDULER};
use crate::request::{ClientReply, RequestKind};
use crate::scheduler::SchedulerCall;
use crate::time::Nanos;
use crate::txn::client::{Address, ClientContext, Receiver};
use crate::txn::node::TxnEvent;
use crate::txn::wire::{RequestBody, TxnAnswer, TxnRequest};
use client::core::{Attempt, Instant, Payload, Reply, Request, RouteKey, StoreRequest};
use client::scheduler::REQUEST_TIMEOUT;
use client::transport::{StoreFailure, Timestamp};
use proto::boundary::View;
use proto::errorpb;
use raftstore::msg::RequestHeader;

impl Cluster {
    /// All transactional clients start, each after a pause.
    pub fn begin_transactions(&mut self) {
        self.txns.working = true;
        for client in 0..self.txns.clients.len() {
            let at = self.txns.clients[client].rested();
            let pause = self.txns.rng.around(self.txns.config.think_time);
            self.await_time(Requester::Client(client, at), pause);
        }
        self.begin_watches();
        self.await_collection();
    }

    /// Clients start no new transactions.
    pub fn end_transactions(&mut self) {
        self.txns.working = false;
        self.hurry_watches();
    }

    /// One client repeatedly reads all keys; the others stay idle.
    pub fn begin_surveys(&mut self) {
        self.txns.working = true;
        self.txns.config.survey_per_mille = 1000;
        let at = self.txns.clients[0].rested();
        self.await_time(Requester::Client(0, at), Nanos::ZERO);
    }

    /// Number of clients with a transaction under way, also in the background.
    pub fn open_transactions(&self) -> usize {
        self.txns.clients.iter().filter(|client| !client.is_idle()).count()
    }

    /// Clients do not crash any more. Resets their counts of committed transactions.
    pub fn watch_transactions(&mut self) {
        self.txns.config.crash_per_mille = 0;
        self.txns.clients.iter_mut().for_each(|client| client.served = 0);
    }

    /// Whether every client has committed a transaction since [`Cluster::watch_transactions`].
    pub fn serves_transactions(&self) -> bool {
        self.txns.clients.iter().all(|client| client.served > 0)
    }

    pub(super) fn client_now(&self) -> Instant {
        Instant(self.now().0)
    }

    /// Registers a requester that waits for something. Returns the number of the attempt.
    pub(super) fn await_event(
        &mut self,
        requester: Requester,
        what: Awaited,
        timeout: Nanos,
    ) -> u64 {
        let attempt = self.calls.next_number();
        self.txns.waiting.insert(attempt, (requester, what));
        self.queue.after(timeout, Event::AttemptTimeout { attempt });
        attempt
    }

    pub(super) fn await_time(&mut self, requester: Requester, pause: Nanos) {
        self.await_event(requester, Awaited::Time, pause);
    }

    /// Delivers a response. Returns false if no transactional client waits for it.
    pub(in crate::cluster) fn on_txn_reply(
        &mut self,
        attempt: u64,
        answer: &ClientReply,
    ) -> Result<bool, Failure> {
        if let Some(address) = self.txns.program_calls.remove(&attempt) {
            self.txns.program_events.push((address, ProgramEvent::Scheduler(answer.clone())));
            return Ok(true);
        }
        let waits = self.txns.waiting.get(&attempt).map(|(_, what)| *what);
        let Some(what) = waits else { return Ok(false) };
        if matches!(what, Awaited::Attempt | Awaited::RawAttempt) && self.loses_message() {
            // The requester will time out.
            return Ok(true);
        }
        let Some((requester, what)) = self.txns.waiting.remove(&attempt) else { return Ok(false) };
        self.trace.event(self.now(), 0x600, attempt);
        let io_event = match (answer, what) {
            (ClientReply::Timestamps(last, count), Awaited::Timestamp(known)) => {
                self.invariants.unique.timestamps(known, *last, *count)?;
                let breaks_revision = self.txns.losses.breaks.revision;
                IoEvent::Timestamp(Some(Timestamp {
                    value: *last,
                    breaks_revision,
                    is_bootstrapped: true,
                    allows_bound_with_reads: true,
                }))
            }
            (ClientReply::Located(found), Awaited::Region) => {
                IoEvent::Region(Ok(found.clone().map(|found| *found)))
            }
            (ClientReply::History(record), Awaited::History) => {
                IoEvent::History(record.clone().ok().map(Box::new))
            }
            (ClientReply::NotLeading(hint), _) => {
                self.try_next_scheduler(*hint);
                timeout_event(what)
            }
            (ClientReply::Transacted(TxnAnswer::Answer(answer)), Awaited::Attempt) => {
                IoEvent::Attempt(Attempt::Ok(Reply::Txn(answer.clone())))
            }
            (ClientReply::Transacted(answer), Awaited::Attempt) => {
                self.on_collector_event(&requester, Some(answer.clone()))?;
                return Ok(true);
            }
            (ClientReply::Error(error), Awaited::Attempt) => {
                let error = errorpb::Error::from(error.clone().in_view(View::Rounded));
                IoEvent::Attempt(Attempt::RegionError(Box::new(error)))
            }
            (ClientReply::Unreachable, Awaited::Attempt) => {
                let reason = "connection refused".to_owned();
                IoEvent::Attempt(Attempt::Lost { sent: false, reason })
            }
            (ClientReply::RawChanges(changes), Awaited::RawAttempt) => {
                IoEvent::Changes(changes.clone())
            }
            (_, Awaited::RawAttempt) => {
                let attempt = attempt_result(Some(answer.clone()));
                IoEvent::Attempt(attempt.expect("only writes are refused"))
            }
            (_, what) => timeout_event(what),
        };
        self.deliver(requester, io_event)?;
        Ok(true)
    }

    /// Delivers a timeout or timer. Returns false if no transactional client waits for it.
    pub(in crate::cluster) fn on_txn_timeout(&mut self, attempt: u64) -> Result<bool, Failure> {
        let Some((requester, what)) = self.txns.waiting.remove(&attempt) else { return Ok(false) };
        self.trace.event(self.now(), 0x601, attempt);
        if matches!(what, Awaited::Region | Awaited::Timestamp(_) | Awaited::History) {
            self.try_next_scheduler(None);
        }
        let io_event = self.txns.answers.remove(&attempt).unwrap_or_else(|| timeout_event(what));
        self.deliver(requester, io_event)?;
        Ok(true)
    }

    fn deliver(&mut self, requester: Requester, io_event: IoEvent) -> Result<(), Failure> {
        match requester {
            Requester::Client(client, at) => self.serve_client(client, at, io_event),
            Requester::Watcher(watcher, life, request) => {
                self.serve_watcher((watcher, life), (request, io_event))
            }
            Requester::Resolver(round, request) => self.on_resolver_event(round, request, io_event),
            Requester::Collector(_) if matches!(io_event, IoEvent::Time) => {
                self.on_collector_event(&requester, None)
            }
            Requester::Collector(round) => self.repeat_round(round),
            Requester::Program(request) => {
                self.txns.program_results.push((request, io_event));
                Ok(())
            }
            Requester::Store(fetch) => {
                match io_event {
                    IoEvent::Timestamp(timestamp) => {
                        self.on_timestamp(fetch, timestamp.map(|timestamp| timestamp.value))
                    }
                    _ => self.fetch_timestamp(fetch),
                }
                Ok(())
            }
        }
    }

    fn serve_client(
        &mut self,
        client: usize,
        at: Address,
        io_event: IoEvent,
    ) -> Result<(), Failure> {
        self.check_stores()?;
        if at.receiver == Receiver::Rest {
            let rest = self.idle_until.saturating_sub(self.now());
            if !self.txns.working {
                return Ok(());
            }
            if rest > Nanos::ZERO {
                self.await_time(Requester::Client(client, at), rest);
                return Ok(());
            }
        }
        let now = self.client_now();
        if self.trace.is_on() {
            let shown = format!("t{client} receives {io_event:?} at {at:?}");
            self.trace.line(self.queue.now(), |line| line.push_str(&shown));
        }
        let txns = &mut self.txns;
        let mut context = ClientContext {
            now,
            rng: &mut txns.rng,
            history: &mut txns.history,
            recorder: &mut self.recorder,
            keys: &txns.keys,
            config: &txns.config,
        };
        let io_requests = txns.clients[client].on_event(at, io_event, &mut context);
        let io_requests =
            io_requests.map_err(|what| Failure::new("I12 snapshot isolation", what))?;
        for (address, io_request) in io_requests {
            self.send_io_request(Requester::Client(client, address), io_request);
        }
        Ok(())
    }

    pub(super) fn send_io_request(&mut self, requester: Requester, io_request: IoRequest) {
        let timeout = REQUEST_TIMEOUT.into();
        match io_request {
            IoRequest::Sleep(until) => {
                let pause = Nanos(until.0).saturating_sub(self.now());
                self.await_time(requester, pause.max(Nanos::micros(1)));
            }
            IoRequest::Timestamp => {
                let known = self.invariants.unique.known();
                let attempt = self.await_event(requester, Awaited::Timestamp(known), timeout);
                let node = self.scheduler_leader();
                self.call_scheduler(attempt, node, SchedulerCall::Timestamps(1));
            }
            IoRequest::Locate(route_key) => {
                // Half of the clients stand for TiKV's, which always get the rounded view.
                let decodes = matches!(requester, Requester::Client(client, _) if client % 2 == 1);
                let view = if decodes { View::Rounded } else { View::Exact };
                let attempt = self.await_event(requester, Awaited::Region, timeout);
                let node = self.scheduler_leader();
                let question = match route_key {
                    RouteKey::At(key) => SchedulerCall::FindRegion(key, view),
                    RouteKey::Before(end) => SchedulerCall::FindPreviousRegion(end, view),
                };
                self.call_scheduler(attempt, node, question);
            }
            IoRequest::History(request) => {
                let attempt = self.await_event(requester, Awaited::History, timeout);
                self.call_scheduler(
                    attempt,
                    self.scheduler_leader(),
                    SchedulerCall::History(request),
                );
            }
            IoRequest::ChangedRanges(store, request) => {
                let answer =
                    self.ask_store(store_index(store.get()), &request).unwrap_or_else(|failure| {
                        self.txns.violation.get_or_insert(failure);
                        None
                    });
                let answer =
                    answer.map(|(answer, _)| Box::new(answer)).ok_or(StoreFailure::Unavailable);
                let delay = self.client_delay();
                let timer = self.await_event(requester, Awaited::Time, delay);
                self.txns.answers.insert(timer, IoEvent::ChangedRanges(answer));
            }
            IoRequest::Send(send) => self.send_command(requester, *send),
            IoRequest::AskForChanges(send, cf, query) => {
                self.send_raw_read(requester, &send, changes_request(&send.body, cf, *query));
            }
            IoRequest::ClientIds(_) => panic!("transactions use no sessions"),
        }
    }

    fn send_raw_read(&mut self, requester: Requester, send: &StoreRequest, read: RequestKind) {
        let attempt = self.await_event(requester, Awaited::RawAttempt, send.timeout.into());
        self.send_to_store(attempt, send, read);
    }

    /// Messages get lost here, which a real client would notice as a broken connection. So an
    /// attempt without a response fails at its time limit.
    fn send_command(&mut self, requester: Requester, send: StoreRequest) {
        let StoreRequest { region, epoch, peer, ref body, timeout, .. } = send;
        let Payload::Request { request, .. } = body else { panic!("transactions use no sessions") };
        let Request::Txn(command) = &**request else {
            // The library asks who leads in place of a silent peer.
            return self.send_raw_read(requester, &send, request_kind(body.clone(), self.cf));
        };
        let attempt = self.await_event(requester, Awaited::Attempt, timeout.into());
        let mut header = RequestHeader::new(region, epoch);
        header.peer = Some(peer.id.into());
        header.store = Some(peer.store_id.into());
        let body = RequestBody::Command(command.clone());
        let store = store_index(peer.store_id);
        let position = self.forward(attempt, store, &mut header);
        self.post(store, TxnRequest { attempt, header, position, body });
    }

    /// Sends a request, which may get lost. Sometimes it is delivered twice, the second time much
    /// later. Then neither copy gets a response, because a client may rely on a response it has
    /// received.
    pub(super) fn post(&mut self, store: usize, ask: TxnRequest) {
        if self.loses_message() {
            return;
        }
        let mut delays = vec![self.client_delay()];
        let mut ask = ask;
        let duplicate_per_mille = self.txns.config.duplicate_per_mille;
        if self.nemesis.is_active() && self.txns.rng.chance(duplicate_per_mille) {
            let latest = self.txns.config.lock_ttl.times(2);
            delays.push(self.txns.rng.span(Nanos::ZERO, latest));
            ask.attempt = 0;
        }
        for delay in delays {
            let event = StoreEvent::Txn(Box::new(TxnEvent::Request(ask.clone())));
            self.queue.after(delay, Event::Store { store, incarnation: None, event });
        }
    }

    /// Sets how many of a thousand commands get lost, and how many arrive twice.
    pub fn set_command_faults(&mut self, loss_per_mille: u64, duplicate_per_mille: u64) {
        self.txns.config.loss_per_mille = loss_per_mille;
        self.txns.config.duplicate_per_mille = duplicate_per_mille;
    }

    pub(in crate::cluster) fn loses_message(&mut self) -> bool {
        let loss_per_mille = self.txns.config.loss_per_mille;
        self.nemesis.is_active() && self.txns.rng.chance(loss_per_mille)
    }
}

/// The event for a requester that gets no response.
fn timeout_event(what: Awaited) -> IoEvent {
    match what {
        Awaited::Attempt | Awaited::RawAttempt => {
            IoEvent::Attempt(Attempt::Lost { sent: true, reason: "no answer in time".to_owned() })
        }
        Awaited::Region => IoEvent::Region(Err(NO_SCHEDULER.to_owned())),
        Awaited::Timestamp(_) => IoEvent::Timestamp(None),
        Awaited::History => IoEvent::History(None),
        Awaited::Time => IoEvent::Time,
    }
}
